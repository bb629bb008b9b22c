//! The agreed state as data format 1 stored it.

use std::collections::BTreeMap;

use carousel_protocol::{Epoch, NodeId, SlotMap};
use serde::Deserialize;

use super::{ClusterState, Member, PlanState};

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

impl ClusterState {
    /// Decodes a state of format 1 from the start of `bytes`; also returns the bytes after it.
    ///
    /// # Errors
    /// The bytes are not such a state.
    pub fn decode_format_1(bytes: &[u8]) -> Result<(Self, &[u8]), postcard::Error> {
        let (old, rest) = postcard::take_from_bytes(bytes)?;
        let Format1 { cluster_id, version, replicas, write_quorum, members, slots, last_epoch, plan } = old;
        let state = Self {
            cluster_id,
            version,
            replicas,
            write_quorum,
            members,
            slots,
            last_epoch,
            plan,
            ..Self::default()
        };
        Ok((state, rest))
    }
}
