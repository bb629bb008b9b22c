//! What an operator should read in the log when the agreed state changes.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::NodeId;

use super::{ClusterState, MemberStatus};

/// One line for the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClusterEvent {
    /// Normal operation.
    Notice(String),
    /// Something has failed.
    Warning(String),
    /// Acknowledged writes may be lost.
    Loss(String),
}

/// The events that lead from one state to a later one.
pub fn events_between(old: &ClusterState, new: &ClusterState) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    member_events(old, new, &mut events);
    failover_events(old, new, &mut events);
    let (old_plan, new_plan) = (old.plan.as_ref(), new.plan.as_ref());
    if old_plan.map(|plan| plan.id) != new_plan.map(|plan| plan.id) {
        let ended =
            old_plan.map(|plan| format!("rebalance {} is done: {} slots changed", plan.id, plan.slots_total));
        let began = new_plan
            .map(|plan| format!("rebalance {} started: {} slots to change", plan.id, plan.slots_total));
        events.extend(ended.into_iter().chain(began).map(ClusterEvent::Notice));
    }
    if old.cluster_id.is_some() && old.quorums() != new.quorums() {
        let (replicas, write, read) =
            (new.replicas, new.write_quorum, new.read_quorum_of(new.replicas.into()));
        events
            .push(ClusterEvent::Notice(format!("quorums changed: N = {replicas}, W = {write}, R = {read}")));
    }
    events
}

fn member_events(old: &ClusterState, new: &ClusterState, events: &mut Vec<ClusterEvent>) {
    for (&node, member) in &new.members {
        let address = new.address_of(node);
        let Some(before) = old.members.get(&node) else {
            events.push(ClusterEvent::Notice(format!("node {address} joined the cluster as {node}")));
            continue;
        };
        let status = new.health_of(node).status;
        if before.incarnation != member.incarnation {
            events.push(ClusterEvent::Notice(format!("node {address} restarted")));
        } else if old.health_of(node).status != status {
            events.push(match status {
                MemberStatus::Active => ClusterEvent::Notice(format!(
                    "node {address} is active again and gets its primary slots back"
                )),
                MemberStatus::Standby => ClusterEvent::Warning(format!(
                    "node {address} is suspected of failure: its lease has expired"
                )),
                MemberStatus::Draining => {
                    ClusterEvent::Notice(format!("node {address} is handing over its primary slots"))
                }
            });
        }
    }
}

fn failover_events(old: &ClusterState, new: &ClusterState, events: &mut Vec<ClusterEvent>) {
    // By old primary: the number of slots, and their new primaries.
    let mut failovers: BTreeMap<NodeId, (usize, BTreeSet<NodeId>)> = BTreeMap::new();
    for run in old.slots.runs().iter().filter(|run| run.recovering) {
        for now in run.slots().filter_map(|slot| new.slots.run_of(slot)).filter(|now| now.epoch > run.epoch) {
            let (slots, successors) = failovers.entry(run.primary()).or_default();
            *slots += 1;
            successors.insert(now.primary());
        }
    }
    for (from, (slots, successors)) in failovers {
        let to: Vec<_> = successors.into_iter().map(|node| new.address_of(node)).collect();
        let (from, to) = (new.address_of(from), to.join(", "));
        events
            .push(ClusterEvent::Notice(format!("failover: {slots} slots of {from} are now served by {to}")));
    }
    if old.losses != new.losses {
        let slots = new.losses.iter().filter(|(slot, epoch)| old.losses.get(*slot) != Some(*epoch)).count();
        events.push(ClusterEvent::Loss(format!(
            "{slots} slots were recovered from too few intact copies: acknowledged writes may be lost"
        )));
    }
}
