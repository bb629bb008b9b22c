//! How many keys the other members have, for `INFO keyspace` on the proxy port.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use carousel_cluster::config::ClusterState;
use carousel_commands::keyspace::databases::DatabaseKeys;
use carousel_protocol::NodeId;

/// The key counts that each other member has last reported.
#[derive(Default)]
pub struct PeerKeys(Mutex<BTreeMap<NodeId, Peer>>);

#[derive(Default)]
struct Peer {
    databases: Vec<DatabaseKeys>,
    is_silent: bool,
}

impl PeerKeys {
    /// Stores a member's answer. Without one, its last counts stay.
    pub fn record(&self, node: NodeId, answer: Option<Vec<DatabaseKeys>>) {
        let mut peers = self.peers();
        let peer = peers.entry(node).or_default();
        peer.is_silent = answer.is_none();
        if let Some(databases) = answer {
            peer.databases = databases;
        }
    }

    /// Whether a member has left the last request unanswered.
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.peers().get(&node).is_some_and(|peer| peer.is_silent)
    }

    /// The counts of the whole cluster. A member that has failed over is left out, because its successors count its keys.
    pub fn added_to(&self, own: Vec<DatabaseKeys>, state: &ClusterState) -> Vec<DatabaseKeys> {
        let primaries: BTreeSet<_> = state.slots.runs().iter().map(|run| run.primary()).collect();
        let peers = self.peers();
        let others = primaries.iter().filter_map(|node| peers.get(node)).flat_map(|peer| &peer.databases);
        sum_by_database(own.into_iter().chain(others.copied()))
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn sum_by_database(counts: impl Iterator<Item = DatabaseKeys>) -> Vec<DatabaseKeys> {
    let mut sums = BTreeMap::new();
    for one in counts {
        let sum = sums.entry(one.database).or_insert(DatabaseKeys { keys: 0, volatile: 0, ..one });
        sum.keys += one.keys;
        sum.volatile += one.volatile;
        let share = one.volatile as f64 / sum.volatile.max(1) as f64;
        sum.mean_ttl_ms = (sum.mean_ttl_ms as f64 * (1.0 - share) + one.mean_ttl_ms as f64 * share) as u64;
    }
    sums.into_values().collect()
}
