//! Brings an index up to date with the keys that have changed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use carousel_cluster::SlotMask;
use carousel_protocol::SlotId;
use carousel_store::{ScanPosition, Scratch};

use super::{Index, Place};
use crate::document::{Content, Document};
use crate::host::Host;
use crate::pace::Pace;

/// The keys that a scan lists at once.
const SCAN_KEYS: usize = 64;
/// The estimated memory of a changed key.
const KEY_BYTES: usize = 80;

/// Keys whose documents may be outdated.
#[derive(Default)]
pub(crate) struct Backlog {
    keys: BTreeSet<Place>,
    /// Slots all of whose keys may be.
    pub(crate) slots: SlotMask,
    /// Those of them whose review has begun.
    scans: BTreeMap<SlotId, Scan>,
    /// The steps until background work takes more changes. So reviews and changed keys get about the same time.
    steps_left: usize,
}

/// How far the review of a slot has come.
enum Scan {
    /// It goes through the index's documents, after this key.
    Indexed(Option<Arc<[u8]>>),
    /// It looks for keys that the index lacks.
    Stored(ScanPosition),
}

impl Backlog {
    pub(crate) fn of(slots: SlotMask) -> Self {
        Self { slots, ..Self::default() }
    }

    pub(crate) fn note(&mut self, slot: SlotId, key: Option<&[u8]>) {
        match key {
            Some(key) => _ = self.keys.insert((slot, key.into())),
            None => {
                self.slots.insert(slot);
                self.scans.remove(&slot);
            }
        }
    }

    /// Adds later changes.
    pub(crate) fn absorb(&mut self, later: Self) {
        self.steps_left = 2 * later.keys.len() + SCAN_KEYS;
        if self.keys.is_empty() {
            self.keys = later.keys
        } else {
            self.keys.extend(later.keys)
        }
        if !later.slots.is_empty() {
            later.slots.iter().for_each(|slot| self.note(slot, None));
            self.scans.extend(later.scans);
        }
    }

    pub(crate) fn wants_more(&self) -> bool {
        self.steps_left == 0 || self.is_empty()
    }

    /// Its keys, and its slots without a key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (SlotId, Option<&Arc<[u8]>>)> {
        self.keys
            .iter()
            .map(|(slot, key)| (*slot, Some(key)))
            .chain(self.slots.iter().map(|slot| (slot, None)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.slots.is_empty()
    }

    pub(crate) fn has(&self, place: &Place) -> bool {
        self.keys.contains(place) || self.slots.contains(place.0)
    }

    pub(crate) fn keys(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        KEY_BYTES * self.keys.len()
    }

    /// How much of these slots is left to review, in slots.
    pub(crate) fn slots_left(&self, slots: &SlotMask) -> f64 {
        let done = self.scans.iter().map(|(slot, scan)| match scan {
            Scan::Stored(position) if slots.contains(*slot) => {
                position.get() as f64 / (1_u64 << ScanPosition::BITS) as f64
            }
            _ => 0.0,
        });
        self.slots.intersection(slots).len() as f64 - done.sum::<f64>()
    }

    /// Keeps a review for later, unless the slot must be reviewed from its start.
    fn put_back(&mut self, slot: SlotId, scan: Scan) {
        if !self.slots.contains(slot) {
            self.slots.insert(slot);
            self.scans.insert(slot, scan);
        }
    }
}

impl Index {
    /// Takes one key or one piece of a slot off [`Self::backlog`], or one document that had expired at `since_ms`. Returns
    /// false if there is none. What lies in a locked slot goes to `later`, and the slot to `locked`. Only `wanted` slots are reviewed,
    /// and the keys of others go to `later` too.
    pub(crate) async fn refresh_one(
        &mut self,
        (host, since_ms): (&dyn Host, u64),
        (later, locked): (&RefCell<Backlog>, &mut SlotMask),
        wanted: Option<&SlotMask>,
        pace: &Pace<'_>,
    ) -> bool {
        self.backlog.steps_left = self.backlog.steps_left.saturating_sub(1);
        let expired = || self.expiries.first().is_some_and(|(at, _)| *at < since_ms);
        let place = match self.backlog.keys.pop_first() {
            None if expired() => self.expiries.pop_first().map(|(_, id)| self.doc(id).place.clone()),
            place => place,
        };
        if let Some(place) = place {
            if wanted.is_some_and(|wanted| !wanted.contains(place.0)) {
                later.borrow_mut().keys.insert(place);
                pace.work(100).await;
                return true;
            }
            let definition = &*self.definition;
            let mut document = None;
            let is_read = host.read(place.0, definition.database, &mut |table, hasher| {
                let now_ms = host.now_ms().max(since_ms);
                let scratch = &mut Scratch::new();
                let content = Content::of(definition, (table, hasher), &place.1, now_ms, scratch);
                document = content.map(|content| Document::of(definition, content));
            });
            let cost = 1000 + document.as_ref().map_or(0, |document| document.cost_ns);
            if is_read {
                self.refreshed += 1;
                self.set(place, document, pace).await;
            } else {
                locked.insert(place.0);
                later.borrow_mut().keys.insert(place);
            }
            pace.work(cost).await;
            return true;
        }
        let first = self.backlog.slots.first().and_then(|first| match wanted {
            Some(wanted) if !wanted.contains(first) => self.backlog.slots.intersection(wanted).first(),
            _ => Some(first),
        });
        let Some(slot) = first else { return false };
        let scan = self.backlog.scans.remove(&slot).unwrap_or(Scan::Indexed(None));
        self.backlog.slots.remove(slot);
        match self.list_some(host, slot, &scan) {
            Some(next) => next.into_iter().for_each(|next| self.backlog.put_back(slot, next)),
            None => {
                locked.insert(slot);
                later.borrow_mut().put_back(slot, scan);
            }
        }
        pace.work(2000).await;
        true
    }

    /// Moves some keys of a slot to the backlog, and returns where to go on. `None` if the slot is locked.
    fn list_some(&mut self, host: &dyn Host, slot: SlotId, scan: &Scan) -> Option<Option<Scan>> {
        let mut places = Vec::new();
        let mut next = None;
        match scan {
            Scan::Indexed(after) => {
                places.extend(
                    self.in_slot(slot, after.clone()).take(SCAN_KEYS).map(|(place, _)| place.clone()),
                );
                let last = places.get(SCAN_KEYS - 1).map(|(_, key)| key.clone());
                next = Some(if last.is_some() {
                    Scan::Indexed(last)
                } else {
                    Scan::Stored(ScanPosition::START)
                });
            }
            Scan::Stored(position) => {
                let is_read = host.read(slot, self.definition.database, &mut |table, hasher| {
                    let end = table.scan(hasher, *position, SCAN_KEYS, &mut |entry| {
                        places
                            .extend(self.definition.covers(entry.key()).then(|| (slot, entry.key().into())));
                    });
                    next = end.map(Scan::Stored);
                });
                places.retain(|place| !self.ids.contains_key(place));
                is_read.then_some(())?;
            }
        }
        self.backlog.keys.extend(places);
        Some(next)
    }
}
