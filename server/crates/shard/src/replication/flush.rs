//! Keeps slots from carrying old keys past a FLUSHALL or FLUSHDB that a client sends node by node.
//!
//! A node that flushes tells the primaries that it follows. They keep their slots that have keys until they have flushed
//! too, for at most [`FLUSH_WINDOW`]. A hand-over is proposed only after the successor has confirmed the freeze, so either the
//! primary hears of the flush in time, or the successor knows of the hand-over and makes the flush wait.
//!
//! A failover cannot wait. Instead, the node that lost the slots refuses to flush until it has them back, again for at most
//! [`FLUSH_WINDOW`]. See `docs/decisions/0032-a-flush-holds-up-hand-overs.md`.

use std::collections::BTreeMap;

use carousel_cluster::config::{ClusterState, MemberStatus};
use carousel_commands::Now;
use carousel_protocol::NodeId;

use super::ToPrimary;
use crate::limits::FLUSH_WINDOW;
pub use crate::message::FlushScope;
use crate::route::TRY_AGAIN;
use crate::slot::{LinkId, PeerIndex, Serve};
use crate::{Refusal, Shard};

const WINDOW_NS: u64 = FLUSH_WINDOW.as_nanos() as u64;
/// For this long all hand-overs stop for a flush that is about to run, so that it finds no slot in the middle of one.
const PAUSE_NS: u64 = 1_000_000_000;
const NS_PER_MS: u64 = 1_000_000;

const DISPLACED: &str =
    "TRYAGAIN This node's slots have failed over and are not back yet. Flush all nodes again";

/// What flushes on this and other nodes hold up.
#[derive(Default)]
pub struct FlushHolds {
    /// The time of the last tick or flush.
    now_ns: u64,
    /// This shard's own flushes, with the end of their windows: primaries that connect later hear of them too.
    announced: BTreeMap<FlushScope, u64>,
    /// Other nodes' flushes.
    holds: BTreeMap<FlushScope, CommitWait>,
    /// Until when hand-overs stop for an upcoming flush, by the peer that asked; `None` is this shard.
    pauses: BTreeMap<Option<PeerIndex>, u64>,
    /// This shard asks for no other pause before: flushes that keep failing must not stop all moves.
    next_pause_ns: u64,
    /// Until then a slot may arrive whose primary lost its link in the middle of the hand-over.
    expects_slot_until_ns: u64,
    /// The version of the map that `displaced_since_ns` is known for.
    map_version: u64,
    displaced_since_ns: Option<u64>,
}

struct CommitWait {
    until_ns: u64,
    /// By slot index: it has been empty since the flush, so all its keys are newer.
    is_clean: Vec<bool>,
}

impl Shard {
    /// Whether the slot must not change its primary now.
    pub fn is_hand_over_held(&self, index: usize) -> bool {
        let holds =
            |(scope, hold): (&FlushScope, &CommitWait)| !hold.is_clean[index] && self.has_keys(index, *scope);
        self.cut.is_draining() || !self.flushes.pauses.is_empty() || self.flushes.holds.iter().any(holds)
    }

    /// Whether the successor has confirmed the round that followed the freeze.
    pub fn successor_has_parked(&self, index: usize, successor: NodeId) -> bool {
        let Some(lead) = self.slots[index].lead() else { return false };
        lead.followers.iter().any(|follower| follower.node == successor && follower.confirmed >= lead.round)
    }

    /// Whether a flush would now remove all keys that this node answers for.
    ///
    /// # Errors
    /// Some of its slots are on their way to it, or are not served at the moment.
    pub fn admit_flush(&self, now: Now) -> Result<(), Refusal> {
        let Some(state) = self.cluster() else { return Ok(()) };
        let unserved = state
            .slots
            .runs()
            .iter()
            .find(|run| run.primary() == self.options.me && (run.recovering || !self.active()));
        if let Some(run) = unserved {
            return Err(Refusal::Park(self.moved(run.first).into_text()));
        }
        let since_ns = self.flushes.displaced_since_ns.unwrap_or(now.mono_ns);
        if now.mono_ns < since_ns + WINDOW_NS && is_displaced(state, self.options.me) {
            return Err(Refusal::Unavailable(DISPLACED.into()));
        }
        if now.mono_ns < self.flushes.expects_slot_until_ns || self.serve.contains(&Serve::Waiting) {
            return Err(Refusal::Park(TRY_AGAIN.into()));
        }
        Ok(())
    }

    /// A client wants to flush. If slots are moving, stops their hand-overs for a moment, so that it need not wait for long.
    pub fn make_way_for_flush(&mut self, now: Now) {
        let is_moving = self.cluster().is_some_and(|state| state.plan.is_some())
            || self.serve.iter().any(|serve| matches!(serve, Serve::Frozen | Serve::Waiting));
        if is_moving && now.mono_ns >= self.flushes.next_pause_ns {
            self.flushes.next_pause_ns = now.mono_ns + 2 * PAUSE_NS;
            self.pause_hand_overs(now);
        }
    }

    /// Stops hand-overs from and to this shard until it has flushed.
    pub fn pause_hand_overs(&mut self, now: Now) {
        if self.cluster().is_some() {
            self.flushes.pauses.insert(None, now.mono_ns + PAUSE_NS);
            self.announce_flush(now, FlushScope::Upcoming, PAUSE_NS);
        }
    }

    /// The shard has flushed the slots that it leads.
    pub(crate) fn note_flushed(&mut self, now: Now, scope: FlushScope) {
        if self.cluster().is_none() {
            return;
        }
        self.flushes.announced.remove(&FlushScope::Upcoming);
        self.announce_flush(now, scope, WINDOW_NS);
        self.flushes.pauses.remove(&None);
        self.flushes.next_pause_ns = 0;
        let mut holds = std::mem::take(&mut self.flushes.holds);
        for (scope, hold) in &mut holds {
            for (index, is_clean) in hold.is_clean.iter_mut().enumerate() {
                *is_clean |= self.is_led_and_empty(index, *scope);
            }
        }
        self.flushes.holds = holds;
        self.resume_hand_overs();
    }

    fn announce_flush(&mut self, now: Now, scope: FlushScope, hold_ns: u64) {
        self.flushes.now_ns = now.mono_ns;
        self.flushes.announced.insert(scope, now.mono_ns + hold_ns);
        for link in self.links.values_mut() {
            ToPrimary::Flushed { scope, hold_ms: hold_ns / NS_PER_MS }.encode(&mut link.out);
        }
    }

    /// Tells a primary that has just connected of this shard's recent flushes.
    pub(super) fn repeat_flushes(&mut self, link: LinkId) {
        for (scope, until_ns) in self.flushes.announced.clone().into_iter().rev() {
            let hold_ms = until_ns.saturating_sub(self.flushes.now_ns) / NS_PER_MS;
            self.answer(link, &ToPrimary::Flushed { scope, hold_ms });
        }
    }

    /// A primary that was handing a slot to this shard has lost its link. It may have proposed the change already.
    pub(super) fn expect_slot(&mut self) {
        self.flushes.expects_slot_until_ns = self.flushes.now_ns + 2 * PAUSE_NS;
    }

    pub(super) fn follower_flushed(&mut self, now: Now, peer: PeerIndex, scope: FlushScope, hold_ms: u64) {
        let until_ns = now.mono_ns + hold_ms.saturating_mul(NS_PER_MS).min(WINDOW_NS);
        if scope == FlushScope::Upcoming {
            self.flushes.pauses.insert(Some(peer), until_ns);
            return;
        }
        let until_ns = self.flushes.holds.get(&scope).map_or(until_ns, |hold| hold.until_ns.max(until_ns));
        let is_clean = (0..self.slots.len()).map(|index| self.is_led_and_empty(index, scope)).collect();
        self.flushes.holds.insert(scope, CommitWait { until_ns, is_clean });
        if self.flushes.pauses.remove(&Some(peer)).is_some() {
            self.resume_hand_overs();
        }
    }

    /// Ends holds whose time is over; to be called every few dozen milliseconds.
    pub fn tick_flushes(&mut self, now: Now) {
        let (state, flushes) = (self.cluster().cloned(), &mut self.flushes);
        flushes.now_ns = now.mono_ns;
        if let Some(state) = state.filter(|state| state.version != flushes.map_version) {
            flushes.map_version = state.version;
            let since_ns = flushes.displaced_since_ns.unwrap_or(now.mono_ns);
            flushes.displaced_since_ns = is_displaced(&state, self.options.me).then_some(since_ns);
        }
        let before = flushes.holds.len() + flushes.pauses.len();
        flushes.announced.retain(|_, until_ns| now.mono_ns < *until_ns);
        flushes.holds.retain(|_, hold| now.mono_ns < hold.until_ns);
        flushes.pauses.retain(|_, until_ns| now.mono_ns < *until_ns);
        if flushes.holds.len() + flushes.pauses.len() < before {
            self.resume_hand_overs();
        }
    }

    pub(crate) fn resume_hand_overs(&mut self) {
        if self.changes.active() > 0 {
            (0..self.slots.len()).for_each(|index| self.advance_change(index));
        }
    }

    fn is_led_and_empty(&self, index: usize, scope: FlushScope) -> bool {
        self.slots[index].lead().is_some() && !self.has_keys(index, scope)
    }

    fn has_keys(&self, index: usize, scope: FlushScope) -> bool {
        let slot = self.slot_at(index);
        match scope {
            FlushScope::Database(database) => !self.tables.table(slot, database).is_empty(),
            FlushScope::All | FlushScope::Upcoming => self.tables.keys_of(slot) > 0,
        }
    }
}

/// Whether a failover has taken slots from the node that are to come back to it.
fn is_displaced(state: &ClusterState, node: NodeId) -> bool {
    let health = state.health_of(node);
    match health.status {
        // It has handed its slots over, and hand-overs are held.
        MemberStatus::Draining => false,
        // The map does not note who led a slot that a plan moves.
        MemberStatus::Standby if state.plan.is_some() => true,
        MemberStatus::Active if state.plan.is_some() && health.failures > 0 => true,
        MemberStatus::Standby => state.preferred.iter().any(|(_, home)| home == node),
        // An active node gives slots to their stand-ins by hand-overs.
        MemberStatus::Active => {
            state.preferred.iter().any(|(slot, home)| home == node && !state.stand_ins.contains(slot))
        }
    }
}
