//! The journal on a real disk, where an event loop submits its batches.

use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::journal::{JournalOptions, replay};
use crate::segment::{segment_name, shard_dir};

const THREAD: ShardId = ShardId(0);
const OWNER: LogIdentity = LogIdentity { shard: ShardId(0), ..IDENTITY };
const SEGMENTS: LogOptions = LogOptions { segment_bytes: 1 << 20 };

/// One log, which nothing syncs after its journal has opened.
struct Node {
    dir: tempfile::TempDir,
    log: Log<DiskStorage>,
    records: u64,
    doorbell: OwnedFd,
    /// How often a thread of the journal has reported progress.
    announcements: Arc<AtomicUsize>,
}

impl Node {
    /// `None` on a file system that gets no journal.
    fn start() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        if DiskStorage.copies_on_write(dir.path()) {
            return None;
        }
        let mut log = Log::create(DiskStorage, &shard_dir(dir.path(), OWNER.shard), OWNER, SEGMENTS).unwrap();
        let timer = SyncTimer::new(|_| ());
        let options = JournalOptions { storage: DiskStorage, dir: dir.path().into(), bytes: 1 << 20, timer };
        Log::share_journal(&mut [&mut log], options);
        log.progress().set_policy(SyncPolicy::Always);
        let announcements = Arc::new(AtomicUsize::new(0));
        let counter = announcements.clone();
        log.progress().on_journaled(move || _ = counter.fetch_add(1, Ordering::SeqCst));
        // SAFETY: the descriptor is new, and nothing else owns it.
        let doorbell = unsafe { OwnedFd::from_raw_fd(libc::eventfd(0, libc::EFD_CLOEXEC)) };
        let mut node = Self { dir, log, records: 0, doorbell, announcements };
        node.write();
        wait_until("the journal opens", || node.journal().is_open());
        node.log.sync().unwrap();
        Some(node)
    }

    fn journal(&self) -> &Journal<DiskStorage> {
        self.log.journal().unwrap()
    }

    fn write(&mut self) {
        self.log.append(&record(self.records)).unwrap();
        self.records += 1;
    }

    fn submit(&self, doorbell: &impl AsFd) {
        let submitter = Submitter { thread: THREAD, doorbell: Some(doorbell.as_fd()) };
        wait_until("a place is free", || self.journal().submit(submitter).is_none());
    }

    fn is_durable(&self) -> bool {
        self.log.progress().durable() == self.log.position()
    }

    /// Wipes the log's records, and checks that the journal brings back those after the first.
    fn assert_journal_has_all(self) {
        let log_dir = shard_dir(self.dir.path(), OWNER.shard);
        let first_end = crate::segment::SEGMENT_HEADER_BYTES as u64 + self.log.progress().synced().0;
        let segment = DiskStorage.open_file(&log_dir.join(segment_name(1))).unwrap();
        crate::storage::StorageFile::zero(&segment, first_end, self.log.position().0).unwrap();
        drop(self.log);
        replay(&DiskStorage, self.dir.path()).unwrap();
        let mut seen = Seen::default();
        let mut sink = |header, payload: &[u8]| seen.take(header, payload);
        read_log(&DiskStorage, &log_dir, OWNER, LastEnd::OtherBoot, &[], &mut sink).unwrap();
        assert_eq!(seen.0, Vec::from_iter(0..self.records));
    }
}

#[test]
fn submitted_batches_are_in_the_file_when_they_count() {
    let Some(mut node) = Node::start() else { return };
    for _ in 0..40 {
        node.write();
        node.submit(&node.doorbell);
        wait_until("the write is durable", || {
            node.journal().take_completed(THREAD, &mut Vec::new());
            node.is_durable()
        });
    }
    node.assert_journal_has_all();
}

#[test]
fn a_thread_stands_in_for_an_event_loop_that_never_collects_its_batch() {
    let Some(mut node) = Node::start() else { return };
    for round in 0..3 {
        node.write();
        node.submit(&node.doorbell);
        wait_until("the log's owner is told", || node.announcements.load(Ordering::SeqCst) > round);
        assert!(node.is_durable());
    }
    node.assert_journal_has_all();
}

#[test]
fn a_thread_writes_a_batch_that_the_kernel_refuses() {
    let Some(mut node) = Node::start() else { return };
    let no_eventfd = std::fs::File::open(node.dir.path()).unwrap();
    node.write();
    node.submit(&no_eventfd);
    wait_until("the write is durable", || node.is_durable());
    node.assert_journal_has_all();
}

#[test]
fn only_a_thread_that_has_the_journal_to_itself_is_told_to_wait() {
    let Some(mut node) = Node::start() else { return };
    // A quick disk, or a busy machine, may leave a place free at any one time.
    wait_until("the only thread is told to wait", || {
        node.write();
        node.submit(&node.doorbell);
        assert_eq!(node.journal().next_batch(ShardId(1)), NextBatch::Now);
        if node.records % 100 == 0 {
            node.log.sync().unwrap();
        }
        node.journal().next_batch(THREAD) != NextBatch::Now
    });
}
