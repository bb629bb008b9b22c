//! The messages that the control thread sends to a shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_cluster::config::ClusterState;
use carousel_cluster::controller::SealReply;
use carousel_peer::dial::Dialer;
use carousel_protocol::{Epoch, Incarnation, NodeId, SlotId};
use carousel_shard::mode_change::{Progress, Round};
use carousel_shard::{Reservation, Shard};
use carousel_wal::{DiskStorage, Log, LogPosition, LogReport, SyncError};
use futures::channel::oneshot;

use super::checkpoint_request::CheckpointRequest;
use crate::clients::ClientAddr;
use crate::clients::places::ClientPlace;

/// See [`ToShard::ChangeMode`].
pub enum ModeWork {
    /// Send these steps to their slots.
    Send(Round),
    /// Wait until all replicas of these slots have what their primaries have now.
    AwaitReplicas(Box<SlotMask>),
}

/// Gets the answers to the steps, if there are any. An error is the text of a reply.
pub type ModeReply = oneshot::Sender<Result<Vec<(SlotId, Progress)>, String>>;

/// A log to append to, and what was found in it.
pub type OpenLog = (Log<DiskStorage>, LogReport);

/// A message to a shard.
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
        stream: carousel_tls::Socket,
        /// The client's address.
        addr: ClientAddr,
        /// The local address.
        laddr: ClientAddr,
        /// Its share of `maxclients`.
        place: ClientPlace,
    },
    /// Work on all nodes for a change of mode. A shard's thread does it, because it has links to all primaries.
    ChangeMode(ModeWork, ModeReply),
    /// The agreed state has changed.
    Map {
        /// The state.
        state: Arc<ClusterState>,
        /// This process' registration, once there is one.
        incarnation: Option<Incarnation>,
    },
    /// See [`carousel_shard::view::Control::grant_lease`].
    Lease {
        /// The version of the map that it needs.
        version: u64,
        /// When it ends.
        until_ns: u64,
    },
    /// Members that the node does not reach.
    Unreachable(Arc<BTreeSet<NodeId>>),
    /// Run a closure on the state machine; see [`ShardSender::ask`].
    Run(Box<dyn FnOnce(&mut Shard) + Send>),
    /// Let the parked requests try again.
    WakeWaiting,
    /// Publish the shard's current figures, and reply.
    PublishFigures(oneshot::Sender<()>),
    /// The dialer for links to other nodes. The shard opens no link before it has one.
    Dialer(Dialer),
    /// Promise an epoch and report; see [`carousel_shard::view::Control::seal`].
    Seal {
        /// The epoch.
        epoch: Epoch,
        /// The slots. Those of other shards are ignored.
        slots: Arc<Vec<SlotId>>,
        /// Gets the reports when the promise is durable.
        reply: oneshot::Sender<SealReply>,
    },
    /// See [`carousel_shard::view::Control::change_refused`].
    ChangeRefused {
        /// The slot.
        slot: SlotId,
        /// The epoch that the change was prepared in.
        epoch: Epoch,
    },
    /// See [`carousel_shard::view::Control::reserve`].
    Reserve {
        /// Whose reservation it is.
        token: u64,
        /// The shard may hold keys, and goes on serving them.
        with_keys: bool,
        /// Gets the outcome.
        reply: oneshot::Sender<Reservation>,
    },
    /// See [`carousel_shard::view::Control::release`].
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

/// Sends messages to one shard, in order. Cloning is cheap.
#[derive(Clone)]
pub struct ShardSender(Arc<dyn Fn(ToShard) + Send + Sync>);

impl ShardSender {
    /// `send` must not wait for the shard.
    pub fn new(send: impl Fn(ToShard) + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }

    /// Queues a message, and wakes the shard.
    pub fn send(&self, message: ToShard) {
        (self.0)(message);
    }

    /// Runs `work` on the shard's state machine, on its thread. The receiver fails if the shard has stopped.
    pub fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Shard) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (reply, answer) = oneshot::channel();
        self.send(ToShard::Run(Box::new(move |core| drop(reply.send(work(core))))));
        answer
    }
}
