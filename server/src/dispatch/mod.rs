//! Plans a request and executes it. Nothing here needs a socket.
//!
//! [`plan`] decides where a command runs. What runs it depends on where its keys are:
//!
//! | keys | mechanism | module |
//! |---|---|---|
//! | one shard | executed there, directly or in a forwarded batch | `carousel_shard::command` |
//! | several shards, short | a multi-shard batch, with the shards' states in hand | [`multi_shard`] |
//! | several shards otherwise | lock the slots, execute, commit | [`locks`], [`coordinator`] |
//!
//! `EXEC` ([`exec`]) and scripts ([`script`]) run their commands in a [`transaction::Transaction`]. It takes no locks while
//! it stays on one shard and does not wait.

mod coordinator;
mod copy;
mod coroutine;
mod cross;
pub(crate) mod debug;
pub(crate) mod each_shard;
mod events;
pub(crate) mod exec;
pub(crate) mod hooks;
mod locks;
pub(crate) mod migrate;
mod migrate_target;
pub(crate) mod multi_shard;
pub(crate) mod plan;
mod ready_keys;
pub(crate) mod script;
pub(crate) mod split;
mod squash;
mod transaction;

use carousel_node::clients::ClientRegistry;
use carousel_node::clients::session::Session;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_shard::Refusal;
use carousel_shard::command::Caller;

pub(crate) use self::coordinator::{Coordinator, execute_locked};
pub(crate) use self::copy::takes_steps;
use self::plan::View;
use crate::worker::{ShardHandle, Stopped};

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
