//! Reads the fields of a hash that is not packed, in the same way for a table and for the compact form.

use std::ops::Range;

use super::compact::CompactHash;
use crate::{EntryRef, Item, KeyHasher, ScanPosition, Table, TableIter};

/// A field of a hash with its value and expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashField<'a> {
    /// The field's name.
    pub name: &'a [u8],
    /// The field's value.
    pub value: &'a [u8],
    /// The last millisecond of the field (Unix ms).
    pub expire_at_ms: Option<u64>,
}

impl<'a> HashField<'a> {
    /// Whether the field's last millisecond has passed.
    #[inline]
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.expire_at_ms.is_some_and(|at_ms| at_ms < now_ms)
    }

    /// The name and the value, as a packed hash would give them.
    #[inline]
    pub fn items(self) -> (Item<'a>, Item<'a>) {
        (Item::Text(self.name), Item::Text(self.value))
    }
}

impl<'a> From<EntryRef<'a>> for HashField<'a> {
    #[inline]
    fn from(entry: EntryRef<'a>) -> Self {
        Self { name: entry.key(), value: entry.bytes(), expire_at_ms: entry.expire_at_ms() }
    }
}

/// All fields of a hash, the due ones included. Both forms order them by the hashes of their names.
#[derive(Clone, Copy)]
pub enum HashFields<'a> {
    /// Each field is an entry.
    Table(&'a Table),
    /// The fields share one allocation.
    Compact(&'a CompactHash),
}

impl<'a> HashFields<'a> {
    /// The number of fields.
    pub fn len(self) -> usize {
        match self {
            Self::Table(table) => table.len(),
            Self::Compact(compact) => compact.len(),
        }
    }

    /// Never true of a key's value.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The number of fields that have an expiry.
    pub fn volatile_len(self) -> usize {
        match self {
            Self::Table(table) => table.volatile_len(),
            Self::Compact(compact) => compact.volatile_len(),
        }
    }

    /// The field of that name.
    pub fn get(self, hasher: &KeyHasher, name: &[u8]) -> Option<HashField<'a>> {
        match self {
            Self::Table(table) => table.get(hasher.hash(name), name).map(HashField::from),
            Self::Compact(compact) => compact.get(hasher, name),
        }
    }

    /// The fields, in the order of [`Table::iter`].
    pub fn iter(self) -> HashFieldIter<'a> {
        match self {
            Self::Table(table) => HashFieldIter::Table(table.iter()),
            Self::Compact(compact) => HashFieldIter::Compact(compact, 0..compact.len()),
        }
    }

    /// See [`Table::scan_while`]. A position from one form is valid in the other.
    pub fn scan_while(
        self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        mut visit: impl FnMut(HashField<'a>) -> bool,
    ) -> Option<ScanPosition> {
        match self {
            Self::Table(table) => table.scan_while(hasher, from, budget, &mut |entry| visit(entry.into())),
            Self::Compact(compact) => compact.scan_while(hasher, from, budget, &mut visit),
        }
    }

    /// See [`Table::cell_count`].
    pub(in crate::structures) fn cell_count(self) -> usize {
        match self {
            Self::Table(table) => table.cell_count(),
            Self::Compact(compact) => compact.len(),
        }
    }

    /// The field in a cell, in constant time.
    pub(in crate::structures) fn cell(self, cell: usize) -> Option<HashField<'a>> {
        match self {
            Self::Table(table) => table.cell(cell).map(HashField::from),
            Self::Compact(compact) => (cell < compact.len()).then(|| compact.field(cell)),
        }
    }

    /// The field that the dice choose; `None` if there is no field.
    pub(in crate::structures) fn random(self, dice: u64) -> Option<HashField<'a>> {
        match self {
            Self::Table(table) => table.random(dice).map(HashField::from),
            Self::Compact(compact) => self.cell((dice as usize).checked_rem(compact.len())?),
        }
    }
}

/// See [`HashFields::iter`].
pub enum HashFieldIter<'a> {
    /// The remaining entries of a table.
    Table(TableIter<'a>),
    /// A compact hash, and the indexes of its remaining fields.
    Compact(&'a CompactHash, Range<usize>),
}

impl<'a> Iterator for HashFieldIter<'a> {
    type Item = HashField<'a>;

    #[inline]
    fn next(&mut self) -> Option<HashField<'a>> {
        match self {
            Self::Table(entries) => entries.next().map(HashField::from),
            Self::Compact(compact, indexes) => indexes.next().map(|index| compact.field(index)),
        }
    }
}
