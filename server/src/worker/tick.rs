//! A shard's periodic work: expiry, eviction, deadlines and publishing its counters.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use carousel_commands::{Evicted, EvictionRules, OUT_OF_MEMORY};
use carousel_protocol::SlotId;
use carousel_runtime::{Runtime, turns};
use carousel_shard::memory::MemoryRules;
use carousel_shard::{Refusal, Shard};
use carousel_store as store;
use carousel_wal::Cut;

use super::ShardHandle;
use super::journal::Journal;
use crate::metrics::{ShardMetrics, event};
use crate::{Now, limits};

/// A shard that has been idle for this many periods of [`limits::KEYS_COUNTED_EVERY`] counts its keys once in as many.
const IDLE_COUNT_PERIODS: u64 = 5;

impl ShardHandle {
    /// Publishes the state machine's counters.
    pub(crate) fn publish_metrics(&self) {
        self.publish_key_counts();
        self.publish_counters();
    }

    /// Publishes the key counts. This reads every slot.
    fn publish_key_counts(&self) {
        let core = self.core.borrow();
        let keys = core.key_counts();
        self.metrics.copies_not_whole.set(core.copies_not_whole() as u64);
        self.metrics.keys.set(keys.held);
        self.metrics.keys_led.set(keys.led);
        self.metrics.set_databases(core.keys_by_database());
        if self.is_member() {
            self.metrics.set_replica_lag(core.replica_lag(self.now()));
            let bytes = core.replication_bytes();
            self.metrics.backlog_bytes.set(bytes.backlog as u64);
            self.metrics.pending_bytes.set(bytes.pending as u64);
            self.metrics.incoming_bytes.set(bytes.incoming as u64);
            self.metrics.slot_state_bytes.set(bytes.slots as u64);
        }
    }

    /// Figures that change whenever the key counts or the replicas' lag may have changed.
    fn activity(&self) -> [u64; 6] {
        let core = self.core.borrow();
        [
            core.changes(),
            core.tables.used_bytes() as u64,
            core.cluster().map_or(0, |state| state.version),
            self.metrics.peer_in_bytes.get(),
            self.metrics.peer_out_bytes.get(),
            self.links_out.borrow().len() as u64,
        ]
    }

    fn publish_counters(&self) {
        let core = self.core.borrow();
        let counted = core.tables.counters();
        self.metrics.keyspace_hits.set(counted.hits);
        self.metrics.keyspace_misses.set(counted.misses);
        // This reads every slot, so only a shard that is catching up repeats it on every tick.
        if self.metrics.copies_not_whole.get() > 0 {
            self.metrics.copies_not_whole.set(core.copies_not_whole() as u64);
        }
        self.metrics.plan_keys.set(core.counters.plan_keys_sent);
        self.metrics.plan_bytes.set(core.counters.plan_bytes_sent);
        self.metrics.used_bytes.set(core.tables.used_bytes() as u64);
        let queued: usize = self.links_out.borrow().values().map(|out| out.memory_bytes()).sum();
        self.metrics.link_bytes.set((queued + core.in_flight_bytes()) as u64);
        self.metrics.full_replicas.set(core.full_replicas() as u64);
        self.metrics.expired_keys.set(counted.expired);
        self.metrics.evicted_keys.set(counted.evicted);
        self.metrics.transfer_keys.set(core.counters.keys_sent);
        self.metrics.transfer_bytes.set(core.counters.bytes_sent);
        self.metrics.freeing.set(store::waiting() as u64);
        self.metrics.passing_bytes.set(store::passing_bytes());
        let (turns, took) = turns::all();
        self.metrics.turns.set(turns);
        self.metrics.turn_ns.set(took.as_nanos() as u64);
        self.metrics.blocking_keys.set(core.blocking_keys() as u64);
        self.metrics.sessions.set(core.session_count() as u64);
        self.metrics.has_lease.set(core.has_lease(self.now()).into());
        self.metrics.longest_turn.note(turns::take_longest().as_nanos() as u64);
        self.metrics.busiest_turn.note(turns::take_busiest().as_nanos() as u64);
        self.metrics.changes.set(core.changes());
        self.metrics.log_lost.set(core.has_lost_log().into());
        let log = self.log.borrow();
        let of_log = |figure: fn(&Journal) -> u64| log.as_ref().map_or(0, figure);
        self.metrics.log_full.set(of_log(|log| log.is_full().into()));
        self.metrics.log_bytes.set(of_log(Journal::bytes_to_replay));
        self.metrics.log_records.set(of_log(Journal::records_to_replay));
        self.metrics.log_kept_bytes.set(of_log(Journal::kept_bytes));
        self.metrics.checkpoint_bytes.set(of_log(Journal::checkpoint_bytes));
        let used_bytes = core.tables.used_bytes_of_keys() as u64;
        let needed = log.as_ref().map_or(0, |log| log.checkpoint_needed(used_bytes));
        self.metrics.checkpoint_needed.set(needed);
    }
}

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
async fn remove<R: Runtime>(
    handle: &ShardHandle,
    event: &'static str,
    step: impl Fn(&mut Shard, Now) -> bool,
) {
    let mut now = handle.now();
    let began_ns = now.mono_ns;
    while handle.may_remove(now) && now.mono_ns - began_ns < limits::TICK.as_nanos() as u64 {
        let more = handle.watch_time(event, || step(&mut handle.core.borrow_mut(), now));
        handle.end_batch();
        R::yield_now().await;
        if !more {
            break;
        }
        now = handle.now();
    }
}

/// Ticks until the shard stops.
pub(super) async fn tick_loop<R: Runtime>(handle: Rc<ShardHandle>) {
    let mut keys_counted_ns = 0;
    let (mut activity, mut idle_periods) = (handle.activity(), 0_u64);
    while handle.is_running.get() {
        R::sleep(limits::TICK).await;
        handle.set_wall_clock();
        handle.retry_log();
        let now = handle.now();
        let expires = || handle.node.expires_actively.load(Ordering::Relaxed);
        let expire = |core: &mut Shard, now| expires() && core.expire(now, limits::EXPIRE_KEYS_PER_STEP);
        remove::<R>(&handle, event::EXPIRE_CYCLE, expire).await;
        // Sessions are not timed while their heartbeats are refused.
        if !handle.node.cannot_save() && !handle.node.scripts.running.is_busy() {
            remove::<R>(&handle, event::EXPIRE_CYCLE, Shard::expire_sessions).await;
        }
        handle.refresh_settings();
        handle.refresh_memory_rules();
        let evict = |core: &mut Shard, now| core.evict(now) == Evicted::Some;
        remove::<R>(&handle, event::EVICTION_CYCLE, evict).await;
        handle.close_idle_clients(now);
        handle.close_slow_readers(now);
        handle.leave_room_for_checkpoints();
        handle.compare_logs();
        handle.complete_doubtful();
        handle.core.borrow_mut().tick_replication(now);
        handle.core.borrow_mut().tick_flushes(now);
        handle.core.borrow_mut().end_idle_slot_reads(now);
        handle.drop_slow_replica(now);
        handle.metrics.ticks.add(1);
        if now.mono_ns >= keys_counted_ns + limits::KEYS_COUNTED_EVERY.as_nanos() as u64 {
            keys_counted_ns = now.mono_ns;
            if handle.is_member() {
                let mut core = handle.core.borrow_mut();
                core.tidy_memory();
                core.adopt_hash_seed();
            }
            let before = std::mem::replace(&mut activity, handle.activity());
            idle_periods = if before == activity { idle_periods + 1 } else { 0 };
            if idle_periods < IDLE_COUNT_PERIODS || idle_periods.is_multiple_of(IDLE_COUNT_PERIODS) {
                handle.publish_key_counts();
            }
        }
        handle.publish_counters();
        handle.wake_waiting();
        handle.end_batch();
    }
}

/// Frees deleted values and the tracking entries of disconnected clients, until the shard stops. It is a separate task,
/// so that a large backlog does not delay the ticks.
pub(super) async fn free_loop<R: Runtime>(handle: Rc<ShardHandle>) {
    while handle.is_running.get() {
        R::sleep(limits::TICK).await;
        handle.now();
        let tracked = handle.node.tracking.table(handle.id);
        let sweep = |pieces| store::sweep(pieces) | tracked.sweep(pieces);
        while handle.is_running.get() && sweep(limits::FREED_PIECES_PER_STEP) {
            R::yield_now().await;
            handle.now();
        }
    }
}
