//! What a plan says.

use carousel_protocol::command_table::Scoped;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::Refusal;

use super::{OneShard, OwnSlot, Rejection, Target};

/// How a connection carries out a request.
pub(crate) struct Plan {
    pub(crate) executor: Executor,
    pub(crate) follows: Follows,
    /// The request may write to slots of this node without the relay, and a later `WAIT` must know.
    pub(crate) writes_here: bool,
}

impl From<Executor> for Plan {
    #[inline]
    fn from(executor: Executor) -> Self {
        executor.after(Follows::NOTHING)
    }
}

/// What a request waits for before it starts, because its client could otherwise tell that it has overtaken earlier ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Follows {
    /// The execution of all relayed requests.
    pub(crate) execution: bool,
    /// The replies to all direct and relayed requests.
    pub(crate) replies: bool,
    /// The messages of the client's transactions and scripts, which leave after their commit.
    pub(crate) messages: bool,
    /// The other nodes' knowledge of the client's subscriptions.
    pub(crate) subscriptions: bool,
}

impl Follows {
    pub(crate) const NOTHING: Self =
        Self { execution: false, replies: false, messages: false, subscriptions: false };
}

/// The code that executes a request.
#[derive(Debug)]
pub(crate) enum Executor {
    // Nothing is executed.
    /// The request is wrong.
    Reject(Rejection),
    /// The request gets this error, unless the node admits no requests at all.
    Refuse(Box<Refusal>),
    /// The reply is `OK`.
    Acknowledge,

    // On the keys of this node. A shard redirects a client that asks the wrong node.
    /// In place, under the mutex of one shard.
    OnShard(OneShard),
    /// As a transaction of its own.
    Locked(Target),
    /// `COPY` or `RENAME`. A big value is copied in steps, under locks.
    Copy(Target),
    Flush(Flush),
    /// A read of all shards that must show one moment.
    ReadAllShards,
    /// A read that each shard answers by itself, without locks.
    EachShard,
    /// A `SCAN` whose cursor is in this shard, and which may go on in the next ones.
    Scan(ShardId),
    /// A `CLUSTERSCAN` whose cursor names no slot.
    ClusterScanStart,
    /// A command that may wait for its keys.
    Block(Target),
    /// A script or function, with the slot of its first key.
    Script(Option<SlotId>),
    /// A `CO.EXEC` over several slots, whose session's slot must be on this node.
    BatchOfSlot(SlotId),
    Migrate,

    // On the keys of any node. The relay takes what the first three decline.
    /// This node is the primary, and the connection executes the command itself.
    Direct(OwnSlot),
    /// This node's copy answers the read, although another node is the primary.
    ReadCopy(SlotId),
    /// The same for an ordinary connection, if the copy has a read lease.
    ReadUnderLease(SlotId),
    /// The relay carries the command to the primary. That is another node, unless the command must stay behind earlier requests.
    Relay(SlotId),
    /// A script, or a command over several slots.
    RelayAtomic,
    /// A command that may wait for its keys.
    RelayBlocking,
    RelayMessage,

    // Transactions.
    Multi,
    Queue(Queuing),
    Exec,
    RelayExec,
    Discard,
    Watch,
    RelayWatch,
    Unwatch,

    // Without keys.
    /// A command that needs only the session and the node's shared state.
    Session,
    /// A command that the control thread answers.
    Control,
    /// The same for a call of another node that has not logged in.
    NodeCall,
    /// `WAIT` or `WAITAOF`.
    AwaitReplicas(Site),
    /// `CO.WAIT`.
    StartWait,
    /// `CO.POLL`.
    PollWaits,
    /// `CO.CANCEL`.
    CancelWaits,
    /// A `DEBUG` subcommand on all keys.
    Debug(Site),
    Apart(Apart),
}

impl Executor {
    #[inline]
    pub(super) fn after(self, follows: Follows) -> Plan {
        Plan { executor: self, follows, writes_here: false }
    }

    /// Whether the request is answered also while the node loads, is busy or is paused.
    pub(crate) fn skips_admission(&self) -> bool {
        matches!(self, Self::Reject(_) | Self::NodeCall)
    }

    /// Whether the command itself is executed now.
    pub(crate) fn executes(&self) -> bool {
        !matches!(self, Self::Reject(_) | Self::Refuse(_) | Self::Queue(_))
    }

    /// Whether the request depends on the mode of its database, which a node that has just restarted may not know.
    pub(crate) fn needs_map(&self) -> bool {
        match self {
            Self::Direct(_) | Self::ReadCopy(_) | Self::ReadUnderLease(_) | Self::Relay(_) => true,
            Self::RelayAtomic | Self::RelayBlocking => true,
            Self::Watch | Self::RelayWatch | Self::Exec | Self::RelayExec => true,
            Self::Apart(apart) => apart.uses_layout() || *apart == Apart::Batch,
            _ => false,
        }
    }
}

/// A command that runs by itself, after the commits of all earlier requests. A relayed `EXEC` runs these beside its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Apart {
    /// A `CO.EXEC` over several slots.
    Batch,
    /// A command on all keys of these slots.
    AllKeys(Listing),
    /// The flush of an unsharded database, after which its indexes are dropped.
    FlushHome,
    /// A command on a search index.
    Search,
    /// A command that every node executes.
    EveryNode,
    Scoped(Scoped),
    Publish,
    /// A subscription, for which the other nodes may first have to be asked for their events.
    Subscribe,
    /// `CLIENT TRACKING ON`. This node must then hear of the changes on other nodes.
    Track,
    /// As `Session`, after all shards have published their counters.
    Report,
    /// A command that needs only the session and the node's shared state.
    Session,
}

impl Apart {
    /// Whether the command needs the layout of its database, also for a client that does not relay.
    pub(crate) fn uses_layout(self) -> bool {
        matches!(self, Self::AllKeys(_) | Self::FlushHome | Self::Search)
    }
}

/// The slots that a relayed command on all keys covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Listing {
    All,
    /// The slots that this node leads or has just given up: see [`carousel_node::scans`].
    Scanned,
    /// The slots of the primary with which `CLUSTER SLOTS` lists this node first. A cluster client asks one replica per primary, and expects
    /// that primary's keys.
    OfOwnPrimary,
    /// The slots of all primaries with which `CLUSTER SLOTS` lists this node. Unlike `KEYS` and `DBSIZE`, a scan may repeat keys.
    OfCopiedPrimaries,
}

/// How a flush of this node's keys runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Flush {
    OnShard(OneShard),
    /// As a transaction on all shards.
    Locked,
    /// The connection awaits it, because a checkpoint or the end of indexes must precede its reply.
    Awaited,
}

/// Where the slots are that a command without keys works on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Site {
    Here,
    AtPrimaries,
}

/// How a command joins its transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Queuing {
    /// This node will execute it, so it checks the slot and its memory now.
    pub(crate) is_checked: bool,
    /// Otherwise the command gets an error, and `EXEC` will fail.
    pub(crate) is_allowed: bool,
}
