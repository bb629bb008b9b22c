//! Limits how many of a shard's slots change their replicas at a time.

use std::collections::VecDeque;

use carousel_protocol::SlotId;

/// The changes that wait for their turn, and the number of those that have begun.
#[derive(Default)]
pub(crate) struct ChangeQueue {
    waiting: VecDeque<SlotId>,
    active: usize,
}

impl ChangeQueue {
    pub(crate) fn push(&mut self, slot: SlotId) {
        self.waiting.push_back(slot);
    }

    pub(crate) fn pop(&mut self) -> Option<SlotId> {
        self.waiting.pop_front()
    }

    /// Undoes [`Self::pop`].
    pub(crate) fn put_back(&mut self, slot: SlotId) {
        self.waiting.push_front(slot);
    }

    pub(crate) fn clear_waiting(&mut self) {
        self.waiting.clear();
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn active(&self) -> usize {
        self.active
    }

    pub(crate) fn note_begun(&mut self) {
        self.active += 1;
    }

    pub(crate) fn note_ended(&mut self) {
        self.active -= 1;
    }
}
