//! Times the sessions of the slots that this shard serves, and resets a slot's coordination state after a loss.
//!
//! The timers are only in memory. A session must never end earlier than its ttl after the last answered heartbeat, so
//! whenever this shard may have missed heartbeats, it is generous:
//!
//! - When a slot starts to be served, after a restart, a failover, a move or an outage, its sessions get a full ttl.
//! - The timers run on a clock that skips most of a stall of this thread. Heartbeats may be waiting in the sockets.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use carousel_cluster::config::Feature;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    Forgotten, Now, SessionId, TimerChange, end_session, forget_planted, loss_epoch_of, reset_after_loss,
    sessions_of, version_tracked_writes, writes_lock,
};
use carousel_protocol::SlotId;

use crate::command::OwnedCommand;
use crate::{Refusal, Shard};

/// The most that the timers' clock advances at once. Longer than a tick, and well below the shortest ttl.
const STEP_NS_MAX: u64 = 250_000_000;
/// Sessions that one step ends.
const ENDED_PER_STEP: usize = 64;
/// Bytes of records after which a step ends no further session.
const LOG_BYTES_PER_STEP: usize = 64 * 1024;

/// See the module.
#[derive(Default)]
pub(crate) struct Sessions {
    /// Never advances faster than the monotonic clock.
    clock_ns: u64,
    /// The monotonic time of its last advance.
    advanced_ns: u64,
    timers: BTreeMap<SessionId, Timer>,
    /// Each timer by its `queued_ns`. A heartbeat leaves this alone.
    queue: BTreeSet<(u64, SessionId)>,
    /// By slot index: the leadership term in which the slot's timers were started. `None` while they do not run.
    timed_in: Vec<Option<u32>>,
    /// By slot index: since when every step has found the slot locked, on `clock_ns`.
    locked_since_ns: BTreeMap<usize, u64>,
    /// The slots of a lone node whose log may have lost writes, until they are reset.
    lossy: BTreeSet<SlotId>,
}

#[derive(Clone, Copy)]
struct Timer {
    deadline_ns: u64,
    queued_ns: u64,
}

impl Sessions {
    fn advance(&mut self, now: Now) {
        self.clock_ns += now.mono_ns.saturating_sub(self.advanced_ns).min(STEP_NS_MAX);
        self.advanced_ns = self.advanced_ns.max(now.mono_ns);
    }

    fn restart(&mut self, id: SessionId, ttl_ms: u32) {
        let deadline_ns = self.clock_ns + u64::from(ttl_ms) * 1_000_000;
        match self.timers.get_mut(&id) {
            Some(timer) => timer.deadline_ns = deadline_ns,
            None => self.schedule(id, deadline_ns),
        }
    }

    fn schedule(&mut self, id: SessionId, deadline_ns: u64) {
        self.timers.insert(id, Timer { deadline_ns, queued_ns: deadline_ns });
        self.queue.insert((deadline_ns, id));
    }

    fn cancel(&mut self, id: SessionId) -> Option<Timer> {
        let timer = self.timers.remove(&id)?;
        self.queue.remove(&(timer.queued_ns, id));
        Some(timer)
    }

    /// Removes and returns a timer that has run out.
    fn pop_due(&mut self) -> Option<SessionId> {
        loop {
            let &(_, id) = self.queue.first().filter(|(queued_ns, _)| *queued_ns < self.clock_ns)?;
            let timer = self.cancel(id).expect("the queue has only timers");
            if timer.deadline_ns < self.clock_ns {
                return Some(id);
            }
            self.schedule(id, timer.deadline_ns);
        }
    }
}

impl Shard {
    /// Ends sessions whose ttl has passed; to be called every few dozen milliseconds. Returns whether more are due.
    pub fn expire_sessions(&mut self, now: Now) -> bool {
        if !self.tables.has_coordination() || self.has_lost_log() {
            return false;
        }
        self.check_lease(now);
        self.sessions.advance(now);
        self.sessions.timed_in.resize(self.slots.len(), None);
        for index in self.tables.coordinated_slots() {
            self.review_timers(now, index);
        }
        let log_bytes_max = self.turn_log_bytes() + LOG_BYTES_PER_STEP;
        for _ in 0..ENDED_PER_STEP {
            if self.turn_log_bytes() > log_bytes_max {
                break;
            }
            let Some(id) = self.sessions.pop_due() else { return false };
            let reign = self.slot(id.slot).reign();
            if self.sessions.timed_in[self.index(id.slot)] != Some(reign) || !self.leads(id.slot) {
                continue;
            }
            if self.admit(id.slot, true).and_then(|()| self.admit_whole(id.slot)).is_err() {
                // A transaction has the slot. The next step tries again.
                self.sessions.schedule(id, self.sessions.clock_ns);
                continue;
            }
            self.tables.coordination.close_revisions();
            self.plant(Bug::GrantAfterSessionEnd, now, id.slot, Forgotten::WaitingEntries(id.revision));
            end_session(&mut self.tables, &mut self.effects, now, id);
            self.record_as_one();
            self.change_timers(now);
        }
        true
    }

    /// Whether the command is a plain write, and one of its keys on this shard is a lock.
    pub fn is_write_of_lock(&self, command: &OwnedCommand) -> bool {
        self.tables.has_coordination()
            && writes_lock(&self.tables, command.spec, command.database, command.argv())
    }

    /// Refuses a `CO.*` command while a member could not read its records.
    pub(crate) fn admit_coordination(&self) -> Result<(), Refusal> {
        let supported = self.cluster().map_or(Ok(()), |state| state.require(Feature::Coordination));
        supported.map_err(|error| Refusal::Answer(format!("ERR {error}")))
    }

    /// Number of sessions that this shard times.
    pub fn session_count(&self) -> usize {
        self.sessions.timers.len()
    }

    /// Starts the timers of a slot that has begun to be served, and stops those of one that is not.
    fn review_timers(&mut self, now: Now, index: usize) {
        let (slot, reign) = (self.slot_at(index), self.slots[index].reign());
        let is_timed = self.sessions.timed_in[index] == Some(reign);
        let locked_since_ns = self.sessions.locked_since_ns.remove(&index);
        match self.leads(slot).then(|| self.admit(slot, true)) {
            Some(Ok(())) if is_timed => {}
            Some(Err(Refusal::Locked)) if is_timed => {
                // Heartbeats wait for the lock too. A short one must not restart the timers, or no session would end.
                let since_ns = locked_since_ns.unwrap_or(self.sessions.clock_ns);
                match self.sessions.clock_ns - since_ns < STEP_NS_MAX {
                    true => _ = self.sessions.locked_since_ns.insert(index, since_ns),
                    false => self.sessions.timed_in[index] = None,
                }
            }
            Some(Ok(())) => {
                self.tables.coordination.close_revisions();
                self.reset_if_lossy(now, slot);
                self.plant(Bug::TokenReusedAfterFailover, now, slot, Forgotten::Revisions);
                self.plant(Bug::ForgottenRequestNumber, now, slot, Forgotten::Replies);
                self.record_as_one();
                self.change_timers(now);
                for (id, ttl_ms) in sessions_of(&self.tables, slot) {
                    self.sessions.restart(id, ttl_ms);
                }
                self.sessions.timed_in[index] = Some(reign);
            }
            _ => self.sessions.timed_in[index] = None,
        }
    }

    fn plant(&mut self, bug: Bug, now: Now, slot: SlotId, what: Forgotten) {
        if is_planted(bug) {
            forget_planted(&mut self.tables, &mut self.effects, now, slot, what);
        }
    }

    /// Notes that a lone node's log may have lost acknowledged writes. In a cluster, the recovery says so.
    pub(crate) fn note_lossy_start(&mut self) {
        let lone = self
            .tables
            .coordinated_slots()
            .into_iter()
            .filter(|index| self.slots[*index].replication.is_none());
        self.sessions.lossy = lone.map(|index| self.slot_at(index)).collect();
    }

    /// Must precede a `CO.*` command on the slot, so that it cannot use a session whose grant may have been lost.
    pub(crate) fn reset_if_lossy(&mut self, now: Now, slot: SlotId) {
        let loss_epoch = self.loss_epoch(slot).0;
        self.tables.coordination.loss_epoch = loss_epoch;
        let is_lossy = self.sessions.lossy.remove(&slot);
        if (is_lossy || loss_epoch > 0)
            && let Some(handled) = loss_epoch_of(&self.tables, slot)
            && (is_lossy || handled < loss_epoch)
        {
            reset_after_loss(&mut self.tables, &mut self.effects, now, slot, loss_epoch);
        }
    }

    /// Applies what commands have asked of the timers.
    pub(crate) fn change_timers(&mut self, now: Now) {
        self.sessions.advance(now);
        for (id, change) in self.tables.coordination.timers.drain(..) {
            match change {
                TimerChange::Restart(ttl_ms) => self.sessions.restart(id, ttl_ms),
                TimerChange::Cancel => _ = self.sessions.cancel(id),
            }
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
