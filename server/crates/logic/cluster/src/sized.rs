//! Plans that know the sizes of slots. See decision 64.
//!
//! The ring's planner counts slots, which evens out the many small ones. The few *big* ones, such as unsharded databases, are then placed
//! again by their bytes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{NodeId, SlotId, SlotRun};

use crate::config::ClusterState;
use crate::moves::{Sets, placement_members};
use crate::placement::{self, Plan};

/// A big slot has at least so many times the mean size...
const BIG_MEANS: u64 = 32;
/// ...and this many bytes.
const BIG_BYTES_MIN: u64 = 1 << 20;
/// How often small slots are moved to make up for the big ones in the counts.
const RECOUNTS_MAX: usize = 3;

/// A node's memory, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeMemory {
    /// What its keys and indexes take.
    pub used: u64,
    /// What they may take.
    pub limit: Option<u64>,
}

/// What the nodes have measured.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// By slot, the bytes of one copy with its part of the indexes.
    pub slots: Vec<u64>,
    /// The nodes that have answered.
    pub nodes: BTreeMap<NodeId, NodeMemory>,
}

impl Sizes {
    fn big_bytes(&self) -> u64 {
        (BIG_MEANS * self.slots.iter().sum::<u64>() / u64::from(SlotId::COUNT)).max(BIG_BYTES_MIN)
    }

    /// The most bytes that a plan adds to each node that it makes fuller. Small copies come and go side by side, but a big one may go last.
    pub fn growth(&self, state: &ClusterState, targets: &[SlotRun]) -> BTreeMap<NodeId, u64> {
        let mut growth = BTreeMap::<NodeId, i64>::new();
        let big_bytes = self.big_bytes();
        for (slot, before, after) in changes(state, targets) {
            let bytes = self.slots[slot.index()];
            for node in after.iter().filter(|node| !before.contains(node)) {
                *growth.entry(*node).or_default() += bytes as i64;
            }
            for node in before.iter().filter(|node| bytes < big_bytes && !after.contains(node)) {
                *growth.entry(*node).or_default() -= bytes as i64;
            }
        }
        growth.into_iter().filter(|(_, bytes)| *bytes > 0).map(|(node, bytes)| (node, bytes as u64)).collect()
    }

    /// The bytes of the copies that a plan makes on each node.
    pub(crate) fn arrivals(&self, state: &ClusterState, targets: &[SlotRun]) -> BTreeMap<NodeId, u64> {
        let mut arrivals = BTreeMap::new();
        for (slot, before, after) in changes(state, targets) {
            for node in after.iter().filter(|node| !before.contains(node)) {
                *arrivals.entry(*node).or_default() += self.slots[slot.index()];
            }
        }
        arrivals
    }

    /// The bytes of all copies that a plan makes.
    pub fn transferred(&self, state: &ClusterState, targets: &[SlotRun]) -> u64 {
        self.arrivals(state, targets).values().sum()
    }
}

/// The slots of a plan, each with its set before and after.
pub(crate) fn changes<'a>(
    state: &'a ClusterState,
    targets: &'a [SlotRun],
) -> impl Iterator<Item = (SlotId, &'a [NodeId], &'a [NodeId])> {
    targets.iter().flat_map(move |run| {
        run.slots()
            .filter_map(move |slot| Some((slot, &state.slots.run_of(slot)?.replicas[..], &run.replicas[..])))
    })
}

/// Gives every member its share, with `replicas` copies per slot.
pub fn rebalance(state: &ClusterState, replicas: u8, sizes: &Sizes) -> Plan {
    let mut after = state.clone();
    after.replicas = replicas;
    spread(&after, &crate::moves::rebalance(state, replicas).targets, &BTreeSet::new(), sizes)
}

/// Improves the `targets` of the ring's planner. `state` has the changed membership and the present map.
///
/// A big copy moves only if it must, or to a node that gains slots and stays emptier than the one that it leaves.
pub fn spread(state: &ClusterState, targets: &[SlotRun], down: &BTreeSet<NodeId>, sizes: &Sizes) -> Plan {
    let before = Sets::of(&state.slots);
    let mut sets = Sets::of(&state.slots).with(targets);
    let counted = sets.plan_from(state);
    let big_bytes = sizes.big_bytes();
    let mut big: Vec<_> = (0..sizes.slots.len()).filter(|slot| sizes.slots[*slot] >= big_bytes).collect();
    if big.is_empty() || targets.is_empty() {
        return counted;
    }
    big.sort_by_key(|slot| Reverse(sizes.slots[*slot]));
    let mut layout = Layout { state, loads: BTreeMap::new() };
    for share in
        counted.nodes.iter().filter(|share| state.weight_of(share.id) > 0 && !down.contains(&share.id))
    {
        let limit = sizes.nodes.get(&share.id).and_then(|node| node.limit).unwrap_or(u64::MAX);
        layout.loads.insert(
            share.id,
            Load {
                bytes: 0,
                limit,
                weight: state.weight_of(share.id).into(),
                gains: share.slots_after > share.slots_before,
            },
        );
    }
    let planned: Vec<_> = big.iter().map(|slot| sets.0[*slot].clone()).collect();
    for (&slot, planned) in big.iter().zip(&planned) {
        sets.0[slot].clone_from(&before.0[slot]);
        sets.0[slot].retain(|node| planned.contains(node) || layout.loads.contains_key(node));
    }
    sets.0.iter().zip(&sizes.slots).for_each(|(set, bytes)| layout.add(set, *bytes as i64));
    for (&slot, planned) in big.iter().zip(&planned) {
        layout.complete(&mut sets.0[slot], planned, sizes.slots[slot]);
    }
    let new_copies = big.iter().flat_map(|&slot| {
        let set = &sets.0[slot];
        let old = &before.0[slot];
        let places = (0..set.len()).filter(move |at| !old.contains(&set[*at]));
        places.map(move |at| NewCopy { slot, at, bytes: sizes.slots[slot] })
    });
    layout.even_out(&new_copies.collect::<Vec<_>>(), &mut sets);
    // While a staying node is down, only what is missing is rebuilt.
    let is_whole = down.is_subset(&state.leaving);
    // Each move lowers the sum of the squared levels, so this ends.
    while is_whole
        && big.iter().filter(|slot| layout.improve(&mut sets.0[**slot], sizes.slots[**slot])).count() > 0
    {
    }
    for (&slot, planned) in big.iter().zip(&planned) {
        let set = &mut sets.0[slot];
        let first = set
            .iter()
            .position(|node| *node == planned[0])
            .or_else(|| set.iter().position(|node| state.is_active(*node)));
        set[..=first.unwrap_or(0)].rotate_right(1);
    }
    for _ in 0..if is_whole { RECOUNTS_MAX } else { 0 } {
        let recounted =
            placement::plan(&sets.to_map(), &placement_members(state, down), state.replicas).targets;
        if recounted.is_empty() {
            break;
        }
        let kept: Vec<_> = big.iter().map(|slot| sets.0[*slot].clone()).collect();
        sets = sets.with(&recounted);
        for (&slot, kept) in big.iter().zip(kept) {
            if !sets.0[slot].iter().all(|node| kept.contains(node)) {
                sets.0[slot] = kept;
            }
        }
    }
    sets.plan_from(state)
}

#[derive(Clone, Copy)]
struct Load {
    bytes: u64,
    limit: u64,
    weight: f64,
    /// The plan gives it more slots than it has.
    gains: bool,
}

impl Load {
    /// Its bytes per weight, with so many more.
    fn level(&self, added: f64) -> u64 {
        ((self.bytes as f64 + added) / self.weight) as u64
    }
}

/// A copy of a big slot that the plan has to make. Choosing another node for it costs nothing.
#[derive(Clone, Copy)]
struct NewCopy {
    slot: usize,
    /// Its position in the slot's set.
    at: usize,
    bytes: u64,
}

/// A search for an augmenting path: a new copy goes to a node that passes one of its own on, until a node has room.
struct Search<'a> {
    copies: &'a [NewCopy],
    /// Every node on the path must end below this level.
    ceiling: u64,
    visited: BTreeSet<NodeId>,
    /// The slots on the path. None may occur twice, or its zones would be checked against an outdated set.
    path: Vec<usize>,
}

/// The nodes that may get copies.
struct Layout<'a> {
    state: &'a ClusterState,
    loads: BTreeMap<NodeId, Load>,
}

impl Layout<'_> {
    fn add(&mut self, nodes: &[NodeId], bytes: i64) {
        for node in nodes {
            self.loads.entry(*node).and_modify(|load| load.bytes = load.bytes.saturating_add_signed(bytes));
        }
    }

    fn in_zone_of(&self, node: NodeId, set: &[NodeId]) -> usize {
        set.iter().filter(|other| **other != node && self.state.share_zone(node, **other)).count()
    }

    /// Gives a set as many copies and zones as the planned one has.
    fn complete(&mut self, set: &mut Vec<NodeId>, planned: &[NodeId], bytes: u64) {
        self.add(set, -(bytes as i64));
        while set.len() > planned.len() {
            let rank = |at: &usize| {
                (self.in_zone_of(set[*at], set), self.loads.get(&set[*at]).map(|load| load.level(0.0)))
            };
            set.remove((0..set.len()).max_by_key(rank).expect("not empty"));
        }
        while set.len() < planned.len() {
            let others = self.loads.iter().filter(|(node, _)| !set.contains(node));
            let best = others.min_by_key(|(node, load)| {
                (
                    self.in_zone_of(**node, set),
                    !load.gains,
                    load.bytes + bytes > load.limit,
                    load.level(bytes as f64),
                )
            });
            let Some((node, _)) = best else { break };
            set.push(*node);
        }
        let crowding = |set: &[NodeId]| set.iter().map(|node| self.in_zone_of(*node, set)).sum::<usize>();
        if set.len() < planned.len() || crowding(set) > crowding(planned) {
            *set = planned.to_vec();
        }
        self.add(set, bytes as i64);
    }

    /// Whether the copy at position `at` may go to the node `to`.
    fn may_take(&self, to: NodeId, set: &[NodeId], at: usize) -> bool {
        let in_zone = || self.in_zone_of(to, set) - usize::from(self.state.share_zone(to, set[at]));
        self.loads[&to].gains && !set.contains(&to) && in_zone() <= self.in_zone_of(set[at], set)
    }

    fn reassign(&mut self, holder: &mut NodeId, to: NodeId, bytes: u64) {
        self.add(&[std::mem::replace(holder, to)], -(bytes as i64));
        self.add(&[to], bytes as i64);
    }

    /// Corrects the greedy choices of `complete`. Otherwise a node would take one copy too many and give up an old one, which needs
    /// room for both.
    fn even_out(&mut self, copies: &[NewCopy], sets: &mut Sets) {
        let mut relieve = |copy: &&NewCopy| {
            let from = sets.0[copy.slot][copy.at];
            let Some(load) = self.loads.get(&from) else { return false };
            let ceiling = load.level(-0.5 * copy.bytes as f64);
            self.redirect(
                **copy,
                sets,
                &mut Search { copies, ceiling, visited: [from].into(), path: Vec::new() },
            )
        };
        // Each path lowers one node, and raises none to that node's former level, so this ends.
        while copies.iter().filter(&mut relieve).count() > 0 {}
    }

    /// Gives a new copy to another node. Returns whether it has.
    fn redirect(&mut self, copy: NewCopy, sets: &mut Sets, search: &mut Search<'_>) -> bool {
        let takers: Vec<_> = self.loads.keys().copied().filter(|to| !search.visited.contains(to)).collect();
        search.path.push(copy.slot);
        let taker = takers.into_iter().find(|&to| {
            if !self.may_take(to, &sets.0[copy.slot], copy.at) || !search.visited.insert(to) {
                return false;
            }
            let load = self.loads[&to];
            let ceiling = search.ceiling;
            let copies = search.copies;
            let fits = |freed: u64| {
                load.bytes + copy.bytes - freed <= load.limit
                    && load.level(copy.bytes as f64 - freed as f64) < ceiling
            };
            fits(0)
                || copies.iter().any(|own| {
                    sets.0[own.slot][own.at] == to
                        && !search.path.contains(&own.slot)
                        && fits(own.bytes)
                        && self.redirect(*own, sets, search)
                })
        });
        search.path.pop();
        let Some(to) = taker else { return false };
        self.reassign(&mut sets.0[copy.slot][copy.at], to, copy.bytes);
        true
    }

    /// Moves one copy of a set from a full node to an empty one. Returns whether it has.
    fn improve(&mut self, set: &mut [NodeId], bytes: u64) -> bool {
        // More than half, so that a slot does not move for a small gain.
        let part = 0.75 * bytes as f64;
        let takers = self.loads.iter().filter(|(_, load)| load.bytes + bytes <= load.limit);
        let moves = takers.flat_map(|taker| (0..set.len()).map(move |at| (taker, at))).filter_map(
            |((&to, taker), at)| {
                let gain = self.loads.get(&set[at])?.level(-part).saturating_sub(taker.level(part));
                (gain > 0 && self.may_take(to, set, at)).then_some((gain, at, to))
            },
        );
        let Some((_, at, to)) = moves.max() else { return false };
        self.reassign(&mut set[at], to, bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{balanced_cluster, move_slots, node, spec};
    use crate::config::{MemberChange, apply};

    const BIG: u64 = 1 << 30;

    fn big_copies(state: &ClusterState, sizes: &Sizes) -> Vec<usize> {
        let big = || {
            SlotId::all()
                .filter(|slot| sizes.slots[slot.index()] == BIG)
                .map(|slot| state.slots.run_of(slot).unwrap())
        };
        state.members.keys().map(|node| big().filter(|run| run.replicas.contains(node)).count()).collect()
    }

    fn change(state: &mut ClusterState, change: &MemberChange, sizes: &Sizes) -> u64 {
        let counted = crate::moves::for_change(state, change, &BTreeSet::new()).unwrap();
        state.change_members(change).unwrap();
        let plan = spread(state, &counted.targets, &BTreeSet::new(), sizes);
        assert!(plan.targets.iter().all(|run| run.replicas.iter().collect::<BTreeSet<_>>().len() == 3));
        let moved = sizes.transferred(state, &plan.targets) / BIG;
        apply(state, &move_slots(state, &plan.targets));
        moved
    }

    #[test]
    fn a_drain_moves_no_other_big_copy_if_its_own_can_be_spread_evenly() {
        let mut sizes = Sizes { slots: vec![100; SlotId::COUNT.into()], nodes: BTreeMap::new() };
        sizes.slots[..4].fill(BIG);
        // Node 1 leaves. Each of the three nodes with two copies can take one, but only in one way.
        let shape = [[1, 4, 5], [1, 2, 5], [1, 2, 3], [3, 4, 5]];
        for (turn, order) in (0..4).flat_map(|turn| (0..4).map(move |order| (turn, order))) {
            let mut state = balanced_cluster(5);
            let name = |n: u8| node(if n == 1 { 1 } else { 2 + (n + turn) % 4 });
            let runs = SlotId::all().take(4).map(|slot| SlotRun {
                first: slot,
                last: slot,
                replicas: shape[slot.index() ^ order].map(name).into(),
                ..state.slots.runs()[0].clone()
            });
            let command = move_slots(&state, &runs.collect::<Vec<_>>());
            apply(&mut state, &command);
            assert_eq!(change(&mut state, &MemberChange::Remove(node(1)), &sizes), 3, "{turn} {order}");
            assert_eq!(big_copies(&state, &sizes).iter().max(), Some(&3));
        }
    }

    #[test]
    fn big_slots_are_spread_wherever_they_lie_and_then_stay() {
        for (first, step) in [(0, 1), (16_000, 16), (5, 1600), (5400, 17)] {
            let mut state = balanced_cluster(3);
            let mut sizes = Sizes { slots: vec![100; SlotId::COUNT.into()], nodes: BTreeMap::new() };
            (0..8).for_each(|n| sizes.slots[first + n * step] = BIG);
            assert_eq!(change(&mut state, &MemberChange::Add(spec(4, 1)), &sizes), 6);
            assert_eq!(big_copies(&state, &sizes), [6; 4]);
            assert_eq!(change(&mut state, &MemberChange::Add(spec(5, 1)), &sizes), 4);
            assert_eq!(big_copies(&state, &sizes), [5, 5, 5, 5, 4]);
            assert_eq!(rebalance(&state, 3, &sizes).targets, []);
            // Its five copies have few places to go, so evening out may take a sixth move.
            assert!(matches!(change(&mut state, &MemberChange::Remove(node(2)), &sizes), 5 | 6));
            assert_eq!(big_copies(&state, &sizes).iter().max(), Some(&6));
        }
    }
}
