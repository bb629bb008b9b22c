//! Executes a call on the thread of its shard. Every wait here is bounded, except that of an `Await`.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_commands::{DirtyFlag, is_flush, must_wait};
use carousel_node::control_request::{ControlRequest, SaveRequest};
use carousel_protocol::command_table::{CommandId, Flags};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, NodeId, SlotId};
use carousel_runtime::current;
use carousel_shard::blocking::{Claim, Waiter};
use carousel_shard::command::{Caller, OwnedCommand, User};
use carousel_shard::distributed::{Answer, Blob, Delivery, Step, StepContext};
use carousel_shard::receipts::Ticket;
use carousel_shard::slot_list::Listed;
use carousel_shard::{CommitWait, CommitWaitState, Refusal};
use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, pending, select};

use super::message::{Call, Command, Response, Run};
use super::{lost, nodes, one_slot, pipeline, pop, settle};
use crate::Now;
use crate::dispatch::plan::may_write;
use crate::dispatch::{CANNOT_SAVE, hooks, script};
use crate::worker::{ShardHandle, Wakeup};

/// How long a request waits for its slot or key before it goes back to its proxy, which sends it again.
pub(super) const WAIT_NS_MAX: u64 = 500_000_000;

thread_local! {
    /// The number of this thread's last waiter. These numbers are above those of all clients.
    static LAST_WAITER: Cell<u64> = const { Cell::new(1 << 63) };
}

/// What a call knows of its sender.
pub(super) struct Context {
    /// `None` for this node.
    pub(super) sender: Option<NodeId>,
    /// Set when its link has ended.
    pub(super) is_sender_gone: DirtyFlag,
    /// Fails when the sender stops waiting.
    pub(super) cancelled: oneshot::Receiver<()>,
}

pub(super) async fn execute(handle: Rc<ShardHandle>, call: Call, context: Context) -> Response {
    handle.refresh_settings();
    let (ticket, call) = match call {
        Call::Ticketed(ticket, call) => (Some(ticket), *call),
        call => (None, call),
    };
    let response = match call {
        Call::Pipeline(requests) => Response::Pipeline(pipeline::serve(&handle, &requests, ticket).await),
        Call::Changes(cursor) => Box::pin(super::tracking::serve(&handle, cursor)).await,
        Call::Settle(inquiries) => Box::pin(settle::serve(&handle, &inquiries)).await,
        Call::Pop { command, timeout_ms } => {
            Response::One(Box::pin(pop::serve(&handle, (command, timeout_ms), ticket, context)).await)
        }
        Call::Steps { steps, wait_ns } => {
            Response::Steps(Box::pin(execute_steps(&handle, &steps, wait_ns, context.is_sender_gone)).await)
        }
        Call::Run(request) => Response::One(Box::pin(run(&handle, *request, ticket)).await),
        Call::Await { command, timeout_ms } => {
            Response::One(Box::pin(await_key(&handle, command, timeout_ms, context.cancelled)).await)
        }
        Call::List { command, slots } => Box::pin(list(&handle, command, slots)).await,
        Call::Search(search) => Box::pin(super::search::serve(&handle, *search)).await,
        Call::Node(Command(command, version)) => {
            Response::One(one_reply(nodes::serve(&handle, &command, version)))
        }
        Call::Listen(node) => {
            handle.node.pubsub.forward_events_to(node);
            Response::One(Ok(Answer::Done))
        }
        Call::Patterns => Response::One(Ok(Answer::Replies(nodes::patterns(&handle).map(Blob).collect()))),
        Call::Cancel | Call::Ticketed(..) => Response::One(Ok(Answer::Done)),
    };
    handle.end_batch();
    response
}

pub(super) fn one_reply(reply: Vec<u8>) -> Delivery {
    Ok(Answer::Replies(vec![Blob(reply)]))
}

pub(super) fn unconfirmed() -> Delivery {
    Err(lost("too few of its replicas have answered", true))
}

/// A number for a waiter that is no client of this node.
pub(super) fn next_waiter() -> u64 {
    LAST_WAITER.replace(LAST_WAITER.get() + 1) + 1
}

/// The caller of a request whose permissions have been checked.
pub(super) fn caller(version: Version) -> Caller {
    let user = Some(User::Unlimited);
    Caller { user, database: Database::MAIN, version, counts_as_use: true, client: 0, only_shard: None }
}

/// What keeps the node's own clients waiting applies to a request from a proxy too.
#[inline]
pub(super) fn refusal_of_node(
    handle: &ShardHandle,
    now: Now,
    slot: SlotId,
    writes: bool,
) -> Result<(), Refusal> {
    let node = &handle.node;
    Err(if handle.owner(slot) != handle.id {
        Refusal::Unavailable("TRYAGAIN The primary has restarted with another number of shards".into())
    } else if handle.is_loading() {
        Refusal::Unavailable("LOADING The slot's primary is loading its data".into())
    } else if node.scripts.running.is_busy() {
        Refusal::Unavailable(node.scripts.running.busy_error().into())
    } else if writes && node.pause.kind(now.unix_ms).is_some() {
        Refusal::Park("TRYAGAIN The slot's primary has paused writes".into())
    } else if writes && node.cannot_save() {
        Refusal::NoStorage(CANNOT_SAVE.into())
    } else {
        return Ok(());
    })
}

/// Waits until none of `waits` is held, for at most `write-timeout`.
pub(super) async fn wait_for_commits(handle: &ShardHandle, waits: impl Iterator<Item = CommitWait> + Clone) {
    let mut since = None;
    while waits.clone().any(|wait| handle.core.borrow().hold_state(wait) == CommitWaitState::Held) {
        if handle.is_overdue(*since.get_or_insert_with(|| handle.since_now())) {
            break;
        }
        handle.news().await;
    }
    since.into_iter().for_each(|since| handle.note_commit_wait(since));
}

pub(super) fn are_released(handle: &ShardHandle, waits: &[CommitWait]) -> bool {
    waits.iter().all(|wait| handle.core.borrow().hold_state(*wait) == CommitWaitState::Released)
}

async fn execute_steps(
    handle: &ShardHandle,
    steps: &[Step],
    wait_ns: u64,
    is_sender_gone: DirtyFlag,
) -> Vec<Delivery> {
    /// Steps that are executed before the thread's other tasks run.
    const STEPS_AT_ONCE: usize = 256;
    let mut context = StepContext::new(is_sender_gone);
    let until_ns = handle.now().mono_ns + wait_ns.min(WAIT_NS_MAX);
    let mut results: Vec<(Delivery, Vec<CommitWait>)> =
        steps.iter().map(|_| (Ok(Answer::Done), Vec::new())).collect();
    let mut open: Vec<_> = (0..steps.len()).collect();
    while !open.is_empty() {
        for (count, index) in std::mem::take(&mut open).into_iter().enumerate() {
            if count % STEPS_AT_ONCE == STEPS_AT_ONCE - 1 {
                handle.end_batch();
                current::yield_now().await;
            }
            let (now, step) = (handle.now(), &steps[index]);
            let executed =
                refusal_of_node(handle, now, step.slot, step.action.begins_write()).and_then(|()| {
                    handle
                        .core
                        .borrow_mut()
                        .execute_step(now, step, &mut context, &|bytes| handle.reserve_log(bytes))
                });
            match executed {
                Ok((answer, waits)) => results[index] = (Ok(answer), waits),
                Err(refusal) if refusal.waits() && now.mono_ns < until_ns => open.push(index),
                Err(refusal) => results[index].0 = refusal.into_delivery(),
            }
        }
        handle.end_batch();
        if !open.is_empty() {
            handle.news().await;
        }
    }
    wait_for_commits(handle, results.iter().flat_map(|(_, waits)| waits).copied()).await;
    let checked = |(result, waits): (Delivery, Vec<_>)| {
        if are_released(handle, &waits) { result } else { unconfirmed() }
    };
    results.into_iter().map(checked).collect()
}

async fn run(handle: &Rc<ShardHandle>, request: Run, ticket: Option<Ticket>) -> Delivery {
    let Run { slot, commands, is_exec, watched, sources, user, version } = request;
    let writes = commands.iter().any(|command| may_write(command.spec));
    if let Err(refusal) = refusal_of_node(handle, handle.now(), slot, writes) {
        return refusal.into_delivery();
    }
    let mut caller = caller(version);
    if let Some(name) = user {
        let table = handle.node.acl.table.load();
        let account =
            table.named(name.as_bytes()).ok_or_else(|| lost("its primary does not know the user", false))?;
        caller.user = Some(User::Limited(account.serial));
    }
    sources.iter().for_each(|source| script::cache(handle, source));
    let (replies, waits) =
        match one_slot::execute(handle, (caller, slot), commands, (is_exec, &watched), ticket).await {
            Ok(executed) => executed,
            Err(refusal) => return refusal.into_delivery(),
        };
    let released = handle.released(&waits).await;
    match replies {
        _ if released.is_err() => unconfirmed(),
        None => Ok(Answer::Conflict),
        Some(replies) if replies.iter().map(Vec::len).sum::<usize>() > handle.output_bytes_max() => {
            Ok(Answer::Refused("ERR the request was executed, but its reply is too long".into()))
        }
        Some(replies) => Ok(Answer::Replies(replies.into_iter().map(Blob).collect())),
    }
}

async fn await_key(
    handle: &Rc<ShardHandle>,
    Command(request, version): Command,
    timeout_ms: Option<u64>,
    cancelled: oneshot::Receiver<()>,
) -> Delivery {
    let (now, spec, slots) = (handle.now(), request.spec, request.slots());
    let writes = spec.id.is_coordination() && spec.flags.contains(Flags::WRITE);
    if let Err(refusal) = slots.iter().try_for_each(|slot| refusal_of_node(handle, now, *slot, writes)) {
        return refusal.into_delivery();
    }
    if let Err(refusal) = handle.core.borrow().admit_database(request.database, false) {
        return refusal.into_delivery();
    }
    if spec.id.is_coordination() {
        let (mut reply, room) = (Vec::new(), |bytes| handle.reserve_log(bytes));
        let executed = request.execute(&mut handle.core.borrow_mut(), now, version, &mut reply, &room);
        match executed {
            Err(refusal) => return refusal.into_delivery(),
            Ok(waits) if !must_wait(spec, &reply, version) => {
                handle.end_batch();
                wait_for_commits(handle, waits.iter().copied()).await;
                return if are_released(handle, &waits) { one_reply(reply) } else { unconfirmed() };
            }
            Ok(_) => {}
        }
    }
    let (connection, (wakeup, mut wakeups)) = (next_waiter(), mpsc::unbounded());
    let waiter = Waiter { connection, claim: Claim::new(|| true), request, whole: None, version };
    match spec.id.is_coordination() {
        true => handle.block(handle.id, waiter, wakeup),
        false => handle.await_ready(waiter, wakeup),
    }
    handle.end_batch();
    let time_out = async {
        if let Some(ms) = timeout_ms {
            current::sleep(Duration::from_millis(ms)).await;
            handle.time_out(handle.id, connection);
        }
        pending::<()>().await;
    };
    let served = match select(wakeups.next(), select(cancelled, pin!(time_out))).await {
        Either::Left((served, _)) => served,
        Either::Right(_) => None,
    };
    handle.unblock(handle.id, connection);
    match served {
        Some(Wakeup { refusal: Some(refusal), .. }) if refusal.is_transient() => refusal.into_delivery(),
        Some(Wakeup { reply, waits, .. }) if handle.released(&waits).await.is_ok() => one_reply(reply),
        _ => unconfirmed(),
    }
}

async fn list(handle: &Rc<ShardHandle>, Command(command, version): Command, slots: Vec<SlotId>) -> Response {
    let (now, flushes) = (handle.now(), is_flush(command.spec));
    let missed_all = |missed, reason: &str| Response::Listed { found: None, missed, reason: reason.into() };
    if let Err(refusal) = refusal_of_node(handle, now, handle.first_slot(), flushes) {
        return missed_all(slots, &refusal.into_text());
    }
    let room = |bytes| handle.reserve_log(bytes);
    let Listed { found, missed, refusal, waits } =
        handle.core.borrow_mut().execute_on_list(now, (&command, version), &slots, &room);
    after_flush(handle, &command);
    handle.end_batch();
    wait_for_commits(handle, waits.iter().copied()).await;
    if !are_released(handle, &waits) {
        return missed_all(slots, "");
    }
    let reason = refusal.map(|refusal| refusal.into_text().into_owned()).unwrap_or_default();
    Response::Listed { found: Some(found), missed, reason }
}

fn after_flush(handle: &ShardHandle, command: &OwnedCommand) {
    hooks::note_flush(handle, command.spec);
    if command.spec.id == CommandId::FlushAll && handle.node.settings().relies_on_saves() {
        handle.tell_control(ControlRequest::Save(SaveRequest::BgSaveLater));
    }
}
