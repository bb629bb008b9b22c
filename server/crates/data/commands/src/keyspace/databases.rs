//! Keys of the databases beside the first.
//!
//! A slot's keys of database 0 are in a table that is always there, and is found in one step: nothing else is on the hot
//! path. A slot gets a table of another database with its first key there. So a small database costs little, and a walk over a slot
//! passes only the databases that it uses.

use std::ops::ControlFlow;

use carousel_protocol::Database;
use carousel_store::{Defrag, KeyHasher, Packing, ScanPosition, Table};
use serde::{Deserialize, Serialize};

use super::local_slots::GROUP;

use crate::effect::Effect;

/// A value for each slot of a shard, by its number there. The values are made `GROUP` neighbouring slots at a time.
#[derive(Default)]
struct BySlot<T> {
    groups: Vec<Option<Box<[T; GROUP]>>>,
    bytes: usize,
}

impl<T: Default> BySlot<T> {
    fn get(&self, index: usize) -> Option<&T> {
        Some(&self.groups.get(index / GROUP)?.as_ref()?[index % GROUP])
    }

    fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        Some(&mut self.groups.get_mut(index / GROUP)?.as_mut()?[index % GROUP])
    }

    fn made(&mut self, index: usize, slots: usize) -> &mut T {
        if self.groups.is_empty() {
            self.groups = (0..slots.div_ceil(GROUP)).map(|_| None).collect();
            self.bytes += size_of_val(&self.groups[..]);
        }
        let group = self.groups[index / GROUP].get_or_insert_with(|| {
            self.bytes += size_of::<[T; GROUP]>();
            Box::default()
        });
        &mut group[index % GROUP]
    }

    fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        let groups = self.groups.iter().enumerate().filter_map(|(at, group)| Some((at, group.as_ref()?)));
        groups.flat_map(|(at, group)| (at * GROUP..).zip(group.iter()))
    }

    fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.groups.iter_mut().flatten().flat_map(|group| group.iter_mut())
    }
}

/// Where a database is among a slot's sorted tables, or where it belongs.
#[inline]
fn place_of(tables: &[(Database, Table)], database: Database) -> Result<usize, usize> {
    // Its place if the slot uses all lower databases too.
    let dense = database.index() - 1;
    if tables.get(dense).is_some_and(|(there, _)| *there == database.plain()) {
        return Ok(dense);
    }
    tables.binary_search_by_key(&database.plain(), |(there, _)| *there)
}

/// A shard's tables of all databases but the first.
#[derive(Default)]
pub(super) struct Databases {
    /// The users' databases in which each slot has had a key, in order.
    tables: BySlot<Vec<(Database, Table)>>,
    /// The bytes of those lists.
    list_bytes: usize,
    /// Of [`Database::RESERVED`]. Empty until a slot has coordination state.
    reserved: BySlot<Table>,
    /// What every table that was never made looks like; it stays empty.
    empty: Table,
}

impl Databases {
    fn existing(&self, index: usize, database: Database) -> Option<&Table> {
        if database == Database::RESERVED {
            return self.reserved.get(index);
        }
        let tables = self.tables.get(index)?;
        Some(&tables[place_of(tables, database).ok()?].1)
    }

    /// The table to look into.
    pub(super) fn table(&self, index: usize, database: Database) -> &Table {
        self.existing(index, database).unwrap_or(&self.empty)
    }

    /// The table to look into, and to change or remove keys that are there.
    pub(super) fn table_mut(&mut self, index: usize, database: Database) -> &mut Table {
        debug_assert!(self.empty.is_empty(), "nothing is inserted where no table was made");
        let existing = if database == Database::RESERVED {
            self.reserved.get_mut(index)
        } else {
            self.tables
                .get_mut(index)
                .and_then(|tables| place_of(tables, database).ok().map(|at| &mut tables[at].1))
        };
        existing.unwrap_or(&mut self.empty)
    }

    /// The table to insert into, made where there is none; the shard has `slots` slots.
    pub(super) fn made(&mut self, index: usize, database: Database, slots: usize) -> &mut Table {
        if database == Database::RESERVED {
            return self.reserved.made(index, slots);
        }
        let tables = self.tables.made(index, slots);
        let at = place_of(tables, database).unwrap_or_else(|at| {
            tables.reserve_exact(1);
            tables.insert(at, (database.plain(), Table::new()));
            self.list_bytes += size_of::<(Database, Table)>();
            at
        });
        &mut tables[at].1
    }

    /// The first database from `from` on (which is not the main one) that has keys of the slot.
    pub(super) fn next_used(&self, index: usize, from: Database) -> Option<Database> {
        let tables = self.tables.get(index).map_or(&[][..], Vec::as_slice);
        let (Ok(first) | Err(first)) = place_of(tables, from);
        match tables[first..].iter().find(|(_, table)| !table.is_empty()) {
            Some((database, _)) => Some(*database),
            None => self.reserved.get(index).filter(|table| !table.is_empty()).map(|_| Database::RESERVED),
        }
    }

    /// Whether any slot has, or had, coordination state.
    #[inline]
    pub(super) fn has_reserved(&self) -> bool {
        !self.reserved.groups.is_empty()
    }

    /// Frees a slot's tables of users' databases that have no keys. Returns the bytes that they have counted themselves.
    pub(super) fn drop_empty(&mut self, index: usize) -> usize {
        let mut bytes = 0;
        if let Some(tables) = self.tables.get_mut(index) {
            for (_, table) in tables.extract_if(.., |(_, table)| table.is_empty()) {
                bytes += table.used_bytes();
                self.list_bytes -= size_of::<(Database, Table)>();
            }
            tables.shrink_to_fit();
        }
        if self.list_bytes == 0 {
            self.tables = BySlot::default();
        }
        bytes
    }

    /// Frees all reserved tables. Returns the bytes that they have counted themselves.
    pub(super) fn drop_reserved(&mut self) -> usize {
        std::mem::take(&mut self.reserved).iter().map(|(_, table)| table.used_bytes()).sum()
    }

    /// The reserved tables that are not empty, by slot number.
    pub(super) fn reserved(&self) -> impl Iterator<Item = (usize, &Table)> {
        self.reserved.iter().filter(|(_, table)| !table.is_empty())
    }

    /// Calls `visit` with all tables of users' databases that were made, by slot number.
    pub(super) fn each(&self, mut visit: impl FnMut(Database, usize, &Table)) {
        for (index, tables) in self.tables.iter() {
            tables.iter().for_each(|(database, table)| visit(*database, index, table));
        }
    }

    /// Calls `change` with all tables that were made.
    pub(super) fn each_mut(&mut self, change: impl FnMut(&mut Table)) {
        let tables = self.tables.values_mut().flatten().map(|(_, table)| table);
        tables.chain(self.reserved.values_mut()).for_each(change);
    }

    /// Bytes of everything but what the tables count themselves.
    #[inline]
    pub(super) fn own_bytes(&self) -> usize {
        self.tables.bytes + self.list_bytes + self.reserved.bytes
    }
}

/// The database that follows in a walk over a slot. The reserved one is the last.
pub(super) fn database_after(database: Database) -> Option<Database> {
    database.next().or((database != Database::RESERVED).then_some(Database::RESERVED))
}

/// The keys of one slot apart from its shard: a copy that is being built.
#[derive(Default)]
pub struct SlotKeys {
    tables: Vec<(Database, Table)>,
    /// The database and hash of the key that has changed last, if that is yet to be compressed.
    pub(super) warm_key: Option<(Database, u64)>,
    /// The settings under which it was begun.
    pub(super) first_packing: Option<Packing>,
    /// Whether the settings of compression have changed since.
    pub(super) needs_pass: bool,
}

impl SlotKeys {
    /// A slot without keys.
    pub fn new() -> Self {
        Self::default()
    }

    /// Bytes that its keys take.
    pub fn used_bytes(&self) -> usize {
        self.tables.iter().map(|(_, table)| table.used_bytes()).sum()
    }

    /// What [`Self::used_bytes`] would be with nothing compressed.
    pub fn full_bytes(&self) -> usize {
        self.tables.iter().map(|(_, table)| table.keys().full_bytes()).sum()
    }

    /// Applies an effect on one of the databases; always the same hasher.
    pub(super) fn apply(&mut self, database: Database, effect: &Effect<'_>, hasher: &KeyHasher) {
        match *effect {
            Effect::Swap { with } => {
                let number = |of| {
                    if of == database {
                        with
                    } else if of == with {
                        database
                    } else {
                        of
                    }
                };
                self.tables.iter_mut().for_each(|table| table.0 = number(table.0));
            }
            Effect::Rename { key, database: into, to } => {
                if let Some(mut taken) = self.table_mut(database).take(hasher.hash(key), key) {
                    if into == Database::RESERVED {
                        taken.expand();
                    }
                    self.table_mut(into).put(hasher, hasher.hash(to), to, taken);
                }
            }
            ref effect => {
                let hash = effect.key().map_or(0, |key| hasher.hash(key));
                effect.apply_at(self.table_mut(database), hasher, hash, database);
            }
        }
    }

    pub(super) fn table_mut(&mut self, database: Database) -> &mut Table {
        let at = self.tables.iter().position(|table| table.0 == database).unwrap_or_else(|| {
            self.tables.push((database, Table::new()));
            self.tables.len() - 1
        });
        &mut self.tables[at].1
    }

    /// The tables, in no order.
    pub(super) fn into_tables(self) -> Vec<(Database, Table)> {
        self.tables
    }

    pub(super) fn of_tables(tables: Vec<(Database, Table)>) -> Self {
        Self { tables, ..Self::default() }
    }

    /// Offers the allocations of its keys.
    pub fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        step.each(self.tables.len(), |step, at| self.tables[at].1.defrag(step))
    }
}

/// A place in the order of a slot's keys: by database, then by hash. What comes before it has been walked over.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WalkPosition {
    /// In which database.
    pub database: Database,
    /// Where in that database's table.
    pub position: ScanPosition,
}

impl WalkPosition {
    /// Before all keys.
    pub const START: Self = Self { database: Database::MAIN, position: ScanPosition::START };

    /// The place of a key.
    pub fn of_hash(database: Database, hash: u64) -> Self {
        Self { database, position: ScanPosition::of_hash(hash) }
    }

    /// Where to go on in the table of a database that is this position's, or a later one.
    pub fn within(self, database: Database) -> ScanPosition {
        if database == self.database { self.position } else { ScanPosition::START }
    }
}

/// How many keys of a database there are, in the slots that somebody asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseKeys {
    /// The database.
    pub database: Database,
    /// Keys.
    pub keys: u64,
    /// Of those, keys with an expiry.
    pub volatile: u64,
    /// The mean time that these have left, in ms, about.
    pub mean_ttl_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_a_small_database_is_small_and_is_made_once() {
        let mut databases = Databases::default();
        let places = (1..=500)
            .rev()
            .flat_map(|number| (0..20).map(move |key| (number, (number * 7 + key * 409) % 8192)));
        for (number, index) in places.clone().chain(places) {
            databases.made(index.into(), Database::new(number).unwrap(), 8192);
        }
        let mut made = Vec::new();
        databases.each(|database, index, _| made.push((index, database)));
        assert!(made.len() == 10_000 && made.is_sorted());
        assert!(made.iter().all(|(index, database)| databases.existing(*index, *database).is_some()));
        assert!(databases.own_bytes() / made.len() < 128, "{}", databases.own_bytes());
    }
}
