//! The latest records that a shard has made, for replicas that fall behind.
//!
//! All slots share one queue. A record points to the previous one of its slot, so adding and dropping one touches no other memory.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use carousel_protocol::Seq;

use super::Primary;
use crate::queues::{queue_bytes, shrink};
use crate::slot::{Tail, TailRecord};
use crate::turn::Turn;
use crate::{ShardConfig, Slots};

/// Records of a turn that are less than this part of its buffer are copied out of it, to be kept.
const TAIL_COPIED_BELOW: usize = 4;

/// The records of a turn with at most so many bytes are copied to a [`Chunk`], and the turn keeps its buffer.
const SHORT_TURN_BYTES: usize = 2048;
const CHUNK_BYTES: usize = 8 * SHORT_TURN_BYTES;

/// One allocation for many short copies that are dropped in about the same order.
#[derive(Default)]
struct Chunk(BytesMut);

impl Chunk {
    #[inline]
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.0.capacity() < bytes.len() && !self.0.try_reclaim(bytes.len()) {
            self.0 = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

#[derive(Default)]
pub(crate) struct Tails {
    /// For the records that are kept, and for those of a turn that also has others.
    chunks: [Chunk; 2],
    /// Oldest first. A record whose tail has been cleared is empty.
    records: VecDeque<(TailRecord, Tail)>,
    /// How many have left the queue.
    dropped: u64,
    /// How many in the queue are empty.
    cleared: usize,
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
            self.cleared -= usize::from(oldest.record.is_empty());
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
            self.cleared += 1;
            *tail = *previous;
        }
    }

    /// Removes the cleared records from the queue. Returns the function that gives each slot's tail its new number.
    fn compact(&mut self) -> impl Fn(Tail) -> Tail + use<> {
        let dropped = self.dropped;
        let mut numbers = Vec::with_capacity(self.records.len());
        let mut last = dropped;
        for (kept, _) in &self.records {
            last += u64::from(!kept.record.is_empty());
            numbers.push(Tail(last));
        }
        // No tail and no remaining record points to a cleared one.
        let renumber = move |tail: Tail| match tail.0.checked_sub(dropped + 1) {
            Some(index) => numbers[index as usize],
            None => tail,
        };
        self.records.retain(|(kept, _)| !kept.record.is_empty());
        for (_, previous) in &mut self.records {
            *previous = renumber(*previous);
        }
        self.cleared = 0;
        renumber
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

    /// Frees the index of cleared records once they are most of it, and its unused capacity.
    pub(crate) fn shrink(&mut self, slots: &mut Slots) {
        if self.cleared > slots.len().max(self.records.len() / 2) {
            let renumber = self.compact();
            for index in 0..slots.len() {
                if let Some(copy) = slots[index].replication.as_mut() {
                    copy.tail = renumber(copy.tail);
                }
            }
        }
        shrink(&mut self.records);
    }
}

impl Primary {
    #[cfg(test)]
    pub(crate) fn tails(&self) -> &Tails {
        &self.tails
    }

    pub(crate) fn tail_bytes(&self) -> usize {
        self.tails.bytes
    }

    /// Appends a record to a slot's tail.
    pub(crate) fn keep_tail(
        &mut self,
        config: &ShardConfig,
        slots: &mut Slots,
        index: usize,
        seq: Seq,
        record: Bytes,
    ) {
        self.tails.push(&mut slots[index].replication_mut().tail, seq, record);
        self.tails.trim(config.options.limits.tail_bytes);
    }

    /// Drops the oldest kept records until they are within their limit.
    pub(crate) fn trim_tails(&mut self, config: &ShardConfig) {
        self.tails.trim(config.options.limits.tail_bytes);
    }

    /// Forgets the tail of a slot whose history changed.
    pub(crate) fn clear_tail(&mut self, slots: &mut Slots, index: usize) {
        self.tails.clear(&mut slots[index].replication_mut().tail);
    }

    /// Forgets the tail of a primary slot if every follower has all of it. Each change of a set adds a barrier, so the tails of an idle
    /// cluster would otherwise grow with each move.
    pub(crate) fn clear_acknowledged_tail(&mut self, slots: &mut Slots, index: usize) {
        let slot = &slots[index];
        let Some(lead) = slot.lead() else { return };
        if lead.in_step().filter(|follower| follower.acked == slot.last_seq).count() == lead.followers.len() {
            self.clear_tail(slots, index);
        }
    }

    /// Makes the records of the turn so far available as tails.
    #[inline]
    pub(crate) fn freeze_log(&mut self, config: &ShardConfig, slots: &mut Slots, turn: &mut Turn) {
        if !turn.log.is_empty() {
            self.freeze_records(config, slots, turn);
        }
    }

    fn freeze_records(&mut self, config: &ShardConfig, slots: &mut Slots, turn: &mut Turn) {
        if !config.is_member() {
            turn.tails.clear();
        }
        // A slice keeps all of its buffer, where the records of others are too, and only the slices are counted.
        let tail_bytes: usize = turn.tails.iter().map(|(_, _, place)| place.len()).sum();
        let is_short = turn.log.len() <= SHORT_TURN_BYTES;
        let copies = tail_bytes < if is_short { turn.log.len() } else { turn.log.len() / TAIL_COPIED_BELOW };
        let log = if is_short {
            let log = self.tails.chunks[usize::from(copies)].copy(&turn.log);
            turn.log.clear();
            log
        } else if copies {
            std::mem::take(&mut turn.log).into()
        } else {
            if tail_bytes < turn.log.capacity() / TAIL_COPIED_BELOW {
                turn.log.shrink_to_fit();
            }
            // The tails keep this buffer, so it is not recycled.
            let next = self.batching.next_buffer(turn.log.len());
            std::mem::replace(&mut turn.log, next).into()
        };
        for (index, seq, place) in turn.tails.drain(..) {
            if slots[index].lead().is_some() {
                let record = match (copies, is_short) {
                    (false, _) => log.slice(place),
                    (true, true) => self.tails.chunks[0].copy(&log[place]),
                    (true, false) => Bytes::copy_from_slice(&log[place]),
                };
                self.keep_tail(config, slots, index, seq, record);
            }
        }
        turn.frozen.push(log);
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

    #[test]
    fn compaction_removes_the_cleared_records_and_keeps_each_tail() {
        let mut tails = Tails::default();
        let mut slots = [Tail::default(); 3];
        for seq in (1..=100).map(Seq) {
            for tail in &mut slots {
                tails.push(tail, seq, Bytes::from_static(b"a"));
            }
            tails.clear(&mut slots[1]);
        }
        tails.trim(190);
        let renumber = tails.compact();
        slots = slots.map(renumber);
        assert_eq!(tails.records.len(), 190);
        tails.push(&mut slots[2], Seq(101), Bytes::from_static(b"a"));
        let seqs =
            |tail| tails.after(tail, Seq(5)).map(|all| Vec::from_iter(all.iter().map(|kept| kept.seq.0)));
        assert_eq!(slots.map(seqs), [Some((6..=100).collect()), None, Some((6..=101).collect())]);
    }
}
