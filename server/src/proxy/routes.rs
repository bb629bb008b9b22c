//! Finds the shard that serves a slot, by this node's map.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use carousel_cluster::SlotMask;
use carousel_node::MapView;
use carousel_protocol::{NodeId, ShardId, SlotId};
use carousel_shard::distributed::{Location, Undelivered};

use super::{Proxy, lost};
use crate::config::{ClusterState, Feature};

/// A shard of some node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Target {
    /// `None` for this node.
    pub(super) node: Option<NodeId>,
    pub(super) shard: ShardId,
}

/// One version of the map, in a form that is quick to look up.
pub(super) struct Routes {
    version: u64,
    /// Each primary with its number of shards, or why it cannot be called. The first stands for no primary.
    nodes: Vec<Result<(Option<NodeId>, u16), Undelivered>>,
    /// For each slot, an index into `nodes`.
    by_slot: Box<[u16]>,
    /// The same by target, from the first search on.
    by_target: OnceCell<BTreeMap<Target, SlotMask>>,
    /// One shard of each other member that can be called.
    pub(super) others: Vec<Target>,
    /// Every slot has a primary that can be called.
    pub(super) are_complete: bool,
    /// Whether one step may read several slots.
    reads_across: bool,
    /// The state that they are from, if writes leave receipts.
    pub(super) receipts_by: Option<Arc<ClusterState>>,
}

impl Routes {
    fn new(version: u64, map: &MapView, (shard, shard_count): (ShardId, u16)) -> Self {
        let by_slot = vec![0; SlotId::COUNT.into()].into();
        if !map.joined() {
            return Self {
                version,
                nodes: vec![Ok((None, shard_count))],
                by_slot,
                by_target: OnceCell::new(),
                others: Vec::new(),
                are_complete: true,
                reads_across: true,
                receipts_by: None,
            };
        }
        let has_receipts = map.state.members.len() > 1 && map.state.supports(Feature::Receipts);
        let receipts_by = has_receipts.then(|| map.state.clone());
        let mut routes = Self {
            version,
            nodes: vec![Err(lost("it has no primary", false))],
            by_slot,
            by_target: OnceCell::new(),
            others: Vec::new(),
            are_complete: false,
            reads_across: map.state.supports(Feature::ReadsAcross),
            receipts_by,
        };
        let mut indices = BTreeMap::new();
        for (&id, member) in &map.state.members {
            indices.insert(id, routes.nodes.len() as u16);
            routes.nodes.push(match map.state.require(Feature::Transactions) {
                _ if id == map.me => Ok((None, shard_count)),
                Err(error) => Err(lost(&error.to_string(), false)),
                Ok(()) if map.unreachable.contains(&id) => Err(lost("its primary is down", false)),
                Ok(()) => {
                    routes
                        .others
                        .push(Target { node: Some(id), shard: ShardId(shard.0 % member.spec.shards) });
                    Ok((Some(id), member.spec.shards))
                }
            });
        }
        for run in map.state.slots.runs().iter().filter(|run| !run.recovering) {
            routes.by_slot[run.first.index()..=run.last.index()]
                .fill(indices.get(&run.primary()).copied().unwrap_or(0));
        }
        routes.are_complete = routes.by_slot.iter().all(|index| routes.nodes[usize::from(*index)].is_ok());
        routes
    }

    /// See [`Location`].
    pub(super) fn locate(&self, slot: SlotId) -> Location {
        let Ok(Target { node, shard }) = self.target(slot) else { return Location::default() };
        let number = u64::from(self.by_slot[slot.index()]) << 16 | u64::from(shard.0);
        Location { is_near: node.is_none(), shard: self.reads_across.then_some(number) }
    }

    /// The slots of each shard that can be called.
    pub(super) fn slots_by_target(&self) -> &BTreeMap<Target, SlotMask> {
        self.by_target.get_or_init(|| {
            let mut all = BTreeMap::<_, SlotMask>::new();
            for (target, slot) in SlotId::all().filter_map(|slot| Some((self.target(slot).ok()?, slot))) {
                all.entry(target).or_default().insert(slot);
            }
            all
        })
    }

    /// All shards of the other members that can be called.
    pub(super) fn remote_shards(&self) -> impl Iterator<Item = Target> {
        let remote = self.nodes.iter().flatten().filter(|(node, _)| node.is_some());
        remote
            .flat_map(|&(node, shards)| (0..shards).map(move |shard| Target { node, shard: ShardId(shard) }))
    }

    /// Starts loading what [`Self::target`] will look at.
    #[inline]
    pub(super) fn prefetch(&self, slot: SlotId) {
        carousel_store::prefetch(&raw const self.by_slot[slot.index()]);
    }

    /// # Errors
    /// Nothing can be sent for this slot now.
    #[inline]
    pub(super) fn target(&self, slot: SlotId) -> Result<Target, &Undelivered> {
        let &(node, shards) = self.nodes[usize::from(self.by_slot[slot.index()])].as_ref()?;
        Ok(Target { node, shard: ShardId::of_slot(slot, shards) })
    }
}

impl Proxy {
    pub(super) fn routes(&self) -> Rc<Routes> {
        let (handle, mut routes) = (&self.handle, self.routes.borrow_mut());
        let version = handle.node.map.version();
        routes.take_if(|routes| routes.version != version);
        let new = || Rc::new(Routes::new(version, &handle.node.map(), (handle.id, handle.shard_count)));
        routes.get_or_insert_with(new).clone()
    }
}
