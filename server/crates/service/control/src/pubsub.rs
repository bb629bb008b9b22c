//! Gives each member an outbox for published messages, and forwards those while the cluster has nodes of peer protocol 8 or older.
//!
//! For those, one task per member sends its chunks in calls between the control threads, one at a time. A failed call is repeated once.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use carousel_cluster::config::Feature;
use carousel_node::clients::pubsub::{Added, Assembly, Chunk, Outbox, decode_batch};
use carousel_node::{MapView, NodeView};
use carousel_protocol::NodeId;
use carousel_raft::ConfigGroup;
use parking_lot::Mutex;

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::subscriptions::{Exporter, is_needed};
use crate::tasks::spawn;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// An outbox stalls if its node has taken nothing for this long.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// How long messages are delivered before the control thread's other tasks run.
const DELIVERY_SLICE: Duration = Duration::from_millis(1);

/// Publishes a new map, and makes forwarding and shard channels follow it.
pub(super) fn publish_map(view: &Arc<NodeView>, group: &ConfigGroup, process: u64, map: MapView) {
    let others: BTreeSet<_> =
        map.state.members.keys().copied().filter(|node| map.joined() && *node != map.me).collect();
    // First the outboxes: a client that sees the new member may publish at once.
    let outboxes = view.pubsub.set_peers(&others);
    if map.registered {
        view.pubsub.note_registered(map.version());
    }
    let before = view.map().state.clone();
    let state = map.state.clone();
    view.map.publish(map);
    for (node, outbox) in outboxes {
        spawn(send_to_old_node(view.clone(), group.clone(), node, outbox));
    }
    // A node that has restarted needs all names. Checking every node after every map would be quadratic for the cluster.
    let has_begun = is_needed(&state) && !is_needed(&before);
    view.pubsub.check_exports(|node| {
        has_begun
            || before.members.get(&node) != state.members.get(&node)
            || before.health_of(node) != state.health_of(node)
    });
    for (node, progress) in view.pubsub.set_directory_peers(&others) {
        spawn(Exporter { view: view.clone(), group: group.clone(), process, node, progress }.run());
    }
    view.end_moved_subscriptions();
}

/// Ends once all nodes take messages on the links of their shards. A shard's thread then carries the outbox.
async fn send_to_old_node(view: Arc<NodeView>, group: ConfigGroup, node: NodeId, outbox: Arc<Outbox>) {
    let mut is_within_batch = false;
    while !outbox.is_closed() {
        if !is_within_batch && view.map().state.supports(Feature::MessagesOnLinks) {
            return view.pubsub.hand_over(node, outbox);
        }
        let Some(part) = outbox.next_part() else {
            outbox.changed().await;
            continue;
        };
        let request = NodeRequest::Publish(part.chunk.clone());
        let call = || ask(&group, node, &request, CALL_TIMEOUT);
        let mut calls = pin!(async { if let Ok(reply) = call().await { Ok(reply) } else { call().await } });
        let reply = match tokio::time::timeout(STALLED_AFTER, &mut calls).await {
            Ok(reply) => reply,
            Err(_) => {
                outbox.stall();
                calls.await
            }
        };
        view.pubsub.note_outcome(&outbox, &part, matches!(reply, Ok(NodeReply::Published(true))));
        is_within_batch = !part.chunk.is_last();
    }
}

/// Receives from all members.
#[derive(Default)]
pub(super) struct Receiver {
    /// The inner lock is held during delivery, so that a repeated call cannot overtake the first.
    senders: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Assembly>>>>,
}

impl Receiver {
    /// Takes a chunk, and delivers its batch if that is complete. Returns false if the chunk is refused.
    pub(super) async fn receive(&self, view: &NodeView, from: NodeId, chunk: Chunk) -> bool {
        let assembly = {
            let map = view.map();
            let mut senders = self.senders.lock();
            senders.retain(|node, _| map.member(*node).is_some());
            if map.member(from).is_none() {
                return false;
            }
            senders.entry(from).or_default().clone()
        };
        let mut assembly = assembly.lock().await;
        let batch = match assembly.add(chunk) {
            Added::Complete(batch) => batch,
            Added::Accepted => return true,
            Added::Refused => return false,
        };
        let mut slice_start = Instant::now();
        for entry in decode_batch(&batch) {
            view.take_entry(entry);
            if slice_start.elapsed() > DELIVERY_SLICE {
                tokio::task::yield_now().await;
                slice_start = Instant::now();
            }
        }
        true
    }
}
