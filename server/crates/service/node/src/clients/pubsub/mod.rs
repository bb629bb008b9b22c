//! Publish and subscribe: who is subscribed to what on this node, and the delivery of messages.
//!
//! A publisher encodes its message once and copies it into the push queue of each subscriber, on its own thread and
//! under a read lock. Subscriptions change under the write lock, so no message is queued for a subscription that has
//! ended. In a cluster the message is also added to an outbox for each other node that may have subscribers.

mod batch;
mod directory;
mod duplicates;
mod forwarding;
mod losses;
mod outbox;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use batch::{Added, Assembly, Chunk, Entry, decode_batch};
use carousel_commands::{Case, glob_match};
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{NodeId, ShardId, SlotId, key_slot};
use carousel_runtime::clock;
pub use directory::{Progress, Update};
pub use duplicates::{Duplicates, MapVersion, PublicationId};
pub use forwarding::Source;
pub use losses::{Loss, Missed};
pub use outbox::{Outbox, Part, Sending};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use super::Client;
use crate::limits;

thread_local! {
    /// The message that this thread is delivering.
    static ENCODED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    /// See [`forwarded_by_thread`].
    static FORWARDED: Cell<u64> = const { Cell::new(0) };
}

/// Grows whenever this thread forwards a client's message. By it a connection notices that its requests have published,
/// also from a script or a transaction.
#[inline]
pub fn forwarded_by_thread() -> u64 {
    FORWARDED.get()
}

/// The three kinds of subscription. Each has its own set of names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Kind {
    Channel,
    Pattern,
    ShardChannel,
}

/// A published message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    /// Whether it comes from `SPUBLISH`.
    pub is_sharded: bool,
    pub channel: &'a [u8],
    pub payload: &'a [u8],
}

/// The other nodes that get a message.
#[derive(Clone, Copy)]
pub enum Forward<'a> {
    Nowhere,
    /// It is a keyspace event of this shard. It goes to the nodes that listen, and not to clients on other shards' ports.
    EventOf(ShardId),
    /// None. It is another node's keyspace event, and only for clients on the proxy port.
    RemoteEvent,
    ToAll,
    /// These, and the nodes that listen.
    To(&'a [NodeId]),
}

/// The subscriptions of a node.
#[derive(Default)]
pub struct PubSub {
    state: RwLock<State>,
    forwarding: forwarding::Forwarding,
    losses: losses::Losses,
    pub(crate) duplicates: Mutex<Duplicates>,
    /// Subscribers that were disconnected at their hard output limit.
    pub overflows: AtomicU64,
    /// Messages that could not be forwarded, counted once per node that missed them.
    pub dropped: AtomicU64,
    /// Keyspace events that were dropped because too many waited for their commit.
    pub events_dropped: AtomicU64,
    /// Subscribers that were disconnected because they may have missed a message.
    pub disconnections: AtomicU64,
}

type SubscribersByName = HashMap<Box<[u8]>, Vec<Arc<Client>>>;

#[derive(Default)]
struct State {
    /// By kind and name, the subscribers in the order of their ids.
    names: [SubscribersByName; 3],
    /// By client id. Each has at least one subscription.
    subscribers: BTreeMap<u64, Subscriber>,
    outboxes: BTreeMap<NodeId, Arc<Outbox>>,
    directory: directory::Directory,
}

struct Subscriber {
    client: Arc<Client>,
    /// The monotonic time of its first subscription.
    since_ns: u64,
    /// By kind.
    names: [BTreeSet<Box<[u8]>>; 3],
}

/// Ends all subscriptions of a client when it is dropped.
pub struct SubscriberHandle {
    pubsub: Arc<PubSub>,
    client: Arc<Client>,
    /// The client has subscribed or unsubscribed since its connection last cleared this.
    pub has_changed: AtomicBool,
}

impl PubSub {
    /// The handle by which a client subscribes.
    pub fn join(self: &Arc<Self>, client: Arc<Client>) -> SubscriberHandle {
        SubscriberHandle { pubsub: self.clone(), client, has_changed: AtomicBool::new(false) }
    }

    /// Delivers a message and forwards it. Returns the number of subscriptions on this node that it matched.
    ///
    /// A subscriber for which more than `bytes_max` would wait is disconnected. The outboxes share `outboxes_bytes`.
    pub fn publish(
        &self,
        message: Message<'_>,
        forward: Forward<'_>,
        bytes_max: usize,
        outboxes_bytes: usize,
    ) -> usize {
        let state = self.state.read();
        for (node, outbox) in &state.outboxes {
            let is_wanted = match forward {
                Forward::Nowhere | Forward::RemoteEvent => break,
                Forward::EventOf(_) => outbox.is_listening(),
                Forward::ToAll => true,
                Forward::To(nodes) => nodes.contains(node) || outbox.is_listening(),
            };
            let is_event = matches!(forward, Forward::EventOf(_));
            FORWARDED.set(FORWARDED.get() + u64::from(is_wanted && !is_event));
            if is_wanted && !outbox.add(message, is_event, outboxes_bytes / state.outboxes.len()) {
                self.note_dropped(*node, if is_event { Missed::Events } else { Missed::Messages }, 1);
                if outbox.is_warning_due() {
                    tracing::warn!(
                        "dropping messages for node {node}: they are published faster than it takes them"
                    );
                }
            }
        }
        let Message { is_sharded, channel, payload } = message;
        let (kind, word): (_, &[u8]) =
            if is_sharded { (Kind::ShardChannel, b"smessage") } else { (Kind::Channel, b"message") };
        let mut count = 0;
        if let Some(clients) = state.names[kind as usize].get(channel) {
            count += self.deliver(clients, forward, &[word, channel, payload], bytes_max);
        }
        if !is_sharded {
            for (pattern, clients) in &state.names[Kind::Pattern as usize] {
                if glob_match(pattern, channel, Case::Sensitive) {
                    count +=
                        self.deliver(clients, forward, &[b"pmessage", pattern, channel, payload], bytes_max);
                }
            }
        }
        count
    }

    /// Whether publishers should wait until another node has taken its messages.
    pub fn is_congested(&self) -> bool {
        self.state.read().outboxes.values().any(|outbox| outbox.is_congested())
    }

    fn deliver(
        &self,
        clients: &[Arc<Client>],
        forward: Forward<'_>,
        parts: &[&[u8]],
        bytes_max: usize,
    ) -> usize {
        let is_for = |client: &&Arc<Client>| match forward {
            Forward::EventOf(shard) => client.sees_shard(shard),
            Forward::RemoteEvent => client.relays(),
            _ => true,
        };
        ENCODED.with_borrow_mut(|encoded| {
            let mut out = ReplyWriter::new(encoded, Version::Resp2);
            out.array(parts.len());
            parts.iter().for_each(|part| out.bulk(part));
            clients.iter().filter(is_for).for_each(|client| self.push(client, encoded, bytes_max));
            encoded.clear();
            encoded.shrink_to(limits::CONNECTION_BUFFER_BYTES_KEPT);
        });
        clients.len()
    }

    fn push(&self, client: &Client, encoded: &[u8], bytes_max: usize) {
        if client.push(encoded, bytes_max).is_err() {
            self.overflows.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The names of one kind that have subscribers and match `pattern`, sorted. With `only_shard`, only the clients of that
    /// shard's thread count.
    pub fn names(&self, kind: Kind, pattern: Option<&[u8]>, only_shard: Option<ShardId>) -> Vec<Box<[u8]>> {
        let matches = |name: &[u8]| pattern.is_none_or(|pattern| glob_match(pattern, name, Case::Sensitive));
        let counts = |client: &Arc<Client>| only_shard.is_none_or(|shard| client.shard == shard);
        let mut names: Vec<_> = self.state.read().names[kind as usize]
            .iter()
            .filter(|(name, clients)| matches(name) && clients.iter().any(counts))
            .map(|(name, _)| name.clone())
            .collect();
        names.sort_unstable();
        names
    }

    /// How many names of one kind have subscribers.
    pub fn name_count(&self, kind: Kind) -> usize {
        self.state.read().names[kind as usize].len()
    }

    /// How many clients are subscribed to one name. `only_shard` is as in [`Self::names`].
    pub fn subscriber_count(&self, kind: Kind, name: &[u8], only_shard: Option<ShardId>) -> usize {
        self.state.read().names[kind as usize].get(name).map_or(0, |clients| match only_shard {
            None => clients.len(),
            Some(shard) => clients.iter().filter(|client| client.shard == shard).count(),
        })
    }

    /// How many clients have any subscription.
    pub fn client_count(&self) -> usize {
        self.state.read().subscribers.len()
    }

    pub fn has_relaying_subscribers(&self) -> bool {
        self.state.read().subscribers.values().any(|subscriber| subscriber.client.relays())
    }

    /// For the next few seconds a node *listens*: it gets all keyspace events and shard messages, for its proxy port.
    pub fn forward_events_to(&self, node: NodeId) {
        if let Some(outbox) = self.state.read().outboxes.get(&node) {
            outbox.listen();
        }
    }

    /// The subscribers whose connections a shard serves.
    pub fn clients_of(&self, shard: ShardId) -> Vec<Arc<Client>> {
        let state = self.state.read();
        let clients = state.subscribers.values().map(|subscriber| &subscriber.client);
        clients.filter(|client| client.shard == shard && !client.is_killed()).cloned().collect()
    }

    /// Ends the subscriptions to shard channels for which `is_served` is false, and sends `sunsubscribe` for each.
    pub(crate) fn end_shard_subscriptions(
        &self,
        is_served: impl Fn(SlotId, &Client) -> bool,
        bytes_max: usize,
    ) {
        let mut state = self.state.write();
        let mut ended = Vec::new();
        for (channel, clients) in &state.names[Kind::ShardChannel as usize] {
            let slot = key_slot(channel);
            let unserved = clients.iter().filter(|client| !is_served(slot, client));
            ended.extend(unserved.map(|client| (channel.clone(), client.clone())));
        }
        for (channel, client) in ended {
            state.remove(&client, Kind::ShardChannel, &channel);
            let mut encoded = Vec::new();
            let mut out = ReplyWriter::new(&mut encoded, Version::Resp2);
            confirm(&mut out, "sunsubscribe", Some(&channel), Kind::ShardChannel, &client);
            self.push(&client, &encoded, bytes_max);
        }
    }

    /// Disconnects the subscribers that have a subscription which `is_denied`. It gets the name, and whether that is a
    /// pattern. `only` limits this to one client.
    pub(crate) fn close_subscribers(
        &self,
        only: Option<u64>,
        is_denied: impl Fn(&Client, &[u8], bool) -> bool,
    ) {
        let state = self.state.read();
        for (_, Subscriber { client, names, .. }) in
            state.subscribers.range(only.map_or(0..=u64::MAX, |id| id..=id))
        {
            let has_denied =
                |kind| names[kind as usize].iter().any(|name| is_denied(client, name, kind == Kind::Pattern));
            if [Kind::Channel, Kind::Pattern, Kind::ShardChannel].into_iter().any(has_denied) {
                client.kill();
            }
        }
    }
}

impl State {
    fn add(&mut self, client: &Arc<Client>, kind: Kind, name: &[u8]) {
        let new =
            || Subscriber { client: client.clone(), since_ns: clock::now_ns(), names: Default::default() };
        let subscriber = self.subscribers.entry(client.id).or_insert_with(new);
        if !subscriber.names[kind as usize].insert(name.into()) {
            return;
        }
        subscriber.publish_count(kind);
        let clients = self.names[kind as usize].entry(name.into()).or_default();
        clients.insert(clients.partition_point(|other| other.id < client.id), client.clone());
        self.note_change(kind, name);
    }

    fn remove(&mut self, client: &Client, kind: Kind, name: &[u8]) {
        let Some(subscriber) = self.subscribers.get_mut(&client.id) else { return };
        if !subscriber.names[kind as usize].remove(name) {
            return;
        }
        subscriber.publish_count(kind);
        if subscriber.names.iter().all(BTreeSet::is_empty) {
            self.subscribers.remove(&client.id);
        }
        let clients = self.names[kind as usize].get_mut(name).expect("both indexes have each subscription");
        clients.remove(clients.partition_point(|other| other.id < client.id));
        if clients.is_empty() {
            self.names[kind as usize].remove(name);
        }
        self.note_change(kind, name);
    }
}

impl Subscriber {
    fn publish_count(&self, kind: Kind) {
        self.client.set_subscriptions(kind, self.names[kind as usize].len());
    }
}

impl SubscriberHandle {
    pub fn subscribe(&self, kind: Kind, name: &[u8]) {
        self.pubsub.state.write().add(&self.client, kind, name);
        self.has_changed.store(true, Ordering::Relaxed);
    }

    pub fn unsubscribe(&self, kind: Kind, name: &[u8]) {
        self.pubsub.state.write().remove(&self.client, kind, name);
        self.has_changed.store(true, Ordering::Relaxed);
    }

    /// The client's subscriptions of one kind.
    pub fn names(&self, kind: Kind) -> Vec<Box<[u8]>> {
        let state = self.pubsub.state.read();
        let subscriber = state.subscribers.get(&self.client.id);
        subscriber
            .map_or_else(Vec::new, |subscriber| subscriber.names[kind as usize].iter().cloned().collect())
    }
}

impl Drop for SubscriberHandle {
    fn drop(&mut self) {
        for kind in [Kind::Channel, Kind::Pattern, Kind::ShardChannel] {
            self.names(kind).iter().for_each(|name| self.unsubscribe(kind, name));
        }
    }
}

/// Writes the confirmation that a subscription has begun or ended. Channels and patterns are counted together.
pub fn confirm(out: &mut ReplyWriter<'_>, word: &str, name: Option<&[u8]>, kind: Kind, client: &Client) {
    out.push(3);
    out.bulk(word.as_bytes());
    match name {
        Some(name) => out.bulk(name),
        None => out.null(),
    }
    out.integer(match kind {
        Kind::Channel | Kind::Pattern => {
            client.subscriptions(Kind::Channel) + client.subscriptions(Kind::Pattern)
        }
        Kind::ShardChannel => client.subscriptions(kind),
    } as i64);
}
