//! The messages of relayed transactions and scripts. In an unsharded database they are collected, and join the queue of the database
//! before the transaction lets go of it. So the queue has the order of the commits. With local reads or `appendfsync always`, a
//! script's messages in any other database take the same way, so that they can wait for the commit.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_node::clients::pubsub::{Forward, Message, PublicationId};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_shard::command::OwnedCommand;
use futures::channel::oneshot;

use crate::execute::context::{Context, Keyspace};
use crate::transaction::exec::Ran;
use crate::worker::{Publication, ShardHandle, ToRouter, Waits};

/// Beyond so many bytes, a script's messages are forwarded at once, as those of the client port are.
const COLLECTED_BYTES_MAX: usize = 32 << 20;

/// The `PUBLISH` and `SPUBLISH` commands of one request.
#[derive(Default)]
pub(crate) struct Collected {
    commands: Vec<OwnedCommand>,
    bytes: usize,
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

    /// The same for a script's message, which may tell of its writes. Under `appendfsync always` nothing shows a write before it is durable.
    fn do_script_messages_await_commits(&self) -> bool {
        self.settings().syncs_every_write || self.do_messages_await_commits()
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
            self.handle.settings().has_local_reads || self.handle.do_script_messages_await_commits();
        let is_ordered = (command.database.lasting_home().is_some() || may_await_commit)
            && self.handle.has_other_members()
            && self.messages.bytes < COLLECTED_BYTES_MAX;
        if let Keyspace::Copied(copies) = &mut self.keyspace {
            copies.publish(command);
        } else if is_ordered || !is_in_script {
            self.messages.bytes += command.memory_bytes();
            self.messages.commands.push(command);
        } else {
            self.has_effects = true;
            node.publish(message_of(&command), Forward::ToAll);
        }
    }

    /// As [`Self::finish`], and queues the collected messages.
    ///
    /// Messages with an `id` wait for the commit, because their client's node can send them again. A script's messages exist only here,
    /// so they leave together with its record, unless they [must wait](ShardHandle::do_script_messages_await_commits).
    pub(crate) fn finish_publishing(mut self, slot: SlotId, id: Option<PublicationId>) -> Ran {
        let Collected { commands, bytes } = std::mem::take(&mut self.messages);
        if commands.is_empty() {
            return Ran::InSlot { waits: self.finish(), messages: None };
        }
        let handle = self.handle.clone();
        let (tell_waits, waits) = oneshot::channel();
        let (done, delivered) = oneshot::channel();
        handle.queue_for_router(
            handle.owner(slot),
            ToRouter::Publish(Publication { slot, id, commands, waits, done }),
        );
        let waits = self.finish();
        let awaits_commit = id.is_some() || handle.do_script_messages_await_commits();
        let _ = tell_waits.send(if awaits_commit { waits.clone() } else { Waits::new() });
        Ran::InSlot { waits, messages: Some(Underway { delivered, bytes }) }
    }
}
