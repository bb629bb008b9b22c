//! The order of the nodes that a map already has, and the places of those that come and go.
//!
//! No order is stored. Neighbours share the most slots, so a walk from each node to the one that shares most with it finds the order
//! again. In a scattered map, it finds one that needs few copies.

use std::collections::BTreeMap;

use super::board::Piece;
use super::nodes::Nodes;
use super::ring::{NodeIndex, Ring};

/// What becomes of the place of a node that leaves.
#[derive(Clone, Copy)]
pub(super) enum Gaps {
    /// The last node of its zone takes it. That node's copies all change, but no zone shifts against the others.
    Filled,
    /// A newcomer takes it, or else its neighbours close up.
    Closed,
}

pub(super) struct Neighbours<'a> {
    nodes: &'a Nodes,
    replicas: usize,
    /// For each node, the slots that it shares with others. Those that it leads count twice, which gives the walk its direction.
    shared: Vec<BTreeMap<NodeIndex, u32>>,
    /// The nodes that hold slots, by token.
    holders: Vec<NodeIndex>,
    /// The nodes that have a weight and no slots, by token.
    newcomers: Vec<NodeIndex>,
}

impl<'a> Neighbours<'a> {
    pub(super) fn new(nodes: &'a Nodes, present: &[Piece], replicas: usize) -> Self {
        let mut shared = vec![BTreeMap::new(); nodes.count()];
        for piece in present {
            for node in piece.set.members() {
                let slots = u32::from(piece.len) * (1 + u32::from(node == piece.set.primary()));
                piece
                    .set
                    .members()
                    .for_each(|other| *shared[usize::from(node)].entry(other).or_default() += slots);
            }
        }
        let ring = Ring::new(&nodes.ids);
        let (holders, mut newcomers): (Vec<_>, Vec<_>) =
            ring.order().iter().partition(|&&node| !shared[usize::from(node)].is_empty());
        newcomers.retain(|&node| nodes.has_weight(node));
        Self { nodes, replicas, shared, holders, newcomers }
    }

    pub(super) fn holders(&self) -> &[NodeIndex] {
        &self.holders
    }

    /// The nodes that have a weight and no slots, with their zones taking turns.
    pub(super) fn newcomers(&self) -> Vec<NodeIndex> {
        let mut order = Vec::new();
        self.append_newcomers(&mut order);
        order
    }

    /// The nodes with a weight, beginning at the holder `start`. Newcomers are last, side by side, so that they part the fewest
    /// neighbours.
    pub(super) fn order(&self, start: Option<NodeIndex>, gaps: Gaps) -> Vec<NodeIndex> {
        let mut order = self.walk(start);
        self.append_newcomers(&mut order);
        let mut at = 0;
        while let Some(&node) = order.get(at) {
            if self.nodes.has_weight(node) {
                at += 1;
            } else if let Some(heir) = self.heir(&order, at, gaps) {
                order[at] = order.remove(heir);
            } else {
                order.remove(at);
            }
        }
        order
    }

    fn walk(&self, start: Option<NodeIndex>) -> Vec<NodeIndex> {
        let mut order = Vec::new();
        let mut is_placed = vec![false; self.nodes.count()];
        let mut next = start;
        while let Some(node) = next {
            order.push(node);
            is_placed[usize::from(node)] = true;
            let is_open = |node: &NodeIndex| !is_placed[usize::from(*node)];
            let mut scores = BTreeMap::<NodeIndex, u32>::new();
            for &earlier in order.iter().rev().take(self.replicas - 1) {
                for (&other, slots) in
                    self.shared[usize::from(earlier)].iter().filter(|(other, _)| is_open(other))
                {
                    *scores.entry(other).or_default() += slots;
                }
            }
            let closest = scores.into_iter().max_by_key(|(_, score)| *score).map(|(node, _)| node);
            next = closest.or_else(|| self.holders.iter().copied().find(is_open));
        }
        order
    }

    /// Zones take turns, each as often as its share of the newcomers says. Among equals, the one that has waited longest is next.
    fn append_newcomers(&self, order: &mut Vec<NodeIndex>) {
        let zone = |node: NodeIndex| self.nodes.zone_of(node);
        let mut sizes = vec![0_u64; self.nodes.zone_count];
        self.newcomers.iter().for_each(|&node| sizes[zone(node)] += 1);
        let mut last_turns = vec![None; self.nodes.zone_count];
        order.iter().enumerate().for_each(|(at, &node)| last_turns[zone(node)] = Some(at));
        let mut ranks = vec![0_u64; self.nodes.zone_count];
        let mut newcomers = self.newcomers.clone();
        // Node `rank` of `size` in its zone lies at (rank + 1/2) / size of the way.
        newcomers.sort_by_cached_key(|&node| {
            let rank = &mut ranks[zone(node)];
            *rank += 1;
            let way = ((2 * *rank - 1) << 32) / sizes[zone(node)];
            (way, last_turns[zone(node)], (sizes[zone(node)] > 1).then(|| zone(node)))
        });
        order.extend(newcomers);
    }

    /// The position of the node that takes the place of the one at `at`, which leaves.
    fn heir(&self, order: &[NodeIndex], at: usize, gaps: Gaps) -> Option<usize> {
        let later = || (at + 1..order.len()).rev().filter(|&later| self.nodes.has_weight(order[later]));
        let is_mate = |later: &usize| self.nodes.zone_of(order[*later]) == self.nodes.zone_of(order[at]);
        let is_new = |later: &usize| self.shared[usize::from(order[*later])].is_empty();
        match gaps {
            Gaps::Filled if at > 0 => later().find(is_mate),
            Gaps::Filled => None,
            Gaps::Closed => later().find(is_new),
        }
    }
}
