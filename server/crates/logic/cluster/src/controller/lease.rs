//! Both ends of a lease: a node renews it, and the config leader keeps track of what it has granted.
//!
//! A lease lets a primary answer reads without asking its replicas. A grant is valid only together with the state that
//! the leader had when it made it. So once a slot is marked as recovering, no later grant lets the old primary serve
//! it, and the successor has to wait only for the earlier grants.

use std::collections::BTreeMap;

use carousel_protocol::{Incarnation, NodeId, ShardId, SlotId, SlotRun};

use super::{Action, Grant, LocalNode, MS, Renewal, Step, incarnation_of};
use super::{Condition, Fault, STALL_NS};
use crate::config::ClusterState;

/// Renewals per lease period.
const RENEWALS: u64 = 4;
/// With a long lease, a renewal that brings no grant is repeated after this time, and then at doubling intervals.
const RETRY_NS: u64 = 250 * MS;

/// The holder's end.
#[derive(Default)]
pub(super) struct Renewer {
    leader: Option<NodeId>,
    /// When the next regular renewal is due.
    next_ns: u64,
    /// Until a renewal is granted: when it is repeated, and the wait before that.
    retry: Option<(u64, u64)>,
    /// The version of a grant whose state has not arrived, and the time of that grant.
    awaited: Option<(u64, u64)>,
}

impl Renewer {
    pub(super) fn follow(&mut self, leader: Option<NodeId>) {
        if leader != self.leader {
            *self = Self { leader, awaited: self.awaited, ..Self::default() };
        }
    }

    pub(super) fn poll(&mut self, local: &LocalNode, step: &mut Step<'_>) {
        self.awaited.take_if(|(version, _)| *version <= step.state.version);
        let node = local.spec.id;
        let (Some(to), Some(incarnation)) =
            (self.leader, incarnation_of(step.state, node, local.spec.process))
        else {
            return;
        };
        if step.has_reached(self.due_ns()) {
            let failed_shards = local.failed_shards.clone();
            let condition = self.condition(local, step);
            let renewal = Renewal { node, incarnation, failed_shards, condition };
            step.actions.push(Action::Renew { to, sent_ns: step.now_ns, renewal });
            let lease_ms = step.state.health_of(node).lease_ms.min(local.lease_ms);
            self.next_ns = step.now_ns + u64::from(lease_ms) * MS / RENEWALS;
            let wait_ns =
                self.retry.map_or(RETRY_NS, |(_, wait_ns)| 2 * wait_ns).min(self.next_ns - step.now_ns);
            self.retry = Some((step.now_ns + wait_ns, wait_ns));
            step.has_reached(self.due_ns());
        }
    }

    fn condition(&self, local: &LocalNode, step: &Step<'_>) -> Condition {
        let fault = self.is_map_outdated(step.now_ns).then_some(Fault::MapOutdated).or(local.condition.fault);
        let mut acks = local.condition.acks.clone();
        acks.is_slow |= !local.failed_shards.is_empty();
        Condition { fault, unreachable: step.unreachable.clone(), acks, ..local.condition }
    }

    pub(super) fn is_map_outdated(&self, now_ns: u64) -> bool {
        self.awaited.is_some_and(|(_, since_ns)| now_ns >= since_ns + STALL_NS)
    }

    fn due_ns(&self) -> u64 {
        self.retry.map_or(self.next_ns, |(at_ns, _)| at_ns)
    }

    /// Passes a grant on to the shards.
    pub(super) fn granted(&mut self, sent_ns: u64, grant: Grant, step: &mut Step<'_>) {
        self.retry = None;
        self.awaited.get_or_insert((grant.version, step.now_ns));
        let until_ns = sent_ns + u64::from(grant.lease_ms) * MS;
        step.actions.push(Action::Lease { version: grant.version, until_ns, except: grant.except });
    }
}

/// How long the leader waits for a lease to end: a tenth longer, for clock drift.
fn with_margin_ns(lease_ms: u32) -> u64 {
    u64::from(lease_ms) * MS / 10 * 11
}

/// The leader's end.
pub(super) struct Grants {
    predecessor_silent_since_ns: u64,
    nodes: BTreeMap<NodeId, Granted>,
}

#[derive(Default)]
struct Granted {
    incarnation: Incarnation,
    /// When the leases granted in this term end.
    until_ns: u64,
    /// Shards that were left out of the latest grants, with the end of their last one.
    excepted: BTreeMap<ShardId, u64>,
    /// From this time on, no lease lets the node serve any slot that is recovering.
    fence_ns: u64,
}

impl Grants {
    pub(super) fn new(predecessor_silent_since_ns: u64) -> Self {
        Self { predecessor_silent_since_ns, nodes: BTreeMap::new() }
    }

    /// Grants a lease to a registered process. A majority must have confirmed this leader since the renewal arrived.
    pub(super) fn grant(&mut self, renewal: Renewal, step: &Step<'_>) -> Option<Grant> {
        let Renewal { node, incarnation, failed_shards, .. } = renewal;
        step.state.members.get(&node).filter(|member| member.incarnation == incarnation)?;
        let lease_ms = step.state.health_of(node).lease_ms;
        let granted = self.nodes.entry(node).or_default();
        if std::mem::replace(&mut granted.incarnation, incarnation) != incarnation {
            // The new process may have another number of shards.
            granted.excepted.clear();
        }
        let last =
            |shard: &ShardId| (*shard, granted.excepted.get(shard).copied().unwrap_or(granted.until_ns));
        granted.excepted = failed_shards.iter().map(last).collect();
        granted.until_ns = granted.until_ns.max(step.now_ns + with_margin_ns(lease_ms));
        Some(Grant { version: step.state.version, lease_ms, except: failed_shards })
    }

    /// Notes which grants stand in the way of the slots that have started recovering since `previous`.
    pub(super) fn state_changed(&mut self, previous: &ClusterState, state: &ClusterState) {
        for run in state.slots.runs().iter().filter(|run| run.recovering) {
            let node = run.primary();
            let granted = self.nodes.entry(node).or_default();
            let was_marked = |slot: SlotId| {
                previous.slots.run_of(slot).is_some_and(|old| old.recovering && old.epoch == run.epoch)
            };
            let shards =
                previous.members.get(&node).filter(|member| member.incarnation == granted.incarnation);
            let until_ns = |slot: SlotId| {
                let shard = shards.map(|member| ShardId::of_slot(slot, member.spec.shards));
                shard.and_then(|shard| granted.excepted.get(&shard)).copied().unwrap_or(granted.until_ns)
            };
            let latest_ns = run.slots().filter(|slot| !was_marked(*slot)).map(until_ns).max();
            granted.fence_ns = granted.fence_ns.max(latest_ns.unwrap_or(0));
        }
    }

    /// The time from which the primary of a recovering run cannot serve it under any lease, of this leader or an
    /// earlier one.
    pub(super) fn fence_ns(&self, state: &ClusterState, run: &SlotRun) -> u64 {
        let node = run.primary();
        let inherited_ns =
            self.predecessor_silent_since_ns + with_margin_ns(state.health_of(node).lease_ms_max);
        self.nodes.get(&node).map_or(0, |granted| granted.fence_ns).max(inherited_ns)
    }
}
