//! Recognizes the large values that are expanded again and again, and gives the warm list room for them.
//!
//! The warm list is a queue. If a few more keys are busy than it holds, each drops out before its next use.

/// A shorter value costs about as much to expand as its request does.
pub(super) const LARGE_BYTES: usize = 4 << 10;
/// How many keys are remembered. A key takes the place of another with the same low bits of its hash.
const PLACES: usize = 2048;
/// A key is busy from this expansion on, so a job that reads and then changes each key makes none busy.
const BUSY_EXPANSIONS: u32 = 3;
/// Each [`BusyKeys::age`] takes back this fraction of the room.
const AGED_PART: usize = 16;

#[derive(Clone, Copy, Default)]
struct Place {
    /// The upper bits of the key's hash.
    fingerprint: u32,
    expansions: u32,
}

#[derive(Default)]
pub(super) struct BusyKeys {
    /// Empty until a large value is expanded.
    places: Vec<Place>,
    /// What the warm list may hold beyond its usual bound, if there is memory for it.
    room_bytes: usize,
}

impl BusyKeys {
    pub(super) fn room_bytes(&self) -> usize {
        self.room_bytes
    }

    /// Counts an expansion of the key with this hash. Returns whether the key is busy.
    pub(super) fn note_expansion(&mut self, hash: u64) -> bool {
        self.places.resize(PLACES, Place::default());
        let place = &mut self.places[hash as usize % PLACES];
        let fingerprint = (hash >> 32) as u32;
        let earlier = if place.fingerprint == fingerprint { place.expansions } else { 0 };
        *place = Place { fingerprint, expansions: earlier.saturating_add(1) };
        place.expansions >= BUSY_EXPANSIONS
    }

    /// Makes room for a busy key, up to `bytes_max` for all.
    pub(super) fn add_room(&mut self, bytes: usize, bytes_max: usize) {
        self.room_bytes = (self.room_bytes + bytes).min(bytes_max);
    }

    /// Takes back some room. The keys that are still busy earn it again.
    pub(super) fn age(&mut self) {
        self.room_bytes -= self.room_bytes.div_ceil(AGED_PART);
    }
}
