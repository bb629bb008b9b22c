//! The one place where every change of a key is seen: by a command, a replica's record, replay, a transfer, expiry or eviction.
//!
//! All of these change tables through [`Tables::change_table`], [`Tables::change_existing`] or by taking a whole table.

use std::sync::Arc;

use carousel_protocol::{Database, SlotId};

use super::Tables;

/// The keys of a database that begin with a prefix.
pub type Prefix = (Database, Vec<u8>);

/// Keys that may have another value or expiry now, or be gone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Changed {
    /// Their slot.
    pub slot: SlotId,
    /// Their database.
    pub database: Database,
    /// `None` for all keys of that slot and database.
    pub key: Option<Box<[u8]>>,
}

#[derive(Default)]
pub(super) struct Observed {
    pub(super) prefixes: Option<Arc<[Prefix]>>,
    pub(super) changed: Vec<Changed>,
    /// See [`Tables::set_derived_bytes`].
    pub(super) derived_bytes: usize,
    bytes_per_key: usize,
    deleted: usize,
}

impl Observed {
    #[inline]
    pub(super) fn note(&mut self, slot: SlotId, database: Database, key: Option<&[u8]>) {
        if self.prefixes.is_some() {
            self.note_if_wanted(slot, database, key);
        }
    }

    /// Called after an eviction or a replica's deletion has been noted.
    pub(super) fn note_deleted(&mut self, key: &[u8]) {
        if self.changed.last().is_some_and(|last| last.key.as_deref() == Some(key)) {
            (self.deleted, self.derived_bytes) =
                (self.deleted + 1, self.derived_bytes.saturating_sub(self.bytes_per_key));
        }
    }

    #[inline(never)]
    fn note_if_wanted(&mut self, slot: SlotId, database: Database, key: Option<&[u8]>) {
        let database = database.plain();
        let is_wanted =
            |(of, prefix): &Prefix| *of == database && key.is_none_or(|key| key.starts_with(prefix));
        let is_last =
            |last: &Changed| (last.slot, last.database, last.key.as_deref()) == (slot, database, key);
        if self.prefixes.iter().flat_map(|all| all.iter()).any(is_wanted)
            && !self.changed.last().is_some_and(is_last)
        {
            self.changed.push(Changed { slot, database, key: key.map(Box::from) });
        }
    }
}

impl Tables {
    /// From now on, changes of these keys are collected. Without any, a change costs one test.
    pub fn observe(&mut self, prefixes: Vec<Prefix>) {
        self.observed.prefixes = (!prefixes.is_empty()).then(|| prefixes.into());
    }

    /// The memory that the observer has derived from so many keys. It counts in [`Self::used_bytes`].
    ///
    /// The observer has yet to look at `waiting` keys. Until it does, a deleted key counts as having freed its share.
    /// Otherwise eviction would go on until the keys alone had made room.
    pub fn set_derived_bytes(&mut self, bytes: usize, keys: usize, waiting: usize) {
        let observed = &mut self.observed;
        (observed.bytes_per_key, observed.deleted) = (bytes / keys.max(1), observed.deleted.min(waiting));
        observed.derived_bytes = bytes.saturating_sub(observed.deleted * observed.bytes_per_key);
    }

    /// The bytes of each slot that has any, with its part of the derived ones. Those are divided by the keys in observed databases.
    pub fn footprints(&self) -> Vec<(SlotId, u64)> {
        let is_observed = |database| {
            self.observed.prefixes.iter().flat_map(|all| all.iter()).any(|(of, _)| *of == database)
        };
        let keys = |slot| {
            self.tables_of(slot)
                .filter(|(database, _)| is_observed(*database))
                .map(|(_, table)| table.len())
                .sum::<usize>()
        };
        let per_key = self.observed.derived_bytes / self.slots().map(keys).sum::<usize>().max(1);
        self.slots()
            .map(|slot| (slot, (self.used_bytes_of(slot) + per_key * keys(slot)) as u64))
            .filter(|(_, bytes)| *bytes > 0)
            .collect()
    }

    /// Whether changes of this key are collected.
    pub fn is_observed(&self, database: Database, key: &[u8]) -> bool {
        self.observed
            .prefixes
            .iter()
            .flat_map(|all| all.iter())
            .any(|(of, prefix)| *of == database.plain() && key.starts_with(prefix))
    }

    /// What [`Self::take_changed`] would return.
    #[inline]
    pub fn changed(&self) -> &[Changed] {
        &self.observed.changed
    }

    /// Whether [`Self::take_changed`] has anything.
    #[inline]
    pub fn has_changed(&self) -> bool {
        !self.observed.changed.is_empty()
    }

    /// The changes since the last call. Those of lent slots come when the slots are taken back.
    pub fn take_changed(&mut self) -> Vec<Changed> {
        std::mem::take(&mut self.observed.changed)
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::ShardId;
    use carousel_store::KeyHasher;

    use super::*;
    use crate::{Effect, EffectSink, SlotKeys};

    #[test]
    fn every_way_to_change_a_key_is_seen() {
        let slot = SlotId::new(7).unwrap();
        let main = Database::MAIN;
        let other = Database::new(1).unwrap();
        let new = || Tables::new(ShardId(0), 1, KeyHasher::new(1));
        let at = new().key_at(slot, main, b"k1");
        let key = &b"k1"[..];
        type Way<'a> = &'a dyn Fn(&mut Tables, &mut EffectSink);
        let ways: [(Way<'_>, Option<&[u8]>); 12] = [
            (&|tables, effects| _ = tables.set(at, key, b"w", None, effects), Some(key)),
            (&|tables, effects| tables.patch(at, key, 0, b"w", effects), Some(key)),
            (&|tables, effects| tables.set_expire(at, key, None, effects), Some(key)),
            (&|tables, effects| _ = tables.read(at, key, 11, effects), Some(key)),
            (&|tables, effects| _ = tables.evict(at, key, effects), Some(key)),
            (&|tables, effects| _ = tables.rename(at, key, (other, b"k2"), effects), Some(key)),
            (&|tables, _| tables.apply(slot, main, &Effect::Delete { key }), Some(key)),
            (&|tables, _| tables.apply(slot, main, &Effect::Clear), None),
            (&|tables, _| tables.apply(slot, other, &Effect::Swap { with: main }), None),
            (&|tables, effects| tables.clear(slot, main, effects), None),
            (&|tables, _| _ = tables.replace(slot, SlotKeys::new()), None),
            (
                &|tables, effects| {
                    let mut borrower = new();
                    borrower.imitate(tables);
                    let lent = tables.lend(&[slot], &mut borrower);
                    borrower.remove(at, key, effects);
                    tables.take_back(&[slot], &lent, &mut borrower);
                },
                Some(key),
            ),
        ];
        for (index, (change, key)) in ways.into_iter().enumerate() {
            let mut tables = new();
            let mut effects = EffectSink::new();
            tables.set(at, b"k1", b"v", Some(10), &mut effects);
            tables.observe(vec![(main, b"k".into())]);
            tables.set(tables.key_at(slot, main, b"other"), b"other", b"v", None, &mut effects);
            change(&mut tables, &mut effects);
            assert_eq!(
                tables.take_changed(),
                [Changed { slot, database: main, key: key.map(Box::from) }],
                "{index}"
            );
        }
    }
}
