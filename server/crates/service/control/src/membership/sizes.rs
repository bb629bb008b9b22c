//! Measures slots and nodes for a plan, and refuses a plan that does not fit. See decision 64.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, MemberChange};
use carousel_cluster::copysets::Room;
use carousel_cluster::placement::Plan;
use carousel_cluster::sized::{self, NodeMemory, Sizes};
use carousel_node::ShardSender;
use carousel_protocol::{NodeId, SlotId};
use carousel_shard::transfer::target::{headroom, tolerance};

use crate::node_rpc::{NodeReply, NodeRequest, NodeStats, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Why a plan is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Misfit {
    #[error("{address} would need about {} MiB, and its maxmemory leaves {} MiB for copies: raise it, at least for the time of the move, or give the node fewer slots", needed.div_ceil(1 << 20), room >> 20)]
    TooSmall { address: String, needed: u64, room: u64 },
    #[error("{address} did not report its memory in time: repeat this")]
    Silent { address: String },
    #[error(
        "{address} has no room for the next copy of a regrouping: raise its maxmemory, at least for the time of the move"
    )]
    NoRoomToRegroup { address: String },
}

/// The nodes that a plan may fill completely.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fill {
    Nobody,
    /// A node that replaces another.
    Heir(NodeId),
    /// All, because they only exchange copies.
    All,
}

/// What a cluster holds.
pub(crate) struct Measurement {
    pub(crate) sizes: Sizes,
    /// The mean number of keys in a byte.
    pub(crate) keys_per_byte: f64,
}

impl Measurement {
    /// A slot that none of its nodes has reported in `footprints` gets the mean size.
    pub(crate) fn new(
        state: &ClusterState,
        stats: &BTreeMap<NodeId, NodeStats>,
        footprints: &BTreeMap<NodeId, Vec<(SlotId, u64)>>,
    ) -> Self {
        let runs = state.slots.runs();
        let copies: usize = runs
            .iter()
            .map(|run| run.len() * run.replicas.iter().filter(|node| stats.contains_key(node)).count())
            .sum();
        let holders = stats.iter().filter(|(node, _)| runs.iter().any(|run| run.replicas.contains(node)));
        let (keys, bytes) =
            holders.fold((0, 0), |(keys, bytes), (_, stats)| (keys + stats.keys, bytes + stats.bytes));
        let mut slots = vec![0; SlotId::COUNT.into()];
        for run in runs.iter().filter(|run| !run.replicas.iter().any(|node| footprints.contains_key(node))) {
            slots[run.first.index()..=run.last.index()].fill(bytes / copies.max(1) as u64);
        }
        for (slot, bytes) in footprints.values().flatten() {
            if let Some(most) = slots.get_mut(slot.index()) {
                *most = (*most).max(*bytes);
            }
        }
        let held_by = |run: &carousel_protocol::SlotRun| {
            slots[run.first.index()..=run.last.index()].iter().sum::<u64>()
                * run.replicas.iter().filter(|node| stats.contains_key(node)).count() as u64
        };
        let keys_per_byte = keys as f64 / runs.iter().map(held_by).sum::<u64>().max(1) as f64;
        let memory = |stats: &NodeStats| NodeMemory {
            used: stats.bytes,
            limit: Some(stats.bytes_max).filter(|bytes| *bytes > 0),
        };
        Self {
            sizes: Sizes { slots, nodes: stats.iter().map(|(node, stats)| (*node, memory(stats))).collect() },
            keys_per_byte,
        }
    }

    /// The largest part of its limit that any node uses.
    fn fullest(&self) -> Option<f64> {
        self.sizes
            .nodes
            .values()
            .filter_map(|node| Some(node.used as f64 / node.limit? as f64))
            .reduce(f64::max)
    }

    /// How full a plan may make a node with this limit. It keeps some headroom, unless it is no fuller than another one is now.
    fn level_max(&self, limit: u64, may_fill: bool) -> u64 {
        let usual = limit - headroom(limit as usize) as u64;
        let beyond = tolerance(limit as usize) as u64;
        let like_others = (limit as f64 * self.fullest().unwrap_or(0.0)) as u64;
        match may_fill {
            true => (like_others.max(limit) + beyond / 2).min(limit + beyond),
            false => like_others.clamp(usual, limit),
        }
    }

    /// What each node can gain up to that level.
    pub(crate) fn room(&self) -> Room {
        let room = |(node, memory): (&NodeId, &NodeMemory)| {
            Some((*node, self.level_max(memory.limit?, false).saturating_sub(memory.used)))
        };
        self.sizes.nodes.iter().filter_map(room).collect()
    }

    /// The same for a step of a regrouping. A full node gets half of what it may exceed its limit by, because it loses as much.
    pub(crate) fn room_for_a_step(&self) -> Room {
        let mut room = self.room();
        for (node, bytes) in &mut room {
            let limit = self.sizes.nodes[node].limit.unwrap_or(0);
            *bytes = (*bytes).max(tolerance(limit as usize) as u64 / 2);
        }
        room
    }

    /// Checks that each node has room for what a plan gives it. Returns a note for each that will be full.
    pub(crate) fn check_fit(
        &self,
        state: &ClusterState,
        plan: &Plan,
        fill: Fill,
    ) -> Result<Vec<String>, Misfit> {
        let nodes = &self.sizes.nodes;
        let mut notes = Vec::new();
        for (node, added) in self.sizes.growth(state, &plan.targets) {
            let address = state.address_of(node);
            let (needed, limit) = match nodes.get(&node) {
                Some(&NodeMemory { used, limit: Some(limit) }) => (used + added, limit),
                None if self.fullest().is_some() => return Err(Misfit::Silent { address }),
                _ => continue,
            };
            let room = self.level_max(limit, fill == Fill::All || fill == Fill::Heir(node));
            if needed > room {
                return Err(Misfit::TooSmall { address, needed, room });
            }
            if needed > limit - headroom(limit as usize) as u64 {
                notes.push(format!("{address} will be nearly full: about {} of {} MiB. At its limit, primaries evict keys for it, or refuse writes under noeviction", needed >> 20, limit >> 20));
            }
        }
        Ok(notes)
    }
}

pub(crate) async fn footprints_here(shards: &[ShardSender]) -> Vec<(SlotId, u64)> {
    join_all(shards.iter().map(|shard| shard.ask(|core| core.tables.footprints())))
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

impl Control {
    /// Asks the members of `state` that are up.
    pub(crate) async fn measure(&self, state: &ClusterState) -> Measurement {
        let down = self.group.unreachable().borrow().clone();
        let ask_all = |request: NodeRequest| {
            join_all(state.members.keys().filter(|node| !down.contains(node)).map(move |&node| {
                let request = request.clone();
                async move {
                    // A call to this node itself has no timeout of its own.
                    (node, tokio::time::timeout(TIMEOUT, ask(&self.group, node, &request, TIMEOUT)).await)
                }
            }))
        };
        let mut replies = ask_all(NodeRequest::Stats).await;
        replies.extend(ask_all(NodeRequest::Footprints).await);
        let mut stats = BTreeMap::new();
        let mut footprints = BTreeMap::new();
        for (node, reply) in replies {
            match reply {
                Ok(Ok(NodeReply::Stats(reply))) => drop(stats.insert(node, reply)),
                Ok(Ok(NodeReply::Footprints(reply))) => drop(footprints.insert(node, reply)),
                _ => {}
            }
        }
        Measurement::new(state, &stats, &footprints)
    }

    /// Places the big slots of a repair that the controller has planned, and checks that it fits. Other commands stay as they are.
    pub(crate) async fn size_repair(&self, mut command: ConfigCommand) -> Result<ConfigCommand, Misfit> {
        if let ConfigCommand::ChangeMembers { change: MemberChange::Repair(dead), replaces, targets } =
            &mut command
        {
            let state = self.group.state().borrow().clone();
            let measurement = self.measure(&state).await;
            let down: BTreeSet<_> = dead.union(&self.group.unreachable().borrow()).copied().collect();
            let plan = sized::spread(&state, targets, &down, &measurement.sizes);
            match (measurement.check_fit(&state, &plan, Fill::Nobody), *replaces) {
                (Ok(notes), _) => notes.iter().for_each(|note| tracing::warn!("{note}")),
                (Err(misfit), Some(id)) => {
                    return Ok(ConfigCommand::CancelPlan {
                        id,
                        reason: format!("it waits for a dead node, and in a repair {misfit}"),
                    });
                }
                (Err(misfit), None) => return Err(misfit),
            }
            *targets = plan.targets;
        }
        Ok(command)
    }
}
