//! A long file, written once from beginning to end, past the kernel's cache.
//!
//! To write through the cache costs several times the processor time: each page is found, filled, accounted for and written
//! back, and with as many new pages others lose theirs. Where it is passed by, the disk takes the bytes from the buffer here. It then wants
//! whole blocks at whole places, so the last bytes go through the cache after all, as does everything on a file system that knows no
//! other way.

use std::io;

use crate::disk_turns::{await_turn, truncate_in_turns};
use crate::storage::blocks::Blocks;
use crate::storage::{StorageFile, write_all_at};

use carousel_cluster::planted::{Bug, is_planted};

/// So much is written at once.
const WRITE_BYTES: usize = 256 << 10;
/// So much goes through the cache between two syncs, so that the kernel never has much of it to write at once, which would hold up
/// the log.
const SYNC_BYTES: u64 = 8 << 20;

/// See the module. Blocks: for threads that have nothing else to do.
#[derive(Debug)]
pub(super) struct Stream<F> {
    file: F,
    /// The bytes that are not written yet.
    buffer: Blocks,
    waiting: usize,
    written: u64,
    synced: u64,
    /// The length that the file has been given in advance.
    reserved: u64,
    is_direct: bool,
}

impl<F: StorageFile> Stream<F> {
    /// From the beginning of an empty file.
    pub(super) fn new(file: F) -> Self {
        let is_direct = file.set_direct(true).is_ok();
        Self {
            file,
            buffer: Blocks::new(WRITE_BYTES),
            waiting: 0,
            written: 0,
            synced: 0,
            reserved: 0,
            is_direct,
        }
    }

    /// Bytes that it was given.
    pub(super) fn bytes(&self) -> u64 {
        self.written + self.waiting as u64
    }

    /// Takes room on the disk for so many bytes, or none.
    pub(super) fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        // Some file systems keep what they have found before it was too little.
        self.file
            .preallocate(bytes.max(self.written))
            .inspect_err(|_| drop(self.file.truncate(self.written)))?;
        self.reserved = bytes;
        Ok(())
    }

    pub(super) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (fits, rest) = bytes.split_at(bytes.len().min(WRITE_BYTES - self.waiting));
            self.buffer.bytes()[self.waiting..][..fits.len()].copy_from_slice(fits);
            self.waiting += fits.len();
            bytes = rest;
            if self.waiting == WRITE_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Writes what waits, gives back the room that was reserved and is not needed, and makes all of it durable.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.leave_direct()?;
        self.flush()?;
        truncate_in_turns(self.reserved, self.written, |bytes| self.file.truncate(bytes))?;
        if is_planted(Bug::CheckpointUnsynced) { Ok(()) } else { self.file.sync_data() }
    }

    fn flush(&mut self) -> io::Result<()> {
        await_turn();
        let waiting = &self.buffer.bytes()[..self.waiting];
        match write_all_at(&self.file, waiting, self.written) {
            // There are file systems that take the flag and then no such write.
            Err(error) if self.is_direct && error.kind() == io::ErrorKind::InvalidInput => {
                self.leave_direct()?;
                return self.flush();
            }
            written => written?,
        }
        self.written += self.waiting as u64;
        self.waiting = 0;
        if !self.is_direct && self.written - self.synced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.synced = self.written;
        }
        Ok(())
    }

    fn leave_direct(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_direct) {
            self.synced = self.written;
            self.file.set_direct(false)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Storage;
    use crate::storage::disk::{DiskFile, DiskStorage};
    use crate::storage::memory::MemoryStorage;

    fn is_written_as_given(storage: &impl Storage, path: &std::path::Path) {
        let content: Vec<u8> = (0..3 * WRITE_BYTES as u32 + 77).map(|n| (n / 7) as u8).collect();
        for piece_bytes in [content.len(), 100_001, WRITE_BYTES, 4096, 50] {
            let mut stream = Stream::new(storage.create_file(path).unwrap());
            stream.reserve(2 * piece_bytes as u64).unwrap();
            for piece in content.chunks(piece_bytes) {
                stream.write(piece).unwrap();
            }
            assert_eq!(stream.bytes(), content.len() as u64);
            stream.finish().unwrap();
            assert!(storage.map(path).unwrap()[..] == content, "in pieces of {piece_bytes}");
        }
    }

    #[test]
    fn a_file_has_what_was_written_with_and_without_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        is_written_as_given(&DiskStorage, &dir.path().join("stream"));
        is_written_as_given(&MemoryStorage::new(1), "/stream".as_ref());
    }

    /// Takes no write past the cache, though it said so.
    #[derive(Debug)]
    struct Fickle(DiskFile, std::sync::atomic::AtomicBool);

    impl StorageFile for Fickle {
        fn write_at(&self, parts: &[io::IoSlice<'_>], offset: u64) -> io::Result<usize> {
            match self.1.load(std::sync::atomic::Ordering::Relaxed) {
                true => Err(io::ErrorKind::InvalidInput.into()),
                false => self.0.write_at(parts, offset),
            }
        }

        fn set_direct(&self, is_direct: bool) -> io::Result<()> {
            self.1.store(is_direct, std::sync::atomic::Ordering::Relaxed);
            Ok(())
        }

        fn preallocate(&self, bytes: u64) -> io::Result<()> {
            self.0.preallocate(bytes)
        }

        fn zero(&self, offset: u64, bytes: u64) -> io::Result<()> {
            self.0.zero(offset, bytes)
        }

        fn truncate(&self, bytes: u64) -> io::Result<()> {
            self.0.truncate(bytes)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data()
        }
    }

    #[test]
    fn a_file_system_that_refuses_such_writes_gets_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("stream");
        let mut stream = Stream::new(Fickle(DiskStorage.create_file(&path).unwrap(), true.into()));
        let content = vec![7; 2 * WRITE_BYTES + 5];
        stream.write(&content).unwrap();
        stream.finish().unwrap();
        assert!(std::fs::read(&path).unwrap() == content);
    }
}
