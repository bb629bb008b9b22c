//! Undoes a transaction on one slot. That is possible for as long as its changes are kept out of the log.

use carousel_protocol::SlotId;

use super::{Record, Transaction};

impl Transaction {
    /// Makes its changes from now on undoable. It must have changed nothing, and use only this slot.
    pub(crate) fn begin_undo(&mut self, slot: SlotId) {
        let shard = self.handle.owner(slot);
        if self.record.is_none() && shard == self.handle.id {
            self.record = Some(Record::new(&self.handle.enter_own().core, &self.footprint));
        }
        if !self.is_undoable && self.main_shard() == shard {
            self.is_undoable = self.act(shard, |core| core.transactions().begin_undo(slot));
        }
    }

    /// Whether [`Self::undo_changes`] would take back all that it has changed.
    #[inline]
    pub(crate) fn is_undoable(&self) -> bool {
        self.is_undoable
    }

    /// Gives up undoing. Waiting and tracking clients hear of the changes so far.
    #[inline]
    pub(crate) fn keep_changes(&mut self) {
        if std::mem::take(&mut self.is_undoable) {
            let now = self.now;
            self.act(self.main_shard(), |core| core.transactions().keep_changes(now));
        }
    }

    /// Takes back its changes, if they are undoable.
    pub(crate) fn undo_changes(&mut self) {
        if std::mem::take(&mut self.is_undoable) {
            self.act(self.main_shard(), |core| core.transactions().undo_changes());
        }
    }
}
