//! Joins the scattered ranges of a slot map. Some clients read the map for every web request, at a cost that grows with its ranges.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{NodeId, SlotId};

use crate::config::ClusterState;
use crate::moves::{Sets, placement_members};
use crate::placement::{self, Plan};
use crate::sized::{self, Sizes};

/// A map with so many ranges per member is left alone.
const RANGES_PER_NODE: usize = 12;

/// Extends a plan that gives every member its share, if the map would keep many ranges and can lose half of them.
///
/// Blocks of slots get their most frequent replica set, and the planner restores the shares. Smaller blocks move less, so they
/// are tried first. With `keeps_sets`, the map keeps the replica sets of the given plan.
pub(crate) fn join_ranges(state: &ClusterState, mut best: Plan, sizes: &Sizes, keeps_sets: bool) -> Plan {
    let after = |plan: &Plan| sorted(Sets::of(&state.slots).with(&plan.targets));
    let model = keeps_sets.then(|| Sets(after(&best)).to_map());
    let balanced = after(&best);
    let none = BTreeSet::new();
    let before = count_ranges(&balanced);
    let wanted = RANGES_PER_NODE * state.members.len();
    let mut fewest = before;
    let mut block = usize::from(SlotId::COUNT) / before;
    while fewest > wanted && block * state.members.len() <= usize::from(SlotId::COUNT) {
        let blocks = Sets(
            balanced.chunks(block).flat_map(|sets| vec![most_frequent(sets).to_vec(); sets.len()]).collect(),
        );
        let map = blocks.to_map();
        let members = placement_members(state, &none);
        let fitted = model.as_ref().and_then(|model| placement::fit(&map, model, &members, state.replicas));
        let shares = fitted.unwrap_or_else(|| placement::plan(&map, &members, state.replicas));
        let plan = sized::spread(state, &blocks.with(&shares.targets).plan_from(state).targets, &none, sizes);
        let ranges = count_ranges(&after(&plan));
        if ranges < fewest && 2 * ranges <= before {
            best = plan;
            fewest = ranges;
        }
        block *= 2;
    }
    best
}

/// Clients do not see the order of the replicas.
pub(crate) fn sorted(Sets(mut sets): Sets) -> Vec<Vec<NodeId>> {
    sets.iter_mut().for_each(|set| set[1..].sort_unstable());
    sets
}

pub(crate) fn count_ranges(sorted: &[Vec<NodeId>]) -> usize {
    sorted.chunk_by(|a, b| a == b).count()
}

fn most_frequent(sets: &[Vec<NodeId>]) -> &[NodeId] {
    let mut counts = BTreeMap::<_, usize>::new();
    sets.iter().for_each(|set| *counts.entry(set).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).expect("a block has slots").0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{balanced_cluster, node};
    use crate::moves::make_primary;

    fn rebalance(state: &ClusterState, sizes: &Sizes) -> Plan {
        join_ranges(state, sized::rebalance(state, state.replicas, sizes), sizes, false)
    }

    #[test]
    fn scattered_slots_are_joined_with_few_moves_and_a_second_plan_is_empty() {
        let sizes = Sizes { slots: vec![100; SlotId::COUNT.into()], nodes: BTreeMap::new() };
        for (nodes, step) in [(3, 97), (4, 61), (4, 3), (9, 13)] {
            let mut state = balanced_cluster(nodes);
            assert_eq!(rebalance(&state, &sizes).slots, 0);
            let mut sets = Sets::of(&state.slots);
            for (set, to) in sets.0.iter_mut().step_by(step).zip((1..=nodes).cycle()) {
                make_primary(&state, set, node(to));
            }
            state.slots = sets.to_map();
            let plan = rebalance(&state, &sizes);
            assert!(
                plan.slots as usize <= 3 * usize::from(SlotId::COUNT) / step,
                "{nodes} {step}: {}",
                plan.slots
            );
            state.slots = sets.with(&plan.targets).to_map();
            assert!(count_ranges(&sorted(Sets::of(&state.slots))) <= RANGES_PER_NODE * state.members.len());
            assert_eq!(rebalance(&state, &sizes).slots, 0);
        }
    }
}
