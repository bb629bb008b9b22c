//! A thread's part in the journal. A *round* is what makes one batch: the sends to the replicas, the writes to the logs, and the submission.
//!
//! A round costs the same however few records it has. While the journal has no free place, it would not make any of them durable sooner.
//! So the thread *holds* the iterations that have only records: it leaves them open, and ends them together when a place is free.

use std::cell::{Cell, RefCell};
use std::os::fd::AsFd;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use carousel_protocol::ShardId;
use carousel_runtime::{Doorbell, clock, current};
use carousel_wal::{DiskStorage, Journal, NextBatch, Submitter};

use super::log_writer::LogWriter;
use super::{ShardGuard, ShardHandle};

/// The longest that an iteration is held. If this node's disk stalls, two replicas can still commit its records.
const HELD_NS_MAX: u64 = 2_000_000;
/// The batches in flight may be those of a thread that stands still. Another one that needs their places collects them after this time.
const COLLECT_NS: u64 = 5_000_000;
/// Each reading of the clocks gives a slightly different deadline. A change of less than this is not worth setting the alarm again.
const SAME_TIME_NS: u64 = 20_000;

pub(super) struct Rounds {
    /// The journal to which this thread has last added a write.
    journal: RefCell<Weak<Journal<DiskStorage>>>,
    /// Rung when a batch that this thread has submitted is complete.
    doorbell: Option<Doorbell>,
    /// The shards whose iterations are held.
    held: RefCell<Vec<ShardId>>,
    held_since_ns: Cell<Option<u64>>,
    /// When this thread must come back to the held iterations, or to the journal's open batch.
    due_ns: Cell<Option<u64>>,
    /// The open batch may have writes of this thread.
    must_submit: Cell<bool>,
    /// Since when that batch has found all places taken, and this thread has collected nothing.
    blocked_since_ns: Cell<Option<u64>>,
}

/// Allows holding iterations up to this time.
#[derive(Clone, Copy)]
pub(super) struct Hold {
    now_ns: u64,
    until_ns: u64,
}

impl Rounds {
    pub(super) fn of_this_thread() -> Self {
        Self {
            journal: RefCell::default(),
            // Without it, the journal's threads write this thread's batches.
            doorbell: Doorbell::new().ok(),
            held: RefCell::default(),
            held_since_ns: Cell::new(None),
            due_ns: Cell::new(None),
            must_submit: Cell::new(false),
            blocked_since_ns: Cell::new(None),
        }
    }

    /// When [`flush_loop`](super::iteration_end::flush_loop) must run at the latest.
    #[inline]
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.due_ns.get()
    }

    #[inline]
    pub(super) fn is_holding(&self) -> bool {
        self.held_since_ns.get().is_some()
    }

    /// This thread has written to a log with this journal.
    pub(super) fn note_write(&self, journal: &Arc<Journal<DiskStorage>>) {
        self.must_submit.set(true);
        if !std::ptr::eq(self.journal.borrow().as_ptr(), Arc::as_ptr(journal)) {
            self.journal.replace(Arc::downgrade(journal));
        }
    }

    /// Whether iterations may be held now.
    pub(super) fn plan_hold(&self, thread: ShardId) -> Option<Hold> {
        let wait_ns = match self.journal.borrow().upgrade()?.next_batch(thread) {
            NextBatch::Now => return None,
            NextBatch::After(wait) => wait.as_nanos() as u64,
            NextBatch::AfterCompletion => HELD_NS_MAX,
        };
        let now_ns = clock::now_ns();
        let latest_ns = self.held_since_ns.get().unwrap_or(now_ns) + HELD_NS_MAX;
        (now_ns < latest_ns).then_some(Hold { now_ns, until_ns: latest_ns.min(now_ns + wait_ns) })
    }

    pub(super) fn hold(&self, shard: ShardId, hold: Hold) {
        let mut held = self.held.borrow_mut();
        if !held.contains(&shard) {
            held.push(shard);
        }
        self.held_since_ns.set(self.held_since_ns.get().or(Some(hold.now_ns)));
    }

    /// Ends the hold, and adds the shards that it had to those whose iterations are to be ended.
    pub(super) fn release_held(&self, shards: &mut Vec<ShardId>) {
        if self.held_since_ns.take().is_some() {
            let mut held = self.held.borrow_mut();
            held.retain(|shard| !shards.contains(shard));
            shards.append(&mut held);
        }
    }

    /// Submits the journal's open batch if it may have writes of this thread, and notes when to come back.
    pub(super) fn finish(&self, thread: ShardId, hold: Option<Hold>) {
        let hold = hold.filter(|_| self.is_holding());
        let retry_ns = self.must_submit.get().then(|| self.submit(thread)).flatten();
        self.must_submit.set(retry_ns.is_some());
        let wanted_ns = hold.map(|hold| hold.until_ns).into_iter().chain(retry_ns).min();
        let is_same =
            |due_ns: u64| wanted_ns.is_some_and(|wanted_ns| wanted_ns.abs_diff(due_ns) < SAME_TIME_NS);
        if !self.due_ns.get().is_some_and(is_same) {
            self.due_ns.set(wanted_ns);
        }
    }

    /// Returns when to try again.
    fn submit(&self, thread: ShardId) -> Option<u64> {
        let submitter = Submitter { thread, doorbell: self.doorbell.as_ref().map(AsFd::as_fd) };
        let blocked_since_ns = self.blocked_since_ns.take();
        let next = self.journal.borrow().upgrade()?.submit(submitter)?;
        let now_ns = clock::now_ns();
        Some(match next {
            NextBatch::Now => now_ns,
            NextBatch::After(wait) => now_ns + wait.as_nanos() as u64,
            NextBatch::AfterCompletion => {
                let since_ns = blocked_since_ns.unwrap_or(now_ns);
                self.blocked_since_ns.set(Some(since_ns));
                since_ns + COLLECT_NS
            }
        })
    }
}

impl ShardGuard<'_> {
    /// Whether the iteration has nothing that could get further while the journal has no free place.
    pub(super) fn may_hold_iteration(&mut self) -> bool {
        self.log.as_ref().is_some_and(LogWriter::uses_journal)
            && !self.durability.has_requests()
            && self.core.peers().has_only_records()
    }
}

impl ShardHandle {
    /// Takes the journal's completed batches. `advanced` is an empty list for that.
    pub(super) fn collect_batches(&self, advanced: &mut Vec<ShardId>) {
        self.rounds.blocked_since_ns.set(None);
        let Some(journal) = self.rounds.journal.borrow().upgrade() else { return };
        journal.take_completed(self.id, advanced);
        advanced.drain(..).for_each(|shard| self.schedule_end(shard));
        // Other threads may have left writes in the open batch.
        self.rounds.must_submit.set(true);
    }

    /// The time of [`Rounds::due_ns`] has come.
    pub(super) fn resume_round(&self, advanced: &mut Vec<ShardId>) {
        self.rounds.due_ns.set(None);
        self.collect_batches(advanced);
    }
}

/// Collects the batches that this thread has submitted. If it stands still, the journal's threads do.
pub(super) async fn completion_loop(handle: Rc<ShardHandle>) {
    let Some(doorbell) = &handle.rounds.doorbell else { return };
    let mut advanced = Vec::new();
    loop {
        if doorbell.wait().await.is_err() {
            current::sleep(Duration::from_millis(1)).await;
        }
        handle.now(); // Starts the clock of this event-loop iteration.
        handle.collect_batches(&mut advanced);
        handle.schedule_flush();
    }
}
