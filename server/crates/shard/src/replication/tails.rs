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

impl Primary {
    #[cfg(test)]
    pub(crate) fn tails(&self) -> &Tails {
        &self.tails
    }

    pub(crate) fn tail_bytes(&self) -> usize {
        self.tails.bytes
    }

    /// Appends a record to a slot's tail.
    pub(super) fn keep_tail(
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
}
