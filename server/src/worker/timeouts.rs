//! Times the waits of requests. Time passes more slowly for them while a shard of any node is busy.

use std::sync::Arc;
use std::time::Duration;

use carousel_node::metrics::ShardMetrics;
use carousel_runtime::{clock, current, turns};
use carousel_shard::Refusal;

use super::ShardHandle;

/// The start of a wait.
#[derive(Clone, Copy)]
pub(crate) struct Since {
    pub(crate) mono_ns: u64,
    excused_ns: u64,
}

impl Since {
    /// The same time on the clock of timeouts.
    pub(crate) fn counted_ns(self) -> u64 {
        self.mono_ns.saturating_sub(self.excused_ns)
    }
}

/// A request's wait for its slot. Dropping it adds the wait to the metrics.
pub(crate) struct Parked {
    since: Since,
    metrics: Arc<ShardMetrics>,
}

impl Drop for Parked {
    #[cold]
    fn drop(&mut self) {
        let waited_ns = clock::now_ns() - self.since.mono_ns;
        self.metrics.parked_requests.add(1);
        self.metrics.parked_ns.add(waited_ns);
        let mut running_move = self.metrics.running_move.lock();
        running_move.parked_requests += 1;
        running_move.parked_ns += waited_ns;
    }
}

impl ShardHandle {
    /// Whether a refused request waits, instead of getting its error. `parked` keeps its wait so far.
    pub(crate) fn may_wait(&self, parked: &mut Option<Parked>, refusal: &Refusal) -> bool {
        let begin = || Parked { since: self.since_now(), metrics: self.metrics.clone() };
        *refusal == Refusal::Locked
            || refusal.is_parked()
                && self.waited_ns(parked.get_or_insert_with(begin).since) < self.park_ns_for(refusal)
    }

    /// How long a request is parked after this refusal.
    fn park_ns_for(&self, refusal: &Refusal) -> u64 {
        if *refusal == Refusal::Held { self.settings().commit_timeout_ns } else { self.settings().park_ns }
    }

    /// Starts to time a wait.
    #[inline]
    pub(crate) fn since_now(&self) -> Since {
        Since { mono_ns: self.now().mono_ns, excused_ns: self.node.liveness.excused_ns() }
    }

    /// As [`Self::since_now`], for a request whose execution has just been timed.
    #[inline]
    pub(crate) fn since_execution(&self) -> Since {
        Since { mono_ns: self.recent_ns(), excused_ns: self.node.liveness.excused_ns() }
    }

    /// The last reading of the clock in this iteration. A write would otherwise read it a dozen times.
    #[inline]
    pub(crate) fn recent_ns(&self) -> u64 {
        turns::last_look_ns().unwrap_or_else(|| self.now().mono_ns)
    }

    /// The part of a wait that does not count for its timeout.
    #[inline]
    pub(crate) fn excused_ns(&self, since: Since) -> u64 {
        self.node.liveness.excused_ns() - since.excused_ns
    }

    /// The part that counts.
    #[inline]
    pub(crate) fn waited_ns(&self, since: Since) -> u64 {
        (self.now().mono_ns - since.mono_ns).saturating_sub(self.excused_ns(since))
    }

    /// The time for a relay.
    pub(crate) fn relay_time(&self) -> carousel_relay::Time {
        let now = self.since_now();
        carousel_relay::Time {
            mono_ns: now.mono_ns,
            counted_ns: now.counted_ns(),
            timeout_ns: self.settings().commit_timeout_ns,
        }
    }

    /// Whether a wait has lasted for `write-timeout`.
    #[inline]
    pub(crate) fn is_overdue(&self, since: Since) -> bool {
        self.has_waited(since, self.settings().commit_timeout_ns)
    }

    /// Whether a wait has lasted for this long.
    #[inline]
    pub(crate) fn has_waited(&self, since: Since, ns: u64) -> bool {
        self.recent_ns() >= since.mono_ns + self.excused_ns(since) + ns
    }

    /// Completes when a wait that starts now has lasted for this long.
    pub(crate) async fn time_out_after(&self, timeout_ns: u64) {
        let since = self.since_now();
        while let left_ns @ 1.. = timeout_ns.saturating_sub(self.waited_ns(since)) {
            current::sleep(Duration::from_nanos(left_ns)).await;
        }
    }
}
