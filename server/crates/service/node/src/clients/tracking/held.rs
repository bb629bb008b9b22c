//! Changes that a tracking table has not broadcast yet, because replicas with read leases may still lack them.
//!
//! A client that tracks single keys reads them again on a tracking connection, and so at the primary. But one that tracks prefixes
//! may read on any connection. If it were told too early, it could cache a replica's old value for good.

use carousel_protocol::SlotId;

/// Beyond so many bytes, the changes count as one of all keys.
const BYTES_MAX: usize = 4 << 20;

/// A change of one key.
pub(super) struct Change {
    pub(super) slot: SlotId,
    pub(super) key: Box<[u8]>,
    pub(super) author: u64,
}

/// Some changes on one shard, in their order.
#[derive(Default)]
pub struct HeldChanges {
    pub(super) changes: Vec<Change>,
    /// Any key may have changed.
    pub(super) covers_all: bool,
    bytes: usize,
}

impl HeldChanges {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.covers_all
    }

    /// The slots of the changes, with repeats. `None` stands for all slots.
    pub fn slots(&self) -> Option<impl Iterator<Item = SlotId>> {
        (!self.covers_all).then(|| self.changes.iter().map(|change| change.slot))
    }

    pub(super) fn add(&mut self, slot: SlotId, key: &[u8], author: u64) {
        self.bytes += size_of::<Change>() + key.len();
        if self.bytes > BYTES_MAX {
            self.add_all();
        }
        if !self.covers_all {
            self.changes.push(Change { slot, key: key.into(), author });
        }
    }

    pub(super) fn add_all(&mut self) {
        self.covers_all = true;
        self.changes = Vec::new();
    }
}
