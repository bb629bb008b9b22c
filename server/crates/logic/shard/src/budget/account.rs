//! A primary's side of one node's limit: what it has written and evicted, and what that node allows.

use carousel_commands::{Evicted, Evictor};

use super::coldness::Coldness;

/// A spared primary waits this long for others to evict. Then it evicts its own keys, or refuses writes.
const PATIENCE_NS: u64 = 1_000_000_000;
/// Keys are sampled at most this often, and only while the node is full and changes.
const SAMPLE_NS: u64 = 100_000_000;
/// A primary that has nothing to evict looks again after this time in any case.
const RECHECK_NS: u64 = 1_000_000_000;

/// How a primary has changed its copies on one node, as running totals of bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The net growth.
    pub grown: i64,
    /// What evictions have freed.
    pub evicted: i64,
}

/// How full a node is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Pressure {
    /// It has room.
    #[default]
    None,
    /// It is at its limit.
    Full,
    /// It is so far above that evictions must not wait for a tick.
    Urgent,
}

/// What a node asks of a primary, in terms of its [`Usage`]. So a late budget is still right, and no excess is evicted twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Budget {
    /// Beyond this growth, a write must make room for itself or wait.
    pub grow_to: i64,
    /// The primary must evict until it has reached this total.
    pub evict_to: i64,
    /// Others have colder keys. So writes beyond `grow_to` wait for them.
    pub is_spared: bool,
    /// How full the node is.
    pub pressure: Pressure,
}

#[derive(Default)]
pub(crate) struct Account {
    pub(crate) usage: Usage,
    pub(crate) evictor: Evictor,
    pub(crate) coldness: Coldness,
    /// The node has yet to hear of `coldness`.
    pub(crate) has_new_coldness: bool,
    budget: Option<Budget>,
    last_step: Option<Evicted>,
    next_sample_ns: u64,
    wants_sample: bool,
    waits_since_ns: Option<u64>,
    has_waited_enough: bool,
}

impl Account {
    /// Returns whether writes that have waited may go on.
    pub(crate) fn set_budget(&mut self, budget: Option<Budget>) -> bool {
        let was_waiting = self.must_wait();
        let pressure = budget.unwrap_or_default().pressure;
        self.budget = budget;
        self.wants_sample |= pressure != Pressure::None;
        self.has_waited_enough &= pressure == Pressure::Urgent;
        if self.overrun() == 0 {
            self.waits_since_ns = None;
        }
        was_waiting && !self.must_wait()
    }

    /// Bytes by which it has outgrown its budget.
    #[inline]
    pub(crate) fn overrun(&self) -> usize {
        self.budget.map_or(0, |budget| self.usage.grown.saturating_sub(budget.grow_to).max(0) as usize)
    }

    #[inline]
    fn debt(&self) -> usize {
        self.budget.map_or(0, |budget| budget.evict_to.saturating_sub(self.usage.evicted).max(0) as usize)
    }

    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.overrun() > 0 || self.debt() > 0
    }

    pub(crate) fn is_node_full(&self) -> bool {
        self.is_behind() || self.budget.is_some_and(|budget| budget.pressure != Pressure::None)
    }

    fn is_spared(&self) -> bool {
        self.budget.is_some_and(|budget| budget.is_spared) && !self.has_waited_enough
    }

    /// Bytes to evict now.
    pub(crate) fn due(&self) -> usize {
        self.debt().max(if self.is_spared() { 0 } else { self.overrun() })
    }

    /// Whether it has to evict, and cannot leave that to the next write or tick.
    pub(crate) fn is_urgent(&self) -> bool {
        let is_urgent = self.budget.is_some_and(|budget| budget.pressure == Pressure::Urgent);
        is_urgent && self.due() > 0 && !matches!(self.last_step, Some(Evicted::Later | Evicted::Nothing))
    }

    /// Whether writes must wait for evictions that are under way.
    #[inline]
    pub(crate) fn must_wait(&self) -> bool {
        self.overrun() > 0 && (self.is_spared() || self.last_step == Some(Evicted::Some))
    }

    /// Whether writes find no room, and waiting would not help.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.overrun() > 0 && !self.is_spared() && self.coldness == Coldness::Nothing
    }

    pub(crate) fn note_step(&mut self, evicted: Evicted) {
        self.last_step = Some(evicted);
        if evicted == Evicted::Nothing {
            self.set_coldness(Coldness::Nothing);
        } else if self.coldness == Coldness::Nothing {
            self.set_coldness(Coldness::Unknown);
        }
    }

    pub(crate) fn set_coldness(&mut self, coldness: Coldness) {
        self.has_new_coldness |= self.coldness != coldness;
        self.coldness = coldness;
    }

    /// Forgets what it has found out under another policy.
    pub(crate) fn start_over(&mut self, coldness: Coldness) {
        self.set_coldness(coldness);
        self.last_step = None;
        self.next_sample_ns = 0;
    }

    /// Notes the time. Returns whether the caller must sample its keys.
    pub(crate) fn advance(&mut self, now_ns: u64) -> bool {
        if self.is_spared() && self.overrun() > 0 {
            self.has_waited_enough = now_ns >= *self.waits_since_ns.get_or_insert(now_ns) + PATIENCE_NS;
        }
        let is_due = self.wants_sample && now_ns >= self.next_sample_ns
            || self.coldness == Coldness::Nothing
                && self.budget.is_some()
                && now_ns >= self.next_sample_ns + RECHECK_NS;
        if is_due {
            self.wants_sample = false;
            self.next_sample_ns = now_ns + SAMPLE_NS;
        }
        is_due
    }
}
