//! A file that gets its name only when it is complete and on disk.

use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use carousel_wal::DiskStorage;
use carousel_wal::storage::{Storage as _, parent_of, publish_file};

/// Ends the name of a file that is being written.
pub const SUFFIX: &str = ".partial";

/// An unfinished file. Dropping it removes it. One that a killed process has left is reused.
pub struct Partial {
    file: File,
    /// `None` once it has its final name.
    path: Option<PathBuf>,
    destination: PathBuf,
}

impl Partial {
    /// Creates an empty file beside `destination`, which only its owner can read.
    ///
    /// # Errors
    /// It cannot be created, or another process is writing it.
    pub fn create(destination: &Path) -> Result<Self> {
        let mut path = destination.as_os_str().to_owned();
        path.push(SUFFIX);
        let path = PathBuf::from(path);
        let failed = || format!("cannot create {}", path.display());
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let file = match options.clone().create_new(true).open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                let file = options.open(&path).with_context(failed)?;
                let found = file.metadata().with_context(failed)?;
                let is_own = found.is_file() && found.uid() == rustix::process::geteuid().as_raw();
                if !is_own || found.nlink() > 1 {
                    bail!("{} is not a plain file of this user. Remove it, and try again", path.display());
                }
                file.set_permissions(std::fs::Permissions::from_mode(0o600)).with_context(failed)?;
                file
            }
            created => created.with_context(failed)?,
        };
        // A file system without locks only loses this check.
        let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        // The other process may have finished and renamed it before the lock was taken.
        let inode = file.metadata().with_context(failed)?.ino();
        if is_locked || !path.metadata().is_ok_and(|named| named.ino() == inode) {
            bail!("another process is writing {}", destination.display());
        }
        file.set_len(0).with_context(failed)?;
        Ok(Self { file, path: Some(path), destination: destination.to_owned() })
    }

    /// The open file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The directory that it is in.
    pub fn directory(&self) -> &Path {
        parent_of(&self.destination)
    }

    /// The context for an error of a write.
    pub fn cannot_write(&self) -> String {
        format!("cannot write {}", self.destination.display())
    }

    /// Syncs the file and gives it its name, in place of any file that has it.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn publish(mut self) -> Result<()> {
        let path = self.path.as_ref().expect("it is published once");
        let file = self.file.try_clone().with_context(|| self.cannot_write())?;
        publish_file(&DiskStorage, &file.into(), path, &self.destination)
            .with_context(|| self.cannot_write())?;
        self.path = None;
        Ok(())
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // If this fails, the name still says that the file is incomplete.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Makes the names in a directory durable.
///
/// # Errors
/// The disk fails.
pub fn sync_directory(path: &Path) -> Result<()> {
    DiskStorage.sync_dir(path).with_context(|| format!("cannot sync {}", path.display()))
}
