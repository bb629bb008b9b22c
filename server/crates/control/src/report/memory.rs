//! Finds the members whose memory is so full that writes get `OOM`.

use std::collections::BTreeMap;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_commands::Scope;
use carousel_node::{NodeView, ShardSender};
use carousel_protocol::NodeId;
use tokio::time::timeout;

use crate::node_rpc::{NodeReply, NodeRequest, NodeStats, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_millis(500);
/// Primaries refuse writes by an estimate of a replica's room, so the replica may stay just below its limit.
const FULL_PERCENT: u64 = 99;

/// Whether this node, which is full, has nothing left to evict.
pub(crate) async fn is_exhausted_here(view: &NodeView, shards: &[ShardSender]) -> bool {
    match view.settings().maxmemory_policy.scope_and_order().0 {
        Scope::Nothing => true,
        Scope::All => false,
        _ => {
            let asked = shards.iter().map(|shard| shard.ask(|core| core.memory.is_out_of_memory()));
            join_all(asked).await.contains(&Ok(true))
        }
    }
}

impl Control {
    /// A note that names those members, if there are any.
    pub(super) async fn out_of_memory_note(
        &self,
        state: &ClusterState,
        stats: &BTreeMap<NodeId, NodeStats>,
    ) -> Option<String> {
        let full = stats
            .iter()
            .filter(|(_, one)| one.bytes_max > 0 && 100 * one.bytes >= FULL_PERCENT * one.bytes_max);
        let asked: Vec<_> = full
            .map(|(&node, _)| async move {
                let reply =
                    timeout(TIMEOUT, ask(&self.group, node, &NodeRequest::OutOfMemory, TIMEOUT)).await;
                matches!(reply, Ok(Ok(NodeReply::OutOfMemory(true)))).then(|| state.address_of(node))
            })
            .collect();
        let addresses: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        (!addresses.is_empty()).then(|| {
            format!(
                "The memory of {} is at least {FULL_PERCENT} % full, and nothing can be evicted. At the limit, writes to slots with a copy \
                 there get OOM. Delete keys, raise maxmemory, or spread sharded databases over more nodes.",
                addresses.join(", ")
            )
        })
    }
}
