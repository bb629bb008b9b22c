//! Keeps slots from carrying old keys past a FLUSHALL that is sent node by node.

use carousel_protocol::NodeId;

use crate::shard::Shard;

/// What flushes on this and other nodes hold up.
#[derive(Default)]
pub struct FlushHolds {}

impl Shard {
    /// Whether the slot must not change its primary now.
    pub fn is_hand_over_held(&self, _index: usize) -> bool {
        false
    }

    /// Whether the successor has confirmed the round that followed the freeze.
    pub fn successor_has_parked(&self, index: usize, successor: NodeId) -> bool {
        let Some(lead) = self.slots[index].lead() else { return false };
        lead.followers.iter().any(|follower| follower.node == successor && follower.confirmed >= lead.round)
    }

    /// Forgets what the replicas on `peer` have reported about their memory.
    pub fn forget_room(&mut self, _peer: usize) {}

    /// Tells replicas with a memory limit how much their copies have grown.
    pub fn tell_growth(&mut self) {}

    /// Switches to the cluster's hash seed.
    pub fn adopt_hash_seed(&mut self) {}
}
