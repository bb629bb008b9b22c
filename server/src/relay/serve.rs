//! Executes a call on the thread of its shard, or a [brief](Call::is_brief) one on any. Every wait here is bounded, except those for a key.

use std::rc::Rc;

use carousel_admin::control_request::{ControlRequest, SaveRequest};
use carousel_commands::{DirtyFlag, is_flush};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::{NodeId, ShardId, SlotId};
use carousel_relay::not_served;
use carousel_runtime::{clock, current};
use carousel_shard::Refusal;
use carousel_shard::distributed::{Answer, Blob, Delivery, Step, StepContext, Undelivered};
use carousel_shard::receipts::{Inquiry, Settled, Stamp};
use carousel_shard::slot_list::{Found, Listed};
use futures::channel::oneshot;

use super::blocking::coordination::execute_blocking;
use super::message::{Call, Command, Copies, Response, Stepped};
use super::replicas::await_own_copies;
use crate::execute::attempt::{Patience, admit_relayed};
use crate::execute::error_reply;
use crate::execute::observe::note_flush;
use crate::worker::{ShardHandle, waits_on};

/// How long a request waits for its slot or key before it goes back to its client's node, which sends it again.
pub(crate) const WAIT_NS_MAX: u64 = 500_000_000;

/// What a call knows of its sender.
pub(crate) struct Origin {
    /// `None` for this node.
    pub(crate) sender: Option<NodeId>,
    /// Set when its link has ended or has been replaced.
    pub(crate) is_fenced: DirtyFlag,
    /// Fails when the sender stops waiting.
    pub(crate) cancelled: oneshot::Receiver<()>,
}

pub(crate) async fn execute(
    handle: Rc<ShardHandle>,
    shard: ShardId,
    call: Call,
    mut origin: Origin,
) -> Response {
    handle.refresh_settings();
    let (ticket, call) = match call {
        Call::Ticketed(ticket, call) => (Some(ticket), *call),
        call => (None, call),
    };
    let stamp = || Stamp::new(ticket, origin.is_fenced.clone());
    match call {
        Call::Steps { steps, wait_ns } => Response::Steps(
            Box::pin(execute_steps(&handle, shard, &steps, wait_ns, origin.is_fenced, 0)).await,
        ),
        Call::AuthoredSteps { steps, wait_ns, author } => Response::Steps(
            Box::pin(execute_steps(&handle, shard, &steps, wait_ns, origin.is_fenced, author)).await,
        ),
        Call::Withdraw(waiter) => {
            handle.enter_own().withdraw(waiter);
            Response::One(Ok(Answer::Done))
        }
        Call::Await { command, timeout_ms } if command.0.spec.is_coordination() => {
            Response::One(Box::pin(execute_blocking(&handle, (command, timeout_ms), stamp(), origin)).await)
        }
        Call::AwaitCopies { slots, copies, wanted } => {
            let is_over = || origin.cancelled.try_recv().is_err() || origin.is_fenced.is_set();
            Response::Copies(Box::pin(await_own_copies(&handle, &slots, copies, wanted, is_over)).await)
        }
        Call::AuthoredChanges(cursor) => Box::pin(super::all_nodes::tracking::serve(&handle, cursor)).await,
        Call::Invalidate(id, invalidations) => super::all_nodes::redirect::serve(&handle, id, &invalidations),
        Call::Settle(inquiries) => Response::Settled(Box::pin(settle(&handle, &inquiries, None)).await),
        Call::SettleOnCopies(inquiries, copies) => {
            Response::Settled(Box::pin(settle(&handle, &inquiries, Some(copies))).await)
        }
        Call::List { command, slots } => Box::pin(list(&handle, command, slots, stamp(), None)).await,
        Call::Flush { command, slots, cut } => {
            Box::pin(list(&handle, command, slots, stamp(), Some(cut))).await
        }
        Call::FlushStep(id, step) => super::all_nodes::flush::serve_step(&handle, id, step),
        Call::Scope(question) => {
            Response::Scope(Box::new(Box::pin(super::all_nodes::scope::serve(&handle, *question)).await))
        }
        Call::Search(search) => Box::pin(super::search::serve(&handle, *search)).await,
        Call::Node(Command(command, version)) => {
            Response::One(one_reply(super::all_nodes::commands::serve(&handle, &command, version)))
        }
        Call::KeyCounts(freshness) => {
            Response::KeyCounts(Box::pin(super::all_nodes::key_counts::serve(&handle, freshness)).await)
        }
        Call::Listen(node) => {
            handle.node.pubsub.forward_events_to(node);
            Response::One(Ok(Answer::Done))
        }
        Call::Patterns => Response::One(Ok(Answer::Replies(
            super::all_nodes::commands::patterns(&handle).map(Blob).collect(),
        ))),
        // A link serves these itself, or no node sends them so.
        Call::Await { .. }
        | Call::Ticketed(..)
        | Call::Batch(_)
        | Call::Cancel
        | Call::Queue(..)
        | Call::Messages(..)
        | Call::RepeatedMessages(..) => Response::One(Ok(Answer::Done)),
    }
}

pub(crate) fn one_reply(reply: Vec<u8>) -> Delivery {
    Ok(Answer::Replies(vec![Blob(reply)]))
}

pub(crate) fn unconfirmed(slot: SlotId) -> Delivery {
    Err(Undelivered { reason: not_served(slot, "too few of its replicas have answered"), is_uncertain: true })
}

/// `author` is the client whose writes these are, or 0.
async fn execute_steps(
    handle: &ShardHandle,
    shard: ShardId,
    steps: &[Step],
    wait_ns: u64,
    is_sender_gone: DirtyFlag,
    author: u64,
) -> Vec<Stepped> {
    /// Steps that are executed before the thread's other tasks run.
    const STEPS_AT_ONCE: usize = 256;
    let mut context = StepContext::new(is_sender_gone);
    let until_ns = handle.now().mono_ns + wait_ns.min(WAIT_NS_MAX);
    let mut results: Vec<_> = steps
        .iter()
        .map(|_| (Stepped { delivery: Ok(Answer::Done), aborts_exec: false, spent_ns: 0 }, Vec::new()))
        .collect();
    // Returns whether the step must wait.
    let mut attempt = |&index: &usize| {
        let now = handle.now();
        let step = &steps[index];
        let (stepped, waits) = &mut results[index];
        let executed =
            admit_relayed(handle, now, shard, step.slot, step.action.begins_write()).and_then(|()| {
                let mut shard = handle.enter_for(shard, None)?;
                let (core, log) = shard.core_and_log();
                let executed = core.on_behalf_of(author, |core| {
                    core.transactions().execute_step(now, step, &mut context, &|bytes| log.reserve(bytes))
                });
                executed.inspect_err(|_| shard.await_news())
            });
        let must_wait = executed.as_ref().is_err_and(Refusal::waits);
        stepped.spent_ns = clock::now_ns() - now.mono_ns;
        stepped.aborts_exec = executed.as_ref().is_err_and(Refusal::aborts_exec);
        match executed {
            Ok((answer, own)) => {
                stepped.delivery = Ok(answer);
                *waits = waits_on(shard, own);
            }
            Err(refusal) => stepped.delivery = refusal.into_delivery(),
        }
        must_wait
    };
    let mut open = Vec::new();
    for index in 0..steps.len() {
        if index % STEPS_AT_ONCE == STEPS_AT_ONCE - 1 {
            current::yield_now().await;
        }
        open.extend(Some(index).filter(&mut attempt));
    }
    let attempt_open = || {
        open.retain(&mut attempt);
        if open.is_empty() { Ok(()) } else { Err(Refusal::Locked) }
    };
    // A step that is still open keeps its last refusal.
    let _ = Patience::Until(until_ns).retry(handle, attempt_open).await;
    let mut since = None;
    for ((stepped, waits), step) in results.iter_mut().zip(steps) {
        if handle.released_since(waits, &mut since).await.is_err() {
            stepped.delivery = unconfirmed(step.slot);
        }
    }
    since.into_iter().for_each(|since| handle.note_commit_wait(since));
    results.into_iter().map(|(stepped, _)| stepped).collect()
}

async fn list(
    handle: &Rc<ShardHandle>,
    Command(command, version): Command,
    slots: Vec<SlotId>,
    stamp: Stamp,
    cut: Option<u64>,
) -> Response {
    let now = handle.now();
    let refused = |found, missed, refusal: Option<Refusal>| match refusal
        .map(|it| (it.is_transient(), it.into_relayed_text()))
    {
        Some((false, text)) => Response::Listed {
            found: Some(Found::Reply(Blob(error_reply(&text)))),
            missed,
            reason: text.into(),
        },
        other => Response::Listed { found, missed, reason: other.unwrap_or_default().1.into() },
    };
    if let Err(refusal) = admit_relayed(handle, now, handle.id, handle.first_slot(), is_flush(command.spec)) {
        return refused(None, slots, Some(refusal));
    }
    let Listed { found, missed, refusal, waits } = {
        let mut shard = handle.enter_own();
        let (core, log) = shard.core_and_log();
        let room = |bytes| log.reserve(bytes);
        let listed = match cut {
            Some(id) => core.flush_in_cut(now, id, (&command, version), (&slots, &stamp), &room),
            None => Ok(core.execute_on_list(now, (&command, version), (&slots, &stamp), &room)),
        };
        let listed = match listed {
            Ok(listed) => listed,
            Err(refusal) => return refused(None, slots, Some(refusal)),
        };
        note_flush(handle, command.spec);
        listed
    };
    if command.spec.id == CommandId::FlushAll && handle.node.settings().relies_on_saves() {
        handle.tell_control(ControlRequest::Save(SaveRequest::BgSaveLater));
    }
    if handle.released(&waits_on(handle.id, waits)).await.is_ok() {
        refused(Some(found), missed, refusal)
    } else {
        refused(None, slots, None)
    }
}

/// The committed receipts for each inquiry. The sender asks again after `None`.
async fn settle(
    handle: &ShardHandle,
    inquiries: &[Inquiry],
    write_quorum: Option<u8>,
) -> Vec<Option<Settled>> {
    let asked = handle.now();
    let mut since = None;
    let mut confirmed = Vec::new();
    let answers = handle.enter_own().core.settle(asked, inquiries);
    for answer in answers {
        confirmed.push(match answer {
            Some((settled, wait))
                if handle.released_since(&[(handle.id, wait)], &mut since).await.is_ok() =>
            {
                Some(settled)
            }
            _ => None,
        });
    }
    if let Some(replicas) = write_quorum.map(|copies| usize::from(copies).saturating_sub(1)) {
        let until_ns = handle.now().mono_ns + WAIT_NS_MAX;
        for (inquiry, answer) in inquiries.iter().zip(&mut confirmed) {
            let slots = [inquiry.slot].into_iter().collect();
            let is_over = || handle.now().mono_ns > until_ns;
            if answer.as_ref().is_some_and(|settled| !settled.replies.is_empty())
                && await_own_copies(handle, &slots, Copies::Replicas, replicas, is_over).await.is_none()
            {
                *answer = None;
            }
        }
    }
    let waited_ns = handle.now().mono_ns - asked.mono_ns;
    confirmed.iter_mut().flatten().for_each(|settled| settled.covered_ns += waited_ns);
    confirmed
}
