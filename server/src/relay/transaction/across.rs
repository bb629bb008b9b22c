//! Requests on several slots, and `WATCH`: drives the coordinator of [`carousel_shard::distributed`].

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_commands::{
    BatchEnd, KeyPlace, Now, awaited_keys, batch_reply_in, is_stream_read, reply_nothing,
};
use carousel_node::clients::pubsub::Forward;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_relay::report::Report;
use carousel_relay::{Description, Options, Reach, Traits, not_served};
use carousel_runtime::current;
use carousel_shard::Request;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::{
    Action, Answer, Blob, Check, Coordinator, Delivery, Next, Outcome, Protocol, Round, Step, Transaction,
    TxnId, Undelivered,
};
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{Either, OptionFuture, join, select};
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::costs::{OnCopies, count_costs};
use crate::execute::messages::message_of;
use crate::execute::observe::Observer;
use crate::execute::transaction::copies::{Fetch, Tentative, compute, count_copies};
use crate::execute::transaction::exec::aborted_because;
use crate::execute::{error_reply, reply_of};
use crate::relay::Router;
use crate::relay::driver::Relay;
use crate::relay::message::{Call, Response, Stepped};
use crate::relay::replicas::QuorumCheck;
use crate::worker::timing::is_quick;

/// The time for a step's way back. A shard stops waiting this long before its coordinator does, plus one tick.
const RETURN_NS: u64 = 70_000_000;
/// How long a script waits for the value of an undeclared key, while it holds others.
const FETCH_NS_MAX: u64 = 500_000_000;

pub(super) const SHUTTING_DOWN: &str = "NOQUORUM The node is shutting down, outcome unknown";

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

/// How a transaction has ended.
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    /// See [`carousel_shard::Refusal::aborts_exec`].
    pub(crate) aborts_exec: bool,
    /// For each command that was executed: its nanoseconds, and the report on the commands inside it.
    pub(super) observed: Vec<(u64, Report)>,
    /// The slots that have taken part, unless it was merged with other transactions.
    pub(crate) slots: Vec<SlotId>,
    pub(super) on_copies: OnCopies,
}

impl From<Outcome> for Ended {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            aborts_exec: false,
            observed: Vec::new(),
            slots: Vec::new(),
            on_copies: OnCopies::default(),
        }
    }
}

/// What travels beside the steps of a transaction and their answers.
#[derive(Default)]
pub(crate) struct Notes {
    /// See [`carousel_relay::ClientMarks::author`]. It is 0 if there is none.
    author: u64,
    aborts_exec: bool,
    spent_ns: BTreeMap<SlotId, u64>,
}

impl Notes {
    /// See [`Ended::observed`]. A slot times only whole steps, so its commands share that time, and quick ones get little of it.
    fn divide(
        &self,
        commands: &[OwnedCommand],
        computed: Vec<(OwnedCommand, u64, Report)>,
    ) -> Vec<(u64, Report)> {
        let (mut computed, mut weights) = (computed.into_iter().peekable(), BTreeMap::<_, u64>::new());
        let weight_of = |command: &OwnedCommand| if is_quick(command.spec) { 1 } else { 1000 };
        for command in commands.iter().filter(|_| commands.len() > 1) {
            command
                .slots()
                .into_iter()
                .for_each(|slot| *weights.entry(slot).or_default() += weight_of(command));
        }
        let observe = |command: &OwnedCommand| {
            let is_same = |(own, ..): &(OwnedCommand, _, _)| {
                own.database == command.database && own.argv().iter().eq(command.argv().iter())
            };
            let (own_ns, report) =
                computed.next_if(is_same).map(|(_, ns, report)| (ns, report)).unwrap_or_default();
            let share = |slot| Some(self.spent_ns.get(&slot)? * weight_of(command) / weights[&slot]);
            let shared_ns: u64 = if commands.len() == 1 {
                self.spent_ns.values().sum()
            } else {
                command.slots().into_iter().filter_map(share).sum()
            };
            (own_ns + shared_ns, report)
        };
        commands.iter().map(observe).collect()
    }
}

/// The keys that a client watches at their primaries.
pub(crate) struct RelayedWatch {
    router: Rc<Router>,
    id: TxnId,
    /// The slots, each with its first receipt.
    slots: BTreeMap<SlotId, Option<u64>>,
}

impl RelayedWatch {
    pub(crate) fn new(router: &Rc<Router>) -> Self {
        Self { router: router.clone(), id: router.new_id(), slots: BTreeMap::new() }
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
        for (slot, answer) in self.router.ask_slots(steps).await? {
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
        let Self { router, id, slots } = self;
        let steps = slots.into_keys().map(|slot| (slot, Action::Unwatch { id })).collect::<Vec<_>>();
        router.handle.clone().start(async move { drop(router.ask_slots(steps).await) });
    }
}

impl Router {
    fn new_id(&self) -> TxnId {
        self.handle.enter_own().core.transactions().new_txn_id(self.handle.now())
    }

    /// Executes an `EXEC`, a script or a command atomically. It gives up if `is_gone` says so before a retry or the decision.
    pub(crate) async fn execute_across(
        self: Rc<Self>,
        client: (Caller, Observer),
        command: OwnedCommand,
        options: Options,
        write_quorum: Option<u8>,
        is_gone: Option<IsGone>,
    ) -> Vec<u8> {
        let (caller, observer) = &client;
        let handle = &self.handle;
        let is_exec = command.spec.id == CommandId::Exec;
        let Options { ref queued, ref watched, is_part, .. } = options;
        let commands = if is_exec { &queued[..] } else { std::slice::from_ref(&command) };
        if is_gone.is_some() && !is_stream_read(command.spec) {
            // Idle workers poll empty queues. A read tells that without holding any key.
            let keys = awaited_keys(command.spec, command.argv()).map(|index| command.argv().get(index));
            let exists = OwnedCommand::command(
                command.database,
                &Vec::from_iter([&b"EXISTS"[..]].into_iter().chain(keys)),
            );
            match self.coordinate_merged(&client, vec![exists]).await.outcome {
                Outcome::Executed(replies) if replies == [b":0\r\n"] => {
                    return reply_of(caller.version, |out| reply_nothing(command.spec, out));
                }
                Outcome::Refused(text) | Outcome::Unknown(text) => return error_reply(&text),
                _ => {}
            }
        }
        let quorum_check = QuorumCheck::begin(&self, write_quorum);
        let is_unsharded = commands.iter().any(|one| one.database.home().is_some())
            || watched.iter().any(Check::is_unsharded);
        let Ended { mut outcome, aborts_exec, observed, slots, on_copies } =
            if watched.is_empty() && is_gone.is_none() && quorum_check.is_none() && !is_unsharded {
                self.coordinate_merged(&client, commands.to_vec()).await
            } else {
                self.coordinate(
                    &client,
                    Transaction::new(commands.to_vec(), watched.clone(), caller.version),
                    is_gone,
                    0,
                )
                .await
            };
        // A refusal is a RESP error, whose code names its kind.
        let primary_slot = match &outcome {
            Outcome::Refused(text) if text.starts_with("TRYAGAIN ") => None,
            Outcome::Refused(_) if !is_part => self.slot_to_go_back_to(commands, watched, &slots),
            _ => None,
        };
        count_costs(handle, commands, &on_copies, primary_slot.is_none().then_some(&outcome));
        if let Some(slot) = primary_slot {
            let traits = Traits {
                writes: true,
                needs_sources: true,
                queued: queued.len() as u32,
                write_quorum,
                ..Traits::default()
            };
            let request = caller.request(command.spec, slot, command.argv());
            return Box::pin(self.execute_at_primary(observer, request, traits, &options)).await;
        }
        if let (Outcome::Executed(_), Some(check)) = (&outcome, quorum_check)
            && let Err(text) = check.confirm(slots).await
        {
            outcome = Outcome::Unknown(text);
        }
        let mut out = Vec::new();
        let spent_ns = observed.iter().map(|(ns, _)| ns).sum();
        match outcome {
            Outcome::Executed(replies) => {
                if is_exec {
                    ReplyWriter::new(&mut out, caller.version).array(replies.len());
                }
                for ((one, reply), (spent_ns, report)) in commands.iter().zip(replies).zip(observed) {
                    observer.replay(handle, report, 0);
                    if is_exec {
                        observer.ran(handle, one.borrowed(), &reply, Some(spent_ns));
                    }
                    out.extend(reply);
                }
            }
            Outcome::Refused(text) => {
                out = error_reply(&if is_exec && aborts_exec { aborted_because(&text) } else { text });
                if !is_part {
                    observer.rejected(handle, Some(command.entry()), &out);
                }
                return out;
            }
            other => out = reply_without_commands(other, caller.version),
        }
        if !is_part {
            observer.ran(handle, command.borrowed(), &out, Some(spent_ns));
        }
        out
    }

    /// The slot of a transaction with scripts that has named and `used` no other, if it may have begun on copies only as a precaution.
    /// See [`describe`](crate::relay::describe()).
    fn slot_to_go_back_to(
        &self,
        commands: &[OwnedCommand],
        watched: &[Check],
        used: &[SlotId],
    ) -> Option<SlotId> {
        let script = commands.iter().find(|command| command.spec.is_script())?;
        let is_changing = matches!(script.database.layout(), Some((_, 1.., _)));
        let is_precaution = is_changing || !self.undoes_scripts_in(script.database);
        let own = script.only_slot().filter(|_| is_precaution)?;
        let named = commands.iter().flat_map(OwnedCommand::slots).chain(watched.iter().map(Check::slot));
        named.chain(used.iter().copied()).all(|slot| slot == own).then_some(own)
    }

    /// Relays a request whose scripts have met a limit of transactions across nodes, and have not left their slot.
    async fn execute_at_primary(
        self: &Rc<Self>,
        observer: &Observer,
        request: Request<'_>,
        traits: Traits,
        options: &Options,
    ) -> Vec<u8> {
        let mut relay = Relay::new(self, None, observer.clone());
        let id = relay.add(
            Description { reach: Reach::Slot(request.slot), traits },
            request,
            Some(&Options { is_part: true, ..options.clone() }),
        );
        let mut reply = Vec::new();
        relay.finish(id, &mut reply).await;
        if !options.is_part {
            observer.ran(&self.handle, request.command(), &reply, Some(0));
        }
        reply
    }

    /// Executes a `CO.EXEC` on several slots.
    pub(crate) async fn execute_batch(self: &Rc<Self>, caller: Caller, request: &OwnedCommand) -> Vec<u8> {
        let outcome = match Transaction::of_batch(request) {
            Ok(transaction) => {
                let ended = self.coordinate(&(caller, Observer::default()), transaction, None, 0).await;
                count_costs(
                    &self.handle,
                    std::slice::from_ref(request),
                    &ended.on_copies,
                    Some(&ended.outcome),
                );
                ended.outcome
            }
            Err(text) => Outcome::Refused(text),
        };
        let outcome = match outcome {
            // Without `ONCE`, no slot takes a revision for the batch.
            Outcome::Executed(replies) => Outcome::Batch(
                BatchEnd::Executed(&Vec::from_iter(replies.iter().map(Vec::as_slice))).reply(0),
            ),
            other => other,
        };
        reply_without_commands(outcome, caller.version)
    }

    /// Runs a coordinator as a task of its own, so that it ends properly whatever becomes of its client. The time
    /// that the transaction has `waited_ns` counts towards its timeout, of which a quarter always remains. The caller's `client` must be
    /// its [author](carousel_relay::ClientMarks::author) or 0, because an id may stand for another client on another node.
    pub(super) async fn coordinate(
        self: &Rc<Self>,
        client: &(Caller, Observer),
        transaction: Transaction,
        is_gone: Option<IsGone>,
        waited_ns: u64,
    ) -> Ended {
        let handle = &self.handle;
        let routes = self.routes();
        let timeout_ns = self.handle.settings().commit_timeout_ns;
        let time = (handle.now(), timeout_ns.saturating_sub(waited_ns).max(timeout_ns / 4));
        let transaction = transaction.with_unsharded(routes.unsharded.clone());
        let mut task = match Coordinator::new(transaction, self.new_id(), time, |slot| routes.locate(slot)) {
            Ok(coordinator) => Task { coordinator, is_gone },
            Err(text) => return Outcome::Refused(text).into(),
        };
        let this = self.clone();
        let (caller, observer) = client.clone();
        let (reply, outcome) = oneshot::channel();
        handle.start(async move {
            let handle = &this.handle;
            let mut tentative = Tentative::default();
            let mut notes = Notes { author: caller.client, ..Notes::default() };
            let mut copied_bytes = 0;
            let outcome = loop {
                match this.drive(&mut task, &mut notes).await {
                    Next::Compute(computation) => {
                        let since = handle.since_now();
                        copied_bytes += computation.copied_bytes();
                        let computed;
                        (computed, tentative) =
                            compute(handle, (caller, &observer), computation, this.fetch()).await;
                        task.postpone(handle.excused_ns(since));
                        task.coordinator.computed(handle.now(), computed);
                    }
                    Next::Reply(outcome) => break outcome,
                    _ => unreachable!("a coordinator replies before it is done"),
                }
            };
            // With an unsharded database, no later request may overtake the messages. Each outbox keeps their order.
            let is_ordered =
                task.coordinator.commands().iter().any(|command| command.database.home().is_some());
            let mut last_message = None;
            for message in tentative.messages.iter().filter(|_| matches!(outcome, Outcome::Executed(_))) {
                if is_ordered {
                    last_message = Some(this.publish(message, None));
                } else {
                    handle.node.publish(message_of(message), Forward::ToAll);
                }
            }
            count_copies(handle, task.coordinator.commands(), task.coordinator.carried_bytes());
            let on_copies = OnCopies {
                copied_bytes: (copied_bytes + task.coordinator.carried_bytes()) as u64,
                prefixes: tentative.prefixes,
            };
            let slots = notes.spent_ns.keys().copied().collect();
            let observed = notes.divide(task.coordinator.commands(), tentative.commands);
            let ended = Ended { outcome, aborts_exec: notes.aborts_exec, observed, slots, on_copies };
            let answer = OptionFuture::from(last_message).map(|_| _ = reply.send(ended));
            join(answer, this.drive(&mut task, &mut notes)).await;
        });
        outcome.await.unwrap_or_else(|_| Outcome::Unknown(SHUTTING_DOWN.into()).into())
    }

    fn fetch(self: &Rc<Self>) -> Fetch {
        let this = self.clone();
        Box::new(move |steps| {
            let this = this.clone();
            Box::pin(async move {
                let mut round = Round::new(steps, this.handle.now().mono_ns + FETCH_NS_MAX);
                this.drive(&mut round, &mut Notes::default()).await;
                round.answers
            })
        })
    }

    /// Sends steps that may be repeated, until all are answered or `write-timeout` is over.
    pub(crate) async fn ask_slots(
        &self,
        steps: impl IntoIterator<Item = (SlotId, Action)>,
    ) -> Result<BTreeMap<SlotId, Answer>, String> {
        let mut round =
            Round::new(steps, self.handle.now().mono_ns + self.handle.settings().commit_timeout_ns);
        self.drive(&mut round, &mut Notes::default()).await;
        match (round.refusal(), round.silence()) {
            (Some(text), _) => Err(text.into()),
            (None, Some(why)) => Err(format!("TRYAGAIN The command was not executed, because {why}")),
            (None, None) => Ok(round.answers),
        }
    }

    /// Sends a protocol's steps and makes its pauses. Returns whatever else it asks for.
    pub(crate) async fn drive(&self, protocol: &mut impl Protocol, notes: &mut Notes) -> Next {
        loop {
            let since = self.handle.since_now();
            match protocol.next(self.handle.now()) {
                Next::Send { steps, until_ns } => {
                    protocol.receive(self.send_steps(steps, until_ns, notes).await)
                }
                Next::Pause(ns) => current::sleep(Duration::from_nanos(ns)).await,
                other => return other,
            }
            protocol.postpone(self.handle.excused_ns(since));
        }
    }

    /// Makes one call per shard, and returns the results that arrive in time.
    async fn send_steps(
        &self,
        steps: Vec<Step>,
        until_ns: u64,
        notes: &mut Notes,
    ) -> Vec<(SlotId, Delivery)> {
        let routes = self.routes();
        let mut results = Vec::with_capacity(steps.len());
        let mut by_target = BTreeMap::<_, Vec<Step>>::new();
        for step in steps {
            match routes.target(step.slot) {
                Ok(target) => by_target.entry(target).or_default().push(step),
                Err(why) => results.push((
                    step.slot,
                    Err(Undelivered { reason: not_served(step.slot, why), is_uncertain: false }),
                )),
            }
        }
        let left_ns = until_ns.saturating_sub(self.handle.now().mono_ns);
        let wait_ns = left_ns.saturating_sub(RETURN_NS);
        let author = notes.author;
        let call = |(target, steps): (_, Vec<Step>)| {
            let slots: Vec<_> = steps.iter().map(|step| step.slot).collect();
            let call = match author {
                0 => Call::Steps { steps, wait_ns },
                _ => Call::AuthoredSteps { steps, wait_ns, author },
            };
            self.call(target, call).map(|response| (slots, response))
        };
        let mut calls: FuturesUnordered<_> = by_target.into_iter().map(&call).collect();
        let mut timer = pin!(self.handle.time_out_after(left_ns));
        while let Either::Left((Some((slots, response)), _)) = select(calls.next(), &mut timer).await {
            match response {
                Ok(Response::Steps(all)) => {
                    for (slot, Stepped { delivery, aborts_exec, spent_ns }) in slots.into_iter().zip(all) {
                        notes.aborts_exec |= aborts_exec;
                        *notes.spent_ns.entry(slot).or_default() += spent_ns;
                        results.push((slot, delivery));
                    }
                }
                Ok(_) => {}
                Err(lost) => results.extend(slots.into_iter().map(|slot| (slot, Err(lost.on(slot))))),
            }
        }
        results
    }
}

fn reply_without_commands(outcome: Outcome, version: Version) -> Vec<u8> {
    match outcome {
        Outcome::Executed(_) | Outcome::Failed => reply_of(version, |out| out.null_array()),
        Outcome::Batch(reply) => batch_reply_in(version, &reply),
        Outcome::Refused(text) | Outcome::Unknown(text) => error_reply(&text),
    }
}
