//! Takes the [steps](super::attempts) of a blocking command until its client has a reply.

use std::future::poll_fn;
use std::time::Duration;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    DirtyFlag, Now, block_timeout_ms, is_move, is_stream_read, must_wait, repeat_interval_ms,
};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_relay::{Description, Fate, Options, Reach, RequestId, Routes, Traits};
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::feed::BECAME_STANDBY;
use carousel_shard::receipts::{Stamp, Ticket};

use super::attempts::{Attempts, Keys, Outcome, Step};
use crate::connection::flow::{Flow, Task, later};
use crate::connection::input::Input;
use crate::connection::pipeline::{Outbox, Pipeline};
use crate::connection::replicas::with_write_quorum;
use crate::connection::requester::Requester;
use crate::connection::waiting::{Unserved, WaitingClient, new_claim};
use crate::execute::attempt::Terms;
use crate::execute::blocking::{
    self, Began, Wait, begin, deadline_ns, sleep_until, timeout_reply, try_begin,
};
use crate::execute::{Executed, Failure, error_reply};
use crate::plan::{Incoming, OneShard, Primary, Target};
use crate::relay::blocking::offers::Places;
use crate::relay::{Relay, RelayedReply, describe};
use crate::worker::either;

/// The reply to a blocking command.
pub(super) enum Answer {
    Ready(Executed),
    /// The command has been served. The relay delivers its reply after the commit.
    Relayed(RequestId),
}

/// What a step has brought: the reply, or the outcome for the state machine.
pub(super) enum Stepped {
    Answered(Answer),
    Unanswered(Outcome),
}

/// A blocking command in progress.
pub(super) struct Blocking<'a, 'r> {
    pub(super) client: WaitingClient<'a>,
    pub(super) command: &'a OwnedCommand,
    /// See [`crate::relay::Router::with_fixed_ids`].
    fixed: Option<&'a OwnedCommand>,
    until_ns: Option<u64>,
    attempts: &'a mut Attempts,
    pub(super) places: &'a mut Places<'r>,
}

/// How the steps of a blocking command have ended, unless it has failed.
enum Ended {
    Answered(Answer),
    /// The command must begin again, in another mode of its database.
    ModeChanged,
    /// The command goes on in another layout of its database, which has its keys in the same slot.
    Rerouted,
}

/// Starts a blocking command on the keys of this node. One on a single free shard is executed at once.
pub(in crate::connection) fn start_here(
    requester: &Requester,
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
    target: Target,
) -> Flow {
    let until_ns = match block_timeout_ms(request.spec, request.argv) {
        Ok(timeout_ms) => deadline_ns(now, timeout_ms),
        Err(error) => return pipeline.fail(&error.to_string()),
    };
    let one = match target {
        Target::One(one) if !has_gone(requester, pipeline) => one,
        _ => return later(Task::Block { until_ns, wait: None }),
    };
    let command = requester.owned(request.spec, request.argv);
    match try_begin(
        &requester.handle,
        requester.caller(),
        &new_claim(requester),
        &command,
        one,
        Terms::default(),
    ) {
        Ok(Began::Served(executed)) => pipeline.reply_with(executed, requester.session.write_quorum),
        Ok(Began::Blocked(wait)) => later(Task::Block { until_ns, wait: Some(wait) }),
        Err(Refusal::NotAlone | Refusal::Locked) => later(Task::Block { until_ns, wait: None }),
        Err(refusal) => Err(refusal),
    }
}

/// Starts a blocking command on the keys of any node. [`execute`] takes all its steps.
pub(in crate::connection) fn start_in_cluster(
    pipeline: &mut Pipeline,
    now: Now,
    request: &Incoming<'_>,
) -> Flow {
    pipeline.interrupt_copy_reads();
    match block_timeout_ms(request.spec, request.argv) {
        Ok(timeout_ms) => later(Task::Block { until_ns: deadline_ns(now, timeout_ms), wait: None }),
        Err(error) => pipeline.fail(&error.to_string()),
    }
}

/// Executes a blocking command until it is served, unblocked or out of time. It may already have its `wait`.
///
/// The wait may outlast a change of mode, of the database or of the cluster. So each attempt follows the client's present kind.
pub(in crate::connection) async fn execute(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    input: &mut Input,
    command: &OwnedCommand,
    until_ns: Option<u64>,
    mut wait: Option<Wait>,
) -> Result<Executed, Failure> {
    let version = requester.session.version;
    // The command in the present mode of its database, once that has changed.
    let mut rerouted = None;
    let mut fixed = None::<OwnedCommand>;
    let interval_ms = repeat_interval_ms(command.spec, command.argv());
    let router = requester.router.clone();
    let mut attempts = Attempts::new();
    let mut places = Places::new(&router);
    loop {
        let command = rerouted.as_ref().unwrap_or(command);
        let relays = requester.kind().relays();
        let mut client = WaitingClient { requester, pipeline, input };
        if relays && command.spec.id == CommandId::XRead && router.is_open(command.database) {
            client.until(Outbox::flush_and_is_executed).await;
            fixed = Box::pin(router.with_fixed_ids(command)).await.map_err(Failure::error)?;
        }
        // Some commands can succeed without a change of their keys, and so are repeated at an interval.
        let again_ns = interval_ms
            .and_then(|_| deadline_ns(requester.handle.now(), interval_ms))
            .filter(|ns| until_ns.is_none_or(|until_ns| *ns < until_ns));
        let mut blocking = Blocking {
            client,
            command,
            fixed: fixed.as_ref(),
            until_ns: again_ns.or(until_ns),
            attempts: &mut attempts,
            places: &mut places,
        };
        let ended = blocking.take_steps(wait.take()).await;
        let keeps_places = matches!(ended, Ok(Ended::Rerouted));
        match ended {
            Ok(Ended::Answered(Answer::Ready(Executed { reply, .. })))
                if again_ns.is_some() && must_wait(command.spec, &reply, version) => {}
            Ok(Ended::Answered(Answer::Ready(executed))) => return Ok(executed),
            Ok(Ended::Answered(Answer::Relayed(id))) => {
                pipeline.await_relayed(id);
                return Ok(Executed::default());
            }
            Ok(Ended::ModeChanged | Ended::Rerouted) => {}
            Err(Unserved::TimedOut) if again_ns.is_some() => {}
            Err(Unserved::TimedOut | Unserved::Unblocked) => {
                return Ok(Executed::ready(timeout_reply(command, version)));
            }
            Err(Unserved::Failed(Failure::Refused(refusal)))
                if !relays && has_begun_to_relay(requester, command, &refusal).await => {}
            Err(Unserved::Failed(failure)) => return Err(failure),
        }
        if !keeps_places {
            attempts = Attempts::new();
            places.give_up();
        }
        if requester.kind().relays() {
            requester.follow_routes();
            let mut next = fixed.take().unwrap_or_else(|| command.clone());
            next.database = requester.database();
            rerouted = Some(next);
        }
    }
}

/// Whether a wait on this node has been refused because the cluster has become standalone, and can go on through the relay.
async fn has_begun_to_relay(requester: &mut Requester, command: &OwnedCommand, refusal: &Refusal) -> bool {
    if matches!(refusal, Refusal::ModeChange(_)) {
        for slot in command.slots() {
            requester.handle.until_map_of(requester.handle.owner(slot)).await;
        }
    }
    requester.follow_map();
    requester.kind().relays() && refusal.is_transient()
}

/// Whether a client must not take an element with a request that has just arrived.
fn has_gone(requester: &Requester, pipeline: &Pipeline) -> bool {
    let has_gone_since =
        |since_ns| blocking::has_gone(&requester.session.client, since_ns, requester.handle.now());
    pipeline.read_since_ns().is_some_and(has_gone_since)
}

impl Blocking<'_, '_> {
    async fn take_steps(&mut self, mut wait: Option<Wait>) -> Result<Ended, Unserved> {
        let Requester { handle, router, .. } = self.client.requester;
        loop {
            let stepped = match self.attempts.next(self.keys()) {
                Step::Execute => self.execute(wait.take()).await?,
                Step::ExecuteDirectly(slot) => self.execute_directly(slot).await?,
                Step::Relay => self.relay(self.attempts.has_tried()).await?,
                Step::Probe(offered) => Box::pin(self.probe(offered)).await?,
                Step::AwaitOffer(pause) => self.await_offer(pause).await?,
                Step::Call => Box::pin(self.call()).await?,
                Step::AwaitMode => {
                    self.places.give_up();
                    let opened = Box::pin(router.until_open(self.command.database));
                    self.client.block_until(self.command, opened, self.until_ns).await?;
                    return Ok(Ended::ModeChanged);
                }
                Step::Reroute => return Ok(Ended::Rerouted),
            };
            match stepped {
                Stepped::Answered(answer) => return Ok(Ended::Answered(answer)),
                Stepped::Unanswered(outcome) => self.attempts.note(outcome),
            }
            if self.attempts.has_tried() {
                self.command = self.fixed.unwrap_or(self.command);
                // An offer that has come in time is taken.
                if !self.places.has_offer() && self.until_ns.is_some_and(|ns| handle.now().mono_ns >= ns) {
                    return Err(Unserved::TimedOut);
                }
            }
        }
    }

    fn keys(&self) -> Keys {
        let WaitingClient { requester, pipeline, .. } = self.client;
        let router = &requester.router;
        let command = self.command;
        if !requester.kind().relays() {
            return Keys::Own;
        }
        if command.spec.is_coordination() {
            return Keys::Coordination;
        }
        if !router.is_open(command.database) {
            // A command that has not been tried has no place to lose.
            if !self.attempts.has_tried() || !router.leaves_at_home(command) {
                return Keys::Closed;
            }
            if router.route(command.database) != command.database {
                return Keys::Relaid;
            }
        }
        match command.only_slot() {
            Some(slot) if matches!(pipeline.primary_of(requester, slot), Primary::Here(_)) => {
                Keys::Here(slot)
            }
            None if !is_move(command.spec) && !is_stream_read(command.spec) => Keys::Several,
            _ => Keys::Elsewhere,
        }
    }

    /// Whether the client must not take an element. Only its first attempt can count as executed on arrival.
    fn has_gone(&self) -> bool {
        match self.attempts.has_tried() {
            true => !self.client.requester.session.client.is_there(),
            false => has_gone(self.client.requester, self.client.pipeline),
        }
    }

    /// Decides whether a committed reply ends the command, or only says that its keys have nothing.
    pub(super) fn judge(&self, reply: Vec<u8>) -> Stepped {
        match must_wait(self.command.spec, &reply, self.client.requester.session.version) {
            true => Stepped::Unanswered(Outcome::Nothing),
            false => Stepped::Answered(Answer::Ready(Executed::ready(reply))),
        }
    }

    /// [`Step::Execute`]. The command may already have its `wait`.
    async fn execute(&mut self, wait: Option<Wait>) -> Result<Stepped, Unserved> {
        let WaitingClient { requester, pipeline, .. } = self.client;
        let command = self.command;
        let handle = &requester.handle;
        let mut wait = match wait {
            Some(wait) => wait,
            None => {
                let claim = new_claim(requester);
                let began =
                    begin(handle, requester.caller(), &claim, command, || has_gone(requester, pipeline));
                match Box::pin(began).await? {
                    Some(Began::Served(executed)) => return Ok(Stepped::Answered(Answer::Ready(executed))),
                    Some(Began::Blocked(wait)) => wait,
                    None => return Err(Failure::Stopped.into()),
                }
            }
        };
        let claim = wait.claim.clone();
        let served = wait.served(sleep_until(handle, self.until_ns));
        let served = self.client.block(command, claim, served).await?;
        Ok(Stepped::Answered(Answer::Ready(served.ok_or(Unserved::TimedOut)??)))
    }

    /// [`Step::ExecuteDirectly`].
    async fn execute_directly(&mut self, slot: SlotId) -> Result<Stepped, Unserved> {
        let WaitingClient { requester, pipeline, .. } = self.client;
        let command = self.command;
        let has_tried = self.attempts.has_tried();
        let Requester { handle, router, session, .. } = requester;
        // The relay keeps the order of a pipeline, names a write's author for tracking, and limits its reply.
        let needs_no_relay = pipeline.outbox().is_relay_idle()
            && self.client.input.unconsumed_bytes() == 0
            && session.tracking.is_none()
            && !handle.settings().has_hard_output_limit;
        if !(needs_no_relay || has_tried) || self.has_gone() {
            return Ok(Stepped::Unanswered(Outcome::Declined));
        }
        self.places.give_up();
        let routes = router.routes();
        let began = handle.now();
        let ticket = pipeline.with_relay(requester, |relay| relay.sender.take_tickets(1, &routes));
        let mut stamp = routes.receipts_by.is_some().then(|| Stamp::new(Some(ticket), DirtyFlag::default()));
        let terms =
            Terms { stamp: stamp.as_mut(), is_relayed: true, follows_offers: !has_tried, ..Terms::default() };
        let caller = Caller { client: 0, database: command.database, ..requester.caller() };
        let one = OneShard::slot(handle.owner(slot), slot);
        let began_or_refused = try_begin(handle, caller, &new_claim(requester), command, one, terms);
        let Executed { reply, mut waits } = match began_or_refused {
            Ok(Began::Served(executed)) => executed,
            Ok(Began::Blocked(mut wait)) => {
                let target = carousel_relay::Target { node: None, shard: one.shard };
                let end = either(sleep_until(handle, self.until_ns), router.until_rerouted(slot, target));
                match self.client.block(command, wait.claim.clone(), wait.served(end)).await? {
                    Some(Ok(executed)) => executed,
                    Some(Err(Refusal::Answer(text))) if text == BECAME_STANDBY => return self.fail(&text),
                    // A timeout tells the client that the keys had nothing, which must be committed.
                    None if handle.released(&wait.end()).await.is_err() => {
                        return Box::pin(self.relay(true)).await;
                    }
                    Some(Err(_)) | None => return Ok(Stepped::Unanswered(Outcome::Woken(None))),
                }
            }
            Err(_) => return Ok(Stepped::Unanswered(Outcome::Declined)),
        };
        // The command may have waited for longer than receipts are kept, but it has been served just now.
        let just_now_ns = handle.recent_ns().saturating_sub(handle.settings().commit_timeout_ns / 2);
        let served_ns = began.mono_ns.max(just_now_ns);
        if Traits::of(command.spec).writes {
            for (_, wait) in &mut waits {
                *wait = wait.at_least(session.write_quorum);
            }
        }
        if handle.released(&waits).await.is_ok() || is_planted(Bug::PopWithoutCommit) {
            return Ok(self.judge(reply));
        }
        Ok(self.settle_lost_commit(slot, ticket, &routes, served_ns).await)
    }

    /// Asks the slot's present primary for the receipt of a direct attempt, which was served at `served_ns` and has lost its commit.
    async fn settle_lost_commit(
        &mut self,
        slot: SlotId,
        ticket: Ticket,
        routes: &Routes,
        served_ns: u64,
    ) -> Stepped {
        let WaitingClient { requester, pipeline, .. } = self.client;
        let command = self.command;
        let traits = Traits { is_sent_once: true, ..Traits::of(command.spec) };
        let description = Description { reach: Reach::Slot(slot), traits };
        let options = Options { is_part: true, ..Options::default() };
        let id = pipeline.relay(requester, description, command.spec, command.argv(), Some(options));
        let time = requester.handle.relay_time();
        pipeline.with_relay(requester, |relay| relay.sender.doubt(time, id, ticket, routes, served_ns));
        match self.client.relayed_reply(id).await {
            RelayedReply { fate: Fate::NotExecuted, .. } => Stepped::Unanswered(Outcome::Woken(None)),
            RelayedReply { reply, .. } => self.judge(reply),
        }
    }

    /// [`Step::Relay`].
    async fn relay(&mut self, has_tried: bool) -> Result<Stepped, Unserved> {
        let WaitingClient { requester, pipeline, .. } = self.client;
        let command = self.command;
        let slot = command.only_slot();
        let is_unsharded = command.home().is_some();
        let mut description = match slot {
            Some(slot) => Description::on_slot(slot, command.spec),
            None => {
                describe(&requester.router, [command.borrowed()].into_iter(), &[]).map_err(Failure::error)?
            }
        };
        let here = slot.filter(|slot| !matches!(pipeline.primary_of(requester, *slot), Primary::Elsewhere));
        // The wait outlasts any outage, and so does the first attempt in an unsharded database.
        let is_sent_once = has_tried || is_unsharded && here.is_none();
        description.traits.is_sent_once = is_sent_once;
        // The first attempt of an `XREAD` with `$` must not queue the client, because its ids are not fixed yet.
        let may_queue = has_tried || self.fixed.is_none();
        let queues = may_queue && slot.is_some_and(|slot| self.places.expect_offer(slot));
        let id = self.send(command, description, queues)?;
        if !has_tried
            && let Some(slot) = here
            && self.may_go_on(id, slot).await
        {
            return Ok(Stepped::Answered(Answer::Relayed(id)));
        }
        let RelayedReply { reply, fate } = self.client.relayed_reply(id).await;
        if fate == Fate::NotExecuted && (is_sent_once || is_unsharded) {
            return Ok(Stepped::Unanswered(Outcome::Refused));
        }
        self.places.note_reply(command, &reply, requester.session.version);
        Ok(self.judge(reply))
    }

    /// Relays an attempt, unless the client has left. If it `queues`, an attempt that finds nothing also queues the client.
    pub(super) fn send(
        &self,
        command: &OwnedCommand,
        Description { reach, traits }: Description,
        queues: bool,
    ) -> Result<RequestId, Failure> {
        if self.has_gone() {
            return Err(Failure::Stopped);
        }
        let waiter = if let Reach::Slot(slot) = reach { self.places.waiter_in(slot) } else { None };
        let options = Options { is_part: true, waiter, queues, ..Options::default() };
        let description = Description { reach, traits: Traits { needs_client: true, ..traits } };
        let id = self.client.pipeline.relay(
            self.client.requester,
            description,
            command.spec,
            command.argv(),
            Some(options),
        );
        self.client.pipeline.with_relay(self.client.requester, Relay::flush);
        Ok(id)
    }

    /// Whether an attempt has been served on this node, and further requests have arrived before its commit. Without those it awaits
    /// the commit, so that it can still block if a failover undoes the attempt.
    async fn may_go_on(&mut self, id: RequestId, slot: SlotId) -> bool {
        let WaitingClient { requester, pipeline, .. } = self.client;
        self.client.until(Outbox::flush_and_is_executed).await;
        let is_served = |reply: &[u8]| {
            !reply.starts_with(b"-") && !must_wait(self.command.spec, reply, requester.session.version)
        };
        if !pipeline
            .with_relay(requester, |relay| relay.peek(requester.handle.owner(slot)).is_some_and(is_served))
        {
            return false;
        }
        let input = &mut self.client.input;
        poll_fn(|context| {
            let has_more = input.unconsumed_bytes() > 0 || input.poll_gone(context, 0).is_ready();
            pipeline.outbox().poll_until(has_more || pipeline.has_relayed_reply(id)).map(|()| has_more)
        })
        .await
    }

    /// [`Step::AwaitOffer`].
    async fn await_offer(&mut self, pause: Duration) -> Result<Stepped, Unserved> {
        let offer = self.places.next_offer(self.command, pause);
        match self.client.block_until(self.command, offer, self.until_ns).await? {
            Ok(slot) => Ok(Stepped::Unanswered(Outcome::Woken(slot))),
            Err(Refusal::Answer(text)) if text == BECAME_STANDBY => self.fail(&text),
            Err(refusal) if refusal.is_transient() => Ok(Stepped::Unanswered(Outcome::Refused)),
            // The command gets its error when it is tried.
            Err(_) => Ok(Stepped::Unanswered(Outcome::Woken(None))),
        }
    }

    /// [`Step::Call`].
    async fn call(&mut self) -> Result<Stepped, Unserved> {
        let WaitingClient { requester, .. } = self.client;
        let command = self.command;
        self.client.until(Outbox::is_settled).await;
        let timeout_ms = block_timeout_ms(command.spec, command.argv()).ok().flatten();
        let reply =
            requester.router.coordination_reply(command.clone(), requester.session.version, timeout_ms);
        let reply = self.client.block_until(command, with_write_quorum(requester, command, reply), None);
        Ok(Stepped::Answered(Answer::Ready(Executed::ready(reply.await?))))
    }

    fn fail(&self, text: &str) -> Result<Stepped, Unserved> {
        Ok(self.judge(error_reply(text)))
    }
}
