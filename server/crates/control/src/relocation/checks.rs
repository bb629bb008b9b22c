//! What is checked before a relocation makes any client wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_cluster::config::{ClusterState, Feature, WantedModes};
use carousel_protocol::{NodeId, SlotId};
use carousel_shard::relocation::Coordination;
use tokio::time::timeout;

use super::member::{Task, coordination_here};
use super::space::FreeSpace;
use super::{ANSWER_TIMEOUT, ask_all, until_state};
use crate::catalog::databases::Usage;
use crate::catalog::error::DatabaseError;
use crate::error::Result;
use crate::node_rpc::{NodeReply, NodeRequest, ask, stats_here};
use crate::run::Control;

/// What a sharded database takes in each slot, besides its keys.
const TABLE_BYTES: u64 = 256;
/// A failback that is due is worth a short wait.
const FAILBACK_PATIENCE: Duration = Duration::from_secs(3);

pub(crate) async fn check_cluster(
    control: &Control,
    state: &ClusterState,
    wanted: &WantedModes,
) -> Result<()> {
    if wanted.is_standalone == Some(true) && !state.shard_ports.is_empty() {
        return Err(DatabaseError::ShardPorts.into());
    }
    let mut usage = control.usage_of_all(state).await?;
    usage.retain(|number, usage| wanted.numbers.contains(number) && usage.keys > 0);
    check_sessions(&ask_all(control, Task::Report).await?, &wanted.numbers)?;
    if usage.is_empty() {
        return Ok(());
    }
    if state.plan.is_some() {
        return Err(DatabaseError::SlotsMove.into());
    }
    let added = added_bytes(state, wanted, &usage);
    let all_stats = control.stats(state).await;
    for id in state.members.keys() {
        let node = state.address_of(*id);
        match all_stats.get(id) {
            None => return Err(DatabaseError::Silent { node }.into()),
            Some(stats) if stats.catching_up => return Err(DatabaseError::CatchingUp { node }.into()),
            Some(stats) => free_space_of(control, state, *id).await?.check(
                node,
                stats,
                added.get(id).copied().unwrap_or(0),
            )?,
        }
    }
    let _ =
        timeout(FAILBACK_PATIENCE, until_state(control, |state| state.pending_failback().is_none())).await;
    match control.cluster()?.pending_failback() {
        Some(node) => Err(DatabaseError::Failback { node: state.address_of(node) }.into()),
        None => Ok(()),
    }
}

/// As [`check_cluster`], on the lone node that is about to create a standalone cluster.
pub(crate) async fn check_founder(control: &Control, address: &str, wanted: &WantedModes) -> Result<()> {
    if control.view.settings().announced_shard_ports().is_some() {
        return Err(DatabaseError::ShardPorts.into());
    }
    check_sessions(&coordination_here(&control.shards).await.unwrap_or_default(), &wanted.numbers)?;
    let stats = stats_here(&control.view, &control.shards).await;
    Ok(FreeSpace::here(&control.view).check(
        address.into(),
        &stats,
        if stats.keys > 0 { stats.bytes } else { 0 },
    )?)
}

pub(super) fn check_sessions(found: &Coordination, numbers: &BTreeSet<u16>) -> Result<(), DatabaseError> {
    match found.with_sessions.intersection(numbers).next() {
        Some(&number) => Err(DatabaseError::HasSessions { number }),
        None => Ok(()),
    }
}

/// Unknown until all nodes can report it.
async fn free_space_of(control: &Control, state: &ClusterState, node: NodeId) -> Result<FreeSpace> {
    if !state.supports(Feature::FreeSpace) {
        return Ok(FreeSpace::default());
    }
    match ask(&control.group, node, &NodeRequest::FreeSpace, ANSWER_TIMEOUT).await {
        Ok(NodeReply::FreeSpace(free)) => Ok(free),
        _ => Err(DatabaseError::Silent { node: state.address_of(node) }.into()),
    }
}

/// What the new layout takes on each node, if a sharded database's keys spread evenly.
fn added_bytes(state: &ClusterState, wanted: &WantedModes, usage: &Usage) -> BTreeMap<NodeId, u64> {
    let homes = state.homes_for(wanted);
    let mut added = BTreeMap::new();
    for (number, usage) in usage {
        let sharded_bytes = usage.bytes + TABLE_BYTES * usage.keys.min(SlotId::COUNT.into());
        for run in state.slots.runs() {
            let bytes = match homes.get(number) {
                Some(home) if (run.first..=run.last).contains(home) => usage.bytes,
                Some(_) => 0,
                None => sharded_bytes * run.len() as u64 / u64::from(SlotId::COUNT),
            };
            run.replicas.iter().for_each(|node| *added.entry(*node).or_default() += bytes);
        }
    }
    added
}
