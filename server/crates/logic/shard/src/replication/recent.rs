//! The latest records that a shard has received as a replica.
//!
//! After a failover, the other replicas usually lack a few records that the new primary has. With these it can send
//! just those, instead of a copy of the whole slot, which for a large slot would keep it down for seconds.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use carousel_protocol::{Position, Seq, SlotId};
use carousel_wal::record::decode_record;

use super::{Primary, Replica};
use crate::context::Context;

const CHUNKS: usize = 16;
/// The ring takes this fraction of the memory allowed for tails.
const SHARE_OF_TAILS: usize = 4;

/// A ring of records in arrival order, in chunks so that the oldest can be dropped without parsing.
#[derive(Default)]
pub(crate) struct RecentRecords {
    chunks: VecDeque<Vec<u8>>,
}

impl RecentRecords {
    /// Adds a record, unless it is longer than a chunk.
    pub(super) fn push(&mut self, record: &[u8], tail_bytes: usize) {
        let chunk_bytes = tail_bytes / SHARE_OF_TAILS / CHUNKS;
        if record.len() > chunk_bytes {
            return;
        }
        if self.chunks.back().is_none_or(|chunk| chunk.len() + record.len() > chunk.capacity()) {
            let mut chunk = self.trim(tail_bytes / SHARE_OF_TAILS - chunk_bytes);
            chunk.clear();
            if chunk.capacity() != chunk_bytes {
                chunk = Vec::with_capacity(chunk_bytes);
            }
            self.chunks.push_back(chunk);
        }
        self.chunks.back_mut().expect("just made sure").extend_from_slice(record);
    }

    /// Drops the oldest chunks until at most `bytes_max` are left. Returns the last of them, for reuse.
    fn trim(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut dropped = Vec::new();
        while self.bytes() > bytes_max {
            dropped = self.chunks.pop_front().expect("it has bytes");
        }
        dropped
    }

    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.iter().map(Vec::capacity).sum()
    }
}

impl Replica {
    /// Follows a new allowance of the tails.
    pub(crate) fn resize_recent(&mut self, tail_bytes: usize) {
        self.recent.trim(tail_bytes / SHARE_OF_TAILS);
    }

    /// The allowance of the tails that the ring uses up.
    pub(crate) fn recent_as_tail_bytes(&self) -> usize {
        self.recent.bytes() * SHARE_OF_TAILS
    }
}

impl Primary {
    /// Fills the tails of slots that this shard has just begun to lead. Must be called before their barriers become
    /// part of the tails.
    pub(crate) fn inherit_tails(&mut self, cx: &mut Context<'_>, replica: &Replica, led: &[SlotId]) {
        if led.is_empty() {
            return;
        }
        let mut tails: BTreeMap<usize, Vec<(Seq, Bytes)>> = BTreeMap::new();
        for mut rest in replica.recent.chunks.iter().map(Vec::as_slice) {
            while let Ok(Some((header, _, bytes))) = decode_record(rest) {
                let record;
                (record, rest) = rest.split_at(bytes);
                if led.binary_search(&header.slot).is_err() {
                    continue;
                }
                let state = cx.slots.slot(header.slot);
                let position = Position { epoch: header.epoch, seq: header.seq };
                if state
                    .replication
                    .as_ref()
                    .is_some_and(|copy| copy.history.contains(position, state.last_seq))
                {
                    let tail = tails.entry(cx.slots.index(header.slot)).or_default();
                    if tail.last().is_some_and(|(last, _)| last.next() != header.seq) {
                        tail.clear();
                    }
                    tail.push((header.seq, Bytes::copy_from_slice(record)));
                }
            }
        }
        for (index, tail) in tails {
            // A tail has no gaps, so it must reach the barrier.
            if tail.last().map(|(last, _)| last.next()) == cx.slots[index].lead().map(|lead| lead.barrier) {
                tail.into_iter()
                    .for_each(|(seq, record)| self.keep_tail(cx.config, cx.slots, index, seq, record));
            }
        }
    }
}
