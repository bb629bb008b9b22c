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
use carousel_commands::{Now, Tables};
use carousel_protocol::NodeId;

use super::{Replica, ToPrimary};
use crate::context::Context;
use crate::limits::FLUSH_WINDOW;
pub use crate::message::FlushScope;
use crate::route::TRY_AGAIN;
use crate::slot::{LinkId, PeerIndex, Serve};
use crate::{Refusal, ShardConfig, Slots};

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
    holds: BTreeMap<FlushScope, FlushHold>,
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

struct FlushHold {
    until_ns: u64,
    /// By slot index: it has been empty since the flush, so all its keys are newer.
    is_clean: Vec<bool>,
}

impl FlushHolds {
    /// Whether the slot must not change its primary now.
    pub(crate) fn is_hand_over_held(&self, slots: &Slots, tables: &Tables, index: usize) -> bool {
        let holds = |(scope, hold): (&FlushScope, &FlushHold)| {
            !hold.is_clean[index] && has_keys(slots, tables, index, *scope)
        };
        !self.pauses.is_empty() || self.holds.iter().any(holds)
    }

    /// Whether a flush would now remove all keys that this node answers for.
    pub(crate) fn admit_flush(&self, config: &ShardConfig, slots: &Slots, now: Now) -> Result<(), Refusal> {
        let Some(state) = config.cluster() else { return Ok(()) };
        let unserved = state
            .slots
            .runs()
            .iter()
            .find(|run| run.primary() == config.options.me && (run.recovering || !config.active()));
        if let Some(run) = unserved {
            return Err(Refusal::Park(config.moved(run.first).into_text()));
        }
        let since_ns = self.displaced_since_ns.unwrap_or(now.mono_ns);
        if now.mono_ns < since_ns + WINDOW_NS && is_displaced(state, config.options.me) {
            return Err(Refusal::Unavailable(DISPLACED.into()));
        }
        if now.mono_ns < self.expects_slot_until_ns || slots.serve.contains(&Serve::Waiting) {
            return Err(Refusal::Park(TRY_AGAIN.into()));
        }
        Ok(())
    }

    /// Pauses hand-overs for a flush, if slots are moving and the last pause is long enough ago.
    pub(crate) fn make_way_for_flush(&mut self, cx: &Context<'_>, replica: &mut Replica, now: Now) {
        let is_moving = cx.config.cluster().is_some_and(|state| state.plan.is_some())
            || cx.slots.serve.iter().any(|serve| matches!(serve, Serve::Frozen | Serve::Waiting));
        if is_moving && now.mono_ns >= self.next_pause_ns {
            self.next_pause_ns = now.mono_ns + 2 * PAUSE_NS;
            self.pause_hand_overs(cx.config, replica, now);
        }
    }

    /// Stops hand-overs from and to this shard until it has flushed.
    pub(crate) fn pause_hand_overs(&mut self, config: &ShardConfig, replica: &mut Replica, now: Now) {
        if config.cluster().is_some() {
            self.pauses.insert(None, now.mono_ns + PAUSE_NS);
            self.announce_flush(replica, now, FlushScope::Upcoming, PAUSE_NS);
        }
    }

    /// The shard has flushed the slots that it leads.
    pub(crate) fn note_flushed(
        &mut self,
        cx: &Context<'_>,
        replica: &mut Replica,
        now: Now,
        scope: FlushScope,
    ) {
        if cx.config.cluster().is_none() {
            return;
        }
        self.announced.remove(&FlushScope::Upcoming);
        self.announce_flush(replica, now, scope, WINDOW_NS);
        self.pauses.remove(&None);
        self.next_pause_ns = 0;

        for (scope, hold) in &mut self.holds {
            for (index, is_clean) in hold.is_clean.iter_mut().enumerate() {
                *is_clean |= is_led_and_empty(cx.slots, cx.tables, index, *scope);
            }
        }
    }

    fn announce_flush(&mut self, replica: &mut Replica, now: Now, scope: FlushScope, hold_ns: u64) {
        self.now_ns = now.mono_ns;
        self.announced.insert(scope, now.mono_ns + hold_ns);
        for (_, link) in replica.links_mut() {
            ToPrimary::Flushed { scope, hold_ms: hold_ns / NS_PER_MS }.encode(&mut link.out);
        }
    }

    /// Tells a primary that has just connected of this shard's recent flushes.
    pub(crate) fn repeat_flushes(&mut self, replica: &mut Replica, link: LinkId) {
        for (scope, until_ns) in self.announced.clone().into_iter().rev() {
            let hold_ms = until_ns.saturating_sub(self.now_ns) / NS_PER_MS;
            replica.answer(link, &ToPrimary::Flushed { scope, hold_ms });
        }
    }

    /// A primary that was handing a slot to this shard has lost its link. It may have proposed the change already.
    pub(crate) fn expect_slot(&mut self) {
        self.expects_slot_until_ns = self.now_ns + 2 * PAUSE_NS;
    }

    /// Another node flushes. Returns whether that ends a pause of hand-overs.
    pub(crate) fn follower_flushed(
        &mut self,
        cx: &Context<'_>,
        now: Now,
        peer: PeerIndex,
        scope: FlushScope,
        hold_ms: u64,
    ) -> bool {
        let until_ns = now.mono_ns + hold_ms.saturating_mul(NS_PER_MS).min(WINDOW_NS);
        if scope == FlushScope::Upcoming {
            self.pauses.insert(Some(peer), until_ns);
            return false;
        }
        let until_ns = self.holds.get(&scope).map_or(until_ns, |hold| hold.until_ns.max(until_ns));
        let is_clean =
            (0..cx.slots.len()).map(|index| is_led_and_empty(cx.slots, cx.tables, index, scope)).collect();
        self.holds.insert(scope, FlushHold { until_ns, is_clean });
        self.pauses.remove(&Some(peer)).is_some()
    }

    /// Ends holds whose time is over. Returns whether there were any.
    pub(crate) fn tick(&mut self, config: &ShardConfig, now: Now) -> bool {
        self.now_ns = now.mono_ns;
        if let Some(state) = config.cluster().filter(|state| state.version != self.map_version) {
            self.map_version = state.version;
            let since_ns = self.displaced_since_ns.unwrap_or(now.mono_ns);
            self.displaced_since_ns = is_displaced(state, config.options.me).then_some(since_ns);
        }
        let before = self.holds.len() + self.pauses.len();
        self.announced.retain(|_, until_ns| now.mono_ns < *until_ns);
        self.holds.retain(|_, hold| now.mono_ns < hold.until_ns);
        self.pauses.retain(|_, until_ns| now.mono_ns < *until_ns);
        self.holds.len() + self.pauses.len() < before
    }
}

fn is_led_and_empty(slots: &Slots, tables: &Tables, index: usize, scope: FlushScope) -> bool {
    slots[index].lead().is_some() && !has_keys(slots, tables, index, scope)
}

fn has_keys(slots: &Slots, tables: &Tables, index: usize, scope: FlushScope) -> bool {
    let slot = slots.slot_at(index);
    match scope {
        FlushScope::Database(database) => !tables.table(slot, database).is_empty(),
        FlushScope::All | FlushScope::Upcoming => tables.keys_of(slot) > 0,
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
