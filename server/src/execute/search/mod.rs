//! The `FT.*` commands that read an index. A [`Reader`] gets the parts of its result from the primaries, or inside a transaction from the
//! shard that the transaction is on.
//!
//! The relay has the calls to the primaries and the commands that change an index. The [worker](crate::worker::indexing) keeps the indexes current.

mod dialect;
pub(crate) mod in_transaction;
mod queries;

use std::rc::Rc;
use std::sync::Arc;

use carousel_acl::{Context, Denial};
use carousel_cluster::SlotMask;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Database, SlotId};
use carousel_search::limits::QUERY_STEP_NS;
use carousel_search::{Definition, Error, Pace, Part, Request, Task};
use carousel_shard::command::{Caller, OwnedCommand};
use futures::future::LocalBoxFuture;

use crate::worker::ShardHandle;
use crate::worker::indexing::{HeldSlot, SearchHost};

/// An index, the command that reads it, and the monotonic time at which that is late.
pub(crate) type Asked<'a> = (&'a Arc<Definition>, &'a OwnedCommand, u64);

/// Answers one command.
pub(crate) struct Reader<'a> {
    pub(crate) handle: &'a Rc<ShardHandle>,
    pub(crate) source: Source<'a>,
}

/// Where the parts of a result come from.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    Primaries(&'a dyn Primaries),
    /// This thread's shard, where a transaction has the slot of an unsharded database.
    Transaction(HeldSlot),
}

/// The way to the primaries of all slots.
pub(crate) trait Primaries {
    /// Their answers, which together cover each slot of the command's database once.
    fn ask<'a>(&'a self, asked: Asked<'a>, task: Task) -> LocalBoxFuture<'a, Result<Vec<Part>, Error>>;

    /// Whether they are more than one shard.
    fn are_several(&self) -> bool;
}

/// The database's home, if that has all keys which the index can have.
pub(crate) fn home_of_index(index: &Definition, database: Database) -> Option<SlotId> {
    database.lasting_home().filter(|_| index.prefixes.iter().all(|prefix| database.keeps_at_home(prefix)))
}

/// Whether a command is a query that a relayed transaction or script may run in this database.
#[inline]
pub(crate) fn may_query_in_transaction(handle: &ShardHandle, spec: &CommandSpec, database: Database) -> bool {
    spec.is_query() && handle.node.map().state.databases.route(database).lasting_home().is_some()
}

/// The reply to a query of a transaction. It must run on the thread of the slot's shard, and waits only while that writes an index.
pub(crate) async fn query_in_transaction(
    handle: Rc<ShardHandle>,
    caller: Caller,
    command: OwnedCommand,
    held: HeldSlot,
) -> Vec<u8> {
    let reader = Reader { handle: &handle, source: Source::Transaction(held) };
    loop {
        let version = handle.node.search.catalog.version();
        let mut reply = Vec::new();
        let read = reader.read(caller, &command, &mut writer(&handle, &mut reply, caller.version)).await;
        let text = match read {
            Ok(()) => return reply,
            // The index has been altered or dropped meanwhile.
            Err(Error::Retry) if handle.node.search.catalog.version() != version => continue,
            // `TRYAGAIN` would tell the client to send the whole script again.
            Err(Error::Retry) => "ERR The index is not available on this node yet".into(),
            Err(error) => error.into_text(),
        };
        reply.clear();
        ReplyWriter::new(&mut reply, caller.version).error(&text);
        return reply;
    }
}

/// Writes a reply up to its limit. Each row repeats the names of its columns, which the limit on rows does not count.
pub(crate) fn writer<'a>(handle: &ShardHandle, reply: &'a mut Vec<u8>, version: Version) -> ReplyWriter<'a> {
    let bytes_max = handle.settings().output_bytes_max.min(2 * handle.node.settings().working_bytes());
    ReplyWriter::new(reply, version).up_to(bytes_max)
}

pub(crate) fn deadline_ns(handle: &ShardHandle, timeout_ms: u64) -> u64 {
    handle.now().mono_ns + timeout_ms * 1_000_000
}

/// Does the part of this thread's shard. Returns it with those of the slots that it covers.
pub(crate) async fn execute_task(
    handle: &ShardHandle,
    host: &SearchHost<'_>,
    (index, command): (&Arc<Definition>, &OwnedCommand),
    slots: &SlotMask,
    task: Task,
) -> Result<(Part, SlotMask), Error> {
    let arguments: Vec<_> = command.argv().iter().skip(2).collect();
    let request =
        task.has_request().then(|| Request::parse(index, command.spec.id, &arguments)).transpose()?;
    let pace = Pace::new(host, QUERY_STEP_NS).with_result_bytes(handle.node.settings().working_bytes());
    handle.indexes().execute((index.fingerprint, slots), (task, request.as_ref()), host, &pace).await
}

impl<'a> Reader<'a> {
    /// An index shows every key with its prefixes, so the user must have them all.
    pub(crate) fn check_prefixes(
        &self,
        caller: Caller,
        command: &OwnedCommand,
        index: &Definition,
        writes: bool,
    ) -> Result<(), Error> {
        let node = &self.handle.node;
        let Some(account) = node.limits_of(caller.user) else { return Ok(()) };
        if account.user.has_prefixes(command.spec, command.argv(), command.database, &index.prefixes, writes)
        {
            return Ok(());
        }
        let context = match self.source {
            Source::Primaries(_) => Context::TopLevel,
            Source::Transaction(held) if held.is_in_script => Context::Script,
            Source::Transaction(_) => Context::Multi,
        };
        node.log_denial(&account, Denial::Key(&index.prefixes[0]), context, caller.client, self.handle.now());
        Err(Error::Refused("NOPERM No permissions to access all keys with the prefixes of the index".into()))
    }

    fn host(&self, until_ns: u64) -> SearchHost<'a> {
        match self.source {
            Source::Primaries(_) => SearchHost::new(self.handle, until_ns),
            Source::Transaction(held) => SearchHost::in_transaction(self.handle, until_ns, held),
        }
    }

    /// Parts that together cover each slot of the command's database once.
    async fn ask(&self, asked: Asked<'_>, task: Task) -> Result<Vec<Part>, Error> {
        match self.source {
            Source::Primaries(primaries) => primaries.ask(asked, task).await,
            Source::Transaction(held) => {
                let (index, command, until_ns) = asked;
                if home_of_index(index, command.database).is_none() {
                    return Err(Error::Refused(
                        "ERR A transaction or script cannot search an index that has spread keys".into(),
                    ));
                }
                let slots = SlotMask::from_iter([held.slot]);
                let host = self.host(until_ns);
                let (part, _) = execute_task(self.handle, &host, (index, command), &slots, task).await?;
                Ok(vec![part])
            }
        }
    }

    /// Whether the parts come from several shards.
    fn is_spread(&self, (index, command, _): Asked<'_>) -> bool {
        home_of_index(index, command.database).is_none()
            && matches!(self.source, Source::Primaries(primaries) if primaries.are_several())
    }
}
