//! The tracking table of one shard: which clients track which keys and prefixes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_commands::{Audience, KeyTracker};
use carousel_protocol::{ShardId, SlotId};

use super::feed::{Changes, Feed, FeedCursor};
use super::held::{Change, HeldChanges};
use super::tracker::{ALIAS_BIT, Tracker};
use crate::SharedLimit;

/// See the module.
pub struct TrackingTable {
    /// Tells the shard's effect sink whether this table needs to see changes.
    pub audience: Arc<Audience>,
    shard: ShardId,
    /// The most keys that the node's tables may track together, and what each has of that.
    keys_max: AtomicUsize,
    limit: Arc<SharedLimit>,
    state: Mutex<State>,
}

/// The trackers of each key, ordered by client id.
type BySlot = BTreeMap<SlotId, BTreeMap<Box<[u8]>, Vec<Arc<Tracker>>>>;

#[derive(Default)]
struct State {
    by_slot: BySlot,
    /// Keys in `by_slot`.
    keys: usize,
    /// Pairs of a key and a tracker.
    items: usize,
    /// The prefixes of clients in broadcast mode.
    prefixes: Vec<(Box<[u8]>, Arc<Tracker>)>,
    /// The slot from which the next key is dropped if there are too many.
    forget_at: u16,
    /// How many slots, from `sweep_at` on, may still hold trackers that have ended.
    to_sweep: u16,
    sweep_at: u16,
    /// Flushed keys, which are freed in steps.
    dropped: Vec<BySlot>,
    /// Present while other nodes read it.
    feed: Option<Feed>,
    /// Present while the prefixes and the feed get changes only by [`TrackingTable::broadcast`].
    held: Option<HeldChanges>,
}

impl KeyTracker for TrackingTable {
    fn audience(&self) -> Arc<Audience> {
        self.audience.clone()
    }

    fn changed(&self, slot: SlotId, key: &[u8], author: u64) {
        Self::changed(self, slot, key, author);
    }

    fn slot_gone(&self, slot: SlotId) {
        Self::slot_gone(self, slot);
    }
}

impl TrackingTable {
    pub(super) fn new(shard: ShardId, limit: Arc<SharedLimit>) -> Self {
        let keys_max = AtomicUsize::new(usize::MAX);
        Self { audience: Arc::default(), shard, keys_max, limit, state: Mutex::default() }
    }

    /// Bounds the number of keys in all tables of the node.
    pub fn set_keys_max(&self, keys_max: usize) {
        self.keys_max.store(keys_max, Ordering::Relaxed);
    }

    /// A client is about to read a key. The next change invalidates it.
    pub(super) fn track(&self, slot: SlotId, key: &[u8], tracker: &Arc<Tracker>) {
        self.change(|state| {
            let keys = state.by_slot.entry(slot).or_default();
            if !keys.contains_key(key) {
                keys.insert(key.into(), Vec::with_capacity(1));
                state.keys += 1;
            }
            let trackers = keys.get_mut(key).expect("inserted above");
            match trackers.binary_search_by_key(&tracker.client.id, |other| other.client.id) {
                // It may be an earlier one of the same client.
                Ok(at) => trackers[at] = tracker.clone(),
                Err(at) => {
                    trackers.insert(at, tracker.clone());
                    state.items += 1;
                }
            }
            // Below its share, a table need not look at the others.
            if state.keys > self.limit.share(self.keys_max.load(Ordering::Relaxed)) && self.excess(state) > 0
            {
                state.forget_one();
            }
        });
    }

    /// How many keys are too many. It also tells the other tables of this one's.
    fn excess(&self, state: &State) -> usize {
        let keys_max = self.keys_max.load(Ordering::Relaxed);
        state.keys.saturating_sub(self.limit.allowance(self.shard, state.keys, keys_max))
    }

    pub(super) fn add_prefix(&self, prefix: &[u8], tracker: &Arc<Tracker>, has_lease_holders: bool) {
        self.change(|state| {
            state.admit_audience(has_lease_holders);
            state.prefixes.push((prefix.into(), tracker.clone()));
        });
    }

    /// The client `author` has changed a key; 0 stands for the server.
    pub fn changed(&self, slot: SlotId, key: &[u8], author: u64) {
        self.invalidate(slot, key, author, true);
    }

    /// A key has changed on another node. Only the clients of the proxy port expect to hear of that.
    pub fn changed_elsewhere(&self, slot: SlotId, key: &[u8], author: u64) {
        self.invalidate(slot, key, author, false);
    }

    /// The keys that have changed after a cursor. The first call begins to note them.
    pub fn read_feed(&self, cursor: Option<FeedCursor>, has_lease_holders: bool) -> Changes {
        self.change(|state| {
            state.admit_audience(has_lease_holders);
            state.feed.get_or_insert_with(Feed::new).read(cursor)
        })
    }

    /// Tells the readers of the feed that any key may have changed.
    pub(super) fn restart_feed(&self) {
        self.change(State::restart_feed);
    }

    /// Begins to hold changes back from the prefixes and the feed. The shard's driver must [take](Self::take_held) them from now on.
    pub fn begin_holding(&self) {
        self.change(|state| _ = state.held.get_or_insert_default());
    }

    /// Ends that, and broadcasts what is left.
    pub fn end_holding(&self) {
        if let Some(held) = self.change(|state| state.held.take()) {
            self.broadcast(&held);
        }
    }

    pub(super) fn hold_change_of_all(&self) {
        self.change(|state| {
            let has_audience = state.has_audience();
            if let Some(held) = state.held.as_mut().filter(|_| has_audience) {
                held.add_all();
            }
        });
    }

    /// Whether [`Self::take_held`] has something.
    #[inline]
    pub fn has_held(&self) -> bool {
        self.audience.get() & Audience::TRACKING != 0
            && self.lock().held.as_ref().is_some_and(|held| !held.is_empty())
    }

    /// The changes that were held back since the last call.
    #[inline]
    pub fn take_held(&self) -> Option<HeldChanges> {
        if self.audience.get() & Audience::TRACKING == 0 {
            return None;
        }
        self.change(|state| state.held.as_mut().filter(|held| !held.is_empty()).map(std::mem::take))
    }

    /// Tells the prefixes and the feed of changes that were held back.
    pub fn broadcast(&self, held: &HeldChanges) {
        self.change(|state| {
            if held.covers_all {
                state.restart_feed();
                state.prefixes.iter().for_each(|(_, tracker)| tracker.invalidate(None));
            }
            for Change { slot, key, author } in &held.changes {
                state.broadcast(*slot, key, *author, true);
            }
        });
    }

    fn invalidate(&self, slot: SlotId, key: &[u8], author: u64, is_here: bool) {
        self.change(|state| {
            let has_audience = state.has_audience();
            match state.held.as_mut().filter(|_| is_here && has_audience) {
                Some(held) => held.add(slot, key, author),
                None => state.broadcast(slot, key, author, is_here),
            }
            let Some(keys) = state.by_slot.get_mut(&slot) else { return };
            let Some(trackers) = keys.get_mut(key) else { return };
            let items = trackers.len();
            // A client that ignores this change still tracks the key.
            trackers.retain(|tracker| {
                let ignores = tracker.ignores(author);
                if !ignores {
                    tracker.invalidate(Some(key));
                }
                ignores
            });
            state.items -= items - trackers.len();
            if trackers.is_empty() {
                keys.remove(key);
                state.keys -= 1;
                if keys.is_empty() {
                    state.by_slot.remove(&slot);
                }
            }
        });
    }

    /// Another node serves the slot from now on, so its keys can no longer be tracked here.
    pub fn slot_gone(&self, slot: SlotId) {
        self.change(|state| {
            state.prefixes.iter().for_each(|(_, tracker)| tracker.invalidate(None));
            for (key, trackers) in state.by_slot.remove(&slot).into_iter().flatten() {
                state.forget(&key, &trackers);
            }
        });
    }

    /// Forgets all keys. The caller sends the invalidations.
    pub(super) fn forget_all(&self) {
        self.change(|state| {
            let all = std::mem::take(&mut state.by_slot);
            state.dropped.push(all);
            state.keys = 0;
            state.items = 0;
        });
    }

    /// A tracker has ended. [`Self::sweep`] removes its keys.
    pub(super) fn remove_tracker(&self, gone: &Arc<Tracker>) {
        self.change(|state| {
            state.prefixes.retain(|(_, tracker)| !Arc::ptr_eq(tracker, gone));
            state.to_sweep = SlotId::COUNT;
        });
    }

    /// Frees about `budget` keys that are no longer tracked, or whose room another table needs. Returns whether more may remain.
    pub fn sweep(&self, budget: usize) -> bool {
        if self.audience.get() & Audience::TRACKING == 0 {
            self.limit.allowance(self.shard, 0, 0);
            return false;
        }
        self.change(|state| {
            state.feed.take_if(|feed| feed.is_unread());
            let excess = self.excess(state);
            let mut seen = excess.min(budget);
            (0..seen).for_each(|_| state.forget_one());
            while let Some(dropped) = state.dropped.last_mut().filter(|_| seen < budget) {
                match dropped.pop_first() {
                    Some((_, keys)) => seen += keys.len(),
                    None => drop(state.dropped.pop()),
                }
            }
            while state.to_sweep > 0 && seen < budget {
                seen += state.sweep_next();
            }
            excess > budget || state.to_sweep > 0 || !state.dropped.is_empty()
        })
    }

    /// The numbers of keys, and of pairs of a key and a tracker.
    pub(super) fn counts(&self) -> (usize, usize) {
        let state = self.lock();
        (state.keys, state.items)
    }

    /// The number of distinct prefixes.
    pub(super) fn prefixes(&self) -> usize {
        let state = self.lock();
        let mut prefixes: Vec<_> = state.prefixes.iter().map(|(prefix, _)| prefix).collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        prefixes.len()
    }

    /// Changes the table. The effect sink reports changes only while the table is not empty.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        self.audience.set(Audience::TRACKING, !state.is_empty());
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_empty(&self) -> bool {
        self.by_slot.is_empty()
            && self.prefixes.is_empty()
            && self.dropped.is_empty()
            && self.feed.is_none()
            && self.held.as_ref().is_none_or(HeldChanges::is_empty)
    }

    /// Whether anybody hears of changes to keys that it has not read.
    fn has_audience(&self) -> bool {
        !self.prefixes.is_empty() || self.feed.is_some()
    }

    /// Prepares for a prefix or a feed. The changes before the first were not noted, and a holder of a read lease may still lack them.
    fn admit_audience(&mut self, has_lease_holders: bool) {
        let has_gap = has_lease_holders && !self.has_audience();
        if let Some(held) = self.held.as_mut().filter(|_| has_gap) {
            held.add_all();
        }
    }

    fn restart_feed(&mut self) {
        if let Some(feed) = &mut self.feed {
            feed.restart();
        }
    }

    /// Tells the feed, and the clients that track a prefix of the key, of its change.
    fn broadcast(&mut self, slot: SlotId, key: &[u8], author: u64, is_here: bool) {
        if let Some(feed) = self.feed.as_mut().filter(|_| is_here) {
            // On another node, a plain id could name another client.
            let alias = if author & ALIAS_BIT == 0 { 0 } else { author };
            feed.push(slot, key, alias);
        }
        for (prefix, tracker) in &self.prefixes {
            if key.starts_with(prefix) && (is_here || tracker.client.relays()) && !tracker.ignores(author) {
                tracker.invalidate(Some(key));
            }
        }
    }

    /// Invalidates a key that has been taken out of the table.
    fn forget(&mut self, key: &[u8], trackers: &[Arc<Tracker>]) {
        trackers.iter().for_each(|tracker| tracker.invalidate(Some(key)));
        self.keys -= 1;
        self.items -= trackers.len();
    }

    fn forget_one(&mut self) {
        let from = SlotId::new(self.forget_at).expect("it goes around");
        let slot = self.by_slot.range(from..).chain(&self.by_slot).next().map(|(slot, _)| *slot);
        let Some(slot) = slot else { return };
        let keys = self.by_slot.get_mut(&slot).expect("just found");
        let first = keys.pop_first();
        if keys.is_empty() {
            self.by_slot.remove(&slot);
        }
        if let Some((key, trackers)) = first {
            self.forget(&key, &trackers);
        }
        self.forget_at = (slot.get() + 1) % SlotId::COUNT;
    }

    /// Removes ended trackers from the next slot. Returns how many keys it had, at least one.
    fn sweep_next(&mut self) -> usize {
        let slot = SlotId::new(self.sweep_at).expect("it goes around");
        self.sweep_at = (self.sweep_at + 1) % SlotId::COUNT;
        self.to_sweep -= 1;
        let Some(keys) = self.by_slot.get_mut(&slot) else { return 1 };
        let seen = keys.len();
        keys.retain(|_, trackers| {
            let items = trackers.len();
            trackers.retain(|tracker| !tracker.has_ended());
            self.items -= items - trackers.len();
            !trackers.is_empty()
        });
        self.keys -= seen - keys.len();
        if keys.is_empty() {
            self.by_slot.remove(&slot);
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::resp::Version;
    use carousel_protocol::{ShardId, key_slot};

    use super::*;
    use crate::clients::Activity;
    use crate::clients::testing::clients;
    use crate::clients::tracking::{ClientTracking, TrackingHandle, TrackingMode};

    /// A client reads keys of a node with one shard.
    fn read(handle: &TrackingHandle, keys: &[&str]) {
        for key in keys {
            handle.note_request(ShardId(0), key_slot(key.as_bytes()), key.as_bytes(), true);
        }
        handle.tracker.client.drain_pushes();
    }

    fn change(keys: &TrackingTable, key: &str, author: u64) {
        keys.changed(key_slot(key.as_bytes()), key.as_bytes(), author);
    }

    /// How many messages wait for a client.
    fn told(handle: &TrackingHandle) -> usize {
        handle.tracker.client.pushed(Activity::Reading).map_or(0, |messages| messages.matches('>').count())
    }

    fn is_heard(keys: &TrackingTable) -> bool {
        keys.audience.get() & Audience::TRACKING != 0
    }

    #[test]
    fn each_reader_is_told_once_and_then_nobody_listens() {
        let tracking = Arc::new(ClientTracking::new(1));
        let keys = tracking.table(ShardId(0));
        let clients = clients::<2>(Version::Resp3);
        let [first, second] =
            clients.each_ref().map(|client| tracking.join(Arc::clone(client), TrackingMode::All));
        assert!(!is_heard(keys));
        read(&first, &["a", "b", "a"]);
        read(&second, &["a"]);
        assert!(is_heard(keys));
        assert_eq!(keys.counts(), (2, 3));
        (0..2).for_each(|_| change(keys, "a", 2));
        change(keys, "other", 0);
        assert_eq!((told(&first), told(&second), keys.counts()), (1, 1, (1, 1)));
        keys.slot_gone(key_slot(b"b"));
        assert_eq!((told(&first), keys.counts(), is_heard(keys)), (1, (0, 0), false));
    }

    #[test]
    fn who_knows_its_own_changes_is_told_of_the_next() {
        let tracking = Arc::new(ClientTracking::new(1));
        let keys = tracking.table(ShardId(0));
        let clients = clients::<7>(Version::Resp3);
        let client = tracking.join(clients[6].clone(), TrackingMode::All);
        client.set_no_loop(true);
        read(&client, &["a"]);
        change(keys, "a", 7);
        assert_eq!(told(&client), 0);
        change(keys, "a", 8);
        assert_eq!(told(&client), 1);
    }

    #[test]
    fn what_a_client_leaves_behind_is_swept_away_while_others_stay() {
        let tracking = Arc::new(ClientTracking::new(1));
        let keys = tracking.table(ShardId(0));
        let clients = clients::<2>(Version::Resp3);
        let [goes, stays] =
            clients.each_ref().map(|client| tracking.join(Arc::clone(client), TrackingMode::All));
        let names: Vec<_> = (0..100).map(|n| format!("key:{n}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        read(&goes, &names);
        read(&stays, &names[..10]);
        assert_eq!(keys.counts(), (100, 110));
        drop(goes);
        while keys.sweep(10) {}
        assert_eq!((keys.counts(), told(&stays)), ((10, 10), 0));
        tracking.invalidate_all();
        assert_eq!((keys.counts(), told(&stays)), ((0, 0), 1));
        while keys.sweep(1) {}
        assert!(!is_heard(keys));
    }

    #[test]
    fn a_key_too_many_has_another_one_forgotten_with_a_message() {
        let tracking = Arc::new(ClientTracking::new(1));
        let keys = tracking.table(ShardId(0));
        keys.set_keys_max(2);
        let clients = clients::<1>(Version::Resp3);
        let client = tracking.join(clients[0].clone(), TrackingMode::All);
        read(&client, &["a", "b"]);
        assert_eq!(told(&client), 0);
        client.note_request(ShardId(0), key_slot(b"c"), b"c", true);
        let messages = clients[0].drain_pushes().concat();
        assert_eq!(messages.iter().filter(|byte| **byte == b'>').count(), 1);
        assert_eq!(keys.counts(), (2, 2));
    }
}
