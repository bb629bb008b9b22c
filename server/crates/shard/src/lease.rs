//! A shard's lease: while it lasts, no other node can have become the primary of the shard's slots.
//!
//! The lease is checked against a time that was read after the request arrived. The slot's state was current at that
//! moment, so the reply is linearizable even if the process is paused right after the check.
//!
//! Without a lease, a primary at W >= 2 goes on: a write is proved by its acknowledgements, and a read waits for a
//! confirmation round (`replication::confirm`). At W = 1 it stops, because a successor needs nobody's promise.

use std::collections::BTreeSet;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::Now;
use carousel_protocol::SlotId;

use crate::command::OwnedCommand;
use crate::slot::{Change, Lead, Serve};
use crate::{Refusal, Shard};

const NO_LEASE: &str =
    "CLUSTERDOWN This node's lease has expired, and it cannot confirm that it is still the slot's primary";

/// How long after the end of its lease a shard releases the blocked clients of slots that it cannot serve.
const RELEASE_AFTER_NS: u64 = 1_000_000_000;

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
}

impl Shard {
    /// Takes a lease that lasts until `until_ns`, and is valid once the shard has the map of `version`.
    pub fn grant_lease(&mut self, version: u64, until_ns: u64) {
        self.lease.pending = Some((version, until_ns));
        self.activate_lease();
    }

    pub(super) fn activate_lease(&mut self) {
        let Some(version) = self.cluster().map(|state| state.version) else { return };
        let is_valid = |pending: &mut (u64, u64)| pending.0 <= version || is_planted(Bug::LeaseWithStaleMap);
        if let Some((_, until_ns)) = self.lease.pending.take_if(is_valid) {
            self.lease.until_ns = self.lease.until_ns.max(until_ns);
            self.turn.news |= self.lease.has_expired;
        }
    }

    /// Compares the lease with the time. Must precede the admission of a request; `now` must have been read after the
    /// request arrived.
    #[inline]
    pub fn check_lease(&mut self, now: Now) {
        self.lease.has_expired = !self.has_lease(now);
    }

    /// Whether the lease is valid at this time.
    pub fn has_lease(&self, now: Now) -> bool {
        now.mono_ns < self.lease.until_ns
    }

    /// Whether a primary without a lease can serve the slot at all.
    pub(crate) fn serves_without_lease(&self, slot: SlotId) -> bool {
        let (Some(state), Some(lead)) = (self.cluster(), self.slot(slot).lead()) else { return true };
        // Nobody can take over a slot that has one copy.
        let is_only_copy = lead.set.len() == 1 && !matches!(lead.change, Change::Proposed { .. });
        is_only_copy
            || state.recovery_quorum(slot) > 1
                && (self.serve(slot) != Serve::LeadingReadOnly || self.is_throttled(slot))
    }

    /// Ends the waits for slots that have probably failed over. A node that is cut off, or whose disk stalls, gets no map that says so.
    pub(crate) fn release_stranded_waiters(&mut self, now: Now) {
        if now.mono_ns < self.lease.until_ns.saturating_add(RELEASE_AFTER_NS) {
            return;
        }
        let is_cut_off = |lead: &Lead| {
            lead.set.iter().filter(|node| !self.unreachable.contains(node)).count()
                < self.write_quorum_of(lead.set.len())
        };
        let is_lost = |slot: &SlotId| {
            self.serve(*slot) == Serve::Deposed
                || !self.serves_without_lease(*slot)
                || self.slot(*slot).lead().is_some_and(is_cut_off)
        };
        let lost: BTreeSet<_> = self.awaited_slots().filter(is_lost).collect();
        if !lost.is_empty() {
            let is_stranded = |request: &OwnedCommand| request.slots().iter().any(|slot| lost.contains(slot));
            self.fail_waiters(|request| is_stranded(request).then(|| Refusal::Unavailable(NO_LEASE.into())));
            self.turn.news = true;
        }
    }

    /// Without a lease, starts the rounds that replies about these slots will wait for.
    #[inline]
    pub(super) fn confirm_without_lease(&mut self, slots: &[SlotId]) {
        if self.lease.has_expired {
            slots.iter().for_each(|slot| self.start_round(*slot, false));
        }
    }

    /// Admits a request to a slot that is served here, as far as the lease is concerned.
    pub(super) fn admit_by_lease(&self, slot: SlotId) -> Result<(), Refusal> {
        match self.lease.has_expired && !self.serves_without_lease(slot) {
            true => Err(Refusal::Park(NO_LEASE.into())),
            false => Ok(()),
        }
    }
}
