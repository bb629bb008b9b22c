//! The latest committed entries of a shard, encoded, in the order in which they committed.

use std::collections::VecDeque;

/// The oldest entries are dropped in chunks of at most this size, unless one entry is longer.
const CHUNK_BYTES_MAX: usize = 256 * 1024;
const CHUNKS_MIN: usize = 8;

/// An offset counts all bytes since the backlog was made.
#[derive(Default)]
pub(super) struct Backlog {
    /// Whole entries, with the offset of the first.
    chunks: VecDeque<(u64, Vec<u8>)>,
    end: u64,
}

impl Backlog {
    pub(super) fn start(&self) -> u64 {
        self.chunks.front().map_or(self.end, |(offset, _)| *offset)
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Appends an entry of at most `len` bytes, which `write` writes.
    #[inline]
    pub(super) fn push(&mut self, len: usize, bytes_max: usize, write: impl FnOnce(&mut Vec<u8>)) {
        if self.chunks.back().is_none_or(|(_, chunk)| chunk.len() + len > chunk.capacity()) {
            self.add_chunk(len, bytes_max);
        }
        let (offset, chunk) = self.chunks.back_mut().expect("there is room");
        write(chunk);
        self.end = *offset + chunk.len() as u64;
    }

    #[cold]
    fn add_chunk(&mut self, len: usize, bytes_max: usize) {
        let capacity = (bytes_max / CHUNKS_MIN).min(CHUNK_BYTES_MAX).max(len);
        // A long entry stays until the limit's worth of others follow it, so that readers have time to get it.
        let mut reused = None;
        while self.chunks.get(1).is_some_and(|(offset, _)| self.end - offset >= bytes_max as u64) {
            reused =
                self.chunks.pop_front().map(|(_, chunk)| chunk).filter(|chunk| chunk.capacity() == capacity);
        }
        if let Some((_, last)) =
            self.chunks.back_mut().filter(|(_, last)| last.len() < last.capacity() / 8 * 7)
        {
            last.shrink_to_fit();
        }
        let mut chunk = reused.unwrap_or_else(|| Vec::with_capacity(capacity));
        chunk.clear();
        self.chunks.push_back((self.end, chunk));
    }

    /// Some of the bytes from `offset` on, up to the end of an entry. `None` if the backlog does not have that offset.
    pub(super) fn from(&self, offset: u64) -> Option<&[u8]> {
        if offset == self.end {
            return Some(&[]);
        }
        let (start, chunk) =
            &self.chunks[self.chunks.partition_point(|(start, _)| *start <= offset).checked_sub(1)?];
        chunk.get(usize::try_from(offset - start).ok()?..)
    }
}
