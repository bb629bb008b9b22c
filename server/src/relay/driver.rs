//! Drives a client's [`Sender`]: makes its calls, and runs its requests that are not on one slot.
//!
//! [`Relay::add`] only stores a request. The connection's outbox then calls [`Relay::poll`], whose [`Relay::flush`] asks the sender for
//! its actions. [`Relay::send`] puts a batch on the [link](super::link) to its primary. The response comes back through the relay's
//! inbox, and the outbox gets the reply by [`Relay::take`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::{poll_fn, ready};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use carousel_commands::DirtyFlag;
use carousel_node::clients::Client;
use carousel_node::clients::pubsub::MapVersion;
use carousel_protocol::command_table::Place;
use carousel_protocol::resp::Version;
use carousel_protocol::{ShardId, SlotId};
use carousel_relay::{
    Action, Answered, Batch, CallId, Description, DirectRequest, Fate, Options, REROUTED_NS_MAX, Reach,
    RequestId, Requests, Results, Routes, Sender, Target, Traits,
};
use carousel_runtime::{WakeFilter, current};
use carousel_shard::Request;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::Blob;
use futures::future::{Either, LocalBoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

use super::execution::{caller_of, digests_of};
use super::link::{BatchResponse, Inbox, SentCall};
use super::message::{Call, RelayedBatch, Response};
use super::receive::{Inbound, are_settled};
use super::transaction::across::{IsGone, RelayedWatch};
use super::{Lost, Router};
use crate::execute::blocking::has_gone;
use crate::execute::observe::{Observer, wanted};
use crate::execute::{error_reply, script};
use crate::worker::{ShardHandle, Since};

/// The relay's reply to a request.
pub(crate) struct RelayedReply {
    pub(crate) reply: Vec<u8>,
    pub(crate) fate: Fate,
}

/// The parts of an `EXEC` or a message that stay on the client's node.
#[derive(Default)]
pub(crate) struct Attached {
    /// The watch ends when the reply is taken.
    pub(crate) watch: Option<RelayedWatch>,
    /// See [`Traits::has_sequel`].
    pub(crate) sequel: Option<Sequel>,
    /// The version of the map when the request was added, if it carries messages.
    added_at: Option<MapVersion>,
}

/// Makes the final reply to an `EXEC` from the primary's.
type Sequel = Box<dyn FnOnce(Vec<u8>) -> LocalBoxFuture<'static, Vec<u8>>>;

/// The end of something that the relay has started.
enum Event {
    /// A call has ended that is no batch on a link.
    Responded {
        call: SentCall,
        response: Result<Response, Lost>,
    },
    /// A shard of this node has executed a batch, whose commits may still be open.
    Executed {
        call: CallId,
        shard: ShardId,
        results: Results,
    },
    /// A request that the relay runs by itself has its reply.
    Finished {
        id: RequestId,
        reply: Vec<u8>,
    },
    NewMap,
}

/// The way into a shard of this node, and the batches that wait for their commits there.
struct Local {
    inbound: Inbound,
    committing: VecDeque<Committing>,
}

/// A batch that a shard of this node has executed.
struct Committing {
    call: CallId,
    results: Results,
    /// When it was first found waiting.
    since: Option<Since>,
}

/// A transaction or script that may publish at its primary.
#[derive(Clone, Copy)]
pub(crate) struct Publishing {
    id: RequestId,
    pub(crate) slot: SlotId,
}

/// One client's relayed requests, and the copies of its open direct ones. Only [`Self::poll`] and [`Self::flush`] send anything.
pub(crate) struct Relay {
    router: Rc<Router>,
    /// `None` for requests that no client has sent.
    client: Option<Arc<Client>>,
    pub(crate) observer: Observer,
    pub(crate) sender: Sender,
    /// The sender has had news, so [`Self::flush`] must ask it for its next actions.
    is_due: bool,
    /// A request has ended, or has been handed to the sender. The outbox clears this.
    pub(crate) has_progressed: bool,
    /// An empty buffer for the sender's actions.
    actions: Vec<Action>,
    events: FuturesUnordered<LocalBoxFuture<'static, Event>>,
    /// Saves polling the events, which seldom have news.
    event_filter: WakeFilter,
    /// The responses to batches on links.
    inbox: Rc<Inbox>,
    /// The events include [`Event::NewMap`].
    awaits_map: bool,
    /// Ends the sender's pause before its next attempt.
    timer: Option<LocalBoxFuture<'static, ()>>,
    local: BTreeMap<ShardId, Local>,
    attached: BTreeMap<RequestId, Attached>,
    /// The last such request, until its reply is taken.
    pub(crate) publishing: Option<Publishing>,
}

impl Relay {
    pub(crate) fn new(router: &Rc<Router>, client: Option<Arc<Client>>, observer: Observer) -> Box<Self> {
        Box::new(Self {
            router: router.clone(),
            client,
            observer,
            sender: Sender::new(router.unique_number()),
            is_due: false,
            has_progressed: false,
            actions: Vec::new(),
            events: FuturesUnordered::new(),
            event_filter: WakeFilter::default(),
            inbox: Rc::default(),
            awaits_map: false,
            timer: None,
            local: BTreeMap::new(),
            attached: BTreeMap::new(),
            publishing: None,
        })
    }

    /// Stores a request. The next [`Self::flush`] sends it, unless it must wait for earlier ones.
    #[inline]
    pub(crate) fn add(
        &mut self,
        Description { reach, traits }: Description,
        request: Request<'_>,
        options: Option<&Options>,
    ) -> RequestId {
        self.is_due = true;
        self.set_in_flight(true);
        let publishes = traits.publishes && matches!(reach, Reach::Slot(_)) && !request.spec.is_publish();
        let id = self.sender.add(reach, traits, request, options);
        if traits.carries_messages {
            let version = self.router.handle.node.map().version();
            self.attached_to(id).added_at = Some(version);
        }
        if publishes {
            self.publishing = Some(Publishing { id, slot: request.slot });
        }
        id
    }

    /// See [`Sender::add_direct`].
    #[inline]
    pub(crate) fn add_direct(
        &mut self,
        traits: Traits,
        request: Request<'_>,
        options: Option<&Options>,
        routes: &Rc<Routes>,
        now_ns: u64,
    ) -> DirectRequest {
        self.set_in_flight(true);
        self.sender.add_direct(traits, request, options, routes, now_ns)
    }

    pub(crate) fn attached_to(&mut self, id: RequestId) -> &mut Attached {
        self.attached.entry(id).or_default()
    }

    /// See [`Sender::relay_instead`].
    pub(crate) fn relay_instead(&mut self, direct: DirectRequest, reach: Reach) {
        self.sender.relay_instead(self.router.handle.relay_time(), direct, reach);
        self.is_due = true;
    }

    /// Ends the oldest direct request, which is committed.
    #[inline]
    pub(crate) fn commit_direct(&mut self, id: RequestId) {
        self.sender.on_direct_commit(|| self.router.handle.relay_time());
        self.is_due |= self.sender.has_relayed();
        self.forget(id);
    }

    /// Takes over all open direct requests, because the commit of the oldest is lost or overdue. It has waited from `since` on.
    #[cold]
    pub(crate) fn lose_direct(&mut self, since: Since) {
        self.sender.on_direct_loss(self.router.handle.relay_time(), since.counted_ns());
        self.is_due = true;
        self.has_progressed = true;
    }

    /// Whether direct requests wait in vain, because their shard hangs and has lost their slot.
    #[inline]
    pub(crate) fn direct_waits_in_vain(&self, since: Since) -> bool {
        let is_here = |slot| self.router.routes().target(slot).is_ok_and(|target| target.node.is_none());
        self.router.handle.has_waited(since, REROUTED_NS_MAX)
            && !self.sender.direct_slot().is_some_and(is_here)
    }

    /// Ends what this node keeps for a request.
    #[inline]
    fn forget(&mut self, id: RequestId) {
        self.has_progressed = true;
        self.publishing.take_if(|last| last.id == id);
        if !self.attached.is_empty()
            && let Some(Attached { watch: Some(watch), .. }) = self.attached.remove(&id)
        {
            watch.end();
        }
        if self.sender.is_idle() {
            self.set_in_flight(false);
            if !self.local.is_empty() {
                self.local.values_mut().for_each(|local| local.inbound.forget_clients());
            }
        }
    }

    #[inline]
    fn set_in_flight(&self, has_requests: bool) {
        if let Some(client) = &self.client {
            client.relayed.set(has_requests);
        }
    }

    /// The reply to the last request, if this node has executed it on that shard and all others before. It may not be committed.
    pub(crate) fn peek(&mut self, shard: ShardId) -> Option<&[u8]> {
        if !self.sender.are_all_executed() {
            return None;
        }
        self.local.get(&shard)?.committing.back()?.results.last_reply()
    }

    /// Appends the reply to a request, if it has one and is the oldest.
    #[inline]
    pub(crate) fn take(&mut self, id: RequestId, out: &mut Vec<u8>) -> Option<Fate> {
        let Answered { request, reply, fate, .. } =
            self.sender.first_answer().filter(|answered| answered.id == id)?;
        if fate != Fate::Replied {
            // The reply is an error that no primary has reported.
            let mut requests = Requests::decode(request.to_vec());
            if !requests.take_options(0).is_part {
                let Request { spec, argv, .. } = requests.get(0);
                self.observer.rejected(&self.router.handle, Some(spec.entry_for(argv)), reply);
            }
        }
        self.is_due |= self.sender.pop_answer_to(out);
        self.forget(id);
        Some(fate)
    }

    /// Drives a relay that belongs to no connection, until it can append the reply to its oldest request.
    pub(crate) async fn finish(&mut self, id: RequestId, out: &mut Vec<u8>) {
        poll_fn(|context| {
            self.poll(context);
            self.take(id, out).map_or(Poll::Pending, Poll::Ready)
        })
        .await;
    }

    /// Whether [`Self::poll`] has something to do.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due && self.sender.has_relayed()
    }

    /// Sends what may go, and takes what has come. Returns whether anything has happened.
    #[inline]
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        self.sender.has_relayed() && self.poll_relayed(context)
    }

    fn poll_relayed(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_progressed = false;
        while self.sender.has_relayed() {
            has_progressed |= self.is_due;
            self.flush();
            has_progressed |= self.take_events(context);
            has_progressed |= self.take_responses(context);
            has_progressed |= self.take_local_commits(context);
            if self.timer.take_if(|timer| timer.poll_unpin(context).is_ready()).is_some() {
                self.is_due = true;
            }
            if !self.is_due {
                break;
            }
        }
        has_progressed
    }

    /// Returns whether there was any event.
    #[inline]
    fn take_events(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_taken = false;
        while let Poll::Ready(Some(event)) =
            self.event_filter.poll(context, |context| self.events.poll_next_unpin(context))
        {
            self.on_event(event);
            has_taken = true;
        }
        has_taken
    }

    /// Gives the sender the responses to its batches on links. Returns whether there was any.
    #[inline]
    fn take_responses(&mut self, context: &mut Context<'_>) -> bool {
        let handle = &self.router.handle;
        let mut has_taken = false;
        while let Some(BatchResponse { call, response }) = self.inbox.next(context.waker()) {
            match response {
                Ok((results, report)) => {
                    self.observer.replay(handle, report, call.reports);
                    self.sender.on_copied_results(handle.relay_time(), call.id, results);
                }
                Err(lost) => self.sender.on_lost(handle.relay_time(), call.id, lost.is_uncertain),
            }
            self.is_due |= !self.sender.has_started_all();
            has_taken = true;
        }
        has_taken
    }

    /// Gives the sender the results of this node's shards whose commit waits have ended. Returns whether there were any.
    #[inline]
    fn take_local_commits(&mut self, context: &mut Context<'_>) -> bool {
        let handle = &self.router.handle;
        let mut has_taken = false;
        for (&shard, local) in &mut self.local {
            let outcome = |wait, is_overdue| handle.poll_outcome(context.waker(), shard, wait, is_overdue);
            let has_ended =
                |batch: &mut Committing| are_settled(handle, &mut batch.results, &mut batch.since, outcome);
            while let Some(batch) = local.committing.pop_front_if(has_ended) {
                self.sender.on_results(handle.relay_time(), batch.call, batch.results.into_bytes());
                self.is_due |= !self.sender.has_started_all();
                has_taken = true;
            }
        }
        has_taken
    }

    /// Sends or executes the requests that need not wait.
    pub(crate) fn flush(&mut self) {
        while std::mem::take(&mut self.is_due) && self.sender.has_relayed() {
            if self.client.as_ref().is_some_and(|client| client.is_killed()) {
                self.sender.cancel();
            }
            let mut actions = std::mem::take(&mut self.actions);
            let time = self.router.handle.relay_time();
            self.sender.has_lease_holders = self.router.handle.do_messages_await_commits();
            let is_client_gone = || self.client.as_ref().is_some_and(|client| !client.is_there());
            let pause_ns = self.sender.advance(time, &self.router.routes(), &is_client_gone, &mut actions);
            self.timer = pause_ns.map(|ns| current::sleep(Duration::from_nanos(ns)).boxed_local());
            if !self.awaits_map {
                self.awaits_map = true;
                self.expect(self.router.next_map().map(|_| Event::NewMap).boxed_local());
            }
            for action in actions.drain(..) {
                self.act(action);
            }
            self.actions = actions;
        }
    }

    fn act(&mut self, action: Action) {
        let stays_here = matches!(action, Action::Send { target: Target { node: None, .. }, .. });
        if !stays_here && let Some(client) = &self.client {
            client.note_use_of_other_nodes();
        }
        match action {
            Action::Send { call, target: Target { node: None, shard }, batch, .. } => {
                self.execute_here(call, shard, batch);
            }
            Action::Send { call, target, batch, needs_sources } => {
                self.send(call, target, batch, needs_sources)
            }
            Action::AskReceipts { call, target, inquiries, write_quorum: None } => {
                self.call(call, target, Call::Settle(inquiries));
            }
            Action::AskReceipts { call, target, inquiries, write_quorum: Some(copies) } => {
                self.call(call, target, Call::SettleOnCopies(inquiries, copies));
            }
            Action::Run { id, request } => {
                let reply = self.run(Requests::decode(request));
                self.expect(reply.map(move |reply| Event::Finished { id, reply }).boxed_local());
            }
            Action::Continue { id, reply } => self.run_sequel(id, reply),
            Action::Abandon(target) => self.abandon(target),
        }
    }

    /// Sends a batch to a shard of another node.
    fn send(&mut self, call: CallId, target: Target, batch: Batch, needs_sources: bool) {
        let handle = &self.router.handle;
        let sources = if needs_sources { sources_of(handle, &batch.requests) } else { BTreeMap::new() };
        let relayed = RelayedBatch { batch, sources, wanted: wanted(handle) };
        match self.router.link_to(target) {
            Some(link) => {
                link.send_batch(relayed, &self.inbox, SentCall::new(handle, call));
            }
            _ => self.call(call, target, Call::Batch(relayed)),
        }
    }

    /// Executes a batch on a shard of this node.
    fn execute_here(&mut self, call: CallId, shard: ShardId, batch: Batch) {
        let unrecorded = self.sender.take_unrecorded(Target { node: None, shard });
        let new =
            || Local { inbound: Inbound::new(shard, DirtyFlag::default()), committing: VecDeque::new() };
        let inbound = &self.local.entry(shard).or_insert_with(new).inbound;
        match inbound.execute(&self.router.handle, batch, unrecorded, BTreeMap::new(), self.observer.clone())
        {
            Either::Left(results) => self.on_event(Event::Executed { call, shard, results }),
            Either::Right(running) => {
                let results = running.map(Result::unwrap_or_default);
                self.expect(
                    results.map(move |results| Event::Executed { call, shard, results }).boxed_local(),
                );
            }
        }
    }

    /// Makes a call whose response comes as an event.
    fn call(&self, id: CallId, target: Target, body: Call) {
        let call = SentCall::new(&self.router.handle, id);
        let response = self.router.call(target, body);
        self.expect(response.map(move |response| Event::Responded { call, response }).boxed_local());
    }

    /// Completes a request that has its primary's reply: sends its messages again if they may be lost, and runs the rest of its `EXEC`.
    fn run_sequel(&mut self, id: RequestId, reply: Vec<u8>) {
        let unpublished = self.sender.unpublished(id);
        let added_at = self.attached.get(&id).and_then(|attached| attached.added_at);
        let delivered = unpublished.and_then(|request| self.router.publish_again(request, &reply, added_at));
        let sequel = self.attached.get_mut(&id).and_then(|attached| attached.sequel.take());
        let reply = match sequel {
            Some(sequel) => sequel(reply),
            None => ready(reply).boxed_local(),
        };
        let finished = async move {
            if let Some(delivered) = delivered {
                let _ = delivered.await;
            }
            Event::Finished { id, reply: reply.await }
        };
        self.expect(finished.boxed_local());
    }

    /// Closes the way to a shard, so that it executes nothing more of what was sent there.
    fn abandon(&mut self, target: Target) {
        if target.node.is_some() {
            let link = self.router.links.borrow_mut().remove(&target);
            if let Some(link) = link {
                link.close();
            }
        } else if let Some(local) = self.local.remove(&target.shard) {
            local.inbound.is_fenced.set();
        }
    }

    fn expect(&self, event: LocalBoxFuture<'static, Event>) {
        self.events.push(event);
        self.event_filter.open();
    }

    /// Begins a `PUBLISH`, or a request on several slots.
    fn run(&self, mut requests: Requests) -> LocalBoxFuture<'static, Vec<u8>> {
        let router = self.router.clone();
        let options = requests.take_options(0);
        let request = requests.get(0);
        let command = OwnedCommand::from(request);
        let mut observer = self.observer.clone();
        let since_ns = router.handle.now().mono_ns;
        if request.spec.is_publish() {
            return router.publish(&command, Some(&observer)).boxed_local();
        }
        if !options.tracks_reads {
            observer.tracker = None;
        }
        let mut is_gone: Option<IsGone> = None;
        if options.is_part
            && request.spec.place == Place::Blocking
            && let Some(client) = self.client.clone()
        {
            let handle = router.handle.clone();
            is_gone = Some(Rc::new(move || has_gone(&client, since_ns, handle.now())));
        }
        match caller_of(&router.handle, request, &options) {
            Ok(caller) => router
                .execute_across((caller, observer), command, options, requests.write_quorum(0), is_gone)
                .boxed_local(),
            Err(refusal) => ready(error_reply(&refusal.into_text())).boxed_local(),
        }
    }

    fn on_event(&mut self, event: Event) {
        let handle = &self.router.handle;
        match event {
            Event::Responded { call, response } => match response {
                Ok(Response::Results(results, report)) => {
                    self.observer.replay(handle, report, call.reports);
                    self.sender.on_results(handle.relay_time(), call.id, results.0);
                }
                Ok(Response::Settled(answers)) => {
                    self.sender.on_receipts(handle.relay_time(), call.id, answers)
                }
                // Any other response leaves it open whether the call was executed.
                Ok(_) => self.sender.on_lost(handle.relay_time(), call.id, true),
                Err(lost) => self.sender.on_lost(handle.relay_time(), call.id, lost.is_uncertain),
            },
            Event::Executed { call, shard, results } => {
                if results.last_reply().is_some() {
                    self.sender.on_executed(call);
                }
                if let Some(local) = self.local.get_mut(&shard) {
                    // A batch behind others is not looked at until they have ended, but its timeout counts from now.
                    let since = (!local.committing.is_empty()).then(|| handle.since_now());
                    local.committing.push_back(Committing { call, results, since });
                }
            }
            Event::Finished { id, reply } => self.sender.on_finished(id, reply),
            Event::NewMap => {
                self.awaits_map = false;
                self.is_due = true;
            }
        }
        self.is_due |= !self.sender.has_started_all();
    }
}

/// The cached scripts that encoded requests name.
fn sources_of(handle: &ShardHandle, requests: &Bytes) -> BTreeMap<Blob, Blob> {
    let requests = Requests::decode(requests.clone());
    let digests: BTreeSet<_> = (0..requests.count()).flat_map(|index| digests_of(&requests, index)).collect();
    digests
        .into_iter()
        .filter_map(|digest| Some((digest.into(), script::cached(handle, digest)?.source().into())))
        .collect()
}

impl Router {
    /// Executes commands on one slot each that no client has sent. Returns their replies.
    pub(crate) async fn execute_all(
        self: &Rc<Self>,
        commands: impl Iterator<Item = OwnedCommand>,
    ) -> Vec<Vec<u8>> {
        let mut relay = Relay::new(self, None, Observer::default());
        let options = Options { is_part: true, ..Options::default() };
        let add = |command: OwnedCommand| {
            let slot = command.slots()[0];
            let caller = Caller::internal(command.database, Version::Resp2);
            relay.add(
                Description::on_slot(slot, command.spec),
                caller.request(command.spec, slot, command.argv()),
                Some(&options),
            )
        };
        let ids: Vec<_> = commands.map(add).collect();
        let mut replies = vec![Vec::new(); ids.len()];
        for (id, reply) in ids.into_iter().zip(&mut replies) {
            relay.finish(id, reply).await;
        }
        replies
    }
}
