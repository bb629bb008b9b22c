//! Sends the messages of transactions and scripts in the order of their commits.
//!
//! Each [`Queue`] is on one thread. That thread's outboxes keep the order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use carousel_node::clients::pubsub::{MapVersion, PublicationId, Sending};
use carousel_relay::Requests;
use carousel_runtime::current;
use carousel_shard::merge::elements;
use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};

use super::transport::{PUBLISHER_PAUSE, Publisher};
use crate::relay::Router;
use crate::worker::{Publication, Queue, Since};

/// The queues of one thread. Each entry holds up a reply, so the bounds of the connections also bound a queue.
pub(crate) type Publications = RefCell<BTreeMap<Queue, mpsc::UnboundedSender<(Publication, Since)>>>;

impl Router {
    pub(crate) fn queue_publication(self: &Rc<Self>, publication: Publication) {
        let mut queues = self.publications.borrow_mut();
        let queue = queues.entry(publication.queue).or_insert_with(|| {
            let (sender, queue) = mpsc::unbounded();
            current::spawn(self.clone().publish_in_order(queue));
            sender
        });
        // If the task is gone, the process is ending.
        let _ = queue.unbounded_send((publication, self.handle.since_now()));
    }

    async fn publish_in_order(self: Rc<Self>, mut queued: mpsc::UnboundedReceiver<(Publication, Since)>) {
        while let Some((Publication { queue, id, commands, waits, done }, since)) = queued.next().await {
            let Ok(waits) = waits.await else { continue };
            if self.handle.released_since(&waits, &mut Some(since)).await.is_err() {
                continue;
            }
            if queue == Queue::Unrelayed {
                while self.handle.node.pubsub.is_congested() {
                    current::sleep(PUBLISHER_PAUSE).await;
                }
                self.handle.publish_unrelayed(&commands);
                let _ = done.send(0);
            } else {
                self.send_to_all(Publisher::Transaction(Sending { id, first_sent: None }), &commands, done);
            }
        }
    }

    /// Sends the messages of an encoded request whose reply is from a receipt. Its primary may have failed before it sent them.
    /// The request has not left this node before the version `first_sent`.
    pub(crate) fn publish_again(
        self: &Rc<Self>,
        request: &[u8],
        reply: &[u8],
        first_sent: Option<MapVersion>,
    ) -> Option<oneshot::Receiver<usize>> {
        let mut requests = Requests::decode(request.to_vec());
        let options = requests.take_options(0);
        let request = requests.get(0);
        let (origin, number) = options.client.publication?;
        let mut commands = options.queued;
        if request.spec.is_publish() && reply.starts_with(b":") {
            commands.push(request.into());
        } else if elements(reply).is_none() {
            return None;
        }
        commands.retain(|command| command.spec.is_publish());
        let (done, delivered) = oneshot::channel();
        let id = PublicationId { origin, slot: request.slot, number };
        self.send_to_all(Publisher::Transaction(Sending { id: Some(id), first_sent }), &commands, done);
        Some(delivered)
    }
}
