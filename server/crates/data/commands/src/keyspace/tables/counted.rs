//! What the running counts say about a shard's keys, without a walk over all its slots.

use carousel_protocol::{Database, SlotId};

use super::{DatabaseKeys, Tables, lending};
use crate::keyspace::key_counts::{Count, KeyCounts};

impl Tables {
    /// Number of keys in all users' tables, except for those that are lent.
    pub fn keys_total(&self) -> usize {
        self.key_counts.total()
    }

    /// Chooses the slots whose keys are counted by database as they change. At first these are all slots.
    pub fn count_slots(&mut self, counts: &dyn Fn(SlotId) -> bool) {
        self.key_counts = self.key_counts_of(self.slots(), counts);
    }

    fn key_counts_of(
        &self,
        slots: impl Iterator<Item = SlotId>,
        counts: &dyn Fn(SlotId) -> bool,
    ) -> KeyCounts {
        let mut key_counts = self.key_counts.clone();
        for slot in slots {
            let index = self.local_index(slot);
            if counts(slot) != key_counts.includes(index) {
                key_counts.toggle(index, self.tables_of(slot));
            }
        }
        key_counts
    }

    /// Numbers of keys of the databases that have any in the slots that count, by database. It reads the tables only of
    /// the slots on which `counts` differs from the last [`Self::count_slots`].
    pub fn keys_by_database(&self, counts: &dyn Fn(SlotId) -> bool) -> Vec<DatabaseKeys> {
        // Skipping the empty slots pays only if most are empty.
        let key_counts = match self.keys_total() < self.slots.len() / 2 {
            true => self.key_counts_of(self.used_slots(), counts),
            false => self.key_counts_of(self.slots(), counts),
        };
        self.list_databases(&key_counts)
    }

    /// As [`Self::keys_by_database`], for the slots of the last [`Self::count_slots`]. It reads no slot.
    pub fn counted_keys_by_database(&self) -> Vec<DatabaseKeys> {
        self.list_databases(&self.key_counts)
    }

    fn list_databases(&self, key_counts: &KeyCounts) -> Vec<DatabaseKeys> {
        let mut found = Vec::new();
        for (database, Count { keys, volatile }) in key_counts.used_databases() {
            found.push(DatabaseKeys {
                database,
                keys: keys as u64,
                volatile: volatile as u64,
                mean_ttl_ms: 0,
            });
        }
        for lent in self.lent.keys.iter().filter(|lent| lent.keys > 0) {
            let all = lending::entry_of(&mut found, lent.database);
            (all.keys, all.volatile) = (all.keys + lent.keys, all.volatile + lent.volatile);
        }
        found
    }

    /// The keys of a database in all slots, except for those that are lent. `None` unless all slots are counted.
    pub fn keys_in(&self, database: Database) -> Option<usize> {
        self.key_counts.of_all_slots(database)
    }

    /// Grows whenever a key is made or removed, also by a new name.
    pub fn count_changes(&self) -> u64 {
        self.count_changes
    }

    /// The number of the first slot, from this number on, that has a key in any database.
    pub(crate) fn next_used_index(&self, from: usize) -> Option<usize> {
        self.used_slots.next_from(from)
    }

    /// The slots that have a key in a user's database, ascending.
    pub(crate) fn slots_with_keys_of(&self, database: Database) -> impl Iterator<Item = SlotId> {
        let next = move |from| self.used_slots.next_in(database, from);
        std::iter::successors(next(0), move |index| next(index + 1))
            .filter_map(|index| self.slots.slot_at(index))
    }

    /// The slots that have a key in any database, ascending.
    pub(crate) fn used_slots(&self) -> impl Iterator<Item = SlotId> {
        std::iter::successors(self.next_used_index(0), |index| self.next_used_index(index + 1))
            .filter_map(|index| self.slots.slot_at(index))
    }
}
