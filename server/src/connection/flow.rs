//! What an executor tells the connection's loop.

use carousel_admin::control_request::ControlRequest;
use carousel_commands::KeyPlace;
use carousel_protocol::ShardId;
use carousel_shard::Refusal;
use futures::future::LocalBoxFuture;

use super::pipeline::{Condition, Running};
use super::replicas::ReplicasWanted;
use super::transaction::ExecInParts;
use super::waits::PollTime;
use crate::execute::Transacted;
use crate::execute::blocking::Wait;
use crate::execute::transaction::exec::Exec;
use crate::plan::{Apart, OneShard, Site};

/// What has become of a request that was not refused.
pub(super) enum Begun {
    /// The request has been executed. Its reply is in the batch, and is replaced if its commit fails.
    Replied,
    /// As `Replied`. The request may have changed the session or the settings, and with them the plans of the next ones.
    Reconfigured,
    /// The request has been queued or relayed, and is observed when it executes.
    PassedOn,
    /// The connection must await this task.
    Task(Box<Task>),
    /// Nothing was executed. The request is planned again once earlier ones have come this far.
    Behind(Condition),
}

/// How the start of a request has ended. After a refusal nothing was executed, and the request is parked or gets an error.
pub(super) type Flow = Result<Begun, Refusal>;

/// A refusal that is final.
pub(super) fn refused(text: impl Into<String>) -> Flow {
    Err(Refusal::Answer(text.into()))
}

/// Ends the batch, so that the connection can await a task.
pub(super) fn later(task: Task) -> Flow {
    Ok(Begun::Task(Box::new(task)))
}

/// The part of a request that the connection awaits between two batches, because it must wait or takes long.
pub(super) enum Task {
    /// A command that waits for locks, or runs in steps.
    Locked,
    /// In a cluster, a slow command on another thread's shard.
    AtOwner(OneShard),
    /// A script that has begun. It may hold locks, so it must go on at once.
    Script(LocalBoxFuture<'static, Result<Transacted, Refusal>>),
    Direct(Running),
    Exec(Exec),
    ExecInParts(ExecInParts),
    /// `WATCH` of keys whose shards are busy.
    Watch(Vec<KeyPlace>),
    /// `WATCH` at the primaries of the keys.
    RelayWatch(Vec<KeyPlace>),
    /// A blocking command.
    Block {
        /// The end of its timeout, monotonic.
        until_ns: Option<u64>,
        /// Its places in the queues of its keys, if it has been executed and has found nothing.
        wait: Option<Wait>,
    },
    /// `CO.POLL`.
    Poll(PollTime),
    EachShard,
    Scan(ShardId),
    Apart(Apart),
    Debug(Site),
    Migrate,
    Control(ControlRequest),
    Replicas(ReplicasWanted),
}

impl Task {
    /// Whether the task begins only after the commits of earlier requests. Relayed ones could otherwise be sent again behind it, and an
    /// operator's command should find the writes in the log.
    pub(super) fn follows_commits(&self) -> bool {
        use Task::{Apart, Control, Debug, ExecInParts, Migrate, Replicas};
        matches!(self, Apart(_) | Debug(_) | Migrate | Control(_) | Replicas(_) | ExecInParts(_))
    }

    pub(super) fn may_never_end(&self) -> bool {
        matches!(self, Self::Block { .. } | Self::Poll(_) | Self::Control(_) | Self::Replicas(_))
    }
}
