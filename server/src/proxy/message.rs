//! Calls and their responses. They are part of the peer protocol: add enum variants only at the end.

use carousel_cluster::SlotMask;
use carousel_node::clients::FeedCursor;
use carousel_protocol::resp::Version;
use carousel_protocol::{NodeId, SlotId};
use carousel_search::{Part, Task};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{Blob, Check, Delivery, Step, resp_version};
use carousel_shard::receipts::{Inquiry, Settled, Ticket};
use carousel_shard::slot_list::Found;
use serde::{Deserialize, Serialize};

/// What a proxy asks of a shard.
#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// Commands on one slot each, in the format of [`super::pipeline`]. The response is `Pipeline`.
    Pipeline(Blob),
    /// Steps of a transaction, each of which may wait for so long. The response is `Steps`.
    Steps { steps: Vec<Step>, wait_ns: u64 },
    /// The response is `One`: `Replies`, or `Conflict` if a watched key has changed.
    Run(Box<Run>),
    /// Waits until a key of a blocking command is ready. `CO.LOCK` and `CO.WATCH` are executed instead, and block for at
    /// most `timeout_ms`. The response is `One`, with their reply or an empty one.
    Await { command: Command, timeout_ms: Option<u64> },
    /// A command on all keys, for these slots. The response is `Listed`.
    List { command: Command, slots: Vec<SlotId> },
    /// A command that needs no key. The response is `One`, with its reply.
    Node(Command),
    /// This node has subscribers on its proxy port. The response is `One`.
    Listen(NodeId),
    /// Ends the `Await` with the same number. It has no response.
    Cancel,
    /// The response is `One`, with each pattern that has a subscriber on this node.
    Patterns,
    /// A `Pipeline`, `Run` or `Pop` whose writes leave receipts. The ticket is that of its first request.
    Ticketed(Ticket, Box<Call>),
    /// Asks what has become of requests with tickets. The response is `Settled`.
    Settle(Vec<Inquiry>),
    /// Executes a blocking command of an unsharded database, which waits in the queues of its keys for at most `timeout_ms`.
    /// The response is `One`, with its reply.
    Pop { command: Command, timeout_ms: Option<u64> },
    /// Waits a while for keys to change after this cursor. The response is `Changes`.
    Changes(Option<FeedCursor>),
    /// A task on a search index. The response is `Searched`.
    Search(Box<Search>),
}

impl Call {
    /// Whether it may wait for a key, until it is cancelled.
    pub(super) fn awaits(&self) -> bool {
        match self {
            Self::Ticketed(_, call) => call.awaits(),
            call => matches!(call, Self::Await { .. } | Self::Pop { .. }),
        }
    }

    /// The same call with a ticket, if there is one.
    pub(super) fn with(self, ticket: Option<Ticket>) -> Self {
        match ticket {
            Some(ticket) => Self::Ticketed(ticket, Box::new(self)),
            None => self,
        }
    }
}

/// A command, and the protocol version of its reply.
#[derive(Serialize, Deserialize)]
pub(super) struct Command(pub(super) OwnedCommand, #[serde(with = "resp_version")] pub(super) Version);

/// A script, or the commands of an `EXEC`, whose keys are all in one slot.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) slot: SlotId,
    pub(super) commands: Vec<OwnedCommand>,
    pub(super) is_exec: bool,
    pub(super) watched: Vec<Check>,
    /// The scripts that `commands` name by their digests. Each node has its own cache.
    pub(super) sources: Vec<Blob>,
    /// The user whose permissions apply inside scripts, unless it may do everything.
    pub(super) user: Option<String>,
    #[serde(with = "resp_version")]
    pub(super) version: Version,
}

/// A task on an index, for some slots.
#[derive(Serialize, Deserialize)]
pub(super) struct Search {
    /// The client's command.
    pub(super) command: OwnedCommand,
    /// Names the index and its definition.
    pub(super) fingerprint: u64,
    pub(super) slots: SlotMask,
    pub(super) task: Task,
    pub(super) timeout_ns: u64,
}

/// See [`Call`].
#[derive(Serialize, Deserialize)]
pub(super) enum Response {
    Pipeline(Blob),
    /// In the order of the steps.
    Steps(Vec<Delivery>),
    One(Delivery),
    /// The result for the slots that are served, the other slots, and why.
    Listed {
        found: Option<Found>,
        missed: Vec<SlotId>,
        reason: String,
    },
    /// In the order of the inquiries. `None` for a slot that is not served there.
    Settled(Vec<Option<Settled>>),
    /// See [`carousel_node::clients::Changes`].
    Changes {
        keys: Option<Vec<(SlotId, Blob)>>,
        cursor: FeedCursor,
    },
    /// The part for the slots that are served, which those are, and why others are not.
    Searched {
        result: Result<(Box<Part>, SlotMask), carousel_search::Error>,
        reason: String,
    },
}
