//! Sends messages to the other nodes, over the links of the [relay](crate::relay).
//!
//! A thread has an [`Outbox`] for each node, for the messages that a reply waits for. The first thread also carries the node's own
//! outboxes, for those that none waits for: keyspace events, and the messages of clients that do not relay.
//!
//! There is one rule for a slow node. If it has not answered for [`ANSWER_TIMEOUT`], its outbox *stalls*: nobody waits for it, and it
//! keeps only its share of messages. The node is told of each message that is dropped, and disconnects its subscribers.
//!
//! A node that seems down may be up, because this node is the one that was cut off. A committed transaction is acknowledged all the
//! same. So its messages are also queued for unreachable nodes, and a thread's outbox is sent again for [`KEPT_NS_MAX`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_node::clients::pubsub::{Missed, Outbox, Part, Sending};
use carousel_protocol::resp::Version;
use carousel_protocol::{NodeId, ShardId};
use carousel_relay::Target;
use carousel_runtime::{LocalNotify, clock, current, when_woken};
use carousel_shard::command::OwnedCommand;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{maybe_done, select};

use crate::execute::messages::message_of;
use crate::execute::observe::Observer;
use crate::execute::reply_of;
use crate::relay::message::{Call, Response};
use crate::relay::{ANSWER_TIMEOUT, Router};
use crate::worker::{Since, either};

/// The chunks that may be on their way to a node.
const OPEN_CHUNKS_MAX: usize = 4;
/// For how long a thread's outbox is kept for a node that takes nothing. A node recognizes a repeated message for a little longer.
const KEPT_NS_MAX: u64 = 25_000_000_000;
/// The pause between two attempts to reach such a node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often a waiting publisher checks the outboxes for other nodes.
pub(crate) const PUBLISHER_PAUSE: Duration = Duration::from_millis(1);

/// What has published some messages.
#[derive(Clone, Copy)]
pub(super) enum Publisher {
    /// A plain `PUBLISH` or `SPUBLISH`.
    Command,
    /// A transaction or script that has committed.
    Transaction(Sending),
}

/// The other nodes, by their ids.
pub(crate) type Peers = RefCell<BTreeMap<NodeId, Rc<Peer>>>;

/// Another node, as the sender of one outbox sees it.
#[derive(Default)]
pub(crate) struct Peer {
    outbox: Arc<Outbox>,
    /// For each request that the node has not confirmed: its tally, unless that has stopped waiting.
    requests: RefCell<VecDeque<Option<Rc<Tally>>>>,
    /// Since when an answer is due.
    since: Cell<Option<Since>>,
    is_due: LocalNotify,
}

impl Peer {
    /// Lets no request wait for the node any longer.
    fn stall(&self) {
        self.outbox.stall();
        self.requests.borrow_mut().iter_mut().for_each(|tally| *tally = None);
    }
}

/// The subscriptions that a request's messages have matched. It is reported when the last node lets go of it.
struct Tally {
    count: Cell<usize>,
    done: Option<oneshot::Sender<usize>>,
}

impl Drop for Tally {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            let _ = done.send(self.count.get());
        }
    }
}

impl Router {
    /// Executes a `PUBLISH` or `SPUBLISH` now. The reply counts the subscribers of all nodes.
    pub(crate) fn publish(
        self: &Rc<Self>,
        command: &OwnedCommand,
        observer: Option<&Observer>,
    ) -> impl Future<Output = Vec<u8>> + use<> {
        let began_ns = clock::now_ns();
        let (done, count) = oneshot::channel();
        self.send_to_all(Publisher::Command, std::slice::from_ref(command), done);
        if let Some(observer) = observer {
            observer.ran(&self.handle, command.borrowed(), b"", Some(clock::now_ns() - began_ns));
        }
        count.map(|count| reply_of(Version::Resp2, |out| out.integer(count.unwrap_or(0) as i64)))
    }

    /// Delivers the messages of one request on this node, and tells `done` once the reachable nodes have them too.
    pub(super) fn send_to_all(
        self: &Rc<Self>,
        publisher: Publisher,
        commands: &[OwnedCommand],
        done: oneshot::Sender<usize>,
    ) {
        let node = &self.handle.node;
        let routes = self.routes();
        let messages = commands.iter().map(message_of);
        let sending = match publisher {
            Publisher::Command => Sending::default(),
            Publisher::Transaction(sending) => sending,
        };
        let count = node.deliver(sending.id, messages.clone());
        let tally = Rc::new(Tally { count: count.into(), done: Some(done) });
        let drop_for = |other| node.pubsub.note_dropped(other, Missed::Messages, commands.len());
        let forward = |other, peer: &Peer| {
            if node.forward_request(&peer.outbox, sending, messages.clone()) {
                peer.requests.borrow_mut().push_back((!peer.outbox.is_stalled()).then(|| tally.clone()));
            } else {
                drop_for(other);
            }
        };
        for other in routes.others.iter().filter_map(|target| target.node) {
            if let Some(peer) = self.peer(other) {
                forward(other, &peer);
            }
        }
        for &other in &routes.unreachable {
            if matches!(publisher, Publisher::Command) {
                drop_for(other);
            } else if let Some(peer) = self.peer(other) {
                peer.outbox.stall();
                forward(other, &peer);
            }
        }
    }

    /// This thread's sender for a node, which it starts if there is none. `None` if the node has left the cluster.
    fn peer(self: &Rc<Self>, node: NodeId) -> Option<Rc<Peer>> {
        if let Some(peer) = self.peers.borrow().get(&node) {
            return Some(peer.clone());
        }
        let peer = Rc::new(Peer { outbox: self.handle.node.pubsub.new_outbox(node)?, ..Peer::default() });
        self.peers.borrow_mut().insert(node, peer.clone());
        current::spawn(self.clone().carry(node, Some(self.handle.id), peer.clone()));
        Some(peer)
    }

    /// Carries the outboxes that all threads share.
    pub(crate) async fn carry_for_node(self: Rc<Self>) {
        loop {
            let (node, outbox) = self.handle.node.pubsub.next_outbox().await;
            current::spawn(self.clone().carry(node, None, Rc::new(Peer { outbox, ..Peer::default() })));
        }
    }

    /// Sends an outbox until its node leaves the cluster. `thread` owns the outbox, or is `None` for the one that all threads share.
    async fn carry(self: Rc<Self>, node: NodeId, thread: Option<ShardId>, peer: Rc<Peer>) {
        either(self.send_chunks(node, thread, &peer), when_woken(self.notice_stalls(&peer))).await;
        self.peers.borrow_mut().retain(|_, other| !Rc::ptr_eq(other, &peer));
    }

    async fn send_chunks(&self, node: NodeId, thread: Option<ShardId>, peer: &Peer) {
        let handle = &self.handle;
        let outbox = &peer.outbox;
        let send = |mut part: Part| {
            let map = handle.node.map();
            let shards = map.member(node).map_or(1, |member| member.spec.shards);
            let target = Target { node: Some(node), shard: ShardId(handle.id.0 % shards) };
            let chunk = part.chunk.clone();
            let call = match part.note_attempt(clock::now_ns(), map.version()) {
                Some(first_sent) => Call::RepeatedMessages(thread, chunk, first_sent),
                None => Call::Messages(thread, chunk),
            };
            let response = Box::pin(maybe_done(self.call(target, call)));
            (part, response)
        };
        let mut open = VecDeque::from_iter(outbox.next_part().map(send));
        while !outbox.is_closed() {
            // If the oldest has failed, a new chunk would overtake it on the next link.
            if open.front_mut().is_none_or(|(_, response)| response.now_or_never().is_none()) {
                open.extend(
                    std::iter::from_fn(|| outbox.next_part()).take(OPEN_CHUNKS_MAX - open.len()).map(send),
                );
            }
            let Some((_, response)) = open.front_mut() else {
                peer.since.set(None);
                outbox.changed().await;
                continue;
            };
            if peer.since.get().is_none() {
                peer.since.set(Some(handle.since_now()));
                peer.is_due.set();
            }
            select(response.as_mut(), pin!(outbox.changed())).await;
            let Some(response) = response.as_mut().take_output() else { continue };
            let now_ns = handle.now().mono_ns;
            let mut is_repeated = response.is_err() && open[0].0.is_worth_repeating(now_ns);
            // Only a thread's outbox has the messages of transactions.
            if response.is_err() && !is_repeated && thread.is_some() {
                peer.stall();
                if peer.since.get().is_some_and(|since| now_ns > since.mono_ns + KEPT_NS_MAX) {
                    let sent = open.drain(..).map(|(part, _)| part);
                    for part in sent.chain(std::iter::from_fn(|| outbox.next_part())) {
                        handle.node.pubsub.note_outcome(node, outbox, &part, false);
                    }
                    peer.requests.borrow_mut().clear();
                    continue;
                }
                current::sleep(RETRY_PAUSE).await;
                is_repeated = true;
            }
            // The later chunks were on the same link.
            if is_repeated {
                open = open.into_iter().map(|(part, _)| send(part)).collect();
                continue;
            }
            let (part, _) = open.pop_front().expect("it has the response");
            let counts = if let Ok(Response::Delivered(counts)) = response { counts } else { None };
            handle.node.pubsub.note_outcome(node, outbox, &part, counts.is_some());
            if counts.is_some() {
                peer.since.set(None);
            }
            let mut requests = peer.requests.borrow_mut();
            for (tally, count) in requests.drain(..part.requests).zip(counts.into_iter().flatten()) {
                if let Some(tally) = tally {
                    tally.count.update(|before| before + count);
                }
            }
        }
    }

    async fn notice_stalls(&self, peer: &Peer) {
        loop {
            match peer.since.get().map(|since| Duration::from_nanos(self.handle.waited_ns(since))) {
                None => peer.is_due.wait().await,
                Some(waited) if waited < ANSWER_TIMEOUT => current::sleep(ANSWER_TIMEOUT - waited).await,
                Some(_) => {
                    peer.stall();
                    current::sleep(ANSWER_TIMEOUT).await;
                }
            }
        }
    }
}
