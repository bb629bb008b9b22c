//! A set of key names in all databases.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::Database;

/// A lookup needs no allocation.
#[derive(Default)]
pub struct KeySet(BTreeMap<Database, BTreeSet<Vec<u8>>>);

impl KeySet {
    pub fn contains(&self, database: Database, key: &[u8]) -> bool {
        self.0.get(&database).is_some_and(|keys| keys.contains(key))
    }

    pub fn insert(&mut self, database: Database, key: &[u8]) {
        self.0.entry(database).or_default().insert(key.to_vec());
    }

    pub fn remove(&mut self, database: Database, key: &[u8]) {
        if let Some(keys) = self.0.get_mut(&database) {
            keys.remove(key);
        }
    }

    /// Removes and returns the keys of one database.
    pub fn take(&mut self, database: Database) -> BTreeSet<Vec<u8>> {
        self.0.remove(&database).unwrap_or_default()
    }

    pub fn count(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Database, &[u8])> {
        self.0.iter().flat_map(|(database, keys)| keys.iter().map(|key| (*database, &key[..])))
    }
}
