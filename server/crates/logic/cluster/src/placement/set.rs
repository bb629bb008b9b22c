//! A replica set as the planner handles it.

use super::ring::NodeIndex;
use crate::limits::REPLICAS_MAX;

/// Stands for a missing replica. It counts as a node with a quota of 0, so filling a gap is a move like any other.
pub(super) const VACANT: NodeIndex = NodeIndex::MAX;

/// A primary and the other replicas, whose order does not matter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Set {
    /// The primary, then the other replicas in ascending order. Unused places are [`VACANT`].
    nodes: [NodeIndex; REPLICAS_MAX],
    len: u8,
}

impl Set {
    /// A set of `len` places. The first node is the primary. Places without a node are gaps.
    pub(super) fn new(nodes: impl IntoIterator<Item = NodeIndex>, len: usize) -> Self {
        let mut set = Self { nodes: [VACANT; REPLICAS_MAX], len: len as u8 };
        set.nodes[..len].iter_mut().zip(nodes).for_each(|(place, node)| *place = node);
        set.nodes[1..len].sort_unstable();
        set
    }

    pub(super) fn primary(&self) -> NodeIndex {
        self.nodes[0]
    }

    /// All places, gaps included; the primary is first.
    pub(super) fn places(&self) -> &[NodeIndex] {
        &self.nodes[..self.len.into()]
    }

    /// The places other than the primary's, gaps included.
    pub(super) fn rest(&self) -> &[NodeIndex] {
        &self.places()[1..]
    }

    pub(super) fn members(&self) -> impl Iterator<Item = NodeIndex> + '_ {
        self.places().iter().copied().filter(|&node| node != VACANT)
    }

    pub(super) fn has(&self, node: NodeIndex) -> bool {
        node != VACANT && self.places().contains(&node)
    }

    /// The number of nodes that are in both sets.
    pub(super) fn shared_with(&self, other: &Self) -> usize {
        self.members().filter(|&node| other.has(node)).count()
    }

    /// With `to` in one place of `from`.
    pub(super) fn swapped(mut self, from: NodeIndex, to: NodeIndex) -> Self {
        let place = self.places().iter().position(|&node| node == from).expect("`from` is in the set");
        self.nodes[place] = to;
        self.nodes[1..self.len.into()].sort_unstable();
        self
    }

    /// With the member `to` as the primary, and the old primary as a replica.
    pub(super) fn led_by(self, to: NodeIndex) -> Self {
        let mut set = self.swapped(to, self.primary());
        set.nodes[0] = to;
        set
    }
}
