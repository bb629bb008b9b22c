//! The form of a small hash with expiring fields: two arrays, instead of an allocation for each field.
//!
//! ```text
//! heads    for each field: tag u16 | end of its record u16 | length of its name u8 | whether it has an expiry u8
//! records  for each field: [expiry, Unix ms, u64 LE] name value
//! ```
//!
//! Both arrays are sorted by tag, the top 16 bits of the name's hash. A small [`Table`](crate::Table) has the same order, so
//! replies and cursors do not show which form a hash has. A lookup is a binary search of the heads.
//!
//! The expiries have no index. Only the earliest one is cached, which tells in constant time whether any field is due.

use std::ops::Range;

use super::fields::HashField;
use crate::fitting::{array_bytes, insert_fitting, reserve_fitting};
use crate::size_class::class_bytes;
use crate::{Defrag, KeyHasher, Packing, ScanPosition};

const EXPIRY_BYTES: usize = size_of::<u64>();

/// The most bytes of all records, whatever the settings say. It bounds what one change moves.
const RECORDS_BYTES_MAX: usize = u16::MAX as usize;

/// The longest name, whatever the settings say.
const NAME_BYTES_MAX: usize = u8::MAX as usize;

/// The fields of a small hash, each with an optional expiry.
#[derive(Default)]
pub struct CompactHash {
    heads: Vec<Head>,
    records: Vec<u8>,
    /// The earliest expiry (Unix ms). It has no meaning while `volatile_len` is zero.
    earliest_ms: u64,
    /// The number of fields that have an expiry.
    volatile_len: u16,
}

/// Describes the record of one field.
#[derive(Clone, Copy)]
struct Head {
    tag: u16,
    /// Where the record ends, and the next one begins.
    end: u16,
    name_bytes: u8,
    has_expiry: bool,
}

/// The hash would exceed the limits of the compact form.
pub(super) struct Outgrown;

impl CompactHash {
    /// Copies the fields of a packed hash, which have no expiries.
    pub(super) fn from_fields(hasher: &KeyHasher, fields: &[HashField<'_>]) -> Result<Self, Outgrown> {
        let text_bytes = fields.iter().map(|field| field.name.len() + field.value.len()).sum();
        check_size(hasher.packing(), fields.len(), text_bytes)?;
        let mut sorted = Vec::with_capacity(fields.len());
        for field in fields {
            check_name(field.name)?;
            sorted.push((hasher.hash(field.name), field));
        }
        sorted.sort_unstable_by_key(|(hash, _)| *hash);

        let mut compact = Self::default();
        reserve_fitting(&mut compact.heads, fields.len());
        // The first expiry is about to be set.
        reserve_fitting(&mut compact.records, text_bytes + EXPIRY_BYTES);
        for (hash, field) in sorted {
            compact.insert(compact.len(), tag_of(hash), field.name, field.value);
        }
        Ok(compact)
    }

    #[inline]
    pub(in crate::structures) fn len(&self) -> usize {
        self.heads.len()
    }

    #[inline]
    pub(super) fn volatile_len(&self) -> usize {
        self.volatile_len.into()
    }

    #[inline]
    pub(super) fn earliest_ms(&self) -> Option<u64> {
        (self.volatile_len > 0).then_some(self.earliest_ms)
    }

    /// The field with that index in the order of tags.
    #[inline]
    pub(super) fn field(&self, index: usize) -> HashField<'_> {
        let (name, value) =
            self.records[self.text_range(index)].split_at(self.heads[index].name_bytes.into());
        HashField { name, value, expire_at_ms: self.expiry(index) }
    }

    pub(super) fn get(&self, hasher: &KeyHasher, name: &[u8]) -> Option<HashField<'_>> {
        let index = self.find(tag_of(hasher.hash(name)), name)?;
        Some(self.field(index))
    }

    pub(super) fn is_all_due(&self, now_ms: u64) -> bool {
        self.volatile_len() == self.len()
            && self.earliest_ms < now_ms
            && self.expiries().all(|at_ms| at_ms < now_ms)
    }

    /// The number of fields that are not due.
    pub(super) fn live_len(&self, now_ms: u64) -> usize {
        if self.earliest_ms >= now_ms {
            return self.len();
        }
        self.len() - self.expiries().filter(|at_ms| *at_ms < now_ms).count()
    }

    /// The names of the due fields, by expiry and then by hash.
    pub(super) fn due_fields(
        &self,
        hasher: &KeyHasher,
        now_ms: u64,
    ) -> impl Iterator<Item = &[u8]> + use<'_> {
        let mut due = Vec::new();
        if self.earliest_ms < now_ms {
            due.extend(
                (0..self.len()).filter(|index| self.expiry(*index).is_some_and(|at_ms| at_ms < now_ms)),
            );
        }
        // A tag is the start of a hash, so few names need to be hashed.
        let rough_order = |index: usize| (self.expiry(index), self.heads[index].tag);
        let hash = |index: usize| hasher.hash(self.field(index).name);
        due.sort_unstable_by(|&a, &b| {
            rough_order(a).cmp(&rough_order(b)).then_with(|| hash(a).cmp(&hash(b)))
        });
        due.into_iter().map(|index| self.field(index).name)
    }

    /// See [`Table::scan_while`](crate::Table::scan_while). A step ends only between two tags.
    pub(super) fn scan_while<'a>(
        &'a self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        visit: &mut dyn FnMut(HashField<'a>) -> bool,
    ) -> Option<ScanPosition> {
        let first_tag = tag_of(from.first_hash());
        let mut visits_left = budget.max(1);
        let mut last_tag = None;
        for index in self.lower_bound(first_tag)..self.len() {
            let tag = self.heads[index].tag;
            if visits_left == 0 && last_tag != Some(tag) {
                return Some(position_of(tag));
            }
            let field = self.field(index);
            // The position of a large table may lie between two fields with the same tag.
            if tag == first_tag && ScanPosition::of_hash(hasher.hash(field.name)) < from {
                continue;
            }
            visits_left = if visit(field) { visits_left.saturating_sub(1) } else { 0 };
            last_tag = Some(tag);
        }
        None
    }

    /// Bytes taken from the allocator.
    #[inline]
    pub(super) fn used_bytes(&self) -> usize {
        array_bytes(&self.heads) + array_bytes(&self.records)
    }

    /// Sets a field, which has no expiry afterwards; returns whether it is new. An error leaves the hash unchanged.
    pub(super) fn set(&mut self, hasher: &KeyHasher, name: &[u8], value: &[u8]) -> Result<bool, Outgrown> {
        let packing = hasher.packing();
        check_name(name)?;
        let tag = tag_of(hasher.hash(name));
        let Some(index) = self.find(tag, name) else {
            check_size(packing, self.len() + 1, self.text_bytes() + name.len() + value.len())?;
            self.insert(self.lower_bound(tag), tag, name, value);
            return Ok(true);
        };
        let old = self.field(index);
        let old_expiry = old.expire_at_ms;
        check_size(packing, self.len(), self.text_bytes() - old.value.len() + value.len())?;
        self.write_record(index, name, value);
        self.count_expiry_change(old_expiry, None);
        Ok(false)
    }

    /// Removes a field; returns whether it was there.
    pub(super) fn remove(&mut self, hasher: &KeyHasher, name: &[u8]) -> bool {
        let Some(index) = self.find(tag_of(hasher.hash(name)), name) else { return false };
        let old_expiry = self.expiry(index);
        self.resize_part(index, self.record_range(index), 0);
        self.heads.remove(index);
        release_spare(&mut self.heads);
        self.count_expiry_change(old_expiry, None);
        true
    }

    /// Sets or removes the expiry of a field, if the field exists. The limits leave room for every field's expiry.
    pub(super) fn set_expire(&mut self, hasher: &KeyHasher, name: &[u8], expire_at_ms: Option<u64>) {
        let Some(index) = self.find(tag_of(hasher.hash(name)), name) else { return };
        let old_expiry = self.expiry(index);
        let old_part = self.start(index)..self.text_range(index).start;
        match expire_at_ms {
            Some(at_ms) => {
                self.resize_part(index, old_part, EXPIRY_BYTES).copy_from_slice(&at_ms.to_le_bytes())
            }
            None => _ = self.resize_part(index, old_part, 0),
        }
        self.heads[index].has_expiry = expire_at_ms.is_some();
        self.count_expiry_change(old_expiry, expire_at_ms);
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) {
        step.vec(&mut self.heads);
        step.vec(&mut self.records);
    }

    /// The index of the first field whose tag is not below `tag`.
    fn lower_bound(&self, tag: u16) -> usize {
        self.heads.partition_point(|head| head.tag < tag)
    }

    fn find(&self, tag: u16, name: &[u8]) -> Option<usize> {
        let from_tag = self.lower_bound(tag)..self.len();
        let mut candidates = from_tag.take_while(|index| self.heads[*index].tag == tag);
        candidates.find(|index| self.field(*index).name == name)
    }

    /// Where a field's record begins.
    #[inline]
    fn start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| self.heads[before].end.into())
    }

    #[inline]
    fn record_range(&self, index: usize) -> Range<usize> {
        self.start(index)..self.heads[index].end.into()
    }

    /// Where a field's name and value are.
    #[inline]
    fn text_range(&self, index: usize) -> Range<usize> {
        let record = self.record_range(index);
        let expiry_bytes = if self.heads[index].has_expiry { EXPIRY_BYTES } else { 0 };
        record.start + expiry_bytes..record.end
    }

    /// The bytes of all names and values.
    fn text_bytes(&self) -> usize {
        self.records.len() - self.volatile_len() * EXPIRY_BYTES
    }

    #[inline]
    fn expiry(&self, index: usize) -> Option<u64> {
        if !self.heads[index].has_expiry {
            return None;
        }
        let bytes =
            self.records[self.start(index)..].first_chunk().expect("the record begins with an expiry");
        Some(u64::from_le_bytes(*bytes))
    }

    fn expiries(&self) -> impl Iterator<Item = u64> {
        (0..self.len()).filter_map(|index| self.expiry(index)).take(self.volatile_len())
    }

    /// Inserts a field without an expiry.
    fn insert(&mut self, index: usize, tag: u16, name: &[u8], value: &[u8]) {
        let end = self.start(index) as u16;
        let name_bytes = u8::try_from(name.len()).expect("the name was checked");
        insert_fitting(&mut self.heads, index, Head { tag, end, name_bytes, has_expiry: false });
        self.write_record(index, name, value);
    }

    /// Replaces a field's record by one without an expiry.
    fn write_record(&mut self, index: usize, name: &[u8], value: &[u8]) {
        let record = self.resize_part(index, self.record_range(index), name.len() + value.len());
        record[..name.len()].copy_from_slice(name);
        record[name.len()..].copy_from_slice(value);
        self.heads[index].has_expiry = false;
    }

    /// Gives a part of a field's record a new length, and moves what follows it. Returns the part, which the caller fills.
    fn resize_part(&mut self, index: usize, part: Range<usize>, new_bytes: usize) -> &mut [u8] {
        let new_end = part.start + new_bytes;
        if new_end != part.end {
            let old_total = self.records.len();
            let new_total = old_total - part.len() + new_bytes;
            assert!(new_total <= RECORDS_BYTES_MAX, "the size was checked");
            if new_total > old_total {
                reserve_fitting(&mut self.records, new_total - old_total);
                self.records.resize(new_total, 0);
            }
            self.records.copy_within(part.end..old_total, new_end);
            if new_total < old_total {
                self.records.truncate(new_total);
                release_spare(&mut self.records);
            }
            let shift = (new_end as u16).wrapping_sub(part.end as u16);
            for head in &mut self.heads[index..] {
                head.end = head.end.wrapping_add(shift);
            }
        }
        &mut self.records[part.start..new_end]
    }

    /// Updates the count of expiries and the earliest one, after a field's record has changed from `old` to `new`.
    fn count_expiry_change(&mut self, old: Option<u64>, new: Option<u64>) {
        let earliest = self.earliest_ms();
        self.volatile_len -= u16::from(old.is_some());
        self.volatile_len += u16::from(new.is_some());
        if let Some(at_ms) = new
            && earliest.is_none_or(|earliest_ms| at_ms <= earliest_ms)
        {
            self.earliest_ms = at_ms;
        } else if old.is_some() && old == earliest {
            self.earliest_ms = self.find_earliest_ms(self.earliest_ms);
        }
    }

    /// Searches for the earliest expiry, which is not before `floor_ms`. Fields often share an expiry, which ends the search.
    fn find_earliest_ms(&self, floor_ms: u64) -> u64 {
        let mut earliest_ms = u64::MAX;
        for at_ms in self.expiries() {
            if at_ms == floor_ms {
                return at_ms;
            }
            earliest_ms = earliest_ms.min(at_ms);
        }
        earliest_ms
    }
}

fn tag_of(hash: u64) -> u16 {
    (hash >> (u64::BITS - u16::BITS)) as u16
}

/// The position before all names with that tag.
fn position_of(tag: u16) -> ScanPosition {
    ScanPosition::of_hash(u64::from(tag) << (u64::BITS - u16::BITS))
}

fn check_name(name: &[u8]) -> Result<(), Outgrown> {
    if name.len() <= NAME_BYTES_MAX { Ok(()) } else { Err(Outgrown) }
}

/// Checks that so many fields, with so many bytes of names and values, fit even if all of them get an expiry.
fn check_size(packing: &Packing, len: usize, text_bytes: usize) -> Result<(), Outgrown> {
    let fits = len <= packing.hash_fields && text_bytes + len * EXPIRY_BYTES <= RECORDS_BYTES_MAX;
    if fits { Ok(()) } else { Err(Outgrown) }
}

/// Shrinks an array that has lost items. It keeps room for an eighth more and for one expiry, because `HSETEX` and `HINCRBY`
/// remove a field's expiry and then set it again.
fn release_spare<T>(array: &mut Vec<T>) {
    let used_bytes = size_of_val(array.as_slice());
    let wanted_bytes = class_bytes(used_bytes + used_bytes / 8 + EXPIRY_BYTES);
    array.shrink_to(wanted_bytes / size_of::<T>());
}
