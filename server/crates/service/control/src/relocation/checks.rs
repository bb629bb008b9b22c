//! What is checked before a relocation makes any client wait.

use std::collections::{BTreeMap, BTreeSet};

use carousel_cluster::config::{ClusterState, WantedModes};
use carousel_cluster::pieces::{Room, TABLE_BYTES};
use carousel_protocol::{NodeId, SlotId};
use carousel_shard::relocation::Coordination;

use super::ask_all;
use super::member::{Task, coordination_here};
use crate::catalog::databases::Usage;
use crate::catalog::error::{DatabaseError, MemoryLimit};
use crate::error::Result;
use crate::mode_change::survey::{check_members, obstacle_of};
use crate::run::Control;

pub(crate) async fn check_cluster(
    control: &Control,
    state: &ClusterState,
    wanted: &WantedModes,
) -> Result<()> {
    let mut usage = control.usage_of_all(state).await?;
    usage.retain(|number, usage| wanted.numbers.contains(number) && usage.keys > 0);
    check_sessions(&ask_all(control, Task::Report).await?, &wanted.numbers)?;
    if usage.is_empty() {
        return Ok(());
    }
    let all_stats = check_members(control, ClusterState::pending_failback).await?;
    for (id, added) in added_bytes(state, wanted, &usage) {
        let Some(stats) = all_stats.get(&id).filter(|stats| stats.bytes_max > 0) else { continue };
        let room =
            Room { memory_bytes: Some(stats.bytes_max.saturating_sub(stats.bytes)), ..Room::default() };
        if let Some(shortage) = room.lack_for_piece(id, added) {
            let what = "the new copy beside the old one".into();
            return Err(obstacle_of(shortage, state.address_of(id), what, MemoryLimit::Maxmemory).into());
        }
    }
    Ok(())
}

/// As [`check_cluster`], on a lone node without keys that is about to create a standalone cluster. Returns its highest revision.
pub(crate) async fn check_founder(control: &Control, wanted: &WantedModes) -> Result<u64> {
    let found = coordination_here(&control.shards).await.unwrap_or_default();
    check_sessions(&found, &wanted.numbers)?;
    Ok(found.revision)
}

pub(super) fn check_sessions(found: &Coordination, numbers: &BTreeSet<u16>) -> Result<(), DatabaseError> {
    match found.with_sessions.intersection(numbers).next() {
        Some(&number) => Err(DatabaseError::HasSessions { number }),
        None => Ok(()),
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
