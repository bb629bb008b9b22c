//! One client that tracks keys, as the shards see it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_runtime::random::random_bytes;
use parking_lot::Mutex;

use crate::clients::Client;
use crate::clients::push::Grouping;
use crate::limits;

/// Set in every [`Tracker::alias`], and in no client id.
pub(super) const ALIAS_BIT: u64 = 1 << 63;

/// Sends the invalidations of one client. It stays in the tracking tables for a while after tracking has ended.
pub struct Tracker {
    pub(super) client: Arc<Client>,
    /// Names the client as the author of relayed writes. It is random, because two nodes may have given out the same id.
    pub(super) alias: u64,
    /// `REDIRECT`: the client that receives the invalidations instead.
    pub(super) redirect: Mutex<Option<Arc<Client>>>,
    grouping: Grouping,
    /// `NOLOOP`: the client's own writes invalidate nothing.
    pub(super) no_loop: AtomicBool,
    has_ended: AtomicBool,
    /// It has been told of a broken redirection, and has read no key since.
    pub(super) is_warned: AtomicBool,
}

impl Tracker {
    pub(super) fn new(client: Arc<Client>, grouping: Grouping) -> Self {
        Self {
            client,
            alias: u64::from_le_bytes(random_bytes()) | ALIAS_BIT,
            redirect: Mutex::default(),
            grouping,
            no_loop: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            is_warned: AtomicBool::new(false),
        }
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        *self.redirect.lock() = None;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    /// Whether a write by the client `author` causes no invalidation.
    pub(super) fn ignores(&self, author: u64) -> bool {
        (author == self.client.id || author == self.alias) && self.no_loop.load(Ordering::Relaxed)
    }

    /// Invalidates one key, or all keys.
    pub(super) fn invalidate(&self, key: Option<&[u8]>) {
        if self.has_ended() {
            return;
        }
        match &*self.redirect.lock() {
            // A subscriber is not to get invalidations that nobody has redirected to it.
            None if self.client.version() == Version::Resp2 => {}
            None => self.client.push_invalidation(key, self.grouping),
            Some(target) if target.is_killed() || target.pushes.is_closed() => self.report_broken(target),
            Some(target) => target.push_invalidation(key, self.grouping),
        }
    }

    /// Reports a receiver that has disconnected. It may not have read its last invalidations, and no further one need follow.
    pub(in crate::clients) fn check_redirect(&self) {
        if let Some(target) = &*self.redirect.lock()
            && target.pushes.is_closed()
            && !self.has_ended()
        {
            self.report_broken(target);
        }
    }

    /// An invalidation is lost because its receiver has disconnected.
    #[cold]
    fn report_broken(&self, target: &Client) {
        self.client.set_redirect_broken();
        if self.client.version() == Version::Resp3 && !self.is_warned.swap(true, Ordering::Relaxed) {
            let mut message = Vec::new();
            let mut out = ReplyWriter::new(&mut message, Version::Resp2);
            out.array(2);
            out.bulk(b"tracking-redir-broken");
            out.integer(target.id as i64);
            // An overflow is logged, and disconnects the client.
            let _ = self.client.push(&message, limits::MONITOR_BYTES_MAX);
        }
    }
}
