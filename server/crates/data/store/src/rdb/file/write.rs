//! Writes a dump file from DUMP payloads.

use std::io::{self, Seek, SeekFrom, Write};

use crc_fast::{CrcAlgorithm, Digest};

use super::super::load::checked;
use super::super::save::{put_len, put_text};
use super::super::{VALKEY_VERSION, VERSION, VERSION_MAX, checksum, kind};
use super::opcode;

/// Bytes are collected up to this size before they are written.
const BUFFER_BYTES: usize = 64 << 10;

/// Writes a dump file in the oldest version that holds its values, so that as many servers as possible load it.
pub struct FileWriter<W> {
    out: W,
    /// Where the header is. It is written again at the end, when the version is known.
    start: u64,
    version: u16,
    database: Option<u64>,
    buffer: Vec<u8>,
    /// The checksum and the number of the bytes written after the header.
    sum: Digest,
    written: u64,
}

impl<W: Write + Seek> FileWriter<W> {
    /// Begins a file at the output's position. The output needs no buffer.
    ///
    /// # Errors
    /// If the output fails.
    pub fn new(out: W) -> io::Result<Self> {
        Self::with_version(out, VERSION)
    }

    /// As [`Self::new`], for a file of at least this version. Only one of [`VALKEY_VERSION`] takes Valkey's payloads.
    ///
    /// # Errors
    /// If the output fails.
    pub fn with_version(mut out: W, version: u16) -> io::Result<Self> {
        let start = out.stream_position()?;
        Ok(Self { start, ..Self::begin(out, version)? })
    }

    /// Ends the file, and returns the output, positioned after it, and the file's version.
    ///
    /// # Errors
    /// If the output fails.
    pub fn finish(mut self) -> io::Result<(W, u16)> {
        self.write_end()?;
        let end = self.out.stream_position()?;
        self.out.seek(SeekFrom::Start(self.start))?;
        self.out.write_all(header(self.version).as_bytes())?;
        self.out.seek(SeekFrom::Start(end))?;
        self.out.flush()?;
        Ok((self.out, self.version))
    }
}

impl<W: Write> FileWriter<W> {
    /// Begins a file on an output that cannot go back. So it has the newest version, whatever its values need.
    ///
    /// # Errors
    /// If the output fails.
    pub fn for_stream(out: W) -> io::Result<Self> {
        Self::begin(out, VERSION_MAX)
    }

    /// Ends a file that [`Self::for_stream`] has begun.
    ///
    /// # Errors
    /// If the output fails.
    pub fn finish_stream(mut self) -> io::Result<W> {
        self.write_end().map(|()| self.out)
    }

    fn begin(mut out: W, version: u16) -> io::Result<Self> {
        out.write_all(header(version).as_bytes())?;
        let sum = Digest::new(CrcAlgorithm::Crc64Redis);
        Ok(Self { out, start: 0, version, database: None, buffer: Vec::new(), sum, written: 0 })
    }

    /// Adds a property of the file. Redis ignores names that it does not know.
    ///
    /// # Errors
    /// If the output fails.
    pub fn aux(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        self.buffer.push(opcode::AUX);
        put_text(&mut self.buffer, name);
        put_text(&mut self.buffer, value);
        self.write(&[])
    }

    /// Adds a function library.
    ///
    /// # Errors
    /// If the output fails.
    pub fn library(&mut self, code: &[u8]) -> io::Result<()> {
        self.buffer.push(opcode::LIBRARY);
        put_text(&mut self.buffer, code);
        self.write(&[])
    }

    /// Adds a key. Databases may come in any order. Redis refuses a file that has a key twice.
    ///
    /// # Errors
    /// If the output fails, or `payload` is not an intact DUMP payload in the file's format.
    pub fn key(
        &mut self,
        database: u64,
        key: &[u8],
        expires_at_ms: Option<u64>,
        payload: &[u8],
    ) -> io::Result<()> {
        let (version, kind, value) = match checked(payload) {
            Ok((version, [kind @ ..kind::KEY_METADATA, value @ ..]))
                if version <= VERSION_MAX || version == self.version =>
            {
                (version, *kind, value)
            }
            _ => {
                let text = format!("the DUMP payload of key '{}' is damaged", key.escape_ascii());
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        };
        self.version = self.version.max(version);
        if self.database.replace(database) != Some(database) {
            self.buffer.push(opcode::DATABASE);
            put_len(&mut self.buffer, database);
        }
        if let Some(at_ms) = expires_at_ms {
            self.buffer.push(opcode::EXPIRY_MS);
            self.buffer.extend_from_slice(&at_ms.min(i64::MAX as u64).to_le_bytes());
        }
        self.buffer.push(kind);
        put_text(&mut self.buffer, key);
        self.write(value)
    }

    fn write_end(&mut self) -> io::Result<()> {
        self.buffer.push(opcode::END);
        self.flush(&[])?;
        let sum = crc_fast::checksum_combine(
            CrcAlgorithm::Crc64Redis,
            checksum(header(self.version).as_bytes()),
            self.sum.finalize(),
            self.written,
        );
        self.out.write_all(&sum.to_le_bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.buffer.len() + bytes.len() >= BUFFER_BYTES {
            return self.flush(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes the buffer and then `more`.
    fn flush(&mut self, more: &[u8]) -> io::Result<()> {
        for bytes in [&self.buffer, more] {
            self.out.write_all(bytes)?;
            self.sum.update(bytes);
            self.written += bytes.len() as u64;
        }
        self.buffer.clear();
        Ok(())
    }
}

fn header(version: u16) -> String {
    if version >= VALKEY_VERSION { format!("VALKEY{version:03}") } else { format!("REDIS{version:04}") }
}
