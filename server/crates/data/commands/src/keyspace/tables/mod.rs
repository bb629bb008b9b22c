//! The slot tables of one shard.

mod compression;
mod coordinated;
mod counted;
pub(crate) mod derived;
mod lending;
mod observed;
mod sampled;
pub(crate) mod strays;
mod tracked;
mod undo;
mod usage_data;

use std::ops::ControlFlow;

use carousel_protocol::{Database, ShardId, SlotId};
use carousel_store::{
    Compression, Defrag, EntryRef, KeyHasher, KeyRef, KeyTable, PrefetchDepth, ScanPosition, Scratch, Table,
};

use self::compression::Compressing;
pub use self::compression::Drawn;
pub use self::lending::Lent;
use self::observed::Observed;
pub use self::observed::{Changed, Prefix};
pub use self::undo::UndoLog;
use super::access::{Access, Tracking};
use super::coordination::CoordinationWork;
use super::databases::{DatabaseKeys, Databases, SlotKeys, WalkPosition, database_after};
use super::dice::Dice;
use super::estimates::Estimates;
use super::field_expiry::{self, FieldBudget};
use super::key_counts::{Count, KeyCounts, UsedSlots};
use super::local_slots::LocalSlots;
use super::modes::Modes;
use super::sampler::Sampler;
use super::slot_set::SlotSet;
use super::volatile::VolatileSlots;

use crate::effect::{Effect, EffectSink};

/// Where a key is: what every access begins with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeyAt {
    /// The key's slot, which must be one of this shard.
    pub slot: SlotId,
    /// The database that the key is of.
    pub database: Database,
    /// The key's hash by the shard's hasher.
    pub hash: u64,
}

/// What happened to keys, for INFO. Counts since the shard's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounters {
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys removed because their time had passed.
    pub expired: u64,
    /// Keys removed because memory was short.
    pub evicted: u64,
}

/// A key that was looked up, with the parts of [`Tables`] that its reader needs while it borrows the key.
struct Lookup<'t> {
    key: Option<KeyRef<'t>>,
    counters: &'t mut KeyCounters,
    scratch: &'t mut Scratch,
}

impl<'t> Lookup<'t> {
    #[inline]
    fn open(self) -> Option<EntryRef<'t>> {
        Some(self.key?.open(self.scratch))
    }
}

/// The tables a command may touch: those of one shard.
pub struct Tables {
    slots: LocalSlots,
    hasher: KeyHasher,
    /// See [`Self::process_number`].
    process_number: u64,
    /// Of database 0.
    tables: Vec<Table>,
    others: Databases,
    /// Where the keys of each database are.
    pub modes: Modes,
    pub(super) volatile: VolatileSlots,
    /// The slots that may have an empty table in a further database.
    emptied: SlotSet,
    key_counts: KeyCounts,
    used_slots: UsedSlots,
    /// See [`Self::count_changes`].
    count_changes: u64,
    /// Bytes of all tables' keys, and of the tables' own memory.
    table_bytes: usize,
    /// The tables that commands have borrowed.
    lent: Lent,
    lent_slots: SlotSet,
    compressing: Compressing,
    access: Access,
    counters: KeyCounters,
    dice: Dice,
    pub(crate) estimates: Estimates,
    /// See [`Self::keep_idle_times`].
    keeps_idle_times: bool,
    /// See [`Self::keep_due`].
    keeps_due: bool,
    /// See [`Self::set_read_only`].
    is_read_only: bool,
    /// See [`Self::bytes_max`].
    bytes_max: usize,
    observed: Observed,
    /// Set while changes may be undone.
    undo: Option<Box<UndoLog>>,
    /// What a stream remembers of its producers, unless `XCFGSET` says otherwise.
    pub producer_window: carousel_store::Window,
    /// What the running command has done to coordination state.
    pub coordination: CoordinationWork,
    /// Finds the busiest keys and slots.
    pub sampler: Sampler,
    /// Notes which keys are used together.
    pub prefixes: super::prefixes::PrefixWatch,
}

impl Tables {
    /// Empty tables for all slots of a shard; `hasher` also seeds their dice.
    pub fn new(shard: ShardId, shard_count: u16, hasher: KeyHasher) -> Self {
        Self::of_slots(LocalSlots::new(shard, shard_count), hasher)
    }

    /// Empty tables for some keys of any slots, to be had at once: slots share tables. So keys can be found there by their names, and
    /// what walks over a slot's keys finds others too. These tables are short-lived, so they compress nothing.
    pub fn for_copies(hasher: KeyHasher) -> Self {
        Self::of_slots(LocalSlots::folded(), hasher.without_compression())
    }

    fn of_slots(slots: LocalSlots, hasher: KeyHasher) -> Self {
        let tables = std::iter::repeat_with(Table::new).take(slots.len()).collect();
        let dice = Dice::new(hasher.hash(b"dice"));
        let others = Databases::default();
        Self {
            slots,
            process_number: hasher.hash(b"process"),
            tables,
            others,
            modes: Modes::default(),
            volatile: VolatileSlots::new(slots.len()),
            emptied: SlotSet::new(slots.len()),
            key_counts: KeyCounts::new(slots.len()),
            used_slots: UsedSlots::new(slots.len()),
            count_changes: 0,
            table_bytes: 0,
            lent: Lent::default(),
            lent_slots: SlotSet::new(slots.len()),
            compressing: Compressing::default(),
            access: Access::new(hasher.hash(b"access")),
            counters: KeyCounters::default(),
            dice,
            estimates: Estimates::default(),
            keeps_idle_times: false,
            prefixes: Default::default(),
            keeps_due: false,
            is_read_only: false,
            bytes_max: usize::MAX,
            observed: Observed::default(),
            undo: None,
            producer_window: Default::default(),
            coordination: CoordinationWork::default(),
            sampler: Sampler::new(hasher.hash(b"sampler")),
            hasher,
        }
    }

    /// The shard's slots and their numbers.
    #[inline]
    pub fn local_slots(&self) -> LocalSlots {
        self.slots
    }

    /// The number of a slot of this shard among them.
    #[inline]
    pub fn local_index(&self, slot: SlotId) -> usize {
        self.slots.index_of(slot)
    }

    /// All slots of this shard, ascending.
    pub fn slots(&self) -> impl Iterator<Item = SlotId> + use<> {
        self.slots.iter()
    }

    /// A database's table of a slot of this shard.
    #[inline]
    pub fn table(&self, slot: SlotId, database: Database) -> KeyTable<'_> {
        let index = self.slots.index_of(slot);
        let table = if database.is_main() { &self.tables[index] } else { self.others.table(index, database) };
        table.keys()
    }

    /// An item of a slot's coordination state. Those are never compressed.
    pub fn reserved_item(&self, slot: SlotId, name: &[u8]) -> Option<EntryRef<'_>> {
        self.others.table(self.slots.index_of(slot), Database::RESERVED).get(self.hasher.hash(name), name)
    }

    /// A table in which to change or remove keys that are there.
    #[inline]
    fn table_mut(&mut self, slot: SlotId, database: Database) -> &mut Table {
        let index = self.slots.index_of(slot);
        if database.is_main() { &mut self.tables[index] } else { self.others.table_mut(index, database) }
    }

    /// The same to put keys into.
    #[inline]
    fn made_table(&mut self, slot: SlotId, database: Database) -> (&mut Table, &KeyHasher) {
        let index = self.slots.index_of(slot);
        let table = if database.is_main() {
            &mut self.tables[index]
        } else {
            self.others.made(index, database, self.slots.len())
        };
        (table, &self.hasher)
    }

    /// The first database from `from` on that has keys of the slot, and its table: how to walk over all of them.
    pub fn table_from(&self, slot: SlotId, from: Database) -> Option<(Database, KeyTable<'_>)> {
        let index = self.slots.index_of(slot);
        if from.is_main() && !self.tables[index].is_empty() {
            return Some((Database::MAIN, self.tables[index].keys()));
        }
        let database = self.others.next_used(index, if from.is_main() { from.next()? } else { from })?;
        Some((database, self.others.table(index, database).keys()))
    }

    /// Where a walk over the slot's keys goes on behind those of a database; `None` where no keys follow.
    pub fn walk_behind(&self, slot: SlotId, database: Database) -> Option<WalkPosition> {
        let database = database_after(database)?;
        self.table_from(slot, database)?;
        Some(WalkPosition { database, position: ScanPosition::START })
    }

    /// All users' databases that have keys of the slot, and their tables.
    pub fn tables_of(&self, slot: SlotId) -> impl Iterator<Item = (Database, KeyTable<'_>)> {
        self.all_tables_of(slot).filter(|(database, _)| *database != Database::RESERVED)
    }

    /// Whether the slot has neither keys nor coordination state.
    pub fn is_empty(&self, slot: SlotId) -> bool {
        self.table_from(slot, Database::MAIN).is_none()
    }

    /// As [`Self::tables_of`], with the reserved database.
    fn all_tables_of(&self, slot: SlotId) -> impl Iterator<Item = (Database, KeyTable<'_>)> {
        let mut from = Some(Database::MAIN);
        std::iter::from_fn(move || {
            let (database, table) = self.table_from(slot, from?)?;
            from = database_after(database);
            Some((database, table))
        })
    }

    /// The hasher that all these tables are sorted by.
    #[inline]
    pub fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Sorts keys by another seed from now on. There must be no key, here or in a copy under construction.
    pub fn set_hash_seed(&mut self, seed: u64) {
        assert!(self.table_bytes == 0, "keys would not be found any more");
        let packing = *self.hasher.packing();
        self.hasher = KeyHasher::new(seed);
        self.hasher.set_packing(packing);
    }

    /// A random number of this process. Unlike the hasher's seed, it is new at every start.
    pub fn process_number(&self) -> u64 {
        self.process_number
    }

    /// Puts keys (in tables built with the same hasher) in the place of a slot's, in all databases, and returns the old
    /// ones.
    #[must_use = "dropping large tables takes time"]
    pub fn replace(&mut self, slot: SlotId, mut keys: SlotKeys) -> SlotKeys {
        let needs_pass = self.finish_copy(&mut keys);
        let used: Vec<_> = self.all_tables_of(slot).map(|(database, _)| database).collect();
        let old = used.iter().map(|&database| {
            let table = self.take_table(slot, database);
            self.table_bytes -= table.used_bytes();
            (database, table)
        });
        let old = SlotKeys::of_tables(old.collect());
        for (database, table) in keys.into_tables() {
            self.table_bytes += table.used_bytes();
            self.observed.note(slot, database, None);
            self.put_table(slot, database, table);
        }
        if needs_pass {
            self.add_to_pass(slot);
        }
        old
    }

    /// Number of keys of a slot, in all databases.
    #[inline]
    pub fn keys_of(&self, slot: SlotId) -> usize {
        self.tables_of(slot).map(|(_, table)| table.len()).sum()
    }

    /// Frees the tables that deleted keys have left in further databases.
    pub fn drop_empty_tables(&mut self) {
        let mut from = 0;
        while let Some(index) = self.emptied.next_from(from) {
            self.emptied.remove(index);
            self.table_bytes -= self.others.drop_empty(index);
            from = index;
        }
    }

    /// Bytes that keys, tables and dictionaries take, as the allocator's size classes have it.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.tables.capacity() * size_of::<Table>()
            + self.others.own_bytes()
            + self.observed.derived_bytes
            + self.compressing.dictionary_bytes
            + self.used_bytes_of_keys()
    }

    /// Of those, the bytes of keys and of the tables that hold any: nothing where there are none.
    #[inline]
    pub fn used_bytes_of_keys(&self) -> usize {
        self.table_bytes + self.lent.bytes
    }

    /// Of those, the bytes of a slot's keys in all databases.
    pub fn used_bytes_of(&self, slot: SlotId) -> usize {
        self.all_tables_of(slot).map(|(_, table)| table.memory_bytes()).sum()
    }

    /// Takes all keys of a slot and database. The caller keeps count of their memory.
    fn take_table(&mut self, slot: SlotId, database: Database) -> Table {
        self.observed.note(slot, database, None);
        let table = std::mem::take(self.table_mut(slot, database));
        self.count_change(slot, database, Count::of(table.keys()), Count::ZERO);
        self.volatile.remove(database, self.slots.index_of(slot));
        self.compressing.saved_bytes -= table.saved_bytes();
        table
    }

    /// Replaces an empty table, and returns it. The caller keeps count of the memory.
    #[inline]
    fn put_table(&mut self, slot: SlotId, database: Database, table: Table) -> Table {
        self.count_change(slot, database, Count::ZERO, Count::of(table.keys()));
        self.compressing.saved_bytes += table.saved_bytes();
        if table.has_expiries() {
            self.volatile.insert(database, self.slots.index_of(slot));
        }
        std::mem::replace(self.made_table(slot, database).0, table)
    }

    /// Records how many keys a table had before a change, and has now.
    #[inline]
    fn count_change(&mut self, slot: SlotId, database: Database, before: Count, after: Count) {
        if before != after {
            self.count_changes += 1;
            self.key_counts.record(self.slots.index_of(slot), database, before, after);
            self.used_slots.record(self.slots.index_of(slot), database, before, after);
        }
        if after.keys == 0 && !database.is_main() {
            self.emptied.insert(self.slots.index_of(slot));
        }
    }

    /// Changes one key of a table, keeping count of its bytes and keys.
    #[inline]
    fn change_table<R>(
        &mut self,
        (slot, database, key): (SlotId, Database, &[u8]),
        change: impl FnOnce(&mut Table, &KeyHasher) -> R,
    ) -> R {
        self.observed.note(slot, database, Some(key));
        let (table, hasher) = self.made_table(slot, database);
        let before = table.used_bytes();
        let saved_before = table.saved_bytes();
        let count_before = Count::of(table.keys());
        let had_expiries = table.has_expiries();
        let result = change(table, hasher);
        let count_after = Count::of(table.keys());
        let after = table.used_bytes();
        let has_first_expiry = !had_expiries && table.has_expiries();
        self.compressing.saved_bytes += table.saved_bytes() - saved_before;
        self.note_change(slot, database, (before, after), has_first_expiry);
        self.count_change(slot, database, count_before, count_after);
        result
    }

    /// The same where nothing is inserted.
    #[inline]
    fn change_existing<R>(&mut self, at: KeyAt, key: &[u8], change: impl FnOnce(&mut Table) -> R) -> R {
        self.observed.note(at.slot, at.database, Some(key));
        let table = self.table_mut(at.slot, at.database);
        let before = table.used_bytes();
        let saved_before = table.saved_bytes();
        let count_before = Count::of(table.keys());
        let had_expiries = table.has_expiries();
        let result = change(table);
        let count_after = Count::of(table.keys());
        let after = table.used_bytes();
        let has_first_expiry = !had_expiries && table.has_expiries();
        self.compressing.saved_bytes += table.saved_bytes() - saved_before;
        self.note_change(at.slot, at.database, (before, after), has_first_expiry);
        self.count_change(at.slot, at.database, count_before, count_after);
        result
    }

    /// Records the bytes of a table before and after a change, and whether that has given it its first expiry.
    #[inline]
    fn note_change(
        &mut self,
        slot: SlotId,
        database: Database,
        (before, after): (usize, usize),
        has_first_expiry: bool,
    ) {
        self.table_bytes = self.table_bytes - before + after;
        if has_first_expiry {
            self.volatile.insert(database, self.slots.index_of(slot));
        }
    }

    /// What happened to keys since the start.
    pub fn counters(&self) -> KeyCounters {
        self.counters
    }

    /// Applies an effect that another node or the log names.
    pub fn apply(&mut self, slot: SlotId, database: Database, effect: &Effect<'_>) {
        match *effect {
            Effect::Swap { with } => self.swap_tables(slot, [database, with]),
            Effect::Rename { key, database: into, to } => {
                self.move_key(self.key_at(slot, database, key), key, (into, to));
            }
            Effect::Derive { key, derivation, database: of_sources, sources, .. } => {
                self.apply_derivation(self.key_at(slot, database, key), key, derivation, of_sources, sources);
            }
            ref effect => {
                let Some(key) = effect.key() else { return self.drop_table(slot, database) };
                let at = self.key_at(slot, database, key);
                self.change_table((slot, database, key), |table, hasher| {
                    effect.apply_at(table, hasher, at.hash, database)
                });
                self.compress_changed(at, effect);
                if let Effect::Delete { .. } = effect {
                    self.observed.note_deleted(key);
                }
            }
        }
    }

    /// Removes all keys of a slot and database, as [`Effect::Clear`] says.
    fn drop_table(&mut self, slot: SlotId, database: Database) {
        let table = self.take_table(slot, database);
        self.table_bytes -= table.used_bytes();
        if !table.is_empty() && database != Database::RESERVED {
            self.forget_flushed();
        }
        self.save_table(slot, database, table);
    }

    /// Gives a key another name or database; returns whether it was there.
    fn move_key(&mut self, at: KeyAt, key: &[u8], (database, to): (Database, &[u8])) -> bool {
        let Some(mut taken) = self.change_existing(at, key, |table| table.take(at.hash, key)) else {
            return false;
        };
        if database == Database::RESERVED {
            taken.expand();
        }
        let hash = self.hasher.hash(to);
        self.change_table((at.slot, database, to), |table, hasher| table.put(hasher, hash, to, taken));
        self.compress_renamed(self.key_at(at.slot, database, to));
        true
    }

    fn swap_tables(&mut self, slot: SlotId, databases: [Database; 2]) {
        let [first, second] = databases.map(|database| self.take_table(slot, database));
        for (database, table) in [(databases[0], second), (databases[1], first)] {
            if !table.is_empty() {
                self.put_table(slot, database, table);
            }
        }
        self.repeat_in_pass(slot);
    }

    /// Where a key of a known slot is.
    #[inline]
    pub fn key_at(&self, slot: SlotId, database: Database, key: &[u8]) -> KeyAt {
        KeyAt { slot, database: database.plain(), hash: self.hasher.hash(key) }
    }

    /// Whether a read may change the key, as by removing it when its time has passed.
    fn may_change_on_read(&self, at: KeyAt) -> bool {
        !self.is_read_only && !self.is_standby(at.slot) && !self.modes.is_frozen(at.database)
    }

    /// Loads into the caches what the next look-ups of these keys need, all at once instead of one wait after
    /// the other. Worth it for two keys and more, up to some dozens: what a pipelining client has sent.
    #[inline]
    pub fn prefetch(&self, keys: &[KeyAt]) {
        for depth in [PrefetchDepth::Table, PrefetchDepth::Words, PrefetchDepth::Entry] {
            for at in keys {
                self.table(at.slot, at.database).prefetch(at.hash, depth);
            }
        }
    }

    /// Looks for a key on behalf of a command that reads it; counts a hit or a miss.
    ///
    /// A key whose time has passed (`now_ms`: Unix ms) is removed, with an effect, and not found.
    #[inline]
    pub fn read(
        &mut self,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        effects: &mut EffectSink,
    ) -> Option<KeyRef<'_>> {
        self.look_to_read(at, key, now_ms, effects).key
    }

    /// As [`Self::read`], with the key's value. A compressed one is expanded into a copy.
    #[inline]
    pub fn read_value(
        &mut self,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        effects: &mut EffectSink,
    ) -> Option<EntryRef<'_>> {
        self.look_to_read(at, key, now_ms, effects).open()
    }

    #[inline]
    fn look_to_read(&mut self, at: KeyAt, key: &[u8], now_ms: u64, effects: &mut EffectSink) -> Lookup<'_> {
        if self.compression() != Compression::Off {
            self.count_read(at, key);
        }
        let keeps_due = self.keeps_due;
        let lookup = self.look(at, key, now_ms, keeps_due, effects);
        match lookup.key {
            Some(_) => lookup.counters.hits += 1,
            None => lookup.counters.misses += 1,
        }
        lookup
    }

    /// As [`Self::read`] for a command that will write: counts neither hit nor miss, and has taken room in the log,
    /// so a key whose time has passed is removed whatever [`Self::keep_due`] says.
    #[inline]
    pub fn find(
        &mut self,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        effects: &mut EffectSink,
    ) -> Option<KeyRef<'_>> {
        self.look(at, key, now_ms, false, effects).key
    }

    /// As [`Self::find`], with the key's value, for a command that will change a part of it.
    #[inline]
    pub(crate) fn find_value(
        &mut self,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        effects: &mut EffectSink,
    ) -> Option<EntryRef<'_>> {
        self.prepare_change(at, key);
        self.look(at, key, now_ms, false, effects).open()
    }

    /// Looks up a key. It is not found if its time has passed.
    #[inline]
    fn look(
        &mut self,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        keeps_due: bool,
        effects: &mut EffectSink,
    ) -> Lookup<'_> {
        if self.table(at.slot, at.database).has_expiries()
            && self.remove_due(at, key, now_ms, keeps_due, effects)
        {
            return Lookup {
                key: None,
                counters: &mut self.counters,
                scratch: &mut self.compressing.scratch,
            };
        }
        let index = self.slots.index_of(at.slot);
        let table = if at.database.is_main() {
            &mut self.tables[index]
        } else {
            self.others.table_mut(index, at.database)
        };
        if self.access.is_noting() {
            let before = table.used_bytes();
            let access = &mut self.access;
            let _ = table.get_noting(at.hash, key, |stamp| access.used(stamp));
            self.table_bytes = self.table_bytes - before + table.used_bytes();
        }
        let key = table.keys().get(at.hash, key);
        Lookup { key, counters: &mut self.counters, scratch: &mut self.compressing.scratch }
    }

    /// Removes the key, or fields of its hash, if their time has passed. Returns whether the key's has.
    #[inline]
    fn remove_due(
        &mut self,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        keeps_due: bool,
        effects: &mut EffectSink,
    ) -> bool {
        let Some(entry) = self.table(at.slot, at.database).get(at.hash, key) else { return false };
        if is_due(&entry, now_ms) {
            if !keeps_due && self.may_change_on_read(at) && !self.modes.is_stray(at.slot, at.database, key) {
                self.remove_expired(at, key, effects);
            }
            return true;
        }
        if entry.has_expiring_parts() {
            let mut budget = FieldBudget::OF_LOOKUP;
            // Due fields are hidden, so they can stay while the log has no room.
            self.expire_fields(at, key, now_ms, &mut budget, effects);
        }
        false
    }

    /// From now on keys whose time has passed are hidden, or again removed when somebody looks for them. Removing
    /// one needs room in the log, so a node whose disk is full hides them: it can go on answering reads.
    pub fn keep_due(&mut self, keep: bool) {
        self.keeps_due = keep;
    }

    /// While this is set, no lookup removes a key whose time has passed: on a replica, only the primary's records do.
    #[inline]
    pub fn set_read_only(&mut self, is_read_only: bool) {
        self.is_read_only = is_read_only;
    }

    /// Removes a key whose time has passed, with an effect.
    pub fn expire(&mut self, at: KeyAt, key: &[u8], effects: &mut EffectSink) {
        if !self.keeps_due && self.may_change_on_read(at) && !self.modes.is_stray(at.slot, at.database, key) {
            self.remove_expired(at, key, effects);
        }
    }

    fn remove_expired(&mut self, at: KeyAt, key: &[u8], effects: &mut EffectSink) {
        self.save_value(at, key);
        if self.change_existing(at, key, |table| table.remove(at.hash, key)) {
            effects.by_nobody(|effects| effects.push(at.slot, at.database, Effect::Delete { key }));
            self.note_write(at, key, true);
            self.counters.expired += 1;
        }
    }

    /// Removes due fields of the key's hash, with an effect, as far as the budget goes; returns how many.
    pub(super) fn expire_fields(
        &mut self,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        budget: &mut FieldBudget,
        effects: &mut EffectSink,
    ) -> usize {
        if self.keeps_due || !self.may_change_on_read(at) || self.modes.is_stray(at.slot, at.database, key) {
            return 0;
        }
        // Due fields are hidden, so their removal can wait until no change may be undone.
        if self.undo.is_some() {
            return 0;
        }
        let removed = self.change_table((at.slot, at.database, key), |table, hasher| {
            field_expiry::remove_due(table, hasher, (at, key), now_ms, budget, effects)
        });
        if removed > 0 {
            self.note_write(at, key, false);
            self.keep_changed_warm(at);
        }
        removed
    }

    /// Sets a key, with an effect; returns whether it was there (due or not).
    #[inline]
    pub fn set(
        &mut self,
        at: KeyAt,
        key: &[u8],
        value: &[u8],
        expire_at_ms: Option<u64>,
        effects: &mut EffectSink,
    ) -> bool {
        effects.push(at.slot, at.database, Effect::Set { key, value, expire_at_ms });
        self.note_write(at, key, false);
        self.save_value(at, key);
        let existed = self.change_table((at.slot, at.database, key), |table, hasher| {
            table.set(hasher, at.hash, key, value, expire_at_ms)
        });
        self.compress_stored(at, value.len());
        if self.access.tracking() != Tracking::Off {
            self.note_written(at, key, existed);
        }
        existed
    }

    /// Removes a key, with an effect if it was there; returns whether it was.
    pub fn remove(&mut self, at: KeyAt, key: &[u8], effects: &mut EffectSink) -> bool {
        self.note_write(at, key, false);
        self.save_value(at, key);
        let existed = self.change_existing(at, key, |table| table.remove(at.hash, key));
        if existed {
            effects.push(at.slot, at.database, Effect::Delete { key });
        }
        existed
    }

    /// Gives a key another name or database of its slot, in the place of what has that name, with an effect if it was there;
    /// returns whether it was. Takes no longer for a big collection.
    pub fn rename(
        &mut self,
        at: KeyAt,
        key: &[u8],
        (database, to): (Database, &[u8]),
        effects: &mut EffectSink,
    ) -> bool {
        if self.has_coordination() && self.table(at.slot, at.database).get(at.hash, key).is_some() {
            self.note_write(at, key, false);
            self.note_write(KeyAt { database, ..at }, to, false);
        }
        self.save_for_rename(at, key, (database, to));
        let existed = self.move_key(at, key, (database, to));
        if existed {
            effects.push(at.slot, at.database, Effect::Rename { key, database, to });
        }
        existed
    }

    /// Sets or takes away the expiry of a key that is there, with an effect.
    pub fn set_expire(&mut self, at: KeyAt, key: &[u8], expire_at_ms: Option<u64>, effects: &mut EffectSink) {
        let effect = Effect::Expire { key, expire_at_ms };
        self.save_for(at, key, &effect);
        if self.change_existing(at, key, |table| table.set_expire(at.hash, key, expire_at_ms)) {
            effects.push(at.slot, at.database, effect);
            self.note_write(at, key, false);
        }
    }

    /// Writes into a key's value, with an effect.
    pub fn patch(&mut self, at: KeyAt, key: &[u8], offset: usize, bytes: &[u8], effects: &mut EffectSink) {
        let effect = Effect::Patch { key, offset: offset as u64, bytes };
        effects.push(at.slot, at.database, effect);
        self.note_write(at, key, false);
        self.save_for(at, key, &effect);
        self.change_table((at.slot, at.database, key), |table, hasher| {
            table.patch(hasher, at.hash, key, offset, bytes);
        });
        self.keep_changed_warm(at);
        if self.access.tracking() != Tracking::Off {
            self.note_made(at, key);
        }
    }

    /// Does to a key of this place what the effect says, and keeps the effect; returns how many fields or members are
    /// new, or gone.
    pub fn change(&mut self, at: KeyAt, effect: &Effect<'_>, effects: &mut EffectSink) -> usize {
        if let Effect::Rename { key, database, to } = *effect {
            return self.rename(at, key, (database, to), effects).into();
        }
        let Some(key) = effect.key() else {
            assert!(matches!(effect, Effect::Clear), "`Self::swap` exchanges databases");
            self.drop_table(at.slot, at.database);
            effects.push(at.slot, at.database, *effect);
            return 0;
        };
        self.note_write(at, key, false);
        self.save_for(at, key, effect);
        let (changed, is_gone) = self.change_table((at.slot, at.database, key), |table, hasher| {
            let keys_before = table.len();
            let changed = effect.apply_at(table, hasher, at.hash, at.database);
            (changed, table.len() < keys_before)
        });
        self.compress_changed(at, effect);
        if is_gone {
            effects.push_last_removal(at.slot, at.database, effect);
        } else {
            effects.push(at.slot, at.database, *effect);
        }
        if self.access.tracking() != Tracking::Off {
            self.note_made(at, key);
        }
        changed
    }

    /// Removes a key because memory is short, with an effect; returns whether it was there.
    pub fn evict(&mut self, at: KeyAt, key: &[u8], effects: &mut EffectSink) -> bool {
        let existed = effects.by_eviction(|effects| self.remove(at, key, effects));
        self.counters.evicted += u64::from(existed);
        self.observed.note_deleted(key);
        existed
    }

    /// What follows happens at that time (Unix ms), and counts as a use of the keys that are looked for, or not.
    #[inline]
    pub fn begin_command(&mut self, now_ms: u64, counts_as_use: bool) {
        self.access.now_ms = now_ms;
        self.access.counts = counts_as_use;
    }

    /// The most bytes that keys and tables may take: what makes more by itself need not be made.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Changes [`Self::bytes_max`]; `None` is any number.
    pub fn set_bytes_max(&mut self, bytes_max: Option<usize>) {
        self.bytes_max = bytes_max.unwrap_or(usize::MAX);
    }

    /// Removes all keys of a slot and database, with an effect if there were any.
    pub fn clear(&mut self, slot: SlotId, database: Database, effects: &mut EffectSink) {
        if !self.table(slot, database).is_empty() {
            self.tell_of_all(slot, &[database], effects);
            effects.push(slot, database, Effect::Clear);
            self.drop_table(slot, database);
        }
    }

    /// Gives the keys of a slot that each of two databases has to the other at that time (Unix ms), with an effect if there were any.
    pub fn swap(&mut self, slot: SlotId, databases: [Database; 2], now_ms: u64, effects: &mut EffectSink) {
        if databases.iter().any(|&database| !self.table(slot, database).is_empty()) {
            // Who watches a key that is not there is not to see one come whose time has passed.
            for (_, _, key) in effects.interest().places_of(slot) {
                for database in databases {
                    self.find(self.key_at(slot, database, &key), &key, now_ms, effects);
                }
            }
            self.tell_of_all(slot, &databases, effects);
            effects.push(slot, databases[0], Effect::Swap { with: databases[1] });
            self.save_for_swap(slot, databases);
            self.swap_tables(slot, databases);
        }
    }

    /// Tells those who wait for a key of these databases that changes when all of their keys go: one that any of them has.
    fn tell_of_all(&self, slot: SlotId, databases: &[Database], effects: &mut EffectSink) {
        let has = |database, key: &[u8]| self.table(slot, database).get(self.hasher.hash(key), key).is_some();
        if effects.interest().is_empty() {
            return;
        }
        for (_, of, key) in effects.interest().places_of(slot) {
            if databases.contains(&of) && databases.iter().any(|&database| has(database, &key)) {
                effects.tell_waiters(slot, of, &key);
            }
        }
    }

    /// The next of a sequence of numbers that is fixed by the hasher's seed and looks random.
    pub fn roll(&mut self) -> u64 {
        self.dice.roll()
    }

    /// Starts another such sequence.
    pub fn set_dice(&mut self, seed: u64) {
        self.dice = Dice::new(seed);
    }

    /// Dice of one's own, which fall differently each time.
    pub fn dice(&mut self) -> Dice {
        Dice::new(self.roll())
    }

    /// The entry of a key, unless its time has passed; changes nothing.
    #[inline]
    pub fn peek(&self, at: KeyAt, key: &[u8], now_ms: u64) -> Option<KeyRef<'_>> {
        self.table(at.slot, at.database).get(at.hash, key).filter(|entry| !is_due(entry, now_ms))
    }

    /// Offers the allocations of a slot's keys and coordination state.
    pub fn defrag(&mut self, slot: SlotId, step: &mut Defrag<'_>) -> ControlFlow<()> {
        let used: Vec<_> = self.all_tables_of(slot).map(|(database, _)| database).collect();
        step.each(used.len(), |step, at| self.table_mut(slot, used[at]).defrag(step))
    }
}

/// Whether an entry's time has passed at `now_ms` (Unix ms). It is there until the end of its last
/// millisecond, as in Redis. The time of a hash has also passed when that of all its fields has.
#[inline]
pub(crate) fn is_due(entry: &KeyRef<'_>, now_ms: u64) -> bool {
    entry.expire_at_ms().is_some_and(|at| at < now_ms)
        || entry.expiring_hash().is_some_and(|hash| hash.is_all_due(now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_keys_of_any_slots_are_found_by_their_names() {
        let mut tables = Tables::for_copies(KeyHasher::new(1));
        let mut effects = EffectSink::new();
        let keys: Vec<_> =
            (0..SlotId::COUNT).map(|slot| (SlotId::new(slot).unwrap(), slot.to_string())).collect();
        for (slot, key) in &keys {
            let at = tables.key_at(*slot, Database::MAIN, key.as_bytes());
            tables.set(at, key.as_bytes(), key.as_bytes(), None, &mut effects);
        }
        assert_eq!(tables.keys_total(), keys.len());
        for (slot, key) in &keys {
            let at = tables.key_at(*slot, Database::MAIN, key.as_bytes());
            assert_eq!(
                tables.read(at, key.as_bytes(), 0, &mut effects).unwrap().string().unwrap(),
                key.as_bytes()
            );
            assert!(tables.remove(at, key.as_bytes(), &mut effects), "{key}");
        }
        assert_eq!(tables.keys_total(), 0);
    }

    #[test]
    fn a_key_is_there_up_to_and_including_its_last_millisecond() {
        let slot = SlotId::new(7).unwrap();
        let mut tables = Tables::new(ShardId(0), 1, KeyHasher::new(1));
        let mut effects = EffectSink::new();
        effects.set_recording(true);
        let at = tables.key_at(slot, Database::MAIN, b"k");
        tables.set(at, b"k", b"v", Some(100), &mut effects);
        effects.clear();
        assert_eq!(tables.read(at, b"k", 100, &mut effects).unwrap().string().unwrap(), &b"v"[..]);
        assert!(effects.is_empty());
        tables.keep_due(true);
        assert!(tables.read(at, b"k", 101, &mut effects).is_none(), "it is hidden");
        assert!(effects.is_empty() && tables.table(at.slot, at.database).len() == 1, "and stays");
        tables.keep_due(false);
        assert!(tables.read(at, b"k", 101, &mut effects).is_none());
        assert!(tables.read(at, b"k", 101, &mut effects).is_none());
        let mut deleted = Vec::new();
        Effect::Delete { key: b"k" }.encode(&mut deleted);
        assert_eq!(effects.groups().collect::<Vec<_>>(), [(slot, &deleted[..])], "once");
        assert_eq!(tables.counters(), KeyCounters { hits: 1, misses: 3, expired: 1, evicted: 0 });
        assert_eq!(tables.keys_total(), 0);
    }
}
