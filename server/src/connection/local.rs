//! Executes a command on the keys of this node: at once if its shards are free, and otherwise as a [`Task`].

use carousel_commands::{Now, cluster_scan_without_slot};
use carousel_protocol::command_table::Place;
use carousel_protocol::{ShardId, SlotId, key_slot};
use carousel_shard::command::{OwnedCommand, Scope};
use carousel_shard::{CommitWait, Refusal};
use futures::FutureExt as _;

use super::flow::{Begun, Flow, Task, later, refused};
use super::pipeline::{Blocker, Pipeline, relays_after};
use super::requester::Requester;
use super::waiting::WaitingClient;
use crate::execute::attempt::{Terms, attempt};
use crate::execute::command::execute_at_owner;
use crate::execute::transaction::footprint::Footprint;
use crate::execute::transaction::{OVERTAKEN_NS, Transaction};
use crate::execute::{Executed, Failure, Timed, each_shard, malformed, node_scan, script, takes_steps};
use crate::plan::{Apart, Incoming, OneShard, Target};

/// Executes a command on one shard, on this thread.
#[inline]
pub(super) fn on_shard(
    requester: &Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
    one: OneShard,
) -> Flow {
    let OneShard { shard, scope, slot } = one;
    let for_shard = requester.caller().request(request.spec, slot, request.argv);
    let consistency = pipeline.consistency(requester, now);
    let terms = Terms { client: requester.session.id, consistency, ..Terms::default() };
    let out = pipeline.out();
    let start = out.len();
    // Nearly every reply waits for one thing at most, and that needs no allocation.
    let mut first_wait = CommitWait::None;
    let mut further_waits = Vec::new();
    let add_wait = |wait| match first_wait {
        CommitWait::None => first_wait = wait,
        _ => further_waits.push(wait),
    };
    let executed = attempt(&requester.handle, now, shard, scope, for_shard, terms, out, add_wait).map(drop);
    if let Err(refusal) = executed {
        return after_refusal(requester, pipeline, now, request, one, refusal);
    }
    pipeline.await_commit(shard, first_wait, start);
    for wait in further_waits {
        pipeline.await_commit(shard, wait, start);
    }
    Ok(Begun::Replied)
}

/// Finds another way for a command that a shard has refused, or passes the refusal on.
#[cold]
fn after_refusal(
    requester: &Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
    one: OneShard,
    refusal: Refusal,
) -> Flow {
    let Incoming { spec, argv, .. } = *request;
    let OneShard { shard, scope, slot } = one;
    let handle = &requester.handle;
    let holder = || handle.try_enter(shard)?.core.holder_of(slot);
    match refusal {
        Refusal::Redirect(_) if malformed::has_no_keys(spec, argv) => {
            malformed::reply(requester.caller(), now, spec, argv, pipeline.out());
            return Ok(Begun::Replied);
        }
        Refusal::NotAlone if handle.has_other_members() && shard != handle.id => {
            return later(Task::AtOwner(one));
        }
        Refusal::NotAlone => return locked(requester, pipeline, now, request, Target::One(one)),
        Refusal::Locked
            if scope == Scope::Slot
                && let Some(mut last) = holder() =>
        {
            let mut backoff = handle.backoff();
            while backoff.pause_for(last) {
                let Some(next) = holder() else { return on_shard(requester, pipeline, now, request, one) };
                last = next;
            }
            // If one transaction follows another, only a claim gets this command in between.
            let now_ns = handle.now().mono_ns;
            let first = pipeline.first_blocker(Blocker { transaction: last, since_ns: now_ns });
            let is_overtaken = last != first.transaction && now_ns > first.since_ns + OVERTAKEN_NS;
            if is_overtaken && requester.session.consistency().is_plain() {
                return later(Task::Locked);
            }
        }
        // A command on the keys of the whole node gets its turn by claiming all slots.
        Refusal::Locked
            if spec.place == Place::AllShards
                && scope == Scope::Shard
                && requester.kind().only_shard().is_none() =>
        {
            return later(Task::Locked);
        }
        _ => {}
    }
    if refusal.waits() {
        handle.await_news_of(shard);
    }
    Err(refusal)
}

/// Carries out [`Task::AtOwner`]. A read that this node's copy refuses there goes to the primary.
pub(super) async fn at_owner(
    mut client: WaitingClient<'_>,
    command: &OwnedCommand,
    one: OneShard,
) -> Result<Timed, Failure> {
    let requester = client.requester;
    let handle = &requester.handle;
    let begun = handle.now();
    let consistency = client.pipeline.consistency(requester, begun);
    match execute_at_owner(handle, requester.caller(), consistency, command.clone(), one).await {
        Err(Failure::Refused(refusal)) if relays_after(requester, &refusal) => {
            let executed = Executed::ready(client.read_at_primary(command, one.slot).await);
            Ok(Timed { executed, spent_ns: handle.now().mono_ns - begun.mono_ns })
        }
        result => result,
    }
}

/// Executes a command as a transaction of its own.
pub(super) fn locked(
    requester: &Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
    target: Target,
) -> Flow {
    let Incoming { spec, argv, .. } = *request;
    let mut footprint = Footprint::of_command(&requester.handle, spec, argv).with_locks();
    let mut transaction =
        match Transaction::try_begin(&requester.handle, requester.caller(), now, &mut footprint) {
            Err(refusal) if refusal.waits() => return later(Task::Locked),
            begun => begun?,
        };
    let start = pipeline.out().len();
    let result = transaction.execute(spec, argv, target, pipeline.out());
    let waits = transaction.finish();
    result?;
    pipeline.await_commits(waits, requester.write_quorum_if(spec.may_write()), start);
    Ok(Begun::Replied)
}

/// `COPY` or `RENAME`. A source whose shard is busy counts as too big for one step.
pub(super) fn copy(
    requester: &Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
    target: Target,
) -> Flow {
    let Requester { handle, session, .. } = requester;
    let source = request.argv.get(1);
    let shard = handle.owner(key_slot(source));
    if handle.try_enter(shard).is_none_or(|shard| takes_steps(&shard.core, session.database, source)) {
        return later(Task::Locked);
    }
    match target {
        Target::One(one) => on_shard(requester, pipeline, now, request, one),
        _ => locked(requester, pipeline, now, request, target),
    }
}

/// Reads all shards, without the locks of all slots if nothing changes meanwhile.
pub(super) fn read_all_shards(
    requester: &Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
) -> Flow {
    let command = requester.owned(request.spec, request.argv);
    match each_shard::try_at_once(&requester.handle, now, &command, requester.session.version) {
        Some((reply, waits)) => pipeline.reply_with(Executed { reply, waits }, None),
        None => locked(requester, pipeline, now, request, Target::All),
    }
}

/// `SCAN`, without the way to the threads of its shards if those are free.
pub(super) fn scan(
    requester: &Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
    shard: ShardId,
) -> Flow {
    let command = requester.owned(request.spec, request.argv);
    match node_scan::try_at_once(&requester.handle, now, command, requester.session.version, shard) {
        Some((reply, waits)) => pipeline.reply_with(Executed { reply, waits }, None),
        None => later(Task::Scan(shard)),
    }
}

/// A `CLUSTERSCAN` whose cursor names no slot.
pub(super) fn start_cluster_scan(
    requester: &Requester,
    pipeline: &mut Pipeline,
    request: &Incoming<'_>,
) -> Flow {
    if let Some(text) = &*requester.handle.node.refusal.load() {
        return refused(&**text);
    }
    pipeline.reply(requester.session.version, |out| cluster_scan_without_slot(request.argv, out))
}

/// Runs a script. `slot` is that of its first key.
pub(super) fn script(
    requester: &Requester,
    pipeline: &mut Pipeline,
    request: &Incoming<'_>,
    slot: Option<SlotId>,
) -> Flow {
    let client = (requester.caller(), requester.observer.clone());
    let command = requester.owned(request.spec, request.argv);
    let mut running = script::execute(requester.handle.clone(), client, command, slot).boxed_local();
    let Some(transacted) = running.as_mut().now_or_never() else { return later(Task::Script(running)) };
    let executed = pipeline.take_transacted(transacted?);
    pipeline.reply_with(executed, requester.write_quorum_if(request.spec.may_write()))
}

/// A `CO.EXEC` over several slots. The node that has its session's slot coordinates it.
pub(super) fn batch_of_slot(requester: &Requester, slot: SlotId) -> Flow {
    match requester.handle.enter_own().core.config.redirect(slot) {
        Some(redirection) => Err(redirection),
        None => later(Task::Apart(Apart::Batch)),
    }
}
