//! The primary's end of read leases: what it has granted, and how far that lets a slot commit.
//!
//! A grant ends only by its time or by its return. It outlasts broken links, refusals and new epochs, because the holder may know of none.

use std::collections::BTreeMap;

use carousel_cluster::SlotMask;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::Now;
use carousel_protocol::{Seq, SlotId};

use super::conduct::Conduct;
use super::{LeaseFigures, LeaseRules, with_drift_ns, without_drift_ns};
use crate::lease_frames::{LeaseTerms, LeaseToReplica};
use crate::links::Peer;
use crate::message::ToReplica;
use crate::slot::{Change, FollowerState, Lead, PeerIndex};
use crate::{ShardConfig, Slots};

/// A shorter lease would end before a tick could renew it.
const DURATION_NS_MIN: u64 = 100_000_000;

/// The leases that a shard has granted.
#[derive(Default)]
pub(crate) struct Grants {
    /// Those that may still be valid. A link has several only for a while after its slots have changed.
    open: Vec<Grant>,
    replicas: BTreeMap<PeerIndex, Grantee>,
    waits: u64,
    waited_ns: u64,
    revocations: u64,
}

struct Grant {
    peer: PeerIndex,
    slots: SlotMask,
    until_ns: u64,
    /// Its link is still up. A later link may lead to another process, which cannot return it.
    is_returnable: bool,
    is_recalled: bool,
}

/// A replica that has or had a lease.
#[derive(Default)]
struct Grantee {
    conduct: Conduct,
    /// One wait is timed at a time.
    wait: Option<Wait>,
}

/// A record that has its quorum, and lacks a holder's ack.
#[derive(Clone, Copy)]
struct Wait {
    slot: SlotId,
    seq: Seq,
    since_ns: u64,
}

/// A replica's request for a lease, with what the grant says besides its slots and its length.
pub(crate) struct LeaseRequest {
    pub(crate) peer: PeerIndex,
    pub(crate) asked_ns: u64,
    pub(crate) last_attach: u64,
    pub(crate) wants_keys: bool,
}

impl Grants {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether a replica may be reading the slot under a lease.
    pub(crate) fn covers(&self, slot: SlotId) -> bool {
        self.open.iter().any(|grant| grant.slots.contains(slot))
    }

    /// When the last of them ends, or 0.
    pub(crate) fn until_ns(&self) -> u64 {
        self.open.iter().map(|grant| grant.until_ns).max().unwrap_or(0)
    }

    /// The last record of a slot that all its holders have.
    pub(crate) fn acked_by_holders(&self, slot: SlotId, lead: &Lead) -> Seq {
        debug_assert!(
            !(self.covers(slot) && proposes_another_set(lead)) || is_planted(Bug::HandOverKeepsReadLease),
            "no read lease covers a slot while a change of its set is proposed"
        );
        let covering = self.open.iter().filter(|grant| grant.slots.contains(slot));
        let least = covering.map(|grant| acked_by(lead, grant.peer)).min();
        least.filter(|_| !is_planted(Bug::CommitSkipsHolder)).unwrap_or(Seq(u64::MAX))
    }

    /// Grants a lease, unless there is a reason against it.
    pub(crate) fn grant(
        &mut self,
        config: &ShardConfig,
        rules: LeaseRules,
        slots: &Slots,
        now: Now,
        request: LeaseRequest,
    ) -> Option<LeaseTerms> {
        let LeaseRequest { peer, asked_ns, last_attach, wants_keys } = request;
        let own_lease_ns =
            if is_planted(Bug::ReadLeaseOutlastsPrimary) { u64::MAX } else { config.lease.left_ns(now) };
        let duration_ns = rules.duration_ns_max.min(without_drift_ns(own_lease_ns));
        if duration_ns < DURATION_NS_MIN
            || self.replicas.entry(peer).or_default().conduct.is_banned(now.mono_ns)
        {
            return None;
        }
        let covered: SlotMask = slots.ids().filter(|slot| may_cover(slots, *slot, peer)).collect();
        if covered.is_empty() {
            return None;
        }
        let until_ns = now.mono_ns + with_drift_ns(duration_ns);
        assert!(until_ns - now.mono_ns <= own_lease_ns, "a read lease ends within its primary's own lease");
        let is_same = |grant: &&mut Grant| {
            grant.peer == peer && grant.is_returnable && !grant.is_recalled && grant.slots == covered
        };
        if let Some(renewed) = self.open.iter_mut().find(is_same) {
            renewed.until_ns = renewed.until_ns.max(until_ns);
        } else {
            let slots = covered.clone();
            self.open.push(Grant { peer, slots, until_ns, is_returnable: true, is_recalled: false });
        }
        Some(LeaseTerms {
            asked_ns,
            duration_ns,
            slots: covered,
            last_attach,
            unix_ms: now.unix_ms,
            wants_keys,
        })
    }

    /// Asks the holders of a slot to give their leases back. Returns whether it has any.
    pub(crate) fn recall_slot(&mut self, links: &mut [Peer], slot: SlotId) -> bool {
        self.recall(links, |grant| grant.slots.contains(slot));
        self.covers(slot)
    }

    /// The same for those holders of a slot that no longer get its records.
    pub(crate) fn recall_out_of_sync(&mut self, links: &mut [Peer], slot: SlotId, lead: &Lead) {
        self.recall(links, |grant| grant.slots.contains(slot) && !is_in_sync(lead, grant.peer));
    }

    pub(crate) fn recall_all(&mut self, links: &mut [Peer]) {
        self.recall(links, |_| true);
    }

    fn recall(&mut self, links: &mut [Peer], is_wanted: impl Fn(&Grant) -> bool) {
        for grant in &mut self.open {
            if grant.is_returnable && !grant.is_recalled && is_wanted(grant) {
                assert!(
                    links[grant.peer].up,
                    "a read lease is recalled only on the link that it was granted on"
                );
                grant.is_recalled = true;
                ToReplica::ReadLease(LeaseToReplica::Recall).encode(&mut links[grant.peer].out);
            }
        }
    }

    /// Tells the holders of a slot of an offer. They hear of it before the commit of the push that has caused it.
    pub(crate) fn announce_offer(&self, links: &mut [Peer], slot: SlotId, key: &[u8]) {
        for grant in self.open.iter().filter(|grant| grant.is_returnable && grant.slots.contains(slot)) {
            ToReplica::ReadLease(LeaseToReplica::Offered(key.into())).encode(&mut links[grant.peer].out);
        }
    }

    pub(crate) fn note_link_down(&mut self, peer: PeerIndex) {
        for grant in self.open.iter_mut().filter(|grant| grant.peer == peer) {
            grant.is_returnable = false;
        }
    }

    /// Ends the grants that a replica has returned. Returns the slots of each.
    pub(crate) fn take_back(&mut self, peer: PeerIndex) -> Vec<SlotMask> {
        let returned = self.open.extract_if(.., |grant| grant.peer == peer && grant.is_returnable);
        returned.map(|grant| grant.slots).collect()
    }

    /// Ends the grants whose time is over. Returns the slots of each.
    pub(crate) fn expire(&mut self, now: Now) -> Vec<SlotMask> {
        self.open.extract_if(.., |grant| now.mono_ns >= grant.until_ns).map(|grant| grant.slots).collect()
    }

    /// Begins to time the holders that lack a record which has its quorum.
    pub(crate) fn begin_waits(&mut self, now: Now, slot: SlotId, lead: &Lead, seq: Seq) {
        for grant in &self.open {
            if grant.slots.contains(slot) && acked_by(lead, grant.peer) < seq {
                let wait = Wait { slot, seq, since_ns: now.mono_ns };
                self.replicas.entry(grant.peer).or_default().wait.get_or_insert(wait);
            }
        }
    }

    /// Counts the waits that have ended, and recalls the leases of slow holders.
    pub(crate) fn review_waits(&mut self, links: &mut [Peer], slots: &Slots, now: Now) {
        let mut slow = Vec::new();
        for (&peer, Grantee { conduct, wait }) in &mut self.replicas {
            let Some(Wait { slot, seq, since_ns }) = *wait else { continue };
            let waited_ns = now.mono_ns.saturating_sub(since_ns);
            let is_holder = self.open.iter().any(|grant| grant.peer == peer && grant.slots.contains(slot));
            let is_open = is_holder && slots.slot(slot).lead().is_some_and(|lead| acked_by(lead, peer) < seq);
            if !is_open {
                *wait = None;
                conduct.note_wait(waited_ns);
                self.waits += 1;
                self.waited_ns += waited_ns;
            }
            if conduct.judge(now.mono_ns, if is_open { waited_ns } else { 0 }) {
                slow.push(peer);
            }
        }
        if !slow.is_empty() {
            self.revocations += slow.len() as u64;
            self.recall(links, |grant| slow.contains(&grant.peer));
        }
    }

    /// The links of all holders. One may come more than once.
    pub(crate) fn holders(&self) -> impl Iterator<Item = PeerIndex> {
        self.open.iter().map(|grant| grant.peer)
    }

    /// Those followers of a slot that have a lease on their link, as bits by their position.
    pub(crate) fn holders_among(&self, lead: &Lead) -> u64 {
        let mut bits = 0;
        for (position, follower) in lead.followers.iter().enumerate() {
            bits |= u64::from(self.holders().any(|peer| peer == follower.peer)) << position;
        }
        bits
    }

    /// The primary's part of the figures.
    pub(crate) fn figures(&self) -> LeaseFigures {
        let is_holder = |peer: &&PeerIndex| self.holders().any(|holder| holder == **peer);
        LeaseFigures {
            granted: self.replicas.keys().filter(is_holder).count() as u64,
            waits: self.waits,
            waited_ns: self.waited_ns,
            revocations: self.revocations,
            ..LeaseFigures::default()
        }
    }
}

/// Whether a new lease of this replica may cover the slot.
fn may_cover(slots: &Slots, slot: SlotId, peer: PeerIndex) -> bool {
    let is_eligible = |lead: &Lead| {
        !matches!(lead.change, Change::Closing { .. } | Change::Proposed { .. })
            && lead.in_step().any(|follower| follower.peer == peer && !follower.is_loading)
    };
    slots.leads(slot) && slots.slot(slot).lead().is_some_and(is_eligible)
}

/// A deposed primary proposes the set that it has.
fn proposes_another_set(lead: &Lead) -> bool {
    matches!(&lead.change, Change::Proposed { target } if *target != lead.set)
}

fn is_in_sync(lead: &Lead, peer: PeerIndex) -> bool {
    lead.followers.iter().any(|follower| follower.peer == peer && follower.state == FollowerState::InStep)
}

/// The last record that a replica is known to have. One that is out of sync counts as having none.
fn acked_by(lead: &Lead, peer: PeerIndex) -> Seq {
    let follower = lead.followers.iter().find(|follower| follower.peer == peer);
    follower
        .filter(|follower| follower.state == FollowerState::InStep)
        .map_or(Seq(0), |follower| follower.acked)
}
