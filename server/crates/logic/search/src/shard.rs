//! The indexes of one shard, and the order of the work on them.
//!
//! Each index has a lock. A query takes it, indexes the changes that were made before, and executes. Changes that come
//! meanwhile wait outside the lock, unless the query is slow: see [`overlay`].

mod overlay;
mod reservation;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use carousel_cluster::SlotMask;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};

use crate::catalog::Catalog;
use crate::definition::Definition;
use crate::error::{Error, Result};
use crate::execute::{self, Context};
use crate::host::Host;
use crate::index::{Backlog, Index, Scope};
use crate::limits::KEYS_LISTED_MAX;
use crate::pace::{Pace, Paced};
use crate::part::{Figures, Part, Row, Task};
use crate::request::Request;
use crate::shard::overlay::{Access, Overlay, Reader};
pub use crate::shard::reservation::Reservation;
use crate::shard::reservation::Reserved;

/// How long background work keeps an index's lock: at least, and at most when it matches the time of queries.
const TURN_NS_MIN: u64 = 200_000;
const TURN_NS_MAX: u64 = 20_000_000;
/// While keys wait to be indexed, the graphs get one turn in so many.
const GRAPH_TURN: u64 = 8;
/// How long background work waits for an index's lock.
const PATIENCE_MS: u64 = 1000;
/// During a new index's first scan, `FT.INFO` indexes for so long, and then reports what is left.
const DESCRIBE_NS: u64 = 20_000_000;
/// How long the first scan waits for [`Task::SkipScan`].
const SKIP_WAIT_MS: u64 = 3000;

/// The indexes of one shard.
#[derive(Default)]
pub struct Indexes {
    by_fingerprint: RefCell<BTreeMap<u64, Rc<Entry>>>,
    /// Those that have been dropped, and are not freed yet.
    dropped: RefCell<Vec<Rc<Entry>>>,
    turns: Cell<u64>,
    progress: Cell<u64>,
}

struct Entry {
    definition: Arc<Definition>,
    index: Arc<RwLock<Index>>,
    /// The queries that are reading it.
    readers: RefCell<Vec<Reader>>,
    overlay: RefCell<Option<Rc<Overlay>>>,
    reserved: Reserved,
    /// It has just been created or altered, and its first scan is under way.
    is_new: Cell<bool>,
    /// The slots of a first scan that may be skipped, and when it begins otherwise.
    held_scan: RefCell<Option<(SlotMask, u64)>>,
    /// The slots of the index's backlog, as of its last use.
    unscanned: RefCell<SlotMask>,
    changes: RefCell<Backlog>,
    is_dropped: Cell<bool>,
    /// The time of the queries since the last turn of background work. If that got less, queries would stay slow.
    owed_ns: Cell<u64>,
    usage: Cell<IndexUsage>,
    /// The keys that have been taken from `changes`, and still count in `usage`.
    keys_taken: Cell<usize>,
}

/// What an index has on a shard or a node, in all its copies of slots.
#[derive(Clone, Copy, Default, Debug)]
pub struct IndexUsage {
    /// Indexed documents.
    pub documents: u64,
    /// Documents that could not be indexed.
    pub failures: u64,
    /// Keys and whole slots that wait to be indexed, and vectors that wait for their graph.
    pub pending: u64,
    /// An estimate of its memory.
    pub bytes: u64,
    /// The shard's parts of queries.
    pub queries: u64,
}

impl Indexes {
    /// Whether there is nothing to keep up to date or to free.
    pub fn is_empty(&self) -> bool {
        self.by_fingerprint.borrow().is_empty() && self.dropped.borrow().is_empty()
    }

    /// Begins the indexes of the catalog that are new, and drops those that it lacks.
    pub fn follow(&self, catalog: &Catalog, host: &dyn Host) {
        self.collect(host);
        let mut old = self.by_fingerprint.take();
        let mut used = BTreeMap::new();
        let entry = |definition: &Arc<Definition>| {
            let entry = old.remove(&definition.fingerprint).unwrap_or_else(|| {
                let slots =
                    used.entry(definition.database).or_insert_with(|| host.used_slots(definition.database));
                Entry::new(definition, slots.clone(), host.now_ms()).into()
            });
            (definition.fingerprint, entry)
        };
        self.by_fingerprint.replace(catalog.definitions().iter().map(entry).collect());
        old.values().for_each(|entry| entry.is_dropped.set(true));
        self.dropped.borrow_mut().extend(old.into_values());
        let prefixes = catalog
            .definitions()
            .iter()
            .flat_map(|one| one.prefixes.iter().map(|prefix| (one.database, prefix.clone())));
        host.observe(prefixes.collect());
    }

    /// Takes the changes of keys from the shard.
    pub fn collect(&self, host: &dyn Host) {
        let entries = self.by_fingerprint.borrow();
        host.take_changes(&mut |slot, database, key| {
            let has = |one: &Definition| one.database == database && key.is_none_or(|key| one.covers(key));
            entries.values().filter(|entry| has(&entry.definition)).for_each(|entry| {
                entry.changes.borrow_mut().note(slot, key);
                entry
                    .overlay
                    .borrow()
                    .iter()
                    .for_each(|overlay| overlay.changes.borrow_mut().note(slot, key));
            });
        });
    }

    /// The figures of each index by its fingerprint, as of its last use.
    pub fn usage(&self) -> BTreeMap<u64, IndexUsage> {
        self.by_fingerprint
            .borrow()
            .iter()
            .map(|(fingerprint, entry)| (*fingerprint, entry.usage.get()))
            .collect()
    }

    /// The most keys that an index has yet to look at.
    pub fn waiting_keys(&self) -> usize {
        let entries = self.by_fingerprint.borrow();
        entries
            .values()
            .map(|entry| entry.keys_taken.get() + entry.changes.borrow().keys())
            .max()
            .unwrap_or(0)
    }

    /// As [`Self::waiting_keys`], without those that queries find in an overlay.
    pub fn lag(&self) -> usize {
        let lag = |entry: &Rc<Entry>| match &*entry.overlay.borrow() {
            Some(overlay) => overlay.size.get().2 + overlay.changes.borrow().keys(),
            None => entry.keys_taken.get() + entry.changes.borrow().keys(),
        };
        self.by_fingerprint.borrow().values().map(lag).max().unwrap_or(0)
    }

    /// The number of keys that have been indexed so far.
    pub fn progress(&self) -> u64 {
        self.progress.get()
    }

    fn note_progress(&self, index: &mut Index) {
        self.progress.set(self.progress.get() + std::mem::take(&mut index.refreshed));
    }

    /// The present indexes are from before the start, so other nodes or clients have seen them complete.
    pub fn set_restored(&self) {
        for entry in self.by_fingerprint.borrow().values() {
            entry.begin_held_scan(u64::MAX);
            entry.is_new.set(false);
        }
    }

    /// The slots that an index has yet to scan, unless it is new.
    pub fn unindexed_slots(&self) -> SlotMask {
        let mut slots = SlotMask::default();
        for entry in self.by_fingerprint.borrow().values().filter(|entry| !entry.is_new.get()) {
            for more in [&*entry.unscanned.borrow(), &entry.changes.borrow().slots]
                .into_iter()
                .filter(|more| !more.is_empty())
            {
                slots = slots.symmetric_difference(&more.difference(&slots));
            }
        }
        slots
    }

    /// Gives each index a turn of background work. Returns whether more can be done at once.
    pub fn work<'a>(&'a self, host: &'a dyn Host, pace: &'a Pace<'_>) -> Paced<'a, bool> {
        Box::pin(async move {
            for entry in self.dropped.take() {
                match entry.index.try_write() {
                    Ok(mut index) => entry.reset(&mut index, host),
                    Err(_) => self.dropped.borrow_mut().push(entry.clone()),
                }
            }
            self.turns.update(|turns| turns + 1);
            let entries = Vec::from_iter(self.by_fingerprint.borrow().values().cloned());
            let mut has_more = false;
            for entry in entries {
                entry.begin_held_scan(host.now_ms());
                // A long query must not hold up the other indexes.
                let Some(access) = entry.access(host, pace, PATIENCE_MS).await else {
                    has_more = true;
                    continue;
                };
                let until_ns = pace.spent_ns() + entry.owed_ns.take().clamp(TURN_NS_MIN, TURN_NS_MAX);
                let mut index = match access {
                    Access::Alone(index) => index,
                    Access::Beside(main, overlay) => {
                        has_more |= self.work_beside((&main.index, &overlay), host, until_ns, pace).await;
                        entry.note_usage(&main.index);
                        continue;
                    }
                };
                let takes_changes = index.backlog.wants_more();
                if takes_changes {
                    self.take_changes(&entry, &mut index, host);
                }
                let is_graph_turn =
                    self.turns.get().is_multiple_of(GRAPH_TURN) && index.graph_with_work().is_some();
                let is_current = !is_graph_turn
                    && catch_up((&mut index, &entry.changes), None, host, until_ns, pace).await.is_some()
                    && takes_changes;
                self.note_progress(&mut index);
                if index.is_hollow() {
                    entry.reset(&mut index, host);
                }
                while let Some(vectors) = index.graph_with_work().filter(|_| pace.spent_ns() < until_ns) {
                    vectors.work(pace).await;
                }
                has_more |= !is_current || index.graph_with_work().is_some();
                entry.note_usage(&index);
                drop(index);
                pace.work(200).await;
            }
            has_more
        })
    }

    fn take_changes(&self, entry: &Entry, index: &mut Index, host: &dyn Host) {
        self.collect(host);
        index.backlog.absorb(entry.changes.take());
        entry.note_backlog(index);
    }

    /// Does a task for those of `slots` that are served here, and returns which these are. Some [need the request](Task::has_request).
    ///
    /// # Errors
    /// Then no slot is served.
    pub fn execute<'a>(
        &'a self,
        (fingerprint, slots): (u64, &'a SlotMask),
        (task, request): (Task, Option<&'a Request>),
        host: &'a dyn Host,
        pace: &'a Pace<'_>,
    ) -> Paced<'a, Result<(Part, SlotMask)>> {
        Box::pin(async move {
            let entry = self.by_fingerprint.borrow().get(&fingerprint).cloned().ok_or(Error::Retry)?;
            if matches!(task, Task::SkipScan) {
                let served = host.admit(slots);
                // Without its slots, it may have been cut off until after the reply.
                entry.held_scan.borrow_mut().take_if(|_| served == *slots);
                return Ok((Part::default(), served));
            }
            entry.begin_held_scan(u64::MAX);
            let access = if host.is_in_transaction() {
                self.collect(host);
                entry.access_in_transaction(host, pace).await
            } else {
                entry.access(host, pace, u64::MAX).await
            };
            let access = access.ok_or(Error::Late)?;
            if entry.is_dropped.get() {
                return Err(Error::Retry);
            }
            let start_ns = pace.spent_ns();
            let is_query = matches!(task, Task::Find(_) | Task::Select(..));
            let result = match access {
                Access::Alone(index) => {
                    self.execute_alone((&entry, index), slots, (task, request), host, pace).await
                }
                Access::Beside(main, overlay) => {
                    Box::pin(self.execute_beside((&main, &overlay), slots, (task, request), host, pace)).await
                }
            };
            entry.owed_ns.update(|owed| owed + pace.spent_ns() - start_ns);
            entry.usage.update(|usage| IndexUsage { queries: usage.queries + u64::from(is_query), ..usage });
            result
        })
    }

    async fn execute_alone(
        &self,
        (entry, mut index): (&Entry, OwnedRwLockWriteGuard<Index>),
        slots: &SlotMask,
        task: (Task, Option<&Request>),
        host: &dyn Host,
        pace: &Pace<'_>,
    ) -> Result<(Part, SlotMask)> {
        let updated = self.update((entry, &mut *index), slots, &task.0, host, pace).await;
        // A transaction does not pause, so nobody could share the index. Its next query needs the lock again.
        if host.is_in_transaction() {
            let read = async {
                let (served, scope) = updated?;
                let part =
                    self.read((&index, scope.as_ref(), &entry.changes), &served, task, host, pace).await?;
                Ok((part, served))
            };
            let result = Box::pin(read).await;
            entry.reserved.give_back(index);
            return result;
        }
        let (served, scope) = updated?;
        let main = entry.reading(index.downgrade().into(), host);
        let part =
            self.read((&main.index, scope.as_ref(), &entry.changes), &served, task, host, pace).await?;
        Ok((part, served))
    }

    /// Indexes the changes so far. Returns those of the slots that are served, and their scope unless that is the index's own.
    async fn update(
        &self,
        (entry, index): (&Entry, &mut Index),
        slots: &SlotMask,
        task: &Task,
        host: &dyn Host,
        pace: &Pace<'_>,
    ) -> Result<(SlotMask, Option<Scope>)> {
        let mut served = host.admit(slots);
        let start_ns = pace.spent_ns();
        self.take_changes(entry, index, host);
        let is_first_scan = entry.is_new.get() && !index.backlog.slots.intersection(&served).is_empty();
        let until_ns =
            if matches!(task, Task::Describe) && is_first_scan { start_ns + DESCRIBE_NS } else { u64::MAX };
        let locked = catch_up((&mut *index, &entry.changes), Some(&served), host, until_ns, pace).await;
        self.note_progress(index);
        entry.note_usage(index);
        pace.check()?;
        if pace.spent_ns() > start_ns {
            served = self.still_served(&served, locked, &entry.changes, host);
        }
        let scope = index.focus(&served, pace).await?;
        Ok((served, scope))
    }

    /// Keys are read after their slots were admitted. They count if the slots have stayed here, and were neither locked nor replaced.
    fn still_served(
        &self,
        admitted: &SlotMask,
        locked: Option<SlotMask>,
        changes: &RefCell<Backlog>,
        host: &dyn Host,
    ) -> SlotMask {
        self.collect(host);
        let served = host.admit(admitted);
        match locked {
            Some(locked) => served.difference(&locked).difference(&changes.borrow().slots),
            None => served,
        }
    }

    /// Does a task on an index that lacks only `changes`. Without a scope, it uses the index's own.
    async fn read(
        &self,
        (index, scope, changes): (&Index, Option<&Scope>, &RefCell<Backlog>),
        served: &SlotMask,
        task: (Task, Option<&Request>),
        host: &dyn Host,
        pace: &Pace<'_>,
    ) -> Result<Part> {
        let scope = scope.unwrap_or(&index.scope);
        let scope =
            match host.strays(index.definition.database).filter(|(_, slots)| !slots.is_empty()).map(Box::new)
            {
                Some(strays) => &Box::pin(index.without_strays(scope, strays.0, &strays.1, pace)).await,
                None => scope,
            };
        let context = Context { host, pace, index, scope, changes, collect: &|| self.collect(host) };
        Ok(match task {
            (Task::Count, Some(request)) => execute::count(&context, request).await?,
            (Task::Find(statistics), Some(request)) => {
                execute::find(&context, request, statistics, None).await?
            }
            (Task::Select(statistics, selection), Some(request)) => {
                execute::find(&context, request, statistics, Some(&selection)).await?
            }
            (Task::ListKeys, _) => list_keys(index, scope),
            (Task::ListTags(attribute), _) => crate::tags::list(index, scope, attribute, pace).await?,
            _ => Part {
                total: scope.docs.len(),
                figures: figures(index, changes, served, pace).await?,
                ..Part::default()
            },
        })
    }
}

/// Indexes the backlog, unless the pace reaches `until_ns` or is late. Returns the slots that it has had to leave for `later`.
async fn catch_up(
    (index, later): (&mut Index, &RefCell<Backlog>),
    wanted: Option<&SlotMask>,
    host: &dyn Host,
    until_ns: u64,
    pace: &Pace<'_>,
) -> Option<SlotMask> {
    let since_ms = host.now_ms();
    let mut locked = SlotMask::default();
    while index.refresh_one((host, since_ms), (later, &mut locked), wanted, pace).await {
        if pace.spent_ns() >= until_ns || pace.check().is_err() {
            return None;
        }
    }
    Some(locked)
}

async fn figures(
    index: &Index,
    changes: &RefCell<Backlog>,
    slots: &SlotMask,
    pace: &Pace<'_>,
) -> Result<Figures> {
    let terms = index.fields.iter().map(|field| &field.terms);
    let mut figures = Figures {
        slots: slots.len() as u64,
        slots_left: (index.backlog.slots_left(slots) + changes.borrow().slots_left(slots))
            .min(slots.len() as f64),
        keys_left: index.backlog.keys() as u64,
        vectors_unlinked: index.vectors().map(|vectors| vectors.unlinked().len()).sum(),
        terms: terms.clone().map(|terms| terms.len() as u64).sum(),
        records: terms.clone().map(|terms| terms.places() as u64).sum(),
        term_bytes: terms.map(|terms| terms.bytes() as u64).sum(),
        vector_bytes: index.vectors().map(|vectors| vectors.bytes() as u64).sum(),
        bytes: index.bytes() as u64,
        ..Figures::default()
    };
    for (doc, why) in &index.failed {
        let (slot, key) = &index.doc(*doc).place;
        if slots.contains(*slot) {
            figures.failures += 1;
            figures.failure.get_or_insert_with(|| (key.to_vec(), why.clone()));
        }
        pace.spend(50).await?;
    }
    Ok(figures)
}

fn list_keys(index: &Index, scope: &Scope) -> Part {
    let row = |doc| Row { key: index.doc(doc).place.1.to_vec(), ..Row::default() };
    let rows = scope.docs.iter().take(KEYS_LISTED_MAX).map(row).collect();
    Part { total: scope.docs.len(), rows, ..Part::default() }
}

impl Entry {
    fn new(definition: &Arc<Definition>, mut slots: SlotMask, now_ms: u64) -> Self {
        let held_scan =
            definition.skips_scan.then(|| (std::mem::take(&mut slots), now_ms + SKIP_WAIT_MS)).into();
        Self {
            held_scan,
            definition: definition.clone(),
            index: Arc::new(RwLock::new(Index::new(definition.clone()))),
            readers: RefCell::default(),
            overlay: RefCell::default(),
            reserved: Reserved::default(),
            is_new: Cell::new(!slots.is_empty()),
            unscanned: RefCell::default(),
            changes: Backlog::of(slots).into(),
            is_dropped: Cell::new(false),
            owed_ns: Cell::new(0),
            usage: Cell::default(),
            keys_taken: Cell::new(0),
        }
    }

    fn begin_held_scan(&self, now_ms: u64) {
        if let Some((slots, _)) = self.held_scan.borrow_mut().take_if(|(_, at_ms)| now_ms >= *at_ms) {
            self.is_new.set(!slots.is_empty());
            self.changes.borrow_mut().absorb(Backlog::of(slots));
        }
    }

    fn reset(&self, index: &mut Index, host: &dyn Host) {
        let old = std::mem::replace(index, Index::new(self.definition.clone()));
        host.discard(Box::new((old, self.is_dropped.get().then(|| self.changes.take()))));
    }

    fn note_backlog(&self, index: &Index) {
        self.keys_taken.set(index.backlog.keys());
        self.unscanned.borrow_mut().clone_from(&index.backlog.slots);
    }

    fn note_usage(&self, index: &Index) {
        self.note_backlog(index);
        self.is_new.update(|is_new| {
            is_new && !(index.backlog.slots.is_empty() && self.changes.borrow().slots.is_empty())
        });
        let overlay_bytes = self.overlay.borrow().as_ref().map_or(0, |overlay| overlay.size.get().1);
        let backlogs = [&index.backlog, &*self.changes.borrow()];
        let unlinked: u64 = index.vectors().map(|vectors| vectors.unlinked().len()).sum();
        self.usage.set(IndexUsage {
            documents: index.len() as u64,
            failures: index.failed.len() as u64,
            pending: unlinked + backlogs.iter().map(|one| (one.keys() + one.slots.len()) as u64).sum::<u64>(),
            bytes: (index.bytes() + overlay_bytes + backlogs.iter().map(|one| one.bytes()).sum::<usize>())
                as u64,
            queries: self.usage.get().queries,
        });
    }
}
