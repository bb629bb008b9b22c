//! The keys of one slot.

mod bulk;
mod compression;
mod flat;

use std::ops::ControlFlow;

use super::collection::Big;
use super::collection::{Type, empty_packed};
use super::directory::{DEPTH_MAX, Directory, Node, Resized, tag_of};
use super::entry::{Entry, NewValue};
use super::graveyard::{Grave, bury, cost_of, count_made};
use super::segment::{DefragEntry, PREFETCHED_ENTRIES, SEGMENT_ENTRIES_MAX, Segment};
use crate::Defrag;
use crate::prefetch::prefetch;
use crate::{EntryRef, KeyHasher, ScanPosition, Stamp};

const _: () = assert!(size_of::<Table>() <= 64, "a node has 16384 of them, most of them empty at first");
const _: () = assert!(
    DEPTH_MAX + 16 + ScanPosition::SPARE_BITS <= ScanPosition::BITS,
    "a segment's depth and a tag make a position"
);

/// An insertion into a table that has shrunk below this many entries makes it one segment again.
const JOIN_ENTRIES: usize = SEGMENT_ENTRIES_MAX / 4;

/// What a look-up loads, one after the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PrefetchDepth {
    /// The table itself.
    Table,
    /// Its array, where the key should be.
    Words,
    /// The key's entry.
    Entry,
}

/// The keys of one slot, with their values and expiries; a key is looked up together with its hash.
///
/// Every operation must be given hashes of the same [`KeyHasher`]. An empty table has no memory of its own.
#[derive(Default)]
pub struct Table {
    segments: Segments,
    len: u32,
    /// [`Self::saved_bytes`] of a table of one segment. A directory has the sum of its table, and holds any that this field cannot.
    segment_saved_bytes: i32,
    timed: Timed,
    heap_bytes: usize,
}

/// How many entries have an expiry, and how many hold parts that have one.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Timed {
    keys: u32,
    with_parts: u32,
}

impl Timed {
    #[inline]
    fn add(&mut self, entry: &Entry) {
        self.keys += u32::from(entry.as_ref().is_volatile());
        self.with_parts += u32::from(entry.as_ref().has_expiring_parts());
    }

    #[inline]
    fn subtract(&mut self, entry: &Entry) {
        self.keys -= u32::from(entry.as_ref().is_volatile());
        self.with_parts -= u32::from(entry.as_ref().has_expiring_parts());
    }
}

/// A key that was taken out of its table: its value and expiry, and what was noted of its use.
pub struct TakenKey {
    entry: Entry,
    stamp: Stamp,
}

impl TakenKey {
    /// See [`KeyRef::duplicate`](crate::KeyRef::duplicate).
    pub(super) fn duplicate(entry: EntryRef<'_>, key: &[u8]) -> Option<Self> {
        let new = |value| Entry::new(0, key, value, entry.expire_at_ms());
        let entry = match entry.big() {
            None if entry.compressed().is_some() => return None,
            None if let Some(string) = entry.string() => new(NewValue::String(string)),
            None => new(NewValue::Packed(entry.bytes())),
            Some(Big::List(list)) => {
                let mut entry = new(NewValue::String(&[]));
                entry.set_big(Box::new(Big::List(list.duplicate())));
                entry
            }
            Some(_) => return None,
        };
        Some(Self { entry, stamp: Stamp::UNSET })
    }

    /// Bytes that it takes from the allocator.
    pub fn heap_bytes(&self) -> usize {
        self.entry.heap_bytes()
    }
}

enum Segments {
    One(Segment),
    Many(Box<Directory>),
}

impl Default for Segments {
    fn default() -> Self {
        Self::One(Segment::default())
    }
}

impl Segments {
    #[inline]
    fn of(&self, hash: u64) -> (&Segment, u32) {
        match self {
            Self::One(segment) => (segment, 0),
            Self::Many(directory) => directory.segment(hash),
        }
    }

    #[inline]
    fn of_mut(&mut self, hash: u64) -> (&mut Segment, u32) {
        match self {
            Self::One(segment) => (segment, 0),
            Self::Many(directory) => directory.segment_mut(hash),
        }
    }
}

impl Table {
    /// An empty table.
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of keys.
    #[inline]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Number of keys that have an expiry.
    #[inline]
    pub fn volatile_len(&self) -> usize {
        self.timed.keys as usize
    }

    /// Whether a key, or a field of a key's hash, has an expiry.
    #[inline]
    pub fn has_expiries(&self) -> bool {
        self.timed != Timed::default()
    }

    /// Bytes that the table takes from the allocator, exactly as size classes have it; without the table's own
    /// struct.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// The key's entry.
    #[inline]
    pub fn get(&self, hash: u64, key: &[u8]) -> Option<EntryRef<'_>> {
        let (segment, depth) = self.segments.of(hash);
        segment.get(tag_of(hash, depth), key)
    }

    /// The few entries whose keys may have that hash.
    pub(super) fn candidates(&self, hash: u64) -> impl Iterator<Item = EntryRef<'_>> {
        let (segment, depth) = self.segments.of(hash);
        let tag = tag_of(hash, depth);
        let from = segment.entries()[segment.lower_bound(tag)..].iter();
        from.take_while(move |entry| entry.tag() == tag).map(Entry::as_ref)
    }

    /// The key's entry, and what is noted of its use becomes what `note` makes of it.
    #[inline]
    pub fn get_noting(
        &mut self,
        hash: u64,
        key: &[u8],
        note: impl FnOnce(Stamp) -> Stamp,
    ) -> Option<EntryRef<'_>> {
        let (segment, depth) = self.segments.of_mut(hash);
        let at = segment.find(tag_of(hash, depth), key).ok()?;
        let bytes = segment.heap_bytes();
        let stamp = segment.stamp_mut(at);
        *stamp = note(*stamp);
        self.heap_bytes += segment.heap_bytes() - bytes;
        Some(segment.entries()[at].as_ref())
    }

    /// What is noted of the key's use; `None` where there is no key.
    pub fn stamp(&self, hash: u64, key: &[u8]) -> Option<Stamp> {
        let (segment, depth) = self.segments.of(hash);
        segment.find(tag_of(hash, depth), key).ok().map(|at| segment.stamp(at))
    }

    /// Forgets what is noted of all keys' use.
    pub fn forget_stamps(&mut self) {
        let forget = |segment: &mut Segment| {
            let bytes = segment.heap_bytes();
            segment.forget_stamps();
            bytes - segment.heap_bytes()
        };
        self.heap_bytes -= match &mut self.segments {
            Segments::One(segment) => forget(segment),
            Segments::Many(directory) => directory.segments_mut().map(forget).sum(),
        };
    }

    /// Visits up to `count` keys that follow each other in the order of their hashes, and what is noted of their use,
    /// from a place that the dice choose: with hashes as they are, as good as keys chosen each for itself. With
    /// `only_volatile` those with an expiry.
    ///
    /// Looks at the words of some ten thousand keys at most, so it may find nothing in a large table with few such keys.
    pub fn sample<'t>(
        &'t self,
        dice: u64,
        count: usize,
        only_volatile: bool,
        visit: &mut dyn FnMut(EntryRef<'t>, Stamp),
    ) {
        const SEGMENTS_MAX: usize = 32;
        let mut left = count;
        let mut visit_some = |segment: &'t Segment| {
            let len = segment.len();
            // The low bits: the high ones have chosen the segment.
            let start = (dice as u32 as usize).checked_rem(len).unwrap_or(0);
            for at in (start..len).chain(0..start) {
                let entry = segment.entries()[at].as_ref();
                if left == 0 {
                    return false;
                }
                if !only_volatile || entry.is_volatile() {
                    visit(entry, segment.stamp(at));
                    left -= 1;
                }
            }
            left > 0
        };
        match &self.segments {
            Segments::One(segment) => {
                visit_some(segment);
            }
            Segments::Many(directory) => {
                let _ = directory.segments_from(dice).take(SEGMENTS_MAX).all(visit_some);
            }
        }
    }

    /// Starts loading what looking up a key of that hash needs, up to `depth`; without waiting, if the earlier
    /// depths were loaded some time ago.
    #[inline]
    pub fn prefetch(&self, hash: u64, depth: PrefetchDepth) {
        match depth {
            PrefetchDepth::Table => prefetch(self),
            PrefetchDepth::Words => {
                let (segment, depth) = self.segments.of(hash);
                segment.prefetch_words(tag_of(hash, depth));
            }
            PrefetchDepth::Entry => {
                let (segment, depth) = self.segments.of(hash);
                segment.prefetch_entry(tag_of(hash, depth));
            }
        }
    }

    /// Sets a key to a string with this expiry (Unix ms), whether or not it was there; returns whether it was.
    #[inline]
    pub fn set(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        value: &[u8],
        expire_at_ms: Option<u64>,
    ) -> bool {
        self.set_value(hasher, hash, key, NewValue::String(value), expire_at_ms)
    }

    /// As [`Self::set`], also for a packed collection.
    #[inline]
    pub fn set_value(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        value: NewValue<'_>,
        expire_at_ms: Option<u64>,
    ) -> bool {
        let existed = self.change_entry(hash, key, |entry| entry.set(value, expire_at_ms)).is_some();
        if !existed {
            self.insert(hasher, hash, key, value, expire_at_ms);
        }
        existed
    }

    /// Sets a key's expiry (Unix ms) or takes it away; returns whether the key is there.
    pub fn set_expire(&mut self, hash: u64, key: &[u8], expire_at_ms: Option<u64>) -> bool {
        self.change_entry(hash, key, |entry| entry.set_expire(expire_at_ms)).is_some()
    }

    /// Writes `bytes` into the key's string from `offset` on.
    ///
    /// The string grows as needed, with zeros where nothing was. A missing key begins as an empty string without
    /// expiry, one of another type as an empty string. Otherwise the expiry stays. The string must stay below 4 GiB.
    pub fn patch(&mut self, hasher: &KeyHasher, hash: u64, key: &[u8], offset: usize, bytes: &[u8]) {
        let change = |entry: &mut Entry| {
            if entry.as_ref().string().is_none() {
                entry.set(NewValue::String(&[]), entry.as_ref().expire_at_ms());
            }
            entry.patch(offset, bytes);
        };
        if self.change(hash, key, change).is_none() {
            if offset == 0 {
                self.insert(hasher, hash, key, NewValue::String(bytes), None);
            } else {
                self.insert(hasher, hash, key, NewValue::String(&[]), None);
                self.change(hash, key, |entry| entry.patch(offset, bytes));
            }
        }
    }

    /// Cuts the key's string to at most `len` bytes.
    pub fn truncate(&mut self, hash: u64, key: &[u8], len: usize) {
        self.change(hash, key, |entry| {
            let old_len = entry.as_ref().string().map_or(0, <[u8]>::len);
            if old_len > len {
                entry.splice(len..old_len, &[]);
            }
        });
    }

    /// As [`Self::change_collection`] for one of that type, which begins empty where the key is missing or holds another.
    pub(super) fn make_or_change_collection<R>(
        &mut self,
        hasher: &KeyHasher,
        (hash, key): (u64, &[u8]),
        kind: Type,
        mut change: impl FnMut(&mut Entry) -> R,
    ) -> R {
        let mut change = |entry: &mut Entry| {
            if entry.as_ref().value().type_of() != kind {
                entry.set(NewValue::Packed(&empty_packed(kind)), entry.as_ref().expire_at_ms());
            }
            change(entry)
        };
        self.change_collection(hash, key, &mut change).unwrap_or_else(|| {
            self.insert(hasher, hash, key, NewValue::Packed(&empty_packed(kind)), None);
            self.change_collection(hash, key, &mut change).expect("just inserted")
        })
    }

    /// Changes the key's collection, and removes the key if nothing is left of it. `None` where there is no key.
    pub(super) fn change_collection<R>(
        &mut self,
        hash: u64,
        key: &[u8],
        change: impl FnOnce(&mut Entry) -> R,
    ) -> Option<R> {
        let change = |entry: &mut Entry| {
            let result = change(entry);
            (result, entry.as_ref().value().is_empty_collection())
        };
        let (result, is_empty) = self.change(hash, key, change)?;
        if is_empty {
            self.remove(hash, key);
        }
        Some(result)
    }

    /// Removes a key; returns whether it was there.
    #[inline]
    pub fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        self.remove_entry(hash, key).is_some()
    }

    /// Takes a key out, to be [put](Self::put) under another name or into another table.
    pub fn take(&mut self, hash: u64, key: &[u8]) -> Option<TakenKey> {
        let stamp = self.stamp(hash, key)?;
        self.remove_entry(hash, key).map(|entry| TakenKey { entry, stamp })
    }

    /// As [`Self::take`], but the key keeps its place and its expiry, and holds an empty string.
    pub fn take_value(&mut self, hash: u64, key: &[u8]) -> Option<TakenKey> {
        let stamp = self.stamp(hash, key)?;
        self.change_entry(hash, key, |entry| {
            let empty = Entry::new(entry.tag(), key, NewValue::String(&[]), entry.as_ref().expire_at_ms());
            TakenKey { entry: std::mem::replace(entry, empty), stamp }
        })
    }

    /// Puts what was taken out under this name, in the place of what has it; without copying a big collection.
    pub fn put(&mut self, hasher: &KeyHasher, hash: u64, key: &[u8], taken: TakenKey) {
        let TakenKey { entry, stamp } = taken;
        self.remove(hash, key);
        let mut entry = if entry.as_ref().key() == key { entry } else { entry.renamed(key) };
        let saved_bytes = entry.as_ref().saved_bytes();
        self.insert_made(hasher, hash, |tag| {
            entry.set_tag(tag);
            entry
        });
        self.add_saved_bytes(saved_bytes);
        if stamp != Stamp::UNSET {
            let _ = self.get_noting(hash, key, |_| stamp);
        }
    }

    fn remove_entry(&mut self, hash: u64, key: &[u8]) -> Option<Entry> {
        let (segment, depth) = self.segments.of_mut(hash);
        let at = segment.find(tag_of(hash, depth), key).ok()?;
        let bytes = segment.heap_bytes();
        let entry = segment.remove(at);
        self.heap_bytes -= entry.heap_bytes() + bytes - segment.heap_bytes();
        self.timed.subtract(&entry);
        self.add_saved_bytes(-entry.as_ref().saved_bytes());
        self.len -= 1;
        if self.len == 0 {
            *self = Self::new();
        }
        Some(entry)
    }

    /// Steps through the keys in order of their hashes.
    ///
    /// Begins at position `from`, gives `visit` all keys of each position that it comes to, and stops between
    /// positions once `budget` keys (at least one) were visited. Returns the position to go on from, or `None`
    /// at the end. The positions returned have [`ScanPosition::SPARE_BITS`] zeros at their end.
    ///
    /// Stepping through a whole table while it changes visits every key that was there all the time exactly
    /// once: a key is before a position or not, whatever the table's size.
    pub fn scan<'t>(
        &'t self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        visit: &mut dyn FnMut(EntryRef<'t>),
    ) -> Option<ScanPosition> {
        self.scan_while(hasher, from, budget, &mut |entry| {
            visit(entry);
            true
        })
    }

    /// As [`Self::scan`], which also ends behind the position of a key for which `visit` returns false.
    pub fn scan_while<'t>(
        &'t self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        visit: &mut dyn FnMut(EntryRef<'t>) -> bool,
    ) -> Option<ScanPosition> {
        self.scan_where(hasher, from, budget, |_| true, visit)
    }

    /// As [`Self::scan_while`] for the entries that `is_for_visit` chooses by their words; the others count for the budget, too.
    fn scan_where<'t>(
        &'t self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        is_for_visit: impl Fn(&Entry) -> bool,
        visit: &mut dyn FnMut(EntryRef<'t>) -> bool,
    ) -> Option<ScanPosition> {
        let budget = budget.max(1);
        let mut visited = 0;
        let mut wanted = true;
        let mut position = from.get();
        loop {
            let first_hash = ScanPosition::new(position)?.first_hash();
            let (segment, depth) = self.segments.of(first_hash);
            let first_tag = tag_of(first_hash, depth);
            // After a table has become smaller, or for a key's own position, `from` may lie between two keys of
            // the same tag: then the hash itself tells which are before.
            let splits_tag = first_hash << depth << 16 != 0;
            let tag_shift = ScanPosition::BITS - 16 - depth;
            let prefix = position >> (tag_shift + 16) << (tag_shift + 16);

            let mut last_tag = None;
            let entries = &segment.entries()[segment.lower_bound(first_tag)..];
            let mut ahead = entries.iter().take(budget - visited).filter(|entry| is_for_visit(entry));
            ahead.by_ref().take(PREFETCHED_ENTRIES).for_each(Entry::prefetch);
            for entry in entries {
                let tag = entry.tag();
                if (visited >= budget || !wanted) && last_tag != Some(tag) {
                    return ScanPosition::new(prefix | u64::from(tag) << tag_shift);
                }
                let is_before = splits_tag
                    && tag == first_tag
                    && ScanPosition::of_hash(hasher.hash(entry.as_ref().key())) < from;
                if !is_before {
                    if is_for_visit(entry) {
                        ahead.next().inspect(|entry| entry.prefetch());
                        wanted &= visit(entry.as_ref());
                    }
                    visited += 1;
                    last_tag = Some(tag);
                }
            }
            position = prefix + (1 << (tag_shift + 16));
            if visited >= budget || !wanted {
                return ScanPosition::new(position);
            }
        }
    }

    /// All entries: those of a table of one segment in the order of their hashes.
    pub fn iter(&self) -> TableIter<'_> {
        let (one, many) = match &self.segments {
            Segments::One(segment) => (Some(segment), None),
            Segments::Many(directory) => (None, Some(directory.nodes())),
        };
        TableIter {
            entries: one.map_or(&[][..], Segment::entries).iter(),
            nodes: many.unwrap_or_default().iter(),
        }
    }

    /// As [`Self::scan_while`], but `visit` gets only the keys that have an expiry, or fields with one.
    ///
    /// `budget` bounds the keys gone over, with an expiry or without; the latter cost no look into memory.
    pub fn scan_volatile<'t>(
        &'t self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        visit: &mut dyn FnMut(EntryRef<'t>) -> bool,
    ) -> Option<ScanPosition> {
        if !self.has_expiries() {
            return None;
        }
        let is_timed = |entry: &Entry| entry.as_ref().is_volatile() || entry.as_ref().has_expiring_parts();
        self.scan_where(hasher, from, budget, is_timed, visit)
    }

    /// Some key, chosen by the dice; `None` in an empty table.
    ///
    /// All keys are equally likely, also if they cover only a part of the hashes.
    pub fn random(&self, dice: u64) -> Option<EntryRef<'_>> {
        let cells = self.cell_count();
        let draw = |count: usize| {
            let bits = rapidhash::v3::rapidhash_v3([dice, count as u64].map(u64::to_le_bytes).as_flattened());
            self.cell(bits as usize % cells)
        };
        // After as many empty cells as there are segments, counting through the segments is no slower.
        let drawn = (0..cells / SEGMENT_ENTRIES_MAX).find_map(draw);
        drawn.or_else(|| self.iter().nth((dice as usize).checked_rem(self.len())?))
    }

    /// The number of cells. Each key is in exactly one, so drawing cells until one has a key is a fair choice.
    pub(super) fn cell_count(&self) -> usize {
        match &self.segments {
            Segments::One(segment) => segment.len(),
            Segments::Many(directory) => directory.nodes().len() * SEGMENT_ENTRIES_MAX,
        }
    }

    /// The key in a cell, in constant time.
    pub(super) fn cell(&self, cell: usize) -> Option<EntryRef<'_>> {
        let (segment, at) = match &self.segments {
            Segments::One(segment) => (segment, cell),
            Segments::Many(directory) => {
                (directory.nodes().get(cell / SEGMENT_ENTRIES_MAX)?.segment(), cell % SEGMENT_ENTRIES_MAX)
            }
        };
        segment.entries().get(at).map(Entry::as_ref)
    }

    /// Frees entries until the budget is spent, at least one; returns how many. The table is of no other use any more, and
    /// empty when all are gone.
    pub(super) fn take_apart(&mut self, budget: &mut usize) -> usize {
        let before = self.len();
        while self.len > 0 {
            let entry = match &mut self.segments {
                Segments::One(segment) => segment.pop(),
                Segments::Many(directory) => directory.pop_entry(),
            };
            let entry = entry.expect("the entries are in segments");
            *budget = budget.saturating_sub(cost_of(entry.own_bytes()));
            self.len -= 1;
            if *budget == 0 {
                break;
            }
        }
        before - self.len()
    }

    /// As [`Self::change_entry`], for a change of a part of the value. A compressed value is expanded first.
    #[inline]
    fn change<R>(&mut self, hash: u64, key: &[u8], change: impl FnOnce(&mut Entry) -> R) -> Option<R> {
        self.change_entry(hash, key, |entry| {
            entry.expand();
            change(entry)
        })
    }

    /// Changes the key's entry and keeps the sums right; `None` where there is none. The value may be compressed.
    #[inline]
    fn change_entry<R>(&mut self, hash: u64, key: &[u8], change: impl FnOnce(&mut Entry) -> R) -> Option<R> {
        self.change_found(hash, |segment, tag| segment.find(tag, key).ok(), change)
    }

    /// As [`Self::change_entry`], for the entry whose index `find` returns.
    #[inline]
    fn change_found<R>(
        &mut self,
        hash: u64,
        find: impl FnOnce(&Segment, u16) -> Option<usize>,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> Option<R> {
        let (segment, depth) = self.segments.of_mut(hash);
        let at = find(segment, tag_of(hash, depth))?;
        let entry = segment.entry_mut(at);
        self.heap_bytes -= entry.heap_bytes();
        self.timed.subtract(entry);
        let saved_before = entry.as_ref().saved_bytes();
        let result = change(entry);
        self.heap_bytes += entry.heap_bytes();
        self.timed.add(entry);
        let saved_after = entry.as_ref().saved_bytes();
        self.add_saved_bytes(saved_after - saved_before);
        Some(result)
    }

    #[inline]
    fn count_inserted(&mut self, count: usize) {
        self.len = u32::try_from(self.len() + count).expect("a table has fewer than 2^32 entries");
    }

    fn insert(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        value: NewValue<'_>,
        expire_at_ms: Option<u64>,
    ) {
        self.insert_made(hasher, hash, |tag| Entry::new(tag, key, value, expire_at_ms));
    }

    /// Inserts the entry that `make` makes for its tag; the key is not there.
    fn insert_made(&mut self, hasher: &KeyHasher, hash: u64, make: impl FnOnce(u16) -> Entry) {
        if self.segments.of(hash).0.len() >= SEGMENT_ENTRIES_MAX {
            self.split(hasher, hash);
        } else if self.len() < JOIN_ENTRIES && matches!(self.segments, Segments::Many(_)) {
            self.join(hasher);
        }
        let (segment, depth) = self.segments.of_mut(hash);
        let tag = tag_of(hash, depth);
        let entry = make(tag);
        let bytes = segment.heap_bytes();
        self.heap_bytes += entry.heap_bytes();
        self.timed.add(&entry);
        segment.insert(segment.lower_bound(tag), entry);
        self.heap_bytes += segment.heap_bytes() - bytes;
        self.count_inserted(1);
        count_made();
    }

    /// The table's directory. A table of one segment gets one.
    fn make_directory(&mut self) -> &mut Directory {
        if let Segments::One(segment) = &mut self.segments {
            let saved_bytes = std::mem::take(&mut self.segment_saved_bytes) as isize;
            let directory = Box::new(Directory::new(std::mem::take(segment), saved_bytes));
            self.heap_bytes += directory.own_bytes();
            self.segments = Segments::Many(directory);
        }
        let Segments::Many(directory) = &mut self.segments else { unreachable!("made above") };
        directory
    }

    fn split(&mut self, hasher: &KeyHasher, hash: u64) {
        let Resized { freed, taken } = self.make_directory().split(hasher, hash);
        self.heap_bytes = self.heap_bytes - freed + taken;
    }

    fn join(&mut self, hasher: &KeyHasher) {
        let Ok(saved_bytes) = i32::try_from(self.saved_bytes()) else { return };
        self.segment_saved_bytes = saved_bytes;
        let segments = match std::mem::take(&mut self.segments) {
            Segments::Many(directory) => {
                let arrays: usize = directory.segments().map(Segment::heap_bytes).sum();
                self.heap_bytes -= directory.own_bytes() + arrays;
                let segment = directory.into_segment(hasher);
                self.heap_bytes += segment.heap_bytes();
                Segments::One(segment)
            }
            one => one,
        };
        self.segments = segments;
    }

    /// Offers the allocations of a slot's keys and values. Neither they nor [`Self::used_bytes`] change.
    pub fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        self.defrag_with(step, &mut |entry, step| {
            let hits = step.counts.hits;
            entry.defrag(step)?;
            let counts = &mut step.counts;
            *if counts.hits > hits { &mut counts.key_hits } else { &mut counts.key_misses } += 1;
            ControlFlow::Continue(())
        })
    }

    pub(super) fn defrag_with(
        &mut self,
        step: &mut Defrag<'_>,
        visit: &mut DefragEntry<'_>,
    ) -> ControlFlow<()> {
        match &mut self.segments {
            Segments::One(segment) => step.each(1, |step, _| segment.defrag(step, visit)),
            Segments::Many(directory) => {
                step.boxed(directory);
                directory.defrag(step, visit)
            }
        }
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        let len = self.len();
        bury(self, len, Grave::Table);
    }
}

/// See [`Table::iter`].
pub struct TableIter<'a> {
    entries: std::slice::Iter<'a, Entry>,
    nodes: std::slice::Iter<'a, Node>,
}

impl<'a> Iterator for TableIter<'a> {
    type Item = EntryRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<EntryRef<'a>> {
        loop {
            if let Some(entry) = self.entries.next() {
                self.entries.as_slice().get(PREFETCHED_ENTRIES).inspect(|ahead| ahead.prefetch());
                return Some(entry.as_ref());
            }
            self.entries = self.nodes.next()?.segment().entries().iter();
        }
    }

    /// Goes over whole segments at a time.
    fn nth(&mut self, mut n: usize) -> Option<EntryRef<'a>> {
        while n >= self.entries.len() {
            n -= self.entries.len();
            self.entries = self.nodes.next()?.segment().entries().iter();
        }
        self.entries.nth(n).map(Entry::as_ref)
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
