//! What the event loops do with the journal: they submit its batches, and collect the results.

use std::os::fd::BorrowedFd;
use std::sync::MutexGuard;
use std::time::Duration;

use carousel_protocol::ShardId;

use super::pace::NextBatch;
use super::{Journal, Phase, Sealed, Shared, State};
use crate::storage::write_queue::WriteQueue;
use crate::storage::{Storage, StorageFile};

/// A thread has the journal to itself once it has come to submit writes so many times in a row.
const ALONE_FROM: u32 = 8;

/// An event loop that writes to logs.
#[derive(Clone, Copy)]
pub struct Submitter<'a> {
    /// Names its thread.
    pub thread: ShardId,
    /// An eventfd that tells it to call [`Journal::take_completed`]. Without one, the journal's threads write its batches.
    pub doorbell: Option<BorrowedFd<'a>>,
}

/// The kernel's queue, and the journal's descriptor for it.
pub(super) struct Queue<F> {
    writes: WriteQueue<Sealed>,
    file: F,
}

impl<F> Queue<F> {
    pub(super) fn new(file: F) -> std::io::Result<Self> {
        Ok(Self { writes: WriteQueue::new()?, file })
    }
}

/// The thread that has last come to submit writes, and how often in a row.
#[derive(Default)]
pub(super) struct Streak {
    thread: ShardId,
    length: u32,
}

impl Streak {
    fn extend(&mut self, thread: ShardId) {
        self.length = if thread == self.thread { self.length.saturating_add(1) } else { 1 };
        self.thread = thread;
    }

    fn is_alone(&self, thread: ShardId) -> bool {
        self.thread == thread && self.length >= ALONE_FROM
    }
}

impl<S: Storage> Journal<S> {
    /// When a write that this thread adds now could be submitted. It gains nothing by adding one earlier.
    ///
    /// A thread that shares the journal with others should never wait: whichever of them finds a free place takes all writes along.
    pub fn next_batch(&self, thread: ShardId) -> NextBatch {
        let state = self.0.lock();
        if !state.streak.is_alone(thread) || state.phase != Phase::Open {
            return NextBatch::Now;
        }
        state.pace.next_batch(self.0.clock.elapsed(), state.ring.in_flight())
    }

    /// Has the open batch written. Call it after the writes to all logs.
    ///
    /// Returns `None` if there is nothing more for the caller to do. Otherwise the batch is still open, and the caller must try again.
    pub fn submit(&self, submitter: Submitter<'_>) -> Option<NextBatch> {
        let shared = &*self.0;
        let mut state = shared.lock();
        if state.covered.is_empty() || state.phase != Phase::Open {
            return None;
        }
        state.streak.extend(submitter.thread);
        let now = shared.clock.elapsed();
        let queue = shared.queue.get().filter(|_| state.pace.may_submit(now));
        let Some((queue, doorbell)) = queue.zip(submitter.doorbell) else {
            if !std::mem::replace(&mut state.is_for_threads, true) {
                shared.wake_thread(state);
            }
            return None;
        };
        match state.pace.next_batch(now, state.ring.in_flight()) {
            NextBatch::Now => {}
            later => return Some(later),
        }
        let sealed = shared.seal(&mut state, now);
        match state.thread_wakes_at {
            // This event loop may stand still before it collects the result.
            None => shared.wake_thread(state),
            Some(_) => drop(state),
        }
        shared.start_write(queue, sealed, doorbell, now);
        None
    }

    /// Collects the results of submitted batches, whoever has submitted them.
    ///
    /// If this thread has the journal to itself, `advanced` gets the shards whose durable positions may have advanced. Otherwise their
    /// logs' owners are told, so that they do not depend on what this thread does next.
    pub fn take_completed(&self, thread: ShardId, advanced: &mut Vec<ShardId>) {
        self.0.take_completed(advanced);
        if !advanced.is_empty() && !self.0.lock().streak.is_alone(thread) {
            self.0.announce(advanced);
        }
    }
}

impl<S: Storage> Shared<S> {
    fn start_write(&self, queue: &Queue<S::File>, sealed: Sealed, doorbell: BorrowedFd<'_>, began: Duration) {
        let file = queue.file.descriptor().expect("only a file of the system gets a queue");
        let submitted = queue.writes.submit(file, Box::new(sealed), doorbell);
        let now = self.clock.elapsed();
        let mut state = self.lock();
        match submitted {
            Ok(()) => state.pace.record_submission(now, now - began),
            Err(sealed) => {
                state.pace.leave_to_threads(now);
                state.refused.push_back(*sealed);
                self.wake_thread(state);
            }
        }
    }

    pub(super) fn take_completed(&self, advanced: &mut Vec<ShardId>) {
        if let Some(queue) = self.queue.get() {
            queue.writes.take_completed(|sealed, written| self.finish(*sealed, written, advanced));
        }
    }

    fn wake_thread(&self, state: MutexGuard<'_, State>) {
        let is_any_idle = state.idle_threads > 0;
        drop(state);
        if is_any_idle {
            self.has_work.notify_one();
        }
    }
}
