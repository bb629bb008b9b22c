//! A shard's log as the worker uses it. It takes each event-loop iteration's records, and reports when they are
//! durable.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use carousel_node::limits::{LOG_NOTES_BYTES, LOG_REMOVALS_BYTES, LOG_START_BYTES};
use carousel_protocol::{Incarnation, ShardId};
use carousel_wal::background::Share;
use carousel_wal::extent::CheckpointExtent;
use carousel_wal::segment::SEGMENT_BYTES;
use carousel_wal::storage::Storage;
use carousel_wal::storage::space::Ballast;
use carousel_wal::{
    AppendError, CheckpointEnd, CheckpointHeader, CloseError, Cut, DiskStorage, DiskTurns, Journal, Log,
    LogPosition, LogReport, LogSync, Progress, SyncError, SyncPolicy, Syncer, append_clean_stop,
    append_start, background,
};
use futures::channel::oneshot;

/// Most bytes that may wait for space on a full disk. Beyond that the log fails.
const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;

/// With so many bytes waiting for space, a shard takes no more records from primaries.
const CONGESTED_BYTES: usize = 4 * 1024 * 1024;

/// Space kept on a full disk for commands that free memory, and for notes.
const FOR_REMOVALS_BYTES: usize = LOG_REMOVALS_BYTES + LOG_NOTES_BYTES;

/// See [`Ballast`]. It has room for the records of removals, and for a small checkpoint.
const BALLAST_BYTES: u64 = LOG_REMOVALS_BYTES as u64 + (1 << 20);
/// How often a log tries to get its ballast back. Under a quota, that may wait for the disk.
const BALLAST_TICKS: u32 = 20;

pub(crate) const MISCONF_FULL: &str = "MISCONF Errors writing to the log: no space left on the disk. Writes are refused until there \
                            is room again; nothing was changed.";
const MISCONF_FAILED: &str = "MISCONF The log of this shard failed, see the server's log. Writes are refused until the \
                              node is restarted; nothing was changed.";

/// Estimates the next checkpoint's size, erring on the high side. The inputs are the last checkpoint's size with the
/// keys' full size at that time, the log's bytes since then, and the keys' full size now.
fn next_checkpoint_bytes((last, full_bytes_before): (u64, u64), log_bytes: u64, full_bytes: u64) -> u64 {
    const MARGIN_BYTES: u64 = 1 << 20;
    // Growth shows in the log, or only in memory if a short record added much, as `SETBIT` can.
    let with_changes = last + log_bytes.max(full_bytes.saturating_sub(full_bytes_before));
    let in_proportion = match full_bytes_before {
        // A checkpoint of far less data says little about the current data.
        before if before <= full_bytes / 4 => full_bytes,
        before => (u128::from(last) * u128::from(full_bytes) / u128::from(before)) as u64 / 4 * 5,
    };
    with_changes.min(in_proportion).min(full_bytes) + MARGIN_BYTES
}

/// A shard's log, its sync thread, and the iterations that wait for a sync.
pub struct LogWriter<S: Storage = DiskStorage> {
    log: Log<S>,
    /// Dropped before the log: it syncs the log's files.
    _syncer: Syncer,
    /// Iterations that are not durable yet, each with the position that must be durable first.
    waiting: VecDeque<(LogPosition, u64)>,
    /// Requests to be told when a position is durable, regardless of `appendfsync`.
    askers: Vec<(LogPosition, oneshot::Sender<()>)>,
    /// See [`Self::await_journal`].
    last_thread: Arc<AtomicU16>,
    /// Records that wait for disk space, in order.
    backlog: Vec<u8>,
    /// The smallest refused reservation. Cleared once that many bytes fit again.
    refused_bytes: Option<usize>,
    /// The log's directory, set once the log has failed. Nothing is acknowledged after that, even if later writes
    /// succeed.
    failed: Option<PathBuf>,
    /// Where replay starts after the last checkpoint, and that checkpoint's size.
    replay_from: LogPosition,
    checkpoint_bytes: u64,
    /// The record count at the start of that checkpoint, and at the start of the next one.
    records_before: u64,
    records_begun: u64,
    /// The keys' full size at the start of that checkpoint, and at the start of the next one. 0 if unknown.
    full_bytes_before: u64,
    full_bytes_begun: u64,
    /// The log position at which the running checkpoint reserved its disk space.
    checkpoint_from: Option<LogPosition>,
    /// Disk space to leave free for the next checkpoint.
    leave_free: u64,
    /// Released while the disk is full. The log then trusts no allocation, and takes only removals.
    ballast: Option<Ballast>,
    /// Ticks since the start, or since the disk was last found full.
    ticks: u32,
}

impl<S: Storage> LogWriter<S> {
    /// Wraps an open log. `read` reports what the log contained. The sync thread calls `on_sync` whenever a position is
    /// synced, and once if syncing fails permanently.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn new(
        log: Log<S>,
        read: &LogReport,
        policy: SyncPolicy,
        on_sync: impl Fn(Result<LogPosition, SyncError>) + Send + 'static,
    ) -> std::io::Result<Self> {
        let syncer = log.start_syncer(policy, on_sync)?;
        let last_thread = Arc::new(AtomicU16::new(log.identity().shard.0));
        let replay_from = LogPosition(log.position().0.saturating_sub(read.log_bytes));
        Ok(Self {
            ballast: Ballast::where_needed(log.dir(), BALLAST_BYTES),
            ticks: 0,
            log,
            _syncer: syncer,
            waiting: VecDeque::new(),
            askers: Vec::new(),
            last_thread,
            backlog: Vec::new(),
            refused_bytes: None,
            failed: None,
            replay_from,
            checkpoint_bytes: read.checkpoint_bytes,
            records_before: 0,
            records_begun: 0,
            full_bytes_before: 0,
            full_bytes_begun: 0,
            checkpoint_from: None,
            leave_free: 0,
        })
    }

    /// Sets what the journal calls when it has made writes of this log durable. The argument is the thread of the last
    /// [`Self::await_journal`].
    pub(super) fn on_journaled(&self, call: impl Fn(ShardId) + Send + Sync + 'static) {
        let thread = self.last_thread.clone();
        self.log.progress().on_journaled(move || call(ShardId(thread.load(Ordering::Relaxed))));
    }

    /// Names the thread that is to hear of the journal's progress. Returns the journal, which the caller must submit.
    pub(super) fn await_journal(&self, thread: ShardId) -> Option<&Arc<Journal<S>>> {
        self.last_thread.store(thread.0, Ordering::Relaxed);
        self.log.journal()
    }

    /// See [`Journal::turns`].
    pub(super) fn disk_turns(&self) -> Option<Arc<DiskTurns>> {
        self.log.journal().map(|journal| journal.turns())
    }

    /// Whether its next write goes to the journal, if that has room.
    #[inline]
    pub(super) fn uses_journal(&self) -> bool {
        self.log.progress().policy() == SyncPolicy::Always && !self.is_full() && self.failed.is_none()
    }

    /// The position of the next record, counting records that wait for disk space.
    pub(crate) fn next_position(&self) -> LogPosition {
        LogPosition(self.log.position().0 + self.backlog.len() as u64)
    }

    /// Starts a new segment if the disk and the current segment are full, so that the next checkpoint can free that
    /// segment. Does nothing while the current segment is nearly empty.
    pub(crate) fn end_full_segment(&mut self) {
        let has_little = self.log.room_bytes() < 2 * FOR_REMOVALS_BYTES;
        let is_worth_it = self.log.segment_bytes() >= LOG_REMOVALS_BYTES as u64;
        if self.is_full()
            && self.backlog.is_empty()
            && has_little
            && is_worth_it
            && let Err(error) = self.log.end_segment(FOR_REMOVALS_BYTES)
        {
            tracing::warn!(%error, "the checkpoint that begins will give back less");
        }
    }

    /// Starts a new segment, so that the next checkpoint needs none of the present ones.
    ///
    /// # Errors
    /// There is no space for it.
    pub fn end_segment(&mut self) -> Result<(), String> {
        self.has_written(self.log.position())?;
        self.log.end_segment(2 * FOR_REMOVALS_BYTES).map_err(|error| error.to_string())
    }

    /// Begins a checkpoint of keys whose full size is `full_bytes`. Returns its header and directory.
    pub fn begin_checkpoint(
        &mut self,
        started: Option<Incarnation>,
        full_bytes: u64,
    ) -> (CheckpointHeader, PathBuf) {
        self.records_begun = self.log.records();
        self.full_bytes_begun = full_bytes;
        (self.log.begin_checkpoint(started), self.log.dir().to_owned())
    }

    /// A handle that reads the log from another thread. `None` if the log has failed.
    pub fn reader(&self) -> Option<carousel_wal::slot_read::LogReader> {
        self.failed.is_none().then(|| self.log.reader())
    }

    /// A handle that syncs the log from another thread.
    pub(crate) fn log_sync(&self) -> LogSync<S> {
        self.log.syncer()
    }

    /// Estimates the disk space for a checkpoint of keys whose full size is `full_bytes`. If a running checkpoint has
    /// its space, the estimate is for the next one, less what the running one will free.
    pub fn checkpoint_needed(&self, full_bytes: u64) -> u64 {
        let last = (self.checkpoint_bytes, self.full_bytes_before);
        let replaced = match self.checkpoint_from {
            Some(from) => {
                let log = self.log.kept_bytes().saturating_sub(self.log.position().0 - from.0);
                // The segment in which it begins stays.
                self.checkpoint_bytes + log.saturating_sub(SEGMENT_BYTES)
            }
            None => 0,
        };
        next_checkpoint_bytes(last, self.bytes_to_replay(), full_bytes).saturating_sub(replaced)
    }

    /// Notes whether a running checkpoint has reserved its disk space.
    pub(crate) fn set_checkpoint_room(&mut self, has_room: bool) {
        self.checkpoint_from = has_room.then(|| self.log.position());
    }

    /// Sets the disk space to leave free for checkpoints: see [`Log::reserve_beside`].
    pub(crate) fn set_leave_free(&mut self, bytes: u64) {
        self.leave_free = bytes;
        self.log.give_back_spare(bytes);
    }

    /// See [`Log::give_up_oldest`].
    pub fn give_up_oldest(&mut self) -> Option<Cut<S>> {
        self.log.give_up_oldest()
    }

    /// Whether the log is written up to `position`. An error says why it will not be.
    pub fn has_written(&self, position: LogPosition) -> Result<bool, &'static str> {
        if self.failed.is_some() {
            return Err("the log has failed");
        }
        if !self.backlog.is_empty() {
            return Err("there is no room for the log");
        }
        Ok(self.log.position() >= position)
    }

    /// The end of a checkpoint with that extent.
    pub fn end_checkpoint(&self, extent: CheckpointExtent) -> CheckpointEnd {
        self.log.end_checkpoint(extent)
    }

    /// Notes that a checkpoint is published. Returns the part of the log that can be removed.
    pub fn cut(&mut self, checkpoint: CheckpointEnd, bytes: u64, retention: u64) -> Cut<S> {
        self.replay_from = checkpoint.extent.replay_from;
        self.checkpoint_bytes = bytes;
        self.records_before = self.records_begun;
        self.full_bytes_before = self.full_bytes_begun;
        self.log.cut(checkpoint, retention)
    }

    /// Bytes of the log that the last checkpoint does not cover.
    pub(crate) fn bytes_to_replay(&self) -> u64 {
        self.log.position().0 - self.replay_from.0
    }

    /// About how many records those are.
    pub(crate) fn records_to_replay(&self) -> u64 {
        self.log.records() - self.records_before
    }

    /// Bytes of the log that were not cut.
    pub fn kept_bytes(&self) -> u64 {
        self.log.kept_bytes()
    }

    /// Bytes of the last checkpoint.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes
    }

    /// Writes an iteration's records. Returns true if the iteration must wait for [`Self::take_durable`], and false if it is
    /// durable enough now. With `promise` it waits for `fdatasync` regardless of `appendfsync`.
    ///
    /// # Errors
    /// The log has failed permanently, or too much waits for disk space. This shard must acknowledge nothing more.
    pub fn append(&mut self, records: &[Bytes], iteration: u64, promise: bool) -> Result<bool, AppendError> {
        self.check()?;
        if !self.backlog.is_empty() {
            self.add_to_backlog(records)?;
        } else if !records.is_empty() {
            self.write(records)?;
        }
        let earlier = self.waiting.back().map(|waiting| waiting.0);
        let until = if !self.backlog.is_empty() {
            Some(LogPosition(u64::MAX))
        } else if self.is_to_be_synced(records, promise) {
            let end = self.log.position();
            self.log.progress().request_durable(end);
            Some(end)
        } else {
            earlier // never before an earlier iteration
        };
        match until {
            Some(position) => self.waiting.push_back((position, iteration)),
            None => return Ok(false),
        }
        Ok(true)
    }

    /// Whether an iteration without records would be durable at once.
    #[inline]
    pub(super) fn is_settled(&self) -> bool {
        self.failed.is_none() && self.backlog.is_empty() && self.waiting.is_empty()
    }

    /// A promise may add nothing to a log that is already durable. It must not wait then, because no sync would follow.
    fn is_to_be_synced(&self, records: &[Bytes], promise: bool) -> bool {
        let progress = self.log.progress();
        let is_next = || progress.policy() == SyncPolicy::Always || progress.is_behind();
        let wanted = promise || (!records.is_empty() && is_next());
        wanted && self.log.position() > progress.durable()
    }

    fn write(&mut self, records: &[Bytes]) -> Result<(), AppendError> {
        let record_bytes: usize = records.iter().map(Bytes::len).sum();
        // A primary's records cannot be refused. They may use the next checkpoint's space, but in steps too small to admit other writes.
        let bytes = record_bytes + LOG_START_BYTES;
        let reserved = self.log.reserve_beside(bytes, self.leave_free).or_else(|error| match error {
            AppendError::NoSpace { .. } => self.log.reserve_only(bytes.max(FOR_REMOVALS_BYTES)),
            error => Err(error),
        });
        match reserved.and_then(|()| self.log.append_parts(records)) {
            Ok(_) => {
                self.order_spare();
                Ok(())
            }
            Err(AppendError::NoSpace { path }) => {
                self.note_full(record_bytes, &path);
                self.add_to_backlog(records)
            }
            Err(error) => {
                let (AppendError::NoSpace { path }
                | AppendError::Write { path, .. }
                | AppendError::Failed { path }) = &error;
                self.failed = Some(path.clone());
                Err(error)
            }
        }
    }

    fn add_to_backlog(&mut self, records: &[Bytes]) -> Result<(), AppendError> {
        records.iter().for_each(|part| self.backlog.extend_from_slice(part));
        if self.backlog.len() > BACKLOG_BYTES_MAX {
            self.failed = Some(self.log.dir().to_owned());
        }
        self.check()
    }

    /// Preallocates the next segment on another thread, when that is due.
    fn order_spare(&mut self) {
        if let Some(job) = self.log.spare_job() {
            let leave_free = self.leave_free;
            // If the thread cannot start, the log creates the segment when it needs it.
            let _ = background::spawn("log-spare".into(), Share::Equal, move || job.run(leave_free));
        }
    }

    /// Retries the backlog, and checks whether refused writes would fit now. Call it on each tick. Between ticks no new
    /// segment is tried, because each refused write would create and remove one.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn retry(&mut self) -> Result<(), AppendError> {
        self.check()?;
        if !self.backlog.is_empty() {
            self.write_backlog()?;
        }
        if self.backlog.is_empty() {
            self.restore_ballast();
            self.check_for_space();
        }
        Ok(())
    }

    fn write_backlog(&mut self) -> Result<(), AppendError> {
        let backlog = std::mem::take(&mut self.backlog);
        self.write(&[backlog.into()])?;
        if !self.backlog.is_empty() {
            return Ok(());
        }
        let end = self.log.position();
        self.log.progress().request_sync(end);
        for waiting in &mut self.waiting {
            waiting.0 = waiting.0.min(end);
        }
        Ok(())
    }

    /// Notes that the disk is full. Logs that once, until there is space again.
    #[cold]
    fn note_full(&mut self, bytes: usize, path: &Path) {
        let refused = self.refused_bytes.replace(self.refused_bytes.map_or(bytes, |least| least.min(bytes)));
        self.ballast.iter_mut().for_each(Ballast::release);
        if refused.is_none() {
            self.ticks = 0;
            tracing::error!(
                path = %path.display(),
                "no space left for the log, which takes {} MiB at a time and leaves what the next checkpoint needs: writes are refused until there is. Free some, or \
                 move the data directory to a larger disk",
                self.log.next_segment_bytes(bytes).div_ceil(1 << 20)
            );
        }
    }

    /// Undoes [`Self::note_full`] once there is space. It asks for at most half a segment: one client's very long write
    /// is no reason to reserve so much of the disk.
    fn check_for_space(&mut self) {
        let Some(bytes) = self.refused_bytes else { return };
        // Without its ballast the log refuses short writes too, so it must not wait for the space of a long one.
        let bytes = if self.ballast.is_some() { 0 } else { bytes };
        // The reserve for removals does not count as space.
        let bytes = bytes.clamp(LOG_REMOVALS_BYTES + 1, SEGMENT_BYTES as usize / 2) + LOG_NOTES_BYTES;
        if !self.lacks_ballast() && self.log.reserve_beside(bytes, self.leave_free).is_ok() {
            self.refused_bytes = None;
            tracing::info!(path = %self.log.dir().display(), "there is space for the log again: writes are taken");
        } else {
            self.ballast.iter_mut().for_each(Ballast::release);
            self.reserve_for_removals();
        }
    }

    fn restore_ballast(&mut self) {
        if let Some(ballast) = self.ballast.as_mut().filter(|_| self.ticks.is_multiple_of(BALLAST_TICKS)) {
            // As much as the shortest new segment needs.
            ballast.restore(self.leave_free + SEGMENT_BYTES / 4);
        }
        self.ticks = self.ticks.wrapping_add(1);
    }

    fn lacks_ballast(&self) -> bool {
        self.ballast.as_ref().is_some_and(|ballast| !ballast.is_held())
    }

    /// Reserves space for commands that free memory. They may use the next checkpoint's space, because they make it
    /// smaller. Other commands [leave](carousel_shard::ShardConfig::log_bytes_left) this reserve alone.
    fn reserve_for_removals(&mut self) {
        // The full disk has already been reported.
        let _ = self.log.reserve_only(FOR_REMOVALS_BYTES);
    }

    /// Whether a reservation of this size or less failed at the last attempt, or would not hold.
    #[cold]
    fn is_known_to_fail(&self, bytes: usize, refused_bytes: usize) -> bool {
        bytes >= refused_bytes && !self.log.has_room(bytes + LOG_NOTES_BYTES)
            || bytes > LOG_REMOVALS_BYTES && self.lacks_ballast()
    }

    /// Whether too much waits for disk space to follow primaries.
    pub fn is_congested(&self) -> bool {
        self.backlog.len() > CONGESTED_BYTES
    }

    /// Writes are refused because the disk is full.
    pub fn is_full(&self) -> bool {
        self.refused_bytes.is_some()
    }

    /// Whether anything waits for [`Self::take_durable`].
    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.askers.is_empty()
    }

    /// Catches up with the log's durable position. Returns the last iteration that this releases, if any.
    pub fn take_durable(&mut self) -> Option<u64> {
        let position = self.log.progress().durable();
        for (_, asker) in self.askers.extract_if(.., |asker| asker.0 <= position) {
            let _ = asker.send(());
        }
        let mut last = None;
        while let Some((_, iteration)) = self.waiting.pop_front_if(|waiting| waiting.0 <= position) {
            last = Some(iteration);
        }
        last
    }

    /// Replies when the log is durable as far as it is written. Drops `reply` if the log has failed or has a backlog.
    pub(crate) fn make_durable(&mut self, reply: oneshot::Sender<()>) {
        let end = self.log.position();
        let progress = self.log.progress();
        if self.failed.is_some() || !self.backlog.is_empty() {
            return;
        }
        if progress.durable() >= end {
            let _ = reply.send(());
            return;
        }
        progress.request_durable(end);
        self.askers.push((end, reply));
    }

    /// Reserves space for an iteration that writes up to `bytes`, plus space for [notes](LOG_NOTES_BYTES), which cannot
    /// be refused.
    ///
    /// # Errors
    /// The text of an error reply.
    #[inline]
    pub fn admit(&mut self, bytes: usize) -> Result<(), &'static str> {
        if self.failed.is_some() {
            return Err(MISCONF_FAILED);
        }
        if !self.backlog.is_empty()
            || self.refused_bytes.is_some_and(|least| self.is_known_to_fail(bytes, least))
        {
            return Err(MISCONF_FULL);
        }
        match self.log.reserve_beside(bytes + LOG_NOTES_BYTES, self.leave_free) {
            Ok(()) => Ok(()),
            Err(AppendError::NoSpace { path }) => {
                self.note_full(bytes, &path);
                self.reserve_for_removals();
                if self.log.has_room(bytes + LOG_NOTES_BYTES) { Ok(()) } else { Err(MISCONF_FULL) }
            }
            Err(AppendError::Write { .. } | AppendError::Failed { .. }) => Err(MISCONF_FAILED),
        }
    }

    /// As [`Self::admit`], for the later commands of a transaction. Other clients may have used the space that it found
    /// at its start. A short write is admitted anyway and waits in memory, because a partial transaction would be
    /// worse.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub fn admit_within(&mut self, bytes: usize) -> Result<(), &'static str> {
        let is_short = self.backlog.len() + bytes <= BACKLOG_BYTES_MAX / 2;
        // A failed log acknowledges nothing anyway.
        self.admit(bytes).or_else(|text| if is_short || self.failed.is_some() { Ok(()) } else { Err(text) })
    }

    /// Marks the log as failed, so that this shard acknowledges nothing more.
    pub fn fail(&mut self) {
        self.failed = Some(self.log.dir().to_owned());
        self.askers.clear();
    }

    /// See [`Log::salt`].
    pub fn salt(&self) -> u64 {
        self.log.salt()
    }

    /// How far the log is written and synced.
    pub fn progress(&self) -> &Arc<Progress> {
        self.log.progress()
    }

    fn check(&self) -> Result<(), AppendError> {
        match &self.failed {
            Some(path) => Err(AppendError::Failed { path: path.clone() }),
            None => Ok(()),
        }
    }

    /// Changes when the log is synced.
    pub fn set_policy(&mut self, policy: SyncPolicy) {
        if self.log.progress().policy() != policy {
            self.log.progress().set_policy(policy);
        }
    }

    /// Notes that this process begins as `incarnation`, durably.
    ///
    /// # Errors
    /// One line for the operator.
    pub fn begin(&mut self, incarnation: Incarnation) -> Result<(), String> {
        let mut record = Vec::new();
        append_start(&mut record, incarnation);
        self.log.append(&record).map_err(|error| error.to_string())?;
        self.log.sync().map(|_| ()).map_err(|error| error.to_string())
    }

    /// Writes and syncs the last records and the mark of a clean stop. Returns the end of the log.
    ///
    /// # Errors
    /// The log was not closed cleanly, and the next start finds a torn end. If the log had already failed, nothing is
    /// written, because the records would follow a gap.
    pub fn close(self, records: &[Bytes], incarnation: Incarnation) -> Result<LogPosition, CloseError> {
        self.check()?;
        let Self { log, _syncer: syncer, backlog, .. } = self;
        drop(syncer);
        let mut last = backlog;
        records.iter().for_each(|record| last.extend_from_slice(record));
        append_clean_stop(&mut last, incarnation);
        log.close(&last)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use carousel_protocol::{Epoch, NodeId, Seq, SlotId};
    use carousel_wal::recover::open_log;
    use carousel_wal::storage::memory::{Faults, MemoryStorage};
    use carousel_wal::{LastEnd, LogIdentity, LogOptions, RecordHeader, RecordKind, append_record};

    use super::*;

    const DIR: &str = "/log";
    const IDENTITY: LogIdentity = LogIdentity { node: NodeId([9; 20]), shard: ShardId(0) };
    const OPTIONS: LogOptions = LogOptions { segment_bytes: 8 << 20 };

    fn writer(log: Log<MemoryStorage>) -> LogWriter<MemoryStorage> {
        LogWriter::new(log, &LogReport::default(), SyncPolicy::No, |_| ()).unwrap()
    }

    /// A writer, and the positions that its sync thread reaches.
    fn writer_with_syncs(
        log: Log<MemoryStorage>,
        policy: SyncPolicy,
    ) -> (LogWriter<MemoryStorage>, mpsc::Receiver<LogPosition>) {
        let (told, synced) = mpsc::channel();
        let on_sync = move |position: Result<_, _>| {
            let _ = told.send(position.unwrap());
        };
        (LogWriter::new(log, &LogReport::default(), policy, on_sync).unwrap(), synced)
    }

    /// A writer on a disk with `space_left` bytes free after the first segment.
    fn new_writer(storage: &MemoryStorage, space_left: u64) -> LogWriter<MemoryStorage> {
        let log = Log::create(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS).unwrap();
        set_space(storage, Some(space_left));
        writer(log)
    }

    fn set_space(storage: &MemoryStorage, space_left: Option<u64>) {
        storage.set_faults(Faults { space_left, ..Faults::default() });
    }

    fn record(payload_bytes: usize) -> Bytes {
        let header = RecordHeader {
            kind: RecordKind::Effects,
            slot: SlotId::new(1).unwrap(),
            epoch: Epoch(0),
            seq: Seq(1),
        };
        let mut record = Vec::new();
        append_record(&mut record, &header, &vec![1; payload_bytes]);
        record.into()
    }

    /// Writes as long as that is admitted.
    fn fill(writer: &mut LogWriter<MemoryStorage>, record: &Bytes) {
        fill_leaving(writer, record, 0);
    }

    /// The same, for a writer that leaves `left` bytes to others.
    fn fill_leaving(writer: &mut LogWriter<MemoryStorage>, record: &Bytes, left: usize) {
        while writer.admit(record.len() + left).is_ok() {
            writer.append(std::slice::from_ref(record), 0, false).unwrap();
        }
    }

    #[test]
    fn everysec_waits_for_a_disk_that_takes_longer_than_a_second() {
        let storage = MemoryStorage::new(1);
        let log = Log::create(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS).unwrap();
        let (mut writer, synced) = writer_with_syncs(log, SyncPolicy::EverySecond);
        storage.change_faults(|faults| faults.hold_syncs = true);
        let mut turn = 0;
        assert!(!writer.append(&[record(1)], turn, false).unwrap(), "the disk has its second");
        while !writer.log.progress().is_behind() {
            std::thread::yield_now();
        }
        turn += 1;
        assert!(writer.append(&[record(1)], turn, false).unwrap(), "it has had it");
        storage.change_faults(|faults| faults.hold_syncs = false);
        while writer.take_durable() != Some(turn) {
            synced.recv().unwrap();
        }
        assert!(!writer.append(&[record(1)], turn + 1, false).unwrap(), "it has caught up");
        assert!(writer.log.progress().delayed_syncs() > 0);
    }

    #[test]
    fn the_next_segment_is_made_before_it_is_needed() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, 100 * OPTIONS.segment_bytes);
        writer.append(&[record(OPTIONS.segment_bytes as usize / 2)], 0, false).unwrap();
        let began = std::time::Instant::now();
        while storage.files().len() < 2 {
            assert!(began.elapsed().as_secs() < 30, "nobody makes it");
            std::thread::yield_now();
        }
    }

    #[test]
    fn the_next_checkpoint_is_about_as_long_as_the_data_say() {
        const MB: u64 = 1_000_000;
        let next = |last, log_bytes, full_bytes| next_checkpoint_bytes(last, log_bytes, full_bytes) / MB;
        let last = (300 * MB, 400 * MB);
        assert_eq!(next(last, 0, 400 * MB), 301, "nothing has changed");
        assert_eq!(next(last, 20 * MB, 400 * MB), 321);
        assert_eq!(next(last, 5000 * MB, 400 * MB), 376, "the same keys, written again and again");
        assert_eq!(next(last, 5000 * MB, 800 * MB), 751);
        assert_eq!(next(last, 1, 1000 * MB), 901, "bits far behind the end of a string");
        assert_eq!(next(last, MB, 0), 1, "all was deleted");
        assert_eq!(next((217, 300), 500 * MB, 350 * MB), 351, "there was next to nothing");
        assert_eq!(next((0, 0), 200 * MB, 350 * MB), 351, "there was nothing, or nobody noted it");
    }

    #[test]
    fn a_full_disk_has_room_for_the_notes_of_those_who_were_admitted() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, 0);
        fill(&mut writer, &record(50_000));
        fill(&mut writer, &record(1));
        for _ in 0..10_000 {
            writer.append(&[record(30)], 0, false).unwrap();
        }
        assert_eq!(writer.has_written(writer.next_position()), Ok(true));
    }

    #[test]
    fn a_disk_that_is_full_does_not_end_a_transaction_in_the_middle() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, 0);
        fill(&mut writer, &record(100));
        let record = record(50_000);
        let mut taken = 0;
        while writer.admit_within(record.len()).is_ok() {
            assert!(writer.admit(record.len()).is_err(), "who begins is refused");
            writer.append(std::slice::from_ref(&record), 0, false).unwrap();
            taken += record.len();
        }
        // Up to one segment of it may have fitted on the disk.
        let bytes_max = BACKLOG_BYTES_MAX / 2 + OPTIONS.segment_bytes as usize;
        assert!((BACKLOG_BYTES_MAX / 2 - record.len()..=bytes_max).contains(&taken), "{taken} bytes");
    }

    #[test]
    fn on_a_full_disk_who_frees_memory_goes_on_and_others_do_not() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, 12 << 20);
        writer.set_leave_free(12 << 20);
        let record = record(1000);
        fill_leaving(&mut writer, &record, LOG_REMOVALS_BYTES);
        let mut removals_bytes = 0;
        while writer.admit(record.len()).is_ok() {
            writer.append(std::slice::from_ref(&record), 0, false).unwrap();
            removals_bytes += record.len();
            writer.retry().unwrap();
            assert!(writer.admit(record.len() + LOG_REMOVALS_BYTES).is_err(), "at {removals_bytes}");
        }
        assert!(removals_bytes > 10 << 20, "{removals_bytes} bytes");
    }

    #[test]
    fn a_checkpoint_of_a_full_log_gives_back_the_segment_that_filled_it() {
        let storage = MemoryStorage::new(1);
        let log = Log::create(storage.clone(), Path::new(DIR), IDENTITY, OPTIONS).unwrap();
        set_space(&storage, Some(6 << 20));
        let (mut writer, synced) = writer_with_syncs(log, SyncPolicy::No);
        writer.set_leave_free(6 << 20);
        fill_leaving(&mut writer, &record(1000), LOG_REMOVALS_BYTES);
        writer.end_full_segment();
        writer.begin_checkpoint(None, 0);
        let from = writer.next_position();
        let extent = CheckpointExtent { replay_from: from, ..CheckpointExtent::default() };
        let cut = writer.cut(writer.end_checkpoint(extent), 0, 0);
        assert_eq!(cut.run().unwrap(), 1);
        // The sync thread takes a few bytes of the disk for its mark.
        writer.log.progress().request_sync(from);
        while synced.recv().unwrap() < from {}
        // A checkpoint that fails is tried again and again, and takes nothing more each time.
        let left = storage.room(Path::new(DIR)).unwrap();
        for _ in 0..5 {
            writer.end_full_segment();
            writer.retry().unwrap();
        }
        assert_eq!(storage.room(Path::new(DIR)).unwrap(), left);
        set_space(&storage, Some(2 * OPTIONS.segment_bytes + (6 << 20)));
        writer.retry().unwrap();
        assert!(!writer.is_full());
    }

    #[test]
    fn what_is_left_of_a_disk_is_used_in_shorter_segments() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, 5 << 20);
        fill(&mut writer, &record(1000));
        assert!(writer.kept_bytes() > OPTIONS.segment_bytes, "{} bytes", writer.kept_bytes());
    }

    #[test]
    fn a_full_disk_is_left_alone_between_two_ticks() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, 0);
        fill(&mut writer, &record(100));
        assert!(writer.admit(100).is_err(), "less than was refused: it is tried once");
        let changes = storage.changes();
        for _ in 0..100 {
            assert!(writer.admit(100).is_err());
        }
        assert_eq!(storage.changes(), changes);
        // Writes that cannot be refused also wait for the tick.
        while writer.has_written(LogPosition(0)).is_ok() {
            writer.append(&[record(50_000)], 0, false).unwrap();
        }
        let tried = storage.changes();
        writer.append(&[record(50_000)], 0, false).unwrap();
        assert_eq!(storage.changes(), tried);
        set_space(&storage, None);
        writer.retry().unwrap();
        assert_eq!(writer.has_written(writer.next_position()), Ok(true));
    }

    #[test]
    fn one_write_that_is_too_long_for_the_disk_stops_no_others() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, OPTIONS.segment_bytes + 100);
        assert!(writer.admit(2 * OPTIONS.segment_bytes as usize).is_err());
        let record = record(50_000);
        for _ in 0..OPTIONS.segment_bytes / 50_000 {
            writer.admit(record.len()).unwrap();
            writer.append(std::slice::from_ref(&record), 0, false).unwrap();
        }
    }

    #[test]
    fn a_start_has_room_for_its_notes_whatever_filled_the_disk() {
        let storage = MemoryStorage::new(1);
        let mut first = new_writer(&storage, 0);
        fill(&mut first, &record(50_000));
        // Records from a primary are appended without a reservation.
        while first.has_written(LogPosition(0)).is_ok() {
            first.append(&[record(1000)], 0, false).unwrap();
        }
        drop(first);
        storage.restart_process();
        set_space(&storage, Some(0));
        let (mut log, _) =
            open_log(storage, Path::new(DIR), IDENTITY, OPTIONS, LastEnd::SameBoot, &[], &mut |_, _| Ok(()))
                .unwrap();
        let settled = vec![record(20); 10_000].concat();
        log.append(&settled).unwrap();
        assert_eq!(writer(log).begin(Incarnation(2)), Ok(()));
    }

    #[test]
    fn a_log_is_full_from_the_first_refusal_until_there_is_room_for_what_was_refused() {
        let storage = MemoryStorage::new(1);
        let mut writer = new_writer(&storage, 0);
        fill(&mut writer, &record(100));
        assert!(writer.is_full());
        writer.retry().unwrap();
        assert!(writer.is_full(), "nothing has changed");
        set_space(&storage, None);
        writer.retry().unwrap();
        assert!(!writer.is_full());
        assert_eq!(writer.admit(100), Ok(()));
    }
}
