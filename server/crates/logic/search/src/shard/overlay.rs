//! Lets queries and indexing go on while a slow query reads an index.
//!
//! The index cannot change meanwhile. So the keys that change go into a second, small index, the *overlay*, and their old documents are hidden.
//! A query then reads both. The overlay is dropped when the index is free, which has kept its own list of those keys.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;

use carousel_cluster::SlotMask;
use roaring::RoaringBitmap;
use tokio::sync::{Mutex, OwnedRwLockReadGuard, OwnedRwLockWriteGuard};

use super::{Entry, Indexes, catch_up};
use crate::error::{Error, Result};
use crate::host::Host;
use crate::index::{Backlog, Index};
use crate::pace::Pace;
use crate::part::{Part, Statistics, Task};
use crate::request::Request;

/// Others wait this long for a query.
const SLOW_MS: u64 = 20;
/// An overlay ends with this many documents, or after this time once its first slow query has ended. Then all wait until the index is free, so overlapping slow queries
/// cannot keep it outdated for ever.
const DOCUMENTS_MAX: usize = 50_000;
const AGE_MS_MAX: u64 = 15_000;

pub(super) struct Overlay {
    /// With the documents of the main index that it replaces.
    state: Mutex<(Index, RoaringBitmap)>,
    pub(super) changes: RefCell<Backlog>,
    /// Its documents, its bytes and the keys of its index's backlog, as of its last use.
    pub(super) size: Cell<(usize, usize, usize)>,
    began_ms: u64,
}

pub(super) enum Access<'a> {
    Alone(OwnedRwLockWriteGuard<Index>),
    Beside(Reading<'a>, Rc<Overlay>),
}

type SharedIndex = Rc<OwnedRwLockReadGuard<Index>>;

/// An index that is being read.
pub(super) struct Reading<'a> {
    pub(super) index: SharedIndex,
    entry: &'a Entry,
    since_ms: u64,
}

/// What an index knows of a [`Reading`].
pub(super) struct Reader {
    index: SharedIndex,
    since_ms: u64,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let mut readers = self.entry.readers.borrow_mut();
        let is_own =
            |reader: &Reader| reader.since_ms == self.since_ms && Rc::ptr_eq(&reader.index, &self.index);
        let at = readers.iter().position(is_own).expect("it was noted");
        readers.swap_remove(at);
    }
}

impl Entry {
    pub(super) fn reading(&self, index: SharedIndex, host: &dyn Host) -> Reading<'_> {
        let since_ms = host.now_ms();
        self.readers.borrow_mut().push(Reader { index: index.clone(), since_ms });
        Reading { index, entry: self, since_ms }
    }

    fn needs_overlay(&self, now_ms: u64) -> bool {
        self.readers.borrow().iter().any(|reader| now_ms >= reader.since_ms + SLOW_MS)
            && self.overlay.borrow().as_ref().is_none_or(|overlay| {
                let has_first_reader =
                    self.readers.borrow().iter().any(|reader| reader.since_ms < overlay.began_ms);
                overlay.size.get().0 < DOCUMENTS_MAX
                    && (has_first_reader || now_ms < overlay.began_ms + AGE_MS_MAX)
            })
    }

    /// Waits for the index, for at most about `patience_ms`.
    pub(super) async fn access(
        &self,
        host: &dyn Host,
        pace: &Pace<'_>,
        patience_ms: u64,
    ) -> Option<Access<'_>> {
        {
            let mut writing = pin!(self.index.clone().write_owned());
            let mut polls = 0..patience_ms / (SLOW_MS / 4);
            while self.readers.borrow().is_empty() || !self.needs_overlay(host.now_ms()) {
                if let Some(index) = pace.wait_for(&mut writing, SLOW_MS / 4).await {
                    return Some(self.alone(index, host));
                }
                polls.next().filter(|_| pace.check().is_ok())?;
            }
        }
        let index = pace.wait_for(self.index.clone().read_owned(), patience_ms).await?;
        let reading = self.reading(index.into(), host);
        let overlay =
            self.overlay.borrow_mut().get_or_insert_with(|| self.new_overlay(&reading, host)).clone();
        Some(Access::Beside(reading, overlay))
    }

    /// As [`Self::access`], for a transaction whose changes have been collected.
    ///
    /// It waits only for writers, which skip its slot. A reader may be waiting for that slot, with writers queued behind it and with the
    /// overlay in its hands. So the transaction shares that reader's lock, and makes an overlay of its own.
    pub(super) async fn access_in_transaction(&self, host: &dyn Host, pace: &Pace<'_>) -> Option<Access<'_>> {
        let mut writing = pin!(self.index.clone().write_owned());
        loop {
            if let Some(index) = self.reserved.take() {
                return Some(self.alone(index, host));
            }
            let shared = self.readers.borrow().first().map(|reader| reader.index.clone());
            if let Some(index) = shared {
                let reading = self.reading(index, host);
                let overlay = self.new_overlay(&reading, host);
                return Some(Access::Beside(reading, overlay));
            }
            if let Some(index) = pace.wait_for(&mut writing, 1).await {
                return Some(self.alone(index, host));
            }
            pace.check().ok()?;
        }
    }

    fn alone(&self, index: OwnedRwLockWriteGuard<Index>, host: &dyn Host) -> Access<'_> {
        if let Some(overlay) =
            self.overlay.take().and_then(Rc::into_inner).filter(|overlay| overlay.size.get().0 > 0)
        {
            host.discard(Box::new(overlay));
        }
        Access::Alone(index)
    }

    fn new_overlay(&self, main: &Reading<'_>, host: &dyn Host) -> Rc<Overlay> {
        let mut changes = Backlog::default();
        for (slot, key) in main.index.backlog.iter().chain(self.changes.borrow().iter()) {
            changes.note(slot, key.map(|key| &**key));
        }
        let state = Mutex::new((Index::new(self.definition.clone()), RoaringBitmap::new()));
        Rc::new(Overlay { state, changes: changes.into(), size: Cell::default(), began_ms: host.now_ms() })
    }
}

impl Overlay {
    /// Moves the collected changes to its index's backlog, and hides their documents in the main index.
    async fn take_changes(
        &self,
        (own, hidden): &mut (Index, RoaringBitmap),
        main: &Index,
        host: &dyn Host,
        pace: &Pace<'_>,
    ) {
        let mut changes = self.changes.take();
        for (slot, key) in
            main.expired(host.now_ms()).filter(|id| !hidden.contains(*id)).map(|id| &main.doc(id).place)
        {
            changes.note(*slot, Some(key));
        }
        for (slot, key) in changes.iter() {
            hidden.extend(key.and_then(|key| main.id(&(slot, key.clone()))));
            for (_, id) in key.is_none().then(|| main.in_slot(slot, None)).into_iter().flatten() {
                hidden.insert(*id);
                pace.work(50).await;
            }
            pace.work(300).await;
        }
        own.backlog.absorb(changes);
    }
}

impl Indexes {
    /// A turn of background work. Returns whether more can be done at once.
    pub(super) async fn work_beside(
        &self,
        (main, overlay): (&Index, &Overlay),
        host: &dyn Host,
        until_ns: u64,
        pace: &Pace<'_>,
    ) -> bool {
        let Ok(mut state) = overlay.state.try_lock() else { return false };
        if state.0.backlog.wants_more() {
            self.collect(host);
            overlay.take_changes(&mut state, main, host, pace).await;
        }
        let has_more = catch_up((&mut state.0, &overlay.changes), None, host, until_ns, pace).await.is_none();
        self.note_overlay(overlay, &mut state.0);
        has_more
    }

    fn note_overlay(&self, overlay: &Overlay, own: &mut Index) {
        overlay.size.set((own.len(), own.bytes(), own.backlog.keys()));
        self.note_progress(own);
    }

    pub(super) async fn execute_beside(
        &self,
        layers: (&Reading<'_>, &Overlay),
        slots: &SlotMask,
        (mut task, request): (Task, Option<&Request>),
        host: &dyn Host,
        pace: &Pace<'_>,
    ) -> Result<(Part, SlotMask)> {
        if let Task::Find(statistics @ None) | Task::Select(statistics @ None, _) = &mut task
            && request.is_some_and(Request::needs_statistics)
        {
            *statistics = Some(
                self.execute_on_both(layers, slots, (Task::Count, request), host, pace).await?.0.statistics,
            );
        }
        self.execute_on_both(layers, slots, (task, request), host, pace).await
    }

    async fn execute_on_both(
        &self,
        (main, overlay): (&Reading<'_>, &Overlay),
        slots: &SlotMask,
        task: (Task, Option<&Request>),
        host: &dyn Host,
        pace: &Pace<'_>,
    ) -> Result<(Part, SlotMask)> {
        let mut state = pace.wait_for(overlay.state.lock(), u64::MAX).await.ok_or(Error::Late)?;
        let admitted = host.admit(slots);
        self.collect(host);
        overlay.take_changes(&mut state, &main.index, host, pace).await;
        let (own, hidden) = &mut *state;
        let locked = catch_up((own, &overlay.changes), Some(&admitted), host, u64::MAX, pace).await;
        self.note_overlay(overlay, own);
        pace.check()?;
        let served = self.still_served(&admitted, locked, &overlay.changes, host);
        let scope = own.focus(&served, pace).await?;
        let newer =
            self.read((own, scope.as_ref(), &overlay.changes), &served, task.clone(), host, pace).await?;
        let hidden = hidden.clone();
        drop(state);
        let scope = main.index.scope_without(&served, &hidden, pace).await;
        let older =
            self.read((&main.index, Some(&scope), &main.entry.changes), &served, task, host, pace).await?;
        Ok((join([older, newer], pace).await?, served))
    }
}

/// The sizes and failures of `FT.INFO` stay those of the main index.
async fn join(parts: [Part; 2], pace: &Pace<'_>) -> Result<Part> {
    let statistics = Statistics::of(&parts);
    let [mut older, newer] = parts;
    let mut quota = pace.quota();
    for group in newer.groups.0 {
        older.groups.merge(group, &mut quota, pace).await?;
    }
    older.rows.extend(newer.rows);
    Ok(Part { total: older.total + newer.total, statistics, ..older })
}

#[cfg(test)]
impl Indexes {
    /// Runs `work` while a slow query reads the first index. Returns the documents of the overlay.
    pub(crate) fn during_slow_query(&self, host: &dyn Host, work: impl FnOnce()) -> usize {
        let entry = self.by_fingerprint.borrow().values().next().unwrap().clone();
        let _reading = entry.reading(entry.index.clone().try_read_owned().unwrap().into(), host);
        work();
        entry.overlay.borrow().as_ref().map_or(0, |overlay| overlay.size.get().0)
    }
}
