//! Plans that leave the choice of primaries to the operator, for Redis' cluster tools.
//!
//! The ring's planner balances primaries and copies together. `redis-cli --cluster` chooses the primaries itself, so these
//! plans place only the other copies.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{NodeId, SlotId};

use crate::config::ClusterState;
use crate::moves::{Sets, make_primary};
use crate::placement::Plan;

/// Neighbouring slots get their copies together, up to this many, so that the map keeps few runs.
const BLOCK_SLOTS: usize = 64;
/// Each pass improves the balance. The first ones do nearly all of it.
const PASSES_MAX: usize = 8;

/// The slots that a node gets when it joins with a `claim` from `CLUSTER ADDSLOTS`.
///
/// `kept` is the claim of the member that it meets, and `led` are that member's primary slots in order. A lone node shows
/// itself as the owner of all slots, which makes `redis-cli` send each node the right number of slots, but always from slot
/// 0 on. So a claim that overlaps `kept` stands for as many of the member's other slots. `None` if it has too few.
pub fn allot(
    claim: &BTreeSet<SlotId>,
    kept: &BTreeSet<SlotId>,
    led: impl Iterator<Item = SlotId>,
) -> Option<Vec<SlotId>> {
    if claim.is_disjoint(kept) {
        return Some(claim.iter().copied().collect());
    }
    let spare: Vec<_> = led.filter(|slot| !kept.contains(slot)).take(claim.len()).collect();
    (spare.len() == claim.len()).then_some(spare)
}

/// Makes `node` the primary of `slots`, then spreads the other copies of all slots over the members by weight and zone.
pub fn assign(state: &ClusterState, slots: &[SlotId], node: NodeId) -> Plan {
    let mut sets = Sets::of(&state.slots);
    slots.iter().for_each(|slot| make_primary(state, &mut sets.0[slot.index()], node));
    let mut layout = Layout::new(state, &sets);
    layout.fill(|_| state.replicas.into());
    for _ in 0..PASSES_MAX {
        if !layout.improve() {
            break;
        }
    }
    layout.plan()
}

/// Moves the copies of a leaving node that is the primary of no slot. Nothing else changes. `None` if a slot would be left
/// with fewer copies.
pub fn vacate(state: &ClusterState, node: NodeId) -> Option<Plan> {
    assert!(state.leaving.contains(&node), "it must not get a copy again");
    let mut layout = Layout::new(state, &Sets::of(&state.slots));
    let sizes: Vec<_> = layout.blocks.iter().map(|block| block.set.len()).collect();
    for block in &mut layout.blocks {
        assert_ne!(block.set[0], node, "primaries do not move");
        block.set.retain(|other| *other != node);
    }
    layout.fill(|index| sizes[index]);
    layout.blocks.iter().map(|block| block.set.len()).eq(sizes).then(|| layout.plan())
}

/// Gives `replica` a copy of every slot that `primary` leads. In a full set it replaces the copy in its own zone, or else
/// that of the fullest node. Nodes without primary slots are replaced last, because they are such replicas themselves.
pub fn replicate(state: &ClusterState, primary: NodeId, replica: NodeId) -> Plan {
    let mut layout = Layout::new(state, &Sets::of(&state.slots));
    let primaries: BTreeSet<_> = state.slots.runs().iter().map(|run| run.primary()).collect();
    for index in 0..layout.blocks.len() {
        let set = &layout.blocks[index].set;
        if set[0] != primary || set.contains(&replica) {
            continue;
        }
        let rank = |place: &usize| {
            let node = set[*place];
            (state.share_zone(node, replica), primaries.contains(&node), layout.fullness(node, 0))
        };
        if set.len() >= state.replicas.into() {
            let Some(place) = (1..set.len()).max_by_key(rank) else { continue };
            layout.take(index, place);
        }
        layout.put(index, 1, replica);
    }
    layout.plan()
}

/// Neighbouring slots with one replica set.
struct Block {
    slots: usize,
    set: Vec<NodeId>,
}

/// All slots in order, and the number of copies on each node.
struct Layout<'a> {
    state: &'a ClusterState,
    blocks: Vec<Block>,
    copies: BTreeMap<NodeId, usize>,
}

impl<'a> Layout<'a> {
    fn new(state: &'a ClusterState, sets: &Sets) -> Self {
        let alike = sets.0.chunks(BLOCK_SLOTS).flat_map(|chunk| chunk.chunk_by(|a, b| a == b));
        let blocks: Vec<_> = alike.map(|same| Block { slots: same.len(), set: same[0].clone() }).collect();
        let mut copies = BTreeMap::new();
        for block in &blocks {
            block.set.iter().for_each(|node| *copies.entry(*node).or_default() += block.slots);
        }
        Self { state, blocks, copies }
    }

    /// Adds copies until each block has the size that `wanted` gives for its index, or no node is left.
    fn fill(&mut self, wanted: impl Fn(usize) -> usize) {
        for index in 0..self.blocks.len() {
            while self.blocks[index].set.len() < wanted(index)
                && let Some(node) = self.best_for(index, None)
            {
                self.put(index, self.blocks[index].set.len(), node);
            }
        }
    }

    /// Moves each replica to a better node, if there is one. Returns whether any has moved.
    fn improve(&mut self) -> bool {
        let mut has_moved = false;
        for index in 0..self.blocks.len() {
            for place in 1..self.blocks[index].set.len() {
                let old = self.take(index, place);
                let new = self.best_for(index, Some(old)).unwrap_or(old);
                self.put(index, place, new);
                has_moved |= new != old;
            }
        }
        has_moved
    }

    /// The node for another copy of a block: in a new zone if possible, and the emptiest. `present` wins a tie.
    fn best_for(&self, index: usize, present: Option<NodeId>) -> Option<NodeId> {
        let Block { slots, set } = &self.blocks[index];
        let members = self.state.members.keys().copied();
        members.filter(|node| self.state.weight_of(*node) > 0 && !set.contains(node)).min_by_key(|&node| {
            let in_zone = set.iter().filter(|other| self.state.share_zone(node, **other)).count();
            (in_zone, self.fullness(node, *slots), Some(node) != present)
        })
    }

    /// A node's copies per weight, with half of `added` more. Moves by this measure lower the sum of the squared loads.
    fn fullness(&self, node: NodeId, added: usize) -> u64 {
        let doubled = 2 * self.copies.get(&node).copied().unwrap_or(0) + added;
        ((doubled as u64) << 32) / u64::from(self.state.weight_of(node).max(1))
    }

    fn take(&mut self, index: usize, place: usize) -> NodeId {
        let node = self.blocks[index].set.remove(place);
        *self.copies.entry(node).or_default() -= self.blocks[index].slots;
        node
    }

    fn put(&mut self, index: usize, place: usize, node: NodeId) {
        self.blocks[index].set.insert(place, node);
        *self.copies.entry(node).or_default() += self.blocks[index].slots;
    }

    fn plan(&self) -> Plan {
        let sets = self.blocks.iter().flat_map(|block| std::iter::repeat_n(block.set.clone(), block.slots));
        Sets(sets.collect()).plan_from(self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{balanced_cluster, move_slots, node, range, spec};
    use crate::config::{ConfigCommand, MemberChange, MemberSpec, apply};
    use crate::moves;

    fn carry_out(state: &mut ClusterState, plan: &Plan) {
        let command = move_slots(state, &plan.targets);
        apply(state, &command);
    }

    fn primaries(state: &ClusterState) -> Vec<NodeId> {
        SlotId::all().map(|slot| state.slots.run_of(slot).unwrap().primary()).collect()
    }

    fn copies_on(state: &ClusterState, n: u8) -> usize {
        state.slots.runs().iter().filter(|run| run.replicas.contains(&node(n))).map(|run| run.len()).sum()
    }

    /// As `redis-cli --cluster create` forms it: node 1 has all slots, and one node after the other takes its range.
    fn formed(zones: &[&str]) -> ClusterState {
        let mut state = balanced_cluster(1);
        state.members.get_mut(&node(1)).unwrap().spec.zone = zones[0].into();
        let share = SlotId::COUNT / zones.len() as u16;
        for (n, zone) in (1..).zip(zones).skip(1) {
            apply(&mut state, &ConfigCommand::AddMember(MemberSpec { zone: (*zone).into(), ..spec(n, 1) }));
            let slots: Vec<_> = range(u16::from(n - 1) * share, u16::from(n) * share - 1).slots().collect();
            let plan = assign(&state, &slots, node(n));
            carry_out(&mut state, &plan);
        }
        state
    }

    #[test]
    fn an_overlapping_claim_counts_slots_and_another_names_them() {
        let set = |first, last| range(first, last).slots().collect::<BTreeSet<_>>();
        let allotted = |claim| allot(&claim, &set(0, 9), range(0, 9).slots().chain(range(20, 29).slots()));
        assert_eq!(allotted(set(0, 4)), Some(range(20, 24).slots().collect()));
        assert_eq!(allotted(set(100, 104)), Some(range(100, 104).slots().collect()));
        assert_eq!(allotted(set(0, 10)), None);
    }

    #[test]
    fn a_formed_cluster_has_the_chosen_primaries_and_even_copies() {
        let state = formed(&[""; 8]);
        let expected: Vec<_> = (1..=8).flat_map(|n| [node(n); 2048]).collect();
        assert_eq!(primaries(&state), expected);
        assert!(state.slots.runs().iter().all(|run| run.replicas.len() == 3));
        for n in 1..=8 {
            assert!(copies_on(&state, n).abs_diff(3 * 2048) <= 2 * BLOCK_SLOTS, "{}", copies_on(&state, n));
        }
    }

    #[test]
    fn copies_go_to_distinct_zones_whatever_the_order_of_joining() {
        let state = formed(&["a", "a", "a", "b", "b", "c"]);
        for run in state.slots.runs() {
            let zones: BTreeSet<_> = run.replicas.iter().map(|node| &state.members[node].spec.zone).collect();
            assert_eq!(zones.len(), 3, "{run:?}");
        }
    }

    #[test]
    fn vacating_moves_only_the_copies_of_that_node_and_never_loses_one() {
        for (nodes, has_room) in [(5, true), (3, false)] {
            let mut state = balanced_cluster(nodes);
            let led: Vec<_> = state.slots_led_by(node(1)).collect();
            let plan = moves::migrate(&state, &crate::config::SlotRange::covering(led), node(2));
            carry_out(&mut state, &plan);
            state.change_members(&MemberChange::Remove(node(1))).unwrap();
            let before = primaries(&state);
            let held = copies_on(&state, 1);
            let plan = vacate(&state, node(1));
            assert_eq!(plan.is_some(), has_room);
            let Some(plan) = plan else { continue };
            assert!(held > 0 && plan.copies as usize == held);
            carry_out(&mut state, &plan);
            assert!(state.removed.contains(&node(1)) && primaries(&state) == before);
            assert!(state.slots.runs().iter().all(|run| run.replicas.len() == 3));
        }
    }

    #[test]
    fn a_replica_gets_all_slots_of_its_primary_and_displaces_no_other_replica() {
        let mut state = formed(&[""; 4]);
        let before = primaries(&state);
        for n in [5, 6] {
            apply(&mut state, &ConfigCommand::AddMember(spec(n, 1)));
            let plan = replicate(&state, node(2), node(n));
            carry_out(&mut state, &plan);
        }
        assert_eq!(primaries(&state), before);
        assert_eq!([copies_on(&state, 5), copies_on(&state, 6)], [4096; 2]);
        assert!(state.slots.runs().iter().all(|run| run.replicas.len() == 3));
    }

    #[test]
    fn a_repair_keeps_the_primaries_that_an_operator_has_chosen() {
        let mut state = balanced_cluster(5);
        let plan = moves::migrate(&state, &[range(0, SlotId::COUNT - 1)], node(2));
        carry_out(&mut state, &plan);
        let dead = BTreeSet::from([node(1)]);
        let plan = moves::for_change(&state, &MemberChange::Repair(dead.clone()), &dead).unwrap();
        assert!(plan.copies > 0);
        carry_out(&mut state, &plan);
        assert!(primaries(&state).iter().all(|primary| *primary == node(2)) && copies_on(&state, 1) == 0);
        assert!(state.slots.runs().iter().all(|run| run.replicas.len() == 3));
    }
}
