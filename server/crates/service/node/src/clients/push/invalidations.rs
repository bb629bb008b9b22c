//! Invalidated keys that wait in a push queue.
//!
//! A key may change while the client waits for replies. If one of those replies is about the key, it may hold the old
//! value, so the invalidation is *deferred*: it follows the replies. All other invalidations precede the replies,
//! because a reply may already reflect the change.

use std::collections::BTreeSet;

use carousel_protocol::resp::{ReplyWriter, Version};
use serde::{Deserialize, Serialize};

/// Bytes of key names that may wait for a client. Beyond this, all of its keys are invalidated at once.
pub(super) const KEY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The channel on which a RESP2 client receives invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// How keys are grouped into messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(in crate::clients) enum Grouping {
    /// One message per key.
    #[default]
    PerKey,
    /// One message for all keys that wait, as in broadcast mode.
    Together,
}

/// The keys that one client must drop. Its encoding is part of the peer protocol.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Invalidations {
    keys: BTreeSet<Box<[u8]>>,
    #[serde(skip)]
    key_bytes: usize,
    /// All keys are invalid. `keys` is empty then.
    all: bool,
    grouping: Grouping,
    /// Keys of requests whose replies have not been written.
    #[serde(skip)]
    deferred: BTreeSet<Box<[u8]>>,
}

impl Invalidations {
    pub(super) fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty() && self.deferred.is_empty()
    }

    /// Invalidates one key, or all keys.
    pub(super) fn add(&mut self, key: Option<&[u8]>, grouping: Grouping) {
        self.grouping = grouping;
        if let Some(key) = key
            && !self.all
            && self.keys.insert(key.into())
        {
            self.key_bytes += key.len();
        }
        if key.is_none() || self.key_bytes > KEY_BYTES_MAX {
            self.keys.clear();
            self.key_bytes = 0;
            self.all = true;
        }
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        if other.all {
            self.add(None, other.grouping);
        }
        other.keys.iter().for_each(|key| self.add(Some(key), other.grouping));
    }

    pub(super) fn defer(&mut self, key: &[u8]) {
        self.deferred.insert(key.into());
    }

    /// Takes out all invalidations. Later ones are deferred as before.
    pub(super) fn take_all(&mut self) -> Self {
        let deferred = std::mem::take(&mut self.deferred);
        std::mem::replace(self, Self { deferred, ..Self::default() })
    }

    /// Takes out the invalidations that need not wait for a reply.
    pub(super) fn take_undeferred(&mut self) -> Self {
        if self.deferred.is_empty() {
            return self.take_all();
        }
        let all = std::mem::take(&mut self.keys);
        let (deferred, keys) = all.into_iter().partition(|key| self.deferred.contains(key));
        self.keys = deferred;
        self.key_bytes = self.keys.iter().map(|key| key.len()).sum();
        Self { keys, grouping: self.grouping, ..Self::default() }
    }

    pub(super) fn encode(&self, version: Version, out: &mut Vec<u8>) {
        let mut out = ReplyWriter::new(out, version);
        let header = |out: &mut ReplyWriter<'_>| match version {
            Version::Resp2 => {
                out.array(3);
                out.bulk(b"message");
                out.bulk(CHANNEL);
            }
            Version::Resp3 => {
                out.push(2);
                out.bulk(b"invalidate");
            }
        };
        if self.all {
            header(&mut out);
            out.null();
        }
        let per_message = if self.grouping == Grouping::Together { self.keys.len() } else { 1 };
        for (index, key) in self.keys.iter().enumerate() {
            if index % per_message == 0 {
                header(&mut out);
                out.array(per_message);
            }
            out.bulk(key);
        }
    }
}
