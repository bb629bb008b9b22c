//! One client that tracks keys, as the shards see it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::clients::Client;
use crate::clients::push::Grouping;

/// Sends the invalidations of one client. It stays in the tracking tables for a while after tracking has ended.
pub struct Tracker {
    pub(super) client: Arc<Client>,
    grouping: Grouping,
    /// `NOLOOP`: the client's own writes invalidate nothing.
    pub(super) no_loop: AtomicBool,
    has_ended: AtomicBool,
}

impl Tracker {
    pub(super) fn new(client: Arc<Client>, grouping: Grouping) -> Self {
        Self { client, grouping, no_loop: AtomicBool::new(false), has_ended: AtomicBool::new(false) }
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    /// Whether a write by the client `author` causes no invalidation.
    pub(super) fn ignores(&self, author: u64) -> bool {
        author == self.client.id && self.no_loop.load(Ordering::Relaxed)
    }

    /// Invalidates one key, or all keys.
    pub(super) fn invalidate(&self, key: Option<&[u8]>) {
        if !self.has_ended() {
            self.client.push_invalidation(key, self.grouping);
        }
    }
}
