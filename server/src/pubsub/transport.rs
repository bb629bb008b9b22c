//! Sends messages to the other nodes, over the links of the [relay](crate::relay).
//!
//! A thread has an [`Outbox`] for each node, for the messages that a reply waits for. The first thread also carries the node's own
//! outboxes, for those that none waits for: keyspace events, and the messages of clients that do not relay.
//!
//! There is one rule for a slow node. If it has not answered for [`ANSWER_TIMEOUT`], its outbox *stalls*: nobody waits for it, and it
//! keeps only its share of messages.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_node::clients::pubsub::{Outbox, Part, PublicationId};
use carousel_protocol::resp::Version;
use carousel_protocol::{NodeId, ShardId};
use carousel_relay::Target;
use carousel_runtime::{LocalNotify, clock, current, when_woken};
use carousel_shard::command::OwnedCommand;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{maybe_done, select};

use super::collected::message_of;
use crate::execute::observe::{Observer, seen};
use crate::execute::reply_of;
use crate::relay::message::{Call, Response};
use crate::relay::{ANSWER_TIMEOUT, Router, legacy};
use crate::worker::{Since, either};

/// The chunks that may be on their way to a node.
const OPEN_CHUNKS_MAX: usize = 4;

/// The other nodes, by their ids.
pub(crate) type Peers = RefCell<BTreeMap<NodeId, Rc<Peer>>>;

/// What one outbox's sender knows.
#[derive(Default)]
pub(crate) struct Peer {
    outbox: Arc<Outbox>,
    /// For each request that the node has not confirmed: its tally, unless that has stopped waiting.
    requests: RefCell<VecDeque<Option<Rc<Tally>>>>,
    /// Since when an answer is due.
    since: Cell<Option<Since>>,
    is_due: LocalNotify,
}

/// The subscriptions that a request's messages have matched. It is reported when the last node lets go of it.
struct Tally {
    count: Cell<usize>,
    done: Option<oneshot::Sender<usize>>,
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.done.take().into_iter().for_each(|done| _ = done.send(self.count.get()));
    }
}

impl Router {
    /// Executes a `PUBLISH` or `SPUBLISH` now. The reply counts the subscribers of all nodes.
    pub(crate) fn publish(
        self: &Rc<Self>,
        command: &OwnedCommand,
        observer: Option<&Observer>,
    ) -> impl Future<Output = Vec<u8>> + use<> {
        let (began_ns, (done, count)) = (clock::now_ns(), oneshot::channel());
        self.send_to_all(None, std::slice::from_ref(command), done);
        if let Some(observer) = observer {
            observer.ran(&self.handle, seen(command), b"", Some(clock::now_ns() - began_ns));
        }
        count.map(|count| reply_of(Version::Resp2, |out| out.integer(count.unwrap_or(0) as i64)))
    }

    /// Delivers the messages of one request on this node, and tells `done` once the others have them too. No node takes an `id` twice.
    pub(super) fn send_to_all(
        self: &Rc<Self>,
        id: Option<PublicationId>,
        commands: &[OwnedCommand],
        done: oneshot::Sender<usize>,
    ) {
        let (node, routes, messages) = (&self.handle.node, self.routes(), commands.iter().map(message_of));
        let count = node.deliver(id, messages.clone());
        if !routes.has_messages_on_links {
            return legacy::send_messages(self, (id, commands), count, done);
        }
        if routes.members_down > 0 {
            node.pubsub.dropped.fetch_add((routes.members_down * commands.len()) as u64, Ordering::Relaxed);
        }
        let tally = Rc::new(Tally { count: count.into(), done: Some(done) });
        for peer in routes.others.iter().filter_map(|target| self.peer(target.node?)) {
            if node.forward_request(&peer.outbox, id, messages.clone()) {
                peer.requests.borrow_mut().push_back((!peer.outbox.is_stalled()).then(|| tally.clone()));
            }
        }
    }

    /// `None` if the node has left the cluster.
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

    /// Runs until the node leaves the cluster. `thread` is the one whose outbox it is.
    async fn carry(self: Rc<Self>, node: NodeId, thread: Option<ShardId>, peer: Rc<Peer>) {
        either(self.send_chunks(node, thread, &peer), when_woken(self.notice_stalls(&peer))).await;
        self.peers.borrow_mut().retain(|_, other| !Rc::ptr_eq(other, &peer));
    }

    async fn send_chunks(&self, node: NodeId, thread: Option<ShardId>, peer: &Peer) {
        let (handle, outbox) = (&self.handle, &peer.outbox);
        let send = |mut part: Part| {
            let shards = handle.node.map().member(node).map_or(1, |member| member.spec.shards);
            let target = Target { node: Some(node), shard: ShardId(handle.id.0 % shards) };
            part.note_attempt(handle.recent_ns());
            let response =
                Box::pin(maybe_done(self.call(target, Call::Messages(thread, part.chunk.clone()))));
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
            // The later chunks were on the same link.
            if response.is_err() && open[0].0.is_worth_repeating(handle.now().mono_ns) {
                open = open.into_iter().map(|(part, _)| send(part)).collect();
                continue;
            }
            let (part, _) = open.pop_front().expect("it has the response");
            let counts = if let Ok(Response::Delivered(counts)) = response { counts } else { None };
            handle.node.pubsub.note_outcome(outbox, &part, counts.is_some());
            peer.since.update(|since| since.filter(|_| counts.is_none()));
            for (tally, count) in
                peer.requests.borrow_mut().drain(..part.requests).zip(counts.into_iter().flatten())
            {
                tally.inspect(|tally| tally.count.update(|before| before + count));
            }
        }
    }

    async fn notice_stalls(&self, peer: &Peer) {
        loop {
            match peer.since.get().map(|since| Duration::from_nanos(self.handle.waited_ns(since))) {
                None => peer.is_due.wait().await,
                Some(waited) if waited < ANSWER_TIMEOUT => current::sleep(ANSWER_TIMEOUT - waited).await,
                Some(_) => {
                    peer.outbox.stall();
                    peer.requests.borrow_mut().iter_mut().for_each(|tally| *tally = None);
                    current::sleep(ANSWER_TIMEOUT).await;
                }
            }
        }
    }
}
