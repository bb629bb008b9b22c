//! The config database's file, whose writes wait for disk space.
//!
//! redb takes no more commits after any error, and a member without its config database must stop. But a write that has found no space can
//! be repeated.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use carousel_wal::storage::is_full;
use carousel_wal::storage::space::Ballast;

/// Enough for the commits of a failover, and too little for a segment of a log.
const BALLAST_BYTES: u64 = 2 << 20;
/// The ballast is taken again when the disk has this much beside it.
const PLENTY_BYTES: u64 = 16 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What the file shares with the config group.
#[derive(Debug, Default)]
pub(super) struct SpaceWait {
    /// False while the group starts or stops. A write fails then, instead of waiting.
    pub(super) is_allowed: AtomicBool,
    pub(super) is_waiting: AtomicBool,
}

/// A redb backend that locks its whole file.
#[derive(Debug)]
pub(super) struct PatientFile {
    file: File,
    ballast: Option<Mutex<Ballast>>,
    wait: Arc<SpaceWait>,
}

impl PatientFile {
    pub(super) fn open(dir: &Path, path: &Path, wait: Arc<SpaceWait>) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        file.try_lock()?;
        let ballast = Ballast::where_needed(dir, BALLAST_BYTES).map(Mutex::new);
        Ok(Self { file, ballast, wait })
    }

    fn with_ballast(&self, change: impl FnOnce(&mut Ballast)) {
        if let Some(ballast) = &self.ballast {
            change(&mut ballast.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    fn repeat_while_full(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let mut result = write();
        if result.as_ref().is_err_and(is_full) {
            self.with_ballast(Ballast::release);
            result = write();
        }
        while result.as_ref().is_err_and(is_full) && self.wait.is_allowed.load(Ordering::Relaxed) {
            if !self.wait.is_waiting.swap(true, Ordering::Relaxed) {
                tracing::error!(
                    "no space left for the config database: this node gets no new slot map until there is"
                );
            }
            std::thread::sleep(RETRY_PAUSE);
            result = write();
        }
        self.wait.is_waiting.store(false, Ordering::Relaxed);
        result
    }
}

impl Drop for PatientFile {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the descriptor until its `exec`.
        let _ = self.file.unlock();
    }
}

impl redb::StorageBackend for PatientFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.repeat_while_full(|| self.file.set_len(len))
    }

    /// A failed sync is not repeated: Linux would report success without having written the pages.
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()?;
        self.with_ballast(|ballast| ballast.restore(PLENTY_BYTES));
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.repeat_while_full(|| self.file.write_all_at(data, offset))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_a_lack_of_space_is_waited_for_and_only_while_the_group_runs() {
        let file = PatientFile { file: tempfile::tempfile().unwrap(), ballast: None, wait: Arc::default() };
        let survives = |kind: io::ErrorKind| {
            let attempts = Cell::new(0);
            let write = || if attempts.replace(attempts.get() + 1) < 3 { Err(kind.into()) } else { Ok(()) };
            file.repeat_while_full(write).is_ok()
        };
        assert!(!survives(io::ErrorKind::StorageFull));
        file.wait.is_allowed.store(true, Ordering::Relaxed);
        assert!(survives(io::ErrorKind::StorageFull) && survives(io::ErrorKind::QuotaExceeded));
        assert!(!survives(io::ErrorKind::Other));
    }
}
