//! Adopting a slot map: which slots this shard leads, follows, or drops from now on.

use std::sync::Arc;

use carousel_cluster::config::{ClusterState, DatabaseModes, ModeChange, SlotRange};
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::SlotKeys;
use carousel_commands::keyspace::modes::Modes;
use carousel_protocol::{Database, Epoch, Incarnation, Seq, SlotId, SlotRun};
use carousel_wal::record::{RecordHeader, RecordKind, effects_of_checked};

use crate::context::context;
use crate::replication::EpochHistory;
use crate::slot::{Lead, Role, Serve, Slot};
use crate::view::{Control, Upkeep};
use crate::{Membership, Refusal, Shard};

impl Upkeep<'_> {
    /// Switches to the cluster's hash seed, if the shard holds nothing that is sorted by another one.
    ///
    /// All copies of a slot sort its keys and fields by the same seed. See `docs/decisions/0030-one-hash-seed-per-cluster.md`.
    pub fn adopt_hash_seed(&mut self) {
        let shard = &mut *self.0;
        let Some(seed) = shard.cluster().and_then(|state| state.hash_seed) else { return };
        let is_building = |slot: &Slot| slot.replication.as_ref().is_some_and(|copy| copy.incoming.is_some());
        if !shard.tables.hasher().has_seed(seed)
            && shard.tables.used_bytes_of_keys() == 0
            && shard.checkpoint.is_none()
            && !shard.locks.has_locks()
            && !shard.slots.states.iter().any(is_building)
        {
            shard.tables.set_hash_seed(seed);
        }
    }
}

impl Control<'_> {
    /// Takes a lease that lasts until `until_ns`, and is valid once the shard has the map of `version`.
    pub fn grant_lease(&mut self, version: u64, until_ns: u64) {
        self.0.config.lease.grant(version, until_ns);
        if let Some(known) = self.0.cluster().map(|state| state.version) {
            self.0.turn.news |= self.0.config.lease.activate(known);
        }
    }

    /// From now on data commands get this error: on a lone shard until its first map, on a member for good. A transaction that has
    /// its locks on a lone shard runs to its end.
    pub fn refuse_data(&mut self, error: Arc<str>) {
        let shard = &mut *self.0;
        shard.config.refusals.of_data = Some(error);
        match shard.cluster().cloned() {
            Some(state) => shard.apply_map(state, None),
            None => shard.slots.set_serve_where(|serve| serve == Serve::Leading, Serve::Elsewhere),
        }
        shard.blocked.redirect_blocked(&shard.slots);
        shard.turn.news = true;
    }
}

impl Shard {
    /// Takes over the agreed state. `incarnation` is this process' own registration, once the state has it.
    ///
    /// Maps may be skipped but never go back.
    pub fn apply_map(&mut self, state: Arc<ClusterState>, incarnation: Option<Incarnation>) {
        match &self.config.standing {
            Membership::Lone | Membership::Reserved { .. } => self.leave_lone_life(),
            Membership::Member { state: old, .. } if old.version > state.version => return,
            Membership::Member { .. } => {}
        }
        self.expire_cycle.wake();
        let moved = self.has_resharded(&state);
        let has_new_quorum = self.cluster().is_some_and(|old| old.write_quorum != state.write_quorum);
        // The state in which this process was last active.
        let old = self.cluster().filter(|_| self.config.active()).cloned();
        let has_new_modes = self.cluster().is_none_or(|old| old.databases != state.databases);
        // Heartbeats have waited during the pause, and sessions may have moved here.
        if self.cluster().is_some_and(|old| has_left_pause(&old.databases, &state.databases)) {
            self.sessions.stop_all_timers();
        }
        self.config.standing = Membership::Member { state: state.clone(), incarnation };
        self.refresh_recording();
        if has_new_modes {
            self.adopt_modes(&state.databases);
        }
        self.upkeep().adopt_hash_seed();
        self.replica.recheck_copies();
        self.turn.news = true;
        let is_removed = state.removed.contains(&self.config.options.me);
        if incarnation.is_none() && !(is_removed && old.is_some()) {
            self.slots.stop_leading();
            return;
        }
        self.turn.news |= self.config.lease.activate(state.version);
        let slots = self.slots_to_review(old.as_deref(), &state);
        let mut taken_over = Vec::new();
        let mut runs = state.slots.runs().iter().peekable();
        for &slot in &slots {
            while runs.next_if(|run| run.last < slot).is_some() {}
            let Some(run) = runs.peek().filter(|run| run.first <= slot) else { continue };
            taken_over.extend(self.review_slot(slot, run).then_some(slot));
            if has_new_quorum {
                self.follower_changed(self.slots.index(slot));
            }
        }
        self.primary.inherit_tails(&mut context!(self), &self.replica, &taken_over);
        if moved {
            // Copies are on other shards of their nodes now.
            self.tables.slots().for_each(|slot| self.set_followers(slot));
        }
        self.adopt_targets(slots);
    }

    /// Adopts the slot's run if that is new. Returns whether this shard has become its primary.
    pub(crate) fn review_slot(&mut self, slot: SlotId, run: &SlotRun) -> bool {
        let index = self.slots.index(slot);
        let copy = self.slots[index].replication_mut();
        let was_led = copy.lead.is_some();
        // For a copy that is loading, the map is late. That is always safe.
        if copy.map != (run.epoch, run.recovering) && !copy.is_loading {
            self.adopt(slot, run);
        }
        self.resume_offer(index);
        !was_led && self.slots[index].lead().is_some()
    }

    /// The shard's slots that a new state may concern, in order. During a move, most states only change a few sets.
    fn slots_to_review(&self, old: Option<&ClusterState>, new: &ClusterState) -> Vec<SlotId> {
        let plan = |state: &ClusterState| state.plan.as_ref().map(|plan| plan.id);
        let is_alike = |old: &&ClusterState| {
            (plan(old), old.write_quorum, &old.members, &old.health, &old.stand_ins)
                == (plan(new), new.write_quorum, &new.members, &new.health, &new.stand_ins)
        };
        let Some(old) = old.filter(is_alike) else { return self.tables.slots().collect() };
        let local = self.tables.local_slots();
        let changed = SlotRange::changed_between(&old.slots, &new.slots);
        changed.into_iter().flat_map(SlotRange::slots).filter(|slot| local.has(*slot)).collect()
    }

    /// Has a member another number of shards than before?
    fn has_resharded(&self, state: &ClusterState) -> bool {
        let Some(before) = self.cluster() else { return false };
        let shards = |state: &ClusterState, id| state.members.get(id).map(|member| member.spec.shards);
        before.members.keys().any(|id| shards(state, id) != shards(before, id))
    }

    fn adopt(&mut self, slot: SlotId, run: &SlotRun) {
        let index = self.slots.index(slot);
        let me = self.config.options.me;
        let attached = self.slots[index].replication_mut().link;
        let from = attached
            .and_then(|attached| self.replica.links().get(&attached.link))
            .map(|inbound| inbound.from);
        if from != Some(run.primary()) {
            // A primary that stays may take a moment longer to adopt this map: its records are as good as ever.
            if attached.is_some_and(|attached| attached.epoch < run.epoch) {
                self.replica.detach(&mut self.slots, index);
            }
            let replication = self.slots[index].replication_mut();
            replication.promised = replication.promised.max(run.epoch);
        }
        let replication = self.slots[index].replication_mut();
        let before = replication.role;
        replication.map = (run.epoch, run.recovering);
        // Records travel apart from maps. If this copy follows a later primary already, the map that names it is on its way.
        let is_late = replication.followed > run.epoch || replication.history.last_epoch() >= run.epoch;
        let is_sealed = replication.promised > run.epoch;
        let role = match run.replicas.iter().position(|node| *node == me) {
            Some(0) if !run.recovering && (!is_late || is_planted(Bug::LateMapIsBelieved)) => Role::Primary,
            Some(_) => Role::Replica,
            None => Role::Outside,
        };
        replication.role = role;
        self.replica.watch_copy(index);
        if before == Role::Primary && role != Role::Primary {
            self.end_reign(index);
        }
        match role {
            Role::Primary if before == Role::Primary => self.continue_reign(slot, run),
            Role::Primary => self.begin_reign(slot, run),
            Role::Replica => self.slots.stop_waiting_for_handover(&mut self.turn, index),
            Role::Outside => {
                self.slots.stop_waiting_for_handover(&mut self.turn, index);
                // The entry is committed and the new set's quorum holds the slot: that is when a copy may go. The
                // newcomer of a later move keeps what it is being filled with, also if its link is down just now:
                // its primary may have proposed the move already, counting on it.
                if self.slots[index].replication_mut().followed < run.epoch {
                    self.replica.detach(&mut self.slots, index);
                    self.set_aside(slot, self.config.loss_epoch(slot), None);
                    self.drop_copy(slot);
                }
            }
        }
        if role == Role::Primary && is_sealed {
            self.depose(index);
        }
    }

    fn begin_reign(&mut self, slot: SlotId, run: &SlotRun) {
        let index = self.slots.index(slot);
        if self.feed.is_on() {
            let state = &mut self.slots[index];
            let barrier = state.last_seq.next();
            for (seq, record) in state.replication_mut().pending.clone() {
                let effects = effects_of_checked(&record).unwrap_or_default();
                self.feed.add_record(&self.slots, slot, seq, barrier, effects);
            }
        }
        // Recovery chose this copy with everything in its log.
        self.apply_up_to(index, Seq(u64::MAX));
        let barrier = self.slots.begin_leading(index, run);
        self.make_record(slot, RecordKind::Barrier, &[]);
        if is_planted(Bug::NoBarrier) {
            self.slots.set_serve(index, Serve::Leading);
            self.slots[index].commit = barrier;
        }
        self.set_followers(slot);
    }

    /// The set changed under a primary that stays: the quorums of both sets acked since the entry was proposed,
    /// so service goes on; the barrier only tells the copies of the new epoch.
    fn continue_reign(&mut self, slot: SlotId, run: &SlotRun) {
        let index = self.slots.index(slot);
        self.changes.end(&mut context!(self), index);
        let first = self.slots[index].last_seq.next();
        let replication = self.slots[index].replication_mut();
        replication.history.begin(run.epoch, first);
        let lead = replication.lead.as_mut().expect("a primary leads");
        lead.epoch = run.epoch;
        lead.set = run.replicas.clone();
        lead.had_newcomers = false;
        // First the followers: a copy that is not followed any more must not hear of the epoch that it is dropped in.
        self.set_followers(slot);
        self.primary.clear_acknowledged_tail(&mut self.slots, index);
        self.make_record(slot, RecordKind::Barrier, &[]);
        if matches!(self.slots.serve[index], Serve::Frozen | Serve::Deposed) {
            // One that was deposed before it ever served still has its barrier to commit.
            let state = &self.slots[index];
            let begun = state.commit >= state.lead().expect("leads").barrier;
            self.slots.set_serve(index, if begun { Serve::Leading } else { Serve::Waiting });
            self.turn.news = true;
        }
        self.slots.refresh_serve(&self.config, &mut self.turn, index);
        self.recompute_commit(index);
    }

    pub(crate) fn end_reign(&mut self, index: usize) {
        self.cut.note_change();
        self.changes.end(&mut context!(self), index);
        self.primary.clear_tail(&mut self.slots, index);
        self.effects.slot_gone(self.slot_at(index));
        self.slots.set_serve(index, Serve::Elsewhere);
        let slot = &mut self.slots[index];
        let committed = slot.commit;
        // The table has everything that was executed here, committed or not.
        slot.commit = slot.last_seq;
        let last_seq = slot.last_seq;
        let replication = slot.replication_mut();
        replication.reign_last = last_seq;
        let lead = replication.lead.take();
        let acked = |lead: Lead| {
            lead.followers.iter().filter(|f| f.member).map(|f| f.acked).fold(lead.own_seq, Seq::min)
        };
        replication.reign_on_all = lead.map_or(Seq(0), acked).min(committed);
        replication.reign += 1;
        replication.reign_committed = committed;
        self.turn.news = true;
    }

    /// The slot's set, or the target of its change, is a new one.
    pub(crate) fn set_followers(&mut self, slot: SlotId) {
        self.primary.choose_followers(&mut context!(self), slot);
        self.follower_changed(self.slots.index(slot));
    }

    /// Forgets the slot's keys and records, in memory and in the log.
    pub(crate) fn drop_copy(&mut self, slot: SlotId) {
        let index = self.slots.index(slot);
        self.primary.clear_tail(&mut self.slots, index);
        let state = &mut self.slots[index];
        let had = state.last_seq > Seq(0) || state.replication_mut().complete;
        state.last_seq = Seq(0);
        state.commit = Seq(0);
        let replication = state.replication_mut();
        replication.history = EpochHistory::default();
        replication.complete = false;
        replication.whole = false;
        replication.has_caught_up = false;
        replication.is_committed = false;
        replication.link = None;
        replication.pending.clear();
        replication.incoming = None;
        self.replica.watch_copy(index);
        drop(self.tables.replace(slot, SlotKeys::new()));
        self.walk_slot_anew(index);
        if had {
            let header = RecordHeader { kind: RecordKind::Drop, slot, epoch: Epoch(0), seq: Seq(0) };
            self.turn.log_note(header, &[]);
        }
    }

    /// Follows a change of the modes. Clients that wait in such a database may be waiting in the wrong slot.
    pub(crate) fn adopt_modes(&mut self, modes: &DatabaseModes) {
        let mut layout = modes.change.as_ref().map(ModeChange::divisions).unwrap_or_default();
        let changing = layout.0.keys().copied();
        let frozen: Vec<_> =
            changing.filter(|number| modes.is_frozen(*number)).filter_map(Database::new).collect();
        self.tables.coordination.revision_floors.clone_from(&modes.revision_floors);
        // A watch would not see the writes to its key in another slot.
        if !is_planted(Bug::WatchPastModeChange) {
            let may_move = |database: Database, key: &[u8]| {
                modes.is_frozen(database.get())
                    && layout.of(database).is_none_or(|division| division.rules.moves(key))
            };
            self.effects.change_interest(|interest| interest.dirty_watches(may_move));
        }
        let was_flushed = self.copying.adopt(modes.change.as_ref()) && self.tables.modes.was_flushed();
        let mut listed = modes.not_sharded();
        listed.extend(frozen.iter().filter(|database| modes.route(**database).is_sharded()));
        listed.sort_unstable_by_key(|database| database.get());
        if is_planted(Bug::StraysAreKeys) {
            layout.0.clear();
        }
        self.tables.modes = Modes::new(listed, frozen).changing(layout, was_flushed);
        self.blocked.keep_waiters_at_home(|database| modes.route(database));
        self.blocked.fail_waiters(&mut self.effects, &mut self.turn, |request| {
            (modes.route(request.database) != request.database)
                .then_some(Refusal::ModeChange(request.database))
        });
    }
}

/// Whether a pause of a change of mode has ended between two states.
fn has_left_pause(old: &DatabaseModes, new: &DatabaseModes) -> bool {
    let is_paused = |modes: &DatabaseModes| modes.change.as_ref().is_some_and(ModeChange::is_paused);
    is_paused(old) && !is_paused(new)
}
