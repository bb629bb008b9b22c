//! One copy of the source's data, which turns each moment's effects into commands for the followers.
//!
//! Most effects become commands at once. A key whose effect has no cheap and exact command becomes *stale*: its further
//! effects are skipped, and its value is sent when its slot has reached the moment. The mirror never expires a key itself.
//!
//! A slot that is read again, a flush, a swap and a change of mode *replace* tables. The mirror remembers what the followers
//! hold of those, and sends the difference at the end of the moment. So a key that stays is never deleted.

mod held;

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use carousel_commands::{
    Effect, EffectIter, KeyRole, SlotKeys, Tables, key_role, relocation_mark, role_subject,
};
use carousel_protocol::{Database, ShardId, SlotId};
use carousel_store::{EntryRef, KeyHasher, KeyRef, rdb};

use self::held::Held;
use super::definitions;
use super::key_set::KeySet;
use super::progress::LeftOut;
use super::translate::{Translation, Translator};
use crate::data::capture::{Collected, Definitions};
use crate::data::flavour::Abilities;
use crate::data::loader::Refusal;

/// So many keys that are left out are named. The others are only counted.
const NAMED_MAX: usize = 100;

/// What the followers can hold, and what to do about the rest.
#[derive(Clone, Copy)]
pub struct Rules {
    pub abilities: Abilities,
    pub databases: u16,
    pub may_leave_out: bool,
}

impl Rules {
    fn obstacle(&self, database: Database, entry: EntryRef<'_>) -> Option<String> {
        if database.get() >= self.databases {
            return Some(format!("the followers' last database is {} (--databases)", self.databases - 1));
        }
        self.abilities.obstacle(entry.value())
    }
}

/// The key that a command changes.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub database: Database,
    pub key: &'a [u8],
    /// The command depends on a key or field that expires at this time.
    pub valid_until_ms: Option<u64>,
}

/// Takes the changes of a moment.
pub trait Output {
    fn command(&mut self, subject: Subject<'_>, args: &[&[u8]]);

    /// The key has this value and expiry time. Nothing else follows for it within the moment.
    fn value(&mut self, database: Database, entry: EntryRef<'_>);

    /// Whether a command may name two keys.
    fn can_rename(&self) -> bool;

    /// Passes on what it has, if that is much.
    fn flush_if_full(&mut self) -> Result<()>;
}

/// The output for the first moment, which followers get as a full copy instead.
struct Discard;

impl Output for Discard {
    fn command(&mut self, _: Subject<'_>, _: &[&[u8]]) {}

    fn value(&mut self, _: Database, _: EntryRef<'_>) {}

    fn can_rename(&self) -> bool {
        false
    }

    fn flush_if_full(&mut self) -> Result<()> {
        Ok(())
    }
}

/// The source's slots, as applications see them.
struct Data {
    tables: Tables,
    definitions: Definitions,
}

impl Data {
    fn slot_of(&self, database: Database, key: &[u8]) -> SlotId {
        self.definitions.route(database).slot_of(key)
    }

    /// False for coordination state, for keys that end with a session, and for unfinished copies in another slot than their own.
    fn is_copied(&self, slot: SlotId, database: Database, key: &[u8]) -> bool {
        database != Database::RESERVED
            && slot == self.slot_of(database, key)
            && matches!(key_role(&self.tables, slot, database, key), KeyRole::Plain | KeyRole::Tracked)
    }

    fn entry(&self, slot: SlotId, database: Database, key: &[u8]) -> Option<EntryRef<'_>> {
        self.tables.table(slot, database).get(self.tables.hasher().hash(key), key).map(KeyRef::expect_plain)
    }

    fn copied_entry(&self, database: Database, key: &[u8]) -> Option<EntryRef<'_>> {
        let slot = self.slot_of(database, key);
        self.entry(slot, database, key).filter(|_| self.is_copied(slot, database, key))
    }

    fn copied_entries(&self, slot: SlotId, database: Database) -> impl Iterator<Item = EntryRef<'_>> {
        self.tables
            .table(slot, database)
            .iter()
            .map(KeyRef::expect_plain)
            .filter(move |entry| self.is_copied(slot, database, entry.key()))
    }

    fn databases(&self, slot: SlotId) -> Vec<Database> {
        self.tables.tables_of(slot).map(|(database, _)| database).collect()
    }
}

/// Sends complete keys and deletions, as far as the rules allow.
struct Filter {
    rules: Rules,
    left_out: KeySet,
    libraries_left_out: Vec<Refusal>,
}

impl Filter {
    /// The payload of those libraries that the followers can load.
    fn libraries(&mut self, payload: &[u8]) -> Result<Vec<u8>> {
        let mut kept = Vec::new();
        self.libraries_left_out.clear();
        for code in rdb::functions::load(payload).context("cannot read the function libraries")? {
            match self.rules.abilities.flavour.refusal_of_library(&code) {
                None => kept.push(code),
                Some(refusal) if self.rules.may_leave_out => self.libraries_left_out.push(refusal),
                Some(Refusal { key, reason, .. }) => {
                    bail!("\"{key}\": {reason}. Change it, or use --leave-out")
                }
            }
        }
        Ok(rdb::functions::save(kept.iter().map(Vec::as_slice)))
    }

    fn delete(&mut self, database: Database, key: &[u8], output: &mut dyn Output) -> Result<()> {
        self.left_out.remove(database, key);
        if database.get() < self.rules.databases {
            output.command(Subject { database, key, valid_until_ms: None }, &[b"DEL", key]);
        }
        output.flush_if_full()
    }

    fn put(&mut self, database: Database, entry: EntryRef<'_>, output: &mut dyn Output) -> Result<()> {
        let key = entry.key();
        match self.rules.obstacle(database, entry) {
            None => {
                self.left_out.remove(database, key);
                output.value(database, entry);
            }
            Some(_) if self.rules.may_leave_out => {
                self.delete(database, key, output)?;
                self.left_out.insert(database, key);
            }
            Some(reason) => bail!(
                "the followers cannot hold the {}. Delete the key, or use --leave-out to go on without such keys",
                Refusal::new(database.get().into(), key, &reason)
            ),
        }
        output.flush_if_full()
    }
}

/// What the followers must still get of the slot that is being advanced.
#[derive(Default)]
struct Stale {
    keys: KeySet,
    /// The slot's tables of these databases are replaced.
    databases: BTreeSet<Database>,
    /// All its tables are replaced.
    is_all: bool,
    /// A change of mode has moved keys into or out of the slot.
    has_relocation: bool,
}

impl Stale {
    fn has_database(&self, database: Database) -> bool {
        self.is_all || self.databases.contains(&database)
    }
}

/// The source's data at the last moment.
pub struct Mirror {
    data: Data,
    filter: Filter,
    translator: Translator,
    stale: Stale,
    /// The tables that this moment has replaced.
    replaced: Vec<(SlotId, Database)>,
    held: Held,
}

impl Mirror {
    /// Temporary files go to `directory`.
    pub fn new(rules: Rules, directory: &Path) -> Self {
        let tables = Tables::new(ShardId(0), 1, KeyHasher::new(RandomState::new().hash_one(0)));
        Self {
            data: Data { tables, definitions: Definitions::default() },
            filter: Filter { rules, left_out: KeySet::default(), libraries_left_out: Vec::new() },
            translator: Translator::new(rules.abilities.flavour, super::random_id()),
            stale: Stale::default(),
            replaced: Vec::new(),
            held: Held::new(directory),
        }
    }

    pub fn abilities(&self) -> Abilities {
        self.filter.rules.abilities
    }

    pub fn definitions(&self) -> &Definitions {
        &self.data.definitions
    }

    /// The key, if the followers should have it.
    pub fn get(&self, database: Database, key: &[u8]) -> Option<EntryRef<'_>> {
        self.data.copied_entry(database, key).filter(|_| !self.filter.left_out.contains(database, key))
    }

    /// All keys that the followers should have.
    pub fn keys(&self) -> impl Iterator<Item = (Database, EntryRef<'_>)> {
        SlotId::all()
            .flat_map(|slot| self.data.tables.tables_of(slot).map(move |(database, _)| (slot, database)))
            .flat_map(|(slot, database)| {
                self.data.copied_entries(slot, database).map(move |entry| (database, entry))
            })
            .filter(|(database, entry)| !self.filter.left_out.contains(*database, entry.key()))
    }

    /// How many of those keys have not expired at that time.
    pub fn count_at(&self, unix_ms: u64) -> u64 {
        let is_expired = |entry: &EntryRef<'_>| {
            entry.expire_at_ms().is_some_and(|at| at < unix_ms)
                || entry.expiring_hash().is_some_and(|hash| hash.is_all_due(unix_ms))
        };
        self.keys().filter(|(_, entry)| !is_expired(entry)).count() as u64
    }

    pub fn left_out(&self) -> LeftOut {
        let Filter { rules, left_out, libraries_left_out } = &self.filter;
        let named = left_out.iter().take(NAMED_MAX).filter_map(|(database, key)| {
            let reason = rules.obstacle(database, self.data.copied_entry(database, key)?)?;
            Some(Refusal::new(database.get().into(), key, &reason))
        });
        let indexes = self.definitions().indexes.iter();
        LeftOut {
            keys_left_out: (left_out.count() + libraries_left_out.len()) as u64,
            left_out: named.chain(libraries_left_out.iter().cloned()).collect(),
            indexes_left_out: indexes
                .filter_map(|index| definitions::obstacle(index, rules.abilities))
                .collect(),
        }
    }

    /// Takes the first moment.
    pub fn fill(&mut self, changes: &Collected, definitions: Definitions) -> Result<()> {
        self.advance(changes, definitions, &mut Discard)
    }

    /// Applies the changes, and gives `output` what brings a follower to the same moment.
    ///
    /// # Errors
    /// The output fails, or the followers cannot hold a key. The mirror is then of no further use.
    pub fn advance(
        &mut self,
        changes: &Collected,
        definitions: Definitions,
        output: &mut dyn Output,
    ) -> Result<()> {
        let definitions =
            Definitions { libraries: self.filter.libraries(&definitions.libraries)?, ..definitions };
        // A change of mode moves keys between slots, which have no common order. So it replaces the database in all slots.
        let numbers = self.definitions().homes.keys().chain(definitions.homes.keys());
        let moved: BTreeSet<_> = numbers
            .filter_map(|number| Database::new(*number))
            .filter(|database| self.definitions().route(*database) != definitions.route(*database))
            .collect();
        for &database in &moved {
            SlotId::all().try_for_each(|slot| self.remember_keys(slot, database))?;
        }
        self.data.definitions = definitions;
        for slot in SlotId::all() {
            self.stale.databases.clone_from(&moved);
            self.advance_slot(slot, changes, output)?;
        }
        self.send_replaced(output)?;
        self.translator.end_moment();
        self.data.tables.drop_empty_tables();
        Ok(())
    }

    fn advance_slot(&mut self, slot: SlotId, changes: &Collected, output: &mut dyn Output) -> Result<()> {
        if changes.is_reset(slot) {
            self.replace_slot(slot)?;
            drop(self.data.tables.replace(slot, SlotKeys::new()));
            while carousel_store::sweep(usize::MAX) {}
        }
        for block in changes.blocks(slot) {
            for effect in EffectIter::new(&block?) {
                let (database, effect) = effect
                    .context("this version does not understand the source's data; upgrade cluster-admin")?;
                self.apply(slot, database, &effect, output)?;
                output.flush_if_full()?;
            }
            while carousel_store::sweep(usize::MAX) {}
        }
        self.send_stale(slot, output)
    }

    fn apply(
        &mut self,
        slot: SlotId,
        database: Database,
        effect: &Effect<'_>,
        output: &mut dyn Output,
    ) -> Result<()> {
        match (*effect, effect.key()) {
            _ if self.stale.is_all => {}
            (Effect::Swap { with }, _) => {
                self.replace_table(slot, database)?;
                self.replace_table(slot, with)?;
            }
            // The roles of all keys change.
            (_, None) if database == Database::RESERVED => self.replace_slot(slot)?,
            (_, None) => self.replace_table(slot, database)?,
            // The database may have changed its mode twice since the last moment, so that the key comes back.
            (Effect::Delete { key }, _)
                if self.stale.has_relocation && self.data.is_copied(slot, database, key) =>
            {
                self.replace_table(slot, database)?;
            }
            (Effect::Rename { key, database: into, to }, _) => {
                let is_simple = into == database
                    && self.is_current(slot, database, key)
                    && self.is_current(slot, into, to);
                if is_simple && output.can_rename() && self.data.entry(slot, database, key).is_some() {
                    output.command(Subject { database, key, valid_until_ms: None }, &[b"RENAME", key, to]);
                } else {
                    self.make_stale(slot, database, key);
                    self.make_stale(slot, into, to);
                }
            }
            (_, Some(name)) if database == Database::RESERVED => {
                self.apply_reserved(slot, name, effect);
                return Ok(());
            }
            (_, Some(key)) => self.translate(slot, database, key, effect, output),
        }
        self.data.tables.apply(slot, database, effect);
        Ok(())
    }

    fn translate(
        &mut self,
        slot: SlotId,
        database: Database,
        key: &[u8],
        effect: &Effect<'_>,
        output: &mut dyn Output,
    ) {
        if self.is_current(slot, database, key) {
            let before = self.data.entry(slot, database, key);
            let hasher = self.data.tables.hasher();
            let valid_until_ms =
                before.and_then(|before| super::translate::valid_until_ms(effect, before, hasher));
            let mut emit = |args: &[&[u8]]| output.command(Subject { database, key, valid_until_ms }, args);
            if self.translator.translate(effect, before.map(|before| before.value()), hasher, &mut emit)
                == Translation::Done
            {
                return;
            }
        }
        self.make_stale(slot, database, key);
    }

    /// Applies a change of coordination state. It may make a key ephemeral, or permanent.
    fn apply_reserved(&mut self, slot: SlotId, name: &[u8], effect: &Effect<'_>) {
        self.stale.has_relocation |= is_relocation_mark(effect);
        let subject = role_subject(name);
        let is_copied =
            |data: &Data| subject.is_some_and(|(database, key)| data.is_copied(slot, database, key));
        let was_copied = is_copied(&self.data);
        self.data.tables.apply(slot, Database::RESERVED, effect);
        if let Some((database, key)) = subject
            && is_copied(&self.data) != was_copied
            && !self.stale.has_database(database)
        {
            self.stale.keys.insert(database, key);
        }
    }

    /// Whether the commands so far give the followers what the mirror has of this key.
    fn is_current(&self, slot: SlotId, database: Database, key: &[u8]) -> bool {
        database.get() < self.filter.rules.databases
            && !self.stale.has_database(database)
            && !self.stale.keys.contains(database, key)
            && !self.filter.left_out.contains(database, key)
            && self.data.is_copied(slot, database, key)
    }

    fn make_stale(&mut self, slot: SlotId, database: Database, key: &[u8]) {
        if !self.stale.has_database(database) && self.data.is_copied(slot, database, key) {
            self.stale.keys.insert(database, key);
        }
    }

    /// Records what the followers hold of a table. They have no command for one slot.
    fn remember_keys(&mut self, slot: SlotId, database: Database) -> Result<()> {
        let stale = self.stale.keys.take(database);
        stale.iter().try_for_each(|key| self.held.add_name(slot, database, key))?;
        for entry in self.data.copied_entries(slot, database).filter(|entry| !stale.contains(entry.key())) {
            self.held.add_name(slot, database, entry.key())?;
            if !self.filter.left_out.contains(database, entry.key()) {
                self.held.add_value(database, entry, self.data.tables.hasher());
            }
        }
        Ok(())
    }

    /// The table's further effects are skipped, until [`Self::send_replaced`].
    fn replace_table(&mut self, slot: SlotId, database: Database) -> Result<()> {
        if self.stale.databases.insert(database) {
            self.remember_keys(slot, database)?;
        }
        Ok(())
    }

    fn replace_slot(&mut self, slot: SlotId) -> Result<()> {
        let mut databases = self.data.databases(slot);
        databases.extend(self.stale.keys.iter().map(|(database, _)| database));
        self.stale.is_all = true;
        databases.into_iter().try_for_each(|database| self.replace_table(slot, database))
    }

    fn send_stale(&mut self, slot: SlotId, output: &mut dyn Output) -> Result<()> {
        let stale = std::mem::take(&mut self.stale);
        for (database, key) in stale.keys.iter() {
            match self.data.copied_entry(database, key) {
                Some(entry) => self.filter.put(database, entry, output)?,
                None => self.filter.delete(database, key, output)?,
            }
        }
        let databases =
            if stale.is_all { self.data.databases(slot) } else { Vec::from_iter(stale.databases) };
        self.replaced.extend(databases.into_iter().map(|database| (slot, database)));
        Ok(())
    }

    /// Deletes the keys that the source no longer has, which frees memory for the others. Then sends those that differ.
    fn send_replaced(&mut self, output: &mut dyn Output) -> Result<()> {
        self.held.for_each_name(|database, key| match self.data.copied_entry(database, key) {
            Some(_) => Ok(()),
            None => self.filter.delete(database, key, output),
        })?;
        for (slot, database) in std::mem::take(&mut self.replaced) {
            for entry in self.data.copied_entries(slot, database) {
                if !self.held.has_value(database, entry, self.data.tables.hasher()) {
                    self.filter.put(database, entry, output)?;
                }
            }
        }
        self.held.clear();
        Ok(())
    }
}

/// Whether an effect on the reserved database is a [`relocation_mark`].
fn is_relocation_mark(effect: &Effect<'_>) -> bool {
    let Effect::Delete { key: &[_, high, low] } = *effect else { return false };
    let Some(database) = Database::new(u16::from_be_bytes([high, low])) else { return false };
    EffectIter::new(&relocation_mark(database)).flatten().any(|(_, mark)| mark == *effect)
}
