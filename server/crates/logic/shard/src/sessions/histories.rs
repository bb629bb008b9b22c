//! Bounds the memory of all slots' event histories together. No key owns those, so no deletion frees them.
//!
//! A *pass* measures the histories of the slots that a shard leads, and then cuts those that have been quiet for longest.

use carousel_protocol::SlotId;

/// What the histories of a node may take, and the largest part of its memory limit.
const NODE_BYTES_MAX: u64 = 256 << 20;
const LIMIT_PART: u64 = 8;
/// A shard can always keep one full history.
const SHARD_BYTES_MIN: u64 = 320 << 10;
/// The memory that a history takes beside its events.
const OVERHEAD_BYTES: u64 = 96;
/// A longer history is halved, so that its watchers can go on. A shorter one is removed.
const HALVED_ABOVE_BYTES: u64 = 4096;
/// While memory is full, a history without an event for this long is removed.
const QUIET_US: u64 = 60_000_000;
/// The longest time between two passes.
const PASS_INTERVAL_NS: u64 = 10_000_000_000;

/// The bytes for the slots that one shard leads. A node holds about `copies` times as many slots as it leads.
pub(crate) fn budget_bytes(limit_bytes: Option<usize>, shards: u16, copies: usize) -> u64 {
    let of_node = limit_bytes.map_or(NODE_BYTES_MAX, |limit| NODE_BYTES_MAX.min(limit as u64 / LIMIT_PART));
    (of_node / u64::from(shards) / copies.max(1) as u64).max(SHARD_BYTES_MIN)
}

/// One slot's history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Measured {
    pub(crate) newest_us: u64,
    pub(crate) slot: SlotId,
    pub(crate) bytes: u64,
}

/// The state of a shard's passes.
#[derive(Default)]
pub(crate) struct Histories {
    /// Indexes of the slots that the running pass has yet to measure.
    pub(crate) unmeasured: Vec<usize>,
    pub(crate) measured: Vec<Measured>,
    /// Slots with the bytes to remove from each.
    pub(crate) cuts: Vec<(SlotId, u64)>,
    /// Memory has been full since the last pass.
    pub(crate) was_full: bool,
    next_pass_ns: u64,
    /// The bytes of all events ever added, at the start of the last pass.
    event_bytes: u64,
}

impl Histories {
    /// Returns whether a pass begins now.
    pub(crate) fn begin_if_due(&mut self, now_ns: u64, event_bytes: u64, budget_bytes: u64) -> bool {
        let is_due = self.unmeasured.is_empty()
            && self.cuts.is_empty()
            && (now_ns >= self.next_pass_ns || event_bytes >= self.event_bytes + budget_bytes / 4);
        if is_due {
            self.next_pass_ns = now_ns + PASS_INTERVAL_NS;
            self.event_bytes = event_bytes;
        }
        is_due
    }

    /// Decides what to cut, once all slots are measured.
    pub(crate) fn choose_cuts(&mut self, now_us: u64, budget_bytes: u64) {
        let mut measured = std::mem::take(&mut self.measured);
        let was_full = std::mem::take(&mut self.was_full);
        let mut total: u64 = measured.iter().map(|history| history.bytes + OVERHEAD_BYTES).sum();
        measured.sort_unstable();
        for Measured { newest_us, slot, bytes } in measured {
            let is_quiet = now_us >= newest_us + QUIET_US;
            if total <= budget_bytes && !(was_full && is_quiet) {
                break;
            }
            let cut = if is_quiet || bytes <= HALVED_ABOVE_BYTES { bytes } else { bytes / 2 };
            total -= if cut == bytes { bytes + OVERHEAD_BYTES } else { cut };
            self.cuts.push((slot, cut));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cuts of three histories that are 100 s, 10 s and 1 s old.
    fn cuts(budget_bytes: u64, was_full: bool) -> Vec<(u16, u64)> {
        let measured = [(2, 99, 20_000), (0, 0, 10_000), (1, 90, 1_000)].map(|(slot, seconds, bytes)| {
            Measured { newest_us: seconds * 1_000_000, slot: SlotId::new(slot).unwrap(), bytes }
        });
        let mut histories = Histories { measured: measured.into(), was_full, ..Histories::default() };
        histories.choose_cuts(100_000_000, budget_bytes);
        histories.cuts.iter().map(|(slot, bytes)| (slot.get(), *bytes)).collect()
    }

    #[test]
    fn the_quietest_histories_give_way_first() {
        assert_eq!(cuts(40_000, false), []);
        assert_eq!(cuts(30_000, false), [(0, 10_000)]);
        assert_eq!(cuts(15_000, false), [(0, 10_000), (1, 1_000), (2, 10_000)]);
    }

    #[test]
    fn a_full_cache_keeps_its_recent_events() {
        assert_eq!(cuts(40_000, true), [(0, 10_000)]);
    }
}
