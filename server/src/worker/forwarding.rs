//! Sends forwarded batches between the shards of a node, or executes them inline.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use carousel_commands::KeyAt;
use carousel_protocol::ShardId;
use carousel_runtime::{LocalNotify, Runtime};
use carousel_shard::Shard;
use futures::future::{Either, select};
use hashbrown::HashMap;
use parking_lot::MutexGuard;

use super::forwarded::{ForwardedBatch, Progress};
use super::mailbox::Mailbox;
use super::{ShardHandle, ToShard};
use crate::limits;

/// Most finished batches that are kept for reuse.
const SPARE_MAX: usize = 64;

/// How long a shard polls its mailbox before it sleeps, while it awaits a forwarded batch. A sleep and wake-up cost
/// about as much (12 µs of CPU time in a virtual machine), and a running shard answers within a few µs. So polling at
/// worst doubles the cost of a wait, and usually lowers it.
const LOOKS_FOR: Duration = Duration::from_micros(20);

/// How long [`ShardHandle::with_state`] waits for another thread.
const STATE_WAIT: Duration = Duration::from_micros(100);

/// The forwarded batches that this shard has received or sent.
#[derive(Default)]
#[expect(clippy::vec_box, reason = "errands travel in their boxes")]
pub(super) struct Forwarding {
    /// Unfinished batches from other shards.
    asked: RefCell<Vec<Box<ForwardedBatch>>>,
    /// This shard's batches that have returned, by connection.
    back: RefCell<HashMap<u64, Back>>,
    spare: RefCell<Vec<Box<ForwardedBatch>>>,
    /// Memory for [`ForwardedBatch::prefetch`].
    keys: RefCell<Vec<KeyAt>>,
    /// Shards that have a new message and need a wake-up. A wake-up costs as much as many requests, so one serves all
    /// connections that were ready.
    unwoken: RefCell<Vec<ShardId>>,
    /// Set when a batch has been sent.
    sent: LocalNotify,
    /// Number of this shard's batches that have not returned.
    away: Cell<usize>,
}

#[derive(Default)]
struct Back {
    arrived: Vec<(ShardId, Box<ForwardedBatch>)>,
    /// The connection's task, while it waits for more.
    waiter: Option<Waker>,
}

impl Forwarding {
    /// Queues a batch from another shard.
    pub(super) fn accept(&self, errand: Box<ForwardedBatch>) {
        self.asked.borrow_mut().push(errand);
    }

    /// Gives a returned batch to its connection. Returns the batch if the connection has ended.
    pub(super) fn take_back(
        &self,
        shard: ShardId,
        errand: Box<ForwardedBatch>,
    ) -> Option<Box<ForwardedBatch>> {
        self.away.set(self.away.get() - 1);
        let mut back = self.back.borrow_mut();
        let Some(back) = back.get_mut(&errand.home().1) else { return Some(errand) };
        back.arrived.push((shard, errand));
        if let Some(waiter) = back.waiter.take() {
            waiter.wake();
        }
        None
    }

    /// Stops collecting the batches of a connection that has ended.
    pub(super) fn forget(&self, connection: u64) {
        self.back.borrow_mut().remove(&connection);
    }
}

impl ShardHandle {
    /// A connection of this shard has ended: its forwarded batches are dropped when they come back.
    pub(crate) fn forget_forwarded(&self, connection: u64) {
        self.errands.forget(connection);
    }

    /// Runs `work` on a shard's state in this thread. `None` if another thread keeps that state for too long.
    pub(crate) fn with_state<T>(&self, shard: ShardId, work: impl FnOnce(&mut Shard) -> T) -> Option<T> {
        if shard == self.id {
            return Some(work(&mut self.core.borrow_mut()));
        }
        Some(work(&mut self.gather(std::iter::once(shard), STATE_WAIT)?[0]))
    }

    /// An empty forwarded batch for a connection of this shard.
    pub(crate) fn new_errand(&self, connection: u64, counts_as_use: bool) -> Box<ForwardedBatch> {
        let mut errand = self.errands.spare.borrow_mut().pop().unwrap_or_default();
        errand.begin(self.id, connection, counts_as_use);
        errand
    }

    /// Keeps a finished batch for reuse.
    pub(crate) fn keep_errand(&self, errand: Box<ForwardedBatch>) {
        let mut spare = self.errands.spare.borrow_mut();
        if spare.len() < SPARE_MAX && errand.kept_bytes() <= limits::CONNECTION_BUFFER_BYTES_KEPT {
            spare.push(errand);
        }
    }

    /// Executes a batch on another shard's state in this thread, if that state is free. Returns false if any work
    /// remains. The caller must then [send](Self::send_errand) the batch.
    pub(crate) fn visit(&self, shard: ShardId, errand: &mut ForwardedBatch) -> bool {
        // If earlier batches are unanswered, the state's holder has probably been preempted, and spinning would be
        // wasted.
        if !errand.is_brief() || self.errands.away.get() > 0 && self.cores.is_taken(shard.index()) {
            return false;
        }
        // Otherwise two threads could spin for each other's state.
        self.core.let_go();
        let Some(mut core) = self.cores.visit(shard.index()) else { return false };
        // Only the shard's own thread can reserve log space and apply new settings.
        if errand.writes() && core.makes_records() || core.settings_version != self.settings_version.get() {
            return false;
        }
        errand.prefetch(&core, &mut self.errands.keys.borrow_mut());
        let room = |_| Ok(());
        let progress = errand.advance(&mut core, self.now(), self.park_ns(), self.hold_ns(), self, &room);
        // The shard's own thread must handle any output, such as the reply for a blocked client.
        progress == Progress::Done && !core.has_output()
    }

    /// Takes the states of these shards, in ascending order, if each is free within about `wait`.
    pub(crate) fn gather(
        &self,
        shards: impl Iterator<Item = ShardId>,
        wait: Duration,
    ) -> Option<Vec<MutexGuard<'_, Shard>>> {
        self.core.let_go();
        let cores = self.cores.gather(shards.map(ShardId::index), wait)?;
        // Only a shard's own thread can apply new settings.
        let is_up_to_date =
            |core: &MutexGuard<'_, Shard>| core.settings_version == self.settings_version.get();
        cores.iter().all(is_up_to_date).then_some(cores)
    }

    /// Sends a batch to another shard of this node.
    pub(crate) fn send_errand(&self, shard: ShardId, errand: Box<ForwardedBatch>) {
        self.errands.back.borrow_mut().entry(errand.home().1).or_default();
        self.errands.away.set(self.errands.away.get() + 1);
        self.send_quietly(shard, ToShard::Errand(errand));
        self.errands.sent.set();
    }

    fn send_quietly(&self, shard: ShardId, message: ToShard) {
        self.mailboxes[shard.index()].send_quietly(message);
        let mut unwoken = self.errands.unwoken.borrow_mut();
        if !unwoken.contains(&shard) {
            unwoken.push(shard);
        }
    }

    fn wake_shards(&self) {
        for shard in self.errands.unwoken.borrow_mut().drain(..) {
            self.mailboxes[shard.index()].wake();
        }
    }

    /// Waits for messages from other threads, and appends them to `into`. It also wakes the shards that were sent a
    /// batch. This task runs after the ready connections, so one wake-up serves them all.
    pub(super) async fn next_messages<R: Runtime>(
        &self,
        mailbox: &mut Mailbox<ToShard>,
        into: &mut Vec<ToShard>,
    ) {
        let mut until = None;
        loop {
            self.wake_shards();
            if mailbox.try_drain(into) > 0 {
                return;
            }
            if self.errands.away.get() > 0
                && Instant::now() < *until.get_or_insert_with(|| Instant::now() + LOOKS_FOR)
            {
                // Yield the CPU, which the other shard may need, and then let this thread's other tasks run.
                std::thread::yield_now();
                R::yield_now().await;
                continue;
            }
            let (message, sent) = (mailbox.drain(into), self.errands.sent.wait());
            if matches!(select(pin!(message), pin!(sent)).await, Either::Left(_)) {
                return;
            }
            mailbox.stay_awake();
            until = None;
        }
    }

    /// Waits until one of a connection's batches returns. Returns it with the shard that executed it.
    pub(crate) async fn errand_back(&self, connection: u64) -> (ShardId, Box<ForwardedBatch>) {
        std::future::poll_fn(|context| {
            let mut back = self.errands.back.borrow_mut();
            let back = back.get_mut(&connection).expect("it has sent one");
            match back.arrived.pop() {
                Some(arrived) => Poll::Ready(arrived),
                None => {
                    back.waiter = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Continues the batches from other shards.
    pub(super) fn advance_errands(&self) {
        let mut asked = self.errands.asked.take();
        if asked.is_empty() {
            return;
        }
        self.refresh_settings();
        let (now, mut waiting) = (self.now(), Vec::new());
        for mut errand in asked.drain(..) {
            let progress = {
                let mut core = self.core.borrow_mut();
                if errand.is_new() {
                    errand.prefetch(&core, &mut self.errands.keys.borrow_mut());
                }
                let room = |bytes| self.log_room(bytes);
                errand.advance(&mut core, now, self.park_ns(), self.hold_ns(), self, &room)
            };
            if progress == Progress::Waiting {
                waiting.push(errand);
                continue;
            }
            let (home, _) = errand.home();
            self.send_quietly(home, ToShard::Return { shard: self.id, errand });
        }
        self.wake_shards();
        let mut all = self.errands.asked.borrow_mut();
        debug_assert!(all.is_empty(), "errands arrive between two turns of the loop");
        *all = if waiting.is_empty() { asked } else { waiting };
    }
}
