//! Executes one command on keys.

use std::rc::Rc;

use carousel_commands::{Now, reply_nothing};
use carousel_protocol::command_table::Place;
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::receipts::Stamp;
use carousel_shard::{CommitWait, Consistency, Refusal, Request};

use super::observe::{Seen, note_flush};
use super::{Executed, Failure, copy};
use crate::plan::{is_script, may_write};
use crate::search::in_transaction::may_search;
use crate::transaction::footprint::Footprint;
use crate::transaction::local::{Parking, Transaction, is_brief};
use crate::worker::{ShardGuard, ShardHandle, waits_on};

/// What a command must respect, beside the state of its slot.
#[derive(Default)]
pub(crate) struct Terms<'a> {
    /// See [`Caller::client`].
    pub(crate) client: u64,
    /// The client's quorums, and a time by which the command had arrived.
    pub(crate) consistency: (Consistency, u64),
    /// Identifies a relayed write, so that a retry takes effect once.
    pub(crate) stamp: Option<&'a mut Stamp>,
    /// See [`carousel_shard::blocking::Blocked::would_overtake`].
    pub(crate) waiter: Option<u64>,
}

/// Executes a command, appends its reply, and gives `wait` what that waits for.
///
/// # Errors
/// Nothing was executed. [`Refusal::NotAlone`] also means that the command is too slow for another thread's shard. If the refusal
/// waits, [`ShardHandle::woken`] completes when it is worth trying again.
#[inline]
pub(crate) fn execute(
    shard: &mut ShardGuard<'_>,
    now: Now,
    scope: Scope,
    request: Request<'_>,
    terms: Terms<'_>,
    out: &mut Vec<u8>,
    wait: impl FnMut(CommitWait),
) -> Result<(), Refusal> {
    let Terms { client, consistency, stamp, waiter } = terms;
    let handle = shard.handle;
    if !shard.is_own() {
        // A pause may have begun since the caller checked. It has then checked the other shard, but not yet this thread's.
        if may_write(request.spec) && handle.is_paused(now) {
            return Err(Refusal::Locked);
        }
        if !may_visit(shard, (request.spec, request.argv, request.database)) {
            return Err(Refusal::NotAlone);
        }
    }
    let (core, log) = shard.core_and_log();
    let result = core.on_behalf_of(client, |core| {
        if core.blocked.has_offers()
            && core.blocked.would_overtake(
                &core.tables,
                now,
                (request.spec, request.argv, request.database),
                waiter,
            )
        {
            reply_nothing(request.spec, &mut ReplyWriter::new(out, request.version));
            return Ok(());
        }
        core.with_stamp(request.slot, stamp, |core| {
            core.execute_in(now, (scope, request), consistency, out, |bytes| log.reserve(bytes), wait)
        })
    });
    match &result {
        Ok(()) => note_flush(handle, request.spec),
        Err(refusal) if refusal.waits() => shard.await_news(),
        Err(_) => {}
    }
    // With one shard, the caller does this once for its batch.
    if handle.shard_count > 1 {
        shard.end_batch();
    }
    result
}

/// Whether this thread may execute a command on another thread's shard. A slow one would stall both threads.
#[inline]
pub(crate) fn may_visit(shard: &ShardGuard<'_>, (spec, argv, database): Seen<'_>) -> bool {
    !(matches!(spec.place, Place::AllShards | Place::Slot | Place::Control)
        && shard.handle.has_other_members())
        && is_brief(shard, database, spec, argv)
        && !(is_script(spec) && may_search(shard.handle, (spec, argv, database)))
}

/// Executes a command on its shard's own thread, as soon as its slot allows. Also returns the nanoseconds that it took there.
pub(crate) async fn execute_at_owner(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    consistency: (Consistency, u64),
    command: OwnedCommand,
    shard: ShardId,
    scope: Scope,
    slot: SlotId,
) -> Result<(Executed, u64), Failure> {
    let there = async move |handle: Rc<ShardHandle>| {
        let (mut out, mut waits, mut parking) = (Vec::new(), Vec::new(), Parking::default());
        loop {
            let now = handle.now();
            let terms = Terms { client: caller.client, consistency, ..Terms::default() };
            let request = caller.request(command.spec, slot, command.argv());
            if !(may_write(command.spec) && handle.is_paused(now)) {
                let executed =
                    execute(&mut handle.enter_own(), now, scope, request, terms, &mut out, |wait| {
                        waits.push(wait)
                    });
                match executed {
                    Ok(()) => return Ok(((out, waits_on(shard, waits)), handle.now().mono_ns - now.mono_ns)),
                    Err(Refusal::NotAlone) => {
                        return Box::pin(execute_locked(&handle, caller, &command)).await;
                    }
                    Err(refusal) => parking.check(&handle, refusal)?,
                }
            }
            handle.woken().await;
        }
    };
    Ok(handle.run_on(shard, there).await??)
}

/// Executes a command on keys as a transaction that may wait. Returns its reply with its commit waits, and the nanoseconds that
/// it took without the wait for its locks.
pub(crate) async fn execute_locked(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    command: &OwnedCommand,
) -> Result<(Executed, u64), Refusal> {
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
