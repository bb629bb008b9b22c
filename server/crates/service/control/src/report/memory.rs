//! The notes on members whose memory is so full that writes get `OOM`, or soon will. A cache is meant to be full, and gets none.

use std::collections::BTreeMap;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_commands::Scope;
use carousel_node::{NodeView, ShardSender};
use carousel_protocol::NodeId;
use carousel_protocol::note::{Note, NoteCode};
use tokio::time::timeout;

use crate::catalog::databases::Usage;
use crate::node_rpc::{NodeReply, NodeRequest, NodeStats, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_millis(500);
/// Primaries refuse writes by an estimate of a replica's room, so the replica may stay just below its limit.
const FULL_PERCENT: u64 = 99;
/// `status` warns from this share of a node's memory on.
const WARNING_PERCENT: u64 = 80;
/// Sharding is advised only for a database that takes this share of the node's memory.
const LARGE_PERCENT: u64 = 10;

/// A member that is nearly full, and can evict nothing.
pub(super) struct FillingNode {
    node: NodeId,
    address: String,
    /// The share of `bytes_max` that is in use.
    percent: u64,
    bytes_max: u64,
}

/// Whether this node, which is nearly full, has nothing to evict. Under a policy that evicts, it knows that only at its limit.
pub(crate) async fn is_exhausted_here(view: &NodeView, shards: &[ShardSender]) -> bool {
    match view.settings().maxmemory_policy.scope_and_order().0 {
        Scope::Nothing => true,
        _ => {
            let asked = shards.iter().map(|shard| shard.ask(|core| core.memory.is_out_of_memory()));
            join_all(asked).await.contains(&Ok(true))
        }
    }
}

impl Control {
    /// The members that are nearly full, without those that evict keys.
    pub(super) async fn filling_nodes(&self, stats: &BTreeMap<NodeId, NodeStats>) -> Vec<FillingNode> {
        let asked = stats.iter().map(|(&node, stats)| async move {
            let percent = (100 * stats.bytes).checked_div(stats.bytes_max)?;
            if percent < WARNING_PERCENT {
                return None;
            }
            let is_exhausted = timeout(TIMEOUT, self.is_exhausted(node)).await == Ok(true);
            is_exhausted.then_some(FillingNode {
                node,
                address: self.address_of(node),
                percent,
                bytes_max: stats.bytes_max,
            })
        });
        join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }

    async fn is_exhausted(&self, node: NodeId) -> bool {
        if node == self.me {
            return is_exhausted_here(&self.view, &self.shards).await;
        }
        let reply = ask(&self.group, node, &NodeRequest::OutOfMemory, TIMEOUT).await;
        matches!(reply, Ok(NodeReply::OutOfMemory(true)))
    }
}

/// What `status` says of those nodes. `usage` has the sizes of the databases.
pub(super) fn notes(state: &ClusterState, filling: &[FillingNode], usage: &Usage) -> Vec<Note> {
    let full = out_of_memory_note(filling).map(|text| NoteCode::MemoryFull.saying(text));
    let growing = filling.iter().filter_map(|node| growth_note(state, node, usage));
    full.into_iter().chain(growing.map(|text| NoteCode::MemoryFilling.saying(text))).collect()
}

fn out_of_memory_note(filling: &[FillingNode]) -> Option<String> {
    let full = filling.iter().filter(|one| one.percent >= FULL_PERCENT);
    let addresses: Vec<_> = full.map(|one| one.address.as_str()).collect();
    (!addresses.is_empty()).then(|| {
        format!(
            "The memory of {} is at least {FULL_PERCENT} % full, and nothing can be evicted. At the limit, writes to keys with a copy \
             there get OOM. Reads and deletions still work.",
            addresses.join(", ")
        )
    })
}

/// A note for a node that has the home of some database, which more nodes would not relieve it of.
fn growth_note(state: &ClusterState, filling: &FillingNode, usage: &Usage) -> Option<String> {
    let is_here = |slot| state.slots.run_of(slot).is_some_and(|run| run.replicas.contains(&filling.node));
    let homes = state.databases.homes.iter().filter(|(_, slot)| is_here(**slot));
    let numbers: Vec<u16> = homes.map(|(number, _)| *number).collect();
    if numbers.is_empty() {
        return None;
    }
    let is_worth_sharding = |number: &&u16| {
        let is_spread =
            state.databases.rules.contains_key(number) || state.databases.split_of(**number).is_some();
        let bytes = usage.get(number).map_or(0, |usage| usage.bytes);
        !is_spread && 100 * bytes >= LARGE_PERCENT * filling.bytes_max
    };
    let large: Vec<_> = numbers.iter().filter(is_worth_sharding).map(u16::to_string).collect();
    let used = format!("{} has used {} % of its memory for data", filling.address, filling.percent);
    if large.is_empty() {
        // At the limit, the note on OOM gives the same advice.
        let note = format!("{used}. At the limit, writes get OOM.");
        return (filling.percent < FULL_PERCENT).then_some(note);
    }
    Some(format!(
        "{used}, and holds unsharded databases ({}). Such a database does not spread to more nodes by itself. \
         'database shard N --dry-run' says how to shard it.",
        large.join(", ")
    ))
}
