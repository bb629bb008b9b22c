//! The messages of transactions and scripts. They are collected, and join a queue before the transaction lets go of its slots. So the
//! queue has the order of the commits, and a message can wait for its commit.
//!
//! A relayed script in a sharded database skips the queue, unless its messages must wait. It sends them at its end.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_node::clients::pubsub::{Forward, Message, PublicationId};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_shard::command::OwnedCommand;
use futures::channel::oneshot;

use super::context::{Context, Keyspace};
use crate::worker::{Publication, Queue, ShardHandle, ToRouter, Waits};

/// Beyond so many bytes, messages are sent at once.
const COLLECTED_BYTES_MAX: usize = 32 << 20;

/// The `PUBLISH` and `SPUBLISH` commands of one request.
#[derive(Default)]
pub(crate) struct Collected {
    commands: Vec<OwnedCommand>,
    bytes: usize,
    /// Whether the messages of a relayed request must join the queue of its slot.
    needs_queue: bool,
    has_sent_some: bool,
}

impl Collected {
    /// Whether a relayed script has published so much that some messages could not wait for its end.
    pub(crate) fn has_sent_some(&self) -> bool {
        self.has_sent_some
    }

    fn send_to_all(&mut self, handle: &ShardHandle) {
        for command in self.commands.drain(..) {
            handle.node.publish(message_of(&command), Forward::ToAll);
        }
        self.bytes = 0;
        self.has_sent_some = true;
    }

    fn add(&mut self, command: OwnedCommand) {
        self.bytes += command.memory_bytes();
        self.commands.push(command);
    }
}

/// What the reply to a transaction or script waits for.
#[derive(Default)]
pub(crate) struct Finished {
    pub(crate) waits: Waits,
    pub(crate) messages: Option<Underway>,
}

/// Messages that are on their way. The reply to their request waits for them.
pub(crate) struct Underway {
    /// Fails if the messages were dropped, because their commit is not confirmed.
    pub(crate) delivered: oneshot::Receiver<usize>,
    pub(crate) bytes: usize,
}

/// The message of a `PUBLISH` or `SPUBLISH`.
pub(crate) fn message_of(command: &OwnedCommand) -> Message<'_> {
    let argv = command.argv();
    Message { is_sharded: command.spec.id == CommandId::SPublish, channel: argv.get(1), payload: argv.get(2) }
}

impl ShardHandle {
    /// Whether a message must wait for the commit of the writes that this node has executed so far. Its subscriber may read at a
    /// replica that holds a read lease, and lacks those writes until then.
    #[inline]
    pub(crate) fn do_messages_await_commits(&self) -> bool {
        self.node.has_lease_holders(self.recent_ns()) && !is_planted(Bug::MessageOvertakesWrite)
    }

    /// The same for a message that may tell of its own request's writes. Under `appendfsync always` nothing shows a write before it is
    /// durable.
    fn do_collected_messages_await_commits(&self) -> bool {
        self.settings().syncs_every_write || self.do_messages_await_commits()
    }

    /// Sends the messages of a client that does not relay.
    pub(crate) fn publish_unrelayed(&self, commands: &[OwnedCommand]) {
        let map = self.node.map();
        for message in commands.iter().map(message_of) {
            // The slot of a shard channel may have left since the command.
            let forward = map.forward_of(message).unwrap_or(Forward::ToAll);
            self.node.publish(message, forward);
        }
    }

    /// Whether this node takes the command from a client that does not relay. It does not for a shard channel of another node.
    pub(crate) fn takes_message(&self, command: &OwnedCommand) -> bool {
        self.node.map().forward_of(message_of(command)).is_some()
    }
}

impl Context {
    /// Executes a `PUBLISH` or `SPUBLISH` of a relayed request.
    pub(crate) fn publish(&mut self, command: OwnedCommand, is_in_script: bool, out: &mut Vec<u8>) {
        let node = &self.handle.node;
        let map = node.map();
        let receivers = node.pubsub.receivers_in_cluster(message_of(&command), &map.unreachable);
        ReplyWriter::new(out, self.caller.version).integer(receivers as i64);
        let may_await_commit =
            self.handle.settings().has_local_reads || self.handle.do_collected_messages_await_commits();
        let is_ordered = (command.database.lasting_home().is_some() || may_await_commit)
            && self.handle.has_other_members();
        if let Keyspace::Copied(copies) = &mut self.keyspace {
            return copies.publish(command);
        }
        self.messages.needs_queue |= is_ordered || !is_in_script;
        self.messages.add(command);
        if is_in_script && self.messages.bytes >= COLLECTED_BYTES_MAX {
            self.messages.send_to_all(&self.handle);
        }
    }

    /// Executes a `PUBLISH` or `SPUBLISH` of a client that does not relay.
    pub(crate) fn publish_unrelayed(&mut self, command: OwnedCommand, out: &mut Vec<u8>) {
        let receivers = self.handle.node.pubsub.receivers(message_of(&command));
        ReplyWriter::new(out, self.caller.version).integer(receivers as i64);
        self.has_effects = true;
        self.messages.add(command);
        if self.messages.bytes >= COLLECTED_BYTES_MAX {
            self.handle.publish_unrelayed(&std::mem::take(&mut self.messages).commands);
        }
    }

    /// As [`Self::finish`] for a client that does not relay, and sends or queues the collected messages.
    #[inline]
    pub(crate) fn finish_unrelayed(self) -> Finished {
        if !self.messages.commands.is_empty() {
            if self.handle.do_collected_messages_await_commits() {
                return self.finish_behind_messages(Queue::Unrelayed, None, true);
            }
            self.handle.publish_unrelayed(&self.messages.commands);
        }
        Finished { waits: self.finish(), messages: None }
    }

    /// As [`Self::finish`] for a relayed request, and queues the collected messages.
    ///
    /// Messages with an `id` wait for the commit, because their client's node can send them again. A script's messages exist only here,
    /// so they leave together with its record, unless they [must wait](ShardHandle::do_collected_messages_await_commits).
    pub(crate) fn finish_relayed(mut self, slot: SlotId, id: Option<PublicationId>) -> Finished {
        if !self.messages.needs_queue || self.messages.commands.is_empty() {
            self.messages.send_to_all(&self.handle);
            return Finished { waits: self.finish(), messages: None };
        }
        let awaits_commit = id.is_some() || self.handle.do_collected_messages_await_commits();
        self.finish_behind_messages(Queue::Slot(slot), id, awaits_commit)
    }

    /// Queues the collected messages, and then ends the transaction.
    fn finish_behind_messages(
        mut self,
        queue: Queue,
        id: Option<PublicationId>,
        awaits_commit: bool,
    ) -> Finished {
        let Collected { commands, bytes, .. } = std::mem::take(&mut self.messages);
        let (tell_waits, waits) = oneshot::channel();
        let (done, delivered) = oneshot::channel();
        let publication = Publication { queue, id, commands, waits, done };
        self.handle.queue_for_router(queue.thread(&self.handle), ToRouter::Publish(publication));
        let waits = self.finish();
        let _ = tell_waits.send(if awaits_commit { waits.clone() } else { Waits::new() });
        Finished { waits, messages: Some(Underway { delivered, bytes }) }
    }
}
