//! The journal's own threads. They create its file, and write the batches that no event loop submits.
//!
//! The threads write all batches where `io_submit` is forbidden or blocks, and the empty one that follows the last. They also
//! stand in for an event loop that has not come back to a batch.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::pace::{Open, PLACES, Step};
use super::submit::Queue;
use super::{Phase, Sealed, Shared, State, file};
use crate::background::{self, Share};
use crate::storage::write_queue::Write as _;
use crate::storage::{Storage, StorageFile, write_all_at};

/// The pause after a failure to create the file.
const CREATION_PAUSE: Duration = Duration::from_secs(30);

/// What a thread does next.
enum Work {
    Write(Sealed),
    /// The thread has waited, and submitted batches may be complete by now.
    Collect,
    End,
}

impl<S: Storage> Shared<S> {
    pub(super) fn start_threads(self: &Arc<Self>) {
        let shared = self.clone();
        // Without the thread, the logs go on syncing.
        let _ = background::spawn("journal-0".into(), Share::Equal, move || shared.create_and_write());
    }

    /// The first thread, which starts the others.
    fn create_and_write(self: Arc<Self>) {
        let Some(file::Created { salt, mut descriptors, is_direct }) = self.create() else { return };
        let for_queue = descriptors.pop().expect("the queue has one");
        if is_direct && for_queue.descriptor().is_some() {
            match Queue::new(for_queue) {
                Ok(queue) => drop(self.queue.set(queue)),
                Err(error) => {
                    tracing::info!(%error, "io_submit is unavailable, so threads write the journal")
                }
            }
        }
        let own = descriptors.pop().expect("each thread has one");
        for (number, descriptor) in (1..).zip(descriptors) {
            let shared = self.clone();
            let write = move || shared.write_batches(&descriptor);
            // Fewer threads only have fewer batches in flight.
            let _ = background::spawn(format!("journal-{number}"), Share::Equal, write);
        }
        if let mut state = self.lock()
            && state.phase == Phase::Creating
        {
            state.salt = salt;
            state.phase = Phase::Open;
        }
        self.write_batches(&own);
    }

    /// Tries until there is a file. `None` if the journal is closed first.
    fn create(&self) -> Option<file::Created<S::File>> {
        let options = &self.options;
        if options.storage.copies_on_write(&options.dir) {
            // There an overwrite costs as much as an append, and fails on a full disk.
            return None;
        }
        let mut has_warned = false;
        loop {
            let error = match file::create(&options.storage, &options.dir, options.bytes, PLACES + 1) {
                Ok(created) => return Some(created),
                Err(error) => error,
            };
            let state = self.lock();
            if state.phase == Phase::Creating && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "cannot create the journal: writes are as durable without it, but slower");
            }
            let is_wanted = |state: &mut State| state.phase == Phase::Creating;
            let waited = self.has_work.wait_timeout_while(state, CREATION_PAUSE, is_wanted);
            if !waited.is_ok_and(|(_, wait)| wait.timed_out()) {
                return None;
            }
        }
    }

    fn write_batches(&self, file: &S::File) {
        let mut advanced = Vec::new();
        loop {
            match self.next_work() {
                Work::Write(sealed) => {
                    let written =
                        write_all_at(file, sealed.bytes(), sealed.offset()).and_then(|()| file.sync_data());
                    self.finish(sealed, written, &mut advanced);
                }
                Work::Collect => self.take_completed(&mut advanced),
                Work::End => return,
            }
            self.announce(&mut advanced);
        }
    }

    fn next_work(&self) -> Work {
        let mut state = self.lock();
        if state.phase == Phase::Closed {
            return Work::End;
        }
        if let Some(sealed) = state.refused.pop_front() {
            return Work::Write(sealed);
        }
        let open = match (state.covered.is_empty(), state.is_for_threads) {
            (true, _) => Open::Empty,
            (false, false) => Open::Writes,
            (false, true) => Open::WritesForThreads,
        };
        let now = self.clock.elapsed();
        let in_flight = state.ring.in_flight();
        let timeout = match state.pace.step(now, open, in_flight) {
            Step::WriteEmpty if self.unsynced_logs().next().is_none() || !self.has_room(&mut state, 0) => {
                None
            }
            Step::Write | Step::WriteEmpty => return Work::Write(self.seal(&mut state, now)),
            Step::Wait(timeout) => timeout,
        };
        self.wait(state, now, timeout)
    }

    /// One timeout is enough, so a thread waits without any if another wakes first.
    fn wait(&self, mut state: MutexGuard<'_, State>, now: Duration, timeout: Option<Duration>) -> Work {
        let is_first = |timeout: &Duration| state.thread_wakes_at.is_none_or(|other| now + *timeout < other);
        let timeout = timeout.filter(is_first);
        let wakes_at = timeout.map(|timeout| now + timeout);
        state.thread_wakes_at = wakes_at.or(state.thread_wakes_at);
        state.idle_threads += 1;
        let woken = match timeout {
            Some(timeout) => self.has_work.wait_timeout(state, timeout).ok().map(|(state, _)| state),
            None => self.has_work.wait(state).ok(),
        };
        let Some(mut state) = woken else { return Work::End };
        state.idle_threads -= 1;
        state.thread_wakes_at.take_if(|at| Some(*at) == wakes_at);
        Work::Collect
    }
}
