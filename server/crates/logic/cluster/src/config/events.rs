//! What an operator should read in the log when the agreed state changes.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{NodeId, SlotRun};

use super::{ClusterState, DatabaseModes, MemberStatus, PlanState, StoppedPlan};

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
    events.extend(mode_event(&old.databases, &new.databases).map(ClusterEvent::Notice));
    let old_plan = old.plan.as_ref();
    let new_plan = new.plan.as_ref();
    if old_plan.map(|plan| plan.id) != new_plan.map(|plan| plan.id) {
        let stopped = |plan: &&PlanState| new.stopped.as_ref().filter(|stopped| stopped.id == plan.id);
        if let Some(StoppedPlan { id, reason }) = old_plan.as_ref().and_then(stopped) {
            events.push(ClusterEvent::Warning(format!("rebalance {id} has stopped: {reason}")));
        }
        let ended = old_plan.filter(|plan| stopped(plan).is_none()).map(|plan| {
            let is_reached = |target: &SlotRun| {
                target
                    .slots()
                    .all(|slot| new.slots.run_of(slot).is_some_and(|run| run.replicas == target.replicas))
            };
            match new_plan.is_none() || plan.targets.runs().iter().all(is_reached) {
                true => format!("rebalance {} is done: {} slots changed", plan.id, plan.slots_total),
                false => format!("rebalance {} is superseded", plan.id),
            }
        });
        let began = new_plan.map(|plan| {
            let dead: Vec<_> = new.repairing.iter().map(|node| new.address_of(*node)).collect();
            let why = if dead.is_empty() {
                String::new()
            } else {
                format!(", to rebuild the copies of {}", dead.join(", "))
            };
            format!("rebalance {} started: {} slots to change{why}", plan.id, plan.slots_total)
        });
        events.extend(ended.into_iter().chain(began).map(ClusterEvent::Notice));
    }
    if old.cluster_id.is_some() && old.quorums() != new.quorums() {
        let replicas = new.replicas;
        let write = new.write_quorum;
        let read = new.read_quorum_of(new.replicas.into());
        events
            .push(ClusterEvent::Notice(format!("quorums changed: N = {replicas}, W = {write}, R = {read}")));
    }
    if old.cluster_id.is_some() && old.peer_version() != new.peer_version() {
        let version = new.peer_version();
        events.push(ClusterEvent::Notice(format!("the cluster now uses peer protocol {version}")));
    }
    events
}

/// A standby's changes are those of its source, and make no events.
fn mode_event(old: &DatabaseModes, new: &DatabaseModes) -> Option<String> {
    let [before, after] = [old, new].map(|modes| modes.change.as_ref().filter(|change| !change.is_followed));
    let change = after.or(before).filter(|change| !change.layout.databases.is_empty())?;
    let what = match (before, after) {
        (Some(_), Some(after)) if after.course.is_some() && old.closed_at != new.closed_at => "goes on",
        (Some(before), Some(after)) if before.is_cancelled == after.is_cancelled => return None,
        (Some(_), Some(after)) if after.is_cancelled => "is cancelled, and goes back",
        (Some(_), Some(_)) => "is resumed, and goes on",
        (None, _) => "has begun,",
        (_, None) => "is done,",
    };
    let numbers: Vec<_> = change.layout.databases.keys().take(16).map(u16::to_string).collect();
    Some(format!("a change of mode {what} to {} (databases: {})", change.goal_text(), numbers.join(", ")))
}

fn member_events(old: &ClusterState, new: &ClusterState, events: &mut Vec<ClusterEvent>) {
    for &node in new.leaving.difference(&old.leaving) {
        events.push(ClusterEvent::Notice(format!("node {} is leaving the cluster", new.address_of(node))));
    }
    for &node in old.members.keys().filter(|node| !new.members.contains_key(node)) {
        events.push(ClusterEvent::Notice(format!(
            "node {} was removed from the cluster",
            old.address_of(node)
        )));
    }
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
