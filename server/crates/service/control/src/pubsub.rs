//! Gives each member an outbox for published messages, and a task that tells it of this node's subscribers.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_node::{MapView, NodeView};
use carousel_raft::ConfigGroup;

use crate::subscriptions::{Exporter, is_needed};
use crate::tasks::spawn;

/// Publishes a new map, and makes forwarding and shard channels follow it.
pub(super) fn publish_map(view: &Arc<NodeView>, group: &ConfigGroup, process: u64, map: MapView) {
    let others: BTreeSet<_> =
        map.state.members.keys().copied().filter(|node| map.joined() && *node != map.me).collect();
    // First the outboxes: a client that sees the new member may publish at once.
    view.pubsub.set_peers(&others);
    if map.registered {
        view.pubsub.note_registered(map.version());
    }
    let before = view.map().state.clone();
    let state = map.state.clone();
    view.map.publish(map);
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
