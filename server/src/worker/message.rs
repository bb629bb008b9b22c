//! The messages that other threads send to a shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::controller::SealReply;
use carousel_protocol::{Epoch, Incarnation, NodeId, ShardId, SlotId};
use carousel_shard::{Reservation, Shard};
use carousel_wal::{DiskStorage, Log, LogPosition, SyncError};
use futures::channel::oneshot;

use super::checkpoint::CheckpointRequest;
use super::forwarded::ForwardedBatch;
use crate::clients::ClientAddr;
use crate::clients::places::ClientPlace;
use crate::config::ClusterState;
use crate::load::OpenLog;
use crate::peer::hello::ShardLinkHello;

/// A message from another thread.
pub enum ToShard {
    /// Loading has finished: replace the shard's state machine.
    Loaded {
        /// The state machine.
        core: Box<Shard>,
        /// The log to append to, under `appendonly yes`, and what was found in it.
        log: Option<Box<OpenLog>>,
        /// Gets the outcome.
        reply: oneshot::Sender<std::io::Result<()>>,
    },
    /// Start writing to this empty log.
    BeginLog {
        /// The log.
        log: Box<Log<DiskStorage>>,
        /// Gets the outcome. After an error the shard still has no log.
        reply: oneshot::Sender<Result<(), String>>,
    },
    /// Stop logging. Gets an error if the log was not closed cleanly.
    EndLog(oneshot::Sender<Result<(), String>>),
    /// Take a checkpoint. At most one at a time.
    Checkpoint(CheckpointRequest),
    /// Stop answering `LOADING`.
    Open,
    /// A client was accepted.
    Client {
        /// Its socket, TCP or Unix.
        stream: crate::tls::Socket,
        /// The client's address.
        addr: ClientAddr,
        /// The local address.
        laddr: ClientAddr,
        /// Its share of `maxclients`.
        place: ClientPlace,
    },
    /// Another node's shard has dialled this one.
    Link {
        /// Its hello.
        hello: ShardLinkHello,
        /// Its socket.
        stream: crate::tls::Socket,
    },
    /// Another node's proxy has dialled this shard.
    ProxyLink {
        /// Its hello.
        hello: ShardLinkHello,
        /// Its socket.
        stream: crate::tls::Socket,
    },
    /// The agreed state has changed.
    Map {
        /// The state.
        state: Arc<ClusterState>,
        /// This process' registration, once there is one.
        incarnation: Option<Incarnation>,
    },
    /// See [`Shard::grant_lease`].
    Lease {
        /// The version of the map that it needs.
        version: u64,
        /// When it ends.
        until_ns: u64,
    },
    /// Members that the node does not reach.
    Unreachable(Arc<BTreeSet<NodeId>>),
    /// A forwarded batch from another shard.
    Errand(Box<ForwardedBatch>),
    /// One of this shard's forwarded batches, with its replies.
    Return {
        /// The shard that executed it.
        shard: ShardId,
        /// The batch.
        errand: Box<ForwardedBatch>,
    },
    /// A closure to run on the shard's thread.
    Work(super::transactions::Work),
    /// Promise an epoch and report; see [`Shard::seal`](carousel_shard::Shard::seal).
    Seal {
        /// The epoch.
        epoch: Epoch,
        /// The slots. Those of other shards are ignored.
        slots: Arc<Vec<SlotId>>,
        /// Gets the reports when the promise is durable.
        reply: oneshot::Sender<SealReply>,
    },
    /// See [`Shard::change_refused`](carousel_shard::Shard::change_refused).
    ChangeRefused {
        /// The slot.
        slot: SlotId,
        /// The epoch that the change was prepared in.
        epoch: Epoch,
    },
    /// See [`Shard::reserve`](carousel_shard::Shard::reserve).
    Reserve {
        /// Whose reservation it is.
        token: u64,
        /// The shard may hold keys, and goes on serving them.
        with_keys: bool,
        /// Gets the outcome.
        reply: oneshot::Sender<Reservation>,
    },
    /// See [`Shard::release`](carousel_shard::Shard::release).
    Release {
        /// Whose reservation it was.
        token: u64,
        /// Signalled when it is done.
        reply: oneshot::Sender<()>,
    },
    /// The log is durable up to this position, or its sync has failed permanently.
    Synced(Result<LogPosition, SyncError>),
    /// The process begins as this incarnation: note it in the log, durably, before anything is acknowledged.
    Begin {
        /// Its number.
        incarnation: Incarnation,
        /// The log is intact: it has everything that the node ever acknowledged.
        whole: bool,
        /// Gets the outcome.
        reply: oneshot::Sender<Result<(), String>>,
    },
    /// Sync the log and reply. The sender is dropped if there is no log or it has failed.
    Sync(oneshot::Sender<()>),
    /// Block the thread for this long.
    StandStill(Duration),
    /// Finish what is written and stop. Replies whether the log was closed cleanly.
    Stop(oneshot::Sender<bool>),
}

/// What a shard's worker leaves to the proxy of its thread.
pub(crate) enum ToProxy {
    /// See [`ToShard::ProxyLink`].
    Link(ShardLinkHello, crate::tls::Socket),
    /// A transaction across nodes is overdue.
    Recovery(carousel_shard::distributed::Recovery),
}
