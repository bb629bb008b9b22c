//! Plans that even out what the nodes have measured, instead of their numbers of slots. See decision 58.
//!
//! The planner repeatedly moves slots from the fullest node to the emptiest. It takes one slot if that does much of the work, and
//! otherwise runs of neighbours, so that the map stays small.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::balance::Measure;
use carousel_protocol::{NodeId, SlotId};

use crate::config::ClusterState;
use crate::moves::{Sets, make_primary};
use crate::placement::Plan;

/// Two nodes are even if the fuller has at most this many times the other's amount per weight.
const EVEN_RATIO: f64 = 1.04;
/// A node that stays above this many times the emptiest one has its largest slot named.
const UNEVEN_RATIO: f64 = 1.1;
/// A slot moves alone if it makes up at least this part of what should move between two nodes.
const ALONE_PART: f64 = 1.0 / 8.0;
/// Bounds the work. Each move improves the balance, so the planner ends far earlier.
const MOVES_MAX: usize = 2 * SlotId::COUNT as usize;

/// A plan, and what it achieves.
#[derive(Clone, PartialEq, Debug)]
pub struct Measured {
    /// The moves.
    pub plan: Plan,
    /// The replica set of every slot afterwards.
    pub sets: Vec<Vec<NodeId>>,
    /// Each member's amount before and after.
    pub amounts: BTreeMap<NodeId, [u64; 2]>,
    /// Slots that dominate whichever node has them, largest first.
    pub indivisible: Vec<SlotId>,
}

/// Among equal slots, replicas move before primaries, and neighbours together.
type Rank = (u64, bool, Reverse<SlotId>);

struct Node {
    weight: f64,
    amount: u64,
    /// The slots that make up its amount.
    slots: BTreeSet<Rank>,
}

impl Node {
    fn level(&self) -> f64 {
        self.amount as f64 / self.weight
    }
}

struct Planner<'a> {
    state: &'a ClusterState,
    by: Measure,
    values: &'a [u64],
    sets: Sets,
    /// The members that have a weight.
    nodes: BTreeMap<NodeId, Node>,
}

/// Evens out `values`, one per slot, in proportion to the weights. Memory counts on every copy, and load on the primary.
pub fn plan(state: &ClusterState, by: Measure, values: &[u64]) -> Measured {
    let weights =
        state.members.keys().map(|id| (*id, state.weight_of(*id))).filter(|(_, weight)| *weight > 0);
    let nodes =
        weights.map(|(id, weight)| (id, Node { weight: weight.into(), amount: 0, slots: BTreeSet::new() }));
    let mut planner = Planner { state, by, values, sets: Sets::of(&state.slots), nodes: nodes.collect() };
    SlotId::all().for_each(|slot| planner.count(slot, true));
    let before: Vec<_> = state.members.keys().map(|id| planner.amount_of(*id)).collect();
    planner.run();
    let amounts =
        state.members.keys().zip(before).map(|(id, before)| (*id, [before, planner.amount_of(*id)]));
    Measured {
        plan: planner.sets.plan_from(state),
        amounts: amounts.collect(),
        indivisible: planner.indivisible(),
        sets: planner.sets.0,
    }
}

impl Planner<'_> {
    /// The nodes on which a slot counts.
    fn bearers(&self, slot: SlotId) -> &[NodeId] {
        let set = &self.sets.0[slot.index()];
        if self.by == Measure::Load { &set[..1] } else { set }
    }

    fn amount_of(&self, node: NodeId) -> u64 {
        let borne = SlotId::all().filter(|slot| self.bearers(*slot).contains(&node));
        borne.map(|slot| self.values[slot.index()]).sum()
    }

    /// Adds a slot to the nodes on which it counts, or takes it away from them.
    fn count(&mut self, slot: SlotId, is_added: bool) {
        let value = self.values[slot.index()];
        for place in 0..self.bearers(slot).len() {
            let Some(node) = self.nodes.get_mut(&self.sets.0[slot.index()][place]) else { continue };
            let rank = (value, place > 0, Reverse(slot));
            if is_added {
                node.amount += value;
                node.slots.insert(rank);
            } else {
                node.amount -= value;
                node.slots.remove(&rank);
            }
        }
    }

    fn run(&mut self) {
        // Pairs without a move. They are tried again after the others, which may have changed that.
        let mut stuck = BTreeSet::new();
        let mut has_moved = false;
        let mut moves = 0;
        while moves < MOVES_MAX {
            match self.most_uneven(&stuck) {
                Some((from, to)) => match self.choose(from, to) {
                    Some(slot) => {
                        for slot in self.runs_instead_of(slot, from, to).unwrap_or_else(|| vec![slot]) {
                            self.shift(slot, from, to);
                        }
                        (has_moved, moves) = (true, moves + 1);
                    }
                    None => drop(stuck.insert((from, to))),
                },
                None if std::mem::take(&mut has_moved) => stuck.clear(),
                None => return,
            }
        }
    }

    fn most_uneven(&self, stuck: &BTreeSet<(NodeId, NodeId)>) -> Option<(NodeId, NodeId)> {
        let mut levels: Vec<_> = self.nodes.iter().map(|(id, node)| (*id, node.level())).collect();
        levels.sort_by(|a, b| a.1.total_cmp(&b.1));
        levels.iter().rev().find_map(|&(from, high)| {
            let emptier = levels.iter().take_while(|(_, low)| high > low * EVEN_RATIO);
            emptier.map(|(to, _)| (from, *to)).find(|pair| !stuck.contains(pair))
        })
    }

    /// Moving this much makes two nodes equal. Moving twice as much would be no better than now.
    fn ideal(&self, from: NodeId, to: NodeId) -> f64 {
        let giver = &self.nodes[&from];
        let taker = &self.nodes[&to];
        (giver.level() - taker.level()) * giver.weight * taker.weight / (giver.weight + taker.weight)
    }

    /// The runs of neighbours to move, if the `best` single slot would do too little. The largest runs come first.
    fn runs_instead_of(&self, best: SlotId, from: NodeId, to: NodeId) -> Option<Vec<SlotId>> {
        let ideal = self.ideal(from, to);
        let value = |slot: &SlotId| self.values[slot.index()];
        if value(&best) as f64 >= ALONE_PART * ideal {
            return None;
        }
        // What goes beyond the mean would have to move again.
        let sum = |of: fn(&Node) -> f64| self.nodes.values().map(of).sum::<f64>();
        let mean = sum(|node| node.amount as f64) / sum(|node| node.weight);
        let surplus = |node: &Node| node.amount as f64 - mean * node.weight;
        let mut left =
            surplus(&self.nodes[&from]).min(-surplus(&self.nodes[&to])).clamp(ideal / 2.0, ideal) as u64;

        let may_move = |slot: &SlotId| {
            value(slot) <= left && self.bearers(*slot).contains(&from) && self.may_shift(*slot, from, to)
        };
        let is_held = |slot: &SlotId| self.sets.0[slot.index()].contains(&to);
        let slots: Vec<_> = SlotId::all().filter(may_move).collect();
        let mut runs: Vec<_> =
            slots.chunk_by(|a, b| a.get() + 1 == b.get() && is_held(a) == is_held(b)).collect();
        runs.sort_by_cached_key(|run| Reverse((is_held(&run[0]), run.iter().map(value).sum::<u64>())));
        let trimmed = runs.into_iter().filter_map(|run| {
            let is_used = |slot| value(slot) > 0;
            Some(&run[run.iter().position(is_used)?..=run.iter().rposition(is_used)?])
        });
        let fits = |slot: &SlotId| left.checked_sub(value(slot)).map(|rest| left = rest).is_some();
        Some(Vec::from_iter(trimmed.flatten().copied().take_while(fits))).filter(|slots| !slots.is_empty())
    }

    fn choose(&self, from: NodeId, to: NodeId) -> Option<SlotId> {
        let giver = &self.nodes[&from];
        let ideal = self.ideal(from, to);
        let between = |least: u64, beyond: u64| {
            let first =
                |value| (value, false, Reverse(SlotId::new(SlotId::COUNT - 1).expect("the last slot")));
            let ranks = giver.slots.range(first(least)..first(beyond.max(least)));
            ranks
                .map(|&(value, _, Reverse(slot))| (value, slot))
                .filter(|(_, slot)| self.may_shift(*slot, from, to))
        };
        let beyond = ideal as u64 + 1;
        let nearest =
            between(1, beyond).next_back().into_iter().chain(between(beyond, (1.8 * ideal) as u64).next());
        let (value, slot) = nearest.min_by_key(|(value, _)| value.abs_diff(ideal as u64))?;
        // A slot of half the size is better if no data has to be copied for it.
        let is_held = |(_, slot): &(u64, SlotId)| self.sets.0[slot.index()].contains(&to);
        let held = (self.by == Measure::Load).then(|| between(value.div_ceil(2), value + 1).rfind(is_held));
        Some(held.flatten().map_or(slot, |(_, slot)| slot))
    }

    fn may_shift(&self, slot: SlotId, from: NodeId, to: NodeId) -> bool {
        let set = &self.sets.0[slot.index()];
        let in_zone_of =
            |node| set.iter().filter(|other| **other != from && self.state.share_zone(**other, node)).count();
        // A new primary replaces the copy in its own zone.
        self.by == Measure::Load || !set.contains(&to) && in_zone_of(to) <= in_zone_of(from)
    }

    fn shift(&mut self, slot: SlotId, from: NodeId, to: NodeId) {
        self.count(slot, false);
        let set = &mut self.sets.0[slot.index()];
        match self.by {
            Measure::Load => make_primary(self.state, set, to),
            Measure::Memory => set.iter_mut().filter(|node| **node == from).for_each(|node| *node = to),
        }
        self.count(slot, true);
    }

    fn indivisible(&self) -> Vec<SlotId> {
        let lowest = self.nodes.values().map(Node::level).fold(f64::INFINITY, f64::min);
        let mean = self.nodes.values().map(|node| node.amount).sum::<u64>() / self.nodes.len().max(1) as u64;
        let mut slots = BTreeSet::new();
        for node in self.nodes.values() {
            let Some(&(value, _, slot)) = node.slots.last().filter(|rank| rank.0 > 0) else { continue };
            // Otherwise it is not the size of the slots that keeps the node full.
            let is_cause = 2.0 * value as f64 >= (node.level() - lowest) * node.weight;
            if 2 * value >= mean || is_cause && node.amount > mean && node.level() > lowest * UNEVEN_RATIO {
                slots.insert((value, slot));
            }
        }
        slots.into_iter().rev().map(|(_, Reverse(slot))| slot).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{balanced_cluster, finish_plan, node, slot};
    use crate::config::{ConfigCommand, apply};

    fn values(value: impl Fn(SlotId) -> u64) -> Vec<u64> {
        SlotId::all().map(value).collect()
    }

    /// The fullest node over the emptiest, before and after.
    fn ratios(measured: &Measured) -> [f64; 2] {
        [0, 1].map(|at| {
            let amounts = || measured.amounts.values().map(|amounts| amounts[at]);
            amounts().max().unwrap() as f64 / amounts().min().unwrap() as f64
        })
    }

    #[test]
    fn skewed_sizes_end_even_and_a_second_plan_is_empty() {
        for nodes in [4, 6, 9] {
            let mut state = balanced_cluster(nodes);
            let is_big = |slot| state.slots.run_of(slot).unwrap().replicas.contains(&node(1));
            let sizes =
                values(|slot| (1000 + u64::from(slot.get()) * 7919 % 200) * if is_big(slot) { 9 } else { 1 });
            let measured = plan(&state, Measure::Memory, &sizes);
            let [before, after] = ratios(&measured);
            assert!(before > 1.3 && after <= EVEN_RATIO, "{nodes} nodes: {before} {after}");
            assert_eq!(measured.indivisible, []);
            let ranges = crate::compact::count_ranges(&crate::compact::sorted(Sets(measured.sets)));
            assert!(ranges <= 8 * state.members.len(), "{nodes} nodes: {ranges} ranges");
            let command =
                ConfigCommand::SetPlan { expected_version: state.version, targets: measured.plan.targets };
            apply(&mut state, &command);
            finish_plan(&mut state);
            assert_eq!(plan(&state, Measure::Memory, &sizes).plan.slots, 0);
        }
    }

    #[test]
    fn a_few_hot_slots_move_instead_of_many_cold_ones_and_without_copies() {
        let state = balanced_cluster(3);
        let hot: Vec<_> = state.slots_led_by(node(1)).take(6).collect();
        let measured =
            plan(&state, Measure::Load, &values(|slot| if hot.contains(&slot) { 10_000 } else { 1 }));
        assert_eq!((measured.plan.slots, measured.plan.copies), (4, 0));
        assert!(ratios(&measured)[1] <= EVEN_RATIO);
    }

    #[test]
    fn a_slot_that_outweighs_a_node_is_named_and_gets_that_node_to_itself() {
        let state = balanced_cluster(4);
        let measured = plan(&state, Measure::Load, &values(|at| if at == slot(5) { 16_000 } else { 1 }));
        assert_eq!(measured.indivisible, [slot(5)]);
        assert_eq!(measured.amounts[&state.primary_of(slot(5)).unwrap()], [20_095, 16_000]);
    }

    #[test]
    fn weights_and_zones_are_respected() {
        let mut state = balanced_cluster(6);
        for (member, zone) in state.members.values_mut().zip(["a", "b", "c"].iter().cycle()) {
            member.spec.zone = (*zone).into();
        }
        let targets = crate::moves::rebalance(&state, 3).targets;
        let command = ConfigCommand::SetPlan { expected_version: state.version, targets };
        apply(&mut state, &command);
        finish_plan(&mut state);
        state.weights.insert(node(1), 3 * state.weight_of(node(1)));
        let measured = plan(&state, Measure::Memory, &values(|_| 100));
        let [heavy, partner] = [1, 4].map(|n| measured.amounts[&node(n)][1] as f64);
        assert!((2.8..3.2).contains(&(heavy / partner)), "{heavy} {partner}");
        for set in &measured.sets {
            let zones: BTreeSet<_> = set.iter().map(|node| &state.members[node].spec.zone).collect();
            assert_eq!(zones.len(), 3);
        }
    }

    #[test]
    fn a_tiny_slot_is_not_named_even_if_it_is_all_that_a_node_has() {
        let sizes = values(|at| {
            [(slot(1), 100_000), (slot(9_000), 16)].iter().find(|one| one.0 == at).map_or(0, |one| one.1)
        });
        assert_eq!(plan(&balanced_cluster(6), Measure::Memory, &sizes).indivisible, [slot(1)]);
    }

    #[test]
    fn an_empty_cluster_needs_nothing() {
        let measured = plan(&balanced_cluster(4), Measure::Memory, &values(|_| 0));
        assert_eq!((measured.plan.slots, measured.indivisible), (0, vec![]));
    }
}
