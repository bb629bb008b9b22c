//! Where batches go in the journal's file, when they count, and when their space is free again. Pure.
//!
//! Blocks are numbered without end: a block's place in the ring is its number modulo the ring's size.

use std::collections::VecDeque;
use std::ops::Range;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::ShardId;

use crate::record::LogPosition;

/// The part of a log that consecutive writes in a batch cover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Covered {
    pub(super) shard: ShardId,
    pub(super) range: Range<LogPosition>,
}

/// A batch whose space is in use.
#[derive(Debug)]
struct Used {
    /// The block after its last.
    end: u64,
    covered: Vec<Covered>,
    is_written: bool,
}

/// Names a batch while it is being written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Placed {
    /// The place of its first block in the ring.
    pub(super) block: u64,
    end: u64,
}

#[derive(Debug)]
pub(super) struct Ring {
    blocks: u64,
    /// The first block in use, and the first after those.
    tail: u64,
    head: u64,
    /// `head` when the logs were last asked to sync.
    syncs_asked_at: u64,
    /// Batches that count, and whose writes some log has not synced.
    durable: VecDeque<Used>,
    /// The batches after those.
    in_flight: VecDeque<Used>,
}

impl Ring {
    pub(super) fn new(blocks: u64) -> Self {
        Self {
            blocks,
            tail: 0,
            head: 0,
            syncs_asked_at: 0,
            durable: VecDeque::new(),
            in_flight: VecDeque::new(),
        }
    }

    /// A batch is one write, so it skips the end of the ring if that is too short.
    fn start_of_next(&self, blocks: u64) -> u64 {
        let fits = self.head % self.blocks + blocks <= self.blocks;
        if fits { self.head } else { self.head.next_multiple_of(self.blocks) }
    }

    /// Whether the next batch may have so many blocks.
    pub(super) fn has_room(&self, blocks: u64) -> bool {
        self.start_of_next(blocks) + blocks <= self.tail + self.blocks
    }

    /// Takes the space for the next batch.
    pub(super) fn place(&mut self, blocks: u64, covered: Vec<Covered>) -> Placed {
        assert!(self.has_room(blocks), "a batch overwrites only what the logs have synced");
        let start = self.start_of_next(blocks);
        self.head = start + blocks;
        self.in_flight.push_back(Used { end: self.head, covered, is_written: false });
        Placed { block: start % self.blocks, end: self.head }
    }

    /// The batches that do not count yet.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// A batch is on stable storage. It counts once all earlier ones are. Gives `count` what counts from now on, in order.
    pub(super) fn complete(&mut self, batch: Placed, mut count: impl FnMut(&Covered)) {
        for used in &mut self.in_flight {
            let is_overtaken = used.end < batch.end && is_planted(Bug::BatchOvertakesEarlier);
            used.is_written |= used.end == batch.end || is_overtaken;
        }
        while let Some(used) = self.in_flight.pop_front_if(|used| used.is_written) {
            used.covered.iter().for_each(&mut count);
            self.durable.push_back(used);
        }
    }

    /// Frees the oldest batches whose writes the logs have synced themselves.
    pub(super) fn free(&mut self, synced: impl Fn(ShardId) -> LogPosition) {
        let is_synced = |used: &mut Used| {
            used.covered.iter().all(|part| part.range.end <= synced(part.shard))
                || is_planted(Bug::RingFreedBeforeSync)
        };
        while let Some(used) = self.durable.pop_front_if(is_synced) {
            self.tail = used.end;
        }
    }

    /// Whether the logs should sync now, so that the ring does not fill up. True at most once per half of a lap.
    pub(super) fn take_need_for_syncs(&mut self) -> bool {
        let is_needed = self.head - self.tail.max(self.syncs_asked_at) >= self.blocks / 2;
        if is_needed {
            self.syncs_asked_at = self.head;
        }
        is_needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(ring: &mut Ring, blocks: u64, end: u64) -> Placed {
        ring.place(blocks, vec![Covered { shard: ShardId(0), range: LogPosition(end - 1)..LogPosition(end) }])
    }

    fn complete(ring: &mut Ring, batch: Placed) -> Vec<u64> {
        let mut ends = Vec::new();
        ring.complete(batch, |part| ends.push(part.range.end.0));
        ends
    }

    #[test]
    fn a_batch_counts_only_with_all_earlier_ones() {
        let mut ring = Ring::new(10);
        let [first, second, third] = [1, 2, 3].map(|end| place(&mut ring, 1, end));
        assert_eq!(complete(&mut ring, second), []);
        assert_eq!(complete(&mut ring, first), [1, 2]);
        assert_eq!(ring.in_flight(), 1);
        assert_eq!(complete(&mut ring, third), [3]);
        assert_eq!(ring.in_flight(), 0);
    }

    #[test]
    fn space_is_free_once_the_logs_are_synced_and_no_batch_wraps() {
        let mut ring = Ring::new(10);
        let first = place(&mut ring, 4, 1);
        assert!(!ring.take_need_for_syncs());
        let second = place(&mut ring, 4, 2);
        assert_eq!([ring.take_need_for_syncs(), ring.take_need_for_syncs()], [true, false]);
        assert!(ring.has_room(2) && !ring.has_room(3));
        ring.free(|_| LogPosition(1));
        assert!(!ring.has_room(3), "the first batch is still being written");
        complete(&mut ring, first);
        complete(&mut ring, second);
        ring.free(|_| LogPosition(1));
        assert!(ring.has_room(4) && !ring.has_room(5));
        assert_eq!(place(&mut ring, 3, 3).block, 0);
    }
}
