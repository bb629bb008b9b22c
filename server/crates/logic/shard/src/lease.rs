//! A shard's lease: while it lasts, no other node can have become the primary of the shard's slots.
//!
//! The lease is checked against a time that was read after the request arrived. The slot's state was current at that
//! moment, so the reply is linearizable even if the process is paused right after the check.
//!
//! Without a lease, a primary at W >= 2 goes on: a write is proved by its acknowledgements, and a read waits for a
//! confirmation round (`replication::confirm`). At W = 1 it stops, because a successor needs nobody's promise.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::Now;

pub(crate) const NO_LEASE: &str =
    "CLUSTERDOWN This node's lease has expired, and it cannot confirm that it is still the slot's primary";

/// How long after the end of its lease a shard releases the blocked clients of slots that it cannot serve.
const RELEASE_AFTER_NS: u64 = 1_000_000_000;
/// How long after the end of its lease a shard stops the eventual reads that no client has chosen. It is Valkey's node timeout.
const EVENTUAL_READS_END_AFTER_NS: u64 = 15_000_000_000;

/// The lease in force, and the next one.
pub(crate) struct Lease {
    /// When it ends, on the monotonic clock. A lone node's never does.
    until_ns: u64,
    /// A grant that waits for the map of its version, with its end.
    pending: Option<(u64, u64)>,
    /// As of the last check.
    pub(crate) has_expired: bool,
}

impl Lease {
    pub(super) const LONE: Self = Self { until_ns: u64::MAX, pending: None, has_expired: false };
    pub(super) const NONE: Self = Self { until_ns: 0, pending: None, has_expired: true };

    /// Takes a grant that lasts until `until_ns`, and is valid with the map of `version`.
    pub(crate) fn grant(&mut self, version: u64, until_ns: u64) {
        let excess_ns = if is_planted(Bug::LongLease) { 3_000_000_000 } else { 0 };
        self.pending = Some((version, until_ns + excess_ns));
    }

    /// Puts the last grant in force if the map of `version` allows it. Returns whether that replaces an expired lease.
    pub(crate) fn activate(&mut self, version: u64) -> bool {
        let is_valid = |pending: &mut (u64, u64)| pending.0 <= version || is_planted(Bug::LeaseWithStaleMap);
        let Some((_, until_ns)) = self.pending.take_if(is_valid) else { return false };
        self.until_ns = self.until_ns.max(until_ns);
        self.has_expired
    }

    #[inline]
    pub(crate) fn is_valid(&self, now: Now) -> bool {
        now.mono_ns < self.until_ns
    }

    /// For how long it is still valid.
    pub(crate) fn left_ns(&self, now: Now) -> u64 {
        self.until_ns.saturating_sub(now.mono_ns)
    }

    /// Whether a majority has been heard recently enough for eventual reads.
    pub(crate) fn allows_eventual_reads(&self, now: Now) -> bool {
        now.mono_ns < self.until_ns.saturating_add(EVENTUAL_READS_END_AFTER_NS)
    }

    /// Whether it ended so long ago that the shard's slots have probably failed over.
    pub(crate) fn is_long_over(&self, now: Now) -> bool {
        now.mono_ns >= self.until_ns.saturating_add(RELEASE_AFTER_NS)
    }
}
