//! Forwards published messages between the nodes of a cluster.
//!
//! One task per other member takes batches from that member's outbox and sends them in chunks, one call at a time.
//! That keeps messages in order, and keeps a long message from delaying leases and Raft on the same connection.
//! A failed call is repeated once, and then the batch is dropped. The receiver ignores a chunk that it has seen, so a
//! message is delivered at most once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use carousel_node::clients::pubsub::{BATCH_BYTES_MAX, Forward, Outbox, decode_batch};
use carousel_node::{MapView, NodeView};
use carousel_protocol::NodeId;
use carousel_raft::ConfigGroup;
use carousel_shard::distributed::Blob;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::node_rpc::{AskError, NodeReply, NodeRequest, ask};
use crate::subscriptions::Exporter;
use crate::tasks::spawn;

const CHUNK_BYTES: usize = 128 * 1024;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long messages are delivered before the control thread's other tasks run.
const DELIVERY_SLICE: Duration = Duration::from_millis(1);

/// A part of a batch of messages.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The random number of the sender's process.
    process: u64,
    /// The number of the batch, counted from 1 by each process.
    batch: u64,
    /// Where in the batch `bytes` belong.
    offset: u64,
    is_last: bool,
    bytes: Blob,
}

/// Publishes a new map, and makes forwarding and shard channels follow it.
pub(super) fn publish_map(view: &Arc<NodeView>, group: &ConfigGroup, process: u64, map: MapView) {
    let others: BTreeSet<_> =
        map.state.members.keys().copied().filter(|node| map.joined() && *node != map.me).collect();
    // First the outboxes: a client that sees the new member may publish at once.
    for (node, outbox) in view.pubsub.set_peers(&others) {
        spawn(Sender { view: view.clone(), group: group.clone(), process, node }.run(outbox));
    }
    view.map.publish(map);
    for (node, progress) in view.pubsub.set_directory_peers(&others) {
        spawn(Exporter { view: view.clone(), group: group.clone(), process, node, progress }.run());
    }
    view.end_moved_subscriptions();
}

/// Sends to one member.
struct Sender {
    view: Arc<NodeView>,
    group: ConfigGroup,
    process: u64,
    node: NodeId,
}

impl Sender {
    async fn run(self, outbox: Arc<Outbox>) {
        let (mut number, mut is_failing) = (0, false);
        while let Some(batch) = outbox.next_batch().await {
            number += 1;
            let result = self.send(&outbox, number, &batch).await;
            if let Err(error) = &result {
                self.view.pubsub.dropped.fetch_add(decode_batch(&batch).count() as u64, Ordering::Relaxed);
                if !is_failing {
                    tracing::warn!(
                        "published messages are dropped until they can be forwarded again: {error}"
                    );
                }
            }
            is_failing = result.is_err();
        }
    }

    async fn send(&self, outbox: &Outbox, number: u64, batch: &[u8]) -> Result<(), AskError> {
        for chunk in chunks(self.process, number, batch) {
            outbox.note_sending();
            let request = NodeRequest::Publish(chunk);
            let call = || ask(&self.group, self.node, &request, CALL_TIMEOUT);
            let reply = match call().await {
                Ok(reply) => reply,
                Err(_) => call().await?,
            };
            if reply != NodeReply::Published(true) {
                return Err(AskError::MessagesRefused { node: self.node });
            }
            outbox.note_taken();
        }
        Ok(())
    }
}

fn chunks(process: u64, number: u64, batch: &[u8]) -> impl Iterator<Item = Chunk> {
    batch.chunks(CHUNK_BYTES).enumerate().map(move |(index, bytes)| Chunk {
        process,
        batch: number,
        offset: (index * CHUNK_BYTES) as u64,
        is_last: index * CHUNK_BYTES + bytes.len() == batch.len(),
        bytes: bytes.into(),
    })
}

/// Receives from all members.
#[derive(Default)]
pub(super) struct Receiver {
    /// The inner lock is held during delivery, so that a repeated call cannot overtake the first.
    senders: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Assembly>>>>,
}

impl Receiver {
    /// Takes a chunk, and delivers its batch if that is complete. Returns false if the chunk is refused.
    pub(super) async fn receive(&self, view: &NodeView, from: NodeId, chunk: Chunk) -> bool {
        let assembly = {
            let (map, mut senders) = (view.map(), self.senders.lock());
            senders.retain(|node, _| map.member(*node).is_some());
            if map.member(from).is_none() {
                return false;
            }
            senders.entry(from).or_default().clone()
        };
        let mut assembly = assembly.lock().await;
        let batch = match assembly.add(chunk) {
            Added::Complete(batch) => batch,
            Added::Accepted => return true,
            Added::Refused => return false,
        };
        let mut slice_start = Instant::now();
        for (message, is_event) in decode_batch(&batch) {
            view.publish(message, if is_event { Forward::RemoteEvent } else { Forward::Nowhere });
            if slice_start.elapsed() > DELIVERY_SLICE {
                tokio::task::yield_now().await;
                slice_start = Instant::now();
            }
        }
        true
    }
}

/// The latest batch of one sender.
#[derive(Default)]
struct Assembly {
    process: u64,
    batch: u64,
    /// Bytes of the batch that have arrived.
    received: u64,
    /// Those bytes, until the batch is complete.
    bytes: Vec<u8>,
}

#[derive(PartialEq, Eq, Debug)]
enum Added {
    Complete(Vec<u8>),
    /// More chunks must follow, or this one had arrived before.
    Accepted,
    /// An earlier chunk is missing, or the batch is too long.
    Refused,
}

impl Assembly {
    fn add(&mut self, chunk: Chunk) -> Added {
        if chunk.process != self.process || chunk.batch > self.batch {
            *self = Self { process: chunk.process, batch: chunk.batch, ..Self::default() };
        }
        if chunk.batch < self.batch || chunk.offset < self.received {
            return Added::Accepted;
        }
        if chunk.offset != self.bytes.len() as u64 || self.bytes.len() + chunk.bytes.len() > BATCH_BYTES_MAX {
            return Added::Refused;
        }
        self.received += chunk.bytes.len() as u64;
        self.bytes.extend_from_slice(&chunk.bytes);
        if chunk.is_last { Added::Complete(std::mem::take(&mut self.bytes)) } else { Added::Accepted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_chunks(process: u64, number: u64) -> (Vec<u8>, [Chunk; 2]) {
        let batch: Vec<u8> = (0..=CHUNK_BYTES).map(|index| index as u8).collect();
        let chunks = chunks(process, number, &batch).collect::<Vec<_>>().try_into().unwrap();
        (batch, chunks)
    }

    #[test]
    fn a_batch_is_delivered_once_although_its_chunks_are_repeated() {
        let (mut assembly, (batch, [first, last])) = (Assembly::default(), two_chunks(7, 1));
        assert_eq!(assembly.add(first.clone()), Added::Accepted);
        assert_eq!(assembly.add(first.clone()), Added::Accepted);
        assert_eq!(assembly.add(last.clone()), Added::Complete(batch));
        assert_eq!([first, last].map(|chunk| assembly.add(chunk)), [Added::Accepted, Added::Accepted]);
    }

    #[test]
    fn a_late_chunk_of_a_dropped_batch_is_ignored() {
        let mut assembly = Assembly::default();
        let ((_, [old_first, old_last]), (batch, [first, last])) = (two_chunks(7, 1), two_chunks(7, 2));
        for chunk in [old_first, first, old_last] {
            assert_eq!(assembly.add(chunk), Added::Accepted);
        }
        assert_eq!(assembly.add(last), Added::Complete(batch));
    }

    #[test]
    fn either_side_may_restart() {
        let mut assembly = Assembly::default();
        let (_, [_, last]) = two_chunks(7, 9);
        assert_eq!(assembly.add(last), Added::Refused, "the receiver has lost the first chunk");
        let (batch, [first, last]) = two_chunks(8, 1);
        assert_eq!([first, last].map(|chunk| assembly.add(chunk)), [Added::Accepted, Added::Complete(batch)]);
    }
}
