//! Inserts many keys at once.

use super::{JOIN_ENTRIES, Segments, Table};
use crate::structures::directory::{DEPTH_MAX, tag_of};
use crate::structures::entry::{Entry, NewValue};
use crate::structures::graveyard::count_made;
use crate::structures::segment::SEGMENT_ENTRIES_MAX;
use crate::{EntryRef, KeyHasher};

/// A key's hash, and its position among the items.
type Hashed = (u64, usize);

impl Table {
    /// Inserts the items whose keys are new, and shows each entry to `inserted` with the position of its item. Of equal keys, the
    /// first counts. Returns the positions of the other items, in ascending order.
    ///
    /// The keys are inserted in the order of their hashes. So each segment is split before it is filled, and grows once.
    pub(in crate::structures) fn insert_new<'v, T, V: AsRef<[u8]>>(
        &mut self,
        hasher: &KeyHasher,
        items: &'v [T],
        key_and_value: impl Fn(&'v T) -> (&'v [u8], V),
        mut inserted: impl FnMut(usize, EntryRef<'_>),
    ) -> Vec<usize> {
        let (new, others) = self.partition_new(hasher, items.len(), |at| key_and_value(&items[at]).0);
        if self.len() < JOIN_ENTRIES && matches!(self.segments, Segments::Many(_)) {
            self.join(hasher);
        }
        let mut rest = &new[..];
        while let Some(&(first, _)) = rest.first() {
            let (segment, depth) = self.segments.of_mut(first);
            let count = rest.partition_point(|(hash, _)| (hash ^ first).leading_zeros() >= depth);
            if segment.len() + count > SEGMENT_ENTRIES_MAX && depth < DEPTH_MAX {
                self.split(hasher, first);
                continue;
            }
            self.heap_bytes -= segment.heap_bytes();
            segment.reserve(count);
            for &(hash, at) in &rest[..count] {
                let tag = tag_of(hash, depth);
                let (key, value) = key_and_value(&items[at]);
                let entry = Entry::new(tag, key, NewValue::String(value.as_ref()), None);
                self.heap_bytes += entry.own_bytes();
                inserted(at, entry.as_ref());
                let place = if segment.ends_before(tag) { segment.len() } else { segment.lower_bound(tag) };
                segment.insert(place, entry);
                count_made();
            }
            self.heap_bytes += segment.heap_bytes();
            self.count_inserted(count);
            rest = &rest[count..];
        }
        others
    }

    /// The new keys in the order of their hashes, and the positions of the others.
    fn partition_new<'v>(
        &self,
        hasher: &KeyHasher,
        count: usize,
        key_at: impl Fn(usize) -> &'v [u8],
    ) -> (Vec<Hashed>, Vec<usize>) {
        let mut hashed: Vec<Hashed> = (0..count).map(|at| (hasher.hash(key_at(at)), at)).collect();
        hashed.sort_unstable_by_key(|(hash, _)| *hash);
        for equals in hashed.chunk_by_mut(|a, b| a.0 == b.0).filter(|equals| equals.len() > 1) {
            equals.sort_unstable_by_key(|(_, at)| (key_at(*at), *at));
        }
        let mut others = Vec::new();
        let mut previous: Option<Hashed> = None;
        hashed.retain(|&(hash, at)| {
            let is_repeated = previous
                .replace((hash, at))
                .is_some_and(|last| last.0 == hash && key_at(last.1) == key_at(at));
            let (segment, depth) = self.segments.of(hash);
            let tag = tag_of(hash, depth);
            let is_new = !is_repeated && (segment.ends_before(tag) || segment.get(tag, key_at(at)).is_none());
            if !is_new {
                others.push(at);
            }
            is_new
        });
        others.sort_unstable();
        (hashed, others)
    }
}
