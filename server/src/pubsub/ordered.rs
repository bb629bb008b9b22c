//! Sends the messages of an unsharded database's transactions and scripts from its primary to all nodes.
//!
//! Each database has a queue on its shard's thread. That thread has one link to each node, which keeps the order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

use carousel_node::clients::pubsub::{Forward, PublicationId};
use carousel_protocol::SlotId;
use carousel_relay::{Requests, Target};
use carousel_runtime::{clock, current};
use carousel_shard::command::OwnedCommand;
use carousel_shard::merge::elements;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, join_all};
use futures::{FutureExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};

use super::collected::message_of;
use crate::plan::is_publish;
use crate::relay::message::Call;
use crate::relay::{ANSWER_TIMEOUT, Router};
use crate::worker::{Publication, ShardHandle, Since, either};

/// One call takes the messages of further requests until it has so many bytes.
const CALL_BYTES: usize = 256 << 10;
/// For so long, no reply waits for a node that has failed to answer, unless it answers again.
const SILENT_NS: u64 = 5_000_000_000;
/// Such a node misses messages while so many bytes are on their way to it.
const SILENT_BYTES_MAX: usize = 8 << 20;

/// The messages of one request.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Messages {
    id: Option<PublicationId>,
    commands: Vec<OwnedCommand>,
}

/// The queues of one thread, and what it knows of their receivers.
#[derive(Default)]
pub(crate) struct Publications {
    /// Each entry holds up a reply, so the bounds of the connections also bound a queue.
    queues: RefCell<BTreeMap<SlotId, mpsc::UnboundedSender<(Publication, Since)>>>,
    peers: RefCell<BTreeMap<Target, Rc<Peer>>>,
}

#[derive(Default)]
struct Peer {
    silent_until_ns: Cell<u64>,
    unanswered_bytes: Cell<usize>,
}

/// Messages that may be sent, and the replies that wait for them.
#[derive(Default)]
struct Ready {
    messages: Vec<Messages>,
    bytes: usize,
    done: Vec<oneshot::Sender<()>>,
}

impl Ready {
    fn add(&mut self, messages: Messages, done: oneshot::Sender<()>) {
        self.bytes += messages.commands.iter().map(OwnedCommand::memory_bytes).sum::<usize>();
        self.messages.push(messages);
        self.done.push(done);
    }
}

/// Gives messages to this node's subscribers, unless those have had them.
pub(crate) fn deliver(handle: &ShardHandle, all: &[Messages]) {
    // The lock also keeps a repeated call from being answered before the first one has been delivered.
    let mut duplicates = handle.node.pubsub.duplicates.lock();
    for Messages { id, commands } in all {
        if id.is_none_or(|id| duplicates.admit(id, clock::now_ns())) {
            for command in commands.iter().filter(|command| is_publish(command.spec)) {
                handle.node.publish(message_of(command), Forward::Nowhere);
            }
        }
    }
}

impl Router {
    pub(crate) fn queue_publication(self: &Rc<Self>, publication: Publication) {
        let mut queues = self.publications.queues.borrow_mut();
        let queue = queues.entry(publication.slot).or_insert_with(|| {
            let (sender, queue) = mpsc::unbounded();
            current::spawn(self.clone().publish_in_order(queue));
            sender
        });
        // If the task is gone, the process is ending.
        let _ = queue.unbounded_send((publication, self.handle.since_now()));
    }

    async fn publish_in_order(self: Rc<Self>, mut queue: mpsc::UnboundedReceiver<(Publication, Since)>) {
        let mut ready = Ready::default();
        while let Some((publication, since)) = self.send_before_wait(&mut ready, queue.next()).await {
            let Publication { id, commands, waits, done, .. } = publication;
            let commit =
                async { self.handle.released_since(&waits.await.ok()?, &mut Some(since)).await.ok() };
            let is_committed = self.send_before_wait(&mut ready, commit).await.is_some();
            // Sending or dropping `done` may wake another thread.
            self.handle.release_mutex();
            if is_committed {
                ready.add(Messages { id, commands }, done);
            }
            if ready.bytes >= CALL_BYTES {
                self.send_to_all(std::mem::take(&mut ready));
            }
        }
    }

    /// Awaits `next`. If that takes time, it first sends what is ready.
    async fn send_before_wait<T>(&self, ready: &mut Ready, next: impl Future<Output = T>) -> T {
        let mut next = pin!(next);
        if !ready.messages.is_empty() {
            if let Some(result) = next.as_mut().now_or_never() {
                return result;
            }
            self.send_to_all(std::mem::take(ready));
        }
        next.await
    }

    fn send_to_all(&self, ready: Ready) {
        deliver(&self.handle, &ready.messages);
        let mut awaited = Vec::new();
        for &target in &self.routes().others {
            let peer = self.publications.peers.borrow_mut().entry(target).or_default().clone();
            let is_silent = clock::now_ns() < peer.silent_until_ns.get();
            if is_silent && peer.unanswered_bytes.get() > SILENT_BYTES_MAX {
                let count = ready.messages.iter().map(|messages| messages.commands.len() as u64).sum();
                self.handle.node.pubsub.dropped.fetch_add(count, std::sync::atomic::Ordering::Relaxed);
            } else if let Either::Right(answered) =
                self.handle.start(self.send_to(target, peer.clone(), &ready))
                && !is_silent
            {
                awaited.push((peer, Some(answered)));
            }
        }
        let handle = self.handle.clone();
        let done = ready.done;
        current::spawn(async move {
            let answers = awaited.iter_mut().map(async |(_, open)| {
                if let Some(answered) = open {
                    let _ = answered.await;
                }
                *open = None;
            });
            either(join_all(answers).map(drop), handle.time_out_after(ANSWER_TIMEOUT.as_nanos() as u64))
                .await;
            for (peer, _) in awaited.iter().filter(|(_, open)| open.is_some()) {
                peer.silent_until_ns.set(clock::now_ns() + SILENT_NS);
            }
            handle.release_mutex();
            for done in done {
                let _ = done.send(());
            }
        });
    }

    fn send_to(&self, target: Target, peer: Rc<Peer>, ready: &Ready) -> impl Future<Output = ()> + use<> {
        let bytes = ready.bytes;
        peer.unanswered_bytes.update(|before| before + bytes);
        self.call(target, Call::Publish(ready.messages.clone())).map(move |response| {
            peer.unanswered_bytes.update(|before| before - bytes);
            peer.silent_until_ns.set(if response.is_ok() { 0 } else { clock::now_ns() + SILENT_NS });
        })
    }

    /// Sends the messages of an encoded request whose reply is from a receipt. Its primary may have failed before it sent them.
    pub(crate) fn publish_again(&self, request: &[u8], reply: &[u8]) -> Option<oneshot::Receiver<()>> {
        let mut requests = Requests::decode(request.into());
        let options = requests.take_options(0);
        let request = requests.get(0);
        let (origin, number) = options.client.publication?;
        let mut commands = options.queued;
        if is_publish(request.spec) && reply.starts_with(b":") {
            commands.push(request.into());
        } else if elements(reply).is_none() {
            return None;
        }
        commands.retain(|command| is_publish(command.spec));
        let (done, delivered) = oneshot::channel();
        let mut ready = Ready::default();
        ready
            .add(Messages { id: Some(PublicationId { origin, slot: request.slot, number }), commands }, done);
        self.send_to_all(ready);
        Some(delivered)
    }
}
