//! Blocking commands of an unsharded database. They wait in the queues of their keys at the primary, as on one Redis, so clients
//! are served in the order of their arrival, and before any later command.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_commands::must_wait;
use carousel_protocol::command_table::Flags;
use carousel_protocol::resp::Version;
use carousel_runtime::current;
use carousel_shard::blocking::{Claim, Waiter};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{Answer, Delivery};
use carousel_shard::receipts::Ticket;
use carousel_shard::{Refusal, Shard};
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::future::{Either, pending, select};

use super::message::{Call, Command};
use super::serve::{Context, next_waiter, one_reply, refusal_of_node, unconfirmed};
use super::settle::{Fate, REPLY_LOST};
use super::{PAUSE_MAX, Proxy, outcome_unknown};
use crate::dispatch::reply_of;
use crate::worker::{ShardHandle, Wakeup, waits_on};

impl Proxy {
    /// The reply to `first`. `later` is sent instead after a move or a failover, which the wait outlasts.
    pub(crate) async fn pop_at_primary(
        self: Rc<Self>,
        (first, later): (OwnedCommand, OwnedCommand),
        version: Version,
        timeout_ms: Option<u64>,
    ) -> Vec<u8> {
        let (slot, since_ns) = (first.slots()[0], self.handle.now().mono_ns);
        let (error, mut command) = (|text: &str| reply_of(version, |out| out.error(text)), &first);
        let writes = first.spec.flags.contains(Flags::WRITE);
        loop {
            let left_ms =
                timeout_ms.map(|ms| ms.saturating_sub((self.handle.now().mono_ns - since_ns) / 1_000_000));
            let routes = self.routes();
            let sent = self.tickets(&routes, 1).filter(|_| writes);
            let call = Call::Pop { command: Command(command.clone(), version), timeout_ms: left_ms };
            match self.call_by(&routes, slot, call.with(sent.as_ref().map(|sent| sent.ticket(0)))).await {
                Ok(Answer::Replies(mut replies)) if replies.len() == 1 => return replies.remove(0).0,
                Ok(Answer::Refused(text)) => return error(&text),
                Err(lost) if !(lost.is_uncertain && writes) => {}
                _ => {
                    let Some(sent) = sent else { return error(&outcome_unknown(slot)) };
                    // It may have waited for longer than receipts are kept. If it was served, that was after the link last
                    // worked, and a failover takes less than half of `write-timeout`.
                    let sent = sent.not_before(
                        self.handle.now().mono_ns.saturating_sub(self.handle.commit_timeout_ns() / 2),
                    );
                    match self.settle_one(&sent, slot, &mut self.retries()).await {
                        Some(Fate { ref replies, .. }) if let Some(reply) = replies.get(&0) => {
                            return if reply.is_empty() { error(REPLY_LOST) } else { reply.clone() };
                        }
                        Some(Fate { is_certain: true, .. }) => {}
                        _ => return error(&outcome_unknown(slot)),
                    }
                }
            }
            if left_ms == Some(0) {
                return reply_of(version, |out| out.null_array());
            }
            command = &later;
            current::sleep(PAUSE_MAX / 4).await;
        }
    }
}

/// Answers a `Pop` call.
pub(super) async fn serve(
    handle: &Rc<ShardHandle>,
    (Command(request, version), timeout_ms): (Command, Option<u64>),
    ticket: Option<Ticket>,
    Context { sender, is_sender_gone, cancelled }: Context,
) -> Delivery {
    let (now, spec, mut reply) = (handle.now(), request.spec, Vec::new());
    let Some(slot) = request.database.home() else { return unconfirmed() };
    let executed = refusal_of_node(handle, now, slot, spec.flags.contains(Flags::WRITE)).and_then(|()| {
        let mut core = handle.core.borrow_mut();
        let mut execute = |core: &mut Shard| {
            request.execute(core, now, version, &mut reply, &|bytes| handle.reserve_log(bytes))
        };
        match ticket {
            Some(ticket) => core.with_receipt((slot, ticket), |_| (), execute).map(|(waits, _)| waits),
            None => execute(&mut core),
        }
    });
    let waits = match executed {
        Ok(waits) => waits_on(handle.id, waits),
        Err(refusal) => return refusal.into_delivery(),
    };
    let mut served = Wakeup { reply, waits, refusal: None };
    if must_wait(spec, &served.reply, version) {
        let node = handle.node.clone();
        // An element that goes to a node that has stopped is lost.
        let claim = Claim::new(move || {
            !is_sender_gone.is_set() && sender.is_none_or(|sender| !node.map().unreachable.contains(&sender))
        });
        let (connection, (wakeup, mut wakeups)) = (next_waiter(), mpsc::unbounded());
        handle.block(
            handle.id,
            Waiter { connection, claim: claim.clone(), request, whole: None, version },
            wakeup,
        );
        ticket.into_iter().for_each(|ticket| handle.core.borrow_mut().set_ticket(connection, ticket));
        handle.end_batch();
        let time_out = async {
            match timeout_ms {
                Some(ms) => current::sleep(Duration::from_millis(ms)).await,
                None => pending().await,
            }
        };
        let woken = match select(wakeups.next(), select(cancelled, pin!(time_out))).await {
            Either::Left((woken, _)) => woken,
            Either::Right(_) if claim.take() => {
                Some(Wakeup { reply: reply_of(version, |out| out.null_array()), ..served })
            }
            Either::Right((_, woken)) => woken.await,
        };
        handle.unblock(handle.id, connection);
        let Some(woken) = woken else { return unconfirmed() };
        served = woken;
    }
    handle.end_batch();
    match served.refusal.filter(Refusal::is_transient) {
        Some(refusal) => refusal.into_delivery(),
        None if handle.released(&served.waits).await.is_ok() => one_reply(served.reply),
        None => unconfirmed(),
    }
}
