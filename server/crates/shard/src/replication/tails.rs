//! The latest records that a shard has made, for replicas that fall behind.
//!
//! All slots share one queue. A record points to the previous one of its slot, so adding and dropping one touches no other memory.

use std::collections::VecDeque;

use bytes::Bytes;
use carousel_protocol::Seq;

use crate::queues::{queue_bytes, shrink};
use crate::slot::{Tail, TailRecord};

#[derive(Default)]
pub(crate) struct Tails {
    /// Oldest first. A record whose tail has been cleared is empty.
    records: VecDeque<(TailRecord, Tail)>,
    /// How many have left the queue.
    dropped: u64,
    bytes: usize,
}

impl Tails {
    /// Appends a record to a slot's tail.
    pub(crate) fn push(&mut self, tail: &mut Tail, seq: Seq, record: Bytes) {
        self.bytes += record.len();
        self.records.push_back((TailRecord { seq, record }, *tail));
        *tail = Tail(self.dropped + self.records.len() as u64);
    }

    /// Drops the oldest records until at most `bytes_max` are left.
    pub(crate) fn trim(&mut self, bytes_max: usize) {
        while let Some((oldest, _)) =
            self.records.pop_front_if(|(kept, _)| self.bytes > bytes_max || kept.record.is_empty())
        {
            self.bytes -= oldest.record.len();
            self.dropped += 1;
        }
    }

    /// A slot's records after `seq`, oldest first. `None` unless the one that follows `seq` is among them.
    pub(crate) fn after(&self, tail: Tail, seq: Seq) -> Option<Vec<&TailRecord>> {
        let indexes =
            std::iter::successors(self.index_of(tail), |index| self.index_of(self.records[*index].1));
        let mut records: Vec<_> =
            indexes.map(|index| &self.records[index].0).take_while(|kept| kept.seq > seq).collect();
        records.reverse();
        (records.first()?.seq == seq.next()).then_some(records)
    }

    /// Drops the tail of a slot whose history has changed.
    pub(crate) fn clear(&mut self, tail: &mut Tail) {
        while let Some(index) = self.index_of(*tail) {
            let (kept, previous) = &mut self.records[index];
            self.bytes -= std::mem::take(&mut kept.record).len();
            *tail = *previous;
        }
    }

    fn index_of(&self, tail: Tail) -> Option<usize> {
        tail.0.checked_sub(self.dropped + 1).map(|index| index as usize)
    }

    pub(crate) fn record_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn index_bytes(&self) -> usize {
        queue_bytes(&self.records)
    }

    pub(crate) fn shrink(&mut self) {
        shrink(&mut self.records);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_gets_its_own_records_until_one_is_missing() {
        let (mut tails, mut one, mut other) = <(Tails, Tail, Tail)>::default();
        for seq in (1..=3).map(Seq) {
            tails.push(&mut one, seq, Bytes::from_static(b"a"));
            tails.push(&mut other, seq, Bytes::from_static(b"bb"));
        }
        let after = |tails: &Tails, tail, seq| {
            tails
                .after(tail, Seq(seq))
                .map(|all| all.iter().map(|kept| (kept.seq.0, kept.record.len())).collect())
        };
        assert_eq!(after(&tails, one, 0), Some(vec![(1, 1), (2, 1), (3, 1)]));
        tails.trim(8);
        assert_eq!(after(&tails, one, 0), None);
        assert_eq!(after(&tails, other, 0), Some(vec![(1, 2), (2, 2), (3, 2)]));
        tails.clear(&mut other);
        tails.push(&mut other, Seq(4), Bytes::from_static(b"bb"));
        assert_eq!((after(&tails, other, 2), tails.record_bytes()), (None, 4));
        assert_eq!(after(&tails, one, 1), Some(vec![(2, 1), (3, 1)]));
    }
}
