//! Measures a connection's requests as its client sees them: from their read until their replies may leave.

use std::cell::Cell;

use crate::worker::ShardHandle;

/// A write that takes longer has waited for the client to read.
const STALLED_WRITE_NS: u64 = 20_000_000;

/// A clock that stands still while the client waits by its own choice: it is blocked, or does not read its replies. Such a wait then
/// counts neither for the request that causes it, nor for those behind it in a pipeline.
#[derive(Default)]
pub(super) struct LatencyClock {
    excluded_ns: Cell<u64>,
}

impl LatencyClock {
    /// This clock's reading at a monotonic time.
    #[inline]
    pub(super) fn at(&self, mono_ns: u64) -> u64 {
        mono_ns.saturating_sub(self.excluded_ns.get())
    }

    /// Leaves out the time from `since_ns`, monotonic, until now.
    pub(super) fn exclude(&self, handle: &ShardHandle, since_ns: u64) {
        let waited_ns = handle.recent_ns().saturating_sub(since_ns);
        self.excluded_ns.update(|before_ns| before_ns + waited_ns);
    }

    /// Leaves out a write that began at `since_ns` and has just ended, if it has stalled.
    #[inline]
    pub(super) fn exclude_stall(&self, handle: &ShardHandle, since_ns: u64) {
        if handle.recent_ns() > since_ns + STALLED_WRITE_NS {
            self.exclude(handle, since_ns);
        }
    }

    /// Records the latency of so many requests whose replies may leave now. `arrived_ns` is a reading of this clock.
    #[inline]
    pub(super) fn record(&self, handle: &ShardHandle, arrived_ns: u64, requests: u64) {
        if handle.settings().timing.distribution {
            let each_ns = self.at(handle.recent_ns()).saturating_sub(arrived_ns);
            handle.metrics.request_times.record(each_ns, requests);
            handle.metrics.request_ns.add(each_ns * requests);
        }
    }
}
