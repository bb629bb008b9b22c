//! The file operations that this module needs, and nothing else.
//!
//! Everything above goes through [`Storage`], so that the crash tests run on [`memory::MemoryStorage`], which loses
//! what was not synced, tears writes, runs full and fails syncs on command, a million times faster than a disk does.

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::ops::Deref;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use crate::background::give_way;

pub(crate) mod blocks;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it is the real disk")]
pub mod disk;
pub mod memory;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
mod mount;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it handles faults of the real disk")]
pub mod read_fault;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
pub mod space;
pub(crate) mod write_queue;

/// A file open for writing. Shared between the shard that writes it and the thread that syncs it.
pub trait StorageFile: Debug + Send + Sync + 'static {
    /// One write call at `offset`; returns how many bytes of `parts`, in order, were written, which may be fewer.
    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;

    /// Makes the file `bytes` long, with the space for them allocated where the file system can do that. What was
    /// not there before reads as zeros. Fails with [`io::ErrorKind::StorageFull`] where there is no room.
    fn preallocate(&self, bytes: u64) -> io::Result<()>;

    /// Makes a range read as zeros and keeps its space.
    fn zero(&self, offset: u64, bytes: u64) -> io::Result<()>;

    /// Cuts the file to `bytes`.
    fn truncate(&self, bytes: u64) -> io::Result<()>;

    /// Begins to write a range to the disk, so that a later sync finds less to do. A hint: nothing is durable by it, and what goes
    /// wrong is for that sync to report.
    fn write_back(&self, _offset: u64, _bytes: u64) {}

    /// Returns once content and length are on stable storage. After a failure nothing is known of either.
    fn sync_data(&self) -> io::Result<()>;

    /// Whether what is written from now on passes by the kernel's cache. If so, memory, offset and length of each write must be
    /// multiples of a block; an error of the kind [`io::ErrorKind::InvalidInput`], here or of the write, says that it cannot be.
    fn set_direct(&self, is_direct: bool) -> io::Result<()>;

    /// Its descriptor, if it is a file of the operating system.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

/// A file system, a source of randomness and the identity of the running kernel.
pub trait Storage: Clone + Debug + Send + Sync + 'static {
    /// An open file.
    type File: StorageFile;
    /// The content of a file, readable as long as it is held.
    type Map: Deref<Target = [u8]>;
    /// Held as long as the lock is.
    type Lock: Debug + Send;

    /// Creates a directory and those above it; it may exist.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Makes a file, or a directory and its content, accessible to its owner alone.
    fn restrict(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Gives the file `to` the mode of the file `from`.
    fn copy_mode(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Ok(())
    }
    /// The names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates an empty file; an older one of that name is replaced.
    fn create_file(&self, path: &Path) -> io::Result<Self::File>;
    /// Opens an existing file.
    fn open_file(&self, path: &Path) -> io::Result<Self::File>;
    /// The content of an existing file. No one may shorten the file meanwhile.
    fn map(&self, path: &Path) -> io::Result<Self::Map>;
    /// Renames a file; an older one of the new name is replaced at once.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and all in it.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns once the names in a directory are on stable storage.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Bytes that the disk of `dir` can still take, about.
    fn room(&self, dir: &Path) -> io::Result<u64>;
    /// Takes the lock of that file, or `None` where another process has it.
    fn lock(&self, path: &Path) -> io::Result<Option<Self::Lock>>;
    /// Fills `out` with random bytes fit for identities.
    fn random(&self, out: &mut [u8]) -> io::Result<()>;
    /// Whether `bytes` more can be allocated in `dir`. True if that cannot be known.
    fn has_room(&self, dir: &Path, bytes: u64) -> bool {
        self.room(dir).map_or(true, |room| room >= bytes)
    }
    /// Whether the file system of `dir` needs new space to overwrite data.
    fn copies_on_write(&self, _dir: &Path) -> bool {
        false
    }
    /// Names the running kernel: another after each boot. `None` where it cannot be known.
    fn boot_id(&self) -> Option<String>;
    /// Names the mount of the file system that has `path`: another after it was unmounted. `None` where it cannot be known.
    fn mount_id(&self, _path: &Path) -> Option<String> {
        None
    }
}

/// The name under which the file of that name is written before it gets its own: its own, so that no two files, written on
/// two threads, ever have the same.
pub fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    name.into()
}

/// Whether there is no room: on the disk, or for this user.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Puts `content` in place of the file at `path`, durably: after a crash there is the old or the new content. Only its owner can
/// read the new file.
pub fn replace_file<S: Storage>(storage: &S, path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary(path);
    let file = write_new(storage, &temporary, content)?;
    publish_file(storage, &file, &temporary, path)
}

/// As [`replace_file`], but the new file gets the mode of the old one, which must exist.
pub fn replace_file_keeping_mode<S: Storage>(storage: &S, path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary(path);
    let file = write_new(storage, &temporary, content)?;
    storage.copy_mode(path, &temporary)?;
    publish_file(storage, &file, &temporary, path)
}

/// Gives a complete `file`, which has the name `temporary`, the name `path` in the same directory. Both its content and its name are
/// durable afterwards. After an error it may have either name.
pub fn publish_file<S: Storage>(
    storage: &S,
    file: &S::File,
    temporary: &Path,
    path: &Path,
) -> io::Result<()> {
    file.sync_data()?;
    storage.rename(temporary, path)?;
    storage.sync_dir(parent_of(path))
}

/// The directory that holds `path`.
pub fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn write_new<S: Storage>(storage: &S, path: &Path, content: &[u8]) -> io::Result<S::File> {
    const STEP_BYTES: usize = 64 << 10;
    let file = storage.create_file(path)?;
    for (offset, part) in (0..).step_by(STEP_BYTES).zip(content.chunks(STEP_BYTES)) {
        write_all_at(&file, part, offset)?;
        give_way();
    }
    Ok(file)
}

/// Writes all of `bytes`, in as many calls as it takes.
pub fn write_all_at<F: StorageFile>(file: &F, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut written = 0;
    while written < bytes.len() {
        let count = file.write_at(&[IoSlice::new(&bytes[written..])], offset + written as u64)?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        written += count;
    }
    Ok(())
}
