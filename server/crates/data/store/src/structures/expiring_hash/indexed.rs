//! The form of an expiring hash that has no limits: a table of fields, and an index of their expiries.

use std::ops::ControlFlow;

use super::fields::HashField;
use crate::size_class::class_bytes;
use crate::structures::sorted::{At, Sorted};
use crate::{Defrag, EntryRef, KeyHasher, Table};

/// A table of fields, with their expiries in ascending order.
pub(super) struct IndexedHash {
    /// The expiry of a field is that of its entry.
    fields: Table,
    /// Expiry (Unix ms) and hash of each field that has an expiry, ascending.
    deadlines: Sorted<(u64, u64)>,
}

impl IndexedHash {
    /// Takes the fields of a hash, none of which has an expiry yet.
    pub(super) fn new(fields: Table) -> Self {
        Self { fields, deadlines: Sorted::default() }
    }

    /// Copies fields that have distinct names.
    pub(super) fn from_fields(hasher: &KeyHasher, fields: &[HashField<'_>]) -> Self {
        let mut hash = Self::new(Table::new());
        hash.set_all(hasher, fields, |field| (field.name, field.value));
        for field in fields.iter().filter(|field| field.expire_at_ms.is_some()) {
            hash.set_expire(hasher, field.name, field.expire_at_ms);
        }
        hash
    }

    pub(super) fn fields(&self) -> &Table {
        &self.fields
    }

    pub(super) fn earliest_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(at_ms, _)| *at_ms)
    }

    pub(super) fn is_all_due(&self, now_ms: u64) -> bool {
        self.deadlines.len() == self.fields.len() && self.deadlines.last().is_some_and(|last| last.0 < now_ms)
    }

    /// The names of the due fields, by expiry and then by hash.
    pub(super) fn due_fields<'a>(
        &'a self,
        hasher: &'a KeyHasher,
        now_ms: u64,
    ) -> impl Iterator<Item = &'a [u8]> {
        let due = self.deadlines.iter_from(At::START).take_while(move |(at_ms, _)| *at_ms < now_ms);
        due.map(|&(at_ms, hash)| {
            let is_it = |field: &EntryRef<'_>| {
                field.expire_at_ms() == Some(at_ms) && hasher.hash(field.key()) == hash
            };
            self.fields.candidates(hash).find(is_it).expect("a deadline has its field").key()
        })
    }

    /// The number of fields that are not due.
    pub(super) fn live_len(&self, now_ms: u64) -> usize {
        self.fields.len() - self.deadlines.rank(self.deadlines.seek(|(at_ms, _)| *at_ms < now_ms))
    }

    /// Bytes taken from the allocator by a boxed hash.
    pub(super) fn used_bytes(&self) -> usize {
        class_bytes(size_of::<Self>()) + self.fields.used_bytes() + self.deadlines.heap_bytes()
    }

    /// Sets a field, which has no expiry afterwards; returns whether it is new.
    pub(super) fn set(&mut self, hasher: &KeyHasher, field: &[u8], value: &[u8]) -> bool {
        let hash = hasher.hash(field);
        self.forget_deadline(hash, field);
        !self.fields.set(hasher, hash, field, value, None)
    }

    /// Sets many fields, which have no expiry afterwards; returns how many are new.
    pub(super) fn set_all<'v, T>(
        &mut self,
        hasher: &KeyHasher,
        fields: &'v [T],
        name_and_value: impl Fn(&'v T) -> (&'v [u8], &'v [u8]),
    ) -> usize {
        let existing = self.fields.insert_new(hasher, fields, &name_and_value, |_, _| {});
        for &at in &existing {
            let (name, value) = name_and_value(&fields[at]);
            self.set(hasher, name, value);
        }
        fields.len() - existing.len()
    }

    /// Removes a field; returns whether it was there.
    pub(super) fn remove(&mut self, hasher: &KeyHasher, field: &[u8]) -> bool {
        let hash = hasher.hash(field);
        self.forget_deadline(hash, field);
        self.fields.remove(hash, field)
    }

    /// Sets or removes the expiry of a field, if the field exists.
    pub(super) fn set_expire(&mut self, hasher: &KeyHasher, field: &[u8], expire_at_ms: Option<u64>) {
        let hash = hasher.hash(field);
        self.forget_deadline(hash, field);
        if self.fields.set_expire(hash, field, expire_at_ms)
            && let Some(at_ms) = expire_at_ms
        {
            self.deadlines.insert(self.deadlines.seek(|held| *held < (at_ms, hash)), (at_ms, hash));
        }
    }

    /// Takes the fields out if none has an expiry any more.
    pub(super) fn take_if_plain(&mut self) -> Option<Table> {
        (self.deadlines.len() == 0).then(|| std::mem::take(&mut self.fields))
    }

    fn forget_deadline(&mut self, hash: u64, field: &[u8]) {
        if let Some(at_ms) = self.fields.get(hash, field).and_then(|entry| entry.expire_at_ms()) {
            self.deadlines.remove(self.deadlines.seek(|held| *held < (at_ms, hash)));
        }
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        step.each(2, |step, part| match part {
            0 => self.fields.defrag_with(step, &mut |field, step| field.defrag(step)),
            _ => self.deadlines.defrag(step, |_, _| {}),
        })
    }
}
