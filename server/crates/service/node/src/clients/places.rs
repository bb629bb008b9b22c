//! Counts connected clients against `maxclients`, and spreads them over the shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use carousel_protocol::ShardId;

/// How many clients are connected or on their way to a shard; clones count the same ones.
#[derive(Clone)]
pub struct ClientPlaces {
    taken: Arc<Taken>,
    /// As many as there are descriptors for.
    possible: usize,
}

struct Taken {
    total: AtomicUsize,
    by_shard: Vec<AtomicUsize>,
}

/// A client's place among the `maxclients`, and among the clients of its shard; given back when dropped.
pub struct ClientPlace {
    taken: Arc<Taken>,
    pub shard: usize,
    /// The client came by that shard's own port.
    pub is_on_shard_port: bool,
}

impl ClientPlaces {
    /// None taken of those `possible`, on so many shards.
    pub fn new(possible: usize, shards: usize) -> Self {
        let by_shard = (0..shards).map(|_| AtomicUsize::new(0)).collect();
        Self { taken: Arc::new(Taken { total: AtomicUsize::new(0), by_shard }), possible }
    }

    /// A place on the shard that has the fewest clients, unless `most`, or all that are possible, are taken.
    pub fn take(&self, most: usize) -> Option<ClientPlace> {
        let counts = self.taken.by_shard.iter().map(|count| count.load(Ordering::Relaxed)).enumerate();
        let (shard, _) = counts.min_by_key(|(_, count)| *count).expect("a node has a shard");
        self.place(shard, false, most)
    }

    /// As [`Self::take`], for a client that came by the port of `shard`.
    pub fn take_on(&self, shard: ShardId, most: usize) -> Option<ClientPlace> {
        self.place(shard.index(), true, most)
    }

    fn place(&self, shard: usize, is_on_shard_port: bool, most: usize) -> Option<ClientPlace> {
        let total = self.taken.total.fetch_add(1, Ordering::Relaxed);
        self.taken.by_shard[shard].fetch_add(1, Ordering::Relaxed);
        // Gives the place back at once where there was none.
        let place = ClientPlace { taken: self.taken.clone(), shard, is_on_shard_port };
        (total < most.min(self.possible)).then_some(place)
    }
}

impl Drop for ClientPlace {
    fn drop(&mut self) {
        self.taken.total.fetch_sub(1, Ordering::Relaxed);
        self.taken.by_shard[self.shard].fetch_sub(1, Ordering::Relaxed);
    }
}
