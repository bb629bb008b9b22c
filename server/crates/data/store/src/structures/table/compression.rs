//! Compresses the values of a table of keys, and keeps the sum of what that saves.
//!
//! These methods name a key by its hash alone, so that a caller can remember keys without their names. Of two keys with the same
//! hash they take the first, which does no harm: only the memory depends on whether a value is compressed.

use super::{Segments, Table, TakenKey};
use crate::structures::directory::tag_of;
use crate::structures::entry::Entry;
use crate::structures::segment::Segment;
use crate::{Big, Compressor, EntryRef, KeyHasher};

/// The index of the first entry whose key has this hash and tag.
fn index_of_hash(segment: &Segment, tag: u16, hasher: &KeyHasher, hash: u64) -> Option<usize> {
    let first = segment.lower_bound(tag);
    let mut candidates = segment.entries()[first..].iter().take_while(|entry| entry.tag() == tag);
    let offset = candidates.position(|entry| hasher.hash(entry.as_ref().key()) == hash)?;
    Some(first + offset)
}

impl Table {
    /// Compresses the key's value as the hasher's packing says, if that saves enough. Returns whether the key exists.
    ///
    /// From then on the table must be read through [`Self::keys`].
    pub fn compress(&mut self, hasher: &KeyHasher, hash: u64, compressor: &mut Compressor) -> bool {
        self.change_by_hash(hasher, hash, |entry| entry.compress(hasher, compressor)).is_some()
    }

    /// Gives the key's compressed value the current dictionary, if that makes it smaller.
    pub fn recompress(&mut self, hasher: &KeyHasher, hash: u64, compressor: &mut Compressor) {
        self.change_by_hash(hasher, hash, |entry| entry.recompress(hasher, compressor));
    }

    /// See [`List::compress_some`](crate::List::compress_some). `None` also if the key holds no big list.
    pub fn compress_list(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        from: usize,
        budget_bytes: &mut usize,
    ) -> Option<usize> {
        self.change_by_hash(hasher, hash, |entry| match entry.big_mut() {
            Some(Big::List(list)) => list.compress_some(hasher.packing(), from, budget_bytes),
            _ => None,
        })?
    }

    /// Makes the key's value plain.
    pub fn expand(&mut self, hasher: &KeyHasher, hash: u64) {
        self.change_by_hash(hasher, hash, Entry::expand);
    }

    pub(in crate::structures) fn get_by_hash(&self, hasher: &KeyHasher, hash: u64) -> Option<EntryRef<'_>> {
        let (segment, depth) = self.segments.of(hash);
        let at = index_of_hash(segment, tag_of(hash, depth), hasher, hash)?;
        Some(segment.entries()[at].as_ref())
    }

    fn change_by_hash<R>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> Option<R> {
        self.change_found(hash, |segment, tag| index_of_hash(segment, tag, hasher, hash), change)
    }

    /// How much more [`Self::used_bytes`] would be without compression.
    #[inline]
    pub fn saved_bytes(&self) -> isize {
        match &self.segments {
            Segments::One(_) => self.segment_saved_bytes as isize,
            Segments::Many(directory) => directory.saved_bytes,
        }
    }

    #[inline]
    pub(super) fn add_saved_bytes(&mut self, bytes: isize) {
        if bytes != 0 {
            self.set_saved_bytes(self.saved_bytes() + bytes);
        }
    }

    #[inline(never)]
    fn set_saved_bytes(&mut self, bytes: isize) {
        match (&self.segments, i32::try_from(bytes)) {
            (Segments::One(_), Ok(bytes)) => self.segment_saved_bytes = bytes,
            _ => self.make_directory().saved_bytes = bytes,
        }
    }
}

impl TakenKey {
    /// Makes its value plain, for a table that must have no compressed one.
    pub fn expand(&mut self) {
        self.entry.expand();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_few_keys_counts_savings_beyond_32_bits() {
        let hasher = KeyHasher::new(1);
        let mut table = Table::new();
        for (count, key) in (1..).zip([b"a", b"b", b"c", b"d"]) {
            table.set(&hasher, hasher.hash(key), key, b"v", None);
            table.add_saved_bytes(3 << 29);
            assert_eq!(table.saved_bytes(), count * (3 << 29));
        }
        table.add_saved_bytes(5 - table.saved_bytes());
        table.set(&hasher, hasher.hash(b"e"), b"e", b"v", None);
        assert!(matches!(table.segments, Segments::One(_)));
        assert_eq!((table.saved_bytes(), table.iter().count()), (5, 5));
    }
}
