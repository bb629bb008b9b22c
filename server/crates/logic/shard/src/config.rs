//! What all parts of a shard read, and none of them changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_cluster::config::{ClusterState, MemberStatus};
use carousel_cluster::quorum;
use carousel_commands::Now;
use carousel_protocol::{Epoch, Incarnation, NodeId, ShardId, SlotId, SlotRun};
use carousel_store::Packing;

use crate::EndpointType;
use crate::lease::Lease;
use crate::limits::ShardLimits;
use crate::slot::Serve;

/// The shard's options, and its node's place in the cluster.
pub struct ShardConfig {
    /// What it was created with.
    pub options: ShardOptions,
    /// Whether the node is in a cluster.
    pub standing: Membership,
    /// How requests are refused.
    pub refusals: Refusals,
    /// What the process may claim of its copies, once that is settled: whether it has everything that its node ever
    /// acknowledged.
    pub(crate) begun: Option<bool>,
    /// Members that the node does not reach; their slots answer CLUSTERDOWN instead of MOVED.
    pub(crate) unreachable: Arc<BTreeSet<NodeId>>,
    pub(crate) lease: Lease,
}

impl ShardConfig {
    /// That of a node in no cluster.
    pub(crate) fn lone(options: ShardOptions) -> Self {
        Self {
            options,
            standing: Membership::Lone,
            refusals: Refusals { of_data: None, endpoint_type: EndpointType::Ip },
            begun: None,
            unreachable: Arc::default(),
            lease: Lease::LONE,
        }
    }

    /// Bytes of the log's room that a command leaves, where it may need more memory, to those that free some.
    #[inline]
    pub fn log_bytes_left(&self, grows: bool) -> usize {
        if grows { self.options.limits.log_removals_bytes } else { 0 }
    }

    /// Compares the lease with the time. Must precede the admission of a request; `now` must have been read after the
    /// request arrived.
    #[inline]
    pub(crate) fn check_lease(&mut self, now: Now) {
        self.lease.has_expired = !self.has_lease(now);
    }

    /// Whether the lease is valid at this time.
    #[inline]
    pub fn has_lease(&self, now: Now) -> bool {
        self.lease.is_valid(now)
    }

    /// The agreed state, in a cluster.
    #[inline]
    pub(crate) fn cluster(&self) -> Option<&Arc<ClusterState>> {
        match &self.standing {
            Membership::Member { state, .. } => Some(state),
            Membership::Lone | Membership::Reserved { .. } => None,
        }
    }

    #[inline]
    pub(crate) fn is_member(&self) -> bool {
        matches!(self.standing, Membership::Member { .. })
    }

    /// This process is a registered member.
    pub(crate) fn active(&self) -> bool {
        matches!(self.standing, Membership::Member { incarnation: Some(_), .. })
    }

    /// Whether the map names this node as the primary of slots that it cannot serve, because they await a recovery.
    pub(crate) fn is_named_for_down_slots(&self) -> bool {
        let is_down = |run: &SlotRun| (run.recovering || !self.active()) && run.primary() == self.options.me;
        self.cluster().is_some_and(|state| state.slots.runs().iter().any(is_down))
    }

    /// What becomes of a slot that is served here when nothing holds it any more.
    pub(crate) fn serve_when_unlocked(&self) -> Serve {
        if self.refusals.of_data.is_some() { Serve::Elsewhere } else { Serve::Leading }
    }

    /// Whether the node has been told of its removal, and `state` is from before that.
    pub fn is_removed_since(&self, state: &ClusterState) -> bool {
        self.refusals.of_data.is_some()
            && self.cluster().is_some()
            && !state.removed.contains(&self.options.me)
    }

    /// [`crate::view::Log::begin`] was called.
    pub fn has_begun(&self) -> bool {
        self.begun.is_some()
    }

    /// W for a set of `members` nodes.
    pub(crate) fn write_quorum_of(&self, members: usize) -> usize {
        quorum::effective(self.cluster().map_or(1, |state| state.write_quorum), members)
    }

    /// The epoch of the slot's last lossy recovery; zero if there was none.
    pub(crate) fn loss_epoch(&self, slot: SlotId) -> Epoch {
        self.cluster().and_then(|state| state.losses.get(slot)).unwrap_or_default()
    }

    /// Whether records are written to a log.
    pub fn is_logged(&self) -> bool {
        self.options.log
    }

    /// Whether this node is handing over its primary slots.
    pub(crate) fn is_draining(&self) -> bool {
        self.cluster().is_some_and(|state| state.health_of(self.options.me).status == MemberStatus::Draining)
    }
}

/// What a shard is told at its making.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    /// Its number.
    pub id: ShardId,
    /// Shards of the node.
    pub shard_count: u16,
    /// The node.
    pub me: NodeId,
    /// Seed of the key hasher; secret, so that clients cannot make keys collide.
    pub hash_seed: u64,
    /// How many databases commands may name.
    pub databases: u16,
    /// Up to where collections are packed, until [`crate::view::Upkeep::set_memory`] says otherwise.
    pub packing: Packing,
    /// The node's `maxmemory`, also until then. It bounds the values that stay uncompressed while the shard loads.
    pub memory_bytes_max: Option<usize>,
    /// Records are written to a log (`appendonly yes`).
    pub log: bool,
    /// Bounds of its work.
    pub limits: ShardLimits,
}

/// The node's place in a cluster.
#[derive(Clone, Debug)]
pub enum Membership {
    /// No cluster: every slot is served, alone.
    Lone,
    /// Promised to a cluster that is being created or joined: serves nothing until it is in, or is released.
    Reserved {
        /// Number of whoever reserved it; only that one can release it, but for [`crate::FOR_ANYBODY`].
        token: u64,
    },
    /// A member, as of this state. `incarnation` is set once this very process is registered: before, it leads
    /// and acknowledges nothing, and drops nothing either, for its map may be old.
    Member {
        /// The agreed state.
        state: Arc<ClusterState>,
        /// This process' registration.
        incarnation: Option<Incarnation>,
    },
}

/// What a shard needs to know to refuse or redirect clients.
pub struct Refusals {
    /// The error for data commands, while the node must serve none.
    pub(crate) of_data: Option<Arc<str>>,
    /// How redirections name a node.
    pub endpoint_type: EndpointType,
}
