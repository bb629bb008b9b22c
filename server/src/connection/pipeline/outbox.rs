//! A client's replies and pushes, from the end of their batch to the socket.
//!
//! A connection has one task, which repeats four steps ([`Outbox::run_beside`]):
//!
//! 1. It *executes* requests until it must wait. Each executed batch is *sealed*: it joins the outbox's queue.
//! 2. It *drives the relay*, which sends the relayed requests and takes their responses.
//! 3. It *settles* the sealed batches in order, as far as their commits and relayed replies have come.
//! 4. It *writes* the settled replies.
//!
//! Execution stops while the sealed batches have [`limits::BATCH_REPLY_BYTES_MAX`] bytes or more, or while the client does not read.
//! With a hard `client-output-buffer-limit`, it goes on up to that limit.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use carousel_node::clients::{Activity, Client};
use carousel_node::limits;
use carousel_runtime::Writer as _;
use carousel_runtime::current;
use carousel_tls::ShardWriter;
use futures::future::LocalBoxFuture;

use super::batch::{Batch, BatchRelay, Progress};
use super::latency::LatencyClock;
use crate::connection::buffers::reuse;
use crate::relay::Relay;
use crate::worker::{ShardHandle, Since};

/// A batch behind others has no buffer to reuse, and starts with one of this size.
const PIPELINE_REPLY_BYTES: usize = 256;

/// The sending half of a connection.
pub(in crate::connection) struct Outbox {
    handle: Rc<ShardHandle>,
    client: Arc<Client>,
    /// The relay is made for the first direct or relayed request.
    pub(super) relay: RefCell<Option<Box<Relay>>>,
    queue: RefCell<Queue>,
    /// Decides which pushes may be written.
    activity: Cell<Activity>,
    /// The execution of requests waits for something that the later steps bring about. No waker tells it, so
    /// [`Self::run_beside`] polls it again after any progress.
    is_awaited: Cell<bool>,
    /// A step has changed something since [`Self::run_beside`] last looked.
    has_progressed: Cell<bool>,
    pub(super) latency: LatencyClock,
}

/// The replies at their stages: in `batches`, then in `ready`, then in `pieces`, and then being written.
#[derive(Default)]
struct Queue {
    batches: VecDeque<Sealed>,
    /// The sum of [`Sealed::bytes`].
    batch_bytes: usize,
    /// Progress replies. They stay here until their batch is complete, so that one write takes a whole batch unless that is long.
    ready: Vec<u8>,
    /// What may be written, in pieces so that memory is freed as the client reads.
    pieces: VecDeque<Vec<u8>>,
    /// The bytes of `pieces`, and of the replies that are being written.
    unsent_bytes: usize,
    is_writing: bool,
    /// The client does not read, and its replies may pile up.
    has_backlog: bool,
    /// Nothing more is written.
    is_broken: bool,
    /// An empty batch, whose buffers the next one reuses.
    spare: Batch,
    /// See [`Outbox::hold_next`].
    next_hold: Option<LocalBoxFuture<'static, ()>>,
}

/// A batch that has been executed.
struct Sealed {
    batch: Batch,
    /// What the batch counts towards the bound of the connection.
    bytes: usize,
    /// When its requests arrived, on the [`LatencyClock`].
    arrived_ns: u64,
    /// When it began to wait. `None` if none of its replies waits.
    since: Option<Since>,
    /// It has been found waiting for a commit. Only then is its timeout checked, and its wait counted in the metrics.
    has_awaited_commit: bool,
    /// The pushes that go before and after its replies: see [`Client::drain_pushes`].
    pushes: Option<Box<[Vec<u8>; 2]>>,
    /// See [`Outbox::hold_next`].
    hold: Option<LocalBoxFuture<'static, ()>>,
}

/// The bytes of one write to the socket.
struct Write {
    bytes: Vec<u8>,
    /// The bytes are pushes, and not replies.
    is_push: bool,
}

impl Outbox {
    pub(super) fn new(handle: Rc<ShardHandle>, client: Arc<Client>) -> Self {
        // Most clients never have more than one batch here.
        let queue = Queue {
            batches: VecDeque::with_capacity(1),
            pieces: VecDeque::with_capacity(1),
            ..Queue::default()
        };
        Self {
            handle,
            client,
            relay: RefCell::default(),
            queue: RefCell::new(queue),
            activity: Cell::new(Activity::Reading),
            is_awaited: Cell::new(false),
            has_progressed: Cell::new(false),
            latency: LatencyClock::default(),
        }
    }

    /// Prepares a batch for further requests. The pushes that have come so far will leave with the replies to the earlier ones.
    #[inline]
    pub(super) fn begin(&self, batch: &mut Batch) {
        let queue = &mut *self.queue.borrow_mut();
        if batch.out.capacity() == 0 {
            std::mem::swap(batch, &mut queue.spare);
            if !queue.batches.is_empty() {
                batch.out.reserve(PIPELINE_REPLY_BYTES);
            }
        }
        if self.client.has_pushes()
            && let Some(last) = queue.batches.back_mut().filter(|last| last.pushes.is_none())
        {
            let pushes = self.client.drain_pushes();
            let bytes: usize = pushes.iter().map(Vec::len).sum();
            last.pushes = Some(Box::new(pushes));
            last.bytes += bytes;
            queue.batch_bytes += bytes;
        }
    }

    /// Takes a batch that has been executed. The latency of its requests counts from `arrived_ns`.
    #[inline]
    pub(super) fn seal(&self, batch: &mut Batch, arrived_ns: u64) {
        let queue = &mut *self.queue.borrow_mut();
        if batch.out.is_empty() && !batch.is_pending() && queue.next_hold.is_none() {
            batch.request_bytes = 0;
            batch.requests = 0;
            return;
        }
        self.check_limit(batch.out.len(), queue);
        let bytes = batch.bytes();
        let since = batch.is_pending().then(|| self.handle.since_execution());
        queue.batch_bytes += bytes;
        queue.batches.push_back(Sealed {
            batch: std::mem::take(batch),
            bytes,
            arrived_ns,
            since,
            has_awaited_commit: false,
            pushes: None,
            hold: queue.next_hold.take(),
        });
    }

    /// Keeps back the replies of the next sealed batch until `hold` has completed.
    pub(super) fn hold_next(&self, hold: LocalBoxFuture<'static, ()>) {
        self.queue.borrow_mut().next_hold = Some(hold);
    }

    /// Whether no batch is kept back in that way.
    pub(super) fn has_no_hold(&self) -> bool {
        let queue = self.queue.borrow();
        queue.next_hold.is_none() && queue.batches.iter().all(|sealed| sealed.hold.is_none())
    }

    /// Whether further requests may execute.
    #[inline]
    pub(in crate::connection) fn has_room(&self) -> bool {
        let Queue { batch_bytes, is_writing, has_backlog, is_broken, .. } = *self.queue.borrow();
        batch_bytes < limits::BATCH_REPLY_BYTES_MAX && (!is_writing || has_backlog) || is_broken
    }

    pub(in crate::connection) fn is_writing(&self) -> bool {
        self.queue.borrow().is_writing
    }

    /// Whether no sealed batch still waits for a commit, a relayed reply or a hold.
    pub(in crate::connection) fn is_settled(&self) -> bool {
        self.queue.borrow().batches.is_empty()
    }

    /// Whether all replies have also been written, as far as that is possible.
    pub(in crate::connection) fn is_sent(&self) -> bool {
        self.is_settled() && (!self.is_writing() || self.queue.borrow().is_broken)
    }

    #[inline]
    pub(in crate::connection) fn is_relay_idle(&self) -> bool {
        self.relay.borrow().as_ref().is_none_or(|relay| relay.sender.is_idle())
    }

    /// Sends the relayed requests that may go. Returns whether all of those on keys have been executed.
    pub(in crate::connection) fn flush_and_is_executed(&self) -> bool {
        let mut relay = self.relay.borrow_mut();
        let Some(relay) = relay.as_mut() else { return true };
        relay.flush();
        relay.sender.are_all_executed()
    }

    /// Says what the connection is doing, which decides which pushes may be written.
    pub(in crate::connection) fn set_activity(&self, activity: Activity) {
        self.activity.set(activity);
    }

    /// Ready if `is_met`. Otherwise [`Self::run_beside`] polls the execution of requests again after any progress.
    #[inline]
    pub(in crate::connection) fn poll_until(&self, is_met: bool) -> Poll<()> {
        self.is_awaited.set(!is_met);
        if is_met { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Takes the time since `since_ns` out of the latency of the connection's requests.
    pub(in crate::connection) fn exclude_from_latency(&self, since_ns: u64) {
        self.latency.exclude(&self.handle, since_ns);
    }

    /// Lets replies pile up until the client has read them all.
    pub(in crate::connection) fn allow_backlog(&self) {
        self.queue.borrow_mut().has_backlog = true;
    }

    /// Runs the steps of the connection until `execution` ends. `writes` is [`Self::write_to`].
    ///
    /// Each step registers the task's waker with whatever it awaits from outside. But no waker tells one step of another's progress. So
    /// the steps are repeated until a whole round has changed nothing that another step waits for.
    pub(in crate::connection) fn run_beside(
        &self,
        mut execution: Pin<&mut impl Future<Output = ()>>,
        mut writes: Pin<&mut impl Future>,
    ) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            // An execution that awaits a response would otherwise be polled once in vain.
            if self.is_awaited.get() {
                self.drive_relay(context);
            }
            let mut may_execute = true;
            loop {
                if may_execute && execution.as_mut().poll(context).is_ready() {
                    return Poll::Ready(());
                }
                if self.drive_relay(context) {
                    self.has_progressed.set(true);
                }
                let has_more = self.settle(context);
                // The writer never ends.
                let _ = writes.as_mut().poll(context);
                may_execute = self.is_awaited.get();
                let has_progressed = self.has_progressed.take();
                if !has_progressed || !(may_execute || has_more) {
                    return Poll::Pending;
                }
            }
        })
    }

    /// Sends the relayed requests that may go, and takes the responses that have come. Returns whether anything has happened.
    #[inline]
    fn drive_relay(&self, context: &mut Context<'_>) -> bool {
        self.relay.borrow_mut().as_mut().is_some_and(|relay| relay.poll(context))
    }

    /// Passes the replies that need not wait any longer to the writer.
    ///
    /// Returns whether another round may get further without any wake-up: a write may make room for a relayed reply, or the relay has
    /// been given something to send.
    #[inline]
    fn settle(&self, context: &mut Context<'_>) -> bool {
        let mut relay = self.relay.borrow_mut();
        let queue = &mut *self.queue.borrow_mut();
        // The bytes of `queue.ready` that belong to complete batches.
        let mut complete_bytes = 0;
        let mut last = Progress::All;
        while last == Progress::All && !queue.batches.is_empty() {
            last = self.settle_oldest(context, queue, relay.as_deref_mut(), complete_bytes > 0);
            if last == Progress::All {
                self.complete_oldest(queue, complete_bytes);
                complete_bytes = queue.ready.len();
            }
        }
        if complete_bytes > 0 || queue.ready.len() >= limits::READ_BYTES_MAX {
            self.release(queue);
        }
        let mut has_more = last == Progress::NoRoom;
        if let Some(relay) = relay.as_mut() {
            if std::mem::take(&mut relay.has_progressed) {
                self.has_progressed.set(true);
            }
            has_more |= relay.is_due();
        }
        has_more
    }

    /// Moves the settled replies of the oldest batch to `queue.ready`. `was_behind` says that earlier batches have just ended with replies.
    #[inline]
    fn settle_oldest(
        &self,
        context: &mut Context<'_>,
        queue: &mut Queue,
        mut relay: Option<&mut Relay>,
        was_behind: bool,
    ) -> Progress {
        let handle = &self.handle;
        let oldest = queue.batches.front_mut().expect("there is a batch");
        if let Some(hold) = &mut oldest.hold {
            if hold.as_mut().poll(context).is_pending() {
                return Progress::Waits;
            }
            oldest.hold = None;
            self.has_progressed.set(true);
        }
        let unsent_bytes = if queue.has_backlog || queue.is_broken { 0 } else { queue.unsent_bytes };
        let ready_bytes_max = limits::BATCH_REPLY_BYTES_MAX.saturating_sub(unsent_bytes);
        let has_timed_out = |since: Option<Since>| since.is_some_and(|since| handle.is_overdue(since));
        let mut is_overdue = oldest.has_awaited_commit && has_timed_out(oldest.since);
        loop {
            let awaits_commit = Cell::new(false);
            let outcome = |shard, wait| {
                let outcome = handle.poll_outcome(context.waker(), shard, wait, is_overdue);
                awaits_commit.set(outcome.is_none());
                outcome
            };
            let relay =
                relay.as_deref_mut().zip(oldest.since).map(|(relay, since)| BatchRelay { relay, since });
            let settled = oldest.batch.settle(&mut queue.ready, outcome, relay, ready_bytes_max);
            if settled == Progress::All || !awaits_commit.get() || oldest.has_awaited_commit {
                return settled;
            }
            oldest.has_awaited_commit = true;
            // The batch may have used up its timeout behind the others. Its commit waits then fail now, and not at the next tick.
            is_overdue = was_behind && has_timed_out(oldest.since);
            if !is_overdue {
                return settled;
            }
        }
    }

    /// Ends the oldest batch, whose replies are all in `queue.ready` from `start` on.
    #[inline]
    fn complete_oldest(&self, queue: &mut Queue, start: usize) {
        let Sealed { mut batch, bytes, arrived_ns, since, has_awaited_commit, mut pushes, .. } =
            queue.batches.pop_front().expect("there is a batch");
        self.latency.record(&self.handle, arrived_ns, batch.requests);
        if has_awaited_commit && let Some(since) = since {
            self.handle.note_commit_wait(since);
        }
        let is_last = queue.batches.is_empty() && self.activity.get() == Activity::Reading;
        if pushes.is_none() && is_last && self.client.has_pushes() {
            pushes = Some(Box::new(self.client.drain_pushes()));
        }
        if let Some(pushes) = pushes {
            let [before, after] = *pushes;
            queue.ready.splice(start..start, before);
            queue.ready.extend(after);
        }
        batch.requests = 0;
        queue.spare = batch;
        queue.batch_bytes -= bytes;
        self.has_progressed.set(true);
    }

    /// Lets the writer have the ready replies.
    #[inline]
    fn release(&self, queue: &mut Queue) {
        let piece = std::mem::take(&mut queue.ready);
        if queue.is_broken {
            return;
        }
        queue.unsent_bytes += piece.len();
        match queue.pieces.back_mut() {
            Some(last) if last.len() + piece.len() <= limits::READ_BYTES_MAX => last.extend(piece),
            _ => queue.pieces.push_back(piece),
        }
        self.post_output(queue);
        if queue.has_backlog {
            queue.has_backlog = self.handle.settings().has_hard_output_limit;
            self.check_limit(queue.unsent_bytes, queue);
        }
    }

    /// Publishes the size of the unsent replies, for the output limits.
    ///
    /// The soft limit also counts unsent bytes in the kernel. No more replies are made until the client reads, so short replies would
    /// otherwise never reach that limit.
    #[inline]
    fn post_output(&self, queue: &Queue) {
        self.client.set_output(match queue.unsent_bytes {
            0 => 0,
            bytes => bytes + self.handle.unsent_in_kernel(&self.client),
        });
    }

    /// Disconnects the client if so many bytes of replies exceed its limit. A subscriber's messages leave with its replies, and its class
    /// may allow more than `normal` does.
    #[inline]
    fn check_limit(&self, bytes: usize, queue: &mut Queue) {
        let Self { handle, client, .. } = self;
        if bytes > handle.settings().output_bytes_max
            && !(client.is_subscriber() && bytes <= handle.node.subscriber_bytes_max())
        {
            handle.metrics.clients_cut_for_output.add(1);
            tracing::warn!(client = %client.addr, bytes, "a client's replies are more than client-output-buffer-limit allows: it is disconnected");
            self.break_off(queue);
        }
    }

    #[cold]
    fn break_off(&self, queue: &mut Queue) {
        queue.is_broken = true;
        queue.pieces = VecDeque::new();
        self.client.kill();
    }

    /// Writes replies, and between them pushes, for ever.
    pub(in crate::connection) async fn write_to(&self, writer: &mut ShardWriter) {
        let Self { handle, client, .. } = self;
        loop {
            let mut has_just_written = true;
            let next = poll_fn(|_| self.next_write(std::mem::take(&mut has_just_written)));
            let Write { bytes, is_push } = next.await;
            let len = bytes.len();
            handle.metrics.writes.add(1);
            handle.metrics.net_out_bytes.add(len as u64);
            // A send takes as long as a batch of requests, so release the shard's state first.
            handle.release_mutex();
            let began_ns = handle.recent_ns();
            // Boxed, so that an idle client does not pay for a read and a write.
            let (result, buffer) = Box::pin(writer.write_all(bytes)).await;
            self.latency.exclude_stall(handle, began_ns);
            self.end_write(result.is_ok(), buffer, if is_push { 0 } else { len });
            if is_push {
                client.note_active(handle.now());
                // Another thread may add messages as fast as they are written. Other clients must be served too.
                if client.push_bytes() > len {
                    current::yield_now().await;
                }
            }
        }
    }

    /// The next bytes to write. It registers no waker: the push queue wakes the task, and [`Self::run_beside`] polls the writer after
    /// the other steps.
    #[inline]
    fn next_write(&self, has_just_written: bool) -> Poll<Write> {
        let queue = &mut *self.queue.borrow_mut();
        let replies = queue.pieces.pop_front();
        let is_push = replies.is_none();
        let mut bytes = replies.unwrap_or_default();
        // A flood of messages must not keep an `UNSUBSCRIBE` waiting, nor a stop.
        let gives_way = has_just_written && self.is_awaited.get() || self.client.is_dismissed();
        if is_push && self.client.has_pushes() && queue.batches.is_empty() && !queue.is_broken && !gives_way {
            self.client.take_pushes(self.activity.get(), &mut bytes);
        }
        queue.is_writing = !bytes.is_empty();
        queue.has_backlog &= queue.is_writing;
        if has_just_written || queue.is_writing {
            self.has_progressed.set(true);
        }
        if queue.is_writing { Poll::Ready(Write { bytes, is_push }) } else { Poll::Pending }
    }

    #[inline]
    fn end_write(&self, is_written: bool, mut buffer: Vec<u8>, reply_bytes: usize) {
        let queue = &mut *self.queue.borrow_mut();
        queue.unsent_bytes -= reply_bytes;
        self.post_output(queue);
        if !is_written {
            self.break_off(queue);
        }
        reuse(&mut buffer);
        let spare = if self.relay.borrow().is_some() { &mut queue.ready } else { &mut queue.spare.out };
        if spare.capacity() == 0 {
            *spare = buffer;
        }
    }
}
