//! What a node knows under `server-scope cluster`.

use std::sync::atomic::Ordering;

use carousel_settings::ServerScope;
use parking_lot::Mutex;

use crate::NodeView;
use crate::metrics::ClusterCounters;

#[derive(Default)]
pub struct Scope {
    pub counters: Mutex<ClusterCounters>,
}

impl NodeView {
    /// Whether the commands for monitoring cover all nodes.
    pub fn has_cluster_scope(&self) -> bool {
        self.settings().server_scope == ServerScope::Cluster && self.is_member()
    }

    /// Whether the node belongs to a cluster, even if it has no map yet.
    pub fn is_member(&self) -> bool {
        self.has_members_directory.load(Ordering::Relaxed) || self.map().joined()
    }
}
