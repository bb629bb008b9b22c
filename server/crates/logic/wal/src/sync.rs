//! Making a log durable, on a thread of its own, so that no shard ever waits for a disk.
//!
//! The shard publishes how far it has written; the thread syncs when the policy says so and tells how far that
//! reached. A failed sync is final: the kernel may have dropped what it could not write and report success the next
//! time, so the log takes nothing more and nothing further is ever reported as synced.
//!
//! Between syncs the thread hands the log to the disk piece by piece, as PostgreSQL's `wal_writer_flush_after` and RocksDB's
//! `wal_bytes_per_sync` have it done. A sync of all that half a second has written would keep a shard from its core for milliseconds.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use crate::background;
use crate::background::Share;
use crate::durable_prefix::DurablePrefix;
use crate::record::LogPosition;
use crate::storage::{Storage, StorageFile};

/// When a log is synced, as in the `appendfsync` setting. Whatever the policy, a position that was
/// [requested](Progress::request_sync) is synced at once, and a segment is when the next one begins.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPolicy {
    /// Each write is made durable at once: by the [journal](crate::Journal), or else by a sync that the log requests.
    Always = 0,
    /// Often enough that never more than the last second is missing.
    EverySecond = 1,
    /// When the kernel sees fit.
    No = 2,
}

/// How old under `everysec` the oldest may be of what is acknowledged and not synced: then acknowledgements wait for the disk.
/// A little less than a second, as shards look ten times in that time how the others' logs do.
const UNSYNCED_MAX: Duration = Duration::from_millis(900);

/// The time from the beginning of a sync to that of the next. Under `everysec`, as much is left for that one to end.
pub(super) const SYNC_INTERVAL: Duration = Duration::from_millis(500);

/// The pause before a sync is repeated that found no free file descriptor.
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(20);

/// So much of a segment is handed to the disk at once: that takes a tenth of a millisecond or two. A multiple of any page, so that
/// the one which is being appended to is left alone.
pub(super) const PIECE_BYTES: u64 = 512 << 10;

/// An fdatasync failed. The log takes no more writes; what it holds beyond the last synced position may be lost.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot make {path} durable: {error}; this is final until the process is restarted")]
pub struct SyncError {
    /// The directory of the log.
    pub path: PathBuf,
    /// What the system said.
    pub error: Arc<io::Error>,
}

/// Gets the duration of each sync of a log or of the journal, on the thread that has made it.
#[derive(Clone)]
pub struct SyncTimer(Arc<dyn Fn(Duration) + Send + Sync>);

impl SyncTimer {
    /// A timer that calls `record`.
    pub fn new(record: impl Fn(Duration) + Send + Sync + 'static) -> Self {
        Self(Arc::new(record))
    }

    pub(crate) fn record(&self, took: Duration) {
        self.0(took);
    }
}

/// Whom a log's syncs and the journal call.
#[derive(Default)]
struct Hooks {
    timer: OnceLock<SyncTimer>,
    on_journaled: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl std::fmt::Debug for Hooks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hooks").finish_non_exhaustive()
    }
}

/// How far a log is written, durable and synced, without its files: what the shard, the threads and others share.
#[derive(Debug)]
pub struct Progress {
    written: AtomicU64,
    synced: AtomicU64,
    /// The end of `prefix`, for readers without its mutex.
    durable: AtomicU64,
    prefix: Mutex<DurablePrefix>,
    requested: AtomicU64,
    failed: AtomicBool,
    policy: AtomicU8,
    /// Since when something is written that is not synced, or [`NOTHING`], and when the last good sync began, in ms on `clock`.
    unsynced_since_ms: AtomicU64,
    synced_at_ms: AtomicU64,
    /// When the running sync began, or [`NOTHING`].
    syncing_since_ms: AtomicU64,
    delayed_syncs: AtomicU64,
    clock: Instant,
    stop: AtomicBool,
    /// The thread waits without a time limit and wants to hear of a write.
    idle: AtomicBool,
    thread: OnceLock<Thread>,
    hooks: Hooks,
}

const NOTHING: u64 = u64::MAX;

impl Progress {
    fn new(position: LogPosition) -> Self {
        Self {
            written: AtomicU64::new(position.0),
            synced: AtomicU64::new(position.0),
            durable: AtomicU64::new(position.0),
            prefix: Mutex::new(DurablePrefix::up_to(position)),
            requested: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            policy: AtomicU8::new(SyncPolicy::EverySecond as u8),
            unsynced_since_ms: AtomicU64::new(NOTHING),
            synced_at_ms: AtomicU64::new(0),
            syncing_since_ms: AtomicU64::new(NOTHING),
            delayed_syncs: AtomicU64::new(0),
            clock: Instant::now(),
            stop: AtomicBool::new(false),
            idle: AtomicBool::new(false),
            thread: OnceLock::new(),
            hooks: Hooks::default(),
        }
    }

    /// That of a log at which the disk has been for too long.
    #[doc(hidden)]
    pub fn late() -> Self {
        let progress = Self::new(LogPosition(0));
        progress.wrote(LogPosition(1));
        Self { clock: Instant::now() - 2 * UNSYNCED_MAX, ..progress }
    }

    /// The end of what was written.
    #[inline]
    pub fn written(&self) -> LogPosition {
        LogPosition(self.written.load(Ordering::SeqCst))
    }

    /// The end of what survives a power loss, in the log's files or in the journal. Acknowledgements go by this.
    #[inline]
    pub fn durable(&self) -> LogPosition {
        LogPosition(self.durable.load(Ordering::SeqCst))
    }

    /// The end of what the node may have acknowledged under the present policy.
    pub fn acknowledgeable(&self) -> LogPosition {
        if self.policy() == SyncPolicy::Always { self.durable() } else { self.written() }
    }

    fn advance_durable(&self, add: impl FnOnce(&mut DurablePrefix) -> LogPosition) {
        let mut prefix = self.prefix.lock().expect("nothing panics while it holds the prefix");
        self.durable.store(add(&mut prefix).0, Ordering::SeqCst);
    }

    /// The journal has this range on stable storage.
    pub(crate) fn add_journaled(&self, range: Range<LogPosition>) {
        self.advance_durable(|prefix| prefix.add_journaled(range));
    }

    /// Sets what the journal calls when the durable position may have advanced without its owner's knowledge. The first call counts.
    pub fn on_journaled(&self, call: impl Fn() + Send + Sync + 'static) {
        self.hooks.on_journaled.get_or_init(|| Box::new(call));
    }

    pub(crate) fn announce_journaled(&self) {
        if let Some(call) = self.hooks.on_journaled.get() {
            call();
        }
    }

    pub(crate) fn set_timer(&self, timer: &SyncTimer) {
        self.hooks.timer.get_or_init(|| timer.clone());
    }

    /// Stops the log for good, as a failed sync does.
    pub(crate) fn fail(&self) {
        self.failed.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// The end of what the log's own files have on stable storage.
    pub fn synced(&self) -> LogPosition {
        LogPosition(self.synced.load(Ordering::SeqCst))
    }

    /// For how long the running sync has waited for the disk.
    pub fn syncing_for(&self) -> Duration {
        Duration::from_millis(self.now_ms().saturating_sub(self.syncing_since_ms.load(Ordering::Relaxed)))
    }

    /// How many syncs under `everysec` have ended only after the log [was behind](Self::is_behind).
    pub fn delayed_syncs(&self) -> u64 {
        self.delayed_syncs.load(Ordering::Relaxed)
    }

    /// Whether a sync has failed.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// The policy in force.
    #[inline]
    pub fn policy(&self) -> SyncPolicy {
        match self.policy.load(Ordering::SeqCst) {
            0 => SyncPolicy::Always,
            1 => SyncPolicy::EverySecond,
            _ => SyncPolicy::No,
        }
    }

    /// Whether `everysec` could not keep its promise if more was acknowledged before it is synced, by this shard or by one that takes
    /// part in the same transactions: what is not synced goes back a second.
    #[inline]
    pub fn is_behind(&self) -> bool {
        let since_ms = self.unsynced_since_ms.load(Ordering::Relaxed);
        since_ms != NOTHING
            && self.policy() == SyncPolicy::EverySecond
            && self.clock.elapsed() >= Duration::from_millis(since_ms) + UNSYNCED_MAX
    }

    /// Something was written that is not synced.
    fn note_unsynced(&self) {
        if self.unsynced_since_ms.load(Ordering::SeqCst) == NOTHING {
            let now_ms = self.now_ms();
            let _ =
                self.unsynced_since_ms.compare_exchange(NOTHING, now_ms, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// Whether something is written that is not synced; the syncing thread asks after each sync.
    fn has_unsynced(&self) -> bool {
        // What the last sync did not cover was written after it had begun.
        self.unsynced_since_ms.fetch_max(self.synced_at_ms.load(Ordering::SeqCst), Ordering::SeqCst);
        let is_any = || self.written() > self.synced();
        if !is_any() {
            self.unsynced_since_ms.store(NOTHING, Ordering::SeqCst);
        }
        // Who writes just now sees that there was nothing, or is seen here.
        let is_any = is_any();
        if is_any {
            self.note_unsynced();
        }
        is_any
    }

    fn now_ms(&self) -> u64 {
        self.clock.elapsed().as_millis() as u64
    }

    /// Changes the policy, between two writes.
    pub fn set_policy(&self, policy: SyncPolicy) {
        self.policy.store(policy as u8, Ordering::SeqCst);
        if policy == SyncPolicy::Always {
            // No later write is durable before the earlier ones, which the journal lacks.
            self.request_sync(self.written());
        }
        self.wake();
    }

    /// Makes what is written up to `position` durable at once, whatever the policy.
    pub fn request_durable(&self, position: LogPosition) {
        // Under that policy, each write has done so itself.
        if self.policy() != SyncPolicy::Always {
            self.request_sync(position);
        }
    }

    /// Asks for a sync up to `position` at once.
    pub fn request_sync(&self, position: LogPosition) {
        self.requested.fetch_max(position.0, Ordering::SeqCst);
        self.wake();
    }

    /// Tells how far the log is written now: one store, and a wake-up only of a thread that waits for it.
    pub(super) fn wrote(&self, end: LogPosition) {
        self.written.store(end.0, Ordering::SeqCst);
        self.note_unsynced();
        if self.policy() != SyncPolicy::No && self.idle.load(Ordering::SeqCst) {
            self.wake();
        }
    }

    fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}

/// The files of a log that a sync has to cover.
#[derive(Debug)]
pub(super) struct Unsynced<S: Storage> {
    storage: S,
    dir: PathBuf,
    /// In the order of the log; the last is being written.
    files: Mutex<Vec<Dirty<S::File>>>,
    /// Held during a sync. The system tells of a failure once: of two syncs at a time, of what the same write left, one
    /// would succeed.
    syncing: Mutex<()>,
    pub(super) progress: Arc<Progress>,
}

#[derive(Debug)]
struct Dirty<F> {
    file: Arc<F>,
    number: u64,
    /// Its name in the directory was not synced yet.
    is_new: bool,
    /// Its pieces, by number, that are full and have not been handed to the disk.
    pieces: Range<u64>,
}

impl<S: Storage> Unsynced<S> {
    /// For a log all of which is synced up to `position`, and which goes on in `file`.
    pub(super) fn new(
        storage: S,
        dir: PathBuf,
        number: u64,
        file: Arc<S::File>,
        position: LogPosition,
    ) -> Self {
        let files = Mutex::new(vec![Dirty { file, number, is_new: false, pieces: 0..0 }]);
        Self { storage, dir, files, syncing: Mutex::default(), progress: Arc::new(Progress::new(position)) }
    }

    /// The log goes on in a new file, written up to `end`. Finished files are synced whatever the policy, so that
    /// the list stays short.
    pub(super) fn begin_file(&self, number: u64, file: Arc<S::File>, end: LogPosition) {
        // The list first: a sync that sees the position must see the file.
        self.files().push(Dirty { file, number, is_new: true, pieces: 0..0 });
        self.progress.wrote(end);
        self.progress.request_sync(end);
    }

    /// These bytes of the last file were written, and the log up to `end`.
    #[inline]
    pub(super) fn wrote(&self, bytes: Range<u64>, end: LogPosition) {
        self.progress.wrote(end);
        let full = bytes.end / PIECE_BYTES;
        if full > bytes.start / PIECE_BYTES {
            self.files().last_mut().expect("the file being written").pieces.end = full;
            self.progress.wake();
        }
    }

    /// Hands the next full piece to the disk; false if there is none.
    fn write_back(&self) -> bool {
        let next = self.files().last_mut().and_then(|last| Some((last.pieces.next()?, last.file.clone())));
        next.map(|(piece, file)| file.write_back(piece * PIECE_BYTES, PIECE_BYTES)).is_some()
    }

    fn files(&self) -> MutexGuard<'_, Vec<Dirty<S::File>>> {
        self.files.lock().expect("nothing panics while it holds the list of files")
    }

    /// Syncs all that was written before the call, on any thread; returns how far that is. The [`Syncer`] tells of it as of
    /// its own.
    pub(super) fn sync(&self) -> Result<LogPosition, SyncError> {
        let synced = {
            let _syncing = self.syncing.lock().expect("nothing panics during a sync");
            self.progress.syncing_since_ms.store(self.progress.now_ms(), Ordering::Relaxed);
            let synced = self.sync_alone();
            self.progress.syncing_since_ms.store(NOTHING, Ordering::Relaxed);
            synced
        };
        self.progress.wake();
        synced
    }

    fn sync_alone(&self) -> Result<LogPosition, SyncError> {
        let fail = |error| SyncError { path: self.dir.clone(), error: Arc::new(error) };
        if self.progress.has_failed() {
            return Err(fail(io::Error::other("an earlier sync failed")));
        }
        let began = Instant::now();
        let began_ms = self.progress.now_ms();
        let target = self.progress.written();
        let covered: Vec<_> = self.files().iter().map(|d| (d.file.clone(), d.number, d.is_new)).collect();
        let synced = covered.iter().try_for_each(|(file, _, _)| file.sync_data()).and_then(|()| {
            if covered.iter().any(|(_, _, is_new)| *is_new) {
                self.storage.sync_dir(&self.dir)?;
            }
            Ok(())
        });
        if let Err(error) = synced {
            // If the directory could not even be opened, nothing was dropped, and the sync can be repeated.
            let is_out_of_descriptors =
                matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE));
            self.progress.failed.store(!is_out_of_descriptors, Ordering::SeqCst);
            return Err(fail(error));
        }
        let last = covered.last().expect("the file being written").1;
        let mut files = self.files();
        files.retain(|dirty| dirty.number >= last);
        files.iter_mut().filter(|dirty| dirty.number == last).for_each(|dirty| dirty.is_new = false);
        drop(files);
        self.progress.delayed_syncs.fetch_add(self.progress.is_behind().into(), Ordering::Relaxed);
        self.progress.synced_at_ms.store(began_ms, Ordering::SeqCst);
        self.progress.advance_durable(|prefix| prefix.add_synced(target));
        self.progress.synced.fetch_max(target.0, Ordering::SeqCst);
        if let Some(timer) = self.progress.hooks.timer.get() {
            timer.record(began.elapsed());
        }
        Ok(target)
    }
}

/// The thread that syncs one log. Stops when dropped, without a last sync.
#[derive(Debug)]
pub struct Syncer {
    progress: Arc<Progress>,
    thread: Option<JoinHandle<()>>,
}

impl Syncer {
    /// Starts the thread. `on_sync` is called on it with each position reached, and once, as the last call,
    /// with an error. `interval` is from one sync to the next, [`SYNC_INTERVAL`] but for tests.
    pub(super) fn start<S: Storage>(
        unsynced: Arc<Unsynced<S>>,
        name: String,
        policy: SyncPolicy,
        interval: Duration,
        on_sync: impl Fn(Result<LogPosition, SyncError>) + Send + 'static,
    ) -> io::Result<Self> {
        let progress = unsynced.progress.clone();
        progress.set_policy(policy);
        let told = progress.synced();
        let thread = background::spawn(name, Share::Equal, move || run(&unsynced, interval, told, &on_sync))?;
        progress.thread.set(thread.thread().clone()).expect("one thread per log");
        progress.wake();
        Ok(Self { progress, thread: Some(thread) })
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.progress.stop.store(true, Ordering::SeqCst);
        self.progress.wake();
        let panicked = self.thread.take().is_some_and(|thread| thread.join().is_err());
        if panicked {
            tracing::error!("the sync thread of a log panicked");
        }
    }
}

fn run<S: Storage>(
    unsynced: &Unsynced<S>,
    interval: Duration,
    mut told: LogPosition,
    on_sync: &dyn Fn(Result<LogPosition, SyncError>),
) {
    let progress = &*unsynced.progress;
    let mut last_sync: Option<Instant> = None;
    while !progress.stop.load(Ordering::SeqCst) {
        // Set before looking, so that a write either is seen below or sees it and wakes us.
        progress.idle.store(true, Ordering::SeqCst);
        let is_dirty = progress.has_unsynced();
        let synced = progress.synced();
        if synced > told {
            // By this thread or by another.
            told = synced;
            on_sync(Ok(synced));
            continue;
        }
        let is_requested = progress.requested.load(Ordering::SeqCst) > synced.0;
        let wait = last_sync.map_or(Duration::ZERO, |at| interval.saturating_sub(at.elapsed()));
        let is_periodic = progress.policy() != SyncPolicy::No;
        let is_due = is_periodic && wait.is_zero();
        let is_wanted = is_dirty && (is_due || is_requested);
        if is_wanted || progress.has_failed() {
            progress.idle.store(false, Ordering::SeqCst);
            last_sync = Some(Instant::now());
            match unsynced.sync() {
                Ok(_) => {}
                Err(error) if progress.has_failed() => return on_sync(Err(error)),
                Err(_) => thread::sleep(DESCRIPTOR_PAUSE),
            }
        } else if is_dirty && unsynced.write_back() {
            // One at a time: a sync may be due by now.
        } else if is_dirty && is_periodic {
            // Nothing to hear before it is due but requests, which wake anyway.
            progress.idle.store(false, Ordering::SeqCst);
            thread::park_timeout(wait);
        } else {
            thread::park();
        }
    }
}
