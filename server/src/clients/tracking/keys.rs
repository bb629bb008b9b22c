//! The keys of one shard that clients have copies of.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_commands::{Audience, KeyTracker};
use carousel_protocol::SlotId;

use super::cache::Cache;

/// See the module.
pub struct CachedKeys {
    /// Who hears of the shard's changes, these clients among them.
    pub audience: Arc<Audience>,
    /// Keys that may be noted.
    keys_max: AtomicUsize,
    noted: Mutex<Noted>,
}

/// Keys, each with the caches that have it, ordered by client.
type BySlot = BTreeMap<SlotId, BTreeMap<Box<[u8]>, Vec<Arc<Cache>>>>;

#[derive(Default)]
struct Noted {
    by_slot: BySlot,
    /// Keys in `by_slot`.
    keys: usize,
    /// The same, each as often as clients have it.
    copies: usize,
    /// Clients that are told of all keys that begin so.
    prefixes: Vec<(Box<[u8]>, Arc<Cache>)>,
    /// Where the next key is forgotten if there are too many. Slots are as good as random.
    forget_at: u16,
    /// Slots that are to be looked through for clients that have gone, from `sweep_at` on and around.
    to_sweep: u16,
    sweep_at: u16,
    /// What is to be freed.
    dropped: Vec<BySlot>,
}

impl Default for CachedKeys {
    fn default() -> Self {
        Self { audience: Arc::default(), keys_max: AtomicUsize::new(usize::MAX), noted: Mutex::default() }
    }
}

impl KeyTracker for CachedKeys {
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

impl CachedKeys {
    /// Bounds the number of keys.
    pub fn set_keys_max(&self, keys_max: usize) {
        self.keys_max.store(keys_max, Ordering::Relaxed);
    }

    /// A client is about to read a key: it is to be told of the next change.
    pub(super) fn note(&self, slot: SlotId, key: &[u8], cache: &Arc<Cache>) {
        self.change(|noted| {
            let keys = noted.by_slot.entry(slot).or_default();
            if !keys.contains_key(key) {
                keys.insert(key.into(), Vec::with_capacity(1));
                noted.keys += 1;
            }
            let caches = keys.get_mut(key).expect("just seen to");
            match caches.binary_search_by_key(&cache.client, |other| other.client) {
                // It may be an earlier one of the same client.
                Ok(at) => caches[at] = cache.clone(),
                Err(at) => {
                    caches.insert(at, cache.clone());
                    noted.copies += 1;
                }
            }
            if noted.keys > self.keys_max.load(Ordering::Relaxed) {
                noted.forget_one();
            }
        });
    }

    pub(super) fn add_prefix(&self, prefix: &[u8], cache: &Arc<Cache>) {
        self.change(|noted| noted.prefixes.push((prefix.into(), cache.clone())));
    }

    /// A key was changed by the client `author`, or by nobody.
    pub fn changed(&self, slot: SlotId, key: &[u8], author: u64) {
        self.change(|noted| {
            let named = noted.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix));
            named.filter(|(_, cache)| !cache.knows_of(author)).for_each(|(_, cache)| cache.changed(key));
            let Some(keys) = noted.by_slot.get_mut(&slot) else { return };
            let Some(caches) = keys.get_mut(key) else { return };
            let copies = caches.len();
            // Who knows of this change is yet to be told of the next.
            caches.retain(|cache| {
                let knows = cache.knows_of(author);
                if !knows {
                    cache.changed(key);
                }
                knows
            });
            noted.copies -= copies - caches.len();
            if caches.is_empty() {
                keys.remove(key);
                noted.keys -= 1;
                if keys.is_empty() {
                    noted.by_slot.remove(&slot);
                }
            }
        });
    }

    /// The slot is served elsewhere from now on: nothing is heard here of its changes.
    pub fn slot_gone(&self, slot: SlotId) {
        self.change(|noted| {
            noted.prefixes.iter().for_each(|(_, cache)| cache.all_changed());
            for (key, caches) in noted.by_slot.remove(&slot).into_iter().flatten() {
                noted.forget(&key, &caches);
            }
        });
    }

    /// Forgets all keys, whose clients are told by whoever says this.
    pub(super) fn forget_all(&self) {
        self.change(|noted| {
            let all = std::mem::take(&mut noted.by_slot);
            noted.dropped.push(all);
            (noted.keys, noted.copies) = (0, 0);
        });
    }

    /// A client has gone. What it has left behind is [swept](Self::sweep) away.
    pub(super) fn client_gone(&self, gone: &Arc<Cache>) {
        self.change(|noted| {
            noted.prefixes.retain(|(_, cache)| !Arc::ptr_eq(cache, gone));
            noted.to_sweep = SlotId::COUNT;
        });
    }

    /// Frees what is of no use any more, in steps of about `budget` keys, each of some slots; returns whether there is more.
    pub fn sweep(&self, budget: usize) -> bool {
        if self.audience.get() & Audience::CACHES == 0 {
            return false;
        }
        self.change(|noted| {
            let mut seen = 0;
            while let Some(dropped) = noted.dropped.last_mut().filter(|_| seen < budget) {
                match dropped.pop_first() {
                    Some((_, keys)) => seen += keys.len(),
                    None => drop(noted.dropped.pop()),
                }
            }
            while noted.to_sweep > 0 && seen < budget {
                seen += noted.sweep_next();
            }
            noted.to_sweep > 0 || !noted.dropped.is_empty()
        })
    }

    /// Keys, and copies of them.
    pub(super) fn counts(&self) -> (usize, usize) {
        let noted = self.lock();
        (noted.keys, noted.copies)
    }

    /// Different prefixes.
    pub(super) fn prefixes(&self) -> usize {
        let noted = self.lock();
        let mut prefixes: Vec<_> = noted.prefixes.iter().map(|(prefix, _)| prefix).collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        prefixes.len()
    }

    /// Changes what is noted, and has the shard's changes heard here as long as there is anything.
    fn change<T>(&self, change: impl FnOnce(&mut Noted) -> T) -> T {
        let mut noted = self.lock();
        let result = change(&mut noted);
        self.audience.set(Audience::CACHES, !noted.is_empty());
        result
    }

    fn lock(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Noted {
    fn is_empty(&self) -> bool {
        self.by_slot.is_empty() && self.prefixes.is_empty() && self.dropped.is_empty()
    }

    /// Tells the clients of a key that was taken out.
    fn forget(&mut self, key: &[u8], caches: &[Arc<Cache>]) {
        caches.iter().for_each(|cache| cache.changed(key));
        self.keys -= 1;
        self.copies -= caches.len();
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
        if let Some((key, caches)) = first {
            self.forget(&key, &caches);
        }
        self.forget_at = (slot.get() + 1) % SlotId::COUNT;
    }

    /// Takes clients that have gone out of the next slot; returns how many keys it has, at least one.
    fn sweep_next(&mut self) -> usize {
        let slot = SlotId::new(self.sweep_at).expect("it goes around");
        self.sweep_at = (self.sweep_at + 1) % SlotId::COUNT;
        self.to_sweep -= 1;
        let Some(keys) = self.by_slot.get_mut(&slot) else { return 1 };
        let seen = keys.len();
        keys.retain(|_, caches| {
            let copies = caches.len();
            caches.retain(|cache| !cache.is_over());
            self.copies -= copies - caches.len();
            !caches.is_empty()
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
    use std::task::{Context, Poll, Waker};

    use carousel_protocol::{ShardId, key_slot};

    use super::*;
    use crate::clients::tracking::{CacheHandle, Caches, Choice};

    /// A client reads keys of a node with one shard.
    fn read(cache: &CacheHandle, keys: &[&str]) {
        for key in keys {
            cache.ask(ShardId(0), key_slot(key.as_bytes()), key.as_bytes(), true);
        }
        cache.cache().add_messages(&mut Vec::new());
    }

    fn change(keys: &CachedKeys, key: &str, author: u64) {
        keys.changed(key_slot(key.as_bytes()), key.as_bytes(), author);
    }

    /// How many messages wait for a client.
    fn told(cache: &CacheHandle) -> usize {
        match cache.cache().poll_messages(&Context::from_waker(Waker::noop())) {
            Poll::Ready(messages) => messages.iter().filter(|byte| **byte == b'>').count(),
            Poll::Pending => 0,
        }
    }

    fn is_heard(keys: &CachedKeys) -> bool {
        keys.audience.get() & Audience::CACHES != 0
    }

    #[test]
    fn each_reader_is_told_once_and_then_nobody_listens() {
        let caches = Arc::new(Caches::new(1));
        let keys = caches.of(ShardId(0));
        let [first, second] = [1, 2].map(|client| caches.join(client, Choice::All));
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
        let caches = Arc::new(Caches::new(1));
        let keys = caches.of(ShardId(0));
        let client = caches.join(7, Choice::All);
        client.set_knows_own(true);
        read(&client, &["a"]);
        change(keys, "a", 7);
        assert_eq!(told(&client), 0);
        change(keys, "a", 8);
        assert_eq!(told(&client), 1);
    }

    #[test]
    fn what_a_client_leaves_behind_is_swept_away_while_others_stay() {
        let caches = Arc::new(Caches::new(1));
        let keys = caches.of(ShardId(0));
        let [goes, stays] = [1, 2].map(|client| caches.join(client, Choice::All));
        let names: Vec<_> = (0..100).map(|n| format!("key:{n}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        read(&goes, &names);
        read(&stays, &names[..10]);
        assert_eq!(keys.counts(), (100, 110));
        drop(goes);
        while keys.sweep(10) {}
        assert_eq!((keys.counts(), told(&stays)), ((10, 10), 0));
        caches.flushed();
        assert_eq!((keys.counts(), told(&stays)), ((0, 0), 1));
        while keys.sweep(1) {}
        assert!(!is_heard(keys));
    }

    #[test]
    fn a_key_too_many_has_another_one_forgotten_with_a_message() {
        let caches = Arc::new(Caches::new(1));
        let keys = caches.of(ShardId(0));
        keys.set_keys_max(2);
        let client = caches.join(1, Choice::All);
        read(&client, &["a", "b"]);
        assert_eq!(told(&client), 0);
        client.ask(ShardId(0), key_slot(b"c"), b"c", true);
        let mut messages = Vec::new();
        client.cache().add_messages(&mut messages);
        assert_eq!(messages.iter().filter(|byte| **byte == b'>').count(), 1);
        assert_eq!(keys.counts(), (2, 2));
    }
}
