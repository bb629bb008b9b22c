//! Running counts of a shard's keys, so that `INFO` and the metrics need not walk its tables.

use carousel_protocol::Database;
use carousel_store::KeyTable;

use super::slot_set::SlotSet;

/// A number of keys, and how many of them have an expiry.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Count {
    pub(super) keys: usize,
    pub(super) volatile: usize,
}

impl Count {
    pub(super) const ZERO: Self = Self { keys: 0, volatile: 0 };

    #[inline]
    pub(super) fn of(table: KeyTable<'_>) -> Self {
        Self { keys: table.len(), volatile: table.volatile_len() }
    }
}

/// The slots that have keys. A small database uses few of them.
pub(super) struct UsedSlots {
    used: SlotSet,
    /// By slot, the number of its tables that are not empty.
    tables: Box<[u32]>,
    /// By the number of a user's database, the slots that have its keys.
    by_database: Vec<Option<SlotSet>>,
}

impl UsedSlots {
    pub(super) fn new(slots: usize) -> Self {
        Self { used: SlotSet::new(slots), tables: vec![0; slots].into(), by_database: Vec::new() }
    }

    pub(super) fn next_from(&self, index: usize) -> Option<usize> {
        self.used.next_from(index)
    }

    pub(super) fn next_in(&self, database: Database, index: usize) -> Option<usize> {
        self.by_database.get(database.index())?.as_ref()?.next_from(index)
    }

    fn of_database(&mut self, database: Database) -> Option<&mut SlotSet> {
        if database == Database::RESERVED {
            return None;
        }
        if self.by_database.len() <= database.index() {
            self.by_database.resize(database.index() + 1, None);
        }
        Some(self.by_database[database.index()].get_or_insert_with(|| SlotSet::new(self.tables.len())))
    }

    /// Records a change of one table.
    #[inline]
    pub(super) fn record(&mut self, index: usize, database: Database, before: Count, after: Count) {
        match (before.keys, after.keys) {
            (0, 1..) => {
                self.tables[index] += 1;
                self.used.insert(index);
                if let Some(slots) = self.of_database(database) {
                    slots.insert(index);
                }
            }
            (1.., 0) => {
                if let Some(slots) = self.of_database(database) {
                    slots.remove(index);
                }
                self.tables[index] -= 1;
                if self.tables[index] == 0 {
                    self.used.remove(index);
                }
            }
            _ => {}
        }
    }
}

/// The counts of the users' databases. Slots are named by their numbers on the shard.
#[derive(Clone)]
pub(super) struct KeyCounts {
    /// The keys of all slots.
    total: usize,
    /// By the number of the database, the keys of the slots that are not `excluded`.
    by_database: Vec<Count>,
    excluded: SlotSet,
}

impl KeyCounts {
    pub(super) fn new(slots: usize) -> Self {
        Self { total: 0, by_database: Vec::new(), excluded: SlotSet::new(slots) }
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }

    pub(super) fn includes(&self, index: usize) -> bool {
        !self.excluded.contains(index)
    }

    /// A database's keys, if no slot is excluded.
    pub(super) fn of_all_slots(&self, database: Database) -> Option<usize> {
        let keys = self.by_database.get(database.index()).map_or(0, |count| count.keys);
        self.excluded.next_from(0).is_none().then_some(keys)
    }

    /// The databases that have keys in the included slots, in order.
    pub(super) fn used_databases(&self) -> impl Iterator<Item = (Database, Count)> {
        let databases = (0..Database::COUNT_MAX).filter_map(Database::new);
        databases.zip(self.by_database.iter().copied()).filter(|(_, count)| count.keys > 0)
    }

    /// Records a change of one table.
    #[inline]
    pub(super) fn record(&mut self, index: usize, database: Database, before: Count, after: Count) {
        if database == Database::RESERVED {
            return;
        }
        self.total = self.total + after.keys - before.keys;
        if self.includes(index) {
            self.change_sum(database, before, after);
        }
    }

    /// Excludes an included slot, or includes an excluded one. `tables` are all its tables.
    pub(super) fn toggle<'t>(
        &mut self,
        index: usize,
        tables: impl Iterator<Item = (Database, KeyTable<'t>)>,
    ) {
        if self.includes(index) {
            self.excluded.insert(index);
            tables.for_each(|(database, table)| self.change_sum(database, Count::of(table), Count::ZERO));
        } else {
            self.excluded.remove(index);
            tables.for_each(|(database, table)| self.change_sum(database, Count::ZERO, Count::of(table)));
        }
    }

    #[inline]
    fn change_sum(&mut self, database: Database, before: Count, after: Count) {
        if self.by_database.len() <= database.index() {
            self.by_database.resize(database.index() + 1, Count::ZERO);
        }
        let sum = &mut self.by_database[database.index()];
        sum.keys = sum.keys + after.keys - before.keys;
        sum.volatile = sum.volatile + after.volatile - before.volatile;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use carousel_protocol::{ShardId, SlotId};
    use carousel_store::KeyHasher;

    use super::*;
    use crate::{Dice, Effect, EffectSink, SlotKeys, Tables};

    fn new_tables() -> Tables {
        Tables::new(ShardId(0), 1024, KeyHasher::new(1))
    }

    fn change_at_random(tables: &mut Tables, dice: &mut Dice) {
        let effects = &mut EffectSink::new();
        let slot = SlotId::new(dice.roll() as u16 % 4).unwrap();
        let [database, other] = [(); 2].map(|()| Database::new(dice.roll() as u16 % 3).unwrap());
        let key = &[dice.roll() as u8 % 4][..];
        let at = tables.key_at(slot, database, key);
        let expire_at_ms = dice.roll().is_multiple_of(2).then_some(10);
        let set = Effect::Set { key, value: b"v", expire_at_ms };
        match dice.roll() % 16 {
            0 => _ = tables.remove(at, key, effects),
            1 => _ = tables.read(at, key, 11, effects),
            2 => tables.set_expire(at, key, expire_at_ms, effects),
            3 => _ = tables.rename(at, key, (other, b"new"), effects),
            4 => tables.clear(slot, database, effects),
            5 => tables.apply(slot, database, &Effect::Clear),
            6 => tables.apply(slot, database, &Effect::Swap { with: other }),
            7 => tables.apply(slot, Database::RESERVED, &set),
            8 => tables.apply(slot, Database::RESERVED, &Effect::Rename { key, database, to: key }),
            9 => {
                let mut keys = SlotKeys::new();
                keys.apply(database, &set, tables.hasher());
                drop(tables.replace(slot, keys));
            }
            10 => {
                let mut borrower = new_tables();
                let lent = tables.lend(&[slot], &mut borrower);
                borrower.apply(slot, database, &set);
                tables.take_back(&[slot], &lent, &mut borrower);
            }
            11 => tables.count_slots(&|one| one < slot),
            _ => tables.apply(slot, database, &set),
        }
    }

    #[test]
    fn the_counts_equal_a_walk_after_every_kind_of_change() {
        let mut tables = new_tables();
        let mut dice = Dice::new(1);
        for round in 0..5_000 {
            change_at_random(&mut tables, &mut dice);
            let is_counted = |slot: SlotId| slot.get() != round % 5;
            let mut walked = BTreeMap::<_, (u64, u64)>::new();
            for slot in tables.slots().filter(|slot| is_counted(*slot)) {
                for (database, table) in tables.tables_of(slot) {
                    let sum = walked.entry(database).or_default();
                    *sum = (sum.0 + table.len() as u64, sum.1 + table.volatile_len() as u64);
                }
            }
            let counted = tables.keys_by_database(&is_counted).into_iter();
            assert_eq!(BTreeMap::from_iter(counted.map(|of| (of.database, (of.keys, of.volatile)))), walked);
            assert_eq!(tables.keys_total(), tables.slots().map(|slot| tables.keys_of(slot)).sum::<usize>());
        }
    }

    #[test]
    fn a_table_is_freed_after_its_last_key() {
        let slot = SlotId::new(3).unwrap();
        let database = Database::new(2).unwrap();
        for removal in [Effect::Delete { key: b"k" }, Effect::Clear] {
            let mut tables = new_tables();
            tables.apply(slot, database, &Effect::Set { key: b"k", value: b"v", expire_at_ms: None });
            tables.drop_empty_tables();
            // The second removal makes a table that never has a key.
            for _ in 0..2 {
                tables.apply(slot, database, &removal);
                tables.drop_empty_tables();
                assert_eq!(tables.used_bytes(), new_tables().used_bytes());
            }
        }
    }
}
