//! When to defragment, and with how much effort.

use carousel_settings::Settings;

/// The effort while the process is about to outgrow `maxmemory`. Requests get the rest of the time.
pub const URGENT_PERCENT: u64 = 90;

/// Within this fraction of the ceiling, the effort is the highest ordinary one, so that it seldom becomes urgent.
const NEAR_PART: u64 = 20;

/// What the allocator has, in bytes.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Heap {
    pub(super) allocated: u64,
    /// Pages with at least one allocation.
    pub(super) active: u64,
}

impl Heap {
    fn waste(self) -> u64 {
        self.active.saturating_sub(self.allocated)
    }
}

/// Decides on *passes*, in which every shard offers all its allocations once.
#[derive(Default)]
pub(super) struct Policy {
    /// The waste that passes could not remove: it is in pages that buffers or indexes keep.
    stuck_bytes: u64,
}

impl Policy {
    /// The percentage of their time that shards should spend on a pass; 0 if none is due. `ceiling` is the memory to stay below.
    pub(super) fn effort(&mut self, heap: Heap, ceiling: u64, settings: &Settings) -> u64 {
        self.stuck_bytes = self.stuck_bytes.min(heap.waste());
        let removable = heap.waste() - self.stuck_bytes;
        let ignored = settings.active_defrag_ignore_bytes;
        let percent = 100 * heap.waste() / heap.allocated.max(1);
        let lower = settings.active_defrag_threshold_lower;
        let upper = settings.active_defrag_threshold_upper;
        if !settings.activedefrag || removable < ignored.max(self.stuck_bytes / 4) || percent < lower {
            return 0;
        }
        if heap.active > ceiling {
            return URGENT_PERCENT;
        }
        let least = settings.active_defrag_cycle_min;
        let most = settings.active_defrag_cycle_max;
        if heap.active > ceiling - ceiling / NEAR_PART {
            return most;
        }
        (least + most.saturating_sub(least) * (percent - lower) / upper.saturating_sub(lower).max(1))
            .min(most)
    }

    /// A pass has ended, and has emptied slabs of so many bytes. Returns whether another one would help.
    pub(super) fn end_pass(&mut self, before: Heap, after: Heap, freed_bytes: u64) -> bool {
        // Writes may have added waste meanwhile, which the pass has not seen.
        let seen = before.waste().min(after.waste());
        let has_helped = freed_bytes > seen / 8;
        self.stuck_bytes = if has_helped { self.stuck_bytes.min(seen) } else { seen };
        has_helped
    }

    /// Forgets a part of the stuck waste, because what has kept its pages may be gone.
    pub(super) fn age(&mut self) {
        self.stuck_bytes /= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heap(waste_mib: u64) -> Heap {
        Heap { allocated: 1000 << 20, active: (1000 + waste_mib) << 20 }
    }

    #[test]
    fn the_effort_follows_the_waste_and_the_ceiling() {
        let mut policy = Policy::default();
        let mut settings = Settings::default();
        assert_eq!(
            [40, 50, 180, 300, 900].map(|waste| policy.effort(heap(waste), u64::MAX, &settings)),
            [0, 1, 13, 25, 25]
        );
        assert_eq!(policy.effort(heap(180), 1100 << 20, &settings), URGENT_PERCENT);
        assert_eq!(policy.effort(heap(70), 1100 << 20, &settings), 25);
        settings.activedefrag = false;
        assert_eq!(policy.effort(heap(180), 1100 << 20, &settings), 0);
    }

    #[test]
    fn waste_that_no_pass_removes_costs_no_more_passes_until_it_grows() {
        let mut policy = Policy::default();
        let settings = Settings::default();
        assert!(
            policy.end_pass(heap(400), heap(400), 200 << 20),
            "writes have added as much as it has freed"
        );
        assert_ne!(policy.effort(heap(400), 0, &settings), 0);
        assert!(!policy.end_pass(heap(400), heap(390), 10 << 20));
        assert_eq!([400, 500].map(|waste| policy.effort(heap(waste), 0, &settings)), [0, URGENT_PERCENT]);
    }
}
