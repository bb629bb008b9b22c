//! The holder's end of a read lease: when to ask for one, what it covers, and when to give it back.

use std::collections::BTreeMap;

use carousel_commands::Now;
use carousel_protocol::{Database, SlotId};

use super::demand::Demand;
use super::with_drift_ns;
use crate::Request;
use crate::lease_frames::{KeyRead, LeaseTerms, LeaseToPrimary};

/// A request without a grant is repeated after this time.
const ASK_AGAIN_NS: u64 = 100_000_000;
/// Requests per length of a lease.
const RENEWALS: u64 = 4;
/// The bytes of keys that a link reports per tick. Further reads of that tick go unreported.
const REPORT_BYTES_MAX: usize = 256 << 10;
/// What a key counts beside its name.
const REPORTED_KEY_BYTES: usize = 8;

/// A replica's state for one link.
#[derive(Default)]
pub(crate) struct HeldLease {
    demand: Demand,
    terms: Option<Box<LeaseTerms>>,
    /// The time of the latest request. No two have the same.
    asked_ns: u64,
    /// Grants for requests up to this time are void.
    returned_ns: u64,
    next_request_ns: u64,
    keys_read: Vec<KeyRead>,
    report_bytes: usize,
    /// The keys whose elements may be on their way to blocked clients, and for how many more ticks.
    offered: BTreeMap<Vec<u8>, u8>,
}

/// The primary's wall clock, as a holder knows it.
#[derive(Clone, Copy)]
pub(crate) struct PrimaryClock {
    /// What it shows if both clocks run at the same rate, or a round trip more.
    pub(crate) likely_ms: u64,
    /// The most that it may show.
    pub(crate) latest_ms: u64,
}

impl HeldLease {
    pub(crate) fn is_valid(&self, now: Now) -> bool {
        self.valid_terms(now).is_some()
    }

    #[inline]
    fn valid_terms(&self, now: Now) -> Option<&LeaseTerms> {
        self.terms.as_deref().filter(|terms| now.mono_ns < terms.asked_ns.saturating_add(terms.duration_ns))
    }

    /// The primary's clock, if the lease covers this attachment of a slot. `now` must have been read after the read arrived.
    #[inline]
    pub(crate) fn clock_for(&self, now: Now, slot: SlotId, attach: u64) -> Option<PrimaryClock> {
        let terms = self.valid_terms(now)?;
        debug_assert!(terms.asked_ns > self.returned_ns, "a return voids the grants of all earlier requests");
        let passed_ns = now.mono_ns.saturating_sub(terms.asked_ns);
        // The primary's reading was rounded down.
        let after = |span_ns: u64| terms.unix_ms.saturating_add(span_ns / 1_000_000 + 1);
        let clock = PrimaryClock { likely_ms: after(passed_ns), latest_ms: after(with_drift_ns(passed_ns)) };
        (attach <= terms.last_attach && terms.slots.contains(slot)).then_some(clock)
    }

    pub(crate) fn note_offer(&mut self, key: Vec<u8>, ticks: u8) {
        // The two nodes do not tick together.
        self.offered.insert(key, ticks + 1);
    }

    /// Whether a read names a key that the primary would hold it up for.
    #[inline]
    pub(crate) fn meets_offer(&self, Request { spec, argv, .. }: Request<'_>) -> bool {
        !self.offered.is_empty()
            && spec.key_indices(argv).any(|index| self.offered.contains_key(argv.get(index)))
    }

    /// To be called on every tick.
    pub(crate) fn age_offers(&mut self) {
        self.offered.values_mut().for_each(|ticks| *ticks -= 1);
        self.offered.retain(|_, ticks| *ticks > 0);
    }

    /// Counts a strong read. See [`Demand::note_read`].
    #[inline]
    pub(crate) fn note_read(&mut self, now: Now, frames: u64, reads_min: u64) {
        self.demand.note_read(now.mono_ns, frames, reads_min);
    }

    pub(crate) fn update_demand(&mut self, now: Now, frames: u64, reads_min: u64) {
        self.demand.update(now.mono_ns, frames, reads_min);
    }

    /// The request or the return that is due.
    #[inline]
    pub(crate) fn next_frame(&mut self, now: Now) -> Option<LeaseToPrimary> {
        if !self.demand.wants_lease {
            return self.give_back();
        }
        // Threads read the clock before they take the shard's mutex, so `now` may go back.
        if now.mono_ns < self.next_request_ns || now.mono_ns <= self.asked_ns {
            return None;
        }
        self.asked_ns = now.mono_ns;
        self.next_request_ns = now.mono_ns + ASK_AGAIN_NS;
        Some(LeaseToPrimary::Request { asked_ns: self.asked_ns })
    }

    pub(crate) fn take_grant(&mut self, terms: Box<LeaseTerms>) {
        if self.returned_ns < terms.asked_ns && terms.asked_ns <= self.asked_ns {
            self.next_request_ns = terms.asked_ns.saturating_add(terms.duration_ns / RENEWALS);
            self.terms = Some(terms);
        }
    }

    /// Gives up the lease and all grants that are on their way. `None` if the primary cannot be counting on any.
    #[inline]
    pub(crate) fn give_back(&mut self) -> Option<LeaseToPrimary> {
        if self.returned_ns == self.asked_ns {
            return None;
        }
        self.returned_ns = self.asked_ns;
        self.terms = None;
        self.next_request_ns = 0;
        Some(LeaseToPrimary::Return)
    }

    /// Whether the primary wants to know of the keys that are read.
    #[inline]
    pub(crate) fn reports_keys(&self) -> bool {
        self.terms.as_ref().is_some_and(|terms| terms.wants_keys)
    }

    pub(crate) fn note_key(&mut self, slot: SlotId, database: Database, key: &[u8]) {
        let report_bytes = self.report_bytes + key.len() + REPORTED_KEY_BYTES;
        if report_bytes <= REPORT_BYTES_MAX {
            self.report_bytes = report_bytes;
            self.keys_read.push(KeyRead { slot, database: database.get(), key: key.into() });
        }
    }

    /// The keys that have been read since the last call.
    pub(crate) fn take_report(&mut self) -> Option<LeaseToPrimary> {
        self.report_bytes = 0;
        (!self.keys_read.is_empty()).then(|| LeaseToPrimary::KeysRead(std::mem::take(&mut self.keys_read)))
    }
}
