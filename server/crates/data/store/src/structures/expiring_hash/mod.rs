//! Hashes in which a field has an expiry.
//!
//! A field is due once its last millisecond has passed, like a key. Due fields stay until an effect removes them; readers
//! pass the time, and do not see them.
//!
//! A small hash becomes [compact] with its first expiry. A larger one, or a compact hash that outgrows its limits,
//! becomes [indexed]. Only their memory tells the two forms apart, so copies of a hash need not have the same one.
//!
//! An indexed hash becomes a plain table again when it loses its last expiry. A compact hash keeps its form, and is then read as
//! [`HashRef::Compact`]. `HSETEX` and `HINCRBY` remove an expiry and set it again, so they would otherwise convert it twice.

mod compact;
mod fields;
mod indexed;

use std::ops::ControlFlow;

pub use self::compact::CompactHash;
use self::compact::Outgrown;
pub use self::fields::{HashField, HashFieldIter, HashFields};
use self::indexed::IndexedHash;
use crate::{Defrag, HashRef, KeyHasher, Packed, Table};

/// A hash whose fields can have expiries.
pub struct ExpiringHash(Form);

enum Form {
    Compact(CompactHash),
    Indexed(Box<IndexedHash>),
}

impl Form {
    fn indexed(hasher: &KeyHasher, fields: &[HashField<'_>]) -> Self {
        Self::Indexed(Box::new(IndexedHash::from_fields(hasher, fields)))
    }
}

impl ExpiringHash {
    /// Takes the fields of a big hash, none of which has an expiry yet.
    pub(super) fn from_table(hasher: &KeyHasher, table: Table) -> Self {
        if table.len() <= hasher.packing().hash_fields {
            let fields: Vec<_> = HashFields::Table(&table).iter().collect();
            if let Ok(compact) = CompactHash::from_fields(hasher, &fields) {
                return Self(Form::Compact(compact));
            }
        }
        Self(Form::Indexed(Box::new(IndexedHash::new(table))))
    }

    /// Copies the fields of a packed hash.
    pub(super) fn from_packed(hasher: &KeyHasher, packed: Packed<'_>) -> Self {
        let texts: Vec<_> = packed.iter().collect();
        let (pairs, _) = texts.as_chunks();
        let fields: Vec<_> = pairs
            .iter()
            .map(|[name, value]| HashField {
                name: name.as_bytes(),
                value: value.as_bytes(),
                expire_at_ms: None,
            })
            .collect();
        match CompactHash::from_fields(hasher, &fields) {
            Ok(compact) => Self(Form::Compact(compact)),
            Err(Outgrown) => Self(Form::indexed(hasher, &fields)),
        }
    }

    /// The hash as it is read.
    #[inline]
    pub(super) fn view(&self) -> HashRef<'_> {
        match &self.0 {
            Form::Compact(compact) if compact.volatile_len() == 0 => HashRef::Compact(compact),
            Form::Compact(_) | Form::Indexed(_) => HashRef::Expiring { hash: self, now_ms: 0 },
        }
    }

    /// All fields, the due ones included.
    #[inline]
    pub fn fields(&self) -> HashFields<'_> {
        match &self.0 {
            Form::Compact(compact) => HashFields::Compact(compact),
            Form::Indexed(indexed) => HashFields::Table(indexed.fields()),
        }
    }

    /// The earliest expiry of a field, in Unix milliseconds.
    pub fn earliest_ms(&self) -> Option<u64> {
        match &self.0 {
            Form::Compact(compact) => compact.earliest_ms(),
            Form::Indexed(indexed) => indexed.earliest_ms(),
        }
    }

    /// Whether some field is due. It takes constant time.
    pub fn has_due(&self, now_ms: u64) -> bool {
        self.earliest_ms().is_some_and(|at_ms| at_ms < now_ms)
    }

    /// Whether every field is due, so that the key does not exist any more.
    #[inline(never)]
    pub fn is_all_due(&self, now_ms: u64) -> bool {
        match &self.0 {
            Form::Compact(compact) => compact.is_all_due(now_ms),
            Form::Indexed(indexed) => indexed.is_all_due(now_ms),
        }
    }

    /// The names of the due fields, the earliest first. Fields with the same expiry come in the order of their hashes.
    pub fn due_fields<'a>(&'a self, hasher: &'a KeyHasher, now_ms: u64) -> impl Iterator<Item = &'a [u8]> {
        match &self.0 {
            Form::Compact(compact) => DueFields::Compact(compact.due_fields(hasher, now_ms)),
            Form::Indexed(indexed) => DueFields::Indexed(indexed.due_fields(hasher, now_ms)),
        }
    }

    /// The number of fields that are not due.
    #[inline(never)]
    pub(super) fn live_len(&self, now_ms: u64) -> usize {
        match &self.0 {
            Form::Compact(compact) => compact.live_len(now_ms),
            Form::Indexed(indexed) => indexed.live_len(now_ms),
        }
    }

    /// Bytes taken from the allocator.
    pub(super) fn used_bytes(&self) -> usize {
        match &self.0 {
            Form::Compact(compact) => compact.used_bytes(),
            Form::Indexed(indexed) => indexed.used_bytes(),
        }
    }

    /// Sets a field, which has no expiry afterwards; returns whether it is new.
    #[inline(never)]
    pub(super) fn set(&mut self, hasher: &KeyHasher, field: &[u8], value: &[u8]) -> bool {
        let outcome = match &mut self.0 {
            Form::Compact(compact) => compact.set(hasher, field, value),
            Form::Indexed(indexed) => Ok(indexed.set(hasher, field, value)),
        };
        outcome.unwrap_or_else(|Outgrown| {
            let fields: Vec<_> = self.fields().iter().collect();
            self.0 = Form::indexed(hasher, &fields);
            self.set(hasher, field, value)
        })
    }

    /// Sets many fields, as [`Self::set`] would one after the other. Returns how many are new.
    pub(super) fn set_all<'v, T>(
        &mut self,
        hasher: &KeyHasher,
        fields: &'v [T],
        name_and_value: impl Fn(&'v T) -> (&'v [u8], &'v [u8]),
    ) -> usize {
        let mut added = 0;
        for (at, field) in fields.iter().enumerate() {
            if let Form::Indexed(indexed) = &mut self.0 {
                return added + indexed.set_all(hasher, &fields[at..], name_and_value);
            }
            let (name, value) = name_and_value(field);
            added += usize::from(self.set(hasher, name, value));
        }
        added
    }

    /// Removes a field; returns whether it was there.
    #[inline(never)]
    pub(super) fn remove(&mut self, hasher: &KeyHasher, field: &[u8]) -> bool {
        match &mut self.0 {
            Form::Compact(compact) => compact.remove(hasher, field),
            Form::Indexed(indexed) => indexed.remove(hasher, field),
        }
    }

    /// Sets or removes the expiry of a field, if the field exists.
    pub(super) fn set_expire(&mut self, hasher: &KeyHasher, field: &[u8], expire_at_ms: Option<u64>) {
        match &mut self.0 {
            Form::Compact(compact) => compact.set_expire(hasher, field, expire_at_ms),
            Form::Indexed(indexed) => indexed.set_expire(hasher, field, expire_at_ms),
        }
    }

    /// Takes the table out of an indexed hash in which no field has an expiry any more.
    pub(super) fn take_if_plain(&mut self) -> Option<Table> {
        match &mut self.0 {
            Form::Compact(_) => None,
            Form::Indexed(indexed) => indexed.take_if_plain(),
        }
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        match &mut self.0 {
            Form::Compact(compact) => {
                compact.defrag(step);
                ControlFlow::Continue(())
            }
            Form::Indexed(indexed) => {
                step.boxed(indexed);
                indexed.defrag(step)
            }
        }
    }
}

/// The due fields of either form.
enum DueFields<C, I> {
    Compact(C),
    Indexed(I),
}

impl<C: Iterator, I: Iterator<Item = C::Item>> Iterator for DueFields<C, I> {
    type Item = C::Item;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Compact(names) => names.next(),
            Self::Indexed(names) => names.next(),
        }
    }
}

#[cfg(test)]
mod tests;
