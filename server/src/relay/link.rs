//! The calling end of a link that carries one thread's calls to a shard of another node. [`super::served_link`] is the other end.
//!
//! The link uses the connection between their [lanes](carousel_lane), and has [frames](super::frames) of its own. The shard first sends an
//! empty one. Nothing is sent before that arrives, so a call to a shard that refuses the link is known not to have been executed. It also
//! lets the shard [fence](carousel_relay::Fence) the older links of that thread. Responses come in any order.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use carousel_lane::{Input, LinkState, Purpose};
use carousel_peer::hello::LinkKind;
use carousel_relay::report::Report;
use carousel_relay::{CallId, CopiedResults, NO_ANSWER, Target};
use carousel_runtime::{LocalNotify, current, when_woken};
use carousel_shard::Refusal;
use carousel_shard::command::OwnedCommand;
use carousel_shard::limits::SHARED_BYTES_MIN;
use futures::channel::mpsc::UnboundedSender;
use futures::channel::oneshot;
use hashbrown::HashMap;

use super::Lost;
use super::frames::{self, Frame, Incoming};
use super::message::{BorrowedResults, Call, Offer, RelayedBatch, Response};
use crate::worker::blocking::Wakeup;
use crate::worker::peer::until_forbidden;
use crate::worker::{ShardHandle, either};

/// How often a link with open calls looks at its node.
const REVIEW_PAUSE: Duration = Duration::from_millis(100);
/// A link is closed after this long without a response, if its node is also unreachable or has lost its slots.
const SILENCE_NS_MAX: u64 = 300_000_000;

/// A task that is woken at most once per wait.
#[derive(Default)]
struct Sleeper {
    task: RefCell<Option<Waker>>,
    is_waiting: Cell<bool>,
}

impl Sleeper {
    #[inline]
    fn wait(&self, task: &Waker) {
        let mut known = self.task.borrow_mut();
        if !known.as_ref().is_some_and(|known| known.will_wake(task)) {
            *known = Some(task.clone());
        }
        self.is_waiting.set(true);
    }

    #[inline]
    fn wake(&self) {
        if self.is_waiting.take()
            && let Some(task) = &*self.task.borrow()
        {
            task.wake_by_ref();
        }
    }
}

/// The responses to the batches of one relay.
#[derive(Default)]
pub(super) struct Inbox {
    responses: RefCell<VecDeque<BatchResponse>>,
    relay: Sleeper,
}

/// A relay's call that awaits its response.
#[derive(Clone, Copy)]
pub(super) struct SentCall {
    pub(super) id: CallId,
    /// The node's count of invalidation reports when the call was sent, for [`crate::execute::observe::Observer::replay`].
    pub(super) reports: u64,
}

impl SentCall {
    #[inline]
    pub(super) fn new(handle: &ShardHandle, id: CallId) -> Self {
        Self { id, reports: handle.node.tracking.reports() }
    }
}

/// How a batch on a link has ended.
pub(super) struct BatchResponse {
    pub(super) call: SentCall,
    pub(super) response: Result<(CopiedResults, Report), Lost>,
}

impl Inbox {
    /// After `None`, the task is woken by the next response.
    #[inline]
    pub(crate) fn next(&self, task: &Waker) -> Option<BatchResponse> {
        let response = self.responses.borrow_mut().pop_front();
        if response.is_none() {
            self.relay.wait(task);
        }
        response
    }

    fn put(&self, response: BatchResponse) {
        self.responses.borrow_mut().push_back(response);
        self.relay.wake();
    }
}

/// Who gets a response.
enum Caller {
    Future(oneshot::Sender<Response>),
    Relay(Rc<Inbox>, SentCall),
}

/// The calling end of a link.
pub(crate) struct Link {
    handle: Rc<ShardHandle>,
    /// The lane's link, from the shard's first frame until this link is closed.
    wire: RefCell<Option<Rc<carousel_lane::Link>>>,
    /// The frames that wait for that. The shared bytes come first.
    unsent_shared: RefCell<Vec<Bytes>>,
    unsent: RefCell<Vec<u8>>,
    calls: RefCell<HashMap<u64, Caller>>,
    /// The blocked clients that may get an offer.
    waiters: RefCell<HashMap<u64, UnboundedSender<Wakeup>>>,
    last_number: Cell<u64>,
    /// The calls up to this one may have reached the other node.
    written_number: Cell<u64>,
    /// Since the last review, a response has come, or a call has found no other open.
    is_lively: Cell<bool>,
    has_calls: LocalNotify,
    is_closed: Cell<bool>,
    closed: LocalNotify,
}

/// Withdraws a call whose caller stops waiting.
struct OpenCall {
    link: Rc<Link>,
    number: u64,
    is_await: bool,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        if self.link.calls.borrow_mut().remove(&self.number).is_some() && self.is_await {
            self.link.send(self.number, &Call::Cancel);
        }
    }
}

impl Link {
    pub(super) fn new(handle: Rc<ShardHandle>) -> Self {
        Self {
            handle,
            wire: RefCell::default(),
            unsent_shared: RefCell::default(),
            unsent: RefCell::default(),
            calls: RefCell::default(),
            waiters: RefCell::default(),
            last_number: Cell::default(),
            written_number: Cell::default(),
            is_lively: Cell::default(),
            has_calls: LocalNotify::default(),
            is_closed: Cell::default(),
            closed: LocalNotify::default(),
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.borrow().len() + self.wire.borrow().as_ref().map_or(0, |wire| wire.backlog().queued_bytes)
    }

    /// Fails the open calls, and sends nothing more.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        for (number, caller) in BTreeMap::from_iter(self.calls.take()) {
            if let Caller::Relay(inbox, call) = caller {
                inbox.put(BatchResponse { call, response: Err(self.lost(number)) });
            }
        }
        for (waiter, client) in BTreeMap::from_iter(self.waiters.take()) {
            Wakeup::refused(waiter, Refusal::Unavailable(NO_ANSWER.into())).send(&client);
        }
        self.unsent_shared.take();
        self.unsent.take();
        if let Some(wire) = self.wire.take() {
            wire.close();
        }
        self.handle.schedule_send(self.handle.id);
        self.closed.set();
    }

    fn send(&self, number: u64, call: &Call) {
        let payload_bytes = if let Call::Batch(relayed) = call { relayed.batch.requests.len() } else { 0 };
        if let Call::Batch(relayed) = call
            && payload_bytes >= SHARED_BYTES_MIN
        {
            let body = relayed.encode_shared();
            let mut earlier = self.unsent.take();
            frames::push_header(&mut earlier, number, &body);
            self.unsent_shared.borrow_mut().extend(std::iter::once(earlier.into()).chain(body));
            return self.pass_on();
        }
        frames::push(&mut self.unsent.borrow_mut(), number, call, payload_bytes);
        self.pass_on();
    }

    /// Gives the unsent frames to the lane, which sends them at the end of the iteration.
    fn pass_on(&self) {
        if let Some(wire) = &*self.wire.borrow() {
            self.written_number.set(self.last_number.get());
            wire.send_after(self.unsent_shared.take(), &mut self.unsent.borrow_mut());
            self.handle.schedule_send(self.handle.id);
        }
    }

    fn lost(&self, number: u64) -> Lost {
        Lost { is_uncertain: number <= self.written_number.get() }
    }

    /// Sends a call, unless the link is closed. Returns its number.
    fn open(&self, call: &Call, caller: Caller) -> u64 {
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        if !self.is_closed() {
            let mut calls = self.calls.borrow_mut();
            if calls.is_empty() {
                self.is_lively.set(true);
                self.has_calls.set();
            }
            calls.insert(number, caller);
            self.send(number, call);
        }
        number
    }

    pub(crate) fn call(self: Rc<Self>, call: &Call) -> impl Future<Output = Result<Response, Lost>> + use<> {
        let (sender, response) = oneshot::channel();
        let open =
            OpenCall { number: self.open(call, Caller::Future(sender)), link: self, is_await: call.awaits() };
        async move { response.await.map_err(|_| open.link.lost(open.number)) }
    }

    /// Sends a batch over a link that is not closed. Its response goes to the inbox.
    pub(super) fn send_batch(&self, batch: RelayedBatch, inbox: &Rc<Inbox>, call: SentCall) {
        self.open(&Call::Batch(batch), Caller::Relay(inbox.clone(), call));
    }

    /// Passes a waiter's next offer to `client`, or a refusal when the link ends. With a `command`, it first queues the waiter.
    pub(crate) fn await_offer(
        &self,
        waiter: u64,
        client: UnboundedSender<Wakeup>,
        command: Option<OwnedCommand>,
    ) {
        self.waiters.borrow_mut().insert(waiter, client);
        if let Some(command) = command {
            self.send(0, &Call::Queue(waiter, command));
        }
    }

    /// Forgets a waiter. If it `may_be_queued`, it leaves its queues.
    pub(crate) fn withdraw(&self, waiter: u64, may_be_queued: bool) {
        self.waiters.borrow_mut().remove(&waiter);
        if may_be_queued && !self.is_closed() {
            self.send(0, &Call::Withdraw(waiter));
        }
    }

    /// Passes a response on. `None` if it does not decode.
    fn respond(&self, number: u64, body: &[u8]) -> Option<()> {
        let caller = self.calls.borrow_mut().remove(&number);
        match caller {
            Some(Caller::Future(caller)) => drop(caller.send(postcard::from_bytes(body).ok()?)),
            Some(Caller::Relay(inbox, call)) => {
                let results = BorrowedResults::decode(body).map(|(results, report)| (results.into(), report));
                inbox.put(BatchResponse { call, response: results.ok_or(self.lost(number)) });
            }
            None if number == 0 && !body.is_empty() => {
                let Offer { waiter, delivery } = postcard::from_bytes(body).ok()?;
                let client = self.waiters.borrow_mut().remove(&waiter);
                match client {
                    Some(client) => Wakeup::of_delivery(waiter, delivery).send(&client),
                    // The waiter's client has left, or its command was queued here after a change of the routes.
                    None => self.withdraw(waiter, true),
                }
            }
            None => {}
        }
        Some(())
    }

    /// Completes when the cluster has given up on the node. Its machine may still acknowledge what it is sent.
    async fn until_abandoned(&self, target: Target) {
        let handle = &self.handle;
        let mut silent_since_ns = handle.now().mono_ns;
        loop {
            if self.calls.borrow().is_empty() {
                self.has_calls.wait().await;
            }
            let mut review = || {
                if self.is_lively.take() {
                    silent_since_ns = handle.now().mono_ns;
                }
                handle.now().mono_ns > silent_since_ns + SILENCE_NS_MAX
            };
            review();
            current::sleep(REVIEW_PAUSE).await;
            let is_silent = review();
            if let Some(node) = target.node.filter(|_| is_silent && !self.calls.borrow().is_empty()) {
                let map = handle.node.map();
                let serves =
                    map.state.slots.runs().iter().any(|run| run.primary() == node && !run.recovering);
                if !serves || map.unreachable.contains(&node) {
                    return;
                }
            }
        }
    }

    /// Passes on the responses until the link ends.
    async fn read(&self, wire: &Rc<carousel_lane::Link>) {
        let handle = &self.handle;
        let mut incoming = Incoming::default();
        poll_fn(|context| {
            let Input { bytes, state } = wire.poll_input(context.waker(), incoming.take_spare());
            incoming.add(bytes);
            if self.wire.borrow().is_none() && state == LinkState::Open && incoming.has_frame() {
                self.wire.replace(Some(wire.clone()));
                self.pass_on();
            }
            while let Some(Frame { number, body }) = incoming.next() {
                self.is_lively.set(true);
                if self.respond(number, body).is_none() {
                    tracing::error!("closing a link of calls: a response does not decode");
                    return Poll::Ready(());
                }
            }
            incoming.shrink();
            if wire.needs_flush() {
                handle.schedule_send(handle.id);
            }
            if state == LinkState::Closed || self.is_outdated(wire) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Whether the link is idle, and has a connection of its own although the cluster needs none any more.
    fn is_outdated(&self, wire: &carousel_lane::Link) -> bool {
        wire.connection().origin().kind == LinkKind::Proxy
            && self.calls.borrow().is_empty()
            && self.waiters.borrow().is_empty()
            && self.handle.node.map().state.sends_calls_on_lanes()
    }

    async fn carry(&self, target: Target) {
        let Some(node) = target.node else { return };
        let Some(wire) = self.handle.open_link(node, target.shard, Purpose::Calls).await else { return };
        let wire = Rc::new(wire);
        either(when_woken(until_forbidden(&self.handle, &wire)), self.read(&wire)).await;
    }

    /// Connects the link and runs it. When it ends, its open calls fail.
    pub(super) async fn run(self: Rc<Self>, target: Target) {
        let ended = when_woken(either(self.closed.wait(), self.until_abandoned(target)));
        either(ended, Box::pin(self.carry(target))).await;
        self.close();
    }
}
