//! Publishes a shard's figures for the other threads: periodically, and at once for `INFO` and the cluster's status.

use std::collections::BTreeSet;

use carousel_protocol::NodeId;
use carousel_runtime::turns;
use carousel_shard::survey::Survey;
use carousel_store as store;

use super::log_writer::LogWriter;
use super::states::ShardState;
use super::{ShardGuard, ShardHandle};

/// A shard that has been idle for this many periods reads its slots no more. While a replica lags, it does once in as many.
const IDLE_PERIODS: u64 = 5;
/// A survey takes this many ticks, which is less than a period.
const SURVEY_TICKS: usize = 16;

/// The periodic publishing. It counts the keys and surveys the slots once per [`carousel_node::limits::KEYS_COUNTED_EVERY`], in
/// different ticks.
#[derive(Default)]
pub(super) struct Publisher {
    /// With the nodes that were unreachable.
    activity: ([u64; 6], BTreeSet<NodeId>),
    idle_periods: u64,
    /// The last survey has found a replica that lags.
    has_lag: bool,
    /// The version of the cluster's state at the last count of incomplete copies.
    counted_version: u64,
    next: Pass,
}

#[derive(Default)]
enum Pass {
    #[default]
    None,
    Keys,
    /// The next step of a survey.
    Survey(usize),
}

impl Publisher {
    pub(super) fn begin_period(&mut self, handle: &ShardHandle) {
        let activity = handle.enter_own().activity();
        let before = std::mem::replace(&mut self.activity, (activity, handle.node.map().unreachable.clone()));
        self.idle_periods = if before == self.activity { self.idle_periods + 1 } else { 0 };
        let is_due = self.idle_periods < IDLE_PERIODS
            || self.has_lag && self.idle_periods.is_multiple_of(IDLE_PERIODS);
        if is_due && matches!(self.next, Pass::None) {
            self.next = Pass::Keys;
        }
    }

    pub(super) fn tick(&mut self, handle: &ShardHandle) {
        self.next = match std::mem::take(&mut self.next) {
            Pass::None => Pass::None,
            Pass::Keys => {
                handle.publish_key_counts();
                // Only a new state gives this shard an incomplete copy.
                let version = handle.enter_own().core.cluster().map_or(0, |state| state.version);
                if std::mem::replace(&mut self.counted_version, version) != version {
                    handle.publish_survey();
                }
                if handle.enter_own().is_member() { Pass::Survey(0) } else { Pass::None }
            }
            Pass::Survey(step) => {
                let survey = handle.enter_own().core.upkeep().survey_step(handle.now(), step, SURVEY_TICKS);
                match survey {
                    None => Pass::Survey(step + 1),
                    Some(survey) => {
                        self.has_lag = survey.slots_lacking_copy > 0
                            || survey.lag.values().any(|lag| lag.records > 0 || lag.slots_out_of_sync > 0);
                        handle.store_survey(survey);
                        Pass::None
                    }
                }
            }
        };
        // The control thread waits for the moment at which a shard has caught up.
        if handle.metrics.copies_not_whole.get() > 0 {
            handle.publish_survey();
        }
        handle.publish_counters();
    }
}

impl ShardGuard<'_> {
    /// Figures that change whenever the key counts or the replicas' lag may have changed.
    pub(super) fn activity(&self) -> [u64; 6] {
        let ShardState { core, links, .. } = &**self;
        [
            core.stats().changes(),
            core.tables.used_bytes() as u64,
            core.cluster().map_or(0, |state| state.version),
            links.bytes,
            links.to_replicas().count() as u64,
            core.primary.ack_wait_ns(),
        ]
    }
}

impl ShardHandle {
    /// Publishes all figures. It reads only the slots that have changed since the last time.
    pub(crate) fn publish_metrics(&self) {
        self.publish_key_counts();
        self.publish_survey();
        self.publish_counters();
    }

    pub(crate) fn publish_key_counts(&self) {
        let mut shard = self.enter_own();
        let databases = shard.core.upkeep().count_keys();
        self.metrics.keys.set(shard.core.stats().keys_held());
        self.metrics.keys_led.set(databases.iter().map(|of| of.keys).sum());
        self.metrics.set_databases(databases);
    }

    fn publish_survey(&self) {
        let survey = self.enter_own().core.upkeep().survey(self.now());
        self.store_survey(survey);
    }

    fn store_survey(&self, survey: Survey) {
        self.metrics.copies_not_whole.set(survey.copies_not_whole as u64);
        self.metrics.slots_lacking_copy.set(survey.slots_lacking_copy as u64);
        self.metrics.set_replica_lag(survey.lag);
        self.metrics.backlog_bytes.set(survey.bytes.backlog as u64);
        self.metrics.pending_bytes.set(survey.bytes.pending as u64);
        self.metrics.incoming_bytes.set(survey.bytes.incoming as u64);
        self.metrics.slot_state_bytes.set(survey.bytes.slots as u64);
    }

    fn publish_counters(&self) {
        let behind = self.enter_own().core.upkeep().copies_behind();
        self.metrics.copies_behind.set(if behind > 0 { behind } else { self.unindexed_since_start() } as u64);
        let shard = self.enter_own();
        let ShardState { core, links, log, .. } = &*shard;
        let counted = core.tables.counters();
        self.metrics.keyspace_hits.set(counted.hits);
        self.metrics.keyspace_misses.set(counted.misses);
        self.metrics.plan_keys.set(core.stats().counters().plan_keys_sent);
        self.metrics.plan_bytes.set(core.stats().counters().plan_bytes_sent);
        self.metrics.used_bytes.set(core.tables.used_bytes() as u64);
        self.metrics.full_bytes.set(core.tables.full_bytes() as u64);
        self.metrics.dictionary_bytes.set(core.tables.dictionary_bytes() as u64);
        self.metrics.compressed_values.set(core.tables.compressed_values() as u64);
        let saved_bytes = core.tables.full_bytes_of_keys().saturating_sub(core.tables.used_bytes_of_keys());
        self.metrics.saved_bytes.set(saved_bytes as u64);
        self.metrics.keys_to_compress.set(core.tables.keys_to_compress() as u64);
        let queued: usize = links.to_replicas().map(|(_, link)| link.backlog().memory_bytes).sum();
        self.metrics.replica_records.set(core.stats().counters().records_sent);
        self.metrics.link_bytes.set((queued + core.primary.in_flight_bytes()) as u64);
        self.metrics.full_replicas.set(core.memory.full_replicas() as u64);
        self.metrics.expired_keys.set(counted.expired);
        self.metrics.evicted_keys.set(counted.evicted);
        self.metrics.log_catch_ups.set(core.stats().counters().log_catch_ups);
        self.metrics.rewinds.set(core.stats().counters().rewinds);
        self.metrics.transfer_keys.set(core.stats().counters().keys_sent);
        self.metrics.transfer_bytes.set(core.stats().counters().bytes_sent);
        self.metrics.freeing.set(store::waiting() as u64);
        let (turns, took) = turns::all();
        self.metrics.turns.set(turns);
        self.metrics.turn_ns.set(took.as_nanos() as u64);
        self.metrics.blocking_keys.set(core.blocked.blocking_keys() as u64);
        self.metrics.sessions.set(core.stats().session_count() as u64);
        self.metrics.held_locks.set(core.stats().lock_counts().held);
        self.metrics.lock_waiters.set(core.stats().lock_counts().waiters);
        self.metrics.has_lease.set(core.config.has_lease(self.now()).into());
        let leases = core.stats().read_leases(self.now());
        self.metrics.read_leases_held.set(leases.held);
        self.metrics.read_leases_granted.set(leases.granted);
        self.metrics.local_reads.set(leases.local_reads);
        self.metrics.remote_reads.set(leases.remote_reads);
        self.metrics.holder_waits.set(leases.waits);
        self.metrics.holder_wait_ns.set(leases.waited_ns);
        self.metrics.read_lease_revocations.set(leases.revocations);
        self.metrics.longest_turn.note(turns::take_longest().as_nanos() as u64);
        self.metrics.busiest_turn.note(turns::take_busiest().as_nanos() as u64);
        self.metrics.changes.set(core.stats().changes());
        self.metrics.log_lost.set(core.turn.has_lost_log().into());
        let of_log = |figure: fn(&LogWriter) -> u64| log.as_ref().map_or(0, figure);
        self.metrics.log_full.set(of_log(|log| log.is_full().into()));
        self.metrics.log_bytes.set(of_log(LogWriter::bytes_to_replay));
        self.metrics.log_records.set(of_log(LogWriter::records_to_replay));
        self.metrics.log_kept_bytes.set(of_log(LogWriter::kept_bytes));
        self.metrics.checkpoint_bytes.set(of_log(LogWriter::checkpoint_bytes));
        let full_bytes = core.tables.full_bytes_of_keys() as u64;
        let needed = log.as_ref().map_or(0, |log| log.checkpoint_needed(full_bytes));
        self.metrics.checkpoint_needed.set(needed);
    }
}
