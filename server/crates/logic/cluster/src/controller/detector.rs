//! Failure detection, on the config leader: a shard is down when it has not renewed its lease for a whole period.
//!
//! A node that is [unfit](super::fitness) gets no lease while it is the primary of slots that a fit copy can take. After a whole
//! period, those slots fail over in the same way.
//!
//! Safety never depends on it. A wrong suspicion costs a recovery, which may choose the same primary again.

use std::collections::BTreeMap;

use carousel_protocol::{Incarnation, NodeId, ShardId, SlotId, SlotRun};

use super::fitness::Fitness;
use super::{MS, Purpose, Renewal, Step};
use crate::config::{ClusterState, ConfigCommand, MemberStatus, SlotRange};
use crate::planted::{Bug, is_planted};
use crate::quorum::{effective, seal_reports};

/// Extra time for a node that has just joined to send its first renewal.
const JOIN_GRACE_NS: u64 = 2_000 * MS;
/// How long a node must be healthy before it gets its slots back. Each recent failure doubles it.
const STANDBY_NS: u64 = 1_000 * MS;
const STANDBY_DOUBLINGS_MAX: u32 = 6;
/// A node's failures are forgotten after it has been active and healthy for this long.
const STABLE_NS: u64 = 30_000 * MS;

pub(super) struct Detector {
    predecessor_silent_since_ns: u64,
    /// Since when this leader has been able to receive renewals.
    listening_since_ns: u64,
    /// When this process last resumed after a pause of its own.
    resumed_ns: u64,
    nodes: BTreeMap<NodeId, Watched>,
    pub(super) fitness: Fitness,
}

#[derive(Default)]
struct Watched {
    /// Silence counts from this time at the earliest.
    expected_ns: u64,
    /// When its last renewal arrived.
    heard_ns: Option<u64>,
    /// Shards that it reports as failed, with the time of their last renewal.
    failed_shards: BTreeMap<ShardId, u64>,
    /// Since when all its shards have renewed without a gap, in its present status.
    healthy_since_ns: Option<u64>,
    /// Since when its lease is withheld because it is unfit.
    withheld_since_ns: Option<u64>,
    is_proposing: bool,
}

fn lease_ns(state: &ClusterState, node: NodeId) -> u64 {
    u64::from(state.health_of(node).lease_ms) * MS
}

fn shard_of(state: &ClusterState, node: NodeId, slot: SlotId) -> ShardId {
    ShardId::of_slot(slot, state.members.get(&node).map_or(1, |member| member.spec.shards))
}

/// The node's primary slots that have replicas and are not recovering.
fn slots_of(node: NodeId, state: &ClusterState) -> impl Iterator<Item = (&SlotRun, SlotId)> {
    let runs = state
        .slots
        .runs()
        .iter()
        .filter(move |run| run.primary() == node && !run.recovering && run.replicas.len() > 1);
    runs.flat_map(|run| run.slots().map(move |slot| (run, slot)))
}

impl Detector {
    pub(super) fn new(predecessor_silent_since_ns: u64, step: &Step<'_>) -> Self {
        let nodes = step.state.members.keys().map(|node| (*node, Watched::default())).collect();
        Self {
            predecessor_silent_since_ns,
            listening_since_ns: step.now_ns,
            resumed_ns: 0,
            nodes,
            fitness: Fitness::default(),
        }
    }

    /// This process was paused, so the silence of others says nothing about them.
    pub(super) fn resumed(&mut self, now_ns: u64) {
        self.resumed_ns = now_ns;
    }

    pub(super) fn state_changed(&mut self, previous: &ClusterState, step: &Step<'_>) {
        for (&node, member) in &step.state.members {
            let watched = self.nodes.entry(node).or_default();
            let before = previous.members.get(&node).map(|member| member.incarnation);
            if before != Some(member.incarnation) {
                let expected_ns = step.now_ns + if before.is_none() { JOIN_GRACE_NS } else { 0 };
                *watched = Watched { expected_ns, is_proposing: watched.is_proposing, ..Watched::default() };
            }
            if previous.health_of(node).status != step.state.health_of(node).status {
                watched.healthy_since_ns = None;
            }
        }
    }

    /// Notes a renewal. Returns whether the node was silent before.
    pub(super) fn heard(&mut self, renewal: &Renewal, step: &Step<'_>) -> bool {
        let node = renewal.node;
        let now_ns = step.now_ns;
        if step.state.members.get(&node).is_none_or(|member| member.incarnation != renewal.incarnation) {
            return false;
        }
        let watched = self.nodes.get_mut(&node).expect("every member is watched");
        let was_silent =
            watched.heard_ns.is_none_or(|heard_ns| now_ns >= heard_ns + lease_ns(step.state, node));
        let last_ns = watched.heard_ns.unwrap_or(now_ns);
        let last = |shard: &ShardId| (*shard, watched.failed_shards.get(shard).copied().unwrap_or(last_ns));
        watched.failed_shards = renewal.failed_shards.iter().map(last).collect();
        let since_ns = watched.healthy_since_ns.filter(|_| !was_silent).unwrap_or(now_ns);
        watched.healthy_since_ns = renewal.failed_shards.is_empty().then_some(since_ns);
        watched.heard_ns = Some(now_ns);
        watched.expected_ns = 0;
        self.fitness.heard(node, &renewal.condition, step);
        was_silent
    }

    /// Decides whose leases are withheld.
    pub(super) fn review_fitness(&mut self, step: &Step<'_>) {
        let mut fitness = std::mem::take(&mut self.fitness);
        fitness.review(|node| self.is_heard(node, step), step);
        self.fitness = fitness;
        for &node in step.state.members.keys() {
            let is_unfit = self.fitness.is_unfit(node) && !is_planted(Bug::UnfitPrimaryStays);
            let must_yield = is_unfit
                && slots_of(node, step.state).any(|(run, slot)| self.has_fit_successor(run, slot, step));
            let watched = self.nodes.get_mut(&node).expect("every member is watched");
            watched.withheld_since_ns = must_yield.then(|| watched.withheld_since_ns.unwrap_or(step.now_ns));
            watched.healthy_since_ns.take_if(|_| is_unfit);
        }
    }

    pub(super) fn withholds_lease(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|watched| watched.withheld_since_ns.is_some())
    }

    /// When a shard of the node counts as down unless it renews first; without `shard`, the node as a whole.
    fn deadline_ns(&self, node: NodeId, shard: Option<ShardId>, step: &Step<'_>) -> u64 {
        let watched = &self.nodes[&node];
        // A new leader gives reachable nodes a whole period to find it.
        let first_ns = match step.unreachable.contains(&node) {
            true => self.predecessor_silent_since_ns,
            false => self.listening_since_ns,
        };
        let failed_ns = shard.and_then(|shard| watched.failed_shards.get(&shard)).copied();
        let last_ns = failed_ns.or(watched.heard_ns).unwrap_or(first_ns);
        last_ns.max(watched.expected_ns).max(self.resumed_ns) + lease_ns(step.state, node)
    }

    /// For how long the node has been silent at `time_ns`, if it counts as down as a whole. A short pause of this process
    /// delays that verdict, but does not restart the count.
    pub(super) fn down_for_ns(&self, node: NodeId, time_ns: u64, step: &Step<'_>) -> Option<u64> {
        let watched = &self.nodes[&node];
        let since_ns = watched.heard_ns.unwrap_or(self.listening_since_ns).max(watched.expected_ns);
        (time_ns >= self.deadline_ns(node, None, step)).then(|| time_ns.saturating_sub(since_ns))
    }

    /// The earliest deadline of any shard of the node.
    pub(super) fn first_deadline_ns(&self, node: NodeId, step: &Step<'_>) -> u64 {
        let failed = self.nodes[&node].failed_shards.iter().min_by_key(|(_, last_ns)| **last_ns);
        self.deadline_ns(node, failed.map(|(shard, _)| *shard), step)
    }

    /// Whether the node's shard for this slot was down at `time_ns`.
    pub(super) fn is_down(&self, node: NodeId, slot: SlotId, time_ns: u64, step: &Step<'_>) -> bool {
        time_ns >= self.deadline_ns(node, Some(shard_of(step.state, node, slot)), step)
    }

    /// Whether the node would lose this slot again if it became its primary now. It may still answer a seal.
    pub(super) fn has_failed(&self, node: NodeId, slot: SlotId, step: &Step<'_>) -> bool {
        self.fitness.is_unfit(node) || self.is_down(node, slot, step.now_ns, step)
    }

    /// Whether the node's shard for this slot has renewed with this leader and is not down.
    pub(super) fn is_up(&self, node: NodeId, slot: SlotId, step: &Step<'_>) -> bool {
        self.is_heard(node, step)
            && !self.nodes[&node].failed_shards.contains_key(&shard_of(step.state, node, slot))
    }

    /// Whether the node has renewed with this leader within its lease period.
    pub(super) fn is_heard(&self, node: NodeId, step: &Step<'_>) -> bool {
        self.nodes[&node].heard_ns.is_some_and(|heard_ns| step.now_ns < heard_ns + lease_ns(step.state, node))
    }

    /// The members that this leader reaches, if none of them has renewed in time. They probably cannot reach the leader.
    ///
    /// Its heartbeats then keep them from electing another, while their leases end. One member alone could not be elected.
    pub(super) fn locked_out(&self, me: NodeId, time_ns: u64, step: &Step<'_>) -> Vec<NodeId> {
        let members = step.state.members.keys().copied();
        let reached = members.filter(|node| *node != me && !step.unreachable.contains(node));
        let are_silent = reached.clone().all(|node| time_ns >= self.deadline_ns(node, None, step));
        if are_silent
            && reached.clone().count() >= 2
            && self.nodes.contains_key(&me)
            && self.is_heard(me, step)
        {
            return reached.collect();
        }
        Vec::new()
    }

    /// Proposes changes of the members' health, as of `confirmed_ns`, when this node was certainly the leader. An
    /// isolated leader hears nobody, and must not conclude that everybody else has failed.
    pub(super) fn judge(&mut self, term: u64, confirmed_ns: u64, step: &mut Step<'_>) {
        let state = step.state;
        for (&node, member) in &state.members {
            if self.nodes[&node].is_proposing {
                continue;
            }
            if let Some(command) = self.verdict(node, member.incarnation, confirmed_ns, step) {
                self.nodes.get_mut(&node).expect("every member is watched").is_proposing = true;
                step.propose(Purpose::Health { term, node }, command);
            }
        }
    }

    pub(super) fn answered(&mut self, node: NodeId) {
        self.nodes.entry(node).and_modify(|watched| watched.is_proposing = false);
    }

    fn verdict(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        time_ns: u64,
        step: &Step<'_>,
    ) -> Option<ConfigCommand> {
        let health = step.state.health_of(node);
        let watched = &self.nodes[&node];
        let must_yield = watched
            .withheld_since_ns
            .is_some_and(|since_ns| time_ns >= since_ns.max(self.resumed_ns) + lease_ns(step.state, node));
        if must_yield || time_ns >= self.first_deadline_ns(node, step) {
            let slots = slots_of(node, step.state).filter(|&(run, slot)| {
                match self.is_down(node, slot, time_ns, step) {
                    true => self.has_successor(run, slot, step),
                    false => must_yield && self.has_fit_successor(run, slot, step),
                }
            });
            let slots = SlotRange::covering(slots.map(|(_, slot)| slot));
            let is_news = !slots.is_empty() || health.status == MemberStatus::Active;
            return is_news.then_some(ConfigCommand::Suspect { node, incarnation, slots });
        }
        let healthy_ns = watched.heard_ns?.saturating_sub(watched.healthy_since_ns?);
        match health.status {
            MemberStatus::Standby => (healthy_ns >= STANDBY_NS << health.failures.min(STANDBY_DOUBLINGS_MAX)
                && self.fitness.is_ready(node))
            .then_some(ConfigCommand::Resume { node, incarnation }),
            MemberStatus::Active => (health.failures > 0 && healthy_ns >= STABLE_NS)
                .then_some(ConfigCommand::ResetFailures { node, incarnation }),
            MemberStatus::Draining => None,
        }
    }

    /// Whether a fit replica could be chosen and commit writes. If not, the slot stays with its unfit primary, which serves reads at least.
    fn has_fit_successor(&self, run: &SlotRun, slot: SlotId, step: &Step<'_>) -> bool {
        let state = step.state;
        let fitness = &self.fitness;
        let copies = run.replicas.len();
        let storing = || {
            run.replicas
                .iter()
                .copied()
                .filter(|node| self.is_up(*node, slot, step) && !fitness.has_fault(*node))
        };
        // This leader must reach a copy to seal it.
        let whole =
            || storing().filter(|node| !fitness.lacks_writes(*node) && !step.unreachable.contains(node));
        let reports = match fitness.refuses_writes(run.primary()) && state.allows_lossy_failover(slot) {
            true => 1,
            false => seal_reports(copies, state.recovery_quorum(slot)),
        };
        whole().filter(|node| !fitness.is_unfit(*node)).any(|successor| {
            let is_linked = |node: &NodeId| fitness.can_replicate(successor, *node);
            // A primary that does not reach the successor is ahead of it, and would be chosen again.
            whole().filter(|node| *node != run.primary() || is_linked(node)).count() >= reports
                && storing().filter(is_linked).count() >= effective(state.write_quorum, copies)
        })
    }

    /// Whether enough replicas are up to recover the slot and commit writes. If not, it stays with its primary, which
    /// may only be cut off from this leader and still serving.
    fn has_successor(&self, run: &SlotRun, slot: SlotId, step: &Step<'_>) -> bool {
        let up = run.replicas[1..].iter().filter(|node| self.is_up(**node, slot, step)).count();
        up >= step.state.copies_for_failover(slot, run.replicas.len())
    }
}
