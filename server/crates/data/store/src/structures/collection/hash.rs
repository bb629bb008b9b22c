//! Hashes.

use super::bulk::{Addition, add_all, are_new};
use super::{Big, Type, items, splice_items};
use crate::packed::{Item, Packed, PackedIter, item_bytes_max, put_item};
use crate::structures::entry::Entry;
use crate::structures::expiring_hash::{CompactHash, ExpiringHash, HashField, HashFieldIter, HashFields};
use crate::structures::table::{Table, TableIter};
use crate::{KeyHasher, Value};

/// A hash as it is read.
#[derive(Clone, Copy)]
pub enum HashRef<'a> {
    /// Fields and values in turn.
    Packed(Packed<'a>),
    /// Values by field.
    Big(&'a Table),
    /// A small hash that had expiring fields and has none now. To clients it is the same as [`Self::Big`].
    Compact(&'a CompactHash),
    /// Values by field, some with an expiry.
    Expiring {
        /// All fields.
        hash: &'a ExpiringHash,
        /// Fields that are due at this time (Unix ms) are hidden. It is 0 until [`HashRef::at`] sets it.
        now_ms: u64,
    },
}

impl<'a> HashRef<'a> {
    /// The hash without the fields that are due at that time (Unix ms).
    #[must_use]
    #[inline]
    pub fn at(self, now_ms: u64) -> Self {
        match self {
            Self::Expiring { hash, .. } => Self::Expiring { hash, now_ms },
            Self::Packed(_) | Self::Big(_) | Self::Compact(_) => self,
        }
    }

    /// The fields of a hash that is not packed, the hidden ones included.
    #[inline]
    pub fn fields(&self) -> Option<HashFields<'a>> {
        match *self {
            Self::Packed(_) => None,
            Self::Big(table) => Some(HashFields::Table(table)),
            Self::Compact(compact) => Some(HashFields::Compact(compact)),
            Self::Expiring { hash, .. } => Some(hash.fields()),
        }
    }

    /// Whether one of [`Self::fields`] is not hidden.
    #[inline]
    pub fn shows(&self, field: &HashField<'_>) -> bool {
        match *self {
            Self::Packed(_) | Self::Big(_) | Self::Compact(_) => true,
            Self::Expiring { now_ms, .. } => !field.is_due(now_ms),
        }
    }

    /// The expiry of a field (Unix ms), if it has one; `None` if there is no such field.
    pub fn expiry(&self, hasher: &KeyHasher, field: &[u8]) -> Option<Option<u64>> {
        match self {
            Self::Packed(_) | Self::Big(_) => self.get(hasher, field).map(|_| None),
            Self::Compact(_) | Self::Expiring { .. } => Some(self.shown_field(hasher, field)?.expire_at_ms),
        }
    }

    /// Looks up one of [`Self::fields`], unless it is hidden. It is not inlined, to keep the code for plain hashes small.
    #[inline(never)]
    fn shown_field(&self, hasher: &KeyHasher, name: &[u8]) -> Option<HashField<'a>> {
        self.fields()?.get(hasher, name).filter(|field| self.shows(field))
    }

    /// The fields that have an expiry, hidden or not, each with it.
    pub(super) fn expiries(&self) -> impl Iterator<Item = (&'a [u8], u64)> {
        let fields = self.fields().into_iter().flat_map(HashFields::iter);
        fields.filter_map(|field| Some((field.name, field.expire_at_ms?)))
    }

    /// Number of fields.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Packed(items) => items.len() / 2,
            Self::Big(table) => table.len(),
            Self::Compact(compact) => compact.len(),
            Self::Expiring { hash, now_ms } => hash.live_len(*now_ms),
        }
    }

    /// Never true of a key's value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The field's value.
    pub fn get(&self, hasher: &KeyHasher, field: &[u8]) -> Option<Item<'a>> {
        match self {
            Self::Packed(items) => Some(items.item_at(&items.place_after(&items.find_text(field, 2)?))),
            Self::Big(table) => table.get(hasher.hash(field), field).map(|entry| Item::Text(entry.bytes())),
            Self::Compact(_) | Self::Expiring { .. } => {
                Some(Item::Text(self.shown_field(hasher, field)?.value))
            }
        }
    }

    /// Fields and values: in the order in which they came, or of a hash that is not packed in the order of the fields' hashes.
    #[inline]
    pub fn iter(&self) -> HashIter<'a> {
        match self {
            Self::Packed(items) => HashIter::Packed(items.iter()),
            Self::Big(table) => HashIter::Big(table.iter()),
            Self::Compact(compact) => HashIter::Expiring(HashFields::Compact(compact).iter(), 0),
            Self::Expiring { hash, now_ms } => HashIter::Expiring(hash.fields().iter(), *now_ms),
        }
    }

    /// The number of cells. Each field is in exactly one, except that a packed hash has none.
    pub fn cell_count(&self) -> usize {
        self.fields().map_or(0, HashFields::cell_count)
    }

    /// The field in a cell and its value, in constant time.
    pub fn cell(&self, cell: usize) -> Option<(Item<'a>, Item<'a>)> {
        let field = self.fields()?.cell(cell)?;
        self.shows(&field).then(|| field.items())
    }

    /// The field that the dice choose, and its value.
    pub fn random(&self, dice: u64) -> (Item<'a>, Item<'a>) {
        match self {
            Self::Packed(items) => {
                let mut from = items.iter_from(dice as usize % self.len() * 2);
                let mut next = || from.next().expect("a field and its value");
                (next(), next())
            }
            Self::Big(table) => {
                let entry = table.random(dice).expect("a key's hash has fields");
                (Item::Text(entry.key()), Item::Text(entry.bytes()))
            }
            Self::Compact(compact) => {
                HashFields::Compact(compact).random(dice).expect("a key's hash has fields").items()
            }
            Self::Expiring { hash, now_ms } => {
                /// Draws after which so many fields seem to be hidden that counting through the others is quicker.
                const DRAWS: usize = 16;
                let rolls = std::iter::successors(Some(dice), |roll| {
                    Some(roll.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29))
                });
                let mut drawn = rolls.take(DRAWS).filter_map(|roll| hash.fields().random(roll));
                match drawn.find(|field| !field.is_due(*now_ms)) {
                    Some(field) => field.items(),
                    None => self.iter().nth(dice as usize % self.len()).expect("a key's hash has fields"),
                }
            }
        }
    }
}

/// The next field that is not due. It is not inlined, to keep the code for plain hashes small.
#[inline(never)]
fn next_live<'a>(fields: &mut HashFieldIter<'a>, now_ms: u64) -> Option<(Item<'a>, Item<'a>)> {
    fields.find(|field| !field.is_due(now_ms)).map(HashField::items)
}

/// See [`HashRef::iter`].
pub enum HashIter<'a> {
    /// Of a packed hash.
    Packed(PackedIter<'a>),
    /// Of a big one.
    Big(TableIter<'a>),
    /// Of one whose fields can expire, without those that are due at that time.
    Expiring(HashFieldIter<'a>, u64),
}

impl<'a> Iterator for HashIter<'a> {
    type Item = (Item<'a>, Item<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Packed(items) => Some((items.next()?, items.next()?)),
            Self::Big(entries) => {
                entries.next().map(|entry| (Item::Text(entry.key()), Item::Text(entry.bytes())))
            }
            Self::Expiring(fields, now_ms) => next_live(fields, *now_ms),
        }
    }

    fn nth(&mut self, n: usize) -> Option<Self::Item> {
        match self {
            Self::Packed(items) => Some((items.nth(n.checked_mul(2)?)?, items.next()?)),
            Self::Big(entries) => {
                entries.nth(n).map(|entry| (Item::Text(entry.key()), Item::Text(entry.bytes())))
            }
            Self::Expiring(fields, now_ms) => {
                fields.filter(|field| !field.is_due(*now_ms)).nth(n).map(HashField::items)
            }
        }
    }
}

impl Table {
    /// Sets fields of the key's hash; returns how many are new. They have no expiry afterwards. A missing key, or one
    /// of another type, begins as an empty hash.
    pub fn hash_set<'v>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone,
    ) -> usize {
        let change = |entry: &mut Entry| {
            let added = add_all(entry, hasher, pairs.clone().map(|(name, value)| Field { name, value }));
            settle(entry);
            added
        };
        self.make_or_change_collection(hasher, (hash, key), Type::Hash, change)
    }

    /// Removes fields of the key's hash; returns how many there were.
    pub fn hash_remove<'v>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        fields: impl Iterator<Item = &'v [u8]>,
    ) -> usize {
        let change = |entry: &mut Entry| {
            let removed = fields.filter(|field| remove(entry, hasher, field)).count();
            settle(entry);
            removed
        };
        self.change_collection(hash, key, change).unwrap_or(0)
    }

    /// Sets or removes the expiry (Unix ms) of those fields of the key's hash that exist.
    pub fn hash_expire<'v>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        expiries: impl Iterator<Item = (Option<u64>, &'v [u8])>,
    ) {
        self.change_collection(hash, key, |entry| {
            if let Value::Hash(HashRef::Packed(packed)) = entry.as_ref().value() {
                let expiring = ExpiringHash::from_packed(hasher, packed);
                entry.set_big(Box::new(Big::ExpiringHash(expiring)));
            } else if let Some(Big::Hash(table)) = entry.big_mut() {
                let expiring = ExpiringHash::from_table(hasher, std::mem::take(table));
                entry.set_big(Box::new(Big::ExpiringHash(expiring)));
            }
            if let Some(Big::ExpiringHash(hash)) = entry.big_mut() {
                expiries.for_each(|(at_ms, field)| hash.set_expire(hasher, field, at_ms));
            }
            settle(entry);
        });
    }
}

#[derive(Clone, Copy)]
struct Field<'v> {
    name: &'v [u8],
    value: &'v [u8],
}

impl Addition for Field<'_> {
    fn add(self, entry: &mut Entry, hasher: &KeyHasher) -> bool {
        set(entry, hasher, self.name, self.value)
    }

    fn add_to_packed(fields: &[Self], entry: &mut Entry, hasher: &KeyHasher) -> bool {
        let packed = items(entry.as_ref().bytes());
        let packing = hasher.packing();
        if !are_new(fields.iter().map(|field| field.name).take(packing.hash_fields + 1), packed, 2, hasher) {
            return false;
        }
        let texts = fields.iter().flat_map(|field| [field.name, field.value]);
        let len = packed.len() + 2 * fields.len();
        if len / 2 > packing.hash_fields || texts.clone().any(|text| text.len() > packing.hash_item_bytes) {
            grow(entry, hasher);
            return false;
        }
        let mut new = Vec::with_capacity(texts.clone().map(|text| item_bytes_max(text.len())).sum());
        texts.for_each(|text| put_item(&mut new, text));
        let end = packed.bytes().len();
        splice_items(entry, end..end, &new, len);
        true
    }

    fn add_to_big(fields: &[Self], entry: &mut Entry, hasher: &KeyHasher) -> usize {
        let pair = |field: &Self| (field.name, field.value);
        let existing = match entry.big_mut() {
            Some(Big::Hash(table)) => table.insert_new(hasher, fields, pair, |_, _| {}),
            Some(Big::ExpiringHash(hash)) => return hash.set_all(hasher, fields, pair),
            _ => unreachable!("called for a big hash"),
        };
        fields.len() - existing.into_iter().filter(|at| !fields[*at].add(entry, hasher)).count()
    }
}

/// Sets a field; returns whether it is new.
fn set(entry: &mut Entry, hasher: &KeyHasher, field: &[u8], value: &[u8]) -> bool {
    match entry.big_mut() {
        Some(Big::Hash(table)) => return !table.set(hasher, hasher.hash(field), field, value, None),
        Some(Big::ExpiringHash(hash)) => return hash.set(hasher, field, value),
        _ => {}
    }
    let packed = items(entry.as_ref().bytes());
    let found = packed.find_text(field, 2);
    let fits = field.len().max(value.len()) <= hasher.packing().hash_item_bytes
        && (found.is_some() || packed.len() / 2 < hasher.packing().hash_fields);
    if !fits {
        grow(entry, hasher);
        return set(entry, hasher, field, value);
    }
    let mut new = Vec::with_capacity(item_bytes_max(field.len()) + item_bytes_max(value.len()));
    let (range, len) = match &found {
        Some(place) => (packed.place_after(place).bytes, packed.len()),
        None => {
            put_item(&mut new, field);
            (packed.bytes().len()..packed.bytes().len(), packed.len() + 2)
        }
    };
    put_item(&mut new, value);
    splice_items(entry, range, &new, len);
    found.is_none()
}

/// Removes a field; returns whether it was there.
fn remove(entry: &mut Entry, hasher: &KeyHasher, field: &[u8]) -> bool {
    match entry.as_ref().value() {
        Value::Hash(HashRef::Packed(packed)) => {
            let Some(place) = packed.find_text(field, 2) else { return false };
            let range = place.bytes.start..packed.place_after(&place).bytes.end;
            let len = packed.len() - 2;
            splice_items(entry, range, &[], len);
            true
        }
        Value::Hash(HashRef::Big(_) | HashRef::Compact(_) | HashRef::Expiring { .. }) => {
            match entry.big_mut() {
                Some(Big::ExpiringHash(hash)) => hash.remove(hasher, field),
                Some(Big::Hash(table)) => table.remove(hasher.hash(field), field),
                _ => unreachable!("seen above"),
            }
        }
        _ => false,
    }
}

/// Brings the entry's form in line with whether a field has an expiry.
#[inline]
fn settle(entry: &mut Entry) {
    let Some(Big::ExpiringHash(hash)) = entry.big_mut() else { return };
    let has_expiries = hash.earliest_ms().is_some();
    match hash.take_if_plain() {
        Some(table) => entry.set_big(Box::new(Big::Hash(table))),
        None => entry.mark_expiring_parts(has_expiries),
    }
}

/// Makes a packed hash a big one.
fn grow(entry: &mut Entry, hasher: &KeyHasher) {
    let mut table = Table::new();
    let texts: Vec<_> = items(entry.as_ref().bytes()).iter().collect();
    table.insert_new(hasher, texts.as_chunks().0, |[field, value]| (field.as_bytes(), value), |_, _| {});
    entry.set_big(Box::new(Big::Hash(table)));
}
