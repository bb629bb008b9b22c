//! The memory of watches on one node, which counts towards `maxmemory-clients`.
//!
//! A watch takes memory at its client's node and at its primary. The first part also counts for the client, who can be disconnected. The
//! second belongs to no client of this node, so watches are refused before they have taken all that the clients may.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The reply to a watch for which there is no room.
pub const NO_ROOM_FOR_WATCH: &str =
    "LIMIT The watches on this node or on the key's primary have reached three quarters of maxmemory-clients";

/// What a watch takes memory for.
#[derive(Clone, Copy)]
pub enum WatchPart {
    /// Its task and its reply, at its client's node.
    AtClient,
    /// Its place at the primary.
    AtPrimary,
}

/// The sums of one node.
#[derive(Default)]
pub struct WatchMemory {
    by_part: [Arc<AtomicUsize>; 2],
}

/// Memory that counts until this is dropped.
pub struct WatchCharge {
    sum: Arc<AtomicUsize>,
    bytes: usize,
}

impl WatchMemory {
    /// The memory of one part of all watches.
    pub fn bytes_of(&self, part: WatchPart) -> usize {
        self.by_part[part as usize].load(Ordering::Relaxed)
    }

    /// By how much the watches would exceed their share of this limit with so many more bytes.
    pub fn excess_bytes(&self, more_bytes: usize, clients_bytes_max: Option<usize>) -> usize {
        let bytes = self.bytes_of(WatchPart::AtClient) + self.bytes_of(WatchPart::AtPrimary) + more_bytes;
        clients_bytes_max.map_or(0, |bytes_max| bytes.saturating_sub(bytes_max / 4 * 3))
    }

    /// Counts so many bytes.
    pub fn charge(&self, part: WatchPart, bytes: usize) -> WatchCharge {
        let mut charge = WatchCharge { sum: self.by_part[part as usize].clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }
}

impl WatchCharge {
    /// Counts these bytes in the place of the earlier ones.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.sum.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Drop for WatchCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}
