//! The short forms of a [`Renewal`]. The last release sends them when it can, and also understands the whole one.

use std::collections::BTreeSet;

use carousel_cluster::controller::{Acks, Condition, Fault, Renewal};
use carousel_protocol::{Incarnation, NodeId, ShardId};
use serde::{Deserialize, Serialize};

/// A [`Renewal`] without its condition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BareRenewal {
    node: NodeId,
    incarnation: Incarnation,
    failed_shards: Vec<ShardId>,
}

/// A [`Condition`] without its acknowledgements.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct BareCondition {
    fault: Option<Fault>,
    unreachable: BTreeSet<NodeId>,
    lacks_writes: bool,
    is_behind: bool,
}

impl BareRenewal {
    pub(crate) fn with(self, condition: BareCondition) -> Renewal {
        let Self { node, incarnation, failed_shards } = self;
        let BareCondition { fault, unreachable, lacks_writes, is_behind } = condition;
        let condition = Condition { fault, unreachable, lacks_writes, is_behind, acks: Acks::default() };
        Renewal { node, incarnation, failed_shards, condition }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_renewal_has_the_bytes_of_the_three_parts_that_the_last_release_reads() {
        let bare = BareRenewal {
            node: NodeId([1; 20]),
            incarnation: Incarnation(2),
            failed_shards: vec![ShardId(3)],
        };
        let condition = BareCondition {
            fault: Some(Fault::DiskStalled),
            unreachable: [NodeId([4; 20])].into(),
            lacks_writes: true,
            is_behind: false,
        };
        let acks = Acks { stalled: [NodeId([5; 20])].into(), is_slow: true };
        let parts = postcard::to_stdvec(&(&bare, &condition, &acks)).unwrap();

        let mut whole = bare.with(condition);
        whole.condition.acks = acks;
        assert_eq!(postcard::to_stdvec(&whole).unwrap(), parts);
    }
}
