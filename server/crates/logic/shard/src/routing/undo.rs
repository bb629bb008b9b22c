//! Undoes a transaction on one slot whose script has turned out to need another one.
//!
//! Until the transaction ends, nobody learns of its changes: its record is being collected, its keyspace events wait for that record,
//! and what waiting clients, tracking clients and the timers of sessions would hear is held.

use carousel_commands::{HeldNews, Now, SessionId, TimerChange, UndoLog};
use carousel_protocol::SlotId;

use crate::Shard;
use crate::view::Transactions;

/// The running transaction, while it can be undone.
pub(crate) struct Undoable {
    slot: SlotId,
    /// Marks its keyspace events. It is not 0.
    pub(crate) number: u64,
    timers: Vec<(SessionId, TimerChange)>,
}

/// All that undoes a transaction, while that has let go of the shard.
pub struct SuspendedUndo {
    undoable: Undoable,
    log: Box<UndoLog>,
    news: HeldNews,
}

impl Transactions<'_> {
    /// Makes the changes that are being [collected](Shard::collect) from now on undoable, until [`Self::keep_changes`] or
    /// [`Self::undo_changes`]. Returns false if some have been collected already.
    pub fn begin_undo(&mut self, slot: SlotId) -> bool {
        let shard = &mut *self.0;
        let is_all_recorded = shard.locks.acting().is_none_or(|acting| shard.locks.is_all_recorded(acting));
        if !shard.is_collecting || !shard.effects.is_empty() || !is_all_recorded {
            return false;
        }
        shard.queue_removal_events();
        shard.undoable = Some(Undoable { slot, number: shard.new_transaction().number, timers: Vec::new() });
        shard.tables.begin_undo();
        shard.effects.hold_news(HeldNews::default());
        true
    }

    /// Must be called before others use the shard. `None` unless the changes are undoable.
    #[inline]
    pub fn suspend_undo(&mut self) -> Option<Box<SuspendedUndo>> {
        let shard = &mut *self.0;
        let log = shard.tables.suspend_undo()?;
        shard.queue_removal_events();
        let undoable = shard.undoable.take().expect("a log belongs to a transaction");
        Some(Box::new(SuspendedUndo { undoable, log, news: shard.effects.take_news() }))
    }

    /// Goes on after [`Self::suspend_undo`].
    pub fn resume_undo(&mut self, SuspendedUndo { undoable, log, news }: SuspendedUndo) {
        let shard = &mut *self.0;
        shard.queue_removal_events();
        shard.undoable = Some(undoable);
        shard.tables.resume_undo(log);
        shard.effects.hold_news(news);
    }

    /// Lets the undoable changes stay, and tells of them.
    pub fn keep_changes(&mut self, now: Now) {
        let shard = &mut *self.0;
        let Some(Undoable { timers, .. }) = shard.undoable.take() else { return };
        shard.tables.end_undo();
        let news = shard.effects.take_news();
        shard.effects.tell_news(&news);
        if !timers.is_empty() {
            shard.tables.coordination.timers.splice(..0, timers);
            shard.change_timers(now);
        }
    }

    /// Takes the undoable changes back, with their record and their events.
    pub fn undo_changes(&mut self) {
        let shard = &mut *self.0;
        shard.queue_removal_events();
        let Some(Undoable { slot, number, .. }) = shard.undoable.take() else { return };
        shard.events.withdraw(number);
        shard.effects.take_news();
        shard.effects.clear();
        if let Some(acting) = shard.locks.acting().filter(|acting| !shard.locks.is_all_recorded(*acting)) {
            shard.locks.take_unrecorded(acting);
        }
        shard.tables.coordination.close_revisions();
        let bytes_before = shard.tables.used_bytes();
        shard.tables.undo();
        if shard.memory.tracks_growth() {
            let seq = shard.slot(slot).last_seq.next();
            let grown = shard.tables.used_bytes() as i64 - bytes_before as i64;
            shard.memory.note_growth(&shard.slots, slot, seq, grown);
        }
        shard.keep_memory_posted();
    }
}

impl Shard {
    /// Does what the last command has asked of the timers of sessions, or holds it while the command can be undone.
    pub(crate) fn change_timers(&mut self, now: Now) {
        match &mut self.undoable {
            Some(undoable) => undoable.timers.append(&mut self.tables.coordination.timers),
            None => self.sessions.change_timers(&mut self.tables, now),
        }
    }
}
