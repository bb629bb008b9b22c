//! Keeps the resident memory near the allocated memory. See decision 63.
//!
//! Any thread may [review](NodeView::review_heap) the allocator's figures. That begins and ends *passes*, and sets their effort. Each shard
//! does its part of a pass with a [`Defragmenter`].

mod policy;
mod slabs;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use carousel_protocol::ShardId;
use carousel_runtime::clock;
use carousel_shard::Shard;
use carousel_store::{Defrag, DefragCursor};
use parking_lot::Mutex;

pub use self::policy::URGENT_PERCENT;
use self::policy::{Heap, Policy};
use self::slabs::Slabs;
use crate::NodeView;
use crate::metrics::process;

/// The process is to stay within this fraction above `maxmemory`, beyond what it takes when it is empty.
const CEILING_PART: u64 = 8;
/// Free pages are returned early only if they make up this fraction of `maxmemory`.
const PURGED_PART: u64 = 64;
const PURGED_BYTES_MIN: u64 = 4 << 20;
/// Reviews are at least this far apart. One takes a few hundred microseconds.
const REVIEW_NS: u64 = 10_000_000;
/// See [`Policy::age`].
const AGE_NS: u64 = 60_000_000_000;
/// The most allocations between two looks at the clock.
const STEP_ALLOCATIONS_MAX: u64 = 128;

/// The state that all threads share.
#[derive(Default)]
pub struct Defragmentation {
    review: Mutex<Review>,
    /// The number of the latest pass.
    pass: AtomicU64,
    effort_percent: AtomicU64,
    freed_bytes: AtomicU64,
    is_requested: AtomicBool,
    is_memory_short: AtomicBool,
    allocated_bytes: AtomicU64,
}

#[derive(Default)]
struct Review {
    policy: Policy,
    at_ns: u64,
    aged_ns: u64,
    /// The heap at the start of the running pass.
    before: Option<Heap>,
    /// The time of the passes that have followed each other up to now, and of all.
    current_ns: u64,
    total_ns: u64,
}

impl Defragmentation {
    /// The percentage of its time that a shard spends on the running pass; 0 without one.
    pub fn effort_percent(&self) -> u64 {
        self.effort_percent.load(Relaxed)
    }

    /// Whether the heap takes over three quarters of `maxmemory`. Work that frees memory is urgent then.
    pub fn is_memory_short(&self) -> bool {
        self.is_memory_short.load(Relaxed)
    }

    /// The size of the heap at the last review.
    pub fn allocated_bytes(&self) -> u64 {
        self.allocated_bytes.load(Relaxed)
    }

    /// For how many milliseconds it has been running now, and in total.
    pub fn times_ms(&self) -> [u64; 2] {
        let review = self.review.lock();
        [review.current_ns, review.total_ns].map(|ns| ns / 1_000_000)
    }

    /// Asks for passes until they help no more, whatever the thresholds say.
    pub fn request(&self) {
        self.is_requested.store(true, Relaxed);
    }
}

impl NodeView {
    /// Reads the allocator's figures and acts on them, unless that has just been done.
    pub fn review_heap(&self) {
        if self.defrag.review.try_lock().is_some_and(|review| clock::now_ns() >= review.at_ns + REVIEW_NS) {
            process::allocated_bytes();
            self.review_last_reading();
        }
    }

    /// As [`Self::review_heap`], with the figures of the last [`process::allocated_bytes`].
    pub(crate) fn review_last_reading(&self) {
        let shared = &self.defrag;
        let settings = self.settings();
        let Some(mut review) = shared.review.try_lock() else { return };
        let [allocated, active, free] = process::heap_bytes();
        let now_ns = clock::now_ns();
        let heap = Heap { allocated, active };
        let elapsed_ns = now_ns - std::mem::replace(&mut review.at_ns, now_ns);
        let ceiling = match settings.maxmemory {
            0 => u64::MAX,
            bytes => {
                bytes.saturating_add(bytes / CEILING_PART + crate::budget::base_bytes(self.shards.len()))
            }
        };
        shared.allocated_bytes.store(allocated, Relaxed);
        shared.is_memory_short.store(settings.maxmemory > 0 && active > settings.maxmemory / 4 * 3, Relaxed);
        if now_ns >= review.aged_ns + AGE_NS {
            review.aged_ns = now_ns;
            review.policy.age();
        }
        if let Some(before) = review.before {
            review.current_ns += elapsed_ns;
            review.total_ns += elapsed_ns;
            if self.shards.iter().all(|shard| shard.defrag_pass.get() >= shared.pass.load(Relaxed)) {
                let helps = review.policy.end_pass(before, heap, shared.freed_bytes.swap(0, Relaxed));
                shared.is_requested.fetch_and(helps, Relaxed);
                review.before = None;
            }
        }
        let least = match settings.activedefrag {
            true if shared.is_requested.load(Relaxed) => settings.active_defrag_cycle_max,
            // Most slabs become empty near the end of a pass, so it keeps its pace.
            true if review.before.is_some() => shared.effort_percent().min(settings.active_defrag_cycle_max),
            _ => 0,
        };
        let effort = review.policy.effort(heap, ceiling, &settings).max(least);
        if effort == 0 {
            review.before = None;
            review.current_ns = 0;
        } else if review.before.is_none() {
            review.before = Some(heap);
            shared.pass.fetch_add(1, Relaxed);
        }
        shared.effort_percent.store(effort, Relaxed);
        if active + free > ceiling && free > (settings.maxmemory / PURGED_PART).max(PURGED_BYTES_MIN) {
            process::purge();
        }
    }
}

/// One shard's part in the passes.
pub struct Defragmenter {
    slabs: Option<Slabs>,
    cursor: DefragCursor,
    shard: usize,
}

impl Defragmenter {
    pub fn new(shard: ShardId) -> Self {
        Self { slabs: Slabs::new(), cursor: DefragCursor::default(), shard: shard.index() }
    }

    /// Whether a pass is running, and this shard has not finished it.
    pub fn is_due(node: &NodeView, shard: ShardId) -> bool {
        node.defrag.effort_percent() > 0
            && node.shards[shard.index()].defrag_pass.get() < node.defrag.pass.load(Relaxed)
    }

    /// Works until the shard has finished the pass, or for about `duration_ns`.
    pub fn work(&mut self, node: &NodeView, core: &mut Shard, duration_ns: u64) {
        let metrics = &node.shards[self.shard];
        let until_ns = clock::now_ns().saturating_add(duration_ns);
        let budget = node.settings().active_defrag_max_scan_fields.min(STEP_ALLOCATIONS_MAX) as usize;
        while let Some(slabs) = &mut self.slabs {
            let mut step = Defrag::new(slabs, &mut self.cursor, budget);
            let flow = core.upkeep().defrag(&mut step);
            let counts = step.counts;
            metrics.defrag_hits.add(counts.hits);
            metrics.defrag_misses.add(counts.misses);
            metrics.defrag_key_hits.add(counts.key_hits);
            metrics.defrag_key_misses.add(counts.key_misses);
            node.defrag.freed_bytes.fetch_add(std::mem::take(&mut slabs.freed_bytes), Relaxed);
            if flow.is_continue() {
                break;
            }
            if clock::now_ns() >= until_ns {
                return;
            }
        }
        // Freed allocations in the thread's cache keep their slabs.
        process::flush_thread_cache();
        metrics.defrag_pass.set(node.defrag.pass.load(Relaxed));
    }

    /// Passes no longer wait for this shard: it is loaded, and has no thread until the others are.
    pub fn retire(self, node: &NodeView) {
        node.shards[self.shard].defrag_pass.set(u32::MAX.into());
    }

    /// Passes wait for all shards again.
    pub fn recall_all(node: &NodeView) {
        node.shards.iter().for_each(|shard| shard.defrag_pass.set(0));
    }
}
