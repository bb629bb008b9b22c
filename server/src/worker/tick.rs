//! A shard's periodic work: expiry, eviction and deadlines.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use carousel_commands::{Evicted, EvictionRules};
use carousel_node::limits;
use carousel_node::liveness::LONG_WRITE_BYTES;
use carousel_node::metrics::{ShardMetrics, event};
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::current;
use carousel_shard::memory::MemoryRules;
use carousel_shard::{Refusal, Shard};
use carousel_store as store;
use carousel_wal::Cut;

use super::peer::REVIEW_PAUSE;
use super::publishing::Publisher;
use super::{ShardHandle, ToProxy};
use crate::Now;

impl ShardHandle {
    /// Tells the log how much disk space to leave for the checkpoints of all shards. If they cannot fit anyway, it
    /// leaves half, so that they fit once keys are deleted. If any checkpoint or log lacks space, this log drops a
    /// segment that a restart does not need.
    pub(super) fn leave_room_for_checkpoints(&self) {
        let sum = |figure: fn(&ShardMetrics) -> u64| self.node.shards.iter().map(|shard| figure(shard)).sum();
        let cut = self.core.log().as_mut().and_then(|log| {
            let needed = sum(|shard| shard.checkpoint_needed.get());
            log.set_leave_free(match self.node.persistence.checkpoints_fit() {
                true => needed,
                false => sum(|_| limits::LEFT_FREE_BYTES).max(needed / 2),
            });
            let is_short: u64 = sum(|shard| shard.log_full.get() + shard.wants_room.get());
            if is_short > 0 { log.give_up_oldest() } else { None }
        });
        if let Some(Err(error)) = cut.map(Cut::run) {
            tracing::warn!(%error, "cannot remove a part of the log; the next start will");
        }
    }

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
                made?;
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
    /// As [`Self::make_room`].
    pub(crate) fn make_room_on(&self, shard: ShardId, now: Now, slots: &[SlotId]) -> Result<(), Refusal> {
        let mut core = self.core_of(shard);
        core.make_room(now, &|bytes| self.reserve_log_of(shard, bytes))?;
        if slots.iter().any(|slot| core.has_full_replica(*slot)) { Err(Refusal::OutOfMemory) } else { Ok(()) }
    }

    /// Whether a shard was out of memory at its last tick, under the current settings.
    pub(crate) fn was_out_of_memory(&self, shard: ShardId) -> bool {
        self.node.shards[shard.index()].out_of_memory.get() == 1 + self.node.settings.version()
    }

    /// Whether background expiry and eviction may run. They need log space, and stop while writes are paused.
    fn may_remove(&self, now: Now) -> bool {
        let log_bytes = self.core.borrow().turn_log_bytes() + limits::EXPIRE_LOG_BYTES;
        let may = self.reserve_log(log_bytes).is_ok() && self.node.pause.kind(now.unix_ms).is_none();
        self.core.borrow_mut().set_log_full(!may);
        may
    }

    /// Runs `work`, and reports a latency spike if it reaches `latency-monitor-threshold`.
    pub(super) fn watch_time<T>(&self, event: &'static str, work: impl FnOnce() -> T) -> T {
        // Do not read the clock while the latency monitor is off.
        let Some(least_ms) = self.timing().spike_ms else { return work() };
        let from_ns = self.now().mono_ns;
        let result = work();
        self.node.latency.note_long(event, from_ns, self.now(), least_ms);
        result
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
        core.set_memory(self.now(), rules);
        core.options.limits.feed_bytes = self.node.feed_bytes_per_shard();
        core.set_tail_bytes(self.node.tail_bytes_per_shard());
        self.node.shards[shard.index()].out_of_memory.set(if core.is_out_of_memory() {
            1 + self.settings_version.get()
        } else {
            0
        });
        core.rules.reply_bytes_max = self.output_bytes_max();
    }
}

/// Removes keys in steps until none is left to remove, for at most one tick interval.
async fn remove(handle: &ShardHandle, event: &'static str, step: impl Fn(&mut Shard, Now) -> bool) {
    let mut now = handle.now();
    let began_ns = now.mono_ns;
    while handle.may_remove(now) && now.mono_ns - began_ns < limits::TICK.as_nanos() as u64 {
        let more = handle.watch_time(event, || step(&mut handle.core.borrow_mut(), now));
        handle.end_batch();
        current::yield_now().await;
        if !more {
            break;
        }
        now = handle.now();
    }
}

/// Ticks until the shard stops.
pub(super) async fn tick_loop(handle: Rc<ShardHandle>) {
    let (mut tidied_ns, mut reviewed_ns, mut publisher) = (0, 0, Publisher::default());
    let (mut ticked, mut map_version) = (handle.since_now(), 0);
    while handle.is_running.get() {
        handle.next_tick().await;
        handle.tick_gathering();
        handle.tick_script_lock();
        handle.set_wall_clock();
        handle.retry_log();
        let now = handle.now();
        let expires = || handle.node.expires_actively.load(Ordering::Relaxed);
        // The first step usually finds nothing, so the shards of a lane share its budget.
        let keys = std::cell::Cell::new(limits::EXPIRE_KEYS_PER_STEP / handle.lane_shards().len());
        let expire =
            |core: &mut Shard, now| expires() && core.expire(now, keys.replace(limits::EXPIRE_KEYS_PER_STEP));
        remove(&handle, event::EXPIRE_CYCLE, expire).await;
        // Sessions are not timed while their heartbeats are refused.
        if !handle.node.cannot_save() && !handle.node.scripts.running.is_busy() {
            remove(&handle, event::EXPIRE_CYCLE, Shard::expire_sessions).await;
        }
        handle.tick_indexes();
        handle.refresh_settings();
        handle.refresh_memory_rules(handle.id);
        let evict = |core: &mut Shard, now| core.evict(now) == Evicted::Some;
        remove(&handle, event::EVICTION_CYCLE, evict).await;
        handle.close_idle_clients(now);
        handle.close_slow_readers(now);
        handle.leave_room_for_checkpoints();
        handle.compare_logs();
        handle.core.borrow_mut().tick_replication(now);
        handle.core.borrow_mut().tick_flushes(now);
        handle.core.borrow_mut().end_idle_slot_reads(now);
        handle.core.borrow_mut().tick_feed(handle.now());
        handle.core.borrow_mut().expire_offers();
        handle.core.borrow_mut().tick_receipts(handle.now());
        let excused_ns = handle.excused_ns(std::mem::replace(&mut ticked, handle.since_now()));
        handle.core.borrow_mut().postpone_recoveries(excused_ns);
        let recoveries = handle.core.borrow_mut().tick_transactions(now);
        recoveries.into_iter().for_each(|recovery| handle.tell_proxy(ToProxy::Recovery(recovery)));
        if std::mem::replace(&mut map_version, handle.node.map.version()) != map_version {
            handle.tell_proxy(ToProxy::NewMap);
        }
        handle.drop_slow_replica(handle.id, now, 0);
        handle.tick_lane();
        if handle
            .core
            .links_of(handle.id)
            .to_replicas()
            .any(|(_, link)| link.backlog().longest_sending >= LONG_WRITE_BYTES)
        {
            handle.node.liveness.note_long_send();
        }
        handle.metrics.ticks.add(1);
        if now.mono_ns >= reviewed_ns + REVIEW_PAUSE.as_nanos() as u64 {
            reviewed_ns = now.mono_ns;
            handle.review_links();
            handle.tidy_lane();
        }
        if now.mono_ns >= tidied_ns + limits::KEYS_COUNTED_EVERY.as_nanos() as u64 {
            tidied_ns = now.mono_ns;
            if handle.is_member() {
                let mut core = handle.core.borrow_mut();
                core.tidy_memory();
                core.adopt_hash_seed();
            }
            publisher.begin_period(&handle);
        }
        if handle.free_some() {
            handle.has_garbage.set();
        }
        publisher.tick(&handle);
        handle.wake_waiting();
        handle.commit_waiters.wake_all();
        // A thread that has stalled may have left input or output of this shard.
        if handle.has_other_members() {
            handle.receive(handle.id, None);
        }
        handle.end_batch();
    }
}

/// Frees what a tick has left over, until the shard stops. It is a separate task, so that a large backlog does not
/// delay the ticks.
pub(super) async fn free_loop(handle: Rc<ShardHandle>) {
    while handle.is_running.get() {
        handle.has_garbage.wait().await;
        loop {
            current::yield_now().await;
            handle.now();
            if !handle.is_running.get() || !handle.free_some() {
                break;
            }
        }
    }
}
