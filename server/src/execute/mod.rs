//! Executes requests on this node's shards, for clients of every port and for other nodes. Nothing here needs a socket, and nothing
//! waits for a commit: a reply comes with what it must wait for.
//!
//! | module | job |
//! |---|---|
//! | [`attempt`] | admits, executes and retries a command |
//! | [`command`] | a command that needs another thread, or locks |
//! | [`script`] | scripts, in a [`context`] that `EXEC` uses too |
//! | [`transaction`] | locks and commits the slots of one node, for `EXEC`, scripts and commands on several shards |
//! | [`blocking`] | a command that waits in the queues of its keys |
//! | [`messages`] | holds the messages of a transaction or script until its commit |
//! | [`search`] | queries |
//! | [`session`] | commands without keys |
//! | [`observe`] | statistics, the slow log, `MONITOR`, tracking and the ACL log |

pub(crate) mod attempt;
pub(crate) mod blocking;
pub(crate) mod command;
pub(crate) mod context;
pub(crate) mod copy;
mod coroutine;
pub(crate) mod databases;
pub(crate) mod debug;
pub(crate) mod each_shard;
pub(crate) mod malformed;
pub(crate) mod messages;
pub(crate) mod migrate;
pub(crate) mod migrate_target;
pub(crate) mod node_scan;
pub(crate) mod observe;
pub(crate) mod script;
pub(crate) mod search;
pub(crate) mod session;
pub(crate) mod transaction;

use carousel_node::clients::session::Session;
use carousel_protocol::ShardId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_shard::Refusal;
use carousel_shard::command::Caller;

pub(crate) use self::copy::takes_steps;
use crate::execute::messages::Finished;
use crate::plan::View;
use crate::worker::{ShardHandle, Stopped, Waits};

/// A reply, and what it waits for.
#[derive(Default)]
pub(crate) struct Executed {
    pub(crate) reply: Vec<u8>,
    /// The commits without which the reply must not leave.
    pub(crate) waits: Waits,
}

impl Executed {
    /// A reply that waits for nothing.
    pub(crate) fn ready(reply: Vec<u8>) -> Self {
        Self { reply, waits: Waits::new() }
    }
}

/// The reply to a transaction or script, and what it waits for.
pub(crate) struct Transacted {
    pub(crate) reply: Vec<u8>,
    pub(crate) finished: Finished,
}

/// An executed command, and the time that counts for it in the statistics.
pub(crate) struct Timed {
    pub(crate) executed: Executed,
    pub(crate) spent_ns: u64,
}

/// Why a command did not run.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The reply is this error.
    Refused(Refusal),
    /// The process is about to end, or the client has left.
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
}

/// The bytes that `write` writes.
pub(crate) fn reply_of(version: Version, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut ReplyWriter::new(&mut out, version));
    out
}

/// An error reply, which is the same in both protocol versions.
pub(crate) fn error_reply(text: &str) -> Vec<u8> {
    reply_of(Version::Resp2, |out| out.error(text))
}

/// The node's present shards, seen from this one. `only_shard` is the shard whose own port the client is on.
#[inline]
pub(crate) fn view(handle: &ShardHandle, only_shard: Option<ShardId>) -> View {
    View {
        own_slot: handle.first_slot(),
        shard_count: handle.shard_count,
        may_cross_slots: handle.may_cross_slots(),
        only_shard,
    }
}

/// The caller of a session's next command.
#[inline]
pub(crate) fn caller(handle: &ShardHandle, session: &Session) -> Caller {
    let Session { database, version, counts_as_use, id: client, is_tls, .. } = *session;
    let only_shard = session.kind().only_shard();
    // The password may have been removed since the client connected.
    let is_in = session.authenticated || session.login.is_open && !handle.settings().has_password;
    let user = is_in.then_some(session.login.user);
    Caller { user, database, version, counts_as_use, client, only_shard, is_tls }
}
