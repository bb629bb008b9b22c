//! Keeps the uses of prefixes for the homes of a shard, whether it leads them or not.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::Database;

use super::pace::{Counts, Pace};
use super::uses::{Known, Watched};

/// What a shard has seen itself, and what other nodes have told it.
#[derive(Default)]
pub struct PrefixWatch {
    databases: BTreeMap<u16, Entry>,
    /// Scripts and transactions are counted apart, so that no variety of commands can hide them.
    programs: Counts,
    pub(super) commands: Counts,
}

#[derive(Default)]
struct Entry {
    watched: Watched,
    /// Counts the requests that have taught this shard something.
    revision: u64,
}

impl PrefixWatch {
    /// Call it about once a second, with the databases whose homes the shard leads. It forgets those that no longer have a home.
    pub fn tick(&mut self, has_home: impl Fn(u16) -> bool, led: &BTreeSet<u16>, elapsed_ms: u64) {
        self.databases.retain(|number, _| has_home(*number));
        for number in led {
            self.databases.entry(*number).or_default().watched.watched_ms += elapsed_ms;
        }
        self.programs.tick();
        self.commands.tick();
    }

    /// Counts a script or a transaction. `None` if it is not to be recorded.
    #[inline]
    pub fn wants(&mut self, kind: u64) -> Option<Pace> {
        self.programs.count(kind)
    }

    /// What is known of a database.
    pub fn of(&self, number: u16) -> Option<&Watched> {
        self.databases.get(&number).map(|entry| &entry.watched)
    }

    /// A number that changes when a request teaches this shard something about a database.
    pub fn revision_of(&self, number: u16) -> Option<u64> {
        self.databases.get(&number).map(|entry| entry.revision)
    }

    /// Adds what another node knows.
    pub fn learn(&mut self, number: u16, watched: &Watched) {
        self.databases.entry(number).or_default().watched.merge(watched);
    }

    pub(super) fn record(
        &mut self,
        database: Database,
        prefixes: impl IntoIterator<Item = impl AsRef<str>>,
        change: impl Fn(&mut Known),
    ) {
        let entry = self.databases.entry(database.get()).or_default();
        entry.revision += u64::from(entry.watched.record(prefixes, change));
    }
}
