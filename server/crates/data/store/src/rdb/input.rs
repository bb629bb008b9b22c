//! Reads lengths and strings from a stream, and keeps the bytes that it has read.

use std::io::{self, BufRead};
use std::ops::Range;

use super::read::STRING_BYTES_MAX;

/// Why reading stopped.
#[derive(Debug)]
pub(super) enum Fault {
    Io(io::Error),
    /// The input has ended.
    End,
    /// The bytes break the format in this way.
    Invalid(&'static str),
    /// A value of a type whose layout is not known, so that its end cannot be found.
    UnknownType(u8),
}

/// A stream. Memory grows only by bytes that have arrived, whatever length they announce.
pub(super) struct Input<R> {
    pub(super) stream: R,
    /// The bytes read since the owner last cleared them.
    pub(super) bytes: Vec<u8>,
}

impl<R: BufRead> Input<R> {
    pub(super) fn new(stream: R) -> Self {
        Self { stream, bytes: Vec::new() }
    }

    /// Reads `len` bytes, and returns where they are in `bytes`.
    #[inline]
    pub(super) fn take(&mut self, len: usize) -> Result<Range<usize>, Fault> {
        let start = self.bytes.len();
        let mut left = len;
        while left > 0 {
            let ready = match self.stream.fill_buf() {
                Ok([]) => return Err(Fault::End),
                Ok(ready) => &ready[..ready.len().min(left)],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Fault::End),
                Err(error) => return Err(Fault::Io(error)),
            };
            let count = ready.len();
            self.bytes.extend_from_slice(ready);
            self.stream.consume(count);
            left -= count;
        }
        Ok(start..self.bytes.len())
    }

    #[inline]
    pub(super) fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], Fault> {
        let at = self.take(LEN)?;
        Ok(self.bytes[at].try_into().expect("that many were read"))
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, Fault> {
        Ok(self.array::<1>()?[0])
    }

    /// The next byte, which stays unread. `None` at the end of the input.
    #[inline]
    pub(super) fn peek(&mut self) -> Result<Option<u8>, Fault> {
        loop {
            match self.stream.fill_buf() {
                Ok(ready) => return Ok(ready.first().copied()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                Err(error) => return Err(Fault::Io(error)),
            }
        }
    }

    /// A number in the length encoding.
    pub(super) fn count(&mut self) -> Result<u64, Fault> {
        let first = self.byte()?;
        self.count_after(first)
    }

    /// Passes this many numbers.
    pub(super) fn counts(&mut self, numbers: usize) -> Result<(), Fault> {
        (0..numbers).try_for_each(|_| self.count().map(drop))
    }

    #[inline]
    fn count_after(&mut self, first: u8) -> Result<u64, Fault> {
        Ok(match first {
            0x00..0x40 => first.into(),
            0x40..0x80 => u64::from(first & 0x3f) << 8 | u64::from(self.byte()?),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(Fault::Invalid("a length has an unknown encoding")),
        })
    }

    /// Passes a string, and returns where it is in `bytes`, still encoded.
    #[inline]
    pub(super) fn string(&mut self) -> Result<Range<usize>, Fault> {
        let start = self.bytes.len();
        let len = match self.byte()? {
            0xc0 => 1,
            0xc1 => 2,
            0xc2 => 4,
            0xc3 => {
                let compressed_len = self.count()?;
                self.count()?;
                compressed_len
            }
            first => self.count_after(first)?,
        };
        if len > STRING_BYTES_MAX as u64 {
            return Err(Fault::Invalid("a string is longer than 1 GiB"));
        }
        Ok(start..self.take(len as usize)?.end)
    }

    /// Reads a count, and calls `item` that many times. Each item must take at least one byte. Returns the count.
    pub(super) fn each<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Fault>,
    ) -> Result<u64, Fault> {
        let count = self.count()?;
        (0..count).try_for_each(|_| item(self).map(drop))?;
        Ok(count)
    }
}
