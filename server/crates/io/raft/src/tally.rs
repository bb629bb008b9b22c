//! Which sets of voters are a quorum, for elections and for heartbeat rounds.
//!
//! A majority proves something only if its voters remember what they promised and stored. So a majority must consist of voters
//! whose files are intact. Otherwise every voter must agree, which cannot leave out the one that knows better. This lets a
//! cluster start whose directories were all moved or restored.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::NodeId;
use serde::{Deserialize, Serialize};

/// How far a voter's memory can be trusted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum Standing {
    /// It has lost its log and gives no vote. Its agreement says only that it knows no better.
    Lost,
    /// Its log may have gone backwards.
    Doubtful,
    /// Nothing suggests that it has forgotten anything.
    Intact,
}

/// The voters that have agreed so far.
pub(super) struct Tally {
    /// One set of voters, or two during a change.
    configs: Vec<BTreeSet<NodeId>>,
    agreed: BTreeMap<NodeId, Standing>,
}

impl Tally {
    pub(super) fn new(configs: &[BTreeSet<NodeId>]) -> Self {
        Self { configs: configs.to_vec(), agreed: BTreeMap::new() }
    }

    /// Notes that a node agrees. A learner's agreement has no effect.
    pub(super) fn add(&mut self, node: NodeId, standing: Standing) {
        self.agreed.insert(node, standing);
    }

    pub(super) fn is_quorum(&self) -> bool {
        let is_unanimous = self.configs.iter().flatten().all(|voter| self.agreed.contains_key(voter));
        self.is_intact_majority() || (is_unanimous && self.is_majority(Standing::Doubtful))
    }

    pub(super) fn is_intact_majority(&self) -> bool {
        self.is_majority(Standing::Intact)
    }

    fn is_majority(&self, least: Standing) -> bool {
        let counts = |voter: &&NodeId| self.agreed.get(voter).is_some_and(|standing| *standing >= least);
        let has_majority =
            |voters: &BTreeSet<NodeId>| 2 * voters.iter().filter(counts).count() > voters.len();
        !self.configs.is_empty() && self.configs.iter().all(has_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::Standing::{Doubtful, Intact, Lost};
    use super::*;

    fn is_quorum(configs: &[&[u8]], agreed: &[(u8, Standing)]) -> bool {
        let ids = |voters: &&[u8]| voters.iter().map(|n| NodeId([*n; 20])).collect();
        let mut tally = Tally::new(&configs.iter().map(ids).collect::<Vec<_>>());
        agreed.iter().for_each(|(n, standing)| tally.add(NodeId([*n; 20]), *standing));
        tally.is_quorum()
    }

    #[test]
    fn a_majority_counts_only_intact_voters() {
        assert!(is_quorum(&[&[1, 2, 3]], &[(1, Intact), (3, Intact)]));
        assert!(!is_quorum(&[&[1, 2, 3]], &[(1, Intact), (3, Doubtful)]));
        assert!(!is_quorum(&[&[1, 2, 3]], &[(1, Intact), (3, Lost)]));
        assert!(!is_quorum(&[&[1, 2, 3]], &[(1, Intact), (4, Intact)]));
        assert!(!is_quorum(&[], &[(1, Intact)]));
    }

    #[test]
    fn all_voters_are_a_quorum_unless_most_have_lost_their_log() {
        assert!(is_quorum(&[&[1]], &[(1, Doubtful)]));
        assert!(is_quorum(&[&[1, 2, 3]], &[(1, Doubtful), (2, Doubtful), (3, Lost)]));
        assert!(!is_quorum(&[&[1, 2, 3]], &[(1, Intact), (2, Lost), (3, Lost)]));
    }

    #[test]
    fn a_joint_configuration_needs_a_majority_of_each_half() {
        let joint: &[&[u8]] = &[&[1, 2, 3], &[1, 2, 3, 4, 5]];
        assert!(!is_quorum(joint, &[(1, Intact), (2, Intact)]));
        assert!(!is_quorum(joint, &[(1, Intact), (4, Intact), (5, Intact)]));
        assert!(is_quorum(joint, &[(1, Intact), (2, Intact), (5, Intact)]));
    }
}
