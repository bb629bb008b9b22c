//! The serving end of a [link of calls](super::link).
//!
//! One thread at a time serves a link: the one on which its shard's calls have [gathered](ShardHandle::thread_for_calls). It executes brief
//! calls in place, and leaves the others to the shard's own thread. The link's state is shared, so the next thread goes on where the last
//! one has stopped, also if that one stands still.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use carousel_commands::DirtyFlag;
use carousel_lane::{Input, Link, LinkState};
use carousel_node::limits::TURN_LONG;
use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::{current, when_woken};
use futures::channel::mpsc::{self, UnboundedReceiver};
use futures::channel::oneshot;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;

use super::Router;
use super::blocking::offers::Waiters;
use super::frames::{self, Frame, Incoming};
use super::message::{BorrowedResults, Call, Offer, Response};
use super::receive::{Inbound, OpenBatches};
use super::serve::{self, Origin};
use crate::worker::blocking::Wakeup;
use crate::worker::peer::{REVIEW_PAUSE, is_from_member, is_protected, until_forbidden};
use crate::worker::{ShardHandle, either};

/// Copying a longer call would hold up the calls to other shards, so the shard's own thread takes it.
const GATHERED_CALL_BYTES_MAX: usize = 1 << 20;
/// How long a thread waits before it asks again for a link that the previous one is still using.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(1);

pub(super) struct ServedLink {
    wire: Link,
    shard: ShardId,
    sender: NodeId,
    is_fenced: DirtyFlag,
    waiters: Arc<Waiters>,
    /// The number of the task that serves it.
    task: AtomicU64,
    /// Dropping this ends that task.
    keeps_task: Mutex<Option<oneshot::Sender<()>>>,
    /// `None` once the link has ended. No thread waits for this mutex.
    state: Mutex<Option<State>>,
    /// The calls that wait for a key or a replica. Dropping one of these cancels its call.
    awaits: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
}

struct State {
    incoming: Incoming,
    /// Frames for the next send.
    out: Vec<u8>,
    inbound: Inbound,
    batches: OpenBatches,
    wakeups: UnboundedReceiver<Wakeup>,
}

/// Why a task stops serving a link.
enum Pause {
    /// The thread's other tasks must run first.
    TimeIsUp,
    /// The previous task is still using the link.
    Busy,
    /// This thread should go on.
    MovesTo(ShardId),
    /// The link has ended, or a later task serves it.
    Done,
}

impl Router {
    /// Serves a link that another node has opened to this thread's shard, until it ends or is fenced.
    pub(super) async fn accept(self: Rc<Self>, wire: Link) {
        let handle = &self.handle;
        let hello = wire.hello();
        handle.schedule_send(handle.id);
        if !is_protected(handle, &wire) || !is_from_member(&handle.enter_own(), &hello) {
            return;
        }
        let is_fenced = self.fence.borrow_mut().accept((hello.from, hello.from_shard));
        let link = Arc::new(ServedLink::new(wire, is_fenced));
        self.served_links.borrow_mut().push(link.clone());
        // A new task forgets idle clients, and notices a fence.
        let review = async {
            while !link.is_fenced.is_set() {
                link.hand_to(handle, handle.thread_for_calls(handle.id));
                current::sleep(REVIEW_PAUSE).await;
            }
        };
        either(review, until_forbidden(handle, &link.wire)).await;
        link.is_fenced.set();
        link.hand_to(handle, handle.id);
        self.served_links.borrow_mut().retain(|other| !Arc::ptr_eq(other, &link));
    }

    /// Serves the links to this thread's shard here.
    pub(super) fn take_links_back(&self) {
        let links = self.served_links.borrow().clone();
        for link in links {
            link.hand_to(&self.handle, self.handle.id);
        }
    }
}

impl ServedLink {
    fn new(wire: Link, is_fenced: DirtyFlag) -> Self {
        let hello = wire.hello();
        let (wakeup, wakeups) = mpsc::unbounded();
        let waiters = Arc::new(Waiters { node: Some(hello.from), is_fenced: is_fenced.clone(), wakeup });
        let mut inbound = Inbound::new(hello.to_shard, is_fenced.clone());
        inbound.waiters = Some(waiters.clone());
        let mut out = Vec::new();
        frames::push(&mut out, 0, &(), 0);
        let state =
            State { incoming: Incoming::default(), out, inbound, batches: OpenBatches::default(), wakeups };
        Self {
            wire,
            shard: hello.to_shard,
            sender: hello.from,
            is_fenced,
            waiters,
            task: AtomicU64::new(0),
            keeps_task: Mutex::default(),
            state: Mutex::new(Some(state)),
            awaits: Mutex::default(),
        }
    }

    /// Replaces the task that serves the link by one on this thread.
    fn hand_to(self: &Arc<Self>, handle: &Rc<ShardHandle>, thread: ShardId) {
        let (keeps_task, replaced) = oneshot::channel();
        let task = {
            let mut earlier = self.keeps_task.lock();
            *earlier = Some(keeps_task);
            self.task.fetch_add(1, Ordering::SeqCst) + 1
        };
        let this = self.clone();
        handle.post(thread, move |handle| {
            current::spawn(either(this.serve(handle.clone(), task), when_woken(replaced.map(drop))));
        });
    }

    async fn serve(self: Arc<Self>, handle: Rc<ShardHandle>, task: u64) {
        loop {
            match poll_fn(|context| self.poll(&handle, task, context)).await {
                Pause::TimeIsUp => current::yield_now().await,
                Pause::Busy => current::sleep(HAND_OVER_PAUSE).await,
                Pause::MovesTo(thread) => return self.hand_to(&handle, thread),
                Pause::Done => return,
            }
        }
    }

    /// Takes calls, and sends the responses and offers that are due.
    fn poll(self: &Arc<Self>, handle: &Rc<ShardHandle>, task: u64, context: &mut Context<'_>) -> Poll<Pause> {
        let is_replaced = || self.task.load(Ordering::SeqCst) != task;
        let Some(mut guard) = self.state.try_lock() else {
            return Poll::Ready(if is_replaced() { Pause::Done } else { Pause::Busy });
        };
        let Some(state) = guard.as_mut().filter(|_| !is_replaced()) else { return Poll::Ready(Pause::Done) };
        let mut pause = self.take_calls(handle, state, context);
        self.respond(handle, state, context);
        if self.is_fenced.is_set() {
            self.end(handle, &state.batches);
            *guard = None;
            pause = Poll::Ready(Pause::Done);
        }
        if self.wire.needs_flush() {
            handle.schedule_send(self.shard);
        }
        pause
    }

    /// Executes the calls that have arrived. Fences the link at the end of its input.
    fn take_calls(
        self: &Arc<Self>,
        handle: &Rc<ShardHandle>,
        state: &mut State,
        context: &mut Context<'_>,
    ) -> Poll<Pause> {
        let began_ns = handle.now().mono_ns;
        state.inbound.forget_idle_clients(began_ns);
        // `None` while earlier calls wait. Further ones then stay in the link's window.
        let mut link_state = None;
        while !self.is_fenced.is_set() {
            if link_state.is_none() && !state.incoming.has_frame() {
                let Input { bytes, state: now } =
                    self.wire.poll_input(context.waker(), state.incoming.take_spare());
                state.incoming.add(bytes);
                link_state = Some(now);
            }
            let is_long = state.incoming.next_bytes() > GATHERED_CALL_BYTES_MAX;
            let thread = if is_long { self.shard } else { handle.thread_for_calls(self.shard) };
            if thread != handle.id {
                return Poll::Ready(Pause::MovesTo(thread));
            }
            if !state.incoming.has_frame() {
                break;
            }
            if handle.recent_ns() > began_ns + TURN_LONG.as_nanos() as u64 {
                return Poll::Ready(Pause::TimeIsUp);
            }
            if handle.try_enter(self.shard).is_none() {
                handle.wake_later(context.waker());
                return Poll::Pending;
            }
            match next_call(&mut state.incoming).expect("it has a frame") {
                Ok((number, call)) => self.take_call(handle, state, number, call),
                Err(error) => {
                    tracing::error!(%error, "closing a link of calls: a call does not decode");
                    self.is_fenced.set();
                }
            }
        }
        if link_state == Some(LinkState::Closed) {
            self.is_fenced.set();
        }
        Poll::Pending
    }

    fn take_call(self: &Arc<Self>, handle: &Rc<ShardHandle>, state: &mut State, number: u64, call: Call) {
        if matches!(call, Call::Steps { .. } | Call::AuthoredSteps { .. } | Call::Search(_)) {
            handle.metrics.relayed_calls.add(1);
            handle.stay_awake();
        }
        match call {
            Call::Cancel => drop(self.awaits.lock().remove(&number)),
            Call::Queue(waiter, command) => self.waiters.admit(handle, self.shard, waiter, command),
            Call::Withdraw(waiter) if number == 0 => handle.enter(self.shard).withdraw(waiter),
            Call::Messages(thread, chunk) => {
                handle.release_mutex();
                let counts = handle.node.receive((self.sender, thread), chunk);
                frames::push(&mut state.out, number, &Response::Delivered(counts), 0);
            }
            Call::RepeatedMessages(thread, chunk, first_sent) => {
                handle.release_mutex();
                let counts = handle.node.receive_again((self.sender, thread), chunk, first_sent);
                frames::push(&mut state.out, number, &Response::Delivered(counts), 0);
            }
            Call::Batch(_) if handle.node.ignores_relayed.load(Ordering::Relaxed) => {}
            Call::Batch(relayed) => state.batches.serve(handle, &state.inbound, number, relayed),
            call => self.start(handle, number, call),
        }
    }

    /// Starts a call that the thread which executes it also responds to.
    fn start(self: &Arc<Self>, handle: &Rc<ShardHandle>, number: u64, call: Call) {
        let (is_wanted, cancelled) = oneshot::channel();
        if call.awaits() {
            self.awaits.lock().insert(number, is_wanted);
        }
        let origin = Origin { sender: Some(self.sender), is_fenced: self.is_fenced.clone(), cancelled };
        let this = self.clone();
        let thread = if call.is_brief() { handle.id } else { self.shard };
        handle.post(thread, move |handle| {
            if this.is_fenced.is_set() {
                return;
            }
            let there = handle.clone();
            handle.start(serve::execute(handle.clone(), this.shard, call, origin).map(move |response| {
                let mut out = Vec::new();
                frames::push(&mut out, number, &response, 0);
                this.wire.send(&mut out);
                there.schedule_send(this.shard);
                this.awaits.lock().remove(&number);
            }));
        });
    }

    fn respond(&self, handle: &ShardHandle, state: &mut State, context: &mut Context<'_>) {
        let State { out, batches, wakeups, .. } = state;
        batches.respond(handle, self.shard, context, |number, results, report| {
            frames::push(out, number, &BorrowedResults::encode(results, report), results.len());
        });
        while let Poll::Ready(Some(wakeup)) = wakeups.poll_next_unpin(context) {
            frames::push(out, 0, &Offer { waiter: wakeup.waiter, delivery: wakeup.into_delivery() }, 0);
        }
        if !out.is_empty() {
            self.wire.send(out);
        }
    }

    fn end(&self, handle: &Rc<ShardHandle>, batches: &OpenBatches) {
        self.wire.close();
        self.awaits.lock().clear();
        handle.metrics.ended_batches.add(batches.count() as u64);
        let waiters = self.waiters.clone();
        handle.post(self.shard, move |handle| handle.enter_own().withdraw_all(&waiters.wakeup));
    }
}

/// The next call, with its number.
fn next_call(incoming: &mut Incoming) -> Option<postcard::Result<(u64, Call)>> {
    if incoming.is_next_worth_sharing() {
        let (number, body) = incoming.next_shared()?;
        return Some(Call::decode_shared(&body).map(|call| (number, call)));
    }
    let Frame { number, body } = incoming.next()?;
    Some(postcard::from_bytes(body).map(|call| (number, call)))
}
