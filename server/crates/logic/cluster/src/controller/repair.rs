//! Repair, on the config leader: rebuilds the copies of nodes that have been dead for `replica-repair-delay`.
//!
//! It also finishes the removal of a leaving node that a late entry has given another copy.

use std::collections::BTreeSet;

use carousel_protocol::{NodeId, SlotRun};

use super::detector::Detector;
use super::{MS, Purpose, Step};
use crate::config::{ClusterState, ConfigCommand, MemberChange};
use crate::moves;

/// Pause between two looks for something to repair.
const INTERVAL_NS: u64 = 500 * MS;
/// Least pause after a plan has stopped.
const STOPPED_PAUSE_NS: u64 = 10_000 * MS;

#[derive(Default)]
pub(super) struct Repair {
    not_before_ns: u64,
    /// The stopped plan seen last.
    stopped: Option<u64>,
}

impl Repair {
    /// Proposes a repair if one is due as of `confirmed_ns`, when this node was certainly the leader.
    pub(super) fn judge(
        &mut self,
        detector: &Detector,
        delay_ms: u64,
        confirmed_ns: u64,
        step: &mut Step<'_>,
    ) {
        let state = &**step.state;
        let delay_ns = delay_ms.saturating_mul(MS);
        let stopped = state.stopped.as_ref().map(|plan| plan.id);
        if std::mem::replace(&mut self.stopped, stopped) != stopped && stopped.is_some() {
            // Whatever stopped that plan would stop the next one too.
            self.not_before_ns = confirmed_ns.saturating_add(delay_ns.max(STOPPED_PAUSE_NS));
        }
        if confirmed_ns < self.not_before_ns {
            return;
        }
        self.not_before_ns = confirmed_ns + INTERVAL_NS;
        let members = || state.members.keys().copied();
        let is_dead =
            |node: &NodeId| delay_ms > 0 && detector.down_for_ns(*node, confirmed_ns, step) >= Some(delay_ns);
        // A node that a new leader has not heard from yet may be dead too, so no plan counts on it.
        let down = members().filter(|node| is_dead(node) || !detector.is_heard(*node, step)).collect();
        if let Some(command) = plan_repair(state, members().filter(is_dead).collect(), &down) {
            step.propose(Purpose::Membership, command);
        }
    }
}

fn plan_repair(
    state: &ClusterState,
    dead: BTreeSet<NodeId>,
    down: &BTreeSet<NodeId>,
) -> Option<ConfigCommand> {
    let Some(plan) = &state.plan else { return rebuild(state, dead, down) };
    // A plan in progress ends only if it waits for a dead node.
    let awaited =
        *dead.iter().find(|node| plan.targets.runs().iter().any(|run| waits_for(state, run, **node)))?;
    let reason = format!("{}, which it waits for, is dead", state.address_of(awaited));
    rebuild(state, dead, down).or(Some(ConfigCommand::CancelPlan { id: plan.id, reason }))
}

/// Whether a target needs the node to be up: as its primary, or for a new copy.
fn waits_for(state: &ClusterState, target: &SlotRun, node: NodeId) -> bool {
    let lacks_copy = |slot| state.slots.run_of(slot).is_some_and(|run| !run.replicas.contains(&node));
    target.primary() == node || target.replicas.contains(&node) && target.slots().any(lacks_copy)
}

fn rebuild(state: &ClusterState, dead: BTreeSet<NodeId>, down: &BTreeSet<NodeId>) -> Option<ConfigCommand> {
    let names =
        |run: &SlotRun, nodes: &BTreeSet<NodeId>| run.replicas.iter().any(|node| nodes.contains(node));
    let has_primary = |run: &&SlotRun| !run.recovering && !down.contains(&run.primary());
    if !state
        .slots
        .runs()
        .iter()
        .filter(has_primary)
        .any(|run| names(run, &dead) || names(run, &state.leaving))
    {
        return None;
    }
    // A repair never makes a set smaller: that would lower its write quorum because of a failure.
    let staying: Vec<_> = state.members.keys().filter(|node| state.weight_of(**node) > 0).collect();
    if staying.iter().filter(|node| !down.contains(node)).count() < staying.len().min(state.replicas.into()) {
        return None;
    }
    let change = MemberChange::Repair(dead);
    let targets = moves::for_change(state, &change, down).ok()?.targets;
    let replaces = state.plan.as_ref().map(|plan| plan.id);
    (!targets.is_empty()).then_some(ConfigCommand::ChangeMembers { change, replaces, targets })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::apply;
    use crate::config::testing::{balanced_cluster, finish_plan, node, spec};

    /// A cluster in which node 1 has died and lost its primary slots.
    fn after_failover(nodes: u8) -> (ClusterState, BTreeSet<NodeId>) {
        let mut state = balanced_cluster(nodes);
        let mut runs = state.slots.runs().to_vec();
        runs.iter_mut().filter(|run| run.primary() == node(1)).for_each(|run| run.replicas.rotate_left(1));
        state.slots = carousel_protocol::SlotMap::new(runs);
        (state, BTreeSet::from([node(1)]))
    }

    #[test]
    fn only_the_slots_of_the_dead_node_move_and_it_stays_a_member() {
        let (mut state, dead) = after_failover(5);
        let before = state.clone();
        let command = plan_repair(&state, dead.clone(), &dead).unwrap();
        apply(&mut state, &command);
        assert_eq!(plan_repair(&state, dead.clone(), &dead), None, "the plan is left to run");
        finish_plan(&mut state);
        assert!(!state.has_copies(node(1)) && state.members.contains_key(&node(1)));
        for run in before.slots.runs() {
            for now in run.slots().map(|slot| &state.slots.run_of(slot).unwrap().replicas) {
                assert!(now.len() == 3 && (run.replicas.contains(&node(1)) || *now == run.replicas));
            }
        }
    }

    #[test]
    fn a_leaving_node_without_a_plan_also_loses_its_primary_slots() {
        let mut state = balanced_cluster(4);
        state.leaving.insert(node(4));
        let command = plan_repair(&state, BTreeSet::new(), &BTreeSet::new()).unwrap();
        apply(&mut state, &command);
        finish_plan(&mut state);
        assert!(state.removed.contains(&node(4)));
    }

    #[test]
    fn a_plan_that_waits_for_a_dead_newcomer_is_stopped() {
        let mut state = balanced_cluster(3);
        let dead = BTreeSet::from([node(4)]);
        let change = MemberChange::Add(spec(4, 1));
        let targets = moves::for_change(&state, &change, &BTreeSet::new()).unwrap().targets;
        apply(&mut state, &ConfigCommand::ChangeMembers { change, replaces: None, targets });
        let command = plan_repair(&state, dead.clone(), &dead).unwrap();
        apply(&mut state, &command);
        assert!(state.plan.is_none() && state.stopped.unwrap().reason.contains("7004"));
    }

    #[test]
    fn without_a_spare_node_nothing_is_repaired() {
        let (state, dead) = after_failover(3);
        assert_eq!(plan_repair(&state, dead.clone(), &dead), None);
        let (state, dead) = after_failover(4);
        assert_eq!(plan_repair(&state, dead, &BTreeSet::from([node(1), node(2)])), None);
    }
}
