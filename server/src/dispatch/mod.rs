//! Plans a request and executes it. Nothing here needs a socket.
//!
//! [`plan`] decides where a command runs. There are three ways to run it:
//!
//! | way | when | where |
//! |---|---|---|
//! | direct | a brief command on one shard, or any on this thread's shard | `carousel_shard::command`, under the shard's mutex |
//! | [transaction](transaction) | `EXEC`, scripts, commands on several shards, slow commands on another shard | this thread |
//! | forwarded | in a cluster, a command or script on another shard | [`crate::worker::forwarded`] |

mod copy;
pub(crate) mod coroutine;
pub(crate) mod debug;
pub(crate) mod each_shard;
pub(crate) mod exec;
mod footprint;
pub(crate) mod hooks;
pub(crate) mod migrate;
mod migrate_target;
pub(crate) mod plan;
pub(crate) mod script;
mod transaction;

use std::rc::Rc;

use carousel_node::clients::ClientRegistry;
use carousel_node::clients::session::Session;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{CommitWait, Refusal};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

pub(crate) use self::copy::takes_steps;
pub(crate) use self::footprint::{Footprint, key_slots};
use self::plan::View;
pub(crate) use self::transaction::{OVERTAKEN_NS, Transaction, is_brief};
use crate::worker::{ShardHandle, Stopped, Waits};

pub(crate) const CANNOT_SAVE: &str = "MISCONF The last checkpoint has failed, and without a log a restart finds nothing newer: writes are refused \
until one succeeds. The server's log says why (setting stop-writes-on-bgsave-error)";

/// Why a command did not run.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The reply is this error.
    Refused(Refusal),
    /// The process is about to end.
    Stopped,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Stopped> for Failure {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

impl Failure {
    pub(crate) fn error(text: impl Into<String>) -> Self {
        Self::Refused(Refusal::Answer(text.into()))
    }

    /// The error reply.
    pub(crate) fn into_reply(self, version: Version) -> Result<Vec<u8>, Stopped> {
        let Self::Refused(refusal) = self else { return Err(Stopped) };
        Ok(reply_of(version, |out| out.error(&refusal.into_text())))
    }
}

/// Executes a command on keys as a transaction that may wait. Returns its reply with its commit waits, and the nanoseconds that
/// it took without the wait for its locks.
pub(crate) async fn execute_locked(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
) -> Result<((Vec<u8>, Waits), u64), Refusal> {
    let (spec, argv) = (command.spec, command.argv());
    let footprint = Footprint::of_command(handle, spec, argv).with_locks();
    let mut transaction = Transaction::begin(handle, caller, footprint).await?;
    let reply = match transaction.copies_in_steps(spec, argv) {
        true => Box::pin(copy::in_steps(&mut transaction, command)).await,
        false => transaction.reply_to(command),
    };
    let spent_ns = handle.now().mono_ns - transaction.now.mono_ns;
    Ok(((reply, transaction.finish()), spent_ns))
}

/// A reply, and what it waits for on its shard.
type WaitingReply = (Vec<u8>, Vec<CommitWait>);

/// See [`crate::worker::RunAlone`].
pub(crate) fn run_alone(
    handle: Rc<ShardHandle>,
    caller: Caller,
    command: OwnedCommand,
) -> LocalBoxFuture<'static, Result<WaitingReply, Refusal>> {
    let run = async move {
        let (reply, waits) = if plan::is_script(command.spec) {
            let slot = plan::first_slot(command.spec, command.argv());
            match script::execute(handle.clone(), caller, command, slot).await {
                Ok(executed) => executed,
                Err(Failure::Refused(refusal)) => return Err(refusal),
                Err(Failure::Stopped) => std::future::pending().await,
            }
        } else {
            execute_locked(&handle, caller, &command).await?.0
        };
        let (own, others): (Waits, Waits) = waits.into_iter().partition(|(shard, _)| *shard == handle.id);
        Ok((handle.when_released((reply, others)).await, own.into_iter().map(|(_, wait)| wait).collect()))
    };
    run.boxed_local()
}

/// The bytes that `write` writes.
pub(crate) fn reply_of(version: Version, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut ReplyWriter::new(&mut out, version));
    out
}

/// The planner's current view of the node from this shard.
#[inline]
pub(crate) fn view(handle: &ShardHandle) -> View {
    View {
        own_slot: handle.first_slot(),
        shard_count: handle.shard_count,
        may_cross_slots: handle.may_cross_slots(),
        is_loading: handle.is_loading(),
        is_busy: handle.node.scripts.running.is_busy(),
    }
}

/// The caller of a session's next command.
#[inline]
pub(crate) fn caller(handle: &ShardHandle, session: &Session) -> Caller {
    let Session { database, version, counts_as_use, id: client, only_shard, .. } = *session;
    // The password may have been removed since the client connected.
    let is_in = session.authenticated || session.login.is_open && !handle.has_password();
    let user = is_in.then_some(session.login.user);
    Caller { user, database, version, counts_as_use, client, only_shard }
}

/// A session that is in no client list, for the commands of scripts and of other nodes that need no key.
pub(crate) fn detached_session(handle: &ShardHandle) -> Session {
    let nowhere = std::net::SocketAddr::from(([0, 0, 0, 0], 0));
    let client =
        std::sync::Arc::new(ClientRegistry::default()).register(nowhere, nowhere, handle.id, handle.now());
    let mut session = Session::new(client, &handle.node.settings());
    (session.id, session.authenticated) = (0, true);
    session
}
