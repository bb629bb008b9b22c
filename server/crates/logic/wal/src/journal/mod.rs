//! The journal: one file that makes the latest writes of all of a node's logs durable, with one write to the device.
//!
//! A sync of a log that has grown also costs a commit of the file system, and each shard would pay for its own. So under
//! `appendfsync always`, a log adds a copy of each write to the journal's open *batch*. Two threads write the batches into a ring
//! whose blocks already exist. The logs are still synced twice a second, which frees the ring.
//!
//! The journal never makes anybody wait. A write that it does not take, because the write is large, the ring is full or there is no
//! file, is made durable by a sync of its log. A start copies the journal into the logs, so nothing else knows its format.

mod file;
mod format;
mod pace;
mod ring;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::ShardId;

pub(crate) use self::file::{remove, replay};
pub(crate) use self::format::Place;
use self::format::{Batch, ITEM_HEADER_BYTES};
use self::pace::{Pace, Step, WRITERS};
use self::ring::{Covered, Placed, Ring};
use crate::background::{self, Share};
use crate::record::LogPosition;
use crate::storage::blocks::BLOCK_BYTES;
use crate::storage::{Storage, StorageFile, write_all_at};
use crate::sync::{Progress, SyncTimer};

/// The length of a journal.
pub(crate) const JOURNAL_BYTES: u64 = 8 << 20;
/// A write of more than this part of the journal skips it, so that a bulk load writes its bytes once.
const WRITES_PER_JOURNAL_MIN: u64 = 32;
/// A batch has at most this part of the journal.
const BATCHES_PER_JOURNAL_MIN: u64 = 8;
/// A thread keeps a buffer of up to this size for its next batch.
const KEPT_BYTES: usize = 128 << 10;
/// The pause after a failure to create the file.
const CREATION_PAUSE: Duration = Duration::from_secs(30);

/// What a journal is made from.
pub(crate) struct JournalOptions<S> {
    pub(crate) storage: S,
    /// The directory of the generation.
    pub(crate) dir: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) timer: SyncTimer,
}

/// What a journal knows of a log.
pub(crate) struct JournaledLog {
    pub(crate) salt: u64,
    pub(crate) progress: Arc<Progress>,
}

/// The journal of one generation of logs. Its file and threads begin with the first write, and the threads end when it is dropped.
pub struct Journal<S: Storage>(Arc<Shared<S>>);

struct Shared<S> {
    options: JournalOptions<S>,
    /// By shard.
    logs: Vec<JournaledLog>,
    state: Mutex<State>,
    has_batch: Condvar,
    /// What the times of [`Pace`] count from.
    clock: Instant,
}

struct State {
    phase: Phase,
    ring: Ring,
    open: Batch,
    /// What `open` covers.
    covered: Vec<Covered>,
    pace: Pace,
    /// The threads that wait for a write.
    idle_writers: usize,
    /// A thread has been woken for the open batch, or will wake by itself.
    is_writer_coming: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Unused,
    /// The file is being created, or that is to be tried again.
    Creating,
    Open,
    Closed,
}

impl<S: Storage> std::fmt::Debug for Journal<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Journal").field(&self.0.options.dir).finish()
    }
}

impl<S: Storage> Drop for Journal<S> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<S: Storage> Journal<S> {
    /// A journal for the logs of all shards, in their order.
    pub(crate) fn new(options: JournalOptions<S>, logs: Vec<JournaledLog>) -> Self {
        logs.iter().for_each(|log| log.progress.set_timer(&options.timer));
        let state = State {
            phase: Phase::Unused,
            // The first block is the header.
            ring: Ring::new(options.bytes / BLOCK_BYTES as u64 - 1),
            open: Batch::new(),
            covered: Vec::new(),
            pace: Pace::default(),
            idle_writers: 0,
            is_writer_coming: false,
        };
        let shared = Shared {
            options,
            logs,
            state: Mutex::new(state),
            has_batch: Condvar::new(),
            clock: Instant::now(),
        };
        Self(Arc::new(shared))
    }

    /// Adds a copy of a write to the open batch. Returns false if the log must be synced instead.
    pub(crate) fn add<'a>(
        &self,
        place: Place,
        range: Range<LogPosition>,
        parts: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        let shared = &self.0;
        let bytes = range.end.0 - range.start.0;
        if bytes > shared.options.bytes / WRITES_PER_JOURNAL_MIN {
            return false;
        }
        let mut state = shared.lock();
        if state.phase == Phase::Unused {
            state.phase = Phase::Creating;
            let shared = shared.clone();
            // Without the thread, the logs go on syncing.
            let _ = background::spawn("journal-0".into(), Share::Equal, move || shared.create_and_write());
        }
        if state.phase != Phase::Open || !shared.has_room(&mut state, ITEM_HEADER_BYTES + bytes as usize) {
            return false;
        }
        state.open.add_write(place, bytes as usize, parts);
        let continues = |part: &&mut Covered| part.shard == place.shard && part.range.end == range.start;
        match state.covered.iter_mut().rev().find(continues) {
            Some(part) => part.range.end = range.end,
            None => state.covered.push(Covered { shard: place.shard, range }),
        }
        true
    }

    /// Has the open batch written: now if a thread is free, or else by the next that is. Call it after the writes to all logs.
    pub fn submit(&self) {
        let mut state = self.0.lock();
        if !state.covered.is_empty() && state.idle_writers > 0 && !state.is_writer_coming {
            state.is_writer_coming = true;
            drop(state);
            self.0.has_batch.notify_one();
        }
    }

    /// Whether it takes writes.
    #[cfg(test)]
    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().phase == Phase::Open
    }

    /// Whether the last batch is followed by an empty one.
    #[cfg(test)]
    pub(crate) fn is_quiet(&self) -> bool {
        let state = self.0.lock();
        state.pace.is_quiet() && state.ring.is_idle()
    }

    /// Whether no batch is open or in flight.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.0.lock();
        state.covered.is_empty() && state.ring.is_idle()
    }
}

impl<S: Storage> Shared<S> {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the journal")
    }

    fn close(&self) {
        self.lock().phase = Phase::Closed;
        self.has_batch.notify_all();
    }

    fn progress_of(&self, shard: ShardId) -> &Progress {
        &self.logs[shard.index()].progress
    }

    /// Whether the open batch can take so many more bytes, and then each log's durable position.
    fn has_room(&self, state: &mut State, more_bytes: usize) -> bool {
        let bytes = state.open.len() + more_bytes + self.logs.len() * ITEM_HEADER_BYTES;
        state.ring.free(|shard| self.progress_of(shard).synced());
        bytes as u64 <= self.options.bytes / BATCHES_PER_JOURNAL_MIN
            && state.ring.has_room(bytes.div_ceil(BLOCK_BYTES) as u64)
    }

    /// The first thread, which starts the others.
    fn create_and_write(self: Arc<Self>) {
        let Some(file::Created { salt, mut descriptors }) = self.create() else { return };
        let own = descriptors.pop().expect("one per thread");
        for (number, descriptor) in (1..).zip(descriptors) {
            let shared = self.clone();
            let write = move || shared.write_batches(&descriptor, salt);
            // Fewer threads only have fewer batches in flight.
            let _ = background::spawn(format!("journal-{number}"), Share::Equal, write);
        }
        if let mut state = self.lock()
            && state.phase == Phase::Creating
        {
            state.phase = Phase::Open;
        }
        self.write_batches(&own, salt);
    }

    /// Tries until there is a file. `None` if the journal is closed first.
    fn create(&self) -> Option<file::Created<S::File>> {
        let JournalOptions { storage, dir, bytes, .. } = &self.options;
        if storage.copies_on_write(dir) {
            // There an overwrite costs as much as an append, and fails on a full disk.
            return None;
        }
        let mut has_warned = false;
        loop {
            let error = match file::create(storage, dir, *bytes, WRITERS) {
                Ok(created) => return Some(created),
                Err(error) => error,
            };
            let state = self.lock();
            if state.phase == Phase::Creating && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "cannot create the journal: writes are as durable without it, but slower");
            }
            let is_wanted = |state: &mut State| state.phase == Phase::Creating;
            let waited = self.has_batch.wait_timeout_while(state, CREATION_PAUSE, is_wanted);
            if !waited.is_ok_and(|(_, wait)| wait.timed_out()) {
                return None;
            }
        }
    }

    fn write_batches(&self, file: &S::File, salt: u64) {
        let mut batch = Batch::new();
        let mut advanced = Vec::new();
        while let Some(placed) = self.next_batch(&mut batch) {
            let is_early = is_planted(Bug::AckBeforeBatch);
            if is_early {
                self.complete(placed, Duration::ZERO, &mut advanced);
            }
            let offset = (1 + placed.block) * BLOCK_BYTES as u64;
            let blocks = batch.encode(salt);
            let began = Instant::now();
            if let Err(error) = write_all_at(file, blocks, offset).and_then(|()| file.sync_data()) {
                return self.fail(&error);
            }
            let took = began.elapsed();
            if !is_early {
                self.complete(placed, took, &mut advanced);
            }
            self.options.timer.record(took);
            batch.clear(KEPT_BYTES);
        }
    }

    /// Waits for a batch, and exchanges it for the empty `batch`. `None` if the journal is closed.
    fn next_batch(&self, batch: &mut Batch) -> Option<Placed> {
        let mut state = self.lock();
        while state.phase != Phase::Closed {
            let has_writes = !state.covered.is_empty();
            let has_batch_in_flight = !state.ring.is_idle();
            let timeout = match state.pace.step(self.clock.elapsed(), has_writes, has_batch_in_flight) {
                Step::WriteEmpty
                    if self.unsynced_logs().next().is_none() || !self.has_room(&mut state, 0) =>
                {
                    None
                }
                Step::Write | Step::WriteEmpty => return Some(self.seal(&mut state, batch)),
                Step::WriteAfter(pause) => {
                    state.is_writer_coming = true;
                    Some(pause)
                }
                Step::Wait(timeout) => timeout,
            };
            state.idle_writers += 1;
            state = match timeout {
                Some(timeout) => self.has_batch.wait_timeout(state, timeout).ok()?.0,
                None => self.has_batch.wait(state).ok()?,
            };
            state.idle_writers -= 1;
        }
        None
    }

    /// The logs that are durable only with the journal.
    fn unsynced_logs(&self) -> impl Iterator<Item = (ShardId, &JournaledLog)> {
        let logs = (0..).map(ShardId).zip(&self.logs);
        logs.filter(|(_, log)| log.progress.durable() > log.progress.synced())
    }

    fn seal(&self, state: &mut State, batch: &mut Batch) -> Placed {
        std::mem::swap(&mut state.open, batch);
        state.is_writer_coming = false;
        for (shard, log) in self.unsynced_logs() {
            batch.add_durable(shard, log.salt, log.progress.durable());
        }
        let covered = std::mem::take(&mut state.covered);
        state.ring.place(batch.len().div_ceil(BLOCK_BYTES) as u64, covered)
    }

    /// Advances the durable positions, and tells the logs' owners. `advanced` is an empty list for that.
    fn complete(&self, batch: Placed, took: Duration, advanced: &mut Vec<ShardId>) {
        let mut state = self.lock();
        state.pace.record(took);
        state.ring.complete(batch, |part| {
            self.progress_of(part.shard).add_journaled(part.range.clone());
            if !advanced.contains(&part.shard) {
                advanced.push(part.shard);
            }
        });
        let needs_syncs = state.ring.take_need_for_syncs();
        drop(state);
        advanced.drain(..).for_each(|shard| self.progress_of(shard).announce_journaled());
        if needs_syncs {
            self.logs.iter().for_each(|log| log.progress.request_sync(log.progress.written()));
        }
    }

    /// A failed write to the journal is a failed sync of every log.
    fn fail(&self, error: &io::Error) {
        tracing::error!(%error, "cannot write the journal in {}", self.options.dir.display());
        self.close();
        self.logs.iter().for_each(|log| log.progress.fail());
    }
}
