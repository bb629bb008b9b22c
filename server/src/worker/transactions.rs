//! A shard's side of transactions: closures from other shards, the queue of lock requests, and commit waits.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use carousel_protocol::ShardId;
use carousel_runtime::{LocalNotify, current};
use carousel_shard::{CommitWait, CommitWaitState, LockRequest, Refusal, WantedSlots};
use carousel_wal::transactions::TransactionId;
use futures::channel::oneshot;

use super::{Message, ShardHandle};

/// A piece of work for a shard's thread.
pub type Work = Box<dyn FnOnce(&Rc<ShardHandle>) + Send>;

/// A shard of this node has stopped: the process is about to end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stopped;

impl From<oneshot::Canceled> for Stopped {
    fn from(_: oneshot::Canceled) -> Self {
        Self
    }
}

/// The outcome of a lock request.
pub(crate) type Granted = Result<(), Refusal>;

/// The outcome of a commit wait. The error is the encoded reply.
pub(crate) type Released = Result<(), Vec<u8>>;

/// A shard's pending lock requests and commit waits.
#[derive(Default)]
pub(super) struct Transactions {
    /// Lock requests in arrival order.
    queue: RefCell<VecDeque<PendingLock>>,
    /// Locks may have become free.
    freed: LocalNotify,
    held: RefCell<Vec<PendingCommit>>,
    /// In-doubt transactions of this shard's connections.
    doubtful: RefCell<Vec<InDoubt>>,
}

/// A transaction that has run, but whose commit is not yet in every shard's log.
struct InDoubt {
    transaction: TransactionId,
    shards: Vec<ShardId>,
    /// One per shard, signalled when that shard has logged the commit.
    waits: Vec<oneshot::Receiver<Released>>,
}

struct PendingLock {
    transaction: TransactionId,
    request: LockRequest,
    writes: bool,
    since_ns: u64,
    /// Number of locks granted before this request arrived.
    locks_given: u64,
    granted: Grant,
}

/// What happens when a lock request is granted.
enum Grant {
    /// Its transaction is notified.
    Notify(oneshot::Sender<Granted>),
    /// All slots stay unlocked for a moment, so that waiting whole-shard commands can run. Overlapping transactions
    /// would otherwise starve them. True once they have been woken.
    Gap(bool),
}

struct PendingCommit {
    waits: Vec<CommitWait>,
    deadline_ns: u64,
    released: oneshot::Sender<Released>,
}

impl ShardHandle {
    /// Runs `work` on a shard's thread, which may be this one, and returns its result.
    ///
    /// # Errors
    /// The shard has stopped.
    pub(crate) async fn on_shard<T: Send + 'static>(
        self: &Rc<Self>,
        shard: ShardId,
        work: impl FnOnce(&Rc<Self>) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        if shard == self.id {
            let result = work(self);
            self.end_batch();
            return Ok(result);
        }
        let (done, result) = oneshot::channel();
        self.post(shard, move |handle| {
            let _ = done.send(work(handle));
        });
        Ok(result.await?)
    }

    /// Runs `work` on a shard's thread, without waiting for it.
    pub(crate) fn post(self: &Rc<Self>, shard: ShardId, work: impl FnOnce(&Rc<Self>) + Send + 'static) {
        if shard == self.id {
            work(self);
            self.end_batch();
        } else {
            self.mailboxes[shard.index()].send(Message::Work(Box::new(work)));
        }
    }

    /// Tries to lock slots of this shard at once. Fails if an earlier request waits for one of them.
    pub(crate) fn try_lock(
        &self,
        transaction: TransactionId,
        request: &LockRequest,
        writes: bool,
    ) -> Result<bool, Refusal> {
        let mut core = self.core.borrow_mut();
        if core.is_awaited(request) {
            return Ok(false);
        }
        core.check_lease(self.now());
        match core.try_lock(transaction, request, writes) {
            Err(Refusal::Park(_)) => Ok(false),
            other => other,
        }
    }

    /// Queues a lock request for slots of this shard.
    pub(crate) fn lock(
        &self,
        transaction: TransactionId,
        request: LockRequest,
        writes: bool,
    ) -> oneshot::Receiver<Granted> {
        let (granted, outcome) = oneshot::channel();
        self.enqueue(transaction, request, writes, Grant::Notify(granted));
        outcome
    }

    /// Whether a transaction's lock request still waits for a lock that was granted before it arrived.
    pub(crate) fn is_held_up(&self, transaction: TransactionId) -> bool {
        let (queue, core) = (self.transactions.queue.borrow(), self.core.borrow());
        let mut own = queue.iter().filter(|pending| pending.transaction == transaction);
        own.any(|pending| core.is_held_by_first(pending.locks_given, &pending.request))
    }

    fn enqueue(&self, transaction: TransactionId, request: LockRequest, writes: bool, granted: Grant) {
        let (since_ns, locks_given) = (self.now().mono_ns, self.core.borrow().locks_given());
        self.core.borrow_mut().await_slots(&request);
        let pending = PendingLock { transaction, request, writes, since_ns, locks_given, granted };
        self.transactions.queue.borrow_mut().push_back(pending);
        self.transactions.freed.set();
    }

    /// Releases a transaction's locks on this shard.
    pub(crate) fn unlock(&self, transaction: TransactionId) {
        self.core.borrow_mut().unlock(transaction);
        self.serve_blocked();
        // Commands that wait for these slots are woken first. The next lock is granted after them.
        self.touch();
    }

    /// Returns a receiver for the outcome of `waits`.
    pub(crate) fn released(&self, waits: Vec<CommitWait>) -> oneshot::Receiver<Released> {
        let outcome = self.register_waits(waits);
        self.tell_released();
        self.end_batch();
        outcome
    }

    /// As [`Self::released`], but leaves the first check to the next [`Self::tell_released`].
    pub(super) fn register_waits(&self, waits: Vec<CommitWait>) -> oneshot::Receiver<Released> {
        self.register_waits_until(waits, self.now().mono_ns + self.commit_timeout_ns())
    }

    fn register_waits_until(&self, waits: Vec<CommitWait>, deadline_ns: u64) -> oneshot::Receiver<Released> {
        let (released, outcome) = oneshot::channel();
        self.transactions.held.borrow_mut().push(PendingCommit { waits, deadline_ns, released });
        outcome
    }

    /// Marks a transaction as in doubt, because not every shard logged its commit in time. Its slots stay locked until
    /// all have. If a restart discarded the transaction, it would also discard later writes to those slots.
    ///
    /// # Errors
    /// A shard has stopped.
    pub(crate) async fn leave_in_doubt(
        self: &Rc<Self>,
        transaction: TransactionId,
        shards: &[ShardId],
    ) -> Result<(), Stopped> {
        let mut waits = Vec::new();
        for &shard in shards {
            let wait = self.on_shard(shard, move |handle| {
                let commit_wait = {
                    let mut core = handle.core.borrow_mut();
                    core.doubt(transaction);
                    core.hold_of_turn()
                };
                handle.touch();
                handle.register_waits_until(vec![commit_wait], u64::MAX)
            });
            waits.push(wait.await?);
        }
        tracing::error!(
            "a transaction could not be written to the log of every shard: its keys answer MISCONF until it is"
        );
        self.transactions.doubtful.borrow_mut().push(InDoubt { transaction, shards: shards.to_vec(), waits });
        Ok(())
    }

    /// Unlocks the in-doubt transactions that every shard has now logged.
    pub(super) fn complete_doubtful(self: &Rc<Self>) {
        let mut all = self.transactions.doubtful.take();
        all.retain_mut(|doubtful| {
            doubtful.waits.retain_mut(|wait| !matches!(wait.try_recv(), Ok(Some(Ok(())))));
            if !doubtful.waits.is_empty() {
                return true;
            }
            let transaction = doubtful.transaction;
            for shard in &doubtful.shards {
                self.post(*shard, move |handle| handle.unlock(transaction));
            }
            false
        });
        self.transactions.doubtful.borrow_mut().append(&mut all);
    }

    /// Resolves the commit waits that have ended or timed out.
    pub(super) fn tell_released(&self) {
        let mut all = self.transactions.held.take();
        if all.is_empty() {
            return;
        }
        let (core, now_ns) = (self.core.borrow(), self.now().mono_ns);
        let mut i = 0;
        while i < all.len() {
            let states: Vec<_> = all[i]
                .waits
                .iter()
                .map(|commit_wait| (*commit_wait, core.hold_state(*commit_wait)))
                .collect();
            let is_pending = states.iter().any(|(_, state)| *state == CommitWaitState::Held);
            if is_pending && now_ns < all[i].deadline_ns {
                i += 1;
                continue;
            }
            let failed = states.into_iter().find(|(_, state)| *state != CommitWaitState::Released);
            let outcome = failed.map_or(Ok(()), |(commit_wait, _)| {
                let mut text = Vec::new();
                super::forwarded::write_unknown(&core, commit_wait, &mut text);
                Err(text)
            });
            let _ = all.swap_remove(i).released.send(outcome);
        }
        drop(core);
        self.transactions.held.borrow_mut().append(&mut all);
    }

    /// Slots may have become free.
    pub(super) fn locks_freed(&self) {
        let is_gap = |pending: &PendingLock| matches!(pending.granted, Grant::Gap(false));
        if self.core.borrow_mut().take_kept_out() && !self.transactions.queue.borrow().iter().any(is_gap) {
            let transaction = self.core.borrow_mut().new_transaction();
            self.enqueue(transaction, LockRequest::All, false, Grant::Gap(false));
        }
        if !self.transactions.queue.borrow().is_empty() {
            self.transactions.freed.set();
        }
    }

    /// Grants lock requests in order: none gets a slot that an earlier request waits for. The exception is an earlier
    /// request that is blocked by a lock older than itself. That lock may last for seconds, so later requests may go
    /// first.
    fn grant_locks(&self) {
        let mut queue = self.transactions.queue.take();
        let now_ns = self.now().mono_ns;
        let mut waiting: VecDeque<PendingLock> = VecDeque::new();
        let (mut waited_for, mut opens_gap) = (WantedSlots::none(), false);
        let mut keep = |pending: PendingLock, waited_for: &mut WantedSlots| {
            if !self.core.borrow().is_held_by_first(pending.locks_given, &pending.request) {
                waited_for.add(&pending.request);
            }
            waiting.push_back(pending);
        };
        for mut pending in queue.drain(..) {
            let must_wait = waited_for.overlaps(&pending.request);
            match &mut pending.granted {
                Grant::Notify(granted) if granted.is_canceled() => continue,
                Grant::Notify(_) => {}
                Grant::Gap(true) => continue,
                // Whole-shard commands get an error while a transaction is in doubt, which may last long.
                Grant::Gap(_) if self.core.borrow().has_doubts() => continue,
                Grant::Gap(is_woken) => {
                    *is_woken = !must_wait && !self.core.borrow().has_locks();
                    opens_gap |= *is_woken;
                    keep(pending, &mut waited_for);
                    continue;
                }
            }
            let tried = match must_wait {
                true => Ok(false),
                false => {
                    let mut core = self.core.borrow_mut();
                    core.check_lease(self.now());
                    core.try_lock(pending.transaction, &pending.request, pending.writes)
                }
            };
            let outcome = match tried {
                Ok(true) => Some(Ok(())),
                Ok(false) => None,
                Err(refusal @ Refusal::Park(_)) if now_ns < pending.since_ns + self.park_ns_for(&refusal) => {
                    None
                }
                Err(refusal) => Some(Err(refusal)),
            };
            let Some(outcome) = outcome else {
                keep(pending, &mut waited_for);
                continue;
            };
            let is_locked = outcome.is_ok();
            let Grant::Notify(granted) = pending.granted else { continue };
            if granted.send(outcome).is_err() && is_locked {
                self.core.borrow_mut().unlock(pending.transaction);
            }
        }
        waiting.append(&mut self.transactions.queue.borrow_mut());
        self.core.borrow_mut().set_awaited(waited_for);
        *self.transactions.queue.borrow_mut() = waiting;
        if opens_gap {
            // The woken commands run before the queue is checked again.
            self.wake_waiting();
        }
    }
}

/// Grants locks as slots become free, until the shard stops. It is a separate task, so that commands woken by an unlock
/// run first and consecutive transactions cannot starve them.
pub(super) async fn grant_loop(handle: Rc<ShardHandle>) {
    loop {
        handle.transactions.freed.wait().await;
        handle.grant_locks();
        handle.end_batch();
        current::yield_now().await;
    }
}
