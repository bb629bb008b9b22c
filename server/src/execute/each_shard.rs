//! Reads that each shard answers separately, without slot locks.

use std::pin::pin;
use std::rc::Rc;

use carousel_commands::{Now, draw};
use carousel_node::limits;
use carousel_protocol::ShardId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Merge};
use carousel_protocol::resp::Version;
use carousel_runtime::current;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{Refusal, Shard};
use futures::future::{join_all, select};

use super::Failure;
use super::transaction::Transaction;
use super::transaction::footprint::Footprint;
use crate::worker::{LogSpace, ShardHandle, Waits, waits_on};

/// On a shard with more keys of the database, `KEYS` takes longer than locking all slots does.
const LISTED_AT_ONCE_MAX: usize = 4096;

/// Executes `DBSIZE`, `KEYS` or `RANDOMKEY` on this thread, one shard after the other. `None` if the caller must take the slower
/// way: a shard was busy, or the parts do not show one moment.
///
/// They do if no shard has had a key made or removed, or a slot locked, between its part and the last one.
pub(crate) fn try_at_once(
    handle: &ShardHandle,
    now: Now,
    command: &OwnedCommand,
    version: Version,
) -> Option<(Vec<u8>, Waits)> {
    let state_of = |core: &Shard| (core.tables.count_changes(), core.locks.grants());
    let mut parts = Vec::new();
    let mut states = Vec::new();
    let mut waits = Waits::new();
    for id in handle.shards() {
        let mut shard = handle.try_enter(id)?;
        let (core, log) = shard.core_and_log();
        if command.spec.id == CommandId::Keys
            && core.tables.keys_in(command.database).is_none_or(|keys| keys > LISTED_AT_ONCE_MAX)
        {
            return None;
        }
        let mut out = Vec::new();
        let holds = command.execute(core, now, version, &mut out, &|bytes| log.reserve(bytes)).ok()?;
        waits.extend(waits_on(id, holds));
        parts.push(Part::new(core, command, out));
        states.push(state_of(core));
    }
    states.pop();
    let is_unchanged = |(id, state)| handle.try_enter(id).is_some_and(|shard| state_of(&shard.core) == state);
    // A random key was there at some moment, but the reply that there is none is about all shards.
    let has_drawn = parts.iter().any(|part| part.weight.0 > 0);
    let is_valid = has_drawn || handle.shards().zip(states).all(is_unchanged);
    is_valid.then(|| (merge(command.spec, version, parts), waits))
}

/// Executes a read on each shard, and merges the replies.
pub(crate) async fn execute(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
) -> Result<Vec<u8>, Failure> {
    let parts = join_all(handle.shards().map(|shard| read(handle, shard, caller, command))).await;
    Ok(merge(command.spec, caller.version, parts.into_iter().collect::<Result<_, _>>()?))
}

/// One shard's reply, once it may be sent. It may take long, so the shard's own thread executes it.
pub(super) async fn read(
    handle: &Rc<ShardHandle>,
    shard: ShardId,
    caller: Caller,
    command: &OwnedCommand,
) -> Result<Part, Failure> {
    let command = command.clone();
    let read = async move |handle: Rc<ShardHandle>| {
        let execute = |core: &mut Shard, log: &LogSpace<'_>| {
            let mut out = Vec::new();
            let waits =
                command.execute(core, handle.now(), caller.version, &mut out, &|bytes| log.reserve(bytes))?;
            Ok((Part::new(core, &command, out), waits_on(shard, waits)))
        };
        let executed = {
            let mut shard = handle.enter_own();
            let (core, log) = shard.core_and_log();
            execute(core, &log)
        };
        if !executed.as_ref().is_err_and(Refusal::waits) {
            return executed;
        }
        let mut footprint = Footprint::of_shards([shard].into_iter()).with_locks();
        footprint.lists = true;
        let mut transaction = Transaction::begin(&handle, caller, footprint).await?;
        let executed = transaction.act_with_log(shard, execute);
        let waits = transaction.finish();
        executed.map(|(part, _)| (part, waits))
    };
    let (part, waits) = handle.run_on(shard, read).await??;
    Ok(Part { reply: handle.when_released((part.reply, waits)).await, ..part })
}

/// Makes all shards publish their counters, so that `INFO` includes earlier commands. Does not wait long for a slow
/// shard.
pub(crate) async fn publish_metrics(handle: &Rc<ShardHandle>) {
    let published =
        join_all(handle.shards().map(|shard| handle.on_shard(shard, |handle| handle.publish_metrics())));
    select(pin!(published), pin!(current::sleep(limits::PUBLISH_PATIENCE))).await;
}

/// One shard's reply to a command on all keys.
pub(crate) struct Part {
    pub(super) reply: Vec<u8>,
    /// If any shard's reply will do: the shard's number of keys in the database, and a random number.
    weight: (usize, u64),
}

impl Part {
    pub(crate) fn new(core: &mut Shard, command: &OwnedCommand, reply: Vec<u8>) -> Self {
        if command.spec.merge != Merge::Any {
            return Self { reply, weight: (0, 0) };
        }
        // Only a member has slots that it does not serve.
        let keys =
            core.tables.keys_in(command.database).filter(|_| core.cluster().is_none()).unwrap_or_else(|| {
                let counted = core.stats().keys_by_database();
                counted.iter().find(|of| of.database == command.database).map_or(0, |of| of.keys as usize)
            });
        Self { reply, weight: (keys, core.tables.roll()) }
    }
}

/// Merges the replies of all shards. If any will do, picks a random one, weighted by the shards' numbers of keys.
pub(crate) fn merge(spec: &CommandSpec, version: Version, mut parts: Vec<Part>) -> Vec<u8> {
    if spec.merge == Merge::Any {
        let first = draw(parts[0].weight.1, || parts.iter().map(|part| part.weight.0));
        parts.rotate_left(first.unwrap_or(0));
    }
    let replies: Vec<_> = parts.into_iter().map(|part| (part.reply, Vec::new())).collect();
    carousel_shard::merge::merge(spec.merge, version, &replies)
}
