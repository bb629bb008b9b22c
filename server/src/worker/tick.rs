//! A shard's periodic work: expiry, eviction and deadlines.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use carousel_commands::{Evicted, EvictionRules, OUT_OF_MEMORY};
use carousel_node::limits;
use carousel_node::metrics::{ShardMetrics, event};
use carousel_protocol::SlotId;
use carousel_runtime::current;
use carousel_shard::memory::MemoryRules;
use carousel_shard::{Refusal, Shard};
use carousel_store as store;
use carousel_wal::Cut;

use super::publishing::Publisher;
use super::{ShardHandle, ToProxy};
use crate::Now;

impl ShardHandle {
    /// Tells the log how much disk space to leave for the checkpoints of all shards. If they cannot fit anyway, it
    /// leaves half, so that they fit once keys are deleted. If any checkpoint or log lacks space, this log drops a
    /// segment that a restart does not need.
    pub(super) fn leave_room_for_checkpoints(&self) {
        let sum = |figure: fn(&ShardMetrics) -> u64| self.node.shards.iter().map(|shard| figure(shard)).sum();
        let cut = self.log.borrow_mut().as_mut().and_then(|log| {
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

    /// Checks memory for commands that may grow these slots. This shard evicts as it does before a command. For other
    /// shards, their status at their last tick decides.
    ///
    /// # Errors
    /// A shard is out of memory and cannot evict.
    pub(crate) fn make_room(
        &self,
        now: Now,
        slots: impl IntoIterator<Item = SlotId>,
    ) -> Result<(), Cow<'static, str>> {
        // Usually every shard has memory, and then the slots are not computed. A status from older settings does not
        // count.
        let by_these = 1 + self.node.settings.version();
        let is_full = |shard: &ShardMetrics| shard.out_of_memory.get() == by_these;
        let others_have = || !self.node.shards.iter().any(|shard| is_full(shard));
        if !self.core.borrow().needs_room() && others_have() {
            return Ok(());
        }
        let slots: Vec<SlotId> = slots.into_iter().collect();
        let shards: BTreeSet<_> = slots.iter().map(|slot| self.owner(*slot)).collect();
        for shard in shards {
            if shard == self.id {
                let made = self.core.borrow_mut().make_room(now, &|bytes| self.reserve_log(bytes));
                made.map_err(Refusal::into_text)?;
                let mut own = slots.iter().filter(|slot| self.owner(**slot) == self.id);
                if own.any(|slot| self.core.borrow().has_full_replica(*slot)) {
                    return Err(OUT_OF_MEMORY.into());
                }
            } else if is_full(&self.node.shards[shard.index()]) {
                return Err(OUT_OF_MEMORY.into());
            }
        }
        Ok(())
    }

    /// Closes the link of the slowest replica if more waits for slow replicas than `maxmemory` allows. Its copies are brought into
    /// sync again when the link is back.
    pub(super) fn drop_slow_replica(&self, now: Now) {
        let Some(bytes_max) = self.node.lag_bytes_per_shard() else { return };
        let (core, links) = (self.core.borrow(), self.links_out.borrow());
        let lags =
            links.iter().map(|(peer, out)| (core.lag_bytes(now, *peer, out.queued_bytes()), *peer, out));
        let total: usize = lags.clone().map(|(bytes, ..)| bytes).sum();
        let Some((bytes, peer, out)) = lags.max_by_key(|(bytes, ..)| *bytes).filter(|_| total > bytes_max)
        else {
            return;
        };
        let node = core.peer_index.iter().find(|(_, index)| **index == peer).map(|((node, _), _)| *node);
        let replica =
            node.zip(core.cluster()).map(|(node, state)| state.address_of(node)).unwrap_or_default();
        tracing::warn!(
            replica,
            bytes,
            "a replica is too far behind for maxmemory: closing its link to resync it"
        );
        self.metrics.replicas_dropped.add(1);
        out.close();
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

    /// Updates the shard's memory limit and eviction rules.
    pub(super) fn refresh_memory_rules(&self) {
        let settings = self.node.settings();
        let (scope, order) = settings.maxmemory_policy.scope_and_order();
        let samples = (settings.maxmemory_samples as usize).min(limits::EVICT_SAMPLES_MAX);
        let limit_bytes = self.node.limit_for_keys(self.is_member()).map(|bytes| bytes as usize);
        let eviction = EvictionRules { scope, order, samples };
        let rules =
            MemoryRules { limit_bytes, eviction, tracking: settings.tracking(), packing: settings.packing() };
        let mut core = self.core.borrow_mut();
        core.set_memory(self.now(), rules);
        core.set_tail_bytes(self.node.tail_bytes_per_shard());
        self.metrics.out_of_memory.set(if core.is_out_of_memory() {
            1 + self.settings_version.get()
        } else {
            0
        });
        core.reply_bytes_max = self.output_bytes_max();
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
    let (mut tidied_ns, mut publisher) = (0, Publisher::default());
    while handle.is_running.get() {
        current::sleep(limits::TICK).await;
        handle.set_wall_clock();
        handle.retry_log();
        let now = handle.now();
        let expires = || handle.node.expires_actively.load(Ordering::Relaxed);
        let expire = |core: &mut Shard, now| expires() && core.expire(now, limits::EXPIRE_KEYS_PER_STEP);
        remove(&handle, event::EXPIRE_CYCLE, expire).await;
        // Sessions are not timed while their heartbeats are refused.
        if !handle.node.cannot_save() && !handle.node.scripts.running.is_busy() {
            remove(&handle, event::EXPIRE_CYCLE, Shard::expire_sessions).await;
        }
        handle.refresh_settings();
        handle.refresh_memory_rules();
        let evict = |core: &mut Shard, now| core.evict(now) == Evicted::Some;
        remove(&handle, event::EVICTION_CYCLE, evict).await;
        handle.close_idle_clients(now);
        handle.close_slow_readers(now);
        handle.leave_room_for_checkpoints();
        handle.compare_logs();
        handle.complete_doubtful();
        handle.core.borrow_mut().tick_replication(now);
        handle.core.borrow_mut().tick_flushes(now);
        handle.core.borrow_mut().end_idle_slot_reads(now);
        handle.core.borrow_mut().repeat_notices();
        let recoveries = handle.core.borrow_mut().tick_transactions(now);
        recoveries.into_iter().for_each(|recovery| handle.tell_proxy(ToProxy::Recovery(recovery)));
        handle.drop_slow_replica(now);
        handle.metrics.ticks.add(1);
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
