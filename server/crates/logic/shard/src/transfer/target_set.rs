//! Which replica set a primary works towards: away from a draining node, as the plan or an operator's request says, to
//! a stand-in, or back to the primary that a failover displaced.

use carousel_cluster::config::{ClusterState, MemberStatus};
use carousel_protocol::{NodeId, SlotId};

use super::request::requested_set;
use crate::ShardConfig;
use crate::slot::Lead;

/// The set that a slot led here should have next, if it needs an entry. After a move was called off, that is the
/// present set: the new epoch makes the newcomers drop their copies.
pub(crate) fn target_set(
    config: &ShardConfig,
    state: &ClusterState,
    slot: SlotId,
    lead: &Lead,
) -> Option<Vec<NodeId>> {
    other_set(config, state, slot, lead).or_else(|| lead.had_newcomers.then(|| lead.set.clone()))
}

fn other_set(config: &ShardConfig, state: &ClusterState, slot: SlotId, lead: &Lead) -> Option<Vec<NodeId>> {
    let is_available = |node: &NodeId| state.is_active(*node) && !config.unreachable.contains(node);
    let planned = state.plan.as_ref().and_then(|plan| plan.targets.run_of(slot)).map(|run| &run.replicas);
    let target = if config.is_draining() {
        with_primary(&lead.set, successor(config, state, slot, lead)?)
    } else if let Some(planned) = planned {
        let reachable = lead.set.iter().filter(|node| !config.unreachable.contains(node)).count();
        if reachable < config.write_quorum_of(lead.set.len()) {
            // A hand-over needs everything committed, which this set cannot do. So the replicas change first.
            with_primary(planned, config.options.me)
        } else {
            // The plan waits for a failed node.
            (planned[0] == config.options.me || is_available(&planned[0])).then(|| planned.clone())?
        }
    } else if let Some(requested) = requested_set(config, state, lead) {
        requested
    } else {
        let preferred =
            state.wanted_primaries(slot).find(|node| is_available(node) && lead.set.contains(node))?;
        with_primary(&lead.set, preferred)
    };
    (target != lead.set).then_some(target)
}

/// The best replica to hand a slot to. A node on standby will do if it is in sync and no active one is.
fn successor(config: &ShardConfig, state: &ClusterState, slot: SlotId, lead: &Lead) -> Option<NodeId> {
    let candidates = lead.in_step().map(|follower| follower.node).filter(|node| {
        state.health_of(*node).status != MemberStatus::Draining && !config.unreachable.contains(node)
    });
    let chosen = lead.change.target().map(|target| target[0]);
    let preferred = state.preferred.get(slot);
    candidates.min_by_key(|&node| {
        let place = lead.set.iter().position(|member| *member == node);
        (!state.is_active(node), Some(node) != chosen, Some(node) != preferred, place)
    })
}

fn with_primary(set: &[NodeId], primary: NodeId) -> Vec<NodeId> {
    std::iter::once(primary).chain(set.iter().copied().filter(|node| *node != primary)).collect()
}
