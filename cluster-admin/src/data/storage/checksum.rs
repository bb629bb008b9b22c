//! The length and the digest of a stored file.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write};

use anyhow::{Context as _, Result, bail, ensure};
use openssl::sha::Sha256;
use serde::{Deserialize, Serialize};

use super::Place;

const READ_BYTES: usize = 256 << 10;

/// A file's length and digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    /// Its length.
    pub bytes: u64,
    /// In lower-case hexadecimal, as `sha256sum` prints it.
    pub sha256: String,
}

/// Computes the [`Checksum`] of what is written through it.
pub struct Summing<W> {
    out: W,
    bytes: u64,
    hash: Sha256,
}

impl<W> Summing<W> {
    /// Before the first byte.
    pub fn new(out: W) -> Self {
        Self { out, bytes: 0, hash: Sha256::new() }
    }

    /// After the last byte.
    pub fn finish(self) -> (W, Checksum) {
        (self.out, Checksum { bytes: self.bytes, sha256: hex::encode(self.hash.finish()) })
    }
}

impl<W: Write> Write for Summing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.out.write(bytes)?;
        self.hash.update(&bytes[..len]);
        self.bytes += len as u64;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Checksum {
    fn of(input: impl Read) -> io::Result<Self> {
        let mut summing = Summing::new(io::sink());
        io::copy(&mut io::BufReader::with_capacity(READ_BYTES, input), &mut summing)?;
        Ok(summing.finish().1)
    }

    /// Opens a file that must have this checksum.
    ///
    /// # Errors
    /// The file cannot be read, or has another checksum.
    pub fn open(&self, place: &Place) -> Result<File> {
        let mut file = place.open()?;
        let unreadable = || format!("cannot read {place}");
        let Self { bytes, sha256 } = Self::of(&file).with_context(unreadable)?;
        if bytes < self.bytes {
            bail!("{place} is truncated: it ends at offset {bytes}, and should have {} bytes", self.bytes);
        }
        ensure!(
            bytes == self.bytes,
            "{place} is damaged: it should end at offset {}, and has {bytes} bytes",
            self.bytes
        );
        ensure!(
            sha256 == self.sha256,
            "{place} is damaged or from another backup: its SHA-256 is {sha256}, and should be {}",
            self.sha256
        );
        file.rewind().with_context(unreadable).map(|()| file)
    }
}
