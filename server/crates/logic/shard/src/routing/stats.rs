//! What the driver may ask about a shard, for `INFO`, metrics and its own decisions.

use std::collections::BTreeMap;

use carousel_commands::{DatabaseKeys, Now};
use carousel_protocol::{NodeId, SlotId};

use crate::databases::{DatabaseUsage, database_usage};
use crate::distributed::TxnId;
use crate::distributed::recovery::open_transactions;
use crate::replication::buffers::shrink_slot_queues;
use crate::replication::digest::{DigestJob, step_digests};
use crate::replication::progress::{Holders, WriteMark, replicas_holding};
use crate::replication::set_aside::is_from_before;
use crate::slot::Serve;
use crate::survey::Survey;
use crate::view::{Stats, Upkeep};
use crate::{CommitWait, Counters, KeyCounts, Shard};

impl Upkeep<'_> {
    /// Goes on watching the prefixes of the homes that are led here; to be called about once a second.
    pub fn watch_prefixes(&mut self, elapsed_ms: u64) {
        let Shard { config, slots, tables, .. } = &mut *self.0;
        let is_led = |home| tables.local_slots().has(home) && slots.is_primary_of(home);
        let Some(homes) = config.cluster().map(|state| &state.databases.homes) else { return };
        let led = homes.iter().filter(|(_, home)| is_led(**home)).map(|(number, _)| *number).collect();
        tables.prefixes.tick(|number| homes.contains_key(&number), &led, elapsed_ms);
    }

    /// As [`Stats::keys_by_database`], from running counts. It reads all slots only after one has changed its primary.
    pub fn count_keys(&mut self) -> Vec<DatabaseKeys> {
        let Shard { slots, tables, .. } = &mut *self.0;
        if slots.take_new_primaries() {
            tables.count_slots(&|slot| slots.serve(slot) != Serve::Elsewhere);
        }
        self.0.as_clients_see(self.0.tables.counted_keys_by_database())
    }

    /// The present figures of replication. It reads the slots that have changed since the last survey.
    pub fn survey(&mut self, now: Now) -> Survey {
        let shard = &mut *self.0;
        let indices = 0..shard.slots.len();
        shard.surveyor.refresh(&mut shard.slots, indices);
        shard.sum_survey(now)
    }

    /// Does step `step` of `steps` of a survey that also shrinks the slots' queues. The last step returns the figures.
    pub fn survey_step(&mut self, now: Now, step: usize, steps: usize) -> Option<Survey> {
        let shard = &mut *self.0;
        let slots = shard.slots.len();
        let indices = slots * step / steps..slots * (step + 1) / steps;
        shrink_slot_queues(&mut shard.slots, indices.clone());
        shard.surveyor.refresh(&mut shard.slots, indices);
        (step + 1 == steps).then(|| shard.sum_survey(now))
    }
}

impl Shard {
    fn sum_survey(&self, now: Now) -> Survey {
        let mut survey = self.surveyor.sum(&self.config, &self.primary, now);
        self.primary.add_shared_bytes(&self.replica, &mut survey.bytes);
        survey.bytes.backlog += self.feed.bytes();
        if self.config.begun == Some(false) && !self.config.active() {
            // Only the map can tell which copies count.
            survey.copies_not_whole = self.slots.len();
        }
        survey
    }

    /// Takes the strays of a change of mode out of the counts of the primary slots, and adds the mean TTLs.
    fn as_clients_see(&self, mut counted: Vec<DatabaseKeys>) -> Vec<DatabaseKeys> {
        let tables = &self.tables;
        for of in counted.iter_mut().filter(|of| tables.modes.division_of(of.database).is_some()) {
            let slots = tables.slots().filter(|slot| !matches!(self.serve(*slot), Serve::Elsewhere));
            let strays =
                slots.map(|slot| tables.table(slot, of.database).len() - tables.own_len(slot, of.database));
            of.keys = of.keys.saturating_sub(strays.sum::<usize>() as u64);
            of.volatile = of.volatile.min(of.keys);
        }
        for of in counted.iter_mut().filter(|of| of.volatile > 0) {
            of.mean_ttl_ms = self.expire_cycle.mean_ttl_ms(of.database);
        }
        counted
    }
}

impl Stats<'_> {
    /// Marks the present end of the slots led here, or only of those that were `written`. A written slot that has got
    /// another primary since is marked where it ended here.
    pub fn mark_writes(&self, written: Option<&dyn Fn(SlotId) -> bool>) -> Vec<WriteMark> {
        self.0.primary.mark_writes(&self.0.slots, written)
    }

    /// The replicas that hold every marked record, or with `synced` have it on disk.
    pub fn replicas_holding(&self, marks: &[WriteMark], synced: bool) -> Option<Holders> {
        replicas_holding(&self.0.config, &self.0.slots, marks, synced)
    }

    /// The number and the bytes of the primary slots that can do without their copy on `node`: all other copies are current, and they are
    /// at least two and a write quorum.
    pub fn slots_safe_without(&self, node: NodeId, now: Now) -> (usize, usize) {
        self.0.primary.slots_safe_without(&self.0.config, &self.0.slots, &self.0.tables, node, now)
    }

    /// What it uses of [`crate::limits::ShardLimits::tail_bytes`], as a primary or as a replica.
    pub fn tail_bytes(&self) -> usize {
        self.0.primary.tail_bytes().max(self.0.replica.recent_as_tail_bytes())
    }

    /// What it uses of [`crate::limits::ShardLimits::feed_bytes`].
    pub fn feed_bytes(&self) -> usize {
        self.0.feed.bytes()
    }

    /// Does a bounded part of the job. Returns whether it is finished.
    pub fn step_digests(&self, job: &mut DigestJob) -> bool {
        step_digests(&self.0.config, &self.0.slots, &self.0.tables, job)
    }

    /// How many keys there are.
    pub fn key_counts(&self) -> KeyCounts {
        KeyCounts { led: self.keys_by_database().iter().map(|of| of.keys).sum(), held: self.keys_held() }
    }

    /// The number of keys in all copies on this shard.
    pub fn keys_held(&self) -> u64 {
        self.0.tables.keys_total() as u64 + self.0.tables.lent_keys()
    }

    /// The keys that clients see, by database.
    pub fn keys_by_database(&self) -> Vec<DatabaseKeys> {
        let is_led = |slot| self.0.serve(slot) != Serve::Elsewhere;
        self.0.as_clients_see(self.0.tables.keys_by_database(&is_led))
    }

    /// The databases that are used here, if this shard has that version of the state or a later one.
    pub fn database_usage(&self, version: u64) -> Option<BTreeMap<u16, DatabaseUsage>> {
        database_usage(&self.0.config, &self.0.slots, &self.0.tables, version)
    }

    /// The sums since the start, for progress and INFO.
    pub fn counters(&self) -> Counters {
        self.0.transfers.counters(&self.0.primary)
    }

    /// Whether any copy dates from before a lossy recovery of its slot.
    pub fn may_hold_lost_writes(&self) -> bool {
        self.0.tables.slots().any(|slot| is_from_before(&self.0.slots, slot, self.0.config.loss_epoch(slot)))
    }

    /// Number of sessions that this shard times.
    pub fn session_count(&self) -> usize {
        self.0.sessions.session_count()
    }

    /// The locks and waiters of those sessions.
    pub fn lock_counts(&self) -> carousel_commands::LockCounts {
        self.0.sessions.lock_counts()
    }

    /// The transactions that have an intent or a record in a slot that is served here.
    pub fn open_transactions(&self) -> Vec<(SlotId, TxnId)> {
        open_transactions(&self.0.slots, &self.0.tables)
    }

    /// Changes to keys by requests since the start, and by expiry.
    pub fn changes(&self) -> u64 {
        self.0.effects.pushed()
    }

    /// Copies that hold everything up to `hold`, of how many needed: for NOQUORUM.
    pub fn copies_of(&self, hold: CommitWait) -> (usize, usize) {
        let (slot, seq, asked) = match hold {
            CommitWait::None | CommitWait::Turn(_) | CommitWait::AllLogs { .. } => return (0, 1),
            CommitWait::Commit { slot, seq, .. } | CommitWait::Confirm { slot, seq, .. } => (slot, seq, None),
            CommitWait::Copies { slot, seq, copies, .. } => (slot, seq, Some(copies.into())),
        };
        let Some(lead) = self.0.slot(slot).lead() else { return (0, 1) };
        (lead.copies_holding(seq), asked.unwrap_or_else(|| self.0.config.write_quorum_of(lead.set.len())))
    }

    /// Whether it slows writes down for its indexes, for evictions or for a change of mode. Such waits must not run into a timeout.
    pub fn throttles_writes(&self) -> bool {
        self.0.index_lag.has_recent_waits() || self.0.memory.needs_room() || self.0.copying.is_behind()
    }

    /// Whether a transfer waits for [`crate::view::Peers::refill_bandwidth`]. Ticks are frequent enough for a low limit.
    #[inline]
    pub fn waits_for_bandwidth(&self) -> bool {
        self.0.transfers.waits_for_bandwidth(&self.0.config, &self.0.primary)
    }
}
