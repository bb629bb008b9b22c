//! Scripts, `EXEC` and commands over several slots. Those with one slot run at its primary. For the others, this drives
//! the coordinator of [`carousel_shard::distributed`].

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_commands::{KeyPlace, Now, batch_reply_in};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::Group;
use carousel_protocol::resp::Version;
use carousel_runtime::current;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::{
    Action, Answer, Blob, Check, Coordinator, Delivery, Next, Outcome, Protocol, Round, Step, Transaction,
    TxnId,
};
use futures::channel::oneshot;
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::message::{Call, Response, Run};
use super::routes::Routes;
use super::settle::{Fate, REPLY_LOST};
use super::{Proxy, garbled, given_up, outcome_unknown};
use crate::dispatch::plan::{is_script, may_write, reads_unnamed_keys};
use crate::dispatch::{reply_of, script};

/// The time for a step's way back. A shard stops waiting this long before its coordinator does, plus one tick.
const RETURN_NS: u64 = 70_000_000;

pub(super) const SHUTTING_DOWN: &str = "NOQUORUM The node is shutting down, outcome unknown";
pub(super) const MIXES_DATABASES: &str =
    "ERR A transaction or script that uses an unsharded database cannot use other databases";

/// Tells whether the client of a blocking command has disconnected. It must then not take an element.
pub(crate) type IsGone = Rc<dyn Fn() -> bool>;

/// A coordinator, and the client that it works for.
struct Task {
    coordinator: Coordinator,
    is_gone: Option<IsGone>,
}

impl Protocol for Task {
    fn next(&mut self, now: Now) -> Next {
        if self.is_gone.as_ref().is_some_and(|is_gone| is_gone()) {
            self.coordinator.abandon();
        }
        self.coordinator.next(now)
    }

    fn receive(&mut self, results: Vec<(SlotId, Delivery)>) {
        self.coordinator.receive(results);
    }

    fn postpone(&mut self, ns: u64) {
        self.coordinator.postpone(ns);
    }
}

/// The keys that a client watches at their primaries.
pub(crate) struct RemoteWatch {
    proxy: Rc<Proxy>,
    id: TxnId,
    /// The slots, each with its first receipt.
    slots: BTreeMap<SlotId, Option<u64>>,
}

impl RemoteWatch {
    pub(crate) fn new(proxy: &Rc<Proxy>) -> Self {
        Self { proxy: proxy.clone(), id: proxy.new_id(), slots: BTreeMap::new() }
    }

    /// Watches more keys.
    ///
    /// # Errors
    /// The text of the error reply.
    pub(crate) async fn add(&mut self, places: Vec<KeyPlace>) -> Result<(), String> {
        let mut by_slot = BTreeMap::<_, Vec<_>>::new();
        for (slot, database, key) in places {
            by_slot.entry(slot).or_default().push((database, Blob(key.into())));
        }
        by_slot.keys().for_each(|slot| _ = self.slots.entry(*slot).or_default());
        let steps = by_slot.into_iter().map(|(slot, keys)| (slot, Action::Watch { id: self.id, keys }));
        for (slot, answer) in self.proxy.ask_slots(steps).await? {
            if let Answer::Watching(receipt) = answer {
                self.slots.entry(slot).or_default().get_or_insert(receipt);
            }
        }
        Ok(())
    }

    /// The conditions of an `EXEC`.
    pub(crate) fn checks<'a>(&self, places: impl IntoIterator<Item = &'a KeyPlace>) -> Vec<Check> {
        // Without a receipt, `WATCH` has failed, and so will `EXEC`.
        let watch = |slot| (self.id, self.slots.get(slot).copied().flatten().unwrap_or_default());
        places
            .into_iter()
            .map(|(slot, database, key)| Check::unchanged(watch(slot), *database, key))
            .collect()
    }

    /// Ends the watch, without waiting for that.
    pub(crate) fn end(self) {
        let Self { proxy, id, slots } = self;
        let steps = slots.into_keys().map(|slot| (slot, Action::Unwatch { id })).collect::<Vec<_>>();
        proxy.handle.clone().start(async move { drop(proxy.ask_slots(steps).await) });
    }
}

/// The reply to a request that is one command.
pub(crate) fn reply_of_outcome(outcome: Outcome, version: Version) -> Vec<u8> {
    match outcome {
        Outcome::Executed(mut replies) if !replies.is_empty() => replies.swap_remove(0),
        Outcome::Executed(_) | Outcome::Failed => reply_of(version, |out| out.null_array()),
        Outcome::Batch(reply) => batch_reply_in(version, &reply),
        Outcome::Refused(text) | Outcome::Unknown(text) => reply_of(version, |out| out.error(&text)),
    }
}

impl Proxy {
    fn new_id(&self) -> TxnId {
        self.handle.core.borrow_mut().new_txn_id(self.handle.now())
    }

    /// Executes one data command or script.
    pub(crate) async fn execute_one(self: &Rc<Self>, caller: Caller, command: OwnedCommand) -> Vec<u8> {
        let outcome = match script::source_of(&self.handle, &command) {
            Err(text) => Outcome::Refused(text.into_owned()),
            Ok(_) => self.execute_all(caller, vec![command], None).await,
        };
        reply_of_outcome(outcome, caller.version)
    }

    /// Executes data commands and scripts atomically. `watched` is present for an `EXEC`.
    pub(crate) async fn execute_all(
        self: &Rc<Self>,
        caller: Caller,
        commands: Vec<OwnedCommand>,
        watched: Option<Vec<Check>>,
    ) -> Outcome {
        self.execute_while_wanted(caller, commands, watched, None).await
    }

    /// As [`Self::execute_all`], but gives up if `is_gone` says so before a retry or the decision.
    pub(super) async fn execute_while_wanted(
        self: &Rc<Self>,
        caller: Caller,
        commands: Vec<OwnedCommand>,
        watched: Option<Vec<Check>>,
        is_gone: Option<IsGone>,
    ) -> Outcome {
        let is_exec =
            watched.is_some() || !commands.iter().all(|command| command.spec.id.group() == Group::Scripting);
        let watched = watched.unwrap_or_default();
        let slots = commands.iter().flat_map(OwnedCommand::slots).chain(watched.iter().map(Check::slot));
        let slots: BTreeSet<_> = slots.collect();
        let is_unsharded = |command: &OwnedCommand| command.database.home().is_some();
        let may_coordinate = !commands.iter().any(is_unsharded) && !watched.iter().any(Check::is_unsharded);
        // A script that declares no key may use any.
        let names_all_keys = !commands.iter().any(|command| {
            !is_unsharded(command) && reads_unnamed_keys(command.spec, command.argv())
                || is_script(command.spec) && command.slots().is_empty()
        });
        let Some(&slot) = slots.first().filter(|_| slots.len() == 1 && names_all_keys) else {
            if !may_coordinate {
                return Outcome::Refused(MIXES_DATABASES.into());
            }
            if watched.is_empty() && is_gone.is_none() {
                return self.coordinate_merged(caller, commands).await;
            }
            return self
                .coordinate(caller, Transaction::new(commands, watched, caller.version), is_gone, 0)
                .await;
        };
        let sources = commands.iter().filter_map(|command| script::source_of(&self.handle, command).ok()?);
        let (sources, version) = (sources.map(Blob).collect(), caller.version);
        let user = self.handle.node.limits_of(caller.user).map(|account| account.name.clone());
        let run = Run { slot, commands, is_exec, watched, sources, user, version };
        match self.run_at_primary(&run, is_gone.as_ref()).await {
            Outcome::Refused(text) if text == super::one_slot::NEEDS_OTHER_SLOTS => {
                if !may_coordinate {
                    return Outcome::Refused(MIXES_DATABASES.into());
                }
                self.coordinate(caller, Transaction::new(run.commands, run.watched, version), is_gone, 0)
                    .await
            }
            outcome => outcome,
        }
    }

    async fn run_at_primary(&self, run: &Run, is_gone: Option<&IsGone>) -> Outcome {
        let (slot, mut retries) = (run.slot, self.retries());
        let writes = run.commands.iter().any(|command| may_write(command.spec));
        loop {
            let routes = self.routes();
            let sent = self.tickets(&routes, run.commands.len()).filter(|_| writes);
            let call = Call::Run(Box::new(run.clone())).with(sent.as_ref().map(|sent| sent.ticket(0)));
            let reason = match (self.call_by(&routes, slot, call).await, sent) {
                (Ok(Answer::Replies(replies)), _) if replies.len() == run.commands.len() => {
                    return Outcome::Executed(replies.into_iter().map(|reply| reply.0).collect());
                }
                (Ok(Answer::Conflict), _) => return Outcome::Failed,
                (Ok(Answer::Refused(text)), _) => return Outcome::Refused(text),
                (Err(lost), _) if !(lost.is_uncertain && writes) => lost.reason,
                (Err(lost), Some(sent)) => match self.settle_one(&sent, slot, &mut retries).await {
                    Some(Fate { replies, .. }) if replies.len() == run.commands.len() => {
                        let or_error = |reply: Vec<u8>| {
                            if reply.is_empty() {
                                reply_of(run.version, |out| out.error(REPLY_LOST))
                            } else {
                                reply
                            }
                        };
                        return Outcome::Executed(replies.into_values().map(or_error).collect());
                    }
                    Some(Fate { is_certain: true, .. }) => lost.reason,
                    _ => return Outcome::Unknown(outcome_unknown(slot)),
                },
                _ => return Outcome::Unknown(outcome_unknown(slot)),
            };
            if !retries.pause().await || is_gone.is_some_and(|is_gone| is_gone()) {
                return Outcome::Refused(given_up(slot, &reason));
            }
        }
    }

    /// Makes a call whose response is `One`.
    pub(super) async fn call_primary(&self, slot: SlotId, call: Call) -> Delivery {
        self.call_by(&self.routes(), slot, call).await
    }

    /// As [`Self::call_primary`], by these routes.
    pub(super) async fn call_by(&self, routes: &Routes, slot: SlotId, call: Call) -> Delivery {
        match self.call(routes.target(slot).map_err(Clone::clone)?, call).await? {
            Response::One(delivery) => delivery,
            _ => Err(garbled()),
        }
    }

    /// Executes a `CO.EXEC ... ANYSLOT`.
    pub(crate) async fn execute_batch(self: &Rc<Self>, caller: Caller, request: &OwnedCommand) -> Vec<u8> {
        let outcome = match Transaction::of_batch(request) {
            Ok(transaction) => self.coordinate(caller, transaction, None, 0).await,
            Err(text) => Outcome::Refused(text),
        };
        reply_of_outcome(outcome, caller.version)
    }

    /// Runs a coordinator as a task of its own, so that it ends properly whatever becomes of its client. The time
    /// that the transaction has `waited_ns` counts towards its timeout, of which a quarter always remains.
    pub(super) async fn coordinate(
        self: &Rc<Self>,
        caller: Caller,
        transaction: Transaction,
        is_gone: Option<IsGone>,
        waited_ns: u64,
    ) -> Outcome {
        let (handle, routes, timeout_ns) = (&self.handle, self.routes(), self.handle.commit_timeout_ns());
        let time = (handle.now(), timeout_ns.saturating_sub(waited_ns).max(timeout_ns / 4));
        let mut task = match Coordinator::new(transaction, self.new_id(), time, |slot| routes.locate(slot)) {
            Ok(coordinator) => Task { coordinator, is_gone },
            Err(text) => return Outcome::Refused(text),
        };
        let (this, (reply, outcome)) = (self.clone(), oneshot::channel());
        handle.start(async move {
            let (handle, mut messages) = (&this.handle, Vec::new());
            let outcome = loop {
                match this.drive(&mut task).await {
                    Next::Compute(computation) => {
                        let since = handle.since_now();
                        let computed;
                        (computed, messages) = super::compute::compute(handle, caller, computation).await;
                        task.postpone(handle.excused_ns(since));
                        task.coordinator.computed(handle.now(), computed);
                    }
                    Next::Reply(outcome) => break outcome,
                    _ => unreachable!("a coordinator replies before it is done"),
                }
            };
            for message in messages.iter().filter(|_| matches!(outcome, Outcome::Executed(_))) {
                super::nodes::publish_without_waiting(handle, message);
            }
            let _ = reply.send(outcome);
            this.drive(&mut task).await;
        });
        outcome.await.unwrap_or_else(|_| Outcome::Unknown(SHUTTING_DOWN.into()))
    }

    /// Sends steps that may be repeated, until all are answered or `write-timeout` is over.
    pub(super) async fn ask_slots(
        &self,
        steps: impl IntoIterator<Item = (SlotId, Action)>,
    ) -> Result<BTreeMap<SlotId, Answer>, String> {
        let mut round = Round::new(steps, self.handle.now().mono_ns + self.handle.commit_timeout_ns());
        self.drive(&mut round).await;
        match (round.refusal(), round.silence()) {
            (Some(text), _) => Err(text.into()),
            (None, Some(why)) => Err(format!("TRYAGAIN The command was not executed, because {why}")),
            (None, None) => Ok(round.answers),
        }
    }

    /// Sends a protocol's steps and makes its pauses. Returns whatever else it asks for.
    pub(super) async fn drive(&self, protocol: &mut impl Protocol) -> Next {
        loop {
            let since = self.handle.since_now();
            match protocol.next(self.handle.now()) {
                Next::Send { steps, until_ns } => protocol.receive(self.send_steps(steps, until_ns).await),
                Next::Pause(ns) => current::sleep(Duration::from_nanos(ns)).await,
                other => return other,
            }
            protocol.postpone(self.handle.excused_ns(since));
        }
    }

    /// Makes one call per shard, and returns the results that arrive in time.
    async fn send_steps(&self, steps: Vec<Step>, until_ns: u64) -> Vec<(SlotId, Delivery)> {
        let (routes, mut results) = (self.routes(), Vec::with_capacity(steps.len()));
        let mut by_target = BTreeMap::<_, Vec<Step>>::new();
        for step in steps {
            match routes.target(step.slot) {
                Ok(target) => by_target.entry(target).or_default().push(step),
                Err(undelivered) => results.push((step.slot, Err(undelivered.clone()))),
            }
        }
        let left_ns = until_ns.saturating_sub(self.handle.now().mono_ns);
        let call = async |(target, steps): (_, Vec<Step>)| {
            let slots: Vec<_> = steps.iter().map(|step| step.slot).collect();
            let deliveries = match self
                .call(target, Call::Steps { steps, wait_ns: left_ns.saturating_sub(RETURN_NS) })
                .await
            {
                Ok(Response::Steps(deliveries)) => deliveries,
                Ok(_) => Vec::new(),
                Err(undelivered) => vec![Err(undelivered); slots.len()],
            };
            slots.into_iter().zip(deliveries)
        };
        let mut calls: FuturesUnordered<_> = by_target.into_iter().map(&call).collect();
        let mut timer = pin!(self.handle.time_out_after(left_ns));
        while let Either::Left((Some(answered), _)) = select(calls.next(), &mut timer).await {
            results.extend(answered);
        }
        results
    }
}
