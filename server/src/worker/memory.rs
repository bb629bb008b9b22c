//! A shard's work on memory: admitting writes, expiring, evicting, freeing, compressing and defragmenting.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use carousel_commands::{Evicted, EvictionRules};
use carousel_node::clients::watch_memory::{WatchCharge, WatchPart};
use carousel_node::defrag::{Defragmenter, URGENT_PERCENT};
use carousel_node::limits;
use carousel_node::metrics::event;
use carousel_protocol::command_table::Flags;
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::LocalNotify;
use carousel_shard::memory::MemoryRules;
use carousel_shard::{Refusal, Shard};
use carousel_store as store;

use super::background::Backlog;
use super::scheduler::{Demand, Job};
use super::{ShardGuard, ShardHandle};
use carousel_commands::Now;

/// While many keys are due, a step of expiry looks at only this many.
const EXPIRY_SAMPLE_KEYS: usize = 64;
const DEFRAG_SLICE_NS_MIN: u64 = 20_000;
/// Unless memory is short, defragmentation insists only on this fraction of its effort.
const DEFRAG_FIRM_PART: u64 = 10;

/// Wakes the tasks of this file.
#[derive(Default)]
pub(super) struct MemoryWork {
    /// A tick could not free everything that has been deleted.
    garbage: Backlog,
    due_keys: Backlog,
    pub(super) must_evict: LocalNotify,
    must_compress: LocalNotify,
    must_defrag: LocalNotify,
    watched_keys: Cell<Option<WatchCharge>>,
}

/// A shard's memory, as threads see it that cannot enter the shard.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum MemoryVerdict {
    #[default]
    Sufficient,
    /// Later settings may have raised the limit.
    Full { settings_version: u64 },
}

impl ShardGuard<'_> {
    /// Checks memory for commands that may grow these slots, and evicts as before a command.
    ///
    /// # Errors
    /// The shard is out of memory and cannot evict, or the write must wait for evictions.
    pub(crate) fn make_room(&mut self, now: Now, slots: &[SlotId]) -> Result<(), Refusal> {
        let (core, log) = self.core_and_log();
        core.make_room(now, &|bytes| log.reserve(bytes))?;
        if slots.iter().any(|slot| core.memory.has_full_replica(&core.slots, *slot)) {
            return Err(Refusal::OutOfMemory);
        }
        slots.iter().try_for_each(|slot| core.admit_by_replicas(Flags::DENYOOM, *slot))
    }

    /// Updates the memory limit and the eviction rules.
    pub(super) fn refresh_memory_rules(&mut self) {
        let Self { id, handle, .. } = *self;
        let settings = handle.node.settings();
        let (scope, order) = settings.maxmemory_policy.scope_and_order();
        let samples = (settings.maxmemory_samples as usize).min(limits::EVICT_SAMPLES_MAX);
        let limit_bytes = handle.node.limit_for_keys(self.is_member()).map(|bytes| bytes as usize);
        let eviction = EvictionRules { scope, order, samples };
        let rules = MemoryRules {
            limit_bytes,
            eviction,
            tracking: settings.tracking(),
            packing: settings.packing(),
            window: settings.window.within_bounds(),
        };
        let core = &mut self.core;
        core.upkeep().set_memory(handle.now(), rules);
        core.config.options.limits.feed_bytes = handle.node.feed_bytes_of(id, core.stats().feed_bytes());
        let tail_bytes = handle.node.tail_bytes_of(id, core.stats().tail_bytes());
        core.upkeep().set_tail_bytes(tail_bytes);
        core.rules.reply_bytes_max = handle.settings().output_bytes_max;
        *self.posted().memory.lock() = match self.core.memory.is_out_of_memory() {
            true => MemoryVerdict::Full { settings_version: handle.settings().version },
            false => MemoryVerdict::Sufficient,
        };
    }
}

impl ShardHandle {
    /// Checks memory for commands that may grow these slots. Their shards evict as they do before a command.
    ///
    /// # Errors
    /// A shard is out of memory and cannot evict.
    #[inline]
    pub(crate) fn make_room(&self, now: Now, slots: impl IntoIterator<Item = SlotId>) -> Result<(), Refusal> {
        if !self.may_need_room() {
            return Ok(());
        }
        for slot in slots {
            // The request will wait for a busy shard, and check again.
            if let Some(mut shard) = self.try_enter(self.owner(slot)) {
                let made = shard.make_room(now, &[slot]);
                made.or_else(|refusal| if refusal.waits() { Ok(()) } else { Err(refusal) })?;
            }
        }
        Ok(())
    }

    /// Whether any memory limit applies. A replica may have one although this node has none.
    #[inline]
    pub(crate) fn may_need_room(&self) -> bool {
        self.settings().has_memory_limit || self.has_other_members()
    }

    /// Whether a shard was out of memory at its last tick, under the current settings. This does not enter the shard.
    pub(crate) fn was_out_of_memory(&self, shard: ShardId) -> bool {
        *self.states.posted(shard).memory.lock()
            == MemoryVerdict::Full { settings_version: self.node.settings.version() }
    }

    /// Looks at so many keys, and removes those that are due. Returns whether many were.
    fn expire_some(&self, keys: usize) -> bool {
        let now = self.now();
        let mut shard = self.enter_own();
        if !shard.may_remove(now) || !self.node.expires_actively.load(Ordering::Relaxed) {
            return false;
        }
        self.watch_time(event::EXPIRE_CYCLE, || shard.core.expire(now, keys))
    }

    pub(super) fn tick_expiry(&self) {
        // This usually finds nothing, so the shards of a lane share one budget.
        if !self.memory.due_keys.is_being_worked_off()
            && self.expire_some(limits::EXPIRE_KEYS_PER_STEP / self.lane_shards(self.id).len())
        {
            self.memory.due_keys.has_work.set();
        }
    }

    /// Frees some deleted values and tracking entries of disconnected clients. Returns whether more are left.
    fn free_some(&self) -> bool {
        let pieces = limits::FREED_PIECES_PER_STEP;
        store::sweep(pieces) | self.node.tracking.table(self.id).sweep(pieces)
    }

    /// Counts the keys that relaying clients watch on this shard, and keeps them within `maxmemory-clients`.
    pub(super) fn count_watched_keys(&self, core: &mut Shard) {
        let watches = &self.node.clients.watches;
        let bytes_max = self.settings().clients_bytes_max.unwrap_or(usize::MAX);
        let excess_bytes = watches.bytes_of(WatchPart::AtPrimary).saturating_sub(bytes_max);
        let bytes = core.upkeep().trim_watches(excess_bytes);
        self.memory.watched_keys.set(Some(watches.charge(WatchPart::AtPrimary, bytes)));
    }

    /// Frees some garbage, and wakes the tasks that have work.
    pub(super) fn tick_memory(&self) {
        if self.free_some() {
            self.memory.garbage.has_work.set();
        }
        if self.enter_own().core.tables.has_values_to_compress() {
            self.memory.must_compress.set();
        }
        if Defragmenter::is_due(&self.node, self.id) && !self.enter_own().is_loading() {
            self.memory.must_defrag.set();
        }
    }
}

/// Evicts what the shard owes, for at most one tick interval.
pub(super) async fn evict(handle: &ShardHandle) {
    super::tick::remove(handle, event::EVICTION_CYCLE, |core: &mut Shard, now| {
        core.evict(now) == Evicted::Some
    })
    .await;
}

/// Evicts between ticks, when writes to other shards or nodes need the room.
pub(super) async fn evict_loop(handle: Rc<ShardHandle>) {
    while handle.is_running.get() {
        handle.memory.must_evict.wait().await;
        evict(&handle).await;
        handle.tick_memory();
    }
}

/// Expires keys while many are due.
pub(super) async fn expire_loop(handle: Rc<ShardHandle>) {
    // A small sample can miss the due keys by chance, so a large one decides on the end.
    let step = || handle.expire_some(EXPIRY_SAMPLE_KEYS) || handle.expire_some(limits::EXPIRE_KEYS_PER_STEP);
    handle.work_off(Job::Expiry, &handle.memory.due_keys, step).await;
}

/// Compresses the values that no write has: above all those from before compression was turned on.
pub(super) async fn compress_loop(handle: Rc<ShardHandle>) {
    while handle.is_running.get() {
        handle.memory.must_compress.wait().await;
        let mut has_more = true;
        while has_more && handle.is_running.get() {
            let demand = if handle.node.defrag.is_memory_short() { Demand::HURRIED } else { Demand::STEADY };
            let slice = handle.slice(Job::Compression, demand).await;
            has_more = slice.repeat(|| handle.enter_own().core.tables.compress_some());
        }
    }
}

/// Does the shard's part of each pass, with at most the effort that the node asks for.
pub(super) async fn defrag_loop(handle: Rc<ShardHandle>) {
    let node = &handle.node;
    let mut defragmenter = Defragmenter::new(handle.id);
    while handle.is_running.get() {
        handle.memory.must_defrag.wait().await;
        while handle.is_running.get() && Defragmenter::is_due(node, handle.id) {
            let effort = node.defrag.effort_percent().clamp(1, 99);
            let firm = match node.defrag.is_memory_short() {
                true => effort,
                false => (effort / DEFRAG_FIRM_PART).max(node.settings().active_defrag_cycle_min).min(effort),
            };
            let demand = Demand {
                share_min: firm as f64 / 100.0,
                share_max: if effort >= URGENT_PERCENT { 1.0 } else { effort as f64 / 100.0 },
                slice_ns: Some((node.settings().active_defrag_cycle_us * 1000).max(DEFRAG_SLICE_NS_MIN)),
            };
            let slice = handle.slice(Job::Defragmentation, demand).await;
            defragmenter.work(node, &mut handle.enter_own().core, slice.left_ns());
            handle.release_mutex();
            if effort >= URGENT_PERCENT {
                handle.free_some();
                node.review_heap();
            }
        }
    }
}

/// Frees what a tick has left over.
pub(super) async fn free_loop(handle: Rc<ShardHandle>) {
    handle.work_off(Job::Freeing, &handle.memory.garbage, || handle.free_some()).await;
}
