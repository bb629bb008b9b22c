//! The agreed state as snapshots of formats 1 and 2 stored it.

use std::collections::BTreeMap;

use carousel_protocol::{Epoch, NodeId, SlotMap};
use serde::Deserialize;

use crate::config::{ClusterState, Health, Member, PlanState, QuorumChange, SlotTable};

/// Frozen: postcard has no field names, so the order and types of these fields are the format.
#[derive(Deserialize)]
struct Format1 {
    cluster_id: Option<NodeId>,
    version: u64,
    replicas: u8,
    write_quorum: u8,
    members: BTreeMap<NodeId, Member>,
    slots: SlotMap,
    last_epoch: Epoch,
    plan: Option<PlanState>,
}

/// Frozen: the fields that follow those of [`Format1`].
#[derive(Deserialize)]
struct Format2 {
    read_quorum: Option<u8>,
    quorum_change: Option<QuorumChange>,
    health: BTreeMap<NodeId, Health>,
    preferred: SlotTable<NodeId>,
    forced: SlotTable<()>,
    losses: SlotTable<Epoch>,
}

/// Decodes a state of snapshot format 1 or 2 from the start of `bytes`, and also returns the bytes after it.
///
/// # Errors
/// The bytes are not such a state.
pub fn decode_snapshot(format: u8, bytes: &[u8]) -> Result<(ClusterState, &[u8]), postcard::Error> {
    let (old, rest) = postcard::take_from_bytes(bytes)?;
    let Format1 { cluster_id, version, replicas, write_quorum, members, slots, last_epoch, plan } = old;
    let state = ClusterState {
        cluster_id,
        version,
        replicas,
        write_quorum,
        members,
        slots,
        last_epoch,
        plan,
        ..ClusterState::default()
    };
    if format == 1 {
        return Ok((state, rest));
    }
    let (old, rest) = postcard::take_from_bytes(rest)?;
    let Format2 { read_quorum, quorum_change, health, preferred, forced, losses } = old;
    Ok((ClusterState { read_quorum, quorum_change, health, preferred, forced, losses, ..state }, rest))
}
