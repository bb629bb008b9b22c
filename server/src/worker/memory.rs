//! A shard's work on memory: admitting writes, expiring, evicting, freeing and defragmenting.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use carousel_commands::{Evicted, EvictionRules};
use carousel_node::defrag::{Defragmenter, URGENT_PERCENT};
use carousel_node::limits;
use carousel_node::metrics::event;
use carousel_protocol::command_table::Flags;
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::LocalNotify;
use carousel_shard::memory::MemoryRules;
use carousel_shard::{Refusal, Shard};
use carousel_store as store;

use super::ShardHandle;
use super::background::Backlog;
use super::scheduler::{Demand, Job};
use crate::Now;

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
    must_defrag: LocalNotify,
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
            let shard = self.owner(slot);
            // The request will wait for a busy shard, and check again.
            if self.try_enter(shard) {
                let made = self.make_room_on(shard, now, &[slot]);
                self.leave(shard);
                made.or_else(|refusal| if refusal.waits() { Ok(()) } else { Err(refusal) })?;
            }
        }
        Ok(())
    }

    /// Whether any memory limit applies. A replica may have one although this node has none.
    #[inline]
    pub(crate) fn may_need_room(&self) -> bool {
        self.has_memory_limit.get() || self.has_other_members()
    }

    /// As [`Self::make_room`], for slots of one shard.
    ///
    /// # Errors
    /// As [`Self::make_room`], or the write must wait for evictions.
    pub(crate) fn make_room_on(&self, shard: ShardId, now: Now, slots: &[SlotId]) -> Result<(), Refusal> {
        let mut core = self.core_of(shard);
        core.make_room(now, &|bytes| self.reserve_log_of(shard, bytes))?;
        if slots.iter().any(|slot| core.memory.has_full_replica(&core.slots, *slot)) {
            return Err(Refusal::OutOfMemory);
        }
        slots.iter().try_for_each(|slot| core.admit_by_replicas(Flags::DENYOOM, *slot))
    }

    /// Whether a shard was out of memory at its last tick, under the current settings.
    pub(crate) fn was_out_of_memory(&self, shard: ShardId) -> bool {
        self.node.shards[shard.index()].out_of_memory.get() == 1 + self.node.settings.version()
    }

    /// Looks at so many keys, and removes those that are due. Returns whether many were.
    fn expire_some(&self, keys: usize) -> bool {
        let now = self.now();
        if !self.may_remove(now) || !self.node.expires_actively.load(Ordering::Relaxed) {
            return false;
        }
        let has_more = self.watch_time(event::EXPIRE_CYCLE, || self.core.borrow_mut().expire(now, keys));
        self.end_batch();
        has_more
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

    /// Updates a shard's memory limit and eviction rules.
    pub(super) fn refresh_memory_rules(&self, shard: ShardId) {
        let settings = self.node.settings();
        let (scope, order) = settings.maxmemory_policy.scope_and_order();
        let samples = (settings.maxmemory_samples as usize).min(limits::EVICT_SAMPLES_MAX);
        let limit_bytes = self.node.limit_for_keys(self.is_member()).map(|bytes| bytes as usize);
        let eviction = EvictionRules { scope, order, samples };
        let rules =
            MemoryRules { limit_bytes, eviction, tracking: settings.tracking(), packing: settings.packing() };
        let mut core = self.core.of(shard);
        core.upkeep().set_memory(self.now(), rules);
        core.config.options.limits.feed_bytes = self.node.feed_bytes_per_shard();
        core.upkeep().set_tail_bytes(self.node.tail_bytes_per_shard());
        self.node.shards[shard.index()].out_of_memory.set(if core.memory.is_out_of_memory() {
            1 + self.settings_version.get()
        } else {
            0
        });
        core.rules.reply_bytes_max = self.output_bytes_max();
    }

    /// Frees some garbage, and wakes the tasks that have work.
    pub(super) fn tick_memory(&self) {
        if self.free_some() {
            self.memory.garbage.has_work.set();
        }
        if Defragmenter::is_due(&self.node, self.id) && !self.is_loading() {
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

/// Does the shard's part of each pass, with at most the effort that the node asks for.
pub(super) async fn defrag_loop(handle: Rc<ShardHandle>) {
    let (node, mut defragmenter) = (&handle.node, Defragmenter::new(handle.id));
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
            defragmenter.work(node, &mut handle.core.borrow_mut(), slice.left_ns());
            handle.core.let_go();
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
