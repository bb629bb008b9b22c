//! Read leases, under which a replica answers strong reads without asking its primary. See decision 82.
//!
//! A primary's shard grants a lease to the replica at the other end of a link, the *holder*, for the slots that are in sync there.
//!
//! 1. While a lease may be valid, a record commits only when W copies and each holder have acknowledged it.
//! 2. A holder answers a read if its lease is valid, and no record that it has not applied may change the read's keys.
//! 3. A read lease ends before the primary's own lease, for which a recovery waits. A change of the slot's set waits for its return.
//!
//! Whatever a client has been told is committed, so each holder has it. The holder has either applied it, or leaves the read to the primary.
//!
//! `grants` is the primary's end and `held` the holder's. `demand` and `conduct` decide whether a lease is worth its cost.

mod conduct;
mod demand;
pub(crate) mod grants;
pub(crate) mod held;
#[cfg(test)]
mod tests;

/// The longest that a read lease lasts.
pub const LEASE_NS_MAX: u64 = 1_000_000_000;
/// The default of [`LeaseRules::reads_min`].
pub const READS_MIN: u64 = 64;

/// The settings of read leases. The default turns them off.
#[derive(Clone, Copy, Default, Debug)]
pub struct LeaseRules {
    /// The setting `local-reads`.
    pub is_on: bool,
    /// The longest lease to grant.
    pub duration_ns_max: u64,
    /// A replica asks once its reads are so far ahead of the link's writes. With 0, which is for tests, writes do not count.
    pub reads_min: u64,
}

/// What a shard has counted since its start, and its present leases.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct LeaseFigures {
    /// Strong reads that it has answered under a lease.
    pub local_reads: u64,
    /// Strong reads for which it has needed the primary.
    pub remote_reads: u64,
    /// The links on which it holds a lease.
    pub held: u64,
    /// The links on which it has granted one.
    pub granted: u64,
    /// How often its writes had their quorum and waited for a holder. Writes that wait together count once.
    pub waits: u64,
    /// The length of those waits.
    pub waited_ns: u64,
    /// Leases that it has taken from slow holders.
    pub revocations: u64,
}

/// The longest that a span on one node's clock may take on another's. Their rates differ by at most a tenth.
pub const fn with_drift_ns(span_ns: u64) -> u64 {
    span_ns + span_ns / 8
}

/// The longest span that takes at most `span_ns` on another node's clock.
const fn without_drift_ns(span_ns: u64) -> u64 {
    span_ns / 9 * 8
}
