//! A run whose buffer holds a zstd frame in place of its items.
//!
//! ```text
//! bytes of the items | start of the plain run | capacity of the plain run (each u32 LE) | frame
//! ```
//!
//! A run expands to the buffer that it had. So a list has the same full size whether or not its runs were ever compressed.

use super::{Run, to_u32};
use crate::Compression;
use crate::compression::run_codec;
use crate::packed::Packed;
use crate::size_class::class_bytes;

/// [`Run::start`] of a compressed run. It lies beyond the buffer, so [`Run::bytes`] panics without a test of its own.
const COMPRESSED: u32 = u32::MAX;
const HEADER_BYTES: usize = 3 * size_of::<u32>();

/// A longer run, which is one item, takes too long to expand.
const COMPRESSED_BYTES_MAX: usize = 128 << 10;
/// A plain run takes at most this many times the memory of its compressed form.
const RATIO_MAX: usize = 8;
/// Compression must save this part of a run.
const SAVED_PART_MIN: usize = 8;
/// A run that has not shrunk enough is tried again after this many edits.
pub(in crate::structures::list) const EDITS_UNTIL_RETRY: u8 = 32;

/// Where the items of a plain run lie in its buffer.
#[derive(Clone, Copy)]
struct Layout {
    item_bytes: usize,
    start: usize,
    capacity: usize,
}

impl Layout {
    fn read(header: &[u8]) -> Self {
        let (words, _) = header.as_chunks();
        let word = |at: usize| u32::from_le_bytes(words[at]) as usize;
        Self { item_bytes: word(0), start: word(1), capacity: word(2) }
    }

    fn write(self, header: &mut [u8]) {
        let words = [self.item_bytes, self.start, self.capacity].map(|word| to_u32(word).to_le_bytes());
        header[..HEADER_BYTES].copy_from_slice(words.as_flattened());
    }
}

impl Run {
    #[inline]
    pub(in crate::structures::list) fn is_compressed(&self) -> bool {
        self.start == COMPRESSED
    }

    /// The length of the items' bytes, also if they are compressed.
    pub(in crate::structures::list) fn item_bytes(&self) -> usize {
        if self.is_compressed() { Layout::read(&self.buffer).item_bytes } else { self.bytes().len() }
    }

    /// How much more [`Self::heap_bytes`] would be if the run were plain.
    pub(in crate::structures::list) fn saved_bytes(&self) -> isize {
        if !self.is_compressed() {
            return 0;
        }
        let plain_bytes = class_bytes(Layout::read(&self.buffer).capacity);
        plain_bytes as isize - self.heap_bytes() as isize
    }

    /// The items. Those of a compressed run are expanded into `scratch`.
    #[inline]
    pub(in crate::structures::list) fn open<'s>(&'s self, scratch: &'s mut Vec<u8>) -> Packed<'s> {
        if self.is_compressed() { self.expand_into(scratch) } else { self.items() }
    }

    #[inline(never)]
    fn expand_into<'s>(&self, scratch: &'s mut Vec<u8>) -> Packed<'s> {
        scratch.resize(self.item_bytes(), 0);
        run_codec::expand(&self.buffer[HEADER_BYTES..], scratch);
        Packed::new(scratch, self.len())
    }

    /// Whether [`Self::compress`] would call zstd.
    pub(in crate::structures::list) fn is_worth_trying(&self) -> bool {
        !self.is_compressed() && self.edits_until_retry == 0 && self.bytes().len() <= COMPRESSED_BYTES_MAX
    }

    /// Brings the next try nearer, if the run has not shrunk enough at the last one.
    pub(in crate::structures::list) fn count_edit(&mut self) {
        self.edits_until_retry = self.edits_until_retry.saturating_sub(1);
    }

    /// Forgets that the run has not shrunk enough.
    pub(in crate::structures::list) fn allow_retry(&mut self) {
        self.edits_until_retry = 0;
    }

    /// Compresses the run, if it is worth trying and saves enough.
    pub(in crate::structures::list) fn compress(&mut self, compression: Compression) {
        if !self.is_worth_trying() {
            return;
        }
        let layout = Layout {
            item_bytes: self.bytes().len(),
            start: self.start as usize,
            capacity: self.buffer.capacity(),
        };
        let frame = run_codec::compress(self.bytes());
        let padded_bytes = (HEADER_BYTES + frame.len()).max(self.heap_bytes().div_ceil(RATIO_MAX));
        let capacity = class_bytes(padded_bytes);
        let fitted_bytes = class_bytes(layout.item_bytes);
        let saves_enough = capacity <= fitted_bytes - fitted_bytes / SAVED_PART_MIN;
        if !saves_enough && compression != Compression::Always {
            self.edits_until_retry = EDITS_UNTIL_RETRY;
            return;
        }
        let mut buffer = Vec::with_capacity(capacity);
        buffer.resize(HEADER_BYTES, 0);
        layout.write(&mut buffer);
        buffer.extend_from_slice(&frame);
        self.buffer = buffer;
        self.start = COMPRESSED;
    }

    /// Makes a compressed run plain.
    pub(in crate::structures::list) fn expand(&mut self) {
        assert!(self.is_compressed());
        let layout = Layout::read(&self.buffer);
        let mut buffer = Vec::with_capacity(layout.capacity);
        buffer.resize(layout.start + layout.item_bytes, 0);
        run_codec::expand(&self.buffer[HEADER_BYTES..], &mut buffer[layout.start..]);
        self.buffer = buffer;
        self.start = to_u32(layout.start);
    }

    /// As [`Self::fit`], also for a compressed run. That gives back its room when it is expanded.
    pub(in crate::structures::list) fn fit_any(&mut self) {
        if !self.is_compressed() {
            return self.fit();
        }
        let layout = Layout::read(&self.buffer);
        let capacity = class_bytes(layout.item_bytes);
        if capacity < layout.capacity {
            Layout { start: 0, capacity, ..layout }.write(&mut self.buffer);
        }
    }
}
