//! Client tracking: invalidation messages for clients that cache keys (`CLIENT TRACKING`).
//!
//! By default the node records which keys a client reads, before it reads them, and sends one invalidation when such a
//! key changes. In broadcast mode the client names prefixes, and every change of a matching key is sent. A write checks
//! one word of its shard to learn whether anything is tracked.

mod feed;
mod held;
mod stand_in;
mod table;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use carousel_protocol::{ShardId, SlotId};
pub use feed::{Changes, FeedCursor};
pub use held::HeldChanges;
use parking_lot::Mutex;
pub use table::TrackingTable;
pub use tracker::Tracker;

use super::push::Grouping;
use super::{Client, ClientHandle};

/// The client tracking of a node.
pub struct ClientTracking {
    /// One per shard.
    tables: Box<[Arc<TrackingTable>]>,
    /// By client id.
    trackers: Mutex<BTreeMap<u64, Arc<Tracker>>>,
    following: Mutex<Following>,
    /// By the id of the connection that each stands for.
    stand_ins: Mutex<BTreeMap<u64, ClientHandle>>,
    /// See [`Self::reports`].
    reports: AtomicU64,
}

/// Which keys a client tracks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TrackingMode {
    /// Those that it reads.
    #[default]
    All,
    /// Those that it reads after `CLIENT CACHING yes`.
    OptIn,
    /// Those that it reads, except after `CLIENT CACHING no`.
    OptOut,
    /// Those with one of its prefixes, whether it reads them or not.
    Broadcast,
}

/// The figures for `INFO`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TrackingTotals {
    /// Clients that have tracking on.
    pub clients: usize,
    /// Tracked keys.
    pub keys: usize,
    /// Pairs of a tracked key and a client.
    pub items: usize,
    /// Distinct prefixes in broadcast mode.
    pub prefixes: usize,
}

/// Whether the node reads the feeds of the other nodes' shards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Following {
    No,
    Starting,
    Yes,
}

/// A session's tracking state. Tracking ends when it is dropped.
pub struct TrackingHandle {
    tracking: Arc<ClientTracking>,
    tracker: Arc<Tracker>,
    /// Which keys are tracked.
    pub mode: TrackingMode,
    /// `CLIENT CACHING` applies to the next command.
    pub caching_override: bool,
    prefixes: BTreeSet<Box<[u8]>>,
}

impl ClientTracking {
    /// Empty tables for a node that starts.
    pub fn new(shard_count: u16) -> Self {
        let limit = Arc::new(crate::SharedLimit::new(shard_count));
        Self {
            tables: (0..shard_count)
                .map(|id| Arc::new(TrackingTable::new(ShardId(id), limit.clone())))
                .collect(),
            trackers: Mutex::default(),
            stand_ins: Mutex::default(),
            following: Mutex::new(Following::No),
            reports: AtomicU64::new(0),
        }
    }

    /// The tracked keys of a shard.
    pub fn table(&self, shard: ShardId) -> &Arc<TrackingTable> {
        &self.tables[shard.index()]
    }

    /// Turns tracking on for a client.
    pub fn join(self: &Arc<Self>, client: Arc<Client>, mode: TrackingMode) -> TrackingHandle {
        let grouping = if mode == TrackingMode::Broadcast { Grouping::Together } else { Grouping::PerKey };
        let tracker = Arc::new(Tracker::new(client, grouping));
        self.trackers.lock().insert(tracker.client.id, tracker.clone());
        TrackingHandle {
            tracking: self.clone(),
            tracker,
            mode,
            caching_override: false,
            prefixes: BTreeSet::new(),
        }
    }

    /// Invalidates all keys for all clients, after a flush.
    pub fn invalidate_all(&self) {
        self.tables.iter().for_each(|table| table.restart_feed());
        self.invalidate_here();
    }

    /// Repeats [`Self::invalidate_all`] for prefixes and feeds, once the holders of read leases have the changes so far.
    pub fn invalidate_all_after_holders(&self) {
        self.tables.iter().for_each(|table| table.hold_change_of_all());
    }

    /// Moves on from [`Following::No`], and returns the earlier state. After `No`, the caller must begin to follow.
    pub fn want_following(&self) -> Following {
        let mut following = self.following.lock();
        let before = *following;
        *following = before.max(Following::Starting);
        before
    }

    /// All feeds are being read. Returns false if the caller is to stop that, because the proxy port has no tracking client.
    pub fn keep_following(&self) -> bool {
        let mut following = self.following.lock();
        let is_needed = self.has_relaying_clients();
        *following = if is_needed { Following::Yes } else { Following::No };
        is_needed
    }

    /// Whether a client of the proxy port tracks keys.
    pub fn has_relaying_clients(&self) -> bool {
        self.trackers.lock().values().any(|tracker| tracker.client.relays())
    }

    /// Invalidates all keys for this node's clients.
    pub fn invalidate_here(&self) {
        self.note_report();
        let trackers = self.trackers.lock();
        if !trackers.is_empty() {
            self.tables.iter().for_each(|table| table.forget_all());
            trackers.values().for_each(|tracker| tracker.invalidate(None));
        }
    }

    /// Disconnects the tracking clients, and the connections that get their invalidations. Returns the number of the former.
    pub fn disconnect_all(&self) -> usize {
        let trackers = Vec::from_iter(self.trackers.lock().values().cloned());
        for tracker in &trackers {
            let receiver = tracker.redirect.lock().clone();
            receiver.iter().chain([&tracker.client]).for_each(|client| client.kill());
        }
        trackers.len()
    }

    /// Counts a report of changes on another node. Call it before their invalidations.
    pub fn note_report(&self) {
        self.reports.fetch_add(1, Ordering::SeqCst);
    }

    /// The number of those reports. A key that is tracked only after it was read may have missed one.
    pub fn reports(&self) -> u64 {
        self.reports.load(Ordering::SeqCst)
    }

    /// Sums over all shards.
    pub fn totals(&self) -> TrackingTotals {
        let mut totals = TrackingTotals { clients: self.trackers.lock().len(), ..TrackingTotals::default() };
        for (keys, items) in self.tables.iter().map(|table| table.counts()) {
            totals.keys += keys;
            totals.items += items;
        }
        // Every table has all prefixes.
        totals.prefixes = self.tables.first().map_or(0, |table| table.prefixes());
        totals
    }
}

/// Tracks the keys of one request, on whichever thread that runs.
#[derive(Clone)]
pub struct RequestTracker {
    tracking: Arc<ClientTracking>,
    tracker: Arc<Tracker>,
    /// The client may cache what it reads.
    pub tracks_reads: bool,
    defers: bool,
}

impl RequestTracker {
    /// See [`TrackingHandle::note_request`].
    pub fn note(&self, shard: ShardId, slot: SlotId, key: &[u8], is_read: bool) {
        if self.defers {
            self.tracker.client.defer_invalidation(key);
        }
        if is_read {
            self.tracker.is_warned.store(false, Ordering::Relaxed);
        }
        if is_read && self.tracks_reads {
            self.tracking.table(shard).track(slot, key, &self.tracker);
        }
    }

    /// Tells the client not to keep a key, or with `None` any key.
    pub fn invalidate(&self, key: Option<&[u8]>) {
        self.tracker.invalidate(key);
    }
}

impl TrackingHandle {
    /// The client is about to execute a command on a key of that shard and slot.
    pub fn note_request(&self, shard: ShardId, slot: SlotId, key: &[u8], is_read: bool) {
        self.for_next_request().note(shard, slot, key, is_read);
    }

    /// How the keys of the client's next request are tracked.
    pub fn for_next_request(&self) -> RequestTracker {
        let tracks_reads = match self.mode {
            TrackingMode::All => true,
            TrackingMode::OptIn => self.caching_override,
            TrackingMode::OptOut => !self.caching_override,
            TrackingMode::Broadcast => false,
        };
        // Nothing orders the messages on another connection with the replies on this one.
        let defers = self.redirect().is_none_or(|id| id == self.tracker.client.id);
        RequestTracker {
            tracking: self.tracking.clone(),
            tracker: self.tracker.clone(),
            tracks_reads,
            defers,
        }
    }

    /// The id of the client that receives the invalidations instead, if any.
    pub fn redirect(&self) -> Option<u64> {
        self.tracker.redirect.lock().as_ref().map(|target| target.id)
    }

    /// See [`Self::redirect`].
    pub fn set_redirect(&self, target: Option<Arc<Client>>) {
        target.iter().for_each(|target| target.pushes.add_tracker(&self.tracker));
        *self.tracker.redirect.lock() = target;
        self.tracker.is_warned.store(false, Ordering::Relaxed);
    }

    /// The prefixes of broadcast mode.
    pub fn prefixes(&self) -> &BTreeSet<Box<[u8]>> {
        &self.prefixes
    }

    /// Tracks all keys with that prefix from now on.
    pub fn add_prefix(&mut self, prefix: &[u8], has_lease_holders: bool) {
        if self.prefixes.insert(prefix.into()) {
            self.tracking
                .tables
                .iter()
                .for_each(|table| table.add_prefix(prefix, &self.tracker, has_lease_holders));
        }
    }

    /// Whether the client's own writes invalidate nothing.
    pub fn no_loop(&self) -> bool {
        self.tracker.no_loop.load(Ordering::Relaxed)
    }

    /// With `NOLOOP`, the number that marks the client's writes on any node.
    pub fn author(&self) -> Option<u64> {
        self.no_loop().then_some(self.tracker.alias)
    }

    /// See [`Self::no_loop`].
    pub fn set_no_loop(&self, no_loop: bool) {
        self.tracker.no_loop.store(no_loop, Ordering::Relaxed);
    }
}

impl Drop for TrackingHandle {
    fn drop(&mut self) {
        self.tracking.trackers.lock().remove(&self.tracker.client.id);
        self.tracker.end();
        self.tracking.tables.iter().for_each(|table| table.remove_tracker(&self.tracker));
    }
}
