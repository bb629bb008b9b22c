//! Some keys of one slot, in any of its databases.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::{Effect, EffectIter, EffectsBuf};
use carousel_protocol::Database;

/// The names of some keys of one slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeySet {
    /// No set is empty.
    by_database: BTreeMap<Database, BTreeSet<Box<[u8]>>>,
}

impl KeySet {
    /// Returns whether the key is new.
    pub(crate) fn insert(&mut self, database: Database, key: &[u8]) -> bool {
        self.by_database.entry(database).or_default().insert(key.into())
    }

    /// Returns whether the key was there.
    pub(crate) fn remove(&mut self, database: Database, key: &[u8]) -> bool {
        let Some(keys) = self.by_database.get_mut(&database) else { return false };
        let was_there = keys.remove(key);
        if keys.is_empty() {
            self.clear(database);
        }
        was_there
    }

    pub(crate) fn pop(&mut self) -> Option<(Database, Box<[u8]>)> {
        let (database, key) = self.iter().next().map(|(database, key)| (database, Box::from(key)))?;
        self.remove(database, &key);
        Some((database, key))
    }

    pub(crate) fn clear(&mut self, database: Database) {
        self.by_database.remove(&database);
    }

    /// Exchanges the keys of two databases.
    pub(crate) fn swap(&mut self, one: Database, other: Database) {
        let moved =
            [(one, other), (other, one)].map(|(from, to)| Some((to, self.by_database.remove(&from)?)));
        self.by_database.extend(moved.into_iter().flatten());
    }

    pub(crate) fn contains(&self, database: Database, key: &[u8]) -> bool {
        self.by_database.get(&database).is_some_and(|keys| keys.contains(key))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_database.is_empty()
    }

    pub(crate) fn of(&self, database: Database) -> impl Iterator<Item = &[u8]> {
        self.by_database.get(&database).into_iter().flatten().map(|key| &key[..])
    }

    /// All keys, by database.
    fn iter(&self) -> impl Iterator<Item = (Database, &[u8])> {
        self.by_database.iter().flat_map(|(database, keys)| keys.iter().map(|key| (*database, &key[..])))
    }

    /// On a link, the set is the effects that delete its keys.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut effects = EffectsBuf::default();
        self.iter().for_each(|(database, key)| effects.push(database, &Effect::Delete { key }));
        effects.take()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut keys = Self::default();
        for effect in EffectIter::new(bytes) {
            let Ok((database, Effect::Delete { key })) = effect else { return None };
            keys.insert(database, key);
        }
        Some(keys)
    }
}
