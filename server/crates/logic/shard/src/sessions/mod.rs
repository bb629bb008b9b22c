//! Times the sessions of the slots that this shard serves. `routing::sessions` ends them.
//!
//! The timers are in memory. A session must never end earlier than its ttl after the last answered heartbeat, so
//! whenever this shard may have missed heartbeats, it is generous:
//!
//! - When a slot starts to be served, after a restart, a failover, a move or an outage, its sessions get a full ttl.
//! - The timers run on a clock that skips most of a stall of this thread. Heartbeats may be waiting in the sockets.
//!
//! A dead session must end although that happens again and again. So until a session is heard after such a start, the time that
//! it has left is stored in its slot, and the next start gives it only that time. Its next heartbeat removes the stored time.

#[cfg(test)]
mod tests;

mod census;
pub(crate) mod histories;

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::{
    LockCounts, Now, SessionId, Tables, TimerChange, is_stray_session, sessions_of, time_left_ms,
};
use carousel_protocol::SlotId;

use self::census::Census;
use crate::{Refusal, Slots};

/// The most that the timers' clock advances at once. Longer than a tick, and well below the shortest ttl.
const STEP_NS_MAX: u64 = 250_000_000;
/// The time left of a session that has not been heard is first stored after this long, and never more often.
const STORE_AFTER_NS: u64 = 200_000_000;

/// The session timers of a shard.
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
    census: Census,
}

#[derive(Clone, Copy)]
pub(crate) struct Timer {
    deadline_ns: u64,
    queued_ns: u64,
    /// Set until the session is heard: the pause between two stores of its time left.
    store_pause_ns: Option<u64>,
}

/// What a timer asks for.
pub(crate) enum Due {
    End,
    /// Store that the session has so many milliseconds left.
    Store(u32),
}

impl Sessions {
    fn advance(&mut self, now: Now) {
        self.clock_ns += now.mono_ns.saturating_sub(self.advanced_ns).min(STEP_NS_MAX);
        self.advanced_ns = self.advanced_ns.max(now.mono_ns);
    }

    /// The session has been heard.
    fn restart(&mut self, id: SessionId, ttl_ms: u32) {
        let deadline_ns = self.clock_ns + u64::from(ttl_ms) * 1_000_000;
        match self.timers.get_mut(&id) {
            Some(timer) => {
                timer.deadline_ns = deadline_ns;
                timer.store_pause_ns = None;
            }
            None => self.schedule(id, deadline_ns),
        }
    }

    /// The session's slot has begun to be served. `left_ms` is its stored time.
    fn resume(&mut self, id: SessionId, ttl_ms: u32, left_ms: Option<u32>) {
        let ttl_ns = u64::from(ttl_ms) * 1_000_000;
        let was_just_heard = |timer: Timer| {
            timer.store_pause_ns.is_none() && timer.deadline_ns + STEP_NS_MAX >= self.clock_ns + ttl_ns
        };
        if self.timers.get(&id).copied().is_some_and(was_just_heard) {
            return self.restart(id, ttl_ms);
        }
        self.cancel(id);
        let deadline_ns = self.clock_ns + left_ms.map_or(ttl_ns, |ms| u64::from(ms) * 1_000_000);
        // A live client is heard within half of its ttl, so it costs one store.
        let store_pause_ns = Some(STORE_AFTER_NS.max(ttl_ns / if left_ms.is_some() { 16 } else { 2 }));
        let queued_ns = deadline_ns.min(self.clock_ns + STORE_AFTER_NS);
        self.insert(id, Timer { deadline_ns, queued_ns, store_pause_ns });
    }

    fn schedule(&mut self, id: SessionId, deadline_ns: u64) {
        self.insert(id, Timer { deadline_ns, queued_ns: deadline_ns, store_pause_ns: None });
    }

    fn insert(&mut self, id: SessionId, timer: Timer) {
        self.timers.insert(id, timer);
        self.queue.insert((timer.queued_ns, id));
    }

    pub(crate) fn cancel(&mut self, id: SessionId) -> Option<Timer> {
        let timer = self.timers.remove(&id)?;
        self.queue.remove(&(timer.queued_ns, id));
        Some(timer)
    }

    /// Returns a timer that needs something done. One that has run out is removed.
    pub(crate) fn pop_due(&mut self) -> Option<(SessionId, Due)> {
        loop {
            let &(_, id) = self.queue.first().filter(|(queued_ns, _)| *queued_ns < self.clock_ns)?;
            let timer = self.cancel(id).expect("the queue has only timers");
            let Some(left_ns) = timer.deadline_ns.checked_sub(self.clock_ns) else {
                return Some((id, Due::End));
            };
            let Some(pause_ns) = timer.store_pause_ns else {
                self.schedule(id, timer.deadline_ns);
                continue;
            };
            self.insert(id, Timer { queued_ns: self.clock_ns + pause_ns.min(left_ns), ..timer });
            return Some((id, Due::Store(left_ns.div_ceil(1_000_000) as u32)));
        }
    }

    /// Makes a session due again at the next step.
    pub(crate) fn retry(&mut self, id: SessionId) {
        self.schedule(id, self.clock_ns);
    }

    /// Whether the slot's timers run.
    pub(crate) fn is_timed(&self, slots: &Slots, index: usize) -> bool {
        self.timed_in[index] == Some(slots[index].reign())
    }

    pub(crate) fn begin_step(&mut self, slots: &Slots, now: Now) {
        self.advance(now);
        self.timed_in.resize(slots.len(), None);
    }

    /// Number of sessions that this shard times.
    pub(crate) fn session_count(&self) -> usize {
        self.timers.len()
    }

    /// The locks and waiters of those sessions, a second or a few ago.
    pub(crate) fn lock_counts(&self) -> LockCounts {
        // No step runs once the shard has no coordination state.
        if self.timers.is_empty() { LockCounts::default() } else { self.census.counts() }
    }

    pub(crate) fn count_some_locks(&mut self, tables: &Tables) {
        self.census.step(&self.timers, tables, self.clock_ns);
    }

    /// Stops the timers of a slot that takes no heartbeats. `admitted` is what a write would get, if the slot is led here.
    /// Returns whether its timers must be started.
    pub(crate) fn review(
        &mut self,
        slots: &Slots,
        index: usize,
        admitted: Option<Result<(), Refusal>>,
    ) -> bool {
        let is_timed = self.is_timed(slots, index);
        let locked_since_ns = self.locked_since_ns.remove(&index);
        match admitted {
            Some(Ok(())) if is_timed => {}
            Some(Err(Refusal::Locked)) if is_timed => {
                // Heartbeats wait for the lock too. A short one must not restart the timers, or no session would end.
                let since_ns = locked_since_ns.unwrap_or(self.clock_ns);
                match self.clock_ns - since_ns < STEP_NS_MAX {
                    true => _ = self.locked_since_ns.insert(index, since_ns),
                    false => self.timed_in[index] = None,
                }
            }
            Some(Ok(())) => return true,
            _ => self.timed_in[index] = None,
        }
        false
    }

    /// Makes the next step start the timers of all slots again.
    pub(crate) fn stop_all_timers(&mut self) {
        self.timed_in.fill(None);
    }

    /// Starts the timers of a slot's sessions.
    pub(crate) fn start_timers(&mut self, slots: &Slots, tables: &Tables, slot: SlotId) {
        let index = slots.index(slot);
        let reign = slots.slot(slot).reign();
        for (id, ttl_ms) in
            sessions_of(tables, slot).into_iter().filter(|(id, _)| !is_stray_session(tables, *id))
        {
            self.resume(id, ttl_ms, time_left_ms(tables, id));
        }
        self.timed_in[index] = Some(reign);
    }

    /// Applies what commands have asked of the timers.
    pub(crate) fn change_timers(&mut self, tables: &mut Tables, now: Now) {
        self.advance(now);
        for (id, change) in tables.coordination.timers.drain(..) {
            match change {
                TimerChange::Restart(ttl_ms) => self.restart(id, ttl_ms),
                TimerChange::Cancel => _ = self.cancel(id),
            }
        }
    }
}
