//! The messages in a shard's mailbox.

use carousel_node::ToShard;
use carousel_node::{ModeReply, ModeWork};
use carousel_protocol::{ShardId, SlotId};
use futures::channel::oneshot;

use super::ShardHandle;
use super::tasks::Work;

/// A message from another thread.
pub enum Message {
    /// From the control thread or a background thread.
    Control(ToShard),
    /// A closure to run on the shard's thread.
    Work(Work),
    /// Another thread leaves the input of the shard's links, or the end of its iteration, to this one.
    Flush,
    /// Another node has opened a link to the shard.
    Link(carousel_lane::Link),
    /// The journal has made writes to this shard's log durable.
    Journaled(ShardId),
    /// It may be this thread's turn to run scripts.
    ScriptTurn,
    /// A connection from another thread.
    Client(Box<super::Arrival>),
    /// Something has happened that this thread has subscribed to.
    News,
}

impl Message {
    /// Whether an idle shard gets it too.
    pub(super) fn is_periodic(&self) -> bool {
        matches!(self, Self::Control(ToShard::Lease { .. } | ToShard::Run(_) | ToShard::PublishFigures(_)))
    }
}

/// What a shard's worker leaves to the router of its thread.
pub(crate) enum ToRouter {
    /// Another node has opened a link for calls to the shard.
    Link(carousel_lane::Link),
    /// The thread that has served the calls to the shard stands still.
    Stall,
    /// See [`ToShard::ChangeMode`].
    ChangeMode(ModeWork, ModeReply),
    /// The node has published another map.
    NewMap,
    /// A transaction across nodes is overdue.
    Recovery(carousel_shard::distributed::Recovery),
    /// A transaction or script has published.
    Publish(Publication),
}

/// Published messages that keep their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Queue {
    /// The messages of relayed requests on this slot, which is usually the home of an unsharded database.
    Slot(SlotId),
    /// The messages of all clients that do not relay. On a lone node, their transactions may have any slots in common.
    Unrelayed,
}

impl Queue {
    pub(crate) fn thread(self, handle: &ShardHandle) -> ShardId {
        match self {
            Self::Slot(slot) => handle.owner(slot),
            Self::Unrelayed => ShardId(0),
        }
    }
}

/// The messages of one request, on their way to their queue.
pub(crate) struct Publication {
    pub(crate) queue: Queue,
    pub(crate) id: Option<carousel_node::clients::pubsub::PublicationId>,
    pub(crate) commands: Vec<carousel_shard::command::OwnedCommand>,
    /// What they wait for. That is known once their transaction has ended.
    pub(crate) waits: oneshot::Receiver<super::Waits>,
    /// Told when all nodes that answer have them.
    pub(crate) done: oneshot::Sender<usize>,
}
