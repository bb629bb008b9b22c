//! The journal: one file that makes the latest writes of all of a node's logs durable, with one write to the device.
//!
//! A sync of a log that has grown also costs a commit of the file system, and each shard would pay for its own. So under
//! `appendfsync always`, a log adds a copy of each write to the journal's open *batch*. The batches go into a ring whose blocks
//! already exist. The logs are still synced twice a second, which frees the ring.
//!
//! The event loops [submit] the batches and collect their results, so a commit wakes no other thread. The journal's own [threads]
//! write the batches where that does not work.
//!
//! The journal never makes anybody wait. A write that it does not take, because the write is large, the ring is full or there is no
//! file, is made durable by a sync of its log. A start copies the journal into the logs, so nothing else knows its format.

mod file;
mod format;
mod pace;
mod ring;
mod submit;
mod threads;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::ShardId;

pub(crate) use self::file::{remove, replay};
pub(crate) use self::format::Place;
use self::format::{Batch, ITEM_HEADER_BYTES};
pub use self::pace::NextBatch;
use self::pace::Pace;
use self::ring::{Covered, Placed, Ring};
pub use self::submit::Submitter;
use self::submit::{Queue, Streak};
use crate::disk_turns::DiskTurns;
use crate::record::LogPosition;
use crate::storage::Storage;
use crate::storage::blocks::BLOCK_BYTES;
use crate::storage::write_queue::Write;
use crate::sync::{Progress, SyncTimer};

/// The length of a journal.
pub(crate) const JOURNAL_BYTES: u64 = 8 << 20;
/// A write of more than this part of the journal skips it, so that a bulk load writes its bytes once.
const WRITES_PER_JOURNAL_MIN: u64 = 32;
/// A batch has at most this part of the journal.
const BATCHES_PER_JOURNAL_MIN: u64 = 8;
/// A buffer of up to this size is kept for a later batch.
const KEPT_BYTES: usize = 128 << 10;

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

struct Shared<S: Storage> {
    options: JournalOptions<S>,
    /// By shard.
    logs: Vec<JournaledLog>,
    state: Mutex<State>,
    /// Wakes a thread.
    has_work: Condvar,
    /// Set when the file is created, if event loops can submit writes to it.
    queue: OnceLock<Queue<S::File>>,
    turns: Arc<DiskTurns>,
    /// What the times of [`Pace`] count from.
    clock: Instant,
}

struct State {
    phase: Phase,
    /// That of the file, once it is open.
    salt: u64,
    ring: Ring,
    open: Batch,
    /// What `open` covers.
    covered: Vec<Covered>,
    /// Empty batches, for their memory.
    spare: Vec<Batch>,
    pace: Pace,
    streak: Streak,
    /// An event loop has left the open batch to the threads.
    is_for_threads: bool,
    /// Batches whose submission the kernel has refused, for the threads.
    refused: VecDeque<Sealed>,
    /// The threads that wait for work.
    idle_threads: usize,
    /// When the first of them wakes by itself.
    thread_wakes_at: Option<Duration>,
}

/// A batch that has its place in the ring.
struct Sealed {
    batch: Batch,
    placed: Placed,
    began: Duration,
}

impl Write for Sealed {
    fn bytes(&self) -> &[u8] {
        self.batch.blocks()
    }

    fn offset(&self) -> u64 {
        // The first block is the header.
        (1 + self.placed.block) * BLOCK_BYTES as u64
    }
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
            salt: 0,
            // The first block is the header.
            ring: Ring::new(options.bytes / BLOCK_BYTES as u64 - 1),
            open: Batch::new(),
            covered: Vec::new(),
            spare: Vec::new(),
            pace: Pace::default(),
            streak: Streak::default(),
            is_for_threads: false,
            refused: VecDeque::new(),
            idle_threads: 0,
            thread_wakes_at: None,
        };
        let shared = Shared {
            options,
            logs,
            state: Mutex::new(state),
            has_work: Condvar::new(),
            queue: OnceLock::new(),
            turns: Arc::default(),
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
            shared.start_threads();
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

    /// What lets other work on the disk take turns with its batches.
    pub fn turns(&self) -> Arc<DiskTurns> {
        self.0.turns.clone()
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
        state.pace.is_quiet() && state.ring.in_flight() == 0
    }

    /// Whether no batch is open or in flight.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.0.lock();
        state.covered.is_empty() && state.ring.in_flight() == 0
    }
}

impl<S: Storage> Shared<S> {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the journal")
    }

    fn close(&self) {
        self.lock().phase = Phase::Closed;
        self.has_work.notify_all();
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

    /// The logs that are durable only with the journal.
    fn unsynced_logs(&self) -> impl Iterator<Item = (ShardId, &JournaledLog)> {
        let logs = (0..).map(ShardId).zip(&self.logs);
        logs.filter(|(_, log)| log.progress.durable() > log.progress.synced())
    }

    /// Ends the open batch, which must then be written and [finished](Self::finish).
    fn seal(&self, state: &mut State, now: Duration) -> Sealed {
        let next = state.spare.pop().unwrap_or_else(Batch::new);
        let mut batch = std::mem::replace(&mut state.open, next);
        state.is_for_threads = false;
        for (shard, log) in self.unsynced_logs() {
            batch.add_durable(shard, log.salt, log.progress.durable());
        }
        batch.encode(state.salt);
        let covered = std::mem::take(&mut state.covered);
        if !covered.is_empty() {
            state.pace.begin(now);
        }
        let placed = state.ring.place(batch.len().div_ceil(BLOCK_BYTES) as u64, covered);
        if is_planted(Bug::AckBeforeBatch) {
            let mut advanced = Vec::new();
            self.count(state, placed, &mut advanced);
            self.announce(&mut advanced);
        }
        Sealed { batch, placed, began: now }
    }

    /// Takes the result of a batch's write. Adds the shards whose durable positions may have advanced to `advanced`.
    fn finish(&self, mut sealed: Sealed, written: io::Result<()>, advanced: &mut Vec<ShardId>) {
        if let Err(error) = written {
            return self.fail(&error);
        }
        let took = self.clock.elapsed().saturating_sub(sealed.began);
        sealed.batch.clear(KEPT_BYTES);
        let mut state = self.lock();
        state.pace.record(took);
        state.spare.push(sealed.batch);
        self.count(&mut state, sealed.placed, advanced);
        let needs_syncs = state.ring.take_need_for_syncs();
        drop(state);
        self.options.timer.record(took);
        if !advanced.is_empty() {
            self.turns.count_batch();
        }
        if needs_syncs {
            self.logs.iter().for_each(|log| log.progress.request_sync(log.progress.written()));
        }
    }

    /// Advances the durable positions over a batch that is on stable storage.
    fn count(&self, state: &mut State, batch: Placed, advanced: &mut Vec<ShardId>) {
        state.ring.complete(batch, |part| {
            self.progress_of(part.shard).add_journaled(part.range.clone());
            if !advanced.contains(&part.shard) {
                advanced.push(part.shard);
            }
        });
    }

    /// Tells the logs' owners, and empties the list.
    fn announce(&self, advanced: &mut Vec<ShardId>) {
        advanced.drain(..).for_each(|shard| self.progress_of(shard).announce_journaled());
    }

    /// A failed write to the journal is a failed sync of every log.
    fn fail(&self, error: &io::Error) {
        tracing::error!(%error, "cannot write the journal in {}", self.options.dir.display());
        self.close();
        self.logs.iter().for_each(|log| log.progress.fail());
    }
}
