//! Which replica set a primary works towards: away from a draining node, as the plan or an operator's request says, to
//! a stand-in, or back to the primary that a failover displaced.

use carousel_cluster::config::{ClusterState, MemberStatus};
use carousel_protocol::{NodeId, SlotId};

use crate::Shard;
use crate::slot::Lead;

impl Shard {
    /// Whether this node is handing over its primary slots.
    pub(crate) fn is_draining(&self) -> bool {
        self.cluster().is_some_and(|state| state.health_of(self.options.me).status == MemberStatus::Draining)
    }

    /// The set that a slot led here should have next, if it needs an entry. After a move was called off, that is the
    /// present set: the new epoch makes the newcomers drop their copies.
    pub(super) fn target_set(&self, state: &ClusterState, slot: SlotId, lead: &Lead) -> Option<Vec<NodeId>> {
        self.other_set(state, slot, lead).or_else(|| lead.had_newcomers.then(|| lead.set.clone()))
    }

    fn other_set(&self, state: &ClusterState, slot: SlotId, lead: &Lead) -> Option<Vec<NodeId>> {
        let is_available = |node: &NodeId| state.is_active(*node) && !self.unreachable.contains(node);
        let planned = state.plan.as_ref().and_then(|plan| plan.targets.run_of(slot)).map(|run| &run.replicas);
        let target = if self.is_draining() {
            with_primary(&lead.set, self.successor(state, slot, lead)?)
        } else if let Some(planned) = planned {
            let reachable = lead.set.iter().filter(|node| !self.unreachable.contains(node)).count();
            if reachable < self.write_quorum_of(lead.set.len()) {
                // A hand-over needs everything committed, which this set cannot do. So the replicas change first.
                with_primary(planned, self.options.me)
            } else {
                // The plan waits for a failed node.
                (planned[0] == self.options.me || is_available(&planned[0])).then(|| planned.clone())?
            }
        } else if let Some(requested) = self.requested_set(state, lead) {
            requested
        } else {
            let home =
                state.wanted_primaries(slot).find(|node| is_available(node) && lead.set.contains(node))?;
            with_primary(&lead.set, home)
        };
        (target != lead.set).then_some(target)
    }

    /// The best replica to hand a slot to. A node on standby will do if it is in sync and no active one is.
    fn successor(&self, state: &ClusterState, slot: SlotId, lead: &Lead) -> Option<NodeId> {
        let candidates = lead.in_step().map(|follower| follower.node).filter(|node| {
            state.health_of(*node).status != MemberStatus::Draining && !self.unreachable.contains(node)
        });
        let (chosen, home) = (lead.change.target().map(|target| target[0]), state.preferred.get(slot));
        candidates.min_by_key(|&node| {
            let place = lead.set.iter().position(|member| *member == node);
            (!state.is_active(node), Some(node) != chosen, Some(node) != home, place)
        })
    }
}

fn with_primary(set: &[NodeId], primary: NodeId) -> Vec<NodeId> {
    std::iter::once(primary).chain(set.iter().copied().filter(|node| *node != primary)).collect()
}
