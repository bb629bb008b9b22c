//! A connection that carries one thread's calls to a shard of another node.
//!
//! It uses the peer port, with its secret and TLS. The listener first sends an empty frame. Nothing is written before that
//! arrives, so a call to a node that refuses the link is known not to have been executed. It also lets the
//! listener [fence](carousel_relay::Fence) the older links of that thread. Responses come in any order.
//!
//! | bytes | field of a frame |
//! |---|---|
//! | 0..4 | length of the body, `u32` little endian |
//! | 4..12 | number of the call, `u64` little endian |
//! | 12.. | body: a [`Call`] or a [`Response`] in postcard |
//!
//! A call with the number 0 has no response. In the other direction, that number stands for an [`Offer`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn, ready};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

use carousel_node::limits::PEER_READ_BYTES;
use carousel_peer::hello::{LinkKind, ShardLinkHello};
use carousel_relay::report::Report;
use carousel_relay::{CallId, CopiedResults, NO_ANSWER, Target, append};
use carousel_runtime::{LocalNotify, Reader, Writer, current, when_woken};
use carousel_shard::Refusal;
use carousel_shard::command::OwnedCommand;
use carousel_tls::Socket;
use futures::channel::mpsc::{self, UnboundedSender};
use futures::channel::oneshot;
use futures::{FutureExt as _, StreamExt as _};
use hashbrown::HashMap;
use serde::Serialize;

use super::blocking::offers::Waiters;
use super::message::{BorrowedResults, Call, Offer, RelayedBatch, Response};
use super::receive::{Inbound, OpenBatches};
use super::serve::{self, Origin};
use super::{Lost, Router};
use crate::worker::blocking::Wakeup;
use crate::worker::peer::{Protection, connect, is_from_member, notice_silence, supervise};
use crate::worker::{ShardHandle, either};

const HEADER_BYTES: usize = 12;
/// A link keeps buffers of up to this size. All clients of a thread share it.
const BUFFER_BYTES_KEPT: usize = 4 * PEER_READ_BYTES;
/// How often a link with open calls looks at its node.
const REVIEW_PAUSE: Duration = Duration::from_millis(100);
/// A link is closed after this long without a response, if its node is also unreachable or has lost its slots.
const SILENCE_NS_MAX: u64 = 300_000_000;

/// Frames that wait to be written.
#[derive(Default)]
struct Outgoing {
    bytes: RefCell<Vec<u8>>,
    writer: Sleeper,
}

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

impl Outgoing {
    fn send(&self, number: u64, body: &impl Serialize) {
        self.push(number, body, 0);
        self.writer.wake();
    }

    /// As [`Self::send`], for the link's own task, which writes next. The body has `payload_bytes` beside its short fields.
    fn push(&self, number: u64, body: &impl Serialize, payload_bytes: usize) {
        let mut bytes = self.bytes.take();
        bytes.reserve(payload_bytes + 256);
        let start = bytes.len();
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&number.to_le_bytes());
        append(&mut bytes, body);
        let len =
            u32::try_from(bytes.len() - start - HEADER_BYTES).expect("requests and replies are below 4 GiB");
        bytes[start..start + 4].copy_from_slice(&len.to_le_bytes());
        self.bytes.replace(bytes);
    }

    /// Writes until that fails. It runs after the tasks that were ready, so one write carries the frames of them all.
    async fn write_to(&self, writer: &mut impl Writer, handle: &ShardHandle, before_write: impl Fn()) {
        let mut spare = Vec::new();
        loop {
            poll_fn(|context| {
                if !self.bytes.borrow().is_empty() {
                    return Poll::Ready(());
                }
                self.writer.wait(context.waker());
                Poll::Pending
            })
            .await;
            let bytes = self.bytes.replace(spare);
            before_write();
            handle.metrics.peer_out_bytes.add(bytes.len() as u64);
            handle.release_mutex();
            let (Ok(()), mut bytes) = writer.write_all(bytes).await else { return };
            bytes.clear();
            spare = if bytes.capacity() > BUFFER_BYTES_KEPT { Vec::new() } else { bytes };
        }
    }
}

/// Reads frames until the connection ends or `take` returns `None`.
async fn read_frames(
    reader: &mut impl Reader,
    handle: &ShardHandle,
    mut take: impl FnMut(u64, &[u8]) -> Option<()>,
) {
    let mut buffer = Vec::new();
    loop {
        buffer.reserve(PEER_READ_BYTES);
        let (Ok(bytes @ 1..), filled) = reader.read(buffer).await else { return };
        handle.metrics.peer_in_bytes.add(bytes as u64);
        let mut rest = &filled[..];
        while let Some((len, after)) = rest.split_first_chunk()
            && let Some((number, after)) = after.split_first_chunk()
            && let Some((body, after)) = after.split_at_checked(u32::from_le_bytes(*len) as usize)
        {
            if take(u64::from_le_bytes(*number), body).is_none() {
                return tracing::error!("closing a proxy link: a frame does not decode");
            }
            rest = after;
        }
        let done = filled.len() - rest.len();
        buffer = filled;
        if done == buffer.len() {
            buffer.clear();
        } else {
            buffer.drain(..done);
        }
        if done > 0 {
            buffer.shrink_to(BUFFER_BYTES_KEPT);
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
#[derive(Default)]
pub(crate) struct Link {
    out: Outgoing,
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
            self.link.out.send(self.number, &Call::Cancel);
        }
    }
}

impl Link {
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.out.bytes.borrow().len()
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
        self.out.bytes.take();
        self.closed.set();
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
            let payload_bytes =
                if let Call::Batch(relayed) = call { relayed.batch.requests.len() } else { 0 };
            self.out.push(number, call, payload_bytes);
            self.out.writer.wake();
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
            self.out.send(0, &Call::Queue(waiter, command));
        }
    }

    /// Forgets a waiter. If it `may_be_queued`, it leaves its queues.
    pub(crate) fn withdraw(&self, waiter: u64, may_be_queued: bool) {
        self.waiters.borrow_mut().remove(&waiter);
        if may_be_queued && !self.is_closed() {
            self.out.send(0, &Call::Withdraw(waiter));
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
    async fn until_abandoned(&self, handle: &ShardHandle, target: Target) {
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

    async fn carry(&self, handle: &ShardHandle, target: Target) {
        let Some(node) = target.node else { return };
        let Some((stream, protection)) = connect(handle, LinkKind::Proxy, node, target.shard).await else {
            return;
        };
        let is_accepted = LocalNotify::default();
        let take = |number, body: &[u8]| {
            self.is_lively.set(true);
            if number == 0 {
                is_accepted.set();
            }
            self.respond(number, body)
        };
        supervise(handle, (node, protection), stream, async |reader, writer| {
            let write = async {
                is_accepted.wait().await;
                self.out.write_to(writer, handle, || self.written_number.set(self.last_number.get())).await;
            };
            either(when_woken(read_frames(reader, handle, take)), write).await;
        })
        .await;
    }
}

/// Connects a link and runs it. When it ends, its open calls fail.
pub(super) async fn dial(handle: Rc<ShardHandle>, link: Rc<Link>, target: Target) {
    let ended = when_woken(either(link.closed.wait(), link.until_abandoned(&handle, target)));
    either(ended, Box::pin(link.carry(&handle, target))).await;
    link.close();
}

/// Serves a link that another node has dialled, until it ends or is fenced.
pub(super) async fn accept(router: Rc<Router>, hello: ShardLinkHello, socket: Socket) {
    let handle = &router.handle;
    let protection = Protection { is_proven: hello.has_secret, is_encrypted: socket.is_encrypted() };
    let Some(Ok(stream)) = is_from_member(&handle.enter_own(), &hello).then(|| socket.adopt()) else {
        return;
    };
    if notice_silence(&stream).is_err() {
        return;
    }
    let is_fenced = router.fence.borrow_mut().accept((hello.from, hello.from_shard));
    let out = Rc::new(Outgoing::default());
    let mut inbound = Inbound::new(handle.id, is_fenced.clone());
    let (wakeup, wakeups) = mpsc::unbounded();
    let waiters = Arc::new(Waiters { node: Some(hello.from), is_fenced: is_fenced.clone(), wakeup });
    inbound.waiters = Some(waiters.clone());
    let offer = wakeups.for_each(|wakeup| {
        out.push(0, &Offer { waiter: wakeup.waiter, delivery: wakeup.into_delivery() }, 0);
        ready(())
    });
    // Dropping one of these cancels its call.
    let awaits = Rc::new(RefCell::new(BTreeMap::new()));
    let batches = RefCell::new(OpenBatches::default());
    let send_results = |number, results: &[u8], report: &Report| {
        out.push(number, &BorrowedResults::encode(results, report), results.len());
    };
    // `respond` is polled after each read, and before the write.
    let respond = poll_fn(|context| {
        batches.borrow_mut().respond(handle, context, send_results);
        Poll::Pending
    });
    out.send(0, &());
    let take = |number, body: &[u8]| {
        let call = postcard::from_bytes(body).ok()?;
        if matches!(call, Call::Batch(_) | Call::Steps { .. } | Call::AuthoredSteps { .. } | Call::Search(_))
        {
            handle.metrics.relayed_calls.add(1);
            handle.stay_awake();
        }
        match call {
            _ if is_fenced.is_set() => {}
            Call::Cancel => drop(awaits.borrow_mut().remove(&number)),
            Call::Queue(waiter, command) => waiters.admit(handle, waiter, command),
            Call::Withdraw(waiter) if number == 0 => handle.enter_own().withdraw(waiter),
            Call::Messages(thread, chunk) => {
                out.push(number, &Response::Delivered(handle.node.receive((hello.from, thread), chunk)), 0)
            }
            Call::RepeatedMessages(thread, chunk, first_sent) => {
                let counts = handle.node.receive_again((hello.from, thread), chunk, first_sent);
                out.push(number, &Response::Delivered(counts), 0)
            }
            Call::Batch(_) if handle.node.ignores_relayed.load(Ordering::Relaxed) => {}
            Call::Batch(relayed) => batches.borrow_mut().serve(handle, &inbound, number, relayed),
            call => {
                let out = out.clone();
                let awaits = awaits.clone();
                let (is_wanted, cancelled) = oneshot::channel();
                if call.awaits() {
                    awaits.borrow_mut().insert(number, is_wanted);
                } else {
                    drop(is_wanted);
                }
                let origin = Origin { sender: Some(hello.from), is_fenced: is_fenced.clone(), cancelled };
                handle.start(serve::execute(handle.clone(), call, origin).map(move |response| {
                    out.send(number, &response);
                    awaits.borrow_mut().remove(&number);
                }));
            }
        }
        Some(())
    };
    Box::pin(supervise(handle, (hello.from, protection), stream, async |reader, writer| {
        let read = when_woken(read_frames(reader, handle, take));
        let write = out.write_to(writer, handle, || ());
        // Each poll goes through these in order: read calls, add the responses and offers that are due, and write them.
        let answer = either(respond, when_woken(offer));
        let serve = either(read, either(answer, write));
        either(serve, when_woken(inbound.until_fenced())).await;
    }))
    .await;
    is_fenced.set();
    awaits.take();
    handle.enter_own().withdraw_all(&waiters.wakeup);
    handle.metrics.open_batches.sub(batches.take().count() as u64);
}
