//! The table of a big hash as one run of bytes, which can be compressed. The bytes never leave the process.
//!
//! ```text
//! the hasher's seed u64 | the directory's layout, or 0 | per segment: fields u32, capacity u32 | names and values as packed items
//! ```
//!
//! The table comes back with the same order of fields, and takes the same memory. So no reply shows that it was flat. The seed
//! lets any reader rebuild it, and costs almost nothing after compression, because every value in a dictionary begins with it.

use super::{Segments, Table};
use crate::packed::{Packed, PackedIter, put_item};
use crate::size_class::class_bytes;
use crate::structures::directory::{Directory, tag_of};
use crate::structures::entry::{Entry, NewValue};
use crate::structures::segment::Segment;
use crate::{HashFields, KeyHasher};

/// Takes the place of a directory's layout, which begins with its number of segments.
const NO_DIRECTORY: usize = 0;

/// Reads the numbers at the start of a flat table.
struct Header<'a>(&'a [u8]);

impl Header<'_> {
    fn take<const BYTES: usize>(&mut self) -> [u8; BYTES] {
        let (first, rest) = self.0.split_first_chunk().expect("a flat table has a header");
        self.0 = rest;
        *first
    }

    fn number(&mut self) -> usize {
        u32::from_le_bytes(self.take()) as usize
    }
}

struct SegmentSize {
    fields: usize,
    capacity: usize,
}

impl Table {
    /// Appends the table's flat form. Its entries must be strings without expiry.
    pub(in crate::structures) fn flatten(&self, hasher: &KeyHasher, out: &mut Vec<u8>) {
        debug_assert!(!self.has_expiries());
        out.extend_from_slice(&hasher.seed().to_le_bytes());
        let mut write = |number: usize| {
            let number = u32::try_from(number).expect("a table has fewer than 2^32 entries");
            out.extend_from_slice(&number.to_le_bytes());
        };
        match &self.segments {
            Segments::One(segment) => {
                write(NO_DIRECTORY);
                write(segment.len());
                write(segment.capacity());
            }
            Segments::Many(directory) => {
                write(directory.nodes().len());
                directory.write_layout(&mut write);
                for segment in directory.segments() {
                    write(segment.len());
                    write(segment.capacity());
                }
            }
        }
        for field in self.iter() {
            put_item(out, field.key());
            put_item(out, field.bytes());
        }
    }

    /// Undoes [`Self::flatten`].
    pub(in crate::structures) fn from_flat(flat: &[u8]) -> Self {
        let mut header = Header(flat);
        let hasher = KeyHasher::new(u64::from_le_bytes(header.take()));
        let segment_count = header.number();
        let directory =
            (segment_count != NO_DIRECTORY).then(|| Directory::of_layout(segment_count, || header.number()));
        let mut read_size = || SegmentSize { fields: header.number(), capacity: header.number() };
        let mut table = Self::new();
        let Some(mut directory) = directory else {
            let size = read_size();
            let mut items = Packed::new(header.0, 2 * size.fields).iter();
            table.segments = Segments::One(table.build_segment(&hasher, 0, &size, &mut items));
            return table;
        };
        let sizes: Vec<_> = std::iter::repeat_with(read_size).take(segment_count).collect();
        let fields: usize = sizes.iter().map(|size| size.fields).sum();
        let mut items = Packed::new(header.0, 2 * fields).iter();
        for ((depth, segment), size) in directory.segments_with_depths().zip(&sizes) {
            *segment = table.build_segment(&hasher, depth, size, &mut items);
        }
        table.heap_bytes += directory.own_bytes();
        table.segments = Segments::Many(Box::new(directory));
        table
    }

    /// A table of one segment that has the fields of a compact hash in their order.
    pub(in crate::structures) fn of_sorted_fields(hasher: &KeyHasher, fields: HashFields<'_>) -> Self {
        let mut items = Vec::new();
        for field in fields.iter() {
            put_item(&mut items, field.name);
            put_item(&mut items, field.value);
        }
        let word_bytes = size_of::<Entry>();
        let size = SegmentSize {
            fields: fields.len(),
            capacity: class_bytes(fields.len() * word_bytes) / word_bytes,
        };
        let mut table = Self::new();
        let segment = table.build_segment(hasher, 0, &size, &mut Packed::new(&items, 2 * size.fields).iter());
        table.segments = Segments::One(segment);
        table
    }

    /// Makes a segment of the next fields, and counts it as a part of this table.
    fn build_segment(
        &mut self,
        hasher: &KeyHasher,
        depth: u32,
        size: &SegmentSize,
        items: &mut PackedIter<'_>,
    ) -> Segment {
        let mut entries = Vec::with_capacity(size.capacity);
        for _ in 0..size.fields {
            let name = items.next().expect("a flat table has all its names");
            let value = items.next().expect("a flat table has all its values");
            let tag = tag_of(hasher.hash(name.as_bytes()), depth);
            let entry = Entry::new(tag, name.as_bytes(), NewValue::String(value.as_bytes()), None);
            self.heap_bytes += entry.own_bytes();
            entries.push(entry);
        }
        let segment = Segment::of_sorted(entries);
        self.heap_bytes += segment.heap_bytes();
        self.count_inserted(size.fields);
        segment
    }
}
