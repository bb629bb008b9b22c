//! Segments of one large table, found by the top bits of a key's hash: extendible hashing.
//!
//! The index has `2^depth` places. A segment of depth d holds all hashes with its d top bits and stands in the
//! `2^(depth - d)` neighbouring places that begin with them. A full segment splits into two of depth d + 1; only
//! when d is the index's depth already does the index double.

use std::ops::ControlFlow;

use super::entry::Entry;
use super::segment::{DefragEntry, SEGMENT_ENTRIES_MAX, Segment};
use crate::Defrag;
use crate::Stamp;
use crate::hash::KeyHasher;

/// Deepest segment: depth and tag together fit the bits of a `ScanPosition` that are not spare, and no memory
/// holds the `2^23 * SEGMENT_ENTRIES_MAX / 2` keys that it would take to get here. A segment that is full at
/// this depth just grows.
pub(super) const DEPTH_MAX: u32 = 23;

/// The bits of a hash that a segment of that depth sorts by.
#[inline]
pub(super) fn tag_of(hash: u64, depth: u32) -> u16 {
    ((hash << depth) >> 48) as u16
}

pub(super) struct Directory {
    depth: u32,
    index: Vec<u32>,
    segments: Vec<Node>,
    /// See [`super::table::Table::saved_bytes`].
    pub(super) saved_bytes: isize,
}

/// What a change did to the directory's memory, in bytes.
pub(super) struct Resized {
    pub(super) freed: usize,
    pub(super) taken: usize,
}

/// A segment and how many of the hash's top bits all its keys share.
pub(super) struct Node {
    depth: u32,
    segment: Segment,
}

impl Node {
    pub(super) fn segment(&self) -> &Segment {
        &self.segment
    }
}

impl Directory {
    /// A directory of one segment, which the caller splits.
    pub(super) fn new(segment: Segment, saved_bytes: isize) -> Self {
        Self { depth: 0, index: vec![0], segments: vec![Node { depth: 0, segment }], saved_bytes }
    }

    /// Gives `write` the numbers from which [`Self::of_layout`] makes the same directory.
    pub(super) fn write_layout(&self, mut write: impl FnMut(usize)) {
        write(self.depth as usize);
        write(self.index.capacity());
        self.index.iter().for_each(|segment| write(*segment as usize));
        write(self.segments.capacity());
        self.segments.iter().for_each(|node| write(node.depth as usize));
    }

    /// A directory of so many empty segments. `read` returns the numbers of [`Self::write_layout`].
    pub(super) fn of_layout(segment_count: usize, mut read: impl FnMut() -> usize) -> Self {
        let depth = read() as u32;
        let mut index = Vec::with_capacity(read());
        index.resize_with(1 << depth, || read() as u32);
        let mut segments = Vec::with_capacity(read());
        segments.resize_with(segment_count, || Node { depth: read() as u32, segment: Segment::default() });
        Self { depth, index, segments, saved_bytes: 0 }
    }

    /// All segments in the order of [`Self::nodes`], each with its depth.
    pub(super) fn segments_with_depths(&mut self) -> impl Iterator<Item = (u32, &mut Segment)> {
        self.segments.iter_mut().map(|node| (node.depth, &mut node.segment))
    }

    #[inline]
    fn place(&self, hash: u64) -> usize {
        // Two shifts: at depth 0 all 64 bits go.
        ((hash >> 1) >> (63 - self.depth)) as usize
    }

    /// The segment for that hash, and its depth.
    #[inline]
    pub(super) fn segment(&self, hash: u64) -> (&Segment, u32) {
        let node = &self.segments[self.index[self.place(hash)] as usize];
        (&node.segment, node.depth)
    }

    /// The segment for that hash, and its depth.
    #[inline]
    pub(super) fn segment_mut(&mut self, hash: u64) -> (&mut Segment, u32) {
        let place = self.place(hash);
        let node = &mut self.segments[self.index[place] as usize];
        (&mut node.segment, node.depth)
    }

    /// All segments, in no order.
    pub(super) fn segments_mut(&mut self) -> impl Iterator<Item = &mut Segment> {
        self.segments.iter_mut().map(|node| &mut node.segment)
    }

    /// The segments in the order of their hashes, from one that the dice chose on, each once.
    pub(super) fn segments_from(&self, dice: u64) -> impl Iterator<Item = &Segment> {
        let start = self.place(dice);
        let mut last = None;
        (0..self.index.len()).filter_map(move |step| {
            let segment = self.index[(start + step) % self.index.len()];
            (last.replace(segment) != Some(segment)).then(|| &self.segments[segment as usize].segment)
        })
    }

    /// Takes some entry out of a directory that is being taken apart.
    pub(super) fn pop_entry(&mut self) -> Option<Entry> {
        loop {
            if let Some(entry) = self.segments.last_mut()?.segment.pop() {
                return Some(entry);
            }
            self.segments.pop();
        }
    }

    /// All segments, in no order.
    pub(super) fn nodes(&self) -> &[Node] {
        &self.segments
    }

    /// As [`Self::nodes`].
    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter().map(Node::segment)
    }

    /// Bytes of the directory itself, without its segments' arrays.
    pub(super) fn own_bytes(&self) -> usize {
        size_of::<Self>()
            + self.index.capacity() * size_of::<u32>()
            + self.segments.capacity() * size_of::<Node>()
    }

    /// Splits the segment for that hash in two, if it is not at the greatest depth.
    ///
    /// Touches the segment's entries (to hash their keys again) and, where the index doubles, the index.
    pub(super) fn split(&mut self, hasher: &KeyHasher, hash: u64) -> Resized {
        let at = self.index[self.place(hash)] as usize;
        let depth = self.segments[at].depth;
        if depth == DEPTH_MAX {
            return Resized { freed: 0, taken: 0 };
        }
        let freed = self.own_bytes() + self.segments[at].segment.heap_bytes();
        if depth == self.depth {
            self.index = self.index.iter().flat_map(|&segment| [segment, segment]).collect();
            self.depth += 1;
        }
        let (entries, mut stamps) = std::mem::take(&mut self.segments[at].segment).into_parts();
        entries.iter().for_each(Entry::prefetch);
        let mut stamps = stamps.drain(..);
        let mut halves = [(); 2].map(|()| (Vec::with_capacity(SEGMENT_ENTRIES_MAX), Vec::new()));
        for mut entry in entries {
            let hash = hasher.hash(entry.as_ref().key());
            entry.set_tag(tag_of(hash, depth + 1));
            let (entries, its_stamps) = &mut halves[((hash << depth) >> 63) as usize];
            entries.push(entry);
            its_stamps.extend(stamps.next());
        }
        let other = u32::try_from(self.segments.len()).expect("at most 2^DEPTH_MAX segments");
        let [low, high] = halves.map(|(entries, stamps)| Segment::from_parts(entries, stamps));
        let arrays = low.heap_bytes() + high.heap_bytes();
        self.segments[at] = Node { depth: depth + 1, segment: low };
        self.segments.push(Node { depth: depth + 1, segment: high });

        let span = 1 << (self.depth - depth);
        let first = self.place(hash) & !(span - 1);
        self.index[first + span / 2..first + span].fill(other);
        Resized { freed, taken: self.own_bytes() + arrays }
    }

    /// All entries as one segment, for a table that has become small.
    pub(super) fn into_segment(self, hasher: &KeyHasher) -> Segment {
        let mut entries = Vec::with_capacity(SEGMENT_ENTRIES_MAX);
        let mut stamps = Vec::new();
        let mut is_stamped = false;
        for node in self.segments {
            let (its_entries, its_stamps) = node.segment.into_parts();
            is_stamped |= !its_stamps.is_empty();
            entries.extend(its_entries);
            stamps.extend(its_stamps);
            // A segment that none was noted of has none.
            stamps.resize(entries.len(), Stamp::UNSET);
        }
        for entry in &mut entries {
            entry.set_tag(tag_of(hasher.hash(entry.as_ref().key()), 0));
        }
        Segment::from_parts(entries, if is_stamped { stamps } else { Vec::new() })
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>, visit: &mut DefragEntry<'_>) -> ControlFlow<()> {
        step.vec(&mut self.index);
        step.vec(&mut self.segments);
        step.each(self.segments.len(), |step, at| self.segments[at].segment.defrag(step, visit))
    }
}
