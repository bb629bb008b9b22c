//! Keys whose changes somebody waits for.
//!
//! A transaction that [watches](Interest::watch) a key is told of its first change by a flag; a client that blocks until a
//! key has elements [awaits](Interest::await_key) it. While nobody does either, a change costs one comparison.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use carousel_protocol::{Database, SlotId};

use super::Effect;
use super::watches::Watches;

/// Set when a watched key has changed.
#[derive(Clone, Default, Debug)]
pub struct DirtyFlag(Arc<AtomicBool>);

impl DirtyFlag {
    /// A key has changed.
    pub fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Whether one has.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// For who only looks.
    pub fn downgrade(&self) -> WeakDirtyFlag {
        WeakDirtyFlag(Arc::downgrade(&self.0))
    }

    fn is_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A [`DirtyFlag`] that others keep, if they still do.
#[derive(Default, Debug)]
pub struct WeakDirtyFlag(Weak<AtomicBool>);

impl WeakDirtyFlag {
    /// Whether any key is still watched.
    pub fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Whether a key that is still watched has changed.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.upgrade().is_some_and(|trip| trip.load(Ordering::Acquire))
    }
}

/// A key and where it is.
pub type KeyPlace = (SlotId, Database, Box<[u8]>);

/// See the module.
#[derive(Default)]
pub struct Interest {
    watched: BTreeMap<KeyPlace, Vec<DirtyFlag>>,
    /// Keys that clients block on; true once they have changed.
    awaited: BTreeMap<KeyPlace, bool>,
    /// Those that have changed, in the order in which they did.
    changed: Vec<KeyPlace>,
    /// What the blocked `CO.WATCH` calls wait for. Each also awaits a place of its own.
    pub(crate) watches: Watches,
}

impl Interest {
    /// Nobody waits for anything.
    pub fn is_empty(&self) -> bool {
        self.watched.is_empty() && self.awaited.is_empty()
    }

    /// Sets `trip` when the key changes.
    pub fn watch(&mut self, place: &KeyPlace, trip: &DirtyFlag) {
        let trips = self.watched.entry(place.clone()).or_default();
        if !trips.iter().any(|known| known.is_of(trip)) {
            trips.push(trip.clone());
        }
    }

    /// Takes back a [`Self::watch`].
    pub fn unwatch(&mut self, place: &KeyPlace, trip: &DirtyFlag) {
        if let Some(trips) = self.watched.get_mut(place) {
            trips.retain(|known| !known.is_of(trip));
            if trips.is_empty() {
                self.watched.remove(place);
            }
        }
    }

    /// Sets the flags of all watches on these keys.
    pub fn dirty_watches(&self, is_meant: impl Fn(Database, &[u8]) -> bool) {
        let meant = self.watched.iter().filter(|((_, database, key), _)| is_meant(*database, key));
        meant.flat_map(|(_, flags)| flags).for_each(DirtyFlag::set);
    }

    /// Changes of the key are to be noted, from now on.
    pub fn await_key(&mut self, place: KeyPlace) {
        self.awaited.entry(place).or_insert(false);
    }

    /// No more.
    pub fn forget_key(&mut self, place: &KeyPlace) {
        self.awaited.remove(place);
        self.watches.remove(place);
    }

    /// Awaited keys that have changed since this was asked, in the order of their first changes.
    pub fn take_changed(&mut self) -> Vec<KeyPlace> {
        let changed = std::mem::take(&mut self.changed);
        changed.iter().for_each(|place| {
            if let Some(changed) = self.awaited.get_mut(place) {
                *changed = false;
            }
        });
        changed
    }

    /// Whether an awaited key has changed.
    #[inline]
    pub fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The keys of the slot that somebody waits for.
    #[cold]
    pub fn places_of(&self, slot: SlotId) -> Vec<KeyPlace> {
        let first: KeyPlace = (slot, Database::MAIN, Box::default());
        let watched = self.watched.range(first.clone()..).map(|(place, _)| place);
        let awaited = self.awaited.range(first..).map(|(place, _)| place);
        let of_slot =
            watched.take_while(|place| place.0 == slot).chain(awaited.take_while(|place| place.0 == slot));
        of_slot.cloned().collect()
    }

    /// Tells those who wait for the keys of the slot that `is_changed`.
    #[cold]
    pub fn tell_where(&mut self, slot: SlotId, is_changed: impl Fn(Database, &[u8]) -> bool) {
        for place in self.places_of(slot) {
            if is_changed(place.1, &place.2) {
                self.tell_of(place);
            }
        }
    }

    /// Tells those who wait for the key that the effect changes. What changes all keys is told key by key.
    pub(super) fn tell(&mut self, slot: SlotId, database: Database, effect: &Effect<'_>) {
        if !self.watches.is_empty() {
            let concerned = self.watches.follow(slot, database, effect);
            self.wake_watches(slot, concerned);
        }
        // Nobody waits on a stored item of the coordination state.
        let Some(key) = effect.key().filter(|_| database != Database::RESERVED) else { return };
        if let Effect::Stream { change, .. } = effect
            && change.is_bookkeeping()
        {
            if change.may_wake() {
                self.wake((slot, database, key.into()));
            }
            return;
        }
        self.tell_of((slot, database, key.into()));
        if let Effect::Rename { database, to, .. } = *effect {
            self.tell_of((slot, database, to.into()));
        }
    }

    fn tell_of(&mut self, place: KeyPlace) {
        if let Some(trips) = self.watched.get(&place) {
            trips.iter().for_each(DirtyFlag::set);
        }
        self.wake_watches(place.0, self.watches.on_any_write_of(&place));
        self.wake(place);
    }

    fn wake_watches(&mut self, slot: SlotId, numbers: Vec<u64>) {
        for number in numbers {
            self.wake(Watches::place_of(slot, number));
        }
    }

    pub(super) fn wake(&mut self, place: KeyPlace) {
        if let Some(changed) = self.awaited.get_mut(&place)
            && !std::mem::replace(changed, true)
        {
            self.changed.push(place);
        }
    }
}
