//! Ends the sessions whose timers have run out, and resets a slot's coordination state after a loss.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    Forgotten, Now, SessionId, end_session, forget_planted, is_stray_session, loss_epoch_of,
    reset_after_loss, store_time_left, version_tracked_writes, writes_lock,
};
use carousel_protocol::SlotId;

use crate::Shard;
use crate::command::OwnedCommand;
use crate::sessions::Due;

/// Sessions that one step ends or stores.
const ENDED_PER_STEP: usize = 64;
/// Bytes of records after which a step ends no further session.
const LOG_BYTES_PER_STEP: usize = 64 * 1024;

impl Shard {
    /// Ends sessions whose ttl has passed; to be called every few dozen milliseconds. Returns whether more are due.
    pub fn expire_sessions(&mut self, now: Now) -> bool {
        if !self.tables.has_coordination() || self.turn.has_lost_log() || self.cut.is_closed() {
            return false;
        }
        self.config.check_lease(now);
        self.sessions.begin_step(&self.slots, now);
        for index in self.tables.coordinated_slots() {
            self.review_timers(now, index);
        }
        self.sessions.count_some_locks(&self.tables);
        let log_bytes_max = self.turn_log_bytes() + LOG_BYTES_PER_STEP;
        for _ in 0..ENDED_PER_STEP {
            if self.turn_log_bytes() > log_bytes_max {
                break;
            }
            let Some((id, due)) = self.sessions.pop_due() else { return false };
            // The end of a pause starts all timers again.
            let is_paused = self.cluster().is_some_and(|state| state.databases.is_paused(id.database.get()));
            if !self.sessions.is_timed(&self.slots, self.slots.index(id.slot))
                || !self.slots.leads(id.slot)
                || is_paused
                || is_stray_session(&self.tables, id)
            {
                self.sessions.cancel(id);
                continue;
            }
            if let Due::Store(left_ms) = due {
                self.store_time_left(now, id, left_ms);
                continue;
            }
            if self.admit(id.slot, true).and_then(|()| self.admit_whole(id.slot)).is_err() {
                // A transaction has the slot. The next step tries again.
                self.sessions.retry(id);
                continue;
            }
            self.tables.coordination.close_revisions();
            self.plant(Bug::GrantAfterSessionEnd, now, id.slot, Forgotten::WaitingEntries(id.revision));
            end_session(&mut self.tables, &mut self.effects, now, id);
            self.record_as_one();
            self.sessions.change_timers(&mut self.tables, now);
        }
        true
    }

    /// Skipping this only gives the session more time.
    fn store_time_left(&mut self, now: Now, id: SessionId, left_ms: u32) {
        if self.admit(id.slot, true).is_ok() {
            store_time_left(&mut self.tables, &mut self.effects, now, id, left_ms);
            self.record_as_one();
        }
    }

    /// Whether the command is a plain write, and one of its keys on this shard is a lock.
    pub fn is_write_of_lock(&self, command: &OwnedCommand) -> bool {
        self.tables.has_coordination()
            && writes_lock(&self.tables, command.spec, command.database.plain(), command.argv())
    }

    /// Starts the timers of a slot that has begun to be served, and stops those of one that is not.
    fn review_timers(&mut self, now: Now, index: usize) {
        let slot = self.slot_at(index);
        let admitted = self.slots.leads(slot).then(|| self.admit(slot, true));
        if self.sessions.review(&self.slots, index, admitted) {
            self.tables.coordination.close_revisions();
            self.reset_if_lossy(now, slot);
            self.plant(Bug::TokenReusedAfterFailover, now, slot, Forgotten::Revisions);
            self.plant(Bug::ForgottenRequestNumber, now, slot, Forgotten::Replies);
            self.record_as_one();
            self.sessions.change_timers(&mut self.tables, now);
            self.sessions.start_timers(&self.slots, &self.tables, slot);
        }
    }

    fn plant(&mut self, bug: Bug, now: Now, slot: SlotId, what: Forgotten) {
        if is_planted(bug) {
            forget_planted(&mut self.tables, &mut self.effects, now, slot, what);
        }
    }

    /// Revokes the sessions of a lone node that may have lost acknowledged writes. It precedes the node's first request.
    pub fn end_sessions_after_loss(&mut self, now: Now) {
        let slots: Vec<_> =
            self.tables.coordinated_slots().into_iter().map(|index| self.slot_at(index)).collect();
        for slot in slots {
            if !self.tables.is_standby(slot) && loss_epoch_of(&self.tables, slot).is_some() {
                self.tables.coordination.close_revisions();
                reset_after_loss(&mut self.tables, &mut self.effects, now, slot, 0);
                self.record_as_one();
            }
        }
        self.sessions.change_timers(&mut self.tables, now);
    }

    /// Must precede a `CO.*` command on the slot, so that it cannot use a session whose grant may have been lost.
    pub(crate) fn reset_if_lossy(&mut self, now: Now, slot: SlotId) {
        if self.tables.is_standby(slot) {
            return;
        }
        let loss_epoch = self.config.loss_epoch(slot).0;
        self.tables.coordination.loss_epoch = loss_epoch;
        if loss_epoch > 0 && loss_epoch_of(&self.tables, slot).is_some_and(|handled| handled < loss_epoch) {
            reset_after_loss(&mut self.tables, &mut self.effects, now, slot, loss_epoch);
        }
    }

    /// Gives versions and events to tracked keys that were changed outside a command, such as by expiry.
    #[inline]
    pub(crate) fn version_writes(&mut self, now: Now) {
        if self.tables.coordination.has_writes() {
            self.close_revisions();
            version_tracked_writes(&mut self.tables, &mut self.effects, now);
        }
    }
}
