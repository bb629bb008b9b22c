//! The parts of publish and subscribe that depend on the settings and on the cluster's map.

use carousel_protocol::{SlotId, key_slot};
use carousel_runtime::clock;
use carousel_settings::Settings;

use super::{MapView, NodeView};
use crate::clients::Client;
use crate::clients::pubsub::{
    Added, Chunk, Entry, Forward, MapVersion, Message, Outbox, PublicationId, Sending, Source, decode_batch,
};
use crate::limits;

/// The outboxes for all other nodes share `maxmemory` divided by this.
const OUTBOXES_PART_OF_MAXMEMORY: u64 = 16;

impl MapView {
    /// The other nodes that get a message of a client that does not relay. `None` for a shard channel of another primary.
    pub fn forward_of(&self, message: Message<'_>) -> Option<Forward<'_>> {
        if !message.is_sharded {
            return Some(Forward::ToAll);
        }
        match self.run_of(key_slot(message.channel)) {
            Some(run) if run.primary() == self.me => Some(Forward::To(&run.replicas)),
            None if !self.joined() && !self.has_left() => Some(Forward::Nowhere),
            _ => None,
        }
    }
}

impl NodeView {
    /// Delivers a message. Returns the number of subscriptions on this node that it matched.
    pub fn publish(&self, message: Message<'_>, forward: Forward<'_>) -> usize {
        let settings = self.settings();
        self.pubsub.publish(message, forward, subscriber_bytes_max(&settings), outboxes_bytes(&settings))
    }

    /// Delivers the messages of a request on this node only, unless it has had that `id`. Returns as [`Self::publish`].
    pub fn deliver<'a>(
        &self,
        id: Option<PublicationId>,
        messages: impl Iterator<Item = Message<'a>>,
    ) -> usize {
        // The lock also keeps a repeated request from being confirmed before the first one has been delivered.
        let mut duplicates = id.map(|id| (id, self.pubsub.duplicates.lock()));
        let is_new = duplicates.as_mut().is_none_or(|(id, known)| known.admit(*id, clock::now_ns()));
        messages.take_while(|_| is_new).map(|message| self.publish(message, Forward::Nowhere)).sum()
    }

    /// Adds the messages of a request to an outbox. Returns false if they are dropped.
    pub fn forward_request<'a>(
        &self,
        outbox: &Outbox,
        sending: Sending,
        messages: impl Iterator<Item = Message<'a>> + Clone,
    ) -> bool {
        self.pubsub.forward_request((outbox, outboxes_bytes(&self.settings())), sending, messages)
    }

    /// Takes another node's chunk, and delivers its batch if that is complete. Returns the subscriptions that each of its requests has
    /// matched, or `None` if the chunk is refused.
    pub fn receive(&self, source: Source, chunk: Chunk) -> Option<Vec<usize>> {
        match self.pubsub.assemble(source, chunk) {
            Added::Complete(batch) => {
                Some(decode_batch(&batch).filter_map(|entry| self.take_entry(entry)).collect())
            }
            Added::Accepted => Some(Vec::new()),
            Added::Refused => None,
        }
    }

    /// As [`Self::receive`], for a chunk whose messages may have arrived before. It is refused if that may have been before this process
    /// began, so its sender reports a loss.
    pub fn receive_again(&self, source: Source, chunk: Chunk, first_sent: MapVersion) -> Option<Vec<usize>> {
        let would_remember = self.pubsub.duplicates.lock().would_remember(first_sent);
        if would_remember { self.receive(source, chunk) } else { None }
    }

    /// Delivers an entry of another node's batch. Returns the subscriptions that it has matched, if it is a request.
    pub(crate) fn take_entry(&self, entry: Entry<'_>) -> Option<usize> {
        match entry {
            Entry::Message(message) => self.publish(message, Forward::Nowhere),
            Entry::Event(message) => self.publish(message, Forward::RemoteEvent),
            Entry::Request(id, messages) => {
                let message = |entry| if let Entry::Message(message) = entry { Some(message) } else { None };
                return Some(self.deliver(id, decode_batch(messages).filter_map(message)));
            }
        };
        None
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

fn outboxes_bytes(settings: &Settings) -> usize {
    match settings.maxmemory {
        0 => usize::MAX,
        bytes => (bytes / OUTBOXES_PART_OF_MAXMEMORY) as usize,
    }
}

fn subscriber_bytes_max(settings: &Settings) -> usize {
    match settings.client_output_buffer_limit.pubsub.hard_bytes {
        0 => limits::REPLY_BYTES_MAX,
        bytes => bytes as usize,
    }
}

impl MapView {
    /// Its version, as repeated messages carry it.
    pub fn version(&self) -> MapVersion {
        MapVersion(self.state.version)
    }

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
