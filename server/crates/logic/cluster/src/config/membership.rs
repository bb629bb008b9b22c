//! Changes of the membership that move slots: adding, replacing and removing nodes, weights, and repair.
//!
//! A node is removed in two steps. It is first marked as leaving, together with the plan that takes its copies away. The
//! entry that takes it out of its last replica set also ends its membership.

use std::collections::BTreeSet;

use carousel_protocol::{NodeId, SlotRun};
use serde::{Deserialize, Serialize};

use super::apply::{Applied, add_member, check_created, store_plan};
use super::{ClusterState, ConfigReply, MemberSpec, failover};

/// Why the slots move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemberChange {
    /// A node joins and gets its share.
    Add(MemberSpec),
    /// A node leaves.
    Remove(NodeId),
    /// A node joins in the place of one that leaves. The two may have the same address.
    Replace {
        /// The node that leaves.
        old: NodeId,
        /// The node that joins.
        new: MemberSpec,
    },
    /// An operator sets a node's weight.
    Weight {
        /// The node.
        node: NodeId,
        /// `None` returns to the node's own setting.
        weight: Option<u32>,
    },
    /// The config leader rebuilds the copies of dead nodes elsewhere.
    Repair(BTreeSet<NodeId>),
}

/// A plan that ended before all its slots had moved.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoppedPlan {
    /// The plan's id.
    pub id: u64,
    /// Why, in one line.
    pub reason: String,
}

impl ClusterState {
    /// The member's placement weight: the operator's, or else its own. A leaving node has none.
    pub fn weight_of(&self, node: NodeId) -> u32 {
        let own = self.members.get(&node).filter(|_| !self.leaving.contains(&node));
        own.map_or(0, |member| self.weights.get(&node).copied().unwrap_or(member.spec.weight))
    }

    /// Whether the node is in any replica set.
    pub fn has_copies(&self, node: NodeId) -> bool {
        self.slots.runs().iter().any(|run| run.replicas.contains(&node))
    }

    /// The member with this id, or this client address by its host or its host name. If a node shares its address with the one that it replaces, the
    /// address names the new one.
    pub fn member_named(&self, name: &str) -> Option<NodeId> {
        let address = name
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)));
        let is_named = |id: &NodeId| {
            let spec = &self.members[id].spec;
            let mut hosts = std::iter::once(&spec.host).chain(self.hostnames.get(id));
            let ports = [spec.port, self.port_for_tls(*id)];
            id.to_string() == name
                || hosts.any(|host| ports.iter().any(|port| Some((host.as_str(), *port)) == address))
        };
        self.members.keys().copied().filter(is_named).min_by_key(|id| self.leaving.contains(id))
    }

    /// Makes the change without moving any slot, so that a plan can be made for the result.
    ///
    /// # Errors
    /// One line for the operator. The state may be partly changed.
    pub fn change_members(&mut self, change: &MemberChange) -> Result<(), String> {
        let check_member = |state: &Self, node: &NodeId| match state.members.contains_key(node) {
            true => Ok(()),
            false => Err(format!("node {node} is not a member of this cluster")),
        };
        match change {
            MemberChange::Add(spec) => drop(add_member(self, spec)?),
            MemberChange::Remove(node) => {
                check_member(self, node)?;
                self.leaving.insert(*node);
            }
            MemberChange::Replace { old, new } => {
                check_member(self, old)?;
                self.leaving.insert(*old);
                add_member(self, new)?;
                if let Some(&weight) = self.weights.get(old) {
                    self.weights.insert(new.id, weight);
                }
            }
            MemberChange::Weight { node, weight } => {
                check_member(self, node)?;
                match weight {
                    Some(weight) => self.weights.insert(*node, *weight),
                    None => self.weights.remove(node),
                };
            }
            MemberChange::Repair(_) => {}
        }
        if self.members.keys().all(|node| self.weight_of(*node) == 0) {
            return Err("no node would be left to hold the slots".into());
        }
        Ok(())
    }
}

pub(super) fn change_members(
    state: &mut ClusterState,
    change: &MemberChange,
    replaces: Option<u64>,
    targets: &[SlotRun],
) -> Applied {
    check_created(state)?;
    if let Some(plan) = state.plan.as_ref().filter(|plan| Some(plan.id) != replaces) {
        return Err(format!("rebalance {} is in progress", plan.id));
    }
    if replaces.is_some() && state.plan.is_none() {
        return Err("the rebalance in progress has just ended: try again".into());
    }
    let mut next = state.clone();
    next.change_members(change)?;
    next.plan = None;
    let id = store_plan(&mut next, targets)?;
    if let MemberChange::Repair(dead) = change {
        next.repairing.clone_from(dead);
        // Nobody asked for a repair, so it leaves other slots and drained nodes as they are.
        next.preferred.update(targets.iter().flat_map(SlotRun::slots).map(|slot| (slot, None)));
        failover::keep_stand_ins(&mut next);
    } else if id.is_some() {
        failover::plan_began(&mut next);
    }
    finish_removals(&mut next);
    *state = next;
    Ok(ConfigReply::Planned(id))
}

pub(super) fn cancel_plan(state: &mut ClusterState, id: u64, reason: &str) -> Applied {
    if state.plan.take_if(|plan| plan.id == id).is_none() {
        return Err(format!("rebalance {id} is not in progress"));
    }
    state.stopped = Some(StoppedPlan { id, reason: reason.into() });
    // A node whose replacement has taken its address cannot stay.
    let address = |node: &NodeId| state.address_of(*node);
    let is_displaced =
        |old: &&NodeId| state.members.keys().any(|new| new != *old && address(new) == address(old));
    state.leaving = state.leaving.iter().filter(is_displaced).copied().collect();
    Ok(ConfigReply::Done)
}

/// Ends the membership of leaving nodes that have no copy and are to get none.
pub(super) fn finish_removals(state: &mut ClusterState) {
    let planned = || state.plan.iter().flat_map(|plan| plan.targets.runs());
    let is_done =
        |node: &NodeId| !state.has_copies(*node) && !planned().any(|run| run.replicas.contains(node));
    for node in state.leaving.iter().copied().filter(is_done).collect::<Vec<_>>() {
        state.leaving.remove(&node);
        state.members.remove(&node);
        state.health.remove(&node);
        state.weights.remove(&node);
        state.hostnames.remove(&node);
        state.tls_ports.remove(&node);
        state.service_ports.remove(&node);
        state.shard_ports.remove(&node);
        state.removed.insert(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{balanced_cluster, finish_plan, move_slots, node, spec};
    use crate::config::{ConfigCommand, apply};
    use crate::moves;

    fn command(state: &ClusterState, change: MemberChange) -> ConfigCommand {
        let targets = moves::for_change(state, &change, &BTreeSet::new()).unwrap().targets;
        ConfigCommand::ChangeMembers { change, replaces: None, targets }
    }

    fn begin(state: &mut ClusterState, change: MemberChange) -> ConfigReply {
        let command = command(state, change);
        apply(state, &command)
    }

    #[test]
    fn a_node_leaves_with_its_last_copy_and_cannot_join_again() {
        let mut state = balanced_cluster(4);
        begin(&mut state, MemberChange::Remove(node(4)));
        assert!(state.members.contains_key(&node(4)));
        finish_plan(&mut state);
        assert_eq!((state.members.len(), &state.removed), (3, &BTreeSet::from([node(4)])));
        assert!(matches!(apply(&mut state, &ConfigCommand::AddMember(spec(4, 2))), ConfigReply::Refused(_)));
    }

    #[test]
    fn a_late_entry_that_names_a_removed_node_is_refused_per_slot() {
        let mut state = balanced_cluster(3);
        begin(&mut state, MemberChange::Add(spec(4, 1)));
        let plan = state.plan.clone().unwrap();
        let late = move_slots(&state, plan.targets.runs());
        apply(&mut state, &ConfigCommand::CancelPlan { id: plan.id, reason: "test".into() });
        assert_eq!(begin(&mut state, MemberChange::Remove(node(4))), ConfigReply::Planned(None));
        let ConfigReply::Changed(outcomes) = apply(&mut state, &late) else { panic!("not judged per slot") };
        assert!(outcomes.iter().any(|outcome| outcome.refused == 1) && !state.has_copies(node(4)));
    }

    #[test]
    fn a_replacement_may_have_the_old_address_and_gets_only_the_old_copies() {
        let mut state = balanced_cluster(5);
        let new = MemberSpec { id: node(6), ..spec(2, 1) };
        let change = MemberChange::Replace { old: node(2), new };
        let plan = moves::for_change(&state, &change, &BTreeSet::from([node(2)])).unwrap();
        let held = plan.nodes.iter().find(|share| share.id == node(2)).unwrap().slots_before;
        assert_eq!((plan.slots, plan.copies), (held, held));
        begin(&mut state, change);
        assert_eq!(state.member_named(&state.address_of(node(2))), Some(node(6)));
        finish_plan(&mut state);
        assert!(state.removed.contains(&node(2)));
    }

    #[test]
    fn a_cancelled_removal_keeps_the_node() {
        let mut state = balanced_cluster(4);
        let ConfigReply::Planned(Some(id)) = begin(&mut state, MemberChange::Remove(node(4))) else {
            panic!()
        };
        apply(&mut state, &ConfigCommand::CancelPlan { id, reason: "test".into() });
        assert!(state.plan.is_none() && state.weight_of(node(4)) > 0);
    }

    #[test]
    fn of_two_changes_made_from_one_state_the_second_is_refused_whole() {
        let mut state = balanced_cluster(5);
        let second = command(&state, MemberChange::Remove(node(4)));
        begin(&mut state, MemberChange::Remove(node(5)));
        let before = state.clone();
        assert!(matches!(apply(&mut state, &second), ConfigReply::Refused(_)));
        assert_eq!(state, ClusterState { version: before.version + 1, ..before });
    }

    #[test]
    fn the_last_weight_cannot_be_taken_away() {
        let state = balanced_cluster(1);
        for change in [MemberChange::Remove(node(1)), MemberChange::Weight { node: node(1), weight: Some(0) }]
        {
            assert!(moves::for_change(&state, &change, &BTreeSet::new()).is_err());
        }
    }
}
