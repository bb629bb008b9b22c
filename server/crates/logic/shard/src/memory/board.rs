//! Where the shards of a node post their use of memory.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};

use carousel_protocol::ShardId;

use crate::budget::coldness::{Coldness, Profile};

/// What one shard, or all, take of the node's memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct MemoryUse {
    /// Bytes of keys, tables and indexes that count towards the limit.
    pub(super) bytes: usize,
    /// Bytes of arriving copies that do not count yet.
    pub(super) uncounted_bytes: usize,
    /// Bytes of copies that are catching up. They do not count either: they may shrink at any moment, but not by eviction.
    pub(super) stale_bytes: usize,
    /// The part of those that waits for room.
    pub(super) postponed_bytes: usize,
    /// Bytes that have been evicted from its copies so far.
    pub(super) evicted: i64,
}

/// A shard's figures, on cache lines of their own.
#[derive(Default)]
#[repr(align(128))]
struct Posted {
    bytes: AtomicUsize,
    uncounted_bytes: AtomicUsize,
    stale_bytes: AtomicUsize,
    postponed_bytes: AtomicUsize,
    evicted: AtomicI64,
    key_bytes: AtomicUsize,
    /// It has been woken to evict, and has not posted since.
    is_called: AtomicBool,
    /// It has last seen the node far above its limit, so writes to its copies may be waiting.
    is_pressed: AtomicBool,
    /// `None` while it finds much memory free.
    profile: Mutex<Option<Profile>>,
}

/// The figures of all shards of a node. Clones are the same board.
#[derive(Clone)]
pub struct MemoryBoard(Arc<[Posted]>);

impl Default for MemoryBoard {
    fn default() -> Self {
        Self::new(1)
    }
}

impl MemoryBoard {
    /// For so many shards, which use nothing yet.
    pub fn new(shard_count: u16) -> Self {
        Self((0..shard_count).map(|_| Posted::default()).collect())
    }

    pub(super) fn post(&self, shard: usize, now: MemoryUse, key_bytes: usize) {
        let posted = &self.0[shard];
        posted.bytes.store(now.bytes, Relaxed);
        posted.uncounted_bytes.store(now.uncounted_bytes, Relaxed);
        posted.stale_bytes.store(now.stale_bytes, Relaxed);
        posted.postponed_bytes.store(now.postponed_bytes, Relaxed);
        posted.evicted.store(now.evicted, Relaxed);
        posted.key_bytes.store(key_bytes, Relaxed);
        posted.is_called.store(false, Relaxed);
    }

    pub(super) fn total(&self) -> MemoryUse {
        self.0.iter().fold(MemoryUse::default(), |sum, posted| MemoryUse {
            bytes: sum.bytes + posted.bytes.load(Relaxed),
            uncounted_bytes: sum.uncounted_bytes + posted.uncounted_bytes.load(Relaxed),
            stale_bytes: sum.stale_bytes + posted.stale_bytes.load(Relaxed),
            postponed_bytes: sum.postponed_bytes + posted.postponed_bytes.load(Relaxed),
            evicted: sum.evicted + posted.evicted.load(Relaxed),
        })
    }

    pub(super) fn post_profile(&self, shard: usize, profile: Option<Profile>) {
        *self.0[shard].profile.lock().unwrap_or_else(PoisonError::into_inner) = profile;
    }

    /// The profiles of the other shards. The keys of one that has posted none count as `assumed`.
    pub(super) fn profiles_beside(&self, own: usize, assumed: &Coldness) -> Vec<(ShardId, Profile)> {
        let read = |(shard, posted): (ShardId, &Posted)| {
            let profile = posted.profile.lock().unwrap_or_else(PoisonError::into_inner).clone();
            (shard, profile.unwrap_or_else(|| Profile::of(assumed, posted.key_bytes.load(Relaxed))))
        };
        (0..).map(ShardId).zip(self.0.iter()).filter(|(shard, _)| shard.index() != own).map(read).collect()
    }

    pub(super) fn set_pressed(&self, shard: usize, is_pressed: bool) {
        self.0[shard].is_pressed.store(is_pressed, Relaxed);
    }

    pub(super) fn pressed_beside(&self, own: usize) -> impl Iterator<Item = ShardId> {
        (0..self.0.len() as u16)
            .map(ShardId)
            .filter(move |shard| shard.index() != own && self.0[shard.index()].is_pressed.load(Relaxed))
    }

    /// Returns whether the caller must wake the shard.
    pub(super) fn call(&self, shard: ShardId) -> bool {
        !self.0[shard.index()].is_called.swap(true, Relaxed)
    }
}
