//! What the control thread asks of a shard for a checkpoint.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use carousel_wal::CheckpointHeader;
use futures::channel::oneshot;
use tokio::sync::mpsc;

/// Where a checkpoint goes.
#[derive(Debug)]
pub enum CheckpointPlace {
    /// Next to the shard's log, which is cut once the checkpoint is published.
    Log {
        /// Bytes of the log to keep after the cut.
        retention: u64,
        /// The log goes on in a new segment, so that none of its present files is needed afterwards.
        replaces_all: bool,
    },
    /// In the directory of a new log that will replace the data on disk.
    Beside {
        /// The directory.
        dir: PathBuf,
        /// The checkpoint's header.
        header: CheckpointHeader,
        /// When it ends.
        moment: Moment,
    },
}

/// The common point in time at which the checkpoints of all shards end.
#[derive(Debug)]
pub struct Moment {
    /// Signalled when the shard has walked all its slots. Later changes are written too.
    pub is_ready: oneshot::Sender<()>,
    /// Signals that all shards are ready and writes are paused. Dropped if that will not happen.
    pub is_now: oneshot::Receiver<()>,
    /// Signalled when this shard no longer needs writes to be paused.
    pub is_over: oneshot::Sender<()>,
}

/// A request for a shard's checkpoint.
#[derive(Debug)]
pub struct CheckpointRequest {
    /// Where it goes.
    pub place: CheckpointPlace,
    /// The checkpoint runs faster while a client waits for it.
    pub waiting: Waiting,
    /// Signalled when the checkpoint is durable but not yet published.
    pub prepared: oneshot::Sender<Result<Prepared, String>>,
    /// The stages, each sent when all shards have finished the previous one. If the channel closes before `Publish`,
    /// the checkpoint is discarded.
    pub stages: mpsc::UnboundedReceiver<(Stage, oneshot::Sender<Result<(), String>>)>,
}

/// The stages of a prepared checkpoint, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Wait for the transactions that hold locks here. That includes every unfinished one of which any checkpoint has a
    /// part: it locked its slots on all shards before that checkpoint was prepared.
    Seal,
    /// Sync the log. Those transactions are then on stable storage on all their shards.
    Sync,
    /// Log durably that they are committed. Each log then shows that without the others.
    Settle,
    /// Make the checkpoint current, and cut the log.
    Publish,
}

impl Stage {
    /// All, in order.
    pub const ALL: [Self; 4] = [Self::Seal, Self::Sync, Self::Settle, Self::Publish];
}

/// A checkpoint that is ready to be published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prepared {
    /// Its length.
    pub bytes: u64,
    /// Keys in it.
    pub keys: u64,
    /// The shard's change count when the checkpoint began. It contains all those changes.
    pub changes: u64,
}

/// The number of waiters for the running or the next checkpoint. Shared by all shards.
#[derive(Clone, Default, Debug)]
pub struct Waiting(Arc<AtomicUsize>);

/// Counts as one waiter until it is dropped.
#[derive(Debug)]
pub struct Waiter(Waiting);

impl Waiting {
    /// Adds a waiter.
    #[must_use = "the wait ends when it is dropped"]
    pub fn join(&self) -> Waiter {
        self.0.fetch_add(1, Ordering::Relaxed);
        Waiter(self.clone())
    }

    /// Whether there is a waiter.
    pub fn is_anybody(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}
