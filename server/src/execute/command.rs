//! Executes a command on keys that needs its shard's own thread, or locks.

use carousel_shard::command::CommandRef;
use std::rc::Rc;

use carousel_protocol::command_table::Place;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{Consistency, Refusal};

use super::attempt::{Patience, Terms, attempt};
use super::search::in_transaction::may_search;
use super::transaction::footprint::Footprint;
use super::transaction::{Transaction, is_brief};
use super::{Executed, Failure, Timed, copy};
use crate::plan::OneShard;
use crate::worker::{ShardGuard, ShardHandle, waits_on};

/// Whether this thread may execute a command on another thread's shard. A slow one would stall both threads.
#[inline]
pub(crate) fn may_visit(shard: &ShardGuard<'_>, command: CommandRef<'_>) -> bool {
    let CommandRef { spec, argv, database } = command;
    let covers_shard = matches!(spec.place, Place::AllShards | Place::Slot | Place::Control);
    if covers_shard && shard.handle.has_other_members() {
        return false;
    }
    is_brief(shard, database, spec, argv) && !(spec.is_script() && may_search(shard.handle, command))
}

/// Executes a command on its shard's own thread, as soon as its slot allows.
pub(crate) async fn execute_at_owner(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    consistency: Consistency,
    command: OwnedCommand,
    OneShard { shard, scope, slot }: OneShard,
) -> Result<Timed, Failure> {
    let there = async move |handle: Rc<ShardHandle>| {
        let request = caller.request(command.spec, slot, command.argv());
        let execute = || {
            let now = handle.now();
            let mut out = Vec::new();
            let mut waits = Vec::new();
            let terms = Terms { client: caller.client, consistency, ..Terms::default() };
            attempt(&handle, now, shard, scope, request, terms, &mut out, |wait| waits.push(wait))?;
            let executed = Executed { reply: out, waits: waits_on(shard, waits) };
            Ok(Timed { executed, spent_ns: handle.now().mono_ns - now.mono_ns })
        };
        match Patience::OfClient(None).retry(&handle, execute).await {
            Err(Refusal::NotAlone) => Box::pin(execute_locked(&handle, caller, &command)).await,
            executed => executed,
        }
    };
    Ok(handle.run_on(shard, there).await??)
}

/// Executes a command on keys as a transaction that may wait. The wait for its locks does not count as its time.
pub(crate) async fn execute_locked(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
) -> Result<Timed, Refusal> {
    let spec = command.spec;
    let argv = command.argv();
    let footprint = Footprint::of_command(handle, spec, argv).with_locks();
    let mut transaction = Transaction::begin(handle, caller, footprint).await?;
    let reply = match transaction.copies_in_steps(spec, argv) {
        true => Box::pin(copy::in_steps(&mut transaction, command)).await,
        false => transaction.reply_to(command),
    };
    let spent_ns = handle.now().mono_ns - transaction.now.mono_ns;
    let executed = Executed { reply, waits: transaction.finish() };
    Ok(Timed { executed, spent_ns })
}
