//! Disk space on file systems whose own figures and reservations do not hold.
//!
//! - On btrfs and ZFS, every write needs new space, also within an allocated file. Only space that a [`Ballast`] gives back is certain.
//! - `statvfs` shows neither a btrfs quota nor a user's quota. Only an attempt to allocate does.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::disk::{DiskFile, DiskStorage};
use super::{Storage, StorageFile, is_full, mount, write_all_at};
use crate::platform;

/// The most that a trial allocates.
const TRIAL_BYTES_MAX: u64 = 4 << 30;
/// A trial that fails may wait for the disk, so its result is used for this long.
const FAILURE_HOLDS: Duration = Duration::from_secs(1);

/// An allocation has exceeded a quota. A process has only one data directory.
static HAS_MET_QUOTA: AtomicBool = AtomicBool::new(false);

pub(super) fn note_quota() {
    HAS_MET_QUOTA.store(true, Ordering::Relaxed);
}

/// Whether a quota that `statvfs` does not show leaves less than `bytes`.
pub(super) fn exceeds_quota(dir: &Path, bytes: u64) -> bool {
    /// The time and size of the last trial that failed. It is locked during a trial, because two would make each other fail.
    static FAILED: Mutex<Option<(Instant, u64)>> = Mutex::new(None);
    let may_have_quota = HAS_MET_QUOTA.load(Ordering::Relaxed)
        || platform::copies_on_write(dir) && mount::has_btrfs_quotas(dir);
    if !may_have_quota {
        return false;
    }
    let mut failed = FAILED.lock().unwrap_or_else(PoisonError::into_inner);
    if failed.is_some_and(|(time, size)| bytes >= size && time.elapsed() < FAILURE_HOLDS) {
        return true;
    }
    let trial = unnamed_file(&dir.join("trial.tmp"), |_| Ok(()))
        .and_then(|file| file.preallocate(bytes.min(TRIAL_BYTES_MAX)));
    let exceeds = trial.is_err_and(|error| is_full(&error));
    if exceeds {
        *failed = Some((Instant::now(), bytes));
    }
    exceeds
}

/// A file whose space is freed when it is closed. It has a name only during `fill`, because btrfs syncs no file without one.
fn unnamed_file(path: &Path, fill: impl FnOnce(&DiskFile) -> io::Result<()>) -> io::Result<DiskFile> {
    let file = DiskStorage.create_file(path)?;
    let filled = fill(&file);
    std::fs::remove_file(path).and(filled).map(|()| file)
}

/// Space that is held for the time when the disk is full.
#[derive(Debug)]
pub struct Ballast {
    dir: PathBuf,
    bytes: u64,
    file: Option<DiskFile>,
}

impl Ballast {
    /// Takes `bytes`, if the disk has them. `None` on a file system that needs no ballast, because it overwrites in place.
    pub fn where_needed(dir: &Path, bytes: u64) -> Option<Self> {
        let mut ballast =
            platform::copies_on_write(dir).then(|| Self { dir: dir.to_owned(), bytes, file: None })?;
        ballast.restore(0);
        Some(ballast)
    }

    /// Whether it has its space.
    pub fn is_held(&self) -> bool {
        self.file.is_some()
    }

    /// Gives the space back to the file system.
    pub fn release(&mut self) {
        self.file = None;
    }

    /// Takes the space again, if that leaves `leave_free` bytes.
    pub fn restore(&mut self, leave_free: u64) {
        if !self.is_held() && DiskStorage.has_room(&self.dir, self.bytes + leave_free) {
            self.file = self.fill().ok();
        }
    }

    fn fill(&self) -> io::Result<DiskFile> {
        // These file systems may compress.
        let mut noise = vec![0; self.bytes as usize];
        DiskStorage.random(&mut noise)?;
        unnamed_file(&self.dir.join("ballast.tmp"), |file| {
            write_all_at(file, &noise, 0)?;
            // This allocates its blocks. btrfs shows them in `statvfs` only after its next commit.
            file.sync_data()
        })
    }
}
