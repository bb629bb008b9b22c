//! What a node's threads share of search: the definitions, the cursors, and the shards' figures.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_protocol::ShardId;
use carousel_search::{Catalog, Cursors, Definition, IndexUsage};
use parking_lot::Mutex;

use crate::Published;

/// A node's state of search.
pub struct Search {
    /// The control thread publishes here.
    pub catalog: Published<Catalog>,
    /// A client may read a cursor through any connection to this node.
    pub cursors: Mutex<Cursors>,
    /// By shard, and then by an index's fingerprint.
    usage: Mutex<BTreeMap<ShardId, BTreeMap<u64, IndexUsage>>>,
    /// How many commands of this node's clients have read each index, by its fingerprint.
    uses: Mutex<BTreeMap<u64, u64>>,
}

impl Default for Search {
    fn default() -> Self {
        Self {
            catalog: Published::new(Catalog::default()),
            cursors: Mutex::default(),
            usage: Mutex::default(),
            uses: Mutex::default(),
        }
    }
}

impl Search {
    /// Puts definitions in force, and forgets the uses of all others.
    pub fn publish(&self, catalog: Catalog) {
        let mut uses = self.uses.lock();
        uses.retain(|fingerprint, _| catalog.definitions().iter().any(|one| one.fingerprint == *fingerprint));
        self.catalog.publish(catalog);
    }

    /// Counts a command that reads an index, and returns the new count.
    pub fn count_use(&self, index: &Definition) -> u64 {
        *self.uses.lock().entry(index.fingerprint).and_modify(|count| *count += 1).or_insert(1)
    }

    /// Stores a shard's figures.
    pub fn set_usage(&self, shard: ShardId, usage: BTreeMap<u64, IndexUsage>) {
        self.usage.lock().insert(shard, usage);
    }

    /// Each index, with the sums of the shards' figures.
    pub fn usage(&self) -> Vec<(Arc<Definition>, IndexUsage)> {
        let catalog = self.catalog.load();
        let shards = self.usage.lock();
        let of = |definition: &Arc<Definition>| {
            let parts = shards.values().filter_map(|shard| shard.get(&definition.fingerprint));
            let sum = |figure: fn(&IndexUsage) -> u64| parts.clone().map(figure).sum();
            let usage = IndexUsage {
                documents: sum(|one| one.documents),
                failures: sum(|one| one.failures),
                pending: sum(|one| one.pending),
                bytes: sum(|one| one.bytes),
                queries: sum(|one| one.queries),
            };
            (definition.clone(), usage)
        };
        catalog.definitions().iter().map(of).collect()
    }
}
