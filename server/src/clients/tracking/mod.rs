//! What clients keep copies of, to tell them when it changes: `CLIENT TRACKING`.
//!
//! By default the node [notes](CachedKeys::note) which keys a client reads, before it reads them, and tells it once that one
//! has changed. Or the client names prefixes, and is told of every change of a key that begins so. Whoever changes a key looks
//! at one word of its shard that says whether anybody wants to know.
//!
//! Source: `tracking.c` of Redis 7.2.

mod cache;
mod keys;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_protocol::{ShardId, SlotId};

pub use super::tracking::cache::Cache;
pub use super::tracking::keys::CachedKeys;

/// The copies that all clients of a node keep.
pub struct Caches {
    /// One per shard.
    keys: Box<[Arc<CachedKeys>]>,
    /// By the numbers of their clients.
    caches: Mutex<BTreeMap<u64, Arc<Cache>>>,
}

/// Of which keys a client is told.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Choice {
    /// Those that it reads.
    #[default]
    All,
    /// Those that it reads behind `CLIENT CACHING yes`.
    OptIn,
    /// Those that it reads, but behind `CLIENT CACHING no`.
    OptOut,
    /// Those with one of its prefixes, whoever reads them.
    Prefixes,
}

/// What `INFO` tells of them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CacheTotals {
    /// Clients that are told of changes.
    pub clients: usize,
    /// Keys that are noted.
    pub keys: usize,
    /// The same, each as often as clients have read it.
    pub copies: usize,
    /// Prefixes that clients have named.
    pub prefixes: usize,
}

/// A client's cache, held by its connection; when this is dropped, the client is told nothing more.
pub struct CacheHandle {
    caches: Arc<Caches>,
    cache: Arc<Cache>,
    /// Of what it is told.
    pub choice: Choice,
    /// `CLIENT CACHING` was said for the next command.
    pub has_said: bool,
    /// With [`Choice::Prefixes`].
    prefixes: BTreeSet<Box<[u8]>>,
}

impl Caches {
    /// Those of a node that starts.
    pub fn new(shard_count: u16) -> Self {
        Self { keys: (0..shard_count).map(|_| Arc::default()).collect(), caches: Mutex::default() }
    }

    /// The keys of a shard that clients have copies of.
    pub fn of(&self, shard: ShardId) -> &Arc<CachedKeys> {
        &self.keys[shard.index()]
    }

    /// A client begins to keep copies.
    pub fn join(self: &Arc<Self>, client: u64, choice: Choice) -> CacheHandle {
        let cache = Arc::new(Cache::new(client, choice == Choice::Prefixes));
        self.lock().insert(client, cache.clone());
        CacheHandle { caches: self.clone(), cache, choice, has_said: false, prefixes: BTreeSet::new() }
    }

    /// Databases were flushed: no copy is worth anything, and nobody is told of it again.
    pub fn flushed(&self) {
        let caches = self.lock();
        if !caches.is_empty() {
            self.keys.iter().for_each(|keys| keys.forget_all());
            caches.values().for_each(|cache| cache.all_changed());
        }
    }

    /// What there is.
    pub fn totals(&self) -> CacheTotals {
        let mut totals = CacheTotals { clients: self.lock().len(), ..CacheTotals::default() };
        for (keys, copies) in self.keys.iter().map(|keys| keys.counts()) {
            totals.keys += keys;
            totals.copies += copies;
        }
        // Each shard knows all of them.
        totals.prefixes = self.keys.first().map_or(0, |keys| keys.prefixes());
        totals
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Cache>>> {
        self.caches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CacheHandle {
    /// What the client is to be told.
    pub fn cache(&self) -> &Arc<Cache> {
        &self.cache
    }

    /// The client is about to ask for a key of that shard and slot; `reads` where it will get to know what is there.
    pub fn ask(&self, shard: ShardId, slot: SlotId, key: &[u8], reads: bool) {
        self.cache.ask(key);
        let is_noted = match self.choice {
            Choice::All => true,
            Choice::OptIn => self.has_said,
            Choice::OptOut => !self.has_said,
            Choice::Prefixes => false,
        };
        if reads && is_noted {
            self.caches.of(shard).note(slot, key, &self.cache);
        }
    }

    /// The prefixes that it has named.
    pub fn prefixes(&self) -> &BTreeSet<Box<[u8]>> {
        &self.prefixes
    }

    /// From now on the client is told of keys with that prefix too.
    pub fn add_prefix(&mut self, prefix: &[u8]) {
        if self.prefixes.insert(prefix.into()) {
            self.caches.keys.iter().for_each(|keys| keys.add_prefix(prefix, &self.cache));
        }
    }

    /// Whether the client is not told of what it changes itself.
    pub fn knows_own(&self) -> bool {
        self.cache.knows_own.load(Ordering::Relaxed)
    }

    /// See [`Self::knows_own`].
    pub fn set_knows_own(&self, knows_own: bool) {
        self.cache.knows_own.store(knows_own, Ordering::Relaxed);
    }
}

impl Drop for CacheHandle {
    fn drop(&mut self) {
        self.caches.lock().remove(&self.cache.client);
        self.cache.end();
        self.caches.keys.iter().for_each(|keys| keys.client_gone(&self.cache));
    }
}
