//! A shard's log: records appended in order, in preallocated segments.
//!
//! An append is one write call and leaves the log either with all of it or as it was. Space is [reserved](Log::reserve)
//! before a command executes, so that a full disk refuses commands instead of losing what they did: segments are
//! allocated in full when they are made, and the next one is made [ahead](crate::spare), at the latest when the present one may
//! not suffice.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::planted::planted_limit;
use carousel_protocol::Incarnation;
use rustix::io::Errno;

use crate::checkpoint::{CheckpointEnd, CheckpointHeader};
use crate::extent::CheckpointExtent;
use crate::journal::{Journal, JournalOptions, JournaledLog, Place};
use crate::record::{LogPosition, count_records, write_end_record};
use crate::segment::{
    FIRST_SEGMENT, LogIdentity, SEGMENT_BYTES, SEGMENT_HEADER_BYTES, SegmentHeader, WRITE_END_BYTES,
    segment_name,
};
use crate::slot_read::LogReader;
use crate::spare::{SpareJob, SpareOrder, allocate, has_plenty};
use crate::storage::{Storage, StorageFile, is_full};
use crate::sync::{Progress, SYNC_INTERVAL, SyncError, SyncPolicy, Syncer, Unsynced};
use crate::synced_mark::SyncedMark;

/// The length of a log that nothing is written to.
const EMPTY_LOG_BYTES: u64 = 4096;

/// Where the disk has little room, a segment may be so many times shorter than usual.
pub(super) const TIMES_SHORTER_MAX: u64 = 8;

/// A first segment is at least this part of a whole one. A server's is then 3.5 MiB, a little more than an idle shard reserves.
const FIRST_TIMES_SHORTER_MAX: u64 = 18;

/// How a log is laid out on disk. The default is what servers use; tests take smaller segments.
#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// The length of a segment.
    pub segment_bytes: u64,
}

impl LogOptions {
    /// Those of a process that keeps a log, or of one that does not: then there are only the beginnings of some, beside
    /// checkpoints.
    pub fn of_process(is_logged: bool) -> Self {
        let logged_bytes = planted_limit("CAROUSEL_PLANTED_SEGMENT_BYTES", SEGMENT_BYTES);
        Self { segment_bytes: if is_logged { logged_bytes } else { EMPTY_LOG_BYTES } }
    }
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES }
    }
}

/// Why the log did not take something. In each case it holds what it held before.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// No room for another segment. Goes away when there is.
    #[error("no space left for the log in {path}: free some, or move the data directory to a larger disk")]
    NoSpace {
        /// The directory of the log.
        path: PathBuf,
    },
    /// Another failure to write or to make a segment. May go away.
    #[error("cannot write to the log in {path}: {error}")]
    Write {
        /// The directory of the log.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// A sync failed, or a failed write could not be undone. Final.
    #[error(
        "the log in {path} failed and takes nothing more: see the server's log, check the disk and restart"
    )]
    Failed {
        /// The directory of the log.
        path: PathBuf,
    },
}

/// One shard's log, open for appending.
#[derive(Debug)]
pub struct Log<S: Storage> {
    storage: S,
    dir: PathBuf,
    identity: LogIdentity,
    options: LogOptions,
    salt: u64,
    current: Segment<S::File>,
    /// The next segment, allocated and empty.
    spare: Option<Segment<S::File>>,
    /// That one, while it is left to another thread. To be [collected](Self::collect_spare) before its file is touched.
    order: Option<SpareOrder<S::File>>,
    /// The number of the last segment that was ordered.
    last_ordered: u64,
    /// Those before the current one that were not cut, in order.
    sealed: VecDeque<SealedSegment>,
    /// How many were written, or read at the start.
    records: u64,
    /// The number of the last checkpoint that was begun.
    checkpoint: u64,
    /// The number of the first segment that a start reads: those before are only kept for others.
    needed_from: u64,
    /// Before this there are records that a start has passed over.
    tails_from: LogPosition,
    unsynced: Arc<Unsynced<S>>,
    journal: Option<Arc<Journal<S>>>,
    is_broken: bool,
}

#[derive(Debug)]
pub(super) struct Segment<F> {
    pub(super) file: Arc<F>,
    pub(super) number: u64,
    pub(super) base: LogPosition,
    /// Where the next byte goes; 0 in a segment that has no header yet.
    pub(super) offset: u64,
    pub(super) capacity: u64,
}

/// A segment that is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SealedSegment {
    pub(super) number: u64,
    pub(super) base: LogPosition,
}

/// Segments that a published checkpoint, and what is kept beside it, have no use for.
#[derive(Clone, Debug)]
pub struct Cut<S: Storage> {
    pub(super) storage: S,
    pub(super) dir: PathBuf,
    /// Ascending.
    pub(super) segments: Vec<u64>,
}

impl<S: Storage> Cut<S> {
    /// Removes them, the oldest first, so that what a crash leaves has no gaps; returns how many. Blocks.
    pub fn run(self) -> io::Result<usize> {
        for number in &self.segments {
            match self.storage.remove_file(&self.dir.join(segment_name(*number))) {
                // Its loss may be the reason for the checkpoint.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        Ok(self.segments.len())
    }
}

/// Syncs a log from another thread than the one that writes it.
#[derive(Clone, Debug)]
pub struct LogSync<S: Storage>(Arc<Unsynced<S>>);

impl<S: Storage> LogSync<S> {
    /// Syncs everything written before the call; returns how far that is. Blocks.
    pub fn sync(&self) -> Result<LogPosition, SyncError> {
        self.0.sync()
    }
}

impl<F> Segment<F> {
    fn end(&self) -> LogPosition {
        LogPosition(self.base.0 + self.offset - SEGMENT_HEADER_BYTES as u64)
    }
}

impl<S: Storage> Log<S> {
    /// Creates an empty log in `dir`, which is created too. Durable when it returns, but for the name of `dir` itself.
    pub fn create(storage: S, dir: &Path, identity: LogIdentity, options: LogOptions) -> io::Result<Self> {
        Self::create_from(storage, dir, identity, options, FIRST_SEGMENT, u64::MAX)
    }

    /// As [`Self::create`], from the segment of that number on. That segment takes at most `share` bytes, if it can be so short.
    pub(super) fn create_from(
        storage: S,
        dir: &Path,
        identity: LogIdentity,
        options: LogOptions,
        number: u64,
        share: u64,
    ) -> io::Result<Self> {
        storage.create_dir(dir)?;
        let mut salt = [0; 8];
        storage.random(&mut salt)?;
        let salt = u64::from_le_bytes(salt);
        let file = storage.create_file(&dir.join(segment_name(number)))?;
        let mut capacity =
            share.clamp(options.segment_bytes / FIRST_TIMES_SHORTER_MAX, options.segment_bytes);
        while let Err(error) = file.preallocate(capacity) {
            capacity /= 2;
            if !is_full(&error) || capacity < options.segment_bytes / TIMES_SHORTER_MAX {
                return Err(error);
            }
            // Some file systems keep what there was of it.
            file.truncate(0)?;
        }
        let header = SegmentHeader { identity, number, base: LogPosition(0), salt };
        crate::storage::write_all_at(&file, &header.encode(), 0)?;
        file.sync_data()?;
        storage.sync_dir(dir)?;
        let segment = Segment {
            file: Arc::new(file),
            number,
            base: LogPosition(0),
            offset: SEGMENT_HEADER_BYTES as u64,
            capacity,
        };
        Ok(Self::from_parts(storage, dir, identity, options, salt, segment, VecDeque::new()))
    }

    /// A log that is read, repaired and synced already.
    pub(super) fn from_parts(
        storage: S,
        dir: &Path,
        identity: LogIdentity,
        options: LogOptions,
        salt: u64,
        current: Segment<S::File>,
        sealed: VecDeque<SealedSegment>,
    ) -> Self {
        let unsynced = Arc::new(Unsynced::new(
            storage.clone(),
            dir.to_owned(),
            current.number,
            current.file.clone(),
            current.end(),
        ));
        let dir = dir.to_owned();
        Self {
            storage,
            dir,
            identity,
            options,
            salt,
            current,
            spare: None,
            order: None,
            last_ordered: 0,
            sealed,
            records: 0,
            checkpoint: 0,
            needed_from: 1,
            tails_from: LogPosition(0),
            unsynced,
            journal: None,
            is_broken: false,
        }
    }

    /// The random number that tells this log from all others.
    pub fn salt(&self) -> u64 {
        self.salt
    }

    /// Whose log it is.
    pub fn identity(&self) -> LogIdentity {
        self.identity
    }

    /// The end of what was written: also the number of bytes of records in the log.
    pub fn position(&self) -> LogPosition {
        self.current.end()
    }

    /// How far it is written and synced, to be shared with other threads.
    pub fn progress(&self) -> &Arc<Progress> {
        &self.unsynced.progress
    }

    /// The journal that it shares with the node's other logs. It must be [submitted](Journal::submit) after an append.
    pub fn journal(&self) -> Option<&Arc<Journal<S>>> {
        self.journal.as_ref()
    }

    /// Gives the logs of all shards, in their order, a new journal.
    pub(crate) fn share_journal(logs: &mut [&mut Self], options: JournalOptions<S>) {
        let known =
            logs.iter().map(|log| JournaledLog { salt: log.salt(), progress: log.progress().clone() });
        let journal = Arc::new(Journal::new(options, known.collect()));
        for log in logs {
            log.journal = Some(journal.clone());
        }
    }

    /// Starts the thread that syncs this log from now on: see [`Syncer`]. At most one per log.
    ///
    /// `on_sync` is called on that thread with each position reached, and once, as the last call, with an error.
    pub fn start_syncer(
        &self,
        policy: SyncPolicy,
        on_sync: impl Fn(Result<LogPosition, SyncError>) + Send + 'static,
    ) -> io::Result<Syncer> {
        self.start_syncer_every(SYNC_INTERVAL, policy, on_sync)
    }

    pub(super) fn start_syncer_every(
        &self,
        interval: Duration,
        policy: SyncPolicy,
        on_sync: impl Fn(Result<LogPosition, SyncError>) + Send + 'static,
    ) -> io::Result<Syncer> {
        let name = format!("sync-{}", self.identity.shard);
        let mark = SyncedMark::create(&self.storage, &self.dir, self.salt, self.progress().synced());
        Syncer::start(self.unsynced.clone(), name, policy, interval, move |synced| {
            if let (Ok(mark), Ok(position)) = (&mark, &synced) {
                mark.set(*position);
            }
            on_sync(synced);
        })
    }

    /// Syncs everything written so far, on this thread. For starts and stops; a serving shard has a [`Syncer`].
    pub fn sync(&self) -> Result<LogPosition, SyncError> {
        self.unsynced.sync()
    }

    /// Makes sure that the next append finds room if it is of at most `bytes` bytes. To be called before the commands
    /// execute whose records it will hold. One comparison, but for once per segment.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), AppendError> {
        self.reserve_beside(bytes, 0)
    }

    /// As [`Self::reserve`], for what can be refused: so many bytes of the disk are for the next checkpoint, which is what shortens the
    /// log. It takes no further segment of them.
    #[inline]
    pub fn reserve_beside(&mut self, bytes: usize, leave_free: u64) -> Result<(), AppendError> {
        self.check()?;
        if self.has_room(bytes) {
            return Ok(());
        }
        self.prepare_spare((bytes + WRITE_END_BYTES) as u64, leave_free)
    }

    /// Takes a next segment that has room for `bytes` bytes and no more, for what is not to be refused where others are.
    pub fn reserve_only(&mut self, bytes: usize) -> Result<(), AppendError> {
        self.check()?;
        self.collect_spare();
        if self.has_room(bytes) {
            return Ok(());
        }
        self.make_spare((SEGMENT_HEADER_BYTES + bytes + WRITE_END_BYTES) as u64, 0)
    }

    /// Whether an append of at most `bytes` bytes takes nothing more of the disk than the log has already.
    pub fn has_room(&self, bytes: usize) -> bool {
        let needed = (bytes + WRITE_END_BYTES) as u64;
        self.current.offset + needed <= self.current.capacity
            || self.spare.as_ref().is_some_and(|spare| spare.capacity >= SEGMENT_HEADER_BYTES as u64 + needed)
    }

    /// Bytes that have been written to the present segment.
    pub fn segment_bytes(&self) -> u64 {
        self.current.offset
    }

    /// Bytes that can be appended without another segment.
    pub fn room_bytes(&self) -> usize {
        (self.current.capacity - self.current.offset).saturating_sub(WRITE_END_BYTES as u64) as usize
    }

    /// Appends `records`, which must be whole records, with one write call; returns the new end of the log.
    ///
    /// After an error the log holds what it held before: nothing of `records` will be found in it.
    pub fn append(&mut self, records: &[u8]) -> Result<LogPosition, AppendError> {
        self.append_parts(&[records])
    }

    /// As [`Self::append`], for records in several buffers. Each has whole records.
    pub fn append_parts(&mut self, parts: &[impl AsRef<[u8]>]) -> Result<LogPosition, AppendError> {
        self.check()?;
        let write_end = write_end_record(self.salt, self.unsynced.progress.synced().0);
        let mut needed = write_end.len() as u64;
        let mut count = 0;
        for part in parts {
            needed += part.as_ref().len() as u64;
            count += count_records(part.as_ref());
        }
        if self.current.offset + needed <= self.current.capacity {
            let file = self.current.file.clone();
            let offset = self.current.offset;
            if let [only] = parts {
                self.write(&file, offset, &mut [IoSlice::new(only.as_ref()), IoSlice::new(&write_end)])?;
            } else {
                self.write(&file, offset, &mut slices_of(&[], parts, &write_end))?;
            }
            self.records += count;
            self.current.offset += needed;
            self.unsynced.wrote(offset..self.current.offset, self.current.end());
            if self.progress().policy() == SyncPolicy::Always {
                self.make_durable(offset, parts.iter().map(AsRef::as_ref).chain([&write_end[..]]));
            }
            return Ok(self.current.end());
        }
        self.prepare_spare(needed, 0)?;
        let mut next = self.spare.take().expect("just prepared");
        let header = SegmentHeader {
            identity: self.identity,
            number: next.number,
            base: self.current.end(),
            salt: self.salt,
        };
        let header = header.encode();
        if let Err(error) = self.write(&next.file, 0, &mut slices_of(&header, parts, &write_end)) {
            self.spare = Some(next);
            return Err(error);
        }
        self.sealed.push_back(SealedSegment { number: self.current.number, base: self.current.base });
        self.records += count;
        next.base = self.current.end();
        next.offset = SEGMENT_HEADER_BYTES as u64 + needed;
        self.current = next;
        // This write skips the journal. The sync that follows also covers the segment's name.
        self.unsynced.begin_file(self.current.number, self.current.file.clone(), self.current.end());
        Ok(self.current.end())
    }

    /// Gives the journal a copy of the last write, which began at `offset`, or else has the log synced.
    #[inline(never)]
    fn make_durable<'a>(&self, offset: u64, parts: impl Iterator<Item = &'a [u8]>) {
        let place = Place { shard: self.identity.shard, segment: self.current.number, offset };
        let end = self.current.end();
        let start = LogPosition(end.0 - (self.current.offset - offset));
        if !self.journal.as_ref().is_some_and(|journal| journal.add(place, start..end, parts)) {
            self.progress().request_sync(end);
        }
    }

    /// Goes on in the next segment, of so many bytes if there is none yet, so that a checkpoint which begins now has no use for the
    /// present one.
    pub fn end_segment(&mut self, bytes: usize) -> Result<(), AppendError> {
        self.collect_spare();
        if self.spare.is_none() {
            // (It begins with an empty write.)
            self.make_spare((SEGMENT_HEADER_BYTES + bytes + 2 * WRITE_END_BYTES) as u64, 0)?;
        }
        let capacity = std::mem::replace(&mut self.current.capacity, self.current.offset);
        let appended = self.append(&[]);
        if appended.is_err() {
            self.current.capacity = capacity;
        }
        appended.map(drop)
    }

    /// The last checkpoint that there is, where the next has the next number, and the first segment that a start reads.
    pub(super) fn set_checkpoint(&mut self, number: u64, needed_from: u64) {
        self.checkpoint = number;
        self.needed_from = needed_from;
    }

    /// Whether it has a segment that no start needs.
    fn has_unneeded(&self) -> bool {
        self.sealed.front().is_some_and(|oldest| oldest.number < self.needed_from)
    }

    /// Gives up the oldest segment, if no start needs it. Its file is there until the cut is run.
    pub fn give_up_oldest(&mut self) -> Option<Cut<S>> {
        let oldest = self.has_unneeded().then(|| self.sealed.pop_front())??;
        Some(Cut { storage: self.storage.clone(), dir: self.dir.clone(), segments: vec![oldest.number] })
    }

    /// So many records were read in it.
    pub(super) fn set_records(&mut self, records: u64) {
        self.records = records;
    }

    /// Records in it, from where the checkpoint said that this process began with.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Before this there are records that do not count: no slot's tail goes back so far.
    pub(super) fn set_tails_from(&mut self, position: LogPosition) {
        self.tails_from = position;
    }

    /// The end of a checkpoint with that extent.
    pub fn end_checkpoint(&self, extent: CheckpointExtent) -> CheckpointEnd {
        CheckpointEnd { extent, segment: self.segment_of(extent.replay_from), tails_from: self.tails_from }
    }

    /// The next segment, to be made on another thread: once, when less than half of a segment is left.
    pub fn spare_job(&mut self) -> Option<SpareJob<S>> {
        let number = self.current.number + 1;
        let bytes = self.grown_bytes();
        if self.room_bytes() as u64 >= self.current.capacity.min(self.options.segment_bytes) / 2
            || self.last_ordered == number
            || self.spare.is_some()
        {
            return None;
        }
        let (job, order) = SpareJob::new(self.storage.clone(), self.dir.clone(), number, bytes);
        self.order = Some(order);
        self.last_ordered = number;
        Some(job)
    }

    /// Removes a segment that was made ahead, and in which nothing is reserved yet, if the disk has little room beyond `leave_free` bytes
    /// by now.
    pub fn give_back_spare(&mut self, leave_free: u64) {
        let bytes = self.grown_bytes();
        // Half of what it takes to make one, or making it could be the reason to remove it.
        let is_short = || !has_plenty(&self.storage, &self.dir, bytes / 2, leave_free);
        if self.order.take_if(|_| is_short()).and_then(SpareOrder::collect).is_some() {
            // If this fails, it is replaced when it is needed.
            let _ = self.storage.remove_file(&self.dir.join(segment_name(self.current.number + 1)));
        }
    }

    /// To sync it from another thread.
    pub fn syncer(&self) -> LogSync<S> {
        LogSync(self.unsynced.clone())
    }

    /// To read what it has now on another thread.
    pub fn reader(&self) -> LogReader {
        let starts = self
            .sealed
            .iter()
            .map(|segment| (segment.number, segment.base))
            .chain([(self.current.number, self.current.base)]);
        let ends = starts.clone().skip(1).map(|(_, base)| base).chain([self.position()]);
        LogReader {
            dir: self.dir.clone(),
            segments: starts.zip(ends).map(|((number, base), end)| (number, base..end)).collect(),
        }
    }

    /// Its directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The files that it is made of.
    pub fn storage(&self) -> &S {
        &self.storage
    }

    /// The header of its next checkpoint. `started` is the incarnation of the last `Start` in the log.
    pub fn begin_checkpoint(&mut self, started: Option<Incarnation>) -> CheckpointHeader {
        self.checkpoint += 1;
        CheckpointHeader { identity: self.identity, number: self.checkpoint, salt: self.salt, started }
    }

    /// The number of the segment that has the byte at `position`, or will have it.
    fn segment_of(&self, position: LogPosition) -> u64 {
        let sealed = self.sealed.iter().rev().find(|segment| segment.base <= position);
        let is_current = position >= self.current.base;
        sealed.filter(|_| !is_current).map_or(self.current.number, |segment| segment.number)
    }

    /// Bytes of records from the oldest that was not cut on.
    pub fn kept_bytes(&self) -> u64 {
        let oldest = self.sealed.front().map_or(self.current.base, |segment| segment.base);
        self.position().0 - oldest.0
    }

    /// Gives up the segments before the one from which a published checkpoint goes on, but for the last `retention` bytes
    /// of the log. Their files are there until the cut is run.
    pub fn cut(&mut self, checkpoint: CheckpointEnd, retention: u64) -> Cut<S> {
        self.needed_from = checkpoint.segment;
        let keep_from = LogPosition(self.position().0.saturating_sub(retention));
        let mut files = Vec::new();
        while let Some(oldest) = self.sealed.front() {
            let end = self.sealed.get(1).map_or(self.current.base, |next| next.base);
            // (The one that is named may end exactly where the checkpoint goes on.)
            if end > keep_from || oldest.number >= checkpoint.segment {
                break;
            }
            files.push(oldest.number);
            self.sealed.pop_front();
        }
        Cut { storage: self.storage.clone(), dir: self.dir.clone(), segments: files }
    }

    /// Appends `records`, typically the mark of a clean stop, and returns once the whole log is durable and says so
    /// itself, so that the next start can tell any damage to it from a torn end. Returns where it ends.
    pub fn close(mut self, records: &[u8]) -> Result<LogPosition, CloseError> {
        self.append(records)?;
        self.sync()?;
        self.append(&[])?;
        self.sync()?;
        self.collect_spare();
        if let Some(spare) = self.spare.take() {
            // Worth 64 MiB to whoever looks at a stopped node's disk, but no reason to fail.
            let _ = self.storage.remove_file(&self.dir.join(segment_name(spare.number)));
        }
        Ok(self.position())
    }

    fn check(&self) -> Result<(), AppendError> {
        if self.is_broken || self.unsynced.progress.has_failed() {
            return Err(AppendError::Failed { path: self.dir.clone() });
        }
        Ok(())
    }

    /// The length of the next segment. Segments double, so a log takes disk space as it gets records.
    fn grown_bytes(&self) -> u64 {
        (2 * self.current.capacity)
            .clamp(self.options.segment_bytes / TIMES_SHORTER_MAX, self.options.segment_bytes)
    }

    /// What a segment takes of the disk that is made for a write of `bytes` bytes.
    pub fn next_segment_bytes(&self, bytes: usize) -> u64 {
        self.grown_bytes().max((SEGMENT_HEADER_BYTES + bytes + WRITE_END_BYTES) as u64)
    }

    /// Makes a next segment with room for `needed` bytes, unless there is one. Where the disk has none for a whole one, it is shorter.
    fn prepare_spare(&mut self, needed: u64, leave_free: u64) -> Result<(), AppendError> {
        self.collect_spare();
        let least = SEGMENT_HEADER_BYTES as u64 + needed;
        if self.spare.as_ref().is_some_and(|spare| spare.capacity >= least) {
            return Ok(());
        }
        let mut wanted = self.grown_bytes().max(least);
        loop {
            let made = self.make_spare(wanted, leave_free);
            wanted /= 2;
            let is_enough = wanted >= least && wanted >= self.options.segment_bytes / TIMES_SHORTER_MAX;
            if !matches!(made, Err(AppendError::NoSpace { .. })) || !is_enough {
                return made;
            }
        }
    }

    /// Makes a next segment of that length, or makes the one that there is as long.
    fn make_spare(&mut self, wanted: u64, leave_free: u64) -> Result<(), AppendError> {
        if let Some(spare) = &mut self.spare {
            // In place, so that what it was reserved for has its room also if this fails.
            let file = spare.file.clone();
            let capacity = spare.capacity;
            let more = wanted.saturating_sub(capacity);
            if let Err(error) = self.with_room(more, leave_free, || file.preallocate(wanted)) {
                // Some file systems keep what there was of it.
                let _ = file.truncate(capacity);
                return Err(self.explain(error));
            }
            self.spare.iter_mut().for_each(|spare| spare.capacity = wanted);
            return Ok(());
        }
        debug_assert!(self.order.is_none(), "nobody else makes this file");
        let storage = self.storage.clone();
        let dir = self.dir.clone();
        let number = self.current.number + 1;
        let made = self.with_room(wanted, leave_free, || allocate(&storage, &dir, number, wanted));
        let file = made.map_err(|error| self.explain(error))?;
        self.set_spare(file, wanted);
        Ok(())
    }

    /// Takes over the next segment if another thread has made it; if not, that thread will not any more.
    fn collect_spare(&mut self) {
        if let Some(file) = self.order.take().and_then(SpareOrder::collect) {
            self.set_spare(file, self.grown_bytes());
        }
    }

    fn set_spare(&mut self, file: S::File, capacity: u64) {
        let number = self.current.number + 1;
        let base = LogPosition::default();
        self.spare = Some(Segment { file: Arc::new(file), number, base, offset: 0, capacity });
    }

    /// Does what takes so many bytes of the disk. Where there are none, segments are given up that no start needs, the oldest first:
    /// that writes go on is worth more than what is kept beside the checkpoint.
    fn with_room<T>(
        &mut self,
        bytes: u64,
        leave_free: u64,
        take: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let taken = if self.leaves_enough(bytes, leave_free) {
                take()
            } else {
                Err(io::ErrorKind::StorageFull.into())
            };
            match taken {
                Err(error) if is_full(&error) => match self.give_up_oldest() {
                    Some(cut) => cut.run()?,
                    None => return Err(error),
                },
                done => return done,
            };
        }
    }

    /// Whether there is room for the next checkpoint when these bytes are taken, and hold as much that is new to it.
    fn leaves_enough(&self, bytes: u64, leave_free: u64) -> bool {
        leave_free == 0
            || self.storage.has_room(&self.dir, bytes.saturating_mul(2).saturating_add(leave_free))
    }

    /// Writes all parts at `offset`, or leaves zeros there.
    fn write(&mut self, file: &S::File, offset: u64, parts: &mut [IoSlice<'_>]) -> Result<(), AppendError> {
        let mut rest = parts;
        let mut written = 0;
        // A regular file takes all at once, unless that is more than 2 GiB or 1,024 parts, or the disk runs full.
        while rest.iter().any(|part| !part.is_empty()) {
            let error = match file.write_at(rest, offset + written) {
                Ok(0) => io::ErrorKind::WriteZero.into(),
                Ok(count) => {
                    written += count as u64;
                    IoSlice::advance_slices(&mut rest, count);
                    continue;
                }
                Err(error) => error,
            };
            let error = self.explain(error);
            // For want of space nothing beyond `written` was written, and writing zeros there may be impossible too.
            // After another error nobody knows.
            let unknown = match &error {
                AppendError::NoSpace { .. } => 0,
                _ => rest.iter().map(|part| part.len() as u64).sum(),
            };
            if let Err(undo_error) = file.zero(offset, written + unknown) {
                tracing::error!(%error, %undo_error, "cannot undo a failed write to the log");
                self.is_broken = true;
            }
            return Err(error);
        }
        Ok(())
    }

    fn explain(&self, error: io::Error) -> AppendError {
        let path = self.dir.clone();
        if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) {
            // No descriptor for the next segment: nothing was written, and descriptors come back like room does.
            tracing::error!(%error, path = %path.display(), "cannot open the next segment of the log");
            return AppendError::NoSpace { path };
        }
        if is_full(&error) || error.kind() == io::ErrorKind::WriteZero {
            return AppendError::NoSpace { path };
        }
        AppendError::Write { path, error }
    }
}

fn slices_of<'a>(header: &'a [u8], parts: &'a [impl AsRef<[u8]>], write_end: &'a [u8]) -> Vec<IoSlice<'a>> {
    let mut slices = Vec::with_capacity(parts.len() + 2);
    slices.push(IoSlice::new(header));
    slices.extend(parts.iter().map(|part| IoSlice::new(part.as_ref())));
    slices.push(IoSlice::new(write_end));
    slices
}

/// Why a log could not be closed cleanly.
#[derive(Debug, thiserror::Error)]
pub enum CloseError {
    /// The last records were not taken.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// Or not made durable.
    #[error(transparent)]
    Sync(#[from] SyncError),
}
