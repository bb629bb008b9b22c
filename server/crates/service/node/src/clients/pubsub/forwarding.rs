//! The outboxes of a node, and the batches that it is receiving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use carousel_protocol::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Added, Assembly, Chunk, Loss, MapVersion, Message, Missed, Outbox, Part, PubSub, Sending};

/// Names an outbox of another node: that of a thread, or the one that its threads share.
pub type Source = (NodeId, Option<ShardId>);

#[derive(Default)]
pub(super) struct Forwarding {
    /// Shared outboxes that wait for a sender.
    unattended: Mutex<Vec<(NodeId, Arc<Outbox>)>>,
    has_unattended: Notify,
    assemblies: Mutex<BTreeMap<Source, Assembly>>,
}

impl PubSub {
    /// Keeps one shared outbox for each of `nodes`, and closes the others. The new ones are left to the caller of [`Self::next_outbox`].
    pub fn set_peers(&self, nodes: &BTreeSet<NodeId>) {
        self.forwarding.assemblies.lock().retain(|(node, _), _| nodes.contains(node));
        let outboxes = &mut self.state.write().outboxes;
        outboxes.iter().filter(|(node, _)| !nodes.contains(node)).for_each(|(_, outbox)| outbox.close());
        outboxes.retain(|node, _| nodes.contains(node));
        let missing = nodes.iter().filter(|node| !outboxes.contains_key(node));
        let new: Vec<(NodeId, Arc<Outbox>)> = missing.map(|node| (*node, Arc::default())).collect();
        outboxes.extend(new.iter().cloned());
        self.forwarding.unattended.lock().extend(new);
        self.forwarding.has_unattended.notify_one();
    }

    /// The next shared outbox that needs a sender.
    pub async fn next_outbox(&self) -> (NodeId, Arc<Outbox>) {
        loop {
            if let Some(next) = self.forwarding.unattended.lock().pop() {
                return next;
            }
            self.forwarding.has_unattended.notified().await;
        }
    }

    /// An outbox for one thread. `None` if the node is no other member.
    pub fn new_outbox(&self, node: NodeId) -> Option<Arc<Outbox>> {
        self.state.read().outboxes.get(&node).map(|shared| shared.another())
    }

    /// Adds the messages of a request to an outbox, and returns whether it has. All outboxes share `outboxes_bytes`.
    pub(crate) fn forward_request<'a>(
        &self,
        (outbox, outboxes_bytes): (&Outbox, usize),
        sending: Sending,
        messages: impl Iterator<Item = Message<'a>> + Clone,
    ) -> bool {
        let share_bytes = outboxes_bytes / self.state.read().outboxes.len().max(1);
        outbox.add_request(sending, messages, share_bytes)
    }

    /// A chunk has been taken by its node, or is given up.
    pub fn note_outcome(&self, node: NodeId, outbox: &Outbox, part: &Part, is_taken: bool) {
        if is_taken {
            return outbox.note_answer();
        }
        self.dropped.fetch_add(part.messages as u64, Ordering::Relaxed);
        // Its messages were published before its first attempt, so later subscribers have missed nothing.
        let loss = Loss::now(Missed::Messages);
        self.add_loss(node, Loss { at_ns: part.first_ns.unwrap_or(loss.at_ns), ..loss });
        if outbox.is_warning_due() {
            tracing::warn!("published messages are dropped until they can be forwarded again");
        }
    }

    /// This version of the map names this process.
    pub fn note_registered(&self, version: MapVersion) {
        self.duplicates.lock().note_registered(version);
    }

    pub(crate) fn assemble(&self, source: Source, chunk: Chunk) -> Added {
        self.forwarding.assemblies.lock().entry(source).or_default().add(chunk)
    }
}
