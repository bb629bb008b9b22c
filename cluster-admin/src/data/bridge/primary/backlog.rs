//! The last bytes of the replication stream, in a file that is used as a ring.
//!
//! All replicas read from here, so a slow one costs no memory.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, ensure};

/// A write holds up readers for at most this many bytes.
const WRITE_BYTES_MAX: usize = 1 << 20;

pub const TOO_FAR_BEHIND: &str = "it is further behind than --backlog";

#[derive(Default)]
struct Offsets {
    written: u64,
    /// Replicas get the stream only up to here, so they get nothing of a moment that fails.
    published: u64,
}

pub struct Backlog {
    /// Has no name, so it disappears with the process.
    file: File,
    capacity: u64,
    offsets: Mutex<Offsets>,
}

impl Backlog {
    pub fn new(directory: &Path, capacity: u64) -> Result<Self> {
        let file = tempfile::tempfile_in(directory)
            .with_context(|| format!("cannot write in {}", directory.display()))?;
        Ok(Self { file, capacity, offsets: Mutex::default() })
    }

    /// Returns the offset after the bytes.
    pub fn append(&self, mut bytes: &[u8]) -> Result<u64> {
        while !bytes.is_empty() {
            let mut offsets = self.offsets();
            let (position, len) = self.place(offsets.written, bytes.len().min(WRITE_BYTES_MAX));
            offsets.written += len as u64;
            self.file
                .write_all_at(&bytes[..len], position)
                .context("cannot write the backlog in the bridge's directory")?;
            bytes = &bytes[len..];
        }
        Ok(self.offsets().written)
    }

    /// Lets replicas read all that was appended.
    pub fn publish(&self) {
        let mut offsets = self.offsets();
        offsets.published = offsets.written;
    }

    /// The offset after the last published byte.
    pub fn end(&self) -> u64 {
        self.offsets().published
    }

    /// Whether a replica can go on from `offset`.
    pub fn has(&self, offset: u64) -> bool {
        self.covers(&self.offsets(), offset)
    }

    /// Reads some bytes from `offset` on, and returns their number. That is 0 at the end.
    pub fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        let offsets = self.offsets();
        ensure!(self.covers(&offsets, offset), TOO_FAR_BEHIND);
        let (position, len) =
            self.place(offset, (offsets.published - offset).min(buffer.len() as u64) as usize);
        self.file.read_exact_at(&mut buffer[..len], position).context("cannot read the backlog")?;
        Ok(len)
    }

    fn covers(&self, offsets: &Offsets, offset: u64) -> bool {
        (offsets.written.saturating_sub(self.capacity)..=offsets.published).contains(&offset)
    }

    /// The position of `offset` in the file, and how many of `len` bytes fit before the file's end.
    fn place(&self, offset: u64, len: usize) -> (u64, usize) {
        let position = offset % self.capacity;
        (position, (self.capacity - position).min(len as u64) as usize)
    }

    fn offsets(&self) -> MutexGuard<'_, Offsets> {
        self.offsets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(backlog: &Backlog, from: u64) -> Result<Vec<u8>> {
        let mut all = Vec::new();
        let mut buffer = [0; 3];
        while let len @ 1.. = backlog.read(from + all.len() as u64, &mut buffer)? {
            all.extend_from_slice(&buffer[..len]);
        }
        Ok(all)
    }

    #[test]
    fn readers_get_only_published_bytes_that_are_not_overwritten() {
        let backlog = Backlog::new(&std::env::temp_dir(), 8).unwrap();
        backlog.append(b"abcde").unwrap();
        backlog.publish();
        assert_eq!(backlog.append(b"fghij").unwrap(), 10);
        assert_eq!(read_all(&backlog, 2).unwrap(), b"cde");
        assert!(read_all(&backlog, 1).is_err() && !backlog.has(6));
        backlog.publish();
        assert_eq!(read_all(&backlog, 2).unwrap(), b"cdefghij");
        backlog.append(b"klmnopqrstuvwxyz").unwrap();
        backlog.publish();
        assert_eq!(read_all(&backlog, 18).unwrap(), b"stuvwxyz");
    }
}
