//! Messages that were dropped. A subscriber that may have missed one is disconnected, so that it knows.
//!
//! The sender notes each loss, and its control thread tells the other node. A loss has a time, because a client that has subscribed
//! later has missed nothing.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use carousel_commands::start_of_pattern;
use carousel_protocol::NodeId;
use carousel_runtime::clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{Kind, PubSub, Subscriber};

/// What the channels of keyspace events begin with.
const EVENT_PREFIX: &[u8] = b"__key";

/// What was dropped. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Missed {
    Events,
    Messages,
}

/// What one node has missed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loss {
    pub missed: Missed,
    /// The monotonic time of the last drop.
    pub at_ns: u64,
    /// Whether a third node knows it too, and tries to tell that node.
    pub is_passed_on: bool,
}

impl Loss {
    pub fn now(missed: Missed) -> Self {
        Self { missed, at_ns: clock::now_ns(), is_passed_on: false }
    }

    fn add(&mut self, other: Self) {
        self.missed = self.missed.max(other.missed);
        self.at_ns = self.at_ns.max(other.at_ns);
        self.is_passed_on &= other.is_passed_on;
    }
}

/// The losses that their nodes have not been told of.
#[derive(Default)]
pub(super) struct Losses {
    by_node: Mutex<BTreeMap<NodeId, Loss>>,
    added: Notify,
}

impl Subscriber {
    fn may_want(&self, missed: Missed) -> bool {
        let is_of_events = |channel: &[u8]| channel.starts_with(EVENT_PREFIX);
        let may_match_events = |pattern: &[u8]| {
            let start = start_of_pattern(pattern);
            is_of_events(start) || EVENT_PREFIX.starts_with(start)
        };
        missed == Missed::Messages
            || self.names[Kind::Channel as usize].iter().any(|channel| is_of_events(channel))
            || self.names[Kind::Pattern as usize].iter().any(|pattern| may_match_events(pattern))
    }
}

impl PubSub {
    /// So many messages will not reach another node.
    pub fn note_dropped(&self, node: NodeId, missed: Missed, count: usize) {
        self.dropped.fetch_add(count as u64, Ordering::Relaxed);
        self.add_loss(node, Loss::now(missed));
    }

    /// So many keyspace events will reach no node.
    pub fn note_dropped_events(&self, count: u64) {
        self.events_dropped.fetch_add(count, Ordering::Relaxed);
        let loss = Loss::now(Missed::Events);
        self.disconnect_after(loss);
        for (node, _) in self.state.read().outboxes.iter().filter(|(_, outbox)| outbox.is_listening()) {
            self.add_loss(*node, loss);
        }
    }

    /// Another node must be told of this loss.
    pub fn add_loss(&self, node: NodeId, loss: Loss) {
        self.losses.by_node.lock().entry(node).and_modify(|known| known.add(loss)).or_insert(loss);
        self.losses.added.notify_one();
    }

    /// Waits until there are losses to tell. The caller adds those again that it could not tell.
    pub async fn take_losses(&self) -> BTreeMap<NodeId, Loss> {
        loop {
            let losses = std::mem::take(&mut *self.losses.by_node.lock());
            if !losses.is_empty() {
                return losses;
            }
            self.losses.added.notified().await;
        }
    }

    /// Disconnects the subscribers that a loss of this node may concern. Returns their number.
    pub fn disconnect_after(&self, loss: Loss) -> usize {
        let state = self.state.read();
        let is_concerned = |subscriber: &&Subscriber| {
            subscriber.since_ns <= loss.at_ns
                && subscriber.may_want(loss.missed)
                && !subscriber.client.is_killed()
        };
        let concerned = Vec::from_iter(state.subscribers.values().filter(is_concerned));
        concerned.iter().for_each(|subscriber| subscriber.client.kill());
        self.disconnections.fetch_add(concerned.len() as u64, Ordering::Relaxed);
        concerned.len()
    }

    /// A node that listens, and cannot say so just now, must still get its events or learn of their loss.
    pub fn prolong_listening(&self, node: NodeId) {
        if let Some(outbox) = self.state.read().outboxes.get(&node).filter(|outbox| outbox.is_listening()) {
            outbox.listen();
        }
    }
}
