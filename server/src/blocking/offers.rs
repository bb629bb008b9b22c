//! Waits for keys of other nodes. The client waits in their queues at the primaries until it gets an
//! [offer](carousel_shard::view::Blocking::await_ready), and then sends its command again. So it takes exactly one element from keys of any nodes,
//! and only while it is still there.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

use carousel_commands::{awaited_keys, is_move, with_keys_at};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, Flags};
use carousel_protocol::resp::Version;
use carousel_relay::{not_served, outcome_unknown};
use carousel_runtime::current;
use carousel_shard::blocking::Claim;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::distributed::{Action, Answer, Delivery, Undelivered, check_divisible};
use carousel_shard::feed::BECAME_STANDBY;
use carousel_shard::receipts::Stamp;
use futures::FutureExt as _;
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::wait::{Began, Wait, deadline_ns, sleep_until, timeout_reply, try_begin};
use crate::execute::reply_of;
use crate::plan::is_write;
use crate::relay::message::{Call, Command, Response};
use crate::relay::serve::{Origin, one_reply, refusal_of_node, unconfirmed};
use crate::relay::{PAUSE_MAX, Router};
use crate::worker::{ShardHandle, Waits};

fn like(command: &OwnedCommand, args: &[&[u8]]) -> OwnedCommand {
    OwnedCommand::command(command.database, args).counting_as_use(command.counts_as_use)
}

/// The indices of the keys that a command waits on, and the same by slot.
fn awaited_by_slot(command: &OwnedCommand) -> (Vec<usize>, BTreeMap<SlotId, Vec<usize>>) {
    let (argv, mut by_slot) = (command.argv(), BTreeMap::<_, Vec<_>>::new());
    let awaited: Vec<_> = awaited_keys(command.spec, argv).collect();
    awaited.iter().for_each(|index| {
        by_slot.entry(command.database.slot_of(argv.get(*index))).or_default().push(*index)
    });
    (awaited, by_slot)
}

/// For each slot that a command waits on, a command that waits only there.
fn parts(command: &OwnedCommand) -> Vec<(SlotId, OwnedCommand)> {
    let (argv, (awaited, by_slot)) = (command.argv(), awaited_by_slot(command));
    let part = |own: &[usize]| match is_move(command.spec) {
        // In an unsharded database, commands on the destination wait for the offer too.
        true if command.database.home().is_some() => command.clone(),
        true => like(command, &[b"BLPOP", argv.get(1), b"0"]),
        false => {
            let args = with_keys_at(command.spec, argv, &awaited, own);
            like(command, &args.iter().map(Vec::as_slice).collect::<Vec<_>>())
        }
    };
    by_slot.iter().map(|(slot, own)| (*slot, part(own))).collect()
}

impl Router {
    /// The command for the attempts after the first. In an `XREAD`, `$` then stands for the last id as of now.
    ///
    /// # Errors
    /// The text of the error reply.
    pub(crate) async fn for_later_attempts(&self, command: &OwnedCommand) -> Result<OwnedCommand, String> {
        let argv = command.argv();
        if command.spec.id != CommandId::XRead || !argv.iter().any(|arg| matches!(arg, b"$" | b"+")) {
            return Ok(command.clone());
        }
        check_divisible(command)?;
        let answers = self
            .ask_slots(parts(command).into_iter().map(|(slot, part)| (slot, Action::FixIds(part))))
            .await?;
        let ((keys, by_slot), mut args) = (awaited_by_slot(command), argv.iter().collect::<Vec<_>>());
        for (slot, answer) in &answers {
            let Answer::Replies(fixed) = answer else { continue };
            // The ids are the last arguments, in the order of the keys.
            let own = by_slot[slot].iter().rev();
            own.zip(fixed.iter().rev()).for_each(|(index, id)| args[index + keys.len()] = id);
        }
        Ok(like(command, &args))
    }

    /// Makes a call that may be repeated, and whose response is `One`.
    async fn call_primary(&self, slot: SlotId, call: Call) -> Delivery {
        let target = self
            .routes()
            .target(slot)
            .map_err(|why| Undelivered { reason: not_served(slot, why), is_uncertain: false })?;
        match self.call_for(slot, target, call).await.map_err(|lost| lost.on(slot))? {
            Response::One(delivery) => delivery,
            _ => unconfirmed(slot),
        }
    }

    /// The reply to a `CO.LOCK` or `CO.WATCH` with `BLOCK`. These wait at their primary, and may always be repeated.
    pub(crate) async fn coordination_reply(
        self: Rc<Self>,
        mut command: OwnedCommand,
        version: Version,
        timeout_ms: Option<u64>,
    ) -> Vec<u8> {
        let since_ns = self.handle.now().mono_ns;
        let (mut retries, mut may_have_run) = (self.retries(), false);
        let text = loop {
            command.database = self.route(command.database);
            let slot = command.database.slot_of(command.argv().get(1));
            let sent_ns = self.handle.now().mono_ns;
            let timeout_ms = timeout_ms.map(|ms| ms.saturating_sub((sent_ns - since_ns) / 1_000_000));
            match self
                .call_primary(slot, Call::Await { command: Command(command.clone(), version), timeout_ms })
                .await
            {
                Ok(Answer::Replies(mut replies)) if replies.len() == 1 => return replies.remove(0).0,
                Ok(Answer::Refused(text)) => break text,
                Ok(_) => break outcome_unknown(slot),
                Err(lost) => {
                    may_have_run |= lost.is_uncertain && command.spec.flags.contains(Flags::WRITE);
                    // The time that it has blocked for does not count.
                    retries.timeout_ns += self.handle.now().mono_ns - sent_ns;
                    if !retries.pause().await {
                        break if may_have_run { outcome_unknown(slot) } else { lost.reason };
                    }
                }
            }
        };
        reply_of(version, |out| out.error(&text))
    }
}

/// A blocked client's places at the primaries of its slots.
pub(crate) struct RemoteWait {
    router: Rc<Router>,
    places: Vec<Place>,
}

/// A client's place in the queues of one slot.
struct Place {
    slot: SlotId,
    /// `None` while the client does not wait there.
    waiter: Option<u64>,
    /// The command with only the keys of this slot.
    command: OwnedCommand,
}

impl Place {
    async fn offer(&mut self, router: &Router) -> Result<SlotId, String> {
        let waiter = *self.waiter.get_or_insert_with(|| router.unique_number());
        loop {
            match router
                .call_primary(self.slot, Call::AwaitOffer { waiter, command: self.command.clone() })
                .await
            {
                Ok(Answer::Refused(text)) if text == BECAME_STANDBY => return Err(text),
                Err(_) if router.is_open(self.command.database) => current::sleep(PAUSE_MAX).await,
                _ => return Ok(self.slot),
            }
        }
    }

    fn withdraw(&mut self, router: &Router) {
        if let Some(waiter) = self.waiter.take()
            && let Ok(target) = router.routes().target(self.slot)
        {
            drop(router.call(target, Call::Withdraw(waiter)));
        }
    }
}

impl RemoteWait {
    pub(crate) fn new(router: &Rc<Router>, command: &OwnedCommand) -> Self {
        let place = |(slot, command)| Place { slot, waiter: None, command };
        Self { router: router.clone(), places: parts(command).into_iter().map(place).collect() }
    }

    /// See [`carousel_relay::Options::waiter`].
    pub(crate) fn waiter(&self) -> Option<u64> {
        self.places.iter().find_map(|place| place.waiter)
    }

    /// Completes when a key of the returned slot may be ready, or the database changes its mode. It outlasts moves and failovers.
    ///
    /// # Errors
    /// The text of the error that ends the wait.
    pub(crate) async fn offer(&mut self) -> Result<SlotId, String> {
        let mut offers: FuturesUnordered<_> =
            self.places.iter_mut().map(|place| place.offer(&self.router)).collect();
        offers.next().await.expect("a command that blocks has a key")
    }

    /// Gives up the places in other slots until the next [`Self::offer`]. Returns the command for this slot.
    pub(crate) fn keep_only(&mut self, slot: SlotId) -> OwnedCommand {
        self.places
            .iter_mut()
            .filter(|place| place.slot != slot)
            .for_each(|place| place.withdraw(&self.router));
        self.places.iter().find(|place| place.slot == slot).expect("the offer was for it").command.clone()
    }

    /// Gives the places up, so that other clients need not wait for an offer to expire.
    pub(crate) fn withdraw(mut self) {
        self.places.iter_mut().for_each(|place| place.withdraw(&self.router));
    }
}

impl Origin {
    /// The claim of a waiter, which is there as long as its node is.
    fn claim(&self, handle: &ShardHandle) -> Claim {
        let (node, sender, is_fenced) = (handle.node.clone(), self.sender, self.is_fenced.clone());
        Claim::new(move || {
            !is_fenced.is_set() && sender.is_none_or(|sender| !node.map().unreachable.contains(&sender))
        })
    }
}

/// Answers an `AwaitOffer` call.
pub(crate) async fn await_offer(
    handle: &Rc<ShardHandle>,
    waiter: u64,
    command: OwnedCommand,
    origin: Origin,
) -> Delivery {
    let admitted = command
        .slots()
        .into_iter()
        .try_for_each(|slot| refusal_of_node(handle, handle.now(), handle.id, slot, false));
    if let Err(refusal) =
        admitted.and_then(|()| handle.enter_own().core.admit_database(command.database, false))
    {
        return refusal.into_delivery();
    }
    let mut wait = Wait::for_offer(handle, origin.sender, waiter, origin.claim(handle), command);
    match wait.served(origin.cancelled.map(drop)).await {
        Some(Err(refusal)) => refusal.into_delivery(),
        Some(Ok(_)) | None => one_reply(Vec::new()),
    }
}

/// Executes a blocking command here, and waits until it is served.
pub(crate) async fn execute_blocking(
    handle: &Rc<ShardHandle>,
    (Command(command, version), timeout_ms): (Command, Option<u64>),
    stamp: Stamp,
    origin: Origin,
) -> Delivery {
    let (now, slot) = (handle.now(), command.database.slot_of(command.argv().get(1)));
    // These commands may be repeated, so nothing is lost if their node has gone.
    let claim = if command.spec.id.is_coordination() { Claim::new(|| true) } else { origin.claim(handle) };
    let caller =
        Caller { counts_as_use: command.counts_as_use, ..Caller::internal(command.database, version) };
    let admitted = refusal_of_node(handle, now, handle.id, slot, is_write(command.spec));
    let served = match admitted
        .and_then(|()| try_begin(handle, caller, &claim, &command, Scope::Slot, slot, Some(stamp)))
    {
        Ok(Began::Served(executed)) => Ok(executed),
        Ok(Began::Blocked(mut wait)) => {
            let served = pin!(wait.served(sleep_until(handle, deadline_ns(now, timeout_ms))));
            let Either::Left((served, _)) = select(served, origin.cancelled).await else {
                return unconfirmed(slot);
            };
            served.unwrap_or_else(|| Ok((timeout_reply(&command, version), Waits::new())))
        }
        Err(refusal) => Err(refusal),
    };
    match served {
        Ok((reply, waits)) if handle.released(&waits).await.is_ok() => one_reply(reply),
        Ok(_) => unconfirmed(slot),
        Err(refusal) => refusal.into_delivery(),
    }
}
