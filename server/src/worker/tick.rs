//! A shard's periodic work: expiry, eviction and deadlines.

use std::rc::Rc;

use carousel_node::clock::WallClock;
use carousel_node::limits;
use carousel_node::liveness::LONG_WRITE_BYTES;
use carousel_node::metrics::{ShardMetrics, event};
use carousel_runtime::current;
use carousel_shard::Shard;
use carousel_wal::Cut;

use super::log_writer::LogWriter;
use super::peer::REVIEW_PAUSE;
use super::publishing::Publisher;
use super::{ShardGuard, ShardHandle, ToRouter};
use carousel_commands::Now;

/// A shorter log reserves no space for removals by itself, so that an idle node with many shards takes little disk.
const IDLE_LOG_BYTES: u64 = 256 << 10;

impl ShardGuard<'_> {
    /// Tells the log how much disk space to leave for the checkpoints of all shards. If they cannot fit anyway, it
    /// leaves half, so that they fit once keys are deleted. If any checkpoint or log lacks space, this log drops a
    /// segment that a restart does not need.
    fn leave_room_for_checkpoints(&mut self) {
        let node = &self.handle.node;
        let sum = |figure: fn(&ShardMetrics) -> u64| node.shards.iter().map(|shard| figure(shard)).sum();
        let cut = self.log.as_mut().and_then(|log| {
            let needed = sum(|shard| shard.checkpoint_needed.get());
            log.set_leave_free(match node.persistence.checkpoints_fit() {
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
    fn tick_replication(&mut self, now: Now) {
        let node = &self.handle.node;
        let metrics = &node.shards[self.id.index()];
        // Neither a primary's records nor a script's writes would find the disk full in time.
        let is_in_use = metrics.log_written.get() >= IDLE_LOG_BYTES || metrics.log_full.get() > 0;
        let is_full = is_in_use && self.log_space().reserve(limits::LOG_REMOVALS_BYTES + 1).is_err();
        self.core.upkeep().report_log_space(is_full);
        if metrics.log_full.get() == 0 && !self.core.primary.has_full_logs() {
            metrics.script_used_reserve.set(0);
        }
        self.core.upkeep().tick_replication(now);
        node.health.set_stalled_replicas(self.id, self.core.primary.stalled_nodes(&self.core.config));
    }

    /// Checks the deadlines of the log, the links and the state machine. `excused_ns` of the last tick do not count for transactions.
    fn tick_deadlines(&mut self, now: Now, excused_ns: u64) {
        let handle = self.handle;
        self.leave_room_for_checkpoints();
        self.compare_logs();
        self.tick_replication(now);
        self.core.upkeep().tick_flushes(now);
        self.core.upkeep().end_idle_slot_reads(now);
        self.core.upkeep().tick_mode_change(now);
        self.core.upkeep().tick_feed(handle.now());
        self.core.upkeep().expire_offers();
        self.core.upkeep().tick_receipts(handle.now());
        self.core.upkeep().postpone_recoveries(excused_ns);
        for recovery in self.core.upkeep().tick_transactions(now) {
            handle.tell_router(ToRouter::Recovery(recovery));
        }
        handle.count_watched_keys(&mut self.core);
        self.drop_slow_replica(now, 0);
        if self.links.to_replicas().any(|(_, link)| link.backlog().longest_sending >= LONG_WRITE_BYTES) {
            handle.node.liveness.note_long_send();
        }
    }

    /// The periodic work that visits every slot.
    fn tidy(&mut self, elapsed_ms: u64) {
        self.core.upkeep().age_index_waits();
        self.core.tables.drop_empty_tables();
        self.core.tables.tidy_compression();
        if self.is_member() {
            self.core.upkeep().tidy_memory();
            self.core.upkeep().watch_prefixes(elapsed_ms);
            self.core.upkeep().adopt_hash_seed();
        }
    }

    /// Whether background expiry and eviction may run. They need log space, and stop while writes are paused.
    pub(super) fn may_remove(&mut self, now: Now) -> bool {
        let log_bytes = self.core.turn_log_bytes() + limits::EXPIRE_LOG_BYTES;
        let may = self.log_space().reserve(log_bytes).is_ok() && !self.handle.is_paused(now);
        self.core.log().set_log_full(!may);
        may
    }
}

impl ShardHandle {
    /// Runs `work`, and reports a latency spike if it reaches `latency-monitor-threshold`.
    pub(super) fn watch_time<T>(&self, event: &'static str, work: impl FnOnce() -> T) -> T {
        // Do not read the clock while the latency monitor is off.
        let Some(least_ms) = self.settings().timing.spike_ms else { return work() };
        let from_ns = self.now().mono_ns;
        let result = work();
        self.node.latency.note_long(event, from_ns, self.now(), least_ms);
        result
    }
}

/// Removes keys in steps until none is left to remove, for at most one tick interval.
pub(crate) async fn remove(
    handle: &ShardHandle,
    event: &'static str,
    step: impl Fn(&mut Shard, Now) -> bool,
) {
    let mut now = handle.now();
    let began_ns = now.mono_ns;
    loop {
        let (more, has_removed) = {
            let mut shard = handle.enter_own();
            if !shard.may_remove(now) || now.mono_ns - began_ns >= limits::TICK.as_nanos() as u64 {
                break;
            }
            let more = handle.watch_time(event, || step(&mut shard.core, now));
            (more, shard.core.has_output())
        };
        // Each further iteration of the event loop costs an idle shard a system call.
        if more || has_removed {
            current::yield_now().await;
        }
        if !more {
            break;
        }
        now = handle.now();
    }
}

/// Ticks until the shard stops.
pub(super) async fn tick_loop(handle: Rc<ShardHandle>) {
    let mut tidied_ns = 0;
    let mut reviewed_ns = 0;
    let mut publisher = Publisher::default();
    let mut ticked = handle.since_now();
    let mut map_version = 0;
    while handle.is_running.get() {
        handle.next_tick().await;
        handle.tick_gathering();
        handle.tick_script_lock();
        handle.wall_clock.set(WallClock::read());
        handle.enter_own().retry_log();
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
        handle.enter_own().refresh_memory_rules();
        super::memory::evict(&handle).await;
        handle.close_idle_clients(now);
        handle.close_slow_readers(now);
        let excused_ns = handle.excused_ns(std::mem::replace(&mut ticked, handle.since_now()));
        handle.enter_own().tick_deadlines(now, excused_ns);
        if std::mem::replace(&mut map_version, handle.node.map.version()) != map_version {
            handle.tell_router(ToRouter::NewMap);
        }
        handle.tick_lane();
        handle.metrics.ticks.add(1);
        if now.mono_ns >= reviewed_ns + REVIEW_PAUSE.as_nanos() as u64 {
            reviewed_ns = now.mono_ns;
            handle.enter_own().review_links();
            handle.tidy_lane();
        }
        if now.mono_ns >= tidied_ns + limits::KEYS_COUNTED_EVERY.as_nanos() as u64 {
            let elapsed_ns = if tidied_ns == 0 { 0 } else { now.mono_ns - tidied_ns };
            tidied_ns = now.mono_ns;
            handle.enter_own().tidy(elapsed_ns / 1_000_000);
            publisher.begin_period(&handle);
        }
        handle.tick_memory();
        publisher.tick(&handle);
        handle.wake_waiting();
        handle.commit_waiters.wake_all();
        // A thread that has stalled may have left input or output of this shard.
        if handle.has_other_members() {
            handle.enter_own().receive(None);
        } else if handle.enter_own().log.as_ref().is_some_and(LogWriter::has_waiting) {
            handle.schedule_end(handle.id);
        }
    }
}
