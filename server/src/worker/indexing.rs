//! Keeps a shard's search indexes up to date, and is their host.
//!
//! The indexes belong to the shard's thread and not to its state, so work on them leaves the shard to other threads.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_protocol::{Database, SlotId};
use carousel_runtime::{LocalNotify, current};
use carousel_search::limits::INDEXING_STEP_NS;
use carousel_search::{Host, Indexes, NoteChange, Pace, Pending, Reservation, Scheduler};
use carousel_shard::slot::Serve;
use carousel_shard::{CommitWait, Refusal};
use carousel_store::{KeyHasher, KeyTable};

use super::ShardHandle;
use super::background::Slice;
use super::scheduler::{Demand, Job};

/// Writes wait while this many changed keys are not indexed, or as many as would take their part of `maxmemory` in the indexes.
const LAG_KEYS: std::ops::RangeInclusive<usize> = 16..=2048;
/// Writes do not wait for indexes that have stood still for this long, because of a transaction or a query.
const STALLED_NS: u64 = 1_000_000_000;
/// A primary's records do not wait. So beyond twice the lag, steps of indexing are this long.
const HURRIED_STEP_NS: u64 = 2_000_000;

/// How long a transaction waits for its indexes before it begins without them. This is several turns of indexing.
const RESERVING_NS: u64 = 200_000_000;

/// A thread's indexes.
#[derive(Default)]
pub(crate) struct Indexing {
    indexes: Indexes,
    /// The version of the catalog that they follow.
    version: Cell<Option<u64>>,
    /// Set on each tick while there are any.
    pub(crate) is_due: LocalNotify,
    /// [`Indexes::progress`], and when that last grew or had no need to.
    progress: Cell<(u64, u64)>,
    /// All copies have been indexed once since the start.
    has_started: Cell<bool>,
    has_usage: Cell<bool>,
}

/// The shard and the event loop, as one piece of search work sees them.
///
/// Keys must change only while that work pauses. Each method enters this thread's shard anew, so this relies on the mutex staying
/// cached in between: search enters no other shard. It cannot keep a guard, because it also waits for the locks of indexes.
pub(crate) struct SearchHost<'a> {
    handle: &'a ShardHandle,
    until_ns: u64,
    /// Set if the work is part of a transaction.
    held: Option<HeldSlot>,
    /// What the reply waits for.
    pub(crate) waits: RefCell<Vec<CommitWait>>,
    /// Why a slot was not admitted.
    pub(crate) refusal: RefCell<Option<Refusal>>,
}

/// The slot that a query's transaction has to itself. The transaction has admitted it, and makes the reply wait for its commit.
#[derive(Clone, Copy)]
pub(crate) struct HeldSlot {
    pub(crate) slot: SlotId,
    /// The Unix time of the transaction, so that no key expires between two of its commands.
    pub(crate) now_ms: u64,
    pub(crate) is_in_script: bool,
}

impl<'a> SearchHost<'a> {
    pub(crate) fn new(handle: &'a ShardHandle, until_ns: u64) -> Self {
        Self { handle, until_ns, held: None, waits: RefCell::default(), refusal: RefCell::default() }
    }

    /// Such work never pauses by itself: like any other command of a transaction, it keeps the thread.
    pub(crate) fn in_transaction(handle: &'a ShardHandle, until_ns: u64, held: HeldSlot) -> Self {
        Self { held: Some(held), ..Self::new(handle, until_ns) }
    }
}

impl Scheduler for SearchHost<'_> {
    fn pause(&self) -> Pending<'_> {
        if self.held.is_some() {
            return Box::pin(async {});
        }
        self.handle.release_mutex();
        Box::pin(async {
            current::yield_now().await;
            self.handle.now();
        })
    }

    fn sleep(&self) -> Pending<'_> {
        Box::pin(current::sleep(Duration::from_millis(1)))
    }

    fn is_late(&self) -> bool {
        self.handle.now().mono_ns > self.until_ns
    }
}

impl Host for SearchHost<'_> {
    fn now_ms(&self) -> u64 {
        self.held.map_or_else(|| self.handle.now().unix_ms, |held| held.now_ms)
    }

    fn is_in_transaction(&self) -> bool {
        self.held.is_some()
    }

    fn read(&self, slot: SlotId, database: Database, read: &mut dyn FnMut(KeyTable<'_>, &KeyHasher)) -> bool {
        let shard = self.handle.enter_own();
        let core = &shard.core;
        // A locked slot may hold half of a transaction, or have lent its tables.
        let is_free = core.serve(slot) != Serve::Locked || self.held.is_some_and(|held| held.slot == slot);
        is_free.then(|| read(core.tables.table(slot, database), core.tables.hasher())).is_some()
    }

    fn strays(&self, database: Database) -> Option<(Database, SlotMask)> {
        let shard = self.handle.enter_own();
        let modes = &shard.core.tables.modes;
        let slots = match modes.division_of(database).map(|division| division.split) {
            Some(split) if split.has_strays_at_home() => SlotMask::from_iter([split.home]),
            Some(split) => split.piece().filter_map(SlotId::new).collect(),
            None if modes.route(database).rules().is_some() => SlotMask::default(),
            None => return None,
        };
        Some((modes.route(database), slots))
    }

    fn used_slots(&self, database: Database) -> SlotMask {
        let shard = self.handle.enter_own();
        let core = &shard.core;
        let is_used = |slot: &SlotId| {
            core.serve(*slot) == Serve::Locked || !core.tables.table(*slot, database).is_empty()
        };
        core.tables.slots().filter(is_used).collect()
    }

    fn observe(&self, prefixes: Vec<(Database, Vec<u8>)>) {
        self.handle.enter_own().core.tables.observe(prefixes);
    }

    fn take_changes(&self, note: &mut NoteChange<'_>) {
        let changes = self.handle.enter_own().core.upkeep().take_changes_to_index();
        changes.iter().for_each(|changed| note(changed.slot, changed.database, changed.key.as_deref()));
    }

    fn admit(&self, slots: &SlotMask) -> SlotMask {
        if let Some(held) = self.held {
            return slots.intersection(&SlotMask::from_iter([held.slot]));
        }
        let now = self.handle.now();
        let (served, refusal) =
            self.handle.enter_own().core.admit_search(now, slots, &mut self.waits.borrow_mut());
        self.refusal.replace_with(|earlier| refusal.or(earlier.take()));
        served
    }

    fn discard(&self, garbage: Box<dyn Send>) {
        // If no thread can be started, it is freed here.
        let _ = std::thread::Builder::new().name("free".into()).spawn(move || drop(garbage));
    }
}

impl ShardHandle {
    /// The shard's indexes, as the node's latest catalog has them. None before the data is loaded.
    pub(crate) fn indexes(&self) -> &Indexes {
        let indexing = &self.indexing;
        let catalog = &self.node.search.catalog;
        let version = catalog.version();
        if !self.is_node_loading()
            && let before = indexing.version.replace(Some(version))
            && before != Some(version)
        {
            indexing.indexes.follow(&catalog.load(), &SearchHost::new(self, u64::MAX));
            if before.is_none() || self.is_in_cluster() && !indexing.has_started.get() {
                indexing.indexes.set_restored();
            }
            indexing.is_due.set();
        }
        &indexing.indexes
    }

    /// See [`Indexes::reserve`].
    pub(crate) async fn reserve_indexes(&self, database: Database) -> Reservation {
        let host = SearchHost::new(self, self.now().mono_ns + RESERVING_NS);
        self.indexes().reserve(database.plain(), &Pace::new(&host, INDEXING_STEP_NS)).await
    }

    /// Collects the changed keys, publishes the figures, and ends idle cursors.
    pub(crate) fn tick_indexes(&self) {
        let indexes = self.indexes();
        let host = SearchHost::new(self, u64::MAX);
        // A loan may bring changes that were collected for another shard's indexes.
        indexes.collect(&host);
        if self.indexing.has_usage.replace(!indexes.is_empty()) || !indexes.is_empty() {
            self.publish_index_usage();
            self.indexing.is_due.set();
        }
        if self.id.index() == 0 {
            let idle = self.node.search.cursors.lock().expire(host.now_ms());
            if !idle.is_empty() {
                host.discard(Box::new(idle));
            }
        }
    }

    /// The slots that a member must index before it is ready. Call it when its copies have caught up.
    pub(crate) fn unindexed_since_start(&self) -> usize {
        if self.indexing.has_started.get() || !self.is_in_cluster() || self.is_node_loading() {
            return 0;
        }
        self.indexes().collect(&SearchHost::new(self, u64::MAX));
        let count = self.unindexed_slots().len();
        self.indexing.has_started.set(count == 0);
        count
    }

    fn unindexed_slots(&self) -> SlotMask {
        // A big slot catches up key by key.
        if self.indexing.indexes.lag() > 8 * LAG_KEYS.end() {
            SlotMask::all()
        } else {
            self.indexing.indexes.unindexed_slots()
        }
    }

    /// Returns whether the indexes are far behind.
    fn publish_index_usage(&self) -> bool {
        let usage = self.indexing.indexes.usage();
        let bytes: usize = usage.values().map(|one| one.bytes as usize).sum();
        let keys = usage.values().map(|one| one.documents as usize).max().unwrap_or(0);
        self.enter_own().core.tables.set_derived_bytes(bytes, keys, self.indexing.indexes.waiting_keys());
        self.node.search.set_usage(self.id, usage);
        let Indexing { indexes, progress, .. } = &self.indexing;
        let key_bytes = (bytes / keys.max(1)).max(1);
        let fitting = match self.node.unindexed_bytes_of(self.id, indexes.lag() * key_bytes) {
            None => usize::MAX,
            // Few documents say little about the size of the next ones.
            Some(room) => (room / key_bytes).min(keys),
        };
        let most = fitting.clamp(*LAG_KEYS.start(), *LAG_KEYS.end());
        let lag = indexes.lag();
        let now_ns = self.now().mono_ns;
        if lag < most || progress.get().0 != indexes.progress() {
            progress.set((indexes.progress(), now_ns));
        }
        let allowed =
            (!indexes.is_empty() && now_ns < progress.get().1 + STALLED_NS).then(|| most.saturating_sub(lag));
        self.enter_own().core.upkeep().set_index_lag(allowed, self.unindexed_slots());
        lag > 2 * most
    }
}

/// A slice of indexing. It holds an index's lock, so it only yields between its steps, and pauses afterwards.
struct IndexingTurn<'a> {
    host: &'a SearchHost<'a>,
    slice: Slice<'a>,
}

impl Scheduler for IndexingTurn<'_> {
    fn pause(&self) -> Pending<'_> {
        Box::pin(self.slice.suspend(self.host.pause()))
    }

    fn sleep(&self) -> Pending<'_> {
        Box::pin(self.slice.suspend(self.host.sleep()))
    }

    fn is_late(&self) -> bool {
        false
    }
}

/// Indexes in the background, until the shard stops.
pub(crate) async fn index_loop(handle: Rc<ShardHandle>) {
    let host = SearchHost::new(&handle, u64::MAX);
    let mut hurries = false;
    while handle.is_running.get() {
        handle.indexing.is_due.wait().await;
        while handle.is_running.get() {
            // Queries and writers wait for changed keys.
            let demand = if handle.indexes().lag() > 0 { Demand::URGENT } else { Demand::HURRIED };
            let turn = IndexingTurn { host: &host, slice: handle.slice(Job::Indexing, demand).await };
            let step_ns = if hurries { HURRIED_STEP_NS } else { INDEXING_STEP_NS };
            let has_more = handle.indexes().work(&host, &Pace::new(&turn, step_ns)).await;
            drop(turn);
            let before = handle.indexing.progress.get().0;
            hurries = handle.publish_index_usage();
            // Keys may have changed meanwhile, and their writers may be waiting.
            if !has_more && before == handle.indexing.progress.get().0 {
                break;
            }
        }
    }
}
