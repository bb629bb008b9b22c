//! Finds out what a command, a transaction or a script in a home would suffer if its keys were spread.
//!
//! Keys are measured before a request changes them, because a transaction across nodes would copy them then.

use std::collections::BTreeSet;

use carousel_protocol::command_table::{CommandId, CommandSpec, Merge};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId, key_slot};

use super::uses::{NAMES_MAX, add_names};
use super::{Pace, names_session, prefix_of, start_of_listed_keys};
use crate::Tables;

/// The keys of a script that are looked at. A transaction across nodes can have no more.
const KEYS_MAX: usize = 100_000;
/// The kind of a command depends on at most so many bytes of a key.
const STEM_BYTES_MAX: usize = 16;

/// The keys that one run of a script has declared and used.
pub struct ScriptRun {
    name: String,
    pace: Pace,
    database: Database,
    home: SlotId,
    /// The hashes of its keys.
    keys: BTreeSet<u64>,
    /// Their sizes before their first use.
    bytes: u64,
    prefixes: BTreeSet<String>,
    /// The slot in which a sharded database would start it. Without one, it would run on copies of its keys.
    slot: Option<SlotId>,
    /// What the keys of its commands on all keys begin with.
    listed: BTreeSet<String>,
}

impl ScriptRun {
    /// A run in the `home` of a database. `name` is the script's digest or the function's name.
    pub fn new(name: String, pace: Pace, database: Database, home: SlotId) -> Self {
        Self {
            name,
            pace,
            database,
            home,
            keys: BTreeSet::new(),
            bytes: 0,
            prefixes: BTreeSet::new(),
            slot: None,
            listed: BTreeSet::new(),
        }
    }

    /// The slot whose tables the other methods need.
    pub fn home(&self) -> SlotId {
        self.home
    }

    /// Records its declared keys, before it begins.
    #[cold]
    pub fn declare<'a>(&mut self, tables: &Tables, keys: impl Iterator<Item = &'a [u8]>) {
        let keys: Vec<_> = keys.collect();
        self.slot = only_slot(&keys);
        keys.into_iter().for_each(|key| self.add_key(tables, key));
    }

    /// Records its next command, before that is executed.
    #[cold]
    pub fn call(&mut self, tables: &Tables, spec: &CommandSpec, argv: Argv<'_>) {
        use CommandId::{DbSize, FlushAll, FlushDb, Keys, RandomKey, Scan};
        if matches!(spec.id, Keys | Scan | DbSize | RandomKey | FlushAll | FlushDb)
            && self.listed.len() < NAMES_MAX
        {
            self.listed.insert(prefix_of(start_of_listed_keys(spec, argv)).into());
        }
        for key in spec.key_indices(argv).map(|index| argv.get(index)) {
            self.slot = self.slot.filter(|slot| *slot == key_slot(key));
            self.add_key(tables, key);
        }
    }

    fn add_key(&mut self, tables: &Tables, key: &[u8]) {
        if self.keys.len() >= KEYS_MAX || !self.keys.insert(tables.hasher().hash(key)) {
            return;
        }
        self.bytes += tables.size_of_key(self.home, self.database, key);
        let prefix = prefix_of(key);
        if !self.prefixes.contains(prefix) {
            self.prefixes.insert(prefix.into());
        }
    }
}

/// A command or a transaction that is not a script.
struct Plain {
    name: &'static str,
    pace: Pace,
    /// It cannot be divided by key.
    is_whole: bool,
    /// What it would copy between nodes.
    bytes: u64,
}

fn only_slot(keys: &[&[u8]]) -> Option<SlotId> {
    let mut slots = keys.iter().map(|key| key_slot(key));
    slots.next().filter(|first| slots.all(|slot| slot == *first))
}

/// Tells commands apart by their name, by whether they have few arguments, and by how a key begins before any id. So neither a
/// frequent `DEL` of one key nor a frequent lock hides a rare one on other prefixes.
#[inline]
fn kind_of(spec: &CommandSpec, argv: Argv<'_>) -> u64 {
    let first_key = if spec.keys.first > 0 { spec.keys.first as usize } else { 2 };
    let key = argv.get(first_key.min(argv.len() - 1));
    let stem = key.iter().take(STEM_BYTES_MAX).take_while(|byte| !byte.is_ascii_digit());
    let command = (spec.entry().index() << 3 | argv.len().min(4)) as u64;
    stem.fold(command, |kind, byte| kind.rotate_left(7) ^ u64::from(*byte))
}

impl Tables {
    fn size_of_key(&self, home: SlotId, database: Database, key: &[u8]) -> u64 {
        let entry = self.table(home, database.plain()).get(self.hasher().hash(key), key);
        entry.map_or(0, |entry| entry.full_bytes() as u64)
    }

    /// Lets the advice see a command that is about to be executed in this slot. `database` has its layout.
    #[inline]
    pub fn watch_command(&mut self, slot: SlotId, database: Database, spec: &CommandSpec, argv: Argv<'_>) {
        if (!spec.keys.is_one() || spec.is_coordination()) && database.lasting_home() == Some(slot) {
            self.count_for_advice(slot, database, spec, argv);
        }
    }

    #[inline(never)]
    fn count_for_advice(&mut self, home: SlotId, database: Database, spec: &CommandSpec, argv: Argv<'_>) {
        let may_matter = if spec.is_coordination() { !names_session(spec) } else { argv.len() > 2 };
        if may_matter && let Some(pace) = self.prefixes.commands.count(kind_of(spec, argv)) {
            self.record_command(home, database, spec, argv, pace);
        }
    }

    #[cold]
    fn record_command(
        &mut self,
        home: SlotId,
        database: Database,
        spec: &CommandSpec,
        argv: Argv<'_>,
        pace: Pace,
    ) {
        let keys: Vec<_> = spec.key_indices(argv).map(|index| argv.get(index)).collect();
        if spec.is_coordination() {
            let prefix = keys.first().map(|key| prefix_of(key));
            return self.prefixes.record(database, prefix, |known| known.uses.has_locks = true);
        }
        let is_whole = spec.merge == Merge::None;
        let copied = keys.iter().filter(|_| is_whole);
        let bytes = copied.map(|key| self.size_of_key(home, database, key)).sum();
        self.record_plain(database, &keys, &Plain { name: spec.name, pace, is_whole, bytes });
    }

    /// Records the keys of a transaction in the home of a database.
    #[cold]
    pub fn record_transaction<'a>(
        &mut self,
        database: Database,
        pace: Pace,
        keys: impl Iterator<Item = &'a [u8]>,
    ) {
        let keys: Vec<_> = keys.collect();
        self.record_plain(database, &keys, &Plain { name: "EXEC", pace, is_whole: true, bytes: 0 });
    }

    fn record_plain(&mut self, database: Database, keys: &[&[u8]], request: &Plain) {
        let prefixes: BTreeSet<_> = keys.iter().map(|key| prefix_of(key)).collect();
        let has_one_slot = only_slot(keys).is_some();
        if has_one_slot && prefixes.len() == 1 {
            return;
        }
        self.prefixes.record(database, &prefixes, |known| {
            if has_one_slot {
                add_names(&mut known.uses.shares_tag_with, &prefixes);
            } else {
                known.uses.commands.insert(request.name.into(), request.is_whole);
            }
            known.is_frequent |= request.is_whole && request.pace == Pace::Frequent;
            known.command_bytes = known.command_bytes.max(request.bytes);
        });
    }

    /// Records a run of a script that has ended.
    #[cold]
    pub fn record_script(&mut self, run: &ScriptRun) {
        let ScriptRun { name, database, prefixes, .. } = run;
        self.prefixes.record(*database, &run.listed, |known| {
            add_names(&mut known.uses.scripts, [name]);
            known.uses.uses_all_keys = true;
        });
        if run.slot.is_some() && prefixes.len() == 1 {
            return;
        }
        self.prefixes.record(*database, prefixes, |known| {
            known.is_frequent |= run.pace == Pace::Frequent;
            if run.slot.is_some() {
                add_names(&mut known.uses.shares_tag_with, prefixes);
                add_names(&mut known.tagged.scripts, [name]);
                known.tagged.copied_bytes = known.tagged.copied_bytes.max(run.bytes);
            } else {
                add_names(&mut known.uses.scripts, [name]);
                known.uses.copied_bytes = known.uses.copied_bytes.max(run.bytes);
            }
        });
    }
}
