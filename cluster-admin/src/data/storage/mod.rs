//! Where backups, archives and dumps are kept: in a folder or in a bucket. Every call blocks.

mod bucket;
pub mod checksum;
mod http;
pub mod partial;
pub mod seal;
mod signing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Seek as _, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, bail};
use carousel_wal::storage::parent_of;

pub use self::bucket::is_outage;
use self::bucket::{Object, Upload};
use self::partial::{Partial, sync_directory};

/// How many small objects are read at a time.
const READS_AT_ONCE: usize = 8;

/// A file or a folder, on this machine or in a bucket.
#[derive(Clone)]
pub enum Place {
    /// On this machine.
    Local(PathBuf),
    /// In a bucket.
    Remote(Object),
}

/// What a folder holds directly.
#[derive(Default)]
pub struct Listing {
    /// By name.
    pub files: BTreeMap<String, Listed>,
    /// The names of its folders.
    pub folders: BTreeSet<String>,
}

/// One file of a [`Listing`].
#[derive(Clone, Copy)]
pub struct Listed {
    /// Its length.
    pub bytes: u64,
    /// When it was written, as Unix time.
    pub written_ms: u64,
}

/// Another writer has given a file this name.
#[derive(Debug, thiserror::Error)]
#[error("another process has written {0}")]
pub struct Taken(String);

/// A file that gets its name only when it is complete. Dropping it leaves nothing.
pub enum Output {
    /// On this machine.
    Local(Partial),
    /// In a bucket.
    Remote(Upload),
}

/// Whether a path from the command line is a URL, of whatever scheme, or a mistyped one such as `s3:/bucket`.
pub fn is_url(path: &Path) -> bool {
    path.to_string_lossy().split_once('/').is_some_and(|(first, _)| first.ends_with(':'))
}

impl Place {
    /// Reads a path or a URL from the command line.
    ///
    /// # Errors
    /// The URL names no known kind of bucket, or its server does not answer.
    pub fn of(path: &Path) -> Result<Self> {
        if is_url(path) {
            Object::connect(&path.to_string_lossy()).map(Self::Remote)
        } else {
            Ok(Self::Local(path.into()))
        }
    }

    /// A file or folder in this one.
    pub fn join(&self, name: &str) -> Self {
        match self {
            Self::Local(path) => Self::Local(path.join(name)),
            Self::Remote(object) => Self::Remote(object.join(name)),
        }
    }

    /// The folder that has this place under this name, if it is its name.
    pub fn strip_name(&self, name: &str) -> Option<Self> {
        match self {
            Self::Local(path) => path.ends_with(name).then(|| Self::Local(parent_of(path).into())),
            Self::Remote(object) => object.strip_name(name).map(Self::Remote),
        }
    }

    /// Its path, unless it is in a bucket.
    pub fn local_path(&self) -> Option<&Path> {
        if let Self::Local(path) = self { Some(path) } else { None }
    }

    /// Where the temporary files go while this folder is written.
    pub fn scratch(&self) -> PathBuf {
        self.local_path().map_or_else(std::env::temp_dir, Path::to_owned)
    }

    /// Makes sure that the folder exists. Only its owner can read a new one.
    ///
    /// # Errors
    /// The disk fails.
    pub fn make_folder(&self) -> Result<()> {
        let Self::Local(path) = self else { return Ok(()) };
        make_private_directory(path).with_context(|| format!("cannot create {self}"))
    }

    /// A folder that is missing is empty.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn list(&self) -> Result<Listing> {
        match self {
            Self::Local(path) => list_directory(path).map_err(Into::into),
            Self::Remote(object) => object.list(),
        }
        .with_context(|| format!("cannot read {self}"))
    }

    /// The content of a small file. `None` if it is missing.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(&self) -> Result<Option<Vec<u8>>> {
        match self {
            Self::Local(path) => match std::fs::read(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                content => content.map(Some).map_err(Into::into),
            },
            Self::Remote(object) => object.read(),
        }
        .with_context(|| format!("cannot read {self}"))
    }

    /// Opens a file. An object is copied to a temporary one, so that it is downloaded once and cannot change.
    ///
    /// # Errors
    /// The file cannot be read, or `TMPDIR` is full.
    pub fn open(&self) -> Result<File> {
        let open = || match self {
            Self::Local(path) => Ok(File::open(path)?),
            Self::Remote(object) => {
                let mut file = temporary_file(&std::env::temp_dir())?;
                object.download(&mut file)?;
                file.rewind()?;
                anyhow::Ok(file)
            }
        };
        open().with_context(|| format!("cannot read {self}"))
    }

    /// Begins a file, which will replace any that has its name. It may grow to about five times `expected_bytes`, or to 80 GB.
    ///
    /// # Errors
    /// The file cannot be created, or another process is writing it.
    pub fn create(&self, expected_bytes: u64) -> Result<Output> {
        match self {
            Self::Local(path) => Partial::create(path).map(Output::Local),
            Self::Remote(object) => Ok(Output::Remote(object.upload(expected_bytes))),
        }
    }

    /// Writes a small file whose name must be new. Repeating it with the same content succeeds.
    ///
    /// # Errors
    /// [`Taken`], or it cannot be written.
    pub fn write_new(&self, content: &[u8]) -> Result<()> {
        let cannot_write = || format!("cannot write {self}");
        let is_written = match self {
            Self::Local(path) => {
                // Its lock keeps other writers out.
                let file = Partial::create(path)?;
                let is_new = !path.exists();
                if is_new {
                    file.file().write_all(content).with_context(cannot_write)?;
                    file.publish()?;
                }
                is_new
            }
            Self::Remote(object) => object.write_new(content).with_context(cannot_write)?,
        };
        // A request is repeated if its reply was lost, and then finds its own object.
        if !is_written && self.read()?.as_deref() != Some(content) {
            bail!(Taken(self.to_string()));
        }
        Ok(())
    }

    /// Deletes a file or an empty folder, if it is there.
    ///
    /// # Errors
    /// That is not allowed, or fails.
    pub fn delete(&self) -> Result<()> {
        match self {
            Self::Local(path) => {
                match if path.is_dir() { std::fs::remove_dir(path) } else { std::fs::remove_file(path) } {
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                    deleted => deleted.map_err(Into::into),
                }
            }
            Self::Remote(object) => object.delete(),
        }
        .with_context(|| format!("cannot delete {self}"))
    }

    /// Copies a file, or the files of a folder, into a local directory. Returns the path of the copy.
    ///
    /// # Errors
    /// The source cannot be read, or the disk is full.
    pub fn copy_into(&self, directory: &Path) -> Result<PathBuf> {
        let copy = |from: &Self, to: &Path| {
            let mut file = from.open()?;
            let copied = File::create(to).and_then(|mut to| io::copy(&mut file, &mut to));
            copied.map(drop).with_context(|| format!("cannot write {}", to.display()))
        };
        // Reading one object needs no right to list.
        let names = self.list().unwrap_or_default().files;
        if names.is_empty() {
            let path = directory.join(Path::new(&self.to_string()).file_name().unwrap_or_default());
            return copy(self, &path).map(|()| path);
        }
        for name in names.keys() {
            copy(&self.join(name), &directory.join(name))?;
        }
        Ok(directory.to_owned())
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::Remote(object) => object.fmt(f),
        }
    }
}

impl Output {
    /// Gives the file its name.
    ///
    /// # Errors
    /// The disk or the bucket fails.
    pub fn publish(self) -> Result<()> {
        match self {
            Self::Local(file) => file.publish(),
            Self::Remote(upload) => upload.finish(),
        }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Local(file) => file.file().write(bytes),
            Self::Remote(upload) => upload.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes sure that a directory exists, also after a crash. Only its owner can read a new one.
///
/// # Errors
/// The disk fails.
pub fn make_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    // The parent of a directory that existed before may not be readable.
    let _ = sync_directory(parent_of(path));
    Ok(())
}

/// Keeps other writers out of a directory while the result lives. `None` if another process has the lock.
///
/// # Errors
/// The directory cannot be opened.
pub fn lock_directory(path: &Path) -> io::Result<Option<File>> {
    let lock = File::open(path)?;
    let is_taken = matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
    Ok((!is_taken).then_some(lock))
}

/// A directory in `TMPDIR`, which is deleted when the result is dropped.
///
/// # Errors
/// `TMPDIR` cannot be written.
pub fn temporary_directory() -> Result<tempfile::TempDir> {
    tempfile::tempdir().context("cannot make a temporary directory: set TMPDIR")
}

/// A file without a name, which disappears with the process.
///
/// # Errors
/// The directory cannot be written.
pub fn temporary_file(directory: &Path) -> Result<File> {
    tempfile::tempfile_in(directory)
        .with_context(|| format!("cannot write a temporary file in {}", directory.display()))
}

/// The results of `read` in the order of the items. Several calls run at a time, because each waits for a round trip.
pub fn read_each<T: Sync, R: Send>(items: &[T], read: impl Fn(&T) -> R + Sync) -> impl Iterator<Item = R> {
    items.chunks(READS_AT_ONCE).flat_map(move |some| {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(some.iter().map(|item| scope.spawn(|| read(item))));
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("a read does not panic")))
        })
    })
}

fn list_directory(path: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    let entries = match path.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(listing),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // A running archive renames and deletes files.
        let Ok(metadata) = entry.path().metadata() else { continue };
        if metadata.is_dir() {
            listing.folders.insert(name);
        } else {
            let written = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            listing
                .files
                .insert(name, Listed { bytes: metadata.len(), written_ms: written.as_millis() as u64 });
        }
    }
    Ok(listing)
}
