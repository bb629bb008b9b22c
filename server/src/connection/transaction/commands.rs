//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH` of a connection. [`Exec`] executes the queued commands on this node.

use std::ops::ControlFlow;

use carousel_commands::{KeyPlace, Now, is_flush};
use carousel_protocol::SlotId;
use carousel_shard::Refusal;
use carousel_shard::command::{OwnedCommand, slots_of};

use super::multi::{Multi, Queued};
use super::relayed_exec;
use crate::connection::flow::{Begun, Flow, Task, later, refused};
use crate::connection::flush;
use crate::connection::pipeline::Pipeline;
use crate::connection::requester::Requester;
use crate::execute::transaction::exec::{Exec, NotNow, refusal_of_exec};
use crate::execute::transaction::footprint::key_slots;
use crate::execute::{error_reply, reply_of};
use crate::plan::{CROSS_SLOT, Incoming, Queuing};
use crate::relay::transaction::across::RelayedWatch;
use crate::worker::{ShardGuard, ShardHandle};

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";
const WATCH_IN_MULTI: &str = "ERR WATCH inside MULTI is not allowed";

/// `MULTI`.
pub(in crate::connection) fn open(requester: &Requester, pipeline: &mut Pipeline, multi: &mut Multi) -> Flow {
    if !multi.open() {
        return pipeline.fail("ERR MULTI calls can not be nested");
    }
    requester.session.client.set_queued(multi.queued());
    pipeline.reply_ok()
}

/// Queues a command after `MULTI`. A refusal makes `EXEC` fail.
pub(in crate::connection) fn queue(
    requester: &Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
    now: Now,
    request: &Incoming<'_>,
    queuing: Queuing,
) -> Flow {
    let Requester { handle, session, .. } = requester;
    let Incoming { spec, argv, slot } = *request;
    if queuing.is_checked {
        if let Some(redirection) = slot.and_then(|slot| redirection_of(handle, slot)) {
            return Err(redirection);
        }
        // As in Redis, check memory for any command, because the queue takes memory too. Without keys, check this shard.
        let slots = key_slots(spec, argv).chain(slot.is_none().then(|| handle.first_slot()));
        if let Err(refusal) = handle.make_room(now, slots) {
            return refused(refusal.into_text());
        }
    }
    if !queuing.is_allowed {
        return refused("ERR Command not allowed inside a transaction");
    }
    if let Err(text) = multi.push(spec, session.database, argv) {
        return refused(text);
    }
    session.client.set_queued(multi.queued());
    pipeline.reply(session.version, |out| out.simple("QUEUED"))?;
    Ok(Begun::PassedOn)
}

/// Any shard knows, but the slot's own is needed next.
fn redirection_of(handle: &ShardHandle, slot: SlotId) -> Option<Refusal> {
    if !handle.is_in_cluster() {
        return None;
    }
    match handle.enter_for(handle.owner(slot), Some(slot)) {
        Ok(shard) => shard.core.config.redirect(slot),
        Err(refusal) => Some(refusal).filter(|refusal| !refusal.waits()),
    }
}

pub(in crate::connection) fn discard(
    requester: &Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
) -> Flow {
    if !multi.is_open() {
        return pipeline.fail("ERR DISCARD without MULTI");
    }
    unwatch(requester, pipeline, multi)
}

pub(in crate::connection) fn unwatch(
    requester: &Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
) -> Flow {
    multi.discard(requester);
    pipeline.reply_ok()
}

/// `WATCH` of keys on this node.
pub(in crate::connection) fn watch(
    requester: &Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
    now: Now,
    request: &Incoming<'_>,
) -> Flow {
    let handle = &requester.handle;
    if multi.is_open() {
        return pipeline.fail(WATCH_IN_MULTI);
    }
    let slots = slots_of(request.spec, request.argv);
    if !handle.may_cross_slots() && slots.iter().any(|slot| *slot != slots[0]) {
        return pipeline.fail(CROSS_SLOT);
    }
    if let Some(redirection) = slots.iter().find_map(|slot| redirection_of(handle, *slot)) {
        return pipeline.fail(&redirection.into_text_for(requester.session.is_tls));
    }
    let new = match add_watches(requester, multi, request) {
        Ok(Some(new)) => new,
        Ok(None) => return pipeline.reply_ok(),
        Err(text) => return pipeline.fail(text),
    };
    if handle.is_node_loading() {
        // The loaded shards will replace these, and the node may turn out not to serve the keys. So EXEC must fail.
        multi.dirty_flag().set();
        return pipeline.reply_ok();
    }
    for (n, key) in new.iter().enumerate() {
        match handle.try_enter(handle.owner(key.0)) {
            Some(mut shard) => watch_key(&mut shard, multi, now, key),
            None => return later(Task::Watch(new[n..].to_vec())),
        }
    }
    pipeline.reply_ok()
}

/// `WATCH` of a client that relays.
pub(in crate::connection) fn relay_watch(
    requester: &Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
    request: &Incoming<'_>,
) -> Flow {
    if multi.is_open() {
        return pipeline.fail(WATCH_IN_MULTI);
    }
    match add_watches(requester, multi, request) {
        Ok(Some(new)) if !new.is_empty() => later(Task::RelayWatch(new)),
        Ok(_) => pipeline.reply_ok(),
        Err(text) => pipeline.fail(text),
    }
}

/// Records the keys of a `WATCH`, and returns those that are new. `None` if `EXEC` will fail in any case.
fn add_watches(
    requester: &Requester,
    multi: &mut Multi,
    request: &Incoming<'_>,
) -> Result<Option<Vec<KeyPlace>>, &'static str> {
    if multi.dirty_flag().is_set() {
        return Ok(None);
    }
    let (new, dirty) = multi.watch(requester.caller().database, request.argv)?;
    requester.session.client.set_watch(&dirty, multi.watched_bytes());
    Ok(Some(new))
}

fn watch_key(shard: &mut ShardGuard<'_>, multi: &Multi, now: Now, key: &KeyPlace) {
    shard.core.watch(now, std::slice::from_ref(key), multi.dirty_flag());
}

/// Carries out [`Task::Watch`].
pub(in crate::connection) async fn watch_when_free(
    requester: &Requester,
    multi: &Multi,
    keys: Vec<KeyPlace>,
) -> Vec<u8> {
    let handle = &requester.handle;
    for key in &keys {
        let mut shard = handle.enter_when_free(handle.owner(key.0)).await;
        watch_key(&mut shard, multi, handle.now(), key);
    }
    reply_of(requester.session.version, |out| out.ok())
}

/// Carries out [`Task::RelayWatch`].
pub(in crate::connection) async fn watch_at_primaries(
    requester: &Requester,
    multi: &mut Multi,
    keys: Vec<KeyPlace>,
) -> Vec<u8> {
    let watch = multi.relayed.get_or_insert_with(|| RelayedWatch::new(&requester.router));
    if let Err(text) = watch.add(keys).await {
        multi.dirty_flag().set();
        return error_reply(&text);
    }
    reply_of(requester.session.version, |out| out.ok())
}

/// `EXEC` on this node.
pub(in crate::connection) fn exec(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
    now: Now,
) -> Flow {
    let commands = match take_commands(requester, pipeline, multi) {
        ControlFlow::Continue(commands) => commands,
        ControlFlow::Break(failed) => return failed,
    };
    let flow = match Exec::plan(&requester.handle, commands, multi.watches(), requester.planner().view()) {
        Some(exec) => exec_here(requester, pipeline, multi, now, exec),
        None => pipeline.fail(CROSS_SLOT),
    };
    end_watch(requester, multi, flow)
}

/// `EXEC` of a client that relays.
pub(in crate::connection) fn relay_exec(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
    now: Now,
    request: &Incoming<'_>,
) -> Flow {
    let commands = match take_commands(requester, pipeline, multi) {
        ControlFlow::Continue(commands) => commands,
        ControlFlow::Break(failed) => return failed,
    };
    let flow = relayed_exec::start(requester, pipeline, multi, now, request, commands);
    end_watch(requester, multi, flow)
}

/// Takes the commands of an `EXEC` from the queue, or fails it.
fn take_commands(
    requester: &Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
) -> ControlFlow<Flow, Vec<OwnedCommand>> {
    requester.session.client.set_queued(None);
    match multi.take() {
        Queued::Nothing => ControlFlow::Break(pipeline.fail("ERR EXEC without MULTI")),
        Queued::Broken => ControlFlow::Break(end_watch(requester, multi, pipeline.fail(ABORTED))),
        Queued::Commands(commands) => ControlFlow::Continue(commands),
    }
}

/// Stops watching keys after an `EXEC`, unless a task still needs them.
fn end_watch(requester: &Requester, multi: &mut Multi, flow: Flow) -> Flow {
    if !matches!(flow, Ok(Begun::Task(_))) {
        multi.unwatch(&requester.handle);
    }
    flow
}

fn exec_here(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    multi: &Multi,
    now: Now,
    exec: Exec,
) -> Flow {
    if exec.commands().any(|command| is_flush(command.spec)) {
        flush::make_way(requester);
    }
    if exec.commands().any(|command| flush::is_saved_after(&requester.handle, command.spec)) {
        return later(Task::Exec(exec));
    }
    let start = pipeline.out().len();
    let writes = exec.commands().any(|command| command.spec.may_write());
    match exec.execute_now(&requester.handle, now, (&mut requester.session, multi.watched()), pipeline.out())
    {
        Ok(finished) => {
            let waits = pipeline.hold_for_messages(finished);
            pipeline.await_commits(waits, requester.write_quorum_if(writes), start);
            // A command may have turned on tracking, say, or changed a setting.
            requester.end_session_command();
            Ok(Begun::Reconfigured)
        }
        Err(NotNow::Waits(exec)) => later(Task::Exec(*exec)),
        Err(NotNow::Refused(refusal)) => Err(refusal_of_exec(refusal)),
    }
}
