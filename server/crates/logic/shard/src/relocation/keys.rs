//! Finds the keys of one slot that belong elsewhere, a bounded number at a time. Their database is frozen.

use std::collections::BTreeMap;

use carousel_commands::{
    Effect, EffectsBuf, ITEM_COST, ItemPosition, Tables, copy_version, drop_version, expiry_effect,
    next_items, whole_effect,
};
use carousel_protocol::{Database, SlotId};
use carousel_store::{EntryRef, KeyRef, ScanPosition, Scratch};

use super::{Cursor, Progress};
use crate::blob::Blob;

impl Cursor {
    pub(super) fn start() -> Self {
        Self { position: Some(ScanPosition::START.get()), unfinished: Vec::new() }
    }

    fn unless_done(self) -> Option<Self> {
        (self.position.is_some() || !self.unfinished.is_empty()).then_some(self)
    }
}

/// The keys of a slot that another slot has in the mode of `wanted`.
#[derive(Clone, Copy)]
pub(crate) struct Misplaced<'a> {
    pub(crate) tables: &'a Tables,
    pub(crate) slot: SlotId,
    pub(crate) wanted: Database,
}

impl Misplaced<'_> {
    /// Whether these are all keys of the database in the slot, and none has a version.
    pub(crate) fn is_whole_table(self) -> bool {
        self.wanted.home().is_some_and(|home| home != self.slot) && !self.may_have_versions()
    }

    fn may_have_versions(self) -> bool {
        !self.tables.table(self.slot, Database::RESERVED).is_empty()
    }

    /// Visits keys until the costs that `visit` returns reach the budget. Returns where to go on.
    fn scan(
        self,
        from: Option<u64>,
        budget: usize,
        mut visit: impl FnMut(KeyRef<'_>) -> usize,
    ) -> Option<u64> {
        let table = self.tables.table(self.slot, self.wanted.plain());
        let mut cost = 0;
        let next = table.scan_while(self.tables.hasher(), ScanPosition::new(from?)?, budget, &mut |entry| {
            cost += ITEM_COST;
            if self.wanted.slot_of(entry.key()) != self.slot {
                cost += visit(entry);
            }
            cost < budget
        });
        next.map(ScanPosition::get)
    }

    /// Reads the next keys, or the next items of a big collection.
    pub(crate) fn read(self, from: &Cursor, budget: usize) -> Progress {
        let database = self.wanted.plain();
        let hasher = self.tables.hasher();
        let Cursor { mut position, mut unfinished } = from.clone();
        let resumed = unfinished.pop();
        let mut copies = BTreeMap::<SlotId, EffectsBuf>::new();
        let mut copy = |entry: EntryRef<'_>, items_from: Option<ItemPosition>| {
            let key = entry.key();
            let out = copies.entry(self.wanted.slot_of(key)).or_default();
            let bytes_before = out.len_bytes();
            let mut items_cost = 0;
            if let Some(from) = items_from {
                let push = &mut |effect: Effect<'_>| out.push(database, &effect);
                let given =
                    next_items(entry.value(), key, hasher, from, budget, push).expect("the key is frozen");
                if let Some(next) = given.next {
                    unfinished.push((key.into(), next));
                    return budget;
                }
                items_cost = given.cost;
            }
            if let Some(last) = whole_effect(entry, key).or_else(|| expiry_effect(entry, key)) {
                out.push(database, &last);
            }
            if self.may_have_versions() {
                copy_version(self.tables, self.slot, database, key, out);
            }
            items_cost.max(out.len_bytes() - bytes_before)
        };
        let mut scratch = Scratch::new();
        if let Some((key, items_from)) = resumed {
            let entry = self.tables.table(self.slot, database).get(hasher.hash(&key), &key);
            copy(entry.expect("the key is frozen").open(&mut scratch), Some(items_from));
        } else {
            position = self.scan(position, budget, |entry| {
                let entry = entry.open(&mut scratch);
                copy(entry, ItemPosition::start_of(entry.value()))
            });
        }
        Progress {
            copies: copies.into_iter().map(|(slot, mut effects)| (slot, Blob(effects.take()))).collect(),
            next: Cursor { position, unfinished }.unless_done(),
        }
    }

    /// The effects that delete the next keys, and where to go on.
    pub(crate) fn deletions(self, from: &Cursor, budget: usize) -> (Vec<u8>, Option<Cursor>) {
        let database = self.wanted.plain();
        let mut out = EffectsBuf::default();
        let position = self.scan(from.position, budget, |entry| {
            let bytes_before = out.len_bytes();
            out.push(database, &Effect::Delete { key: entry.key() });
            if self.may_have_versions() {
                drop_version(self.tables, self.slot, database, entry.key(), &mut out);
            }
            out.len_bytes() - bytes_before
        });
        (out.take(), Cursor { position, unfinished: Vec::new() }.unless_done())
    }
}
