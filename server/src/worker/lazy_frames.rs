//! Keeps the deadlines of [lazy frames](carousel_shard::view::Peers::lazy_deadline_ns).
//!
//! The thread that has last ended a shard's iteration keeps that shard's deadline. If it stands still, the shard's own thread takes the
//! deadline over at its tick.

use std::cell::RefCell;

use carousel_protocol::ShardId;
use carousel_runtime::clock;
use litemap::LiteMap;

use super::{ShardGuard, ShardHandle};

/// A thread's deadlines, by shard.
#[derive(Default)]
pub(super) struct LazyDeadlines(RefCell<LiteMap<ShardId, u64>>);

impl LazyDeadlines {
    #[inline]
    pub(super) fn first_ns(&self) -> Option<u64> {
        self.0.borrow().values().copied().min()
    }

    fn take_due(&self, now_ns: u64) -> Option<ShardId> {
        let mut deadlines = self.0.borrow_mut();
        let (&shard, _) = deadlines.iter().find(|(_, due_ns)| **due_ns <= now_ns)?;
        deadlines.remove(&shard);
        Some(shard)
    }
}

impl ShardGuard<'_> {
    /// Brings this thread's deadline for the shard up to date, and returns it.
    #[inline]
    pub(super) fn watch_lazy_frames(&mut self) -> Option<u64> {
        if !self.core.primary.is_batching() {
            return None;
        }
        let due_ns = self.core.peers().lazy_deadline_ns(clock::now_ns());
        let mut deadlines = self.handle.lazy_deadlines.0.borrow_mut();
        match due_ns {
            Some(due_ns) => deadlines.insert(self.id, due_ns),
            None => deadlines.remove(&self.id),
        };
        due_ns
    }
}

impl ShardHandle {
    /// Releases the lazy frames whose deadline has come. Those of the lane's other shards go too, so that a replica gets them in one send.
    pub(super) fn release_lazy_frames(&self) {
        let now_ns = clock::now_ns();
        while let Some(first) = self.lazy_deadlines.take_due(now_ns) {
            let Some(mut shard) = self.try_enter_for_io(first) else {
                self.leave_to_owner(first);
                continue;
            };
            // Another thread may have sent them meanwhile, or have got the ack that was late.
            if shard.watch_lazy_frames().is_some_and(|due_ns| due_ns <= now_ns) {
                drop(shard);
                self.lane_shards(first).for_each(|shard| self.release_lazy_frames_of(shard));
            }
        }
    }

    fn release_lazy_frames_of(&self, id: ShardId) {
        let had_deadline = self.lazy_deadlines.0.borrow_mut().remove(&id).is_some();
        match self.try_enter_for_io(id) {
            Some(mut shard) => shard.core.primary.release_lazy(),
            None if had_deadline => self.leave_to_owner(id),
            None => {}
        }
    }
}
