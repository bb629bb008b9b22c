//! What can happen.

use bytes::Bytes;
use carousel_cluster::config::{ConfigCommand, ConfigReply, SlotRange};
use carousel_cluster::controller::{self, Renewal};
use carousel_protocol::{Epoch, NodeId, ShardId};
use carousel_shard::slot::PeerIndex;

use super::control::Call;
use super::links::{ConnId, Side};

/// Names a process: a restarted one has another number.
pub type Life = u64;

/// A shard of a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct At {
    /// Index of the node.
    pub node: usize,
    /// The process.
    pub life: Life,
    /// Index of the shard among those simulated.
    pub seat: usize,
}

/// What can happen.
#[derive(Clone, Debug)]
pub enum Event {
    /// The turn of a shard's event loop ends.
    Turn(At),
    /// An fdatasync of a shard's log ends.
    Synced(At),
    /// A read of a shard's log ends.
    LogRead(At, carousel_shard::transfer::LogRead),
    /// Expiry and deadlines.
    Tick(At),
    /// `everysec` asks for an fdatasync.
    SyncTick(At),
    /// A held or parked request may be overdue.
    Deadline(At),
    /// A shard's lazy frames are due, if this is still their deadline on its clock.
    LazyFrames(At, u64),
    /// A shard dials another.
    Dial { at: At, peer: PeerIndex, to: NodeId, shard: ShardId },
    /// A hello arrives.
    Open(ConnId),
    /// Bytes arrive at that side of a connection.
    Bytes { conn: ConnId, to: Side, bytes: Bytes },
    /// A partition does not hold bytes back any more.
    Unstall { conn: ConnId, to: Side },
    /// A side of a connection learns that it has ended.
    Closed { conn: ConnId, at: Side },

    /// A command is applied by the config group.
    Apply { proposal: u64, command: ConfigCommand },
    /// Its proposer gets the outcome.
    Answer { proposal: u64, reply: ConfigReply },
    /// Its proposer has waited long enough.
    GiveUp { proposal: u64 },
    /// A node's control thread learns of the state with that version.
    Learn { node: usize, version: u64 },
    /// A shard gets the state with that version from its control thread.
    Map { at: At, version: u64, registered: bool },

    /// A controller gets an event.
    Control { node: usize, life: Life, event: controller::Event },
    /// A controller's timer fires.
    Wake { node: usize, life: Life, wake_ns: u64 },
    /// The voters look at their leader.
    WatchLeader,
    /// A leader's heartbeat round reaches the voters.
    Heartbeat { node: usize, life: Life, term: u64, began: u64 },
    /// The leader learns that it succeeded.
    Confirmed { node: usize, life: Life, term: u64, version: u64 },
    /// A renewal of a lease arrives.
    RenewAsked { call: Call, sent_ns: u64, renewal: Renewal },
    /// A member is asked to seal.
    SealAsked { call: Call, epoch: Epoch, slots: Vec<SlotRange> },

    /// A client begins its next request.
    Issue { client: usize },
    /// A request arrives at a node.
    Request { client: usize, attempt: u64, node: usize },
    /// A reply arrives.
    Reply { client: usize, attempt: u64, reply: Vec<u8> },
    /// The connection that a request was sent on is gone; `executed`: perhaps.
    Broken { client: usize, attempt: u64, executed: bool },
    /// A request is sent again after a redirect or a pause.
    Resend { client: usize, attempt: u64, node: Option<usize> },
    /// A client waits no longer.
    OutOfTime { client: usize, attempt: u64 },

    /// Something happens in the coordination workload.
    Coordination(super::coordination::Step),
    /// Something happens in the workload of transactions.
    Bank(Box<super::transactions::BankEvent>),

    /// The next fault.
    Fault,
    /// Something that was waiting for a moment of a move.
    Strike { strike: super::faults::Strike, node: usize },
    /// A process dies.
    Kill { node: usize },
    /// A crashed node starts again.
    Restart { node: usize },
    /// A partition begins.
    Cut { from: usize, to: usize },
    /// A partition ends.
    Join { from: usize, to: usize },
    /// A node reaches the config group again.
    Rejoin { node: usize },
    /// Looks whether the world has come to rest.
    CheckRest,
}
