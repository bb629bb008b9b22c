//! [`Storage`] on the real file system.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::ops::Deref;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::{Storage, StorageFile, parent_of, space, write_all_at};
use crate::background::{give_way, gives_way};
use crate::disk_turns::{takes_turns, truncate_in_turns};
use crate::{platform, private};

/// The real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskStorage;

/// A file of the real file system.
#[derive(Debug)]
pub struct DiskFile(File);

impl From<File> for DiskFile {
    fn from(file: File) -> Self {
        Self(file)
    }
}

/// A mapped file. An empty one is not mapped: the kernel refuses that.
#[derive(Debug)]
pub struct DiskMap(Option<memmap2::Mmap>);

/// An exclusive `flock`, which the kernel gives back when the process ends, however it ends.
#[derive(Debug)]
pub struct DiskLock {
    file: File,
}

impl Drop for DiskLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the descriptor until its `exec`.
        let _ = rustix::fs::flock(&self.file, FlockOperation::Unlock);
    }
}

impl Deref for DiskMap {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl StorageFile for DiskFile {
    fn write_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        loop {
            match rustix::io::pwritev(&self.0, parts, offset) {
                Err(Errno::INTR) => {}
                result => return Ok(result?),
            }
        }
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        loop {
            match platform::allocate(&self.0, bytes) {
                Err(Errno::INTR) => {}
                // Such a file system finds out at the write that it is full; the log undoes that write.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) if self.0.metadata()?.len() < bytes => {
                    return self.0.set_len(bytes);
                }
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(()),
                Err(Errno::DQUOT) => {
                    space::note_quota();
                    return Err(Errno::DQUOT.into());
                }
                result => return Ok(result?),
            }
        }
    }

    fn zero(&self, offset: u64, bytes: u64) -> io::Result<()> {
        if platform::zero(&self.0, offset, bytes).is_ok() {
            return Ok(());
        }
        const ZEROS: [u8; 4096] = [0; 4096];
        let mut done = 0;
        while done < bytes {
            let count = ZEROS.len().min((bytes - done) as usize);
            write_all_at(self, &ZEROS[..count], offset + done)?;
            done += count as u64;
        }
        Ok(())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn write_back(&self, offset: u64, bytes: u64) {
        platform::write_back(&self.0, offset, bytes);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_direct(&self, is_direct: bool) -> io::Result<()> {
        Ok(platform::set_direct(&self.0, is_direct)?)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.0.as_fd())
    }
}

impl Storage for DiskStorage {
    type File = DiskFile;
    type Map = DiskMap;
    type Lock = DiskLock;

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        private::create_dir(path)
    }

    fn restrict(&self, path: &Path) -> io::Result<()> {
        private::restrict(path)
    }

    fn copy_mode(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::set_permissions(to, fs::metadata(from)?.permissions())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names: Vec<String> = names.collect::<io::Result<_>>()?;
        names.sort();
        Ok(names)
    }

    fn create_file(&self, path: &Path) -> io::Result<DiskFile> {
        private::options().write(true).create(true).truncate(true).open(path).map(DiskFile)
    }

    fn open_file(&self, path: &Path) -> io::Result<DiskFile> {
        OpenOptions::new().write(true).open(path).map(DiskFile)
    }

    fn map(&self, path: &Path) -> io::Result<DiskMap> {
        let file = File::open(path)?;
        if file.metadata()?.len() == 0 {
            return Ok(DiskMap(None));
        }
        // SAFETY: a mapping is sound while nobody changes the mapped bytes. The files are below a data directory
        // whose lock this process holds, and this process maps only files that it does not write meanwhile:
        // logs at start before it appends to them, and small files that are only ever replaced by a rename.
        let map = unsafe { memmap2::Mmap::map(&file)? };
        // They are read from beginning to end, and checkpoints are not in the cache.
        let _ = map.advise(memmap2::Advice::Sequential);
        Ok(DiskMap(Some(map)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        if gives_way() {
            // Whatever is wrong with the file, its removal says.
            let _ = uncache_in_steps(path);
        }
        let kept_open = takes_turns().then(|| self.open_file(path).ok()).flatten();
        fs::remove_file(path)?;
        if let Some(file) = kept_open {
            // If this fails, closing the file frees the rest.
            let _ = free_in_turns(&file, parent_of(path));
        }
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn room(&self, dir: &Path) -> io::Result<u64> {
        let system = rustix::fs::statvfs(dir)?;
        if system.f_blocks == 0 {
            // As a tmpfs without a limit does.
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the file system reports no size"));
        }
        Ok(system.f_bavail.saturating_mul(system.f_frsize))
    }

    fn has_room(&self, dir: &Path, bytes: u64) -> bool {
        self.room(dir).map_or(true, |room| room >= bytes) && !space::exceeds_quota(dir, bytes)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<DiskLock>> {
        let file = private::options().write(true).create(true).truncate(false).open(path)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {
                // For people who look into the directory, and for the message of the process that is refused.
                let disk_file = DiskFile(file);
                disk_file.truncate(0)?;
                write_all_at(&disk_file, format!("{}\n", std::process::id()).as_bytes(), 0)?;
                Ok(Some(DiskLock { file: disk_file.0 }))
            }
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn random(&self, out: &mut [u8]) -> io::Result<()> {
        Ok(getrandom::fill(out)?)
    }

    fn copies_on_write(&self, dir: &Path) -> bool {
        platform::copies_on_write(dir)
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        super::mount::id_of(path)
    }

    fn boot_id(&self) -> Option<String> {
        let text = platform::boot_id()?;
        Some(text.trim().to_owned()).filter(|id| !id.is_empty())
    }
}

/// Frees the blocks of a file that has been removed from `dir`. Closing it would free them all at once.
fn free_in_turns(file: &DiskFile, dir: &Path) -> io::Result<()> {
    let metadata = file.0.metadata()?;
    // A reader of the log may still have it, or an operator who is copying the directory.
    if metadata.nlink() > 0 || !platform::is_only_user(&file.0) {
        return Ok(());
    }
    // No crash may bring back its name with a part of its content.
    DiskStorage.sync_dir(dir)?;
    truncate_in_turns(metadata.len(), 0, |bytes| file.truncate(bytes))
}

/// Frees what the kernel's cache has of a file. Its removal does that at once, which takes 10 ms for a segment of a log.
fn uncache_in_steps(path: &Path) -> io::Result<()> {
    /// The most that the cache keeps in one piece: a piece is only freed whole.
    const STEP_BYTES: u64 = 2 << 20;
    let file = File::open(path)?;
    for offset in (0..file.metadata()?.len()).step_by(STEP_BYTES as usize) {
        platform::uncache(&file, offset, STEP_BYTES)?;
        give_way();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::sync::Arc;

    use super::*;
    use crate::disk_turns::DiskTurns;

    #[test]
    fn a_file_is_written_zeroed_cut_and_mapped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = DiskStorage.create_file(&path).unwrap();
        file.preallocate(10_000).unwrap();
        assert_eq!(file.write_at(&[IoSlice::new(b"abc"), IoSlice::new(b"def")], 5).unwrap(), 6);
        assert_eq!(DiskStorage.map(&path).unwrap()[..12], *b"\0\0\0\0\0abcdef\0");
        file.zero(7, 9_000).unwrap();
        let map = DiskStorage.map(&path).unwrap();
        assert_eq!((map.len(), &map[5..9]), (10_000, &b"ab\0\0"[..]));
        drop(map);
        file.truncate(6).unwrap();
        file.sync_data().unwrap();
        assert_eq!(*DiskStorage.map(&path).unwrap(), *b"\0\0\0\0\0a");
        file.truncate(0).unwrap();
        assert!(DiskStorage.map(&path).unwrap().is_empty());
    }

    #[test]
    fn a_lock_is_held_once_and_free_after_its_holder() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let held = DiskStorage.lock(&path).unwrap();
        assert!(held.is_some());
        assert!(DiskStorage.lock(&path).unwrap().is_none());
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
        let _inherited = held.as_ref().unwrap().file.try_clone().unwrap();
        drop(held);
        assert!(DiskStorage.lock(&path).unwrap().is_some());
    }

    #[test]
    fn a_removed_file_stays_whole_for_whoever_still_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let [linked, link, open, mapped] =
            ["linked", "link", "open", "mapped"].map(|name| dir.path().join(name));
        let content = vec![7; 3 << 20];
        for path in [&linked, &open, &mapped] {
            std::fs::write(path, &content).unwrap();
        }
        std::fs::hard_link(&linked, &link).unwrap();
        let mut reader = std::fs::File::open(&open).unwrap();
        let map = DiskStorage.map(&mapped).unwrap();
        let turns = Arc::new(DiskTurns::default());
        turns.clone().join(|| false);
        for path in [&linked, &open, &mapped] {
            turns.count_batch();
            DiskStorage.remove_file(path).unwrap();
            assert!(!path.exists());
        }
        let mut read = Vec::new();
        reader.read_to_end(&mut read).unwrap();
        assert!(read == content && map[..] == content && std::fs::read(&link).unwrap() == content);
    }
}
