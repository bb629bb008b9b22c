//! Lets the receiver of bulk data set its pace.
//!
//! Acks cannot do that: they are cumulative, and clients' writes wait for them. So bulk data also counts against the link's window until the
//! receiver *grants* it. The receiver does so one chunk at a time, when its scheduler has time for more.

use std::collections::VecDeque;

/// A sender that need not wait for grants may be far ahead. Chunks beyond this number are granted together.
const CHUNKS_MAX: usize = 1024;

/// The bulk data on a link that has not been granted. Both ends keep such a list.
#[derive(Default)]
pub(crate) struct Ungranted {
    /// The count of each chunk's last frame, and the chunk's bytes.
    chunks: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl Ungranted {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn chunks(&self) -> usize {
        self.chunks.len()
    }

    /// Adds frames up to `count`. They join the last chunk if that has fewer than `chunk_bytes`.
    pub(crate) fn add(&mut self, count: u64, bytes: usize, chunk_bytes: usize) {
        self.bytes += bytes;
        let is_full = self.chunks.len() == CHUNKS_MAX;
        match self.chunks.back_mut() {
            Some(last) if is_full || last.1 < chunk_bytes => *last = (count, last.1 + bytes),
            _ => self.chunks.push_back((count, bytes)),
        }
    }

    /// The count that grants the oldest chunk.
    pub(crate) fn next_grant(&self) -> Option<u64> {
        self.chunks.front().map(|(count, _)| *count)
    }

    pub(crate) fn grant(&mut self, count: u64) {
        while let Some((_, bytes)) = self.chunks.pop_front_if(|(last, _)| *last <= count) {
            self.bytes -= bytes;
        }
    }
}
