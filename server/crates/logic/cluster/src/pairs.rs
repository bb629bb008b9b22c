//! Gives each replica port one primary, for the replies that cannot say that copies belong to slots. See decision 65.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::NodeId;

use crate::config::ClusterState;

/// The primary under which each active member with a replica port is listed. It follows from the state alone, so all nodes agree.
///
/// Every active primary gets a replica on another node, if there are enough. Nodes that share many slots are paired first.
pub fn primaries_by_replica(state: &ClusterState) -> BTreeMap<NodeId, NodeId> {
    let mut shared = BTreeMap::<_, usize>::new();
    let mut primaries = BTreeSet::new();
    for run in state.slots.runs().iter().filter(|run| state.is_active(run.primary())) {
        primaries.insert(run.primary());
        for replica in &run.replicas[1..] {
            *shared.entry((*replica, run.primary())).or_default() += run.len();
        }
    }
    let has_port = |node: &NodeId| state.is_active(*node) && state.health_of(*node).replica_port != 0;
    let replicas = || state.members.keys().copied().filter(has_port);
    let mut candidates: Vec<_> = shared.keys().copied().filter(|(replica, _)| has_port(replica)).collect();
    candidates.sort_by_cached_key(|pair| Reverse(shared[pair]));
    let first_other = |nodes: &BTreeSet<NodeId>, replica| nodes.iter().copied().find(|node| *node != replica);
    // For a replica that shares no slot with an active primary.
    let fallbacks: Vec<_> =
        replicas().filter_map(|replica| Some((replica, first_other(&primaries, replica)?))).collect();

    let mut pairs = BTreeMap::new();
    for &(replica, primary) in &candidates {
        if !pairs.contains_key(&replica) && primaries.remove(&primary) {
            pairs.insert(replica, primary);
        }
    }
    for replica in replicas() {
        if !pairs.contains_key(&replica)
            && let Some(primary) = first_other(&primaries, replica)
        {
            primaries.remove(&primary);
            pairs.insert(replica, primary);
        }
    }
    for &(replica, primary) in candidates.iter().chain(&fallbacks) {
        if pairs.contains_key(&replica) {
            continue;
        }
        // The last primary may be left with only its own replica port. It swaps with another one.
        if primaries.remove(&replica)
            && let Some(other) = pairs.values_mut().find(|other| **other == primary)
        {
            *other = replica;
        }
        pairs.insert(replica, primary);
    }
    pairs
}

impl ClusterState {
    /// A member's replica port, if it has one for this kind of client. It requires TLS on a TLS-only node, and has none on others.
    pub fn replica_port_of(&self, node: NodeId, is_tls: bool) -> Option<u16> {
        let is_tls_only = self.tls_port_of(node) == Some(self.members.get(&node)?.spec.port);
        Some(self.health_of(node).replica_port).filter(|port| *port != 0 && is_tls == is_tls_only)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::MemberStatus;
    use crate::config::testing::{balanced_cluster, node};

    #[test]
    fn every_active_primary_gets_one_replica_on_another_active_node() {
        for (count, has_failure) in (3..=12).flat_map(|count| [(count, false), (count, true)]) {
            let mut state = balanced_cluster(count);
            (1..=count).for_each(|n| state.health.entry(node(n)).or_default().replica_port = 7500);
            if has_failure {
                state.health.entry(node(2)).or_default().status = MemberStatus::Standby;
            }
            let active: BTreeSet<_> = state.members.keys().filter(|id| state.is_active(**id)).collect();
            let pairs = primaries_by_replica(&state);
            assert_eq!(BTreeSet::from_iter(pairs.keys()), active);
            assert_eq!(BTreeSet::from_iter(pairs.values()), active);
            assert!(pairs.iter().all(|(replica, primary)| replica != primary));
        }
    }

    #[test]
    fn a_single_replica_port_is_listed_under_a_primary_whose_slots_it_has() {
        let mut state = balanced_cluster(9);
        state.health.entry(node(4)).or_default().replica_port = 7500;
        let pairs = primaries_by_replica(&state);
        assert_eq!(pairs.len(), 1);
        let has_copy = |slot| state.slots.run_of(slot).unwrap().replicas.contains(&node(4));
        assert!(state.slots_led_by(pairs[&node(4)]).filter(|slot| has_copy(*slot)).count() > 1800);
    }
}
