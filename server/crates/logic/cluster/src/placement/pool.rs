//! A set of nodes in which the next member after any node is quick to find.

use super::ring::NodeIndex;

/// One bit per node.
#[derive(Clone)]
pub(super) struct Pool(Vec<u64>);

impl Pool {
    /// The nodes below `count` that pass the test.
    pub(super) fn of(count: usize, test: impl Fn(NodeIndex) -> bool) -> Self {
        let mut words = vec![0; count.div_ceil(64)];
        for node in (0..count).filter(|&node| test(node as NodeIndex)) {
            words[node / 64] |= 1 << (node % 64);
        }
        Self(words)
    }

    /// A pool of the same size with one node in it.
    pub(super) fn only(&self, node: NodeIndex) -> Self {
        let mut words = vec![0; self.0.len()];
        words[usize::from(node) / 64] = 1 << (node % 64);
        Self(words)
    }

    pub(super) fn has(&self, node: NodeIndex) -> bool {
        self.0.get(usize::from(node) / 64).is_some_and(|word| word >> (node % 64) & 1 == 1)
    }

    pub(super) fn remove(&mut self, node: NodeIndex) {
        if let Some(word) = self.0.get_mut(usize::from(node) / 64) {
            *word &= !(1 << (node % 64));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(|&word| word == 0)
    }

    /// The first node from `start` on that is in both pools.
    pub(super) fn next_shared(&self, other: &Self, start: NodeIndex) -> Option<NodeIndex> {
        let mut mask = u64::MAX << (start % 64);
        for at in usize::from(start) / 64..self.0.len() {
            let word = self.0[at] & other.0[at] & mask;
            if word != 0 {
                return Some(at as NodeIndex * 64 + word.trailing_zeros() as NodeIndex);
            }
            mask = u64::MAX;
        }
        None
    }
}
