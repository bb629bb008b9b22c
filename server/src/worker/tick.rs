//! A shard's periodic work: expiry, eviction and deadlines.

use std::rc::Rc;

use carousel_node::limits;
use carousel_node::liveness::LONG_WRITE_BYTES;
use carousel_node::metrics::{ShardMetrics, event};
use carousel_runtime::current;
use carousel_shard::Shard;
use carousel_wal::Cut;

use super::peer::REVIEW_PAUSE;
use super::publishing::Publisher;
use super::{ShardHandle, ToProxy};
use crate::Now;

/// A shorter log reserves no space for removals by itself, so that an idle node with many shards takes little disk.
const IDLE_LOG_BYTES: u64 = 256 << 10;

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

    /// Also tells the primaries of a full log, and the control thread of stalled replicas.
    fn tick_replication(&self, now: Now) {
        // Neither a primary's records nor a script's writes would find the disk full in time.
        let is_in_use = self.metrics.log_written.get() >= IDLE_LOG_BYTES || self.metrics.log_full.get() > 0;
        let is_full = is_in_use && self.reserve_log(limits::LOG_REMOVALS_BYTES + 1).is_err();
        let mut core = self.core.borrow_mut();
        core.upkeep().report_log_space(is_full);
        if self.metrics.log_full.get() == 0 && !core.primary.has_full_logs() {
            self.metrics.script_used_reserve.set(0);
        }
        core.upkeep().tick_replication(now);
        self.node.health.set_stalled_replicas(self.id, core.primary.stalled_nodes(&core.config));
    }

    /// Whether background expiry and eviction may run. They need log space, and stop while writes are paused.
    pub(super) fn may_remove(&self, now: Now) -> bool {
        let log_bytes = self.core.borrow().turn_log_bytes() + limits::EXPIRE_LOG_BYTES;
        let may = self.reserve_log(log_bytes).is_ok() && self.node.pause.kind(now.unix_ms).is_none();
        self.core.borrow_mut().log().set_log_full(!may);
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
}

/// Removes keys in steps until none is left to remove, for at most one tick interval.
pub(super) async fn remove(
    handle: &ShardHandle,
    event: &'static str,
    step: impl Fn(&mut Shard, Now) -> bool,
) {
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
        handle.tick_scheduler();
        handle.tick_move();
        handle.tick_expiry();
        // Sessions are not timed while their heartbeats are refused.
        if !handle.node.cannot_save() && !handle.node.scripts.running.is_busy() {
            remove(&handle, event::EXPIRE_CYCLE, Shard::expire_sessions).await;
        }
        remove(&handle, event::EXPIRE_CYCLE, Shard::shorten_histories).await;
        handle.tick_indexes();
        handle.refresh_settings();
        handle.refresh_memory_rules(handle.id);
        super::memory::evict(&handle).await;
        handle.close_idle_clients(now);
        handle.close_slow_readers(now);
        handle.leave_room_for_checkpoints();
        handle.compare_logs();
        handle.tick_replication(now);
        handle.core.borrow_mut().upkeep().tick_flushes(now);
        handle.core.borrow_mut().upkeep().end_idle_slot_reads(now);
        handle.core.borrow_mut().upkeep().tick_feed(handle.now());
        handle.core.borrow_mut().upkeep().expire_offers();
        handle.core.borrow_mut().upkeep().tick_receipts(handle.now());
        let excused_ns = handle.excused_ns(std::mem::replace(&mut ticked, handle.since_now()));
        handle.core.borrow_mut().upkeep().postpone_recoveries(excused_ns);
        let recoveries = handle.core.borrow_mut().upkeep().tick_transactions(now);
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
            handle.core.borrow_mut().upkeep().age_index_waits();
            handle.core.borrow_mut().tables.drop_empty_tables();
            if handle.is_member() {
                let mut core = handle.core.borrow_mut();
                core.upkeep().tidy_memory();
                core.upkeep().adopt_hash_seed();
            }
            publisher.begin_period(&handle);
        }
        handle.tick_memory();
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
