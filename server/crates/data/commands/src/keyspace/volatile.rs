//! Where a shard has keys with an expiry. Active expiry looks nowhere else.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use carousel_protocol::Database;

use super::slot_set::SlotSet;

/// For each database, all slots that have keys with an expiry, and perhaps some that had. Slots are named by their numbers on the shard.
pub(super) struct VolatileSlots {
    slots: usize,
    by_database: BTreeMap<Database, SlotSet>,
}

impl VolatileSlots {
    pub(super) fn new(slots: usize) -> Self {
        Self { slots, by_database: BTreeMap::new() }
    }

    #[inline(never)]
    pub(super) fn insert(&mut self, database: Database, index: usize) {
        self.by_database.entry(database.plain()).or_insert_with(|| SlotSet::new(self.slots)).insert(index);
    }

    /// The database stays listed until [`Self::forget_if_empty`].
    pub(super) fn remove(&mut self, database: Database, index: usize) {
        if let Some(slots) = self.by_database.get_mut(&database.plain()) {
            slots.remove(index);
        }
    }

    /// Stops listing a database that has no slot. Returns whether it has none.
    pub(super) fn forget_if_empty(&mut self, database: Database) -> bool {
        let is_empty = self.next_slot(database, 0).is_none();
        if is_empty {
            self.by_database.remove(&database);
        }
        is_empty
    }

    /// The database's first slot from that number on.
    pub(super) fn next_slot(&self, database: Database, from: usize) -> Option<usize> {
        self.by_database.get(&database)?.next_from(from)
    }

    pub(super) fn database_count(&self) -> usize {
        self.by_database.len()
    }

    /// The next listed database. The first one follows the last.
    pub(super) fn database_after(&self, database: Database) -> Option<Database> {
        let later = self.by_database.range((Excluded(database), Unbounded));
        later.chain(&self.by_database).next().map(|(next, _)| *next)
    }
}
