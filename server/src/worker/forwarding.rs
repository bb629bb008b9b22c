//! Sends forwarded batches between the shards of a node, or executes them inline.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use carousel_commands::KeyAt;
use carousel_commands::Now;
use carousel_node::limits;
use carousel_protocol::ShardId;
use carousel_runtime::mailbox::Mailbox;
use carousel_runtime::{LocalNotify, current};
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{CommitWait, Refusal};
use futures::future::LocalBoxFuture;
use futures::future::{Either, select};
use hashbrown::HashMap;
use std::rc::Rc;

use super::forwarded::{ForwardedBatch, Progress};
use super::{Message, ShardHandle};

/// Most finished batches that are kept for reuse.
const SPARE_MAX: usize = 64;

/// How long a shard polls its mailbox before it sleeps, while it awaits a forwarded batch. A sleep and wake-up cost
/// about as much (12 µs of CPU time in a virtual machine), and a running shard answers within a few µs. So polling at
/// worst doubles the cost of a wait, and usually lowers it.
const POLL_DURATION: Duration = Duration::from_micros(20);

/// Executes a request of a forwarded batch that is a script or needs locks. Returns its reply, and what that still waits for
/// on this shard.
pub(crate) type RunAlone = fn(
    Rc<ShardHandle>,
    Caller,
    OwnedCommand,
) -> LocalBoxFuture<'static, Result<(Vec<u8>, Vec<CommitWait>), Refusal>>;

/// The forwarded batches that this shard has received or sent.
#[expect(clippy::vec_box, reason = "batches move between threads in their boxes")]
pub(super) struct Forwarding {
    /// Unfinished batches from other shards.
    received: RefCell<Vec<Box<ForwardedBatch>>>,
    /// This shard's batches that have returned, by connection.
    returned: RefCell<HashMap<u64, Returned>>,
    spare: RefCell<Vec<Box<ForwardedBatch>>>,
    /// Memory for [`ForwardedBatch::prefetch`].
    keys: RefCell<Vec<KeyAt>>,
    /// Shards that have a new message and need a wake-up. A wake-up costs as much as many requests, so one serves all
    /// connections that were ready.
    unwoken: RefCell<Vec<ShardId>>,
    /// Set when a batch has been sent.
    sent: LocalNotify,
    /// Number of this shard's batches that have not returned.
    in_flight: Cell<usize>,
    run_alone: RunAlone,
}

#[derive(Default)]
struct Returned {
    arrived: Vec<(ShardId, Box<ForwardedBatch>)>,
    /// The connection's task, while it waits for more.
    waiter: Option<Waker>,
}

impl Forwarding {
    pub(super) fn new(run_alone: RunAlone) -> Self {
        let (received, returned, spare, keys, unwoken, sent, in_flight) = Default::default();
        Self { received, returned, spare, keys, unwoken, sent, in_flight, run_alone }
    }

    /// Queues a batch from another shard.
    pub(super) fn accept(&self, batch: Box<ForwardedBatch>) {
        self.received.borrow_mut().push(batch);
    }

    /// Gives a returned batch to its connection. Returns the batch if the connection has ended.
    pub(super) fn take_back(
        &self,
        shard: ShardId,
        batch: Box<ForwardedBatch>,
    ) -> Option<Box<ForwardedBatch>> {
        self.in_flight.set(self.in_flight.get() - 1);
        let mut returned = self.returned.borrow_mut();
        let Some(returned) = returned.get_mut(&batch.home().1) else { return Some(batch) };
        returned.arrived.push((shard, batch));
        if let Some(waiter) = returned.waiter.take() {
            waiter.wake();
        }
        None
    }

    /// Stops collecting the batches of a connection that has ended.
    pub(super) fn forget(&self, connection: u64) {
        self.returned.borrow_mut().remove(&connection);
    }
}

impl ShardHandle {
    /// A connection of this shard has ended: its forwarded batches are dropped when they come back.
    pub(crate) fn forget_forwarded(&self, connection: u64) {
        self.forwarding.forget(connection);
    }

    /// An empty forwarded batch for a connection of this shard.
    pub(crate) fn new_forwarded(&self, connection: u64, counts_as_use: bool) -> Box<ForwardedBatch> {
        let mut batch = self.forwarding.spare.borrow_mut().pop().unwrap_or_default();
        batch.begin(self.id, connection, counts_as_use);
        batch
    }

    /// Keeps a finished batch for reuse.
    pub(crate) fn recycle_forwarded(&self, batch: Box<ForwardedBatch>) {
        let mut spare = self.forwarding.spare.borrow_mut();
        if spare.len() < SPARE_MAX && batch.kept_bytes() <= limits::CONNECTION_BUFFER_BYTES_KEPT {
            spare.push(batch);
        }
    }

    /// Executes a batch on another shard's state in this thread, if that state is free. Returns false if any work
    /// remains. The caller must then [send](Self::send_forwarded) the batch.
    pub(crate) fn execute_inline(&self, shard: ShardId, batch: &mut ForwardedBatch) -> bool {
        // The shard's thread would have to be woken to replicate a write anyway. If earlier batches are unanswered, the
        // state's holder has probably been preempted, and spinning would be wasted.
        if !batch.is_brief()
            || batch.writes()
            || self.forwarding.in_flight.get() > 0 && self.core.is_taken(shard)
        {
            return false;
        }
        if !self.core.try_take(shard, Duration::ZERO) {
            return false;
        }
        let mut core = self.core_of(shard);
        batch.prefetch(&core, &mut self.forwarding.keys.borrow_mut());
        let reserve_log = |_| Ok(());
        let progress = batch.advance(&mut core, self.now(), self, &reserve_log);
        // The shard's own thread must handle any output, such as the reply for a blocked client.
        progress == Progress::Done && !core.has_output()
    }

    /// Sends a batch to another shard of this node.
    pub(crate) fn send_forwarded(&self, shard: ShardId, batch: Box<ForwardedBatch>) {
        self.forwarding.returned.borrow_mut().entry(batch.home().1).or_default();
        self.forwarding.in_flight.set(self.forwarding.in_flight.get() + 1);
        self.send_quietly(shard, Message::Forwarded(batch));
        self.forwarding.sent.set();
    }

    fn send_quietly(&self, shard: ShardId, message: Message) {
        self.mailboxes[shard.index()].send_quietly(message);
        let mut unwoken = self.forwarding.unwoken.borrow_mut();
        if !unwoken.contains(&shard) {
            unwoken.push(shard);
        }
    }

    fn wake_shards(&self) {
        for shard in self.forwarding.unwoken.borrow_mut().drain(..) {
            self.mailboxes[shard.index()].wake();
        }
    }

    /// Waits for messages from other threads, and appends them to `into`. It also wakes the shards that were sent a
    /// batch. This task runs after the ready connections, so one wake-up serves them all.
    pub(super) async fn next_messages(&self, mailbox: &mut Mailbox<Message>, into: &mut Vec<Message>) {
        let mut until = None;
        loop {
            self.wake_shards();
            if mailbox.try_drain(into) > 0 {
                return;
            }
            if self.forwarding.in_flight.get() > 0
                && Instant::now() < *until.get_or_insert_with(|| Instant::now() + POLL_DURATION)
            {
                // Yield the CPU, which the other shard may need, and then let this thread's other tasks run.
                std::thread::yield_now();
                current::yield_now().await;
                continue;
            }
            let (message, sent) = (mailbox.drain(into), self.forwarding.sent.wait());
            if matches!(select(pin!(message), pin!(sent)).await, Either::Left(_)) {
                return;
            }
            mailbox.stay_awake();
            until = None;
        }
    }

    /// Waits until one of a connection's batches returns. Returns it with the shard that executed it.
    pub(crate) async fn next_returned(&self, connection: u64) -> (ShardId, Box<ForwardedBatch>) {
        std::future::poll_fn(|context| {
            let mut returned = self.forwarding.returned.borrow_mut();
            let returned = returned.get_mut(&connection).expect("it has sent one");
            match returned.arrived.pop() {
                Some(arrived) => Poll::Ready(arrived),
                None => {
                    returned.waiter = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Continues the batches from other shards.
    pub(super) fn advance_forwarded(self: &Rc<Self>) {
        let received = self.forwarding.received.take();
        if received.is_empty() {
            return;
        }
        self.refresh_settings();
        let (now, mut waiting) = (self.now(), Vec::new());
        for batch in received {
            waiting.extend(self.advance(batch, now));
        }
        self.wake_shards();
        self.forwarding.received.borrow_mut().splice(..0, waiting);
    }

    /// Executes as much of a batch as possible. Returns the batch if it has to wait for news.
    fn advance(self: &Rc<Self>, mut batch: Box<ForwardedBatch>, mut now: Now) -> Option<Box<ForwardedBatch>> {
        loop {
            let progress = {
                let mut core = self.core.borrow_mut();
                if batch.is_new() {
                    batch.prefetch(&core, &mut self.forwarding.keys.borrow_mut());
                }
                let reserve_log = |bytes| self.reserve_log(bytes);
                batch.advance(&mut core, now, self, &reserve_log)
            };
            match progress {
                Progress::Waiting => return Some(batch),
                Progress::Done => break,
                Progress::Alone => {}
            }
            let (caller, command) = batch.next_request();
            match self.start((self.forwarding.run_alone)(self.clone(), caller, command)) {
                Either::Left(result) => batch.answer_next(result, self),
                Either::Right(running) => {
                    let handle = self.clone();
                    current::spawn(async move {
                        let Ok(result) = running.await else { return };
                        batch.answer_next(result, &handle);
                        handle.forwarding.accept(batch);
                        handle.advance_forwarded();
                        handle.end_batch();
                    });
                    return None;
                }
            }
            now = self.now();
        }
        self.send_quietly(batch.home().0, Message::Returned { shard: self.id, batch });
        None
    }
}
