//! The keys that stay plain for now, because they were changed in part or are read often.
//!
//! The list is a queue with a bound on its keys' bytes. A key keeps its place when it changes again, so a busy key drops out once
//! per turn of the queue, and comes back with its next change.

use std::collections::{BTreeMap, VecDeque};

use crate::keyspace::tables::KeyAt;

/// The list's own memory for a key.
const PLACE_BYTES: usize = 64;

/// A key that has left the list.
pub(super) struct Dropped {
    pub(super) at: KeyAt,
    /// What it has counted for.
    pub(super) bytes: usize,
}

/// A queue of keys and their sizes. It is not told of deletions: a deleted key counts until it drops out.
#[derive(Default)]
pub(super) struct WarmList {
    queue: VecDeque<KeyAt>,
    sizes: BTreeMap<KeyAt, usize>,
    bytes: usize,
}

impl WarmList {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn contains(&self, at: KeyAt) -> bool {
        self.sizes.contains_key(&at)
    }

    /// Adds a key that takes so much memory, or updates its size. Returns by how much the list has grown.
    pub(super) fn keep(&mut self, at: KeyAt, memory_bytes: usize) -> usize {
        let bytes = memory_bytes + PLACE_BYTES;
        let before = self.sizes.insert(at, bytes).unwrap_or_else(|| {
            self.queue.push_back(at);
            0
        });
        self.bytes = self.bytes - before + bytes;
        bytes.saturating_sub(before)
    }

    /// Takes the oldest key out, unless it is `spared`. That one goes to the back.
    pub(super) fn drop_oldest(&mut self, spared: Option<KeyAt>) -> Option<Dropped> {
        if self.queue.front().copied() == spared {
            if self.queue.len() < 2 {
                return None;
            }
            self.queue.rotate_left(1);
        }
        let at = self.queue.pop_front()?;
        let bytes = self.sizes.remove(&at).expect("every key in the queue has a size");
        self.bytes -= bytes;
        Some(Dropped { at, bytes })
    }

    /// Frees the part of the queue that a longer list has left.
    pub(super) fn shrink(&mut self) {
        self.queue.shrink_to(2 * self.queue.len());
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::{Database, SlotId};

    use super::*;

    fn key(hash: u64) -> KeyAt {
        KeyAt { slot: SlotId::new(1).unwrap(), database: Database::MAIN, hash }
    }

    #[test]
    fn a_key_counts_once_with_its_latest_size() {
        let mut list = WarmList::default();
        assert_eq!(list.keep(key(1), 100), 100 + PLACE_BYTES);
        assert_eq!(list.keep(key(1), 300), 200);
        assert_eq!(list.keep(key(1), 250), 0);
        assert_eq!(list.bytes(), 250 + PLACE_BYTES);
        assert_eq!(list.drop_oldest(None).unwrap().bytes, 250 + PLACE_BYTES);
        assert!(list.drop_oldest(None).is_none() && list.bytes() == 0);
    }

    #[test]
    fn the_oldest_key_drops_out_unless_it_is_spared() {
        let mut list = WarmList::default();
        for hash in [1, 2, 3, 1] {
            list.keep(key(hash), 100);
        }
        let dropped = std::iter::from_fn(|| list.drop_oldest(Some(key(2))));
        assert_eq!(dropped.map(|dropped| dropped.at.hash).collect::<Vec<_>>(), [1, 3]);
        assert!(list.contains(key(2)));
    }
}
