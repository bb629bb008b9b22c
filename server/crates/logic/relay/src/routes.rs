//! Finds the shard that serves a slot, by this node's map.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use carousel_cluster::SlotMask;
use carousel_cluster::config::ClusterState;
use carousel_protocol::{Database, NodeId, ShardId, SlotId};
use carousel_shard::distributed::Location;

/// A reason for [`not_served`].
pub const NO_ANSWER: &str = "its primary does not answer";

/// The error for a request that has not reached its slot.
pub fn not_served(slot: SlotId, why: &str) -> String {
    format!("CLUSTERDOWN Hash slot {slot} is not served: {why}")
}

/// A shard of some node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Target {
    /// `None` for this node.
    pub node: Option<NodeId>,
    /// Its number on that node.
    pub shard: ShardId,
}

/// One version of the map, in a form that is quick to look up.
pub struct Routes {
    /// Each primary with its number of shards, or why it cannot be called. The first stands for no primary.
    nodes: Vec<Result<(Option<NodeId>, u16), String>>,
    /// For each slot, an index into `nodes`.
    by_slot: Box<[u16]>,
    /// The same by target, from the first search on.
    by_target: OnceCell<BTreeMap<Target, SlotMask>>,
    /// One shard of each other member that can be called.
    pub others: Vec<Target>,
    /// The members that are missing there because this node does not reach them.
    pub unreachable: Vec<NodeId>,
    /// Every slot has a primary that can be called.
    pub are_complete: bool,
    /// The unsharded and mixed databases in the order of their numbers.
    pub unsharded: Vec<Database>,
    /// The state that they are from, if writes leave receipts.
    pub receipts_by: Option<Arc<ClusterState>>,
}

impl Routes {
    /// The routes of a node that is in no cluster.
    pub fn alone(shard_count: u16) -> Self {
        Self {
            nodes: vec![Ok((None, shard_count))],
            by_slot: vec![0; SlotId::COUNT.into()].into(),
            by_target: OnceCell::new(),
            others: Vec::new(),
            unreachable: Vec::new(),
            are_complete: true,
            unsharded: Vec::new(),
            receipts_by: None,
        }
    }

    /// The routes of a shard of the member `me`.
    pub fn new(
        state: &Arc<ClusterState>,
        (me, shard, shard_count): (NodeId, ShardId, u16),
        unreachable: &BTreeSet<NodeId>,
    ) -> Self {
        let has_receipts = state.members.len() > 1;
        let mut routes = Self {
            nodes: vec![Err("it has no primary".into())],
            unsharded: state.databases.not_sharded(),
            receipts_by: has_receipts.then(|| state.clone()),
            ..Self::alone(shard_count)
        };
        let mut indices = BTreeMap::new();
        for (&id, member) in &state.members {
            indices.insert(id, routes.nodes.len() as u16);
            let shards = member.spec.shards;
            if id == me {
                routes.nodes.push(Ok((None, shard_count)));
            } else if unreachable.contains(&id) {
                routes.unreachable.push(id);
                routes.nodes.push(Err("its primary is down".into()));
            } else {
                routes.others.push(Target { node: Some(id), shard: ShardId(shard.0 % shards) });
                routes.nodes.push(Ok((Some(id), shards)));
            }
        }
        for run in state.slots.runs().iter().filter(|run| !run.recovering) {
            routes.by_slot[run.first.index()..=run.last.index()]
                .fill(indices.get(&run.primary()).copied().unwrap_or(0));
        }
        routes.are_complete = routes.by_slot.iter().all(|index| routes.nodes[usize::from(*index)].is_ok());
        routes
    }

    /// See [`Location`].
    pub fn locate(&self, slot: SlotId) -> Location {
        let Ok(Target { node, shard }) = self.target(slot) else { return Location::default() };
        let number = u64::from(self.by_slot[slot.index()]) << 16 | u64::from(shard.0);
        Location { is_near: node.is_none(), shard: Some(number) }
    }

    /// The slots of each shard that can be called.
    pub fn slots_by_target(&self) -> &BTreeMap<Target, SlotMask> {
        self.by_target.get_or_init(|| {
            let mut all = BTreeMap::<_, SlotMask>::new();
            for (target, slot) in SlotId::all().filter_map(|slot| Some((self.target(slot).ok()?, slot))) {
                all.entry(target).or_default().insert(slot);
            }
            all
        })
    }

    /// All shards of the other members that can be called.
    pub fn remote_shards(&self) -> impl Iterator<Item = Target> {
        let remote = self.nodes.iter().flatten().filter(|(node, _)| node.is_some());
        remote
            .flat_map(|&(node, shards)| (0..shards).map(move |shard| Target { node, shard: ShardId(shard) }))
    }

    /// The slot's primary.
    ///
    /// # Errors
    /// Why nothing can be sent for this slot now: see [`not_served`].
    #[inline]
    pub fn target(&self, slot: SlotId) -> Result<Target, &str> {
        let &(node, shards) =
            self.nodes[usize::from(self.by_slot[slot.index()])].as_ref().map_err(String::as_str)?;
        Ok(Target { node, shard: ShardId::of_slot(slot, shards) })
    }
}
