//! Moves the tables of slots to another [`Tables`] for one command, and back.

use carousel_protocol::{Database, SlotId};
use carousel_store::Table;

use super::{KeyAt, KeyCounters, Tables};
use crate::keyspace::access::Tracking;
use crate::keyspace::databases::DatabaseKeys;
use crate::keyspace::key_counts::Count;

/// The size of tables that are lent. They still count at their owner.
#[derive(Default, Debug)]
pub struct Lent {
    pub(super) bytes: usize,
    saved_bytes: isize,
    pub(super) keys: Vec<DatabaseKeys>,
}

/// The entry of a database in a list that is sorted by database. It is added if it is missing.
pub(super) fn entry_of(all: &mut Vec<DatabaseKeys>, database: Database) -> &mut DatabaseKeys {
    let at = all.binary_search_by_key(&database, |of| of.database).unwrap_or_else(|at| {
        all.insert(at, DatabaseKeys { database, keys: 0, volatile: 0, mean_ttl_ms: 0 });
        at
    });
    &mut all[at]
}

impl Tables {
    /// Makes these tables, which have no keys, treat keys as `owner` does.
    pub fn imitate(&mut self, owner: &Self) {
        self.hasher = owner.hasher;
        self.compressing.defer();
        self.keeps_due = owner.keeps_due;
        self.bytes_max = owner.bytes_max;
        self.access.imitate(&owner.access);
        self.modes.freeze_like(&owner.modes);
        self.observed.prefixes.clone_from(&owner.observed.prefixes);
        self.producer_window = owner.producer_window;
    }

    /// Moves the users' tables of these slots to `borrower`. Coordination state stays here.
    pub fn lend(&mut self, slots: &[SlotId], borrower: &mut Self) -> Lent {
        // A shard begins to keep idle times when a client first asks it for one.
        if borrower.tracking() == Tracking::Off {
            borrower.access.imitate(&self.access);
        }
        // The shards of a node learn of an index at different times, so a borrower notes what any of its lenders observes.
        if self.observed.prefixes.is_some() && borrower.observed.prefixes != self.observed.prefixes {
            let all = [&borrower.observed.prefixes, &self.observed.prefixes].into_iter().flatten();
            borrower.observed.prefixes = Some(all.flat_map(|prefixes| prefixes.iter().cloned()).collect());
        }
        slots.iter().for_each(|slot| borrower.table(*slot, Database::MAIN).prefetch_table());
        let mut lent = Lent::default();
        for &slot in slots {
            self.lent_slots.insert(self.slots.index_of(slot));
            self.move_slot(slot, borrower, |database, table| {
                lent.bytes += table.used_bytes();
                lent.saved_bytes += table.saved_bytes();
                let of = entry_of(&mut lent.keys, database);
                of.keys += table.len() as u64;
                of.volatile += table.volatile_len() as u64;
            });
        }
        self.lent.bytes += lent.bytes;
        self.compressing.saved_bytes += lent.saved_bytes;
        for of in &lent.keys {
            let all = entry_of(&mut self.lent.keys, of.database);
            (all.keys, all.volatile) = (all.keys + of.keys, all.volatile + of.volatile);
        }
        lent
    }

    /// Undoes [`Self::lend`].
    pub fn take_back(&mut self, slots: &[SlotId], lent: &Lent, borrower: &mut Self) {
        for &slot in slots {
            borrower.move_slot(slot, self, |_, _| {});
            self.lent_slots.remove(self.slots.index_of(slot));
        }
        if borrower.has_changed() {
            let local = self.slots;
            self.observed
                .changed
                .extend(borrower.observed.changed.extract_if(.., |changed| local.has(changed.slot)));
        }
        self.lent.bytes -= lent.bytes;
        self.compressing.saved_bytes -= lent.saved_bytes;
        self.compress_deferred(borrower);
        for of in &lent.keys {
            let all = entry_of(&mut self.lent.keys, of.database);
            (all.keys, all.volatile) = (all.keys - of.keys, all.volatile - of.volatile);
        }
    }

    #[inline]
    fn move_slot(&mut self, slot: SlotId, to: &mut Self, mut seen: impl FnMut(Database, &Table)) {
        let index = self.slots.index_of(slot);
        let mut next = Some(Database::MAIN);
        while let Some(database) = next.filter(|database| *database != Database::RESERVED) {
            let table = std::mem::take(self.table_mut(slot, database));
            let bytes = table.used_bytes();
            self.table_bytes -= bytes;
            if !table.is_empty() {
                seen(database, &table);
                self.compressing.saved_bytes -= table.saved_bytes();
                self.count_change(slot, database, Count::of(table.keys()), Count::ZERO);
                to.table_bytes += bytes;
                let empty = to.put_table(slot, database, table);
                to.table_bytes -= empty.used_bytes();
            }
            next = database.next().and_then(|from| self.others.next_used(index, from));
        }
    }

    /// Moves the counters of `borrower` to these tables.
    pub fn take_counters(&mut self, borrower: &mut Self) {
        let KeyCounters { hits, misses, expired, evicted } = std::mem::take(&mut borrower.counters);
        self.counters.hits += hits;
        self.counters.misses += misses;
        self.counters.expired += expired;
        self.counters.evicted += evicted;
    }

    /// Notes that a borrower has written a key, in case the key is tracked.
    pub fn note_borrowed_write(&mut self, at: KeyAt, key: &[u8]) {
        self.note_write(at, key, false);
    }

    pub(super) fn is_lent(&self, slot: SlotId) -> bool {
        self.lent_slots.contains(self.slots.index_of(slot))
    }

    /// The number of keys that are lent.
    pub fn lent_keys(&self) -> u64 {
        self.lent.keys.iter().map(|of| of.keys).sum()
    }
}
