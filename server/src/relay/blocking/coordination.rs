//! A relayed `CO.LOCK` or `CO.WATCH` with `BLOCK`. These wait at their primary, and may always be repeated.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_node::clients::watch_memory::{NO_ROOM_FOR_WATCH, WatchPart};
use carousel_protocol::command_table::Flags;
use carousel_protocol::resp::Version;
use carousel_relay::outcome_unknown;
use carousel_runtime::current;
use carousel_shard::blocking::Claim;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::{Answer, Delivery};
use carousel_shard::receipts::Stamp;
use futures::future::{Either, select};

use super::background::{has_room, memory_of};
use super::offers::claim_of;
use crate::execute::attempt::Terms;
use crate::execute::blocking::{Began, deadline_ns, sleep_until, timeout_reply, try_begin};
use crate::execute::{Executed, error_reply};
use crate::plan::OneShard;
use crate::relay::message::{Call, Command};
use crate::relay::serve::{Origin, one_reply, unconfirmed};
use crate::relay::{Retries, Router};
use crate::worker::ShardHandle;

/// Each wait that is being repeated on a thread adds this much to the pauses of the others, up to [`CROWD_PAUSE_MAX`]. Otherwise thousands of
/// them would keep the thread busy during a failover.
const CROWD_PAUSE_EACH: Duration = Duration::from_micros(100);
const CROWD_PAUSE_MAX: Duration = Duration::from_millis(500);

impl Router {
    /// Lets the primary execute the command, and block for at most `timeout_ms`. Returns its reply.
    pub(crate) async fn coordination_reply(
        &self,
        mut command: OwnedCommand,
        version: Version,
        timeout_ms: Option<u64>,
    ) -> Vec<u8> {
        let since_ns = self.handle.now().mono_ns;
        let mut retries = self.retries();
        let mut may_have_run = false;
        let text = loop {
            command.database = self.route(command.database);
            let slot = command.database.slot_of(command.argv().get(1));
            let sent_ns = self.handle.now().mono_ns;
            let timeout_ms = timeout_ms.map(|ms| ms.saturating_sub((sent_ns - since_ns) / 1_000_000));
            let call = Call::Await { command: Command(command.clone(), version), timeout_ms };
            match self.call_primary(slot, call).await {
                Ok(Answer::Replies(mut replies)) if replies.len() == 1 => return replies.remove(0).0,
                Ok(Answer::Refused(text)) => break text,
                Ok(_) => break outcome_unknown(slot),
                Err(lost) => {
                    may_have_run |= lost.is_uncertain && command.spec.flags.contains(Flags::WRITE);
                    // The time that it has blocked for does not count.
                    retries.timeout_ns += self.handle.now().mono_ns - sent_ns;
                    if !Box::pin(self.pause_in_crowd(&mut retries)).await {
                        break if may_have_run { outcome_unknown(slot) } else { lost.reason };
                    }
                }
            }
        };
        error_reply(&text)
    }

    /// As [`Retries::pause`], for longer if many waits pause. A new map ends that additional time.
    async fn pause_in_crowd(&self, retries: &mut Retries<'_>) -> bool {
        let member = self.paused_waits.clone();
        let others = u32::try_from(Rc::strong_count(&member) - 2).unwrap_or(u32::MAX);
        if others > 0 {
            let pause = CROWD_PAUSE_EACH.saturating_mul(others).min(CROWD_PAUSE_MAX);
            select(pin!(current::sleep(pause)), self.next_map()).await;
        }
        retries.pause().await
    }
}

/// Executes a blocking command here, and waits until it is served.
pub(crate) async fn execute_blocking(
    handle: &Rc<ShardHandle>,
    (Command(command, version), timeout_ms): (Command, Option<u64>),
    mut stamp: Stamp,
    origin: Origin,
) -> Delivery {
    let now = handle.now();
    let slot = command.database.slot_of(command.argv().get(1));
    let bytes = memory_of(&command);
    if timeout_ms != Some(0) && !has_room(handle, &command, bytes) {
        return one_reply(error_reply(NO_ROOM_FOR_WATCH));
    }
    let _charge = command
        .spec
        .is_coordination()
        .then(|| handle.node.clients.watches.charge(WatchPart::AtPrimary, bytes));
    // These commands may be repeated, so nothing is lost if their node has gone.
    let claim = match command.spec.is_coordination() {
        true => Claim::new(|| true),
        false => claim_of(handle, origin.sender, origin.is_fenced),
    };
    let caller =
        Caller { counts_as_use: command.counts_as_use, ..Caller::internal(command.database, version) };
    let terms = Terms { stamp: Some(&mut stamp), is_relayed: true, ..Terms::default() };
    let served =
        match try_begin(handle, caller, &claim, &command, OneShard::slot(handle.owner(slot), slot), terms) {
            Ok(Began::Served(executed)) => Ok(executed),
            Ok(Began::Blocked(mut wait)) => {
                let served = pin!(wait.served(sleep_until(handle, deadline_ns(now, timeout_ms))));
                let Either::Left((served, _)) = select(served, origin.cancelled).await else {
                    return unconfirmed(slot);
                };
                served.unwrap_or_else(|| Ok(Executed::ready(timeout_reply(&command, version))))
            }
            Err(refusal) => Err(refusal),
        };
    match served {
        Ok(Executed { reply, waits }) if handle.released(&waits).await.is_ok() => one_reply(reply),
        Ok(_) => unconfirmed(slot),
        Err(refusal) => refusal.into_delivery(),
    }
}
