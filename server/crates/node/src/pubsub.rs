//! The parts of publish and subscribe that depend on the settings and on the cluster's map.

use carousel_protocol::SlotId;
use carousel_settings::Settings;

use super::{MapView, NodeView};
use crate::clients::Client;
use crate::clients::pubsub::{Forward, Message};
use crate::limits;

/// The outboxes for all other nodes share `maxmemory` divided by this.
const OUTBOXES_PART_OF_MAXMEMORY: u64 = 16;

impl NodeView {
    /// Delivers a message. Returns the number of subscriptions on this node that it matched.
    pub fn publish(&self, message: Message<'_>, forward: Forward<'_>) -> usize {
        let settings = self.settings();
        let outboxes_bytes = match settings.maxmemory {
            0 => usize::MAX,
            bytes => (bytes / OUTBOXES_PART_OF_MAXMEMORY) as usize,
        };
        self.pubsub.publish(message, forward, subscriber_bytes_max(&settings), outboxes_bytes)
    }

    /// Ends the subscriptions to shard channels whose slots this node no longer serves.
    pub fn end_moved_subscriptions(&self) {
        let is_served = {
            let map = self.map();
            move |slot, client: &Client| map.serves_channels(slot, client)
        };
        self.pubsub.end_shard_subscriptions(is_served, self.subscriber_bytes_max());
    }

    /// The most bytes that may wait for a subscriber.
    pub fn subscriber_bytes_max(&self) -> usize {
        subscriber_bytes_max(&self.settings())
    }
}

fn subscriber_bytes_max(settings: &Settings) -> usize {
    match settings.client_output_buffer_limit.pubsub.hard_bytes {
        0 => limits::REPLY_BYTES_MAX,
        bytes => bytes as usize,
    }
}

impl MapView {
    /// Whether `client` may subscribe here to the shard channels of `slot`. The primary serves all clients, and a
    /// replica serves those that have sent `READONLY`.
    pub fn serves_channels(&self, slot: SlotId, client: &Client) -> bool {
        match self.run_of(slot) {
            _ if client.relays() => true,
            Some(run) => {
                run.primary() == self.me || client.mode.is_readonly() && run.replicas.contains(&self.me)
            }
            None => !self.joined() && !self.has_left(),
        }
    }
}
