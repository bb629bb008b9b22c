//! Routes the steps of transfers and of changes of replica sets.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_cluster::SlotMask;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{Changed, EffectIter, Now, SlotKeys};
use carousel_protocol::{Epoch, NodeId, Position, Seq, SlotId};
use carousel_wal::record::{LogPosition, RecordKind};
use carousel_wal::slot_read::SlotRecords;

use crate::Shard;
use crate::context::context;
use crate::history::EpochHistory;
use crate::memory::review::Fit;
use crate::slot::{Change, HandOverRequest, Lead, LinkId, Role, Serve};
use crate::transfer::change::{Close, offer_to_successors, reopen};
use crate::transfer::is_big;
use crate::transfer::loading::load_from;
use crate::transfer::target_set::target_set;
use crate::turn::{LogRead, ReadPurpose};
use crate::view::{Control, Log, Upkeep};

impl Control<'_> {
    /// Members that the node does not reach. Slots on their way to one of them give their places to others until it is back.
    pub fn set_unreachable(&mut self, unreachable: Arc<BTreeSet<NodeId>>) {
        let shard = &mut *self.0;
        if unreachable == shard.config.unreachable {
            return;
        }
        shard.config.unreachable = unreachable;
        shard.replica.recheck_copies();
        shard.adopt_plan();
        shard.changes.clear_waiting();
        for slot in shard.tables.slots() {
            if shard.changes.requeue(&mut context!(shard), slot) {
                shard.set_followers(slot);
            }
        }
        shard.turn.more |= shard.changes.waiting() > 0;
    }

    /// The config group has refused the change that was prepared in `epoch`, and nothing that is still on its way
    /// can carry it out: go on as before, and prepare it anew.
    pub fn change_refused(&mut self, slot: SlotId, epoch: Epoch) {
        let shard = &mut *self.0;
        let index = shard.slots.index(slot);
        let Some(lead) = shard.slots[index].lead_mut() else { return };
        if lead.epoch != epoch {
            return;
        }
        if let Change::Proposed { target } = &lead.change {
            lead.change = Change::Closing { target: target.clone() };
            reopen(&mut context!(shard), &mut shard.primary, index);
            offer_to_successors(&mut context!(shard), index);
            shard.set_followers(slot);
            if shard.slots.serve[index] == Serve::Deposed {
                shard.depose(index);
            }
            // The target may have become another one while the proposal was on its way.
            shard.turn.retargets = true;
        }
    }

    /// Asks for `to` as the primary of these slots, or with `None` withdraws that. Slots that are not led here are skipped.
    /// A hand-over that has been proposed already takes place regardless.
    pub fn request_hand_over(&mut self, slots: &[SlotId], to: Option<NodeId>) {
        for &slot in slots {
            let index = self.0.slots.index(slot);
            if let Some(lead) = self.0.slots[index].lead_mut() {
                lead.request = to.map(|to| HandOverRequest { to, transfers: 0 });
            }
        }
        self.0.adopt_targets(slots.iter().copied());
    }

    /// A client wants to flush. If slots are moving, stops their hand-overs for a moment, so that it need not wait for long.
    pub fn make_way_for_flush(&mut self, now: Now) {
        self.0.flushes.make_way_for_flush(&context!(self.0), &mut self.0.replica, now);
    }

    /// Stops hand-overs from and to this shard until it has flushed.
    pub fn pause_hand_overs(&mut self, now: Now) {
        self.0.flushes.pause_hand_overs(&self.0.config, &mut self.0.replica, now);
    }
}

impl Log<'_> {
    /// Takes the result of a read, or `None` if it has failed. Returns false if the shard has lost a copy by that: the driver must then
    /// treat the log as failed.
    #[must_use]
    pub fn log_was_read(&mut self, LogRead { read, purpose }: LogRead, found: Option<SlotRecords>) -> bool {
        let shard = &mut *self.0;
        match (purpose, found.as_ref()) {
            (ReadPurpose::CatchUp(peer), found) => {
                for slot in shard.transfers.send_from_log(
                    &mut context!(shard),
                    &mut shard.primary,
                    peer,
                    &read,
                    found,
                ) {
                    let index = shard.slots.index(slot);
                    shard.turn.commits.push(index);
                    shard.follower_changed(index);
                }
            }
            (ReadPurpose::Surplus(asker), found) => shard.surplus_searches.take_read(
                &mut context!(shard),
                &mut shard.replica,
                asker,
                &read,
                found,
            ),
            (ReadPurpose::Load(slot), Some(found)) => shard.load_from_log(slot, read.end, found),
            (ReadPurpose::Load(_), None) => return false,
        }
        true
    }
}

impl Upkeep<'_> {
    /// Ends holds whose time is over; to be called every few dozen milliseconds.
    pub fn tick_flushes(&mut self, now: Now) {
        if self.0.flushes.tick(&self.0.config, now) {
            self.0.resume_hand_overs();
        }
    }

    /// The indexes have room for so many more changes, and have yet to scan these slots.
    pub fn set_index_lag(&mut self, allowed: Option<usize>, unindexed: SlotMask) {
        let shard = &mut *self.0;
        for slot in shard.index_lag.update(&mut context!(shard), allowed, unindexed) {
            let is_loading = shard.slot(slot).is_loading();
            shard.replica.tell_loading(&context!(shard), slot, is_loading);
        }
    }

    /// The indexes take the collected changes.
    pub fn take_changes_to_index(&mut self) -> Vec<Changed> {
        self.0.index_lag.take_changes_to_index(&mut self.0.tables)
    }
}

impl Shard {
    /// Queues the changes that are wanted of slots led here, and ends those that are wanted no more.
    pub(crate) fn adopt_plan(&mut self) {
        self.adopt_targets(self.tables.slots());
    }

    /// [`Self::adopt_plan`] for some slots.
    pub(crate) fn adopt_targets(&mut self, slots: impl IntoIterator<Item = SlotId>) {
        let Some(state) = self.cluster().filter(|_| self.config.active()).cloned() else { return };
        self.transfers.count_for_plan(&state);
        for slot in slots {
            let index = self.slots.index(slot);
            // A proposed change ends only by its entry.
            let is_open = |lead: &&Lead| !matches!(lead.change, Change::Proposed { .. });
            let Some(lead) = self.slots[index].lead().filter(is_open) else { continue };
            let target = target_set(&self.config, &state, slot, lead);
            if target.as_deref() == lead.change.target() {
                continue;
            }
            if lead.change != Change::None {
                reopen(&mut context!(self), &mut self.primary, index);
                self.changes.end(&mut context!(self), index);
                self.set_followers(slot);
            }
            if let Some(target) = target {
                self.changes.queue(&mut context!(self), slot, target);
            }
        }
    }

    /// Stops serving a slot for which somebody was promised a higher epoch.
    pub(crate) fn depose(&mut self, index: usize) {
        self.changes.depose(&mut context!(self), &mut self.primary, index);
    }

    /// Begins queued changes while there is room.
    pub(crate) fn begin_changes(&mut self) {
        let mut left = self.changes.waiting();
        while let Some(slot) = self.changes.begin_next(&mut context!(self), &mut left) {
            self.set_followers(slot);
        }
    }

    /// Does the next step of the slot's change, if it has one that can be done.
    #[inline]
    pub(crate) fn advance_change(&mut self, index: usize) {
        if self.slots[index].lead().is_some_and(|lead| lead.change != Change::None) {
            self.step_change(index, Close::WithBatch);
        }
    }

    pub(crate) fn step_change(&mut self, index: usize, close: Close) {
        let me = self.config.options.me;
        let proposed = self.turn.changes.len();
        let Some(target) = self.slots[index].lead().and_then(|lead| lead.change.target()) else { return };
        let is_held = target[0] != me
            && (self.cut.is_draining() || self.flushes.is_hand_over_held(&self.slots, &self.tables, index));
        let close = if is_held { Close::Never } else { close };
        self.changes.step(&mut context!(self), &mut self.primary, index, close);
        let leaves = self.turn.changes.get(proposed).is_some_and(|ready| !ready.replicas.contains(&me));
        if leaves && is_planted(Bug::DropBeforeCommit) {
            drop(self.tables.replace(self.slot_at(index), SlotKeys::new()));
        }
    }

    pub(crate) fn load_from_log(&mut self, slot: SlotId, end: LogPosition, found: &SlotRecords) {
        let index = self.slots.index(slot);
        for (header, payload, _) in found.iter() {
            match header.kind {
                RecordKind::InstallBegin => {
                    let old = self.tables.replace(slot, SlotKeys::new());
                    self.memory.note_copy_growth(&self.slots, index, -(old.used_bytes() as i64));
                }
                RecordKind::InstallPart => drop(self.apply_effects(slot, &payload[size_of::<u64>()..])),
                RecordKind::Effects => drop(self.apply_effects(slot, payload)),
                _ => {}
            }
        }
        self.keep_memory_posted();
        if found.next < end {
            if !self.postpone_if_grown(slot, Some(found.next)) {
                load_from(&mut context!(self), slot, found.next);
            }
            return;
        }
        self.apply_up_to(index, Seq(u64::MAX));
        self.slots[index].commit = self.slots[index].last_seq;
        self.replica.set_loading(&mut context!(self), slot, false);
        self.turn.news = true;
        if let Some(run) = self
            .cluster()
            .filter(|_| self.config.active())
            .and_then(|state| state.slots.run_of(slot))
            .cloned()
            && self.review_slot(slot, &run)
        {
            self.primary.inherit_tails(&mut context!(self), &self.replica, &[slot]);
            self.adopt_targets([slot]);
        }
    }

    /// `effects` were checked to decode.
    pub(crate) fn transfer_part(&mut self, link: LinkId, slot: SlotId, attach: u64, effects: &[u8]) {
        let Some(index) = self.replica.building_index(&mut self.slots, link, slot, attach) else { return };
        let Some(incoming) = self.slots[index].replication_mut().incoming.as_mut() else {
            self.replica.refuse(&mut self.slots, link, slot);
            return;
        };
        let before = incoming.keys.used_bytes();
        for effect in EffectIter::new(if incoming.is_on_disk { &[] } else { effects }) {
            let (database, effect) = effect.expect("checked on arrival");
            self.tables.apply_to_copy(&mut incoming.keys, database, &effect);
        }
        let bytes = incoming.keys.used_bytes();
        let full_bytes = incoming.keys.full_bytes();
        if self.slots[index].replication_mut().role == Role::Outside {
            self.memory.note_building(bytes as isize - before as isize);
            let fit = self.memory.fit_of_copies(&mut context!(self), &mut self.replica, bytes);
            if fit == Fit::No {
                self.turn.no_room = self.cluster().and_then(|state| state.plan.as_ref()).map(|plan| plan.id);
            }
            if fit != Fit::Yes {
                // The primary begins again, unless the plan stops.
                self.memory.note_building(-(bytes as isize));
                return self.replica.detach(&mut self.slots, index);
            }
        } else if bytes > self.tables.used_bytes_of(slot) && self.postpone_if_full(slot, None) {
            return self.replica.detach(&mut self.slots, index);
        } else if is_big(&self.config, &self.tables, full_bytes)
            && let Some(incoming) = self.slots[index].replication_mut().incoming.as_mut()
        {
            incoming.keys = SlotKeys::new();
            incoming.is_on_disk = true;
        }
        if self.config.options.log {
            let payload = [&attach.to_le_bytes()[..], effects].concat();
            self.turn.log_install(RecordKind::InstallPart, slot, Position::default(), &payload);
        }
    }

    pub(crate) fn transfer_done(
        &mut self,
        link: LinkId,
        slot: SlotId,
        attach: u64,
        (position, history): (Position, EpochHistory),
        loss_epoch: Epoch,
    ) {
        let Some(index) = self.replica.building_index(&mut self.slots, link, slot, attach) else { return };
        let last_seq = self.slots[index].last_seq;
        let replication = self.slots[index].replication_mut();
        let Some(incoming) = replication.incoming.take() else {
            self.replica.refuse(&mut self.slots, link, slot);
            return;
        };
        // A slot without any record has had no write, as in a new cluster.
        if position.seq.0 > 0 || last_seq.0 > 0 {
            self.receipts.note_replaced(slot);
        }
        if replication.standing(last_seq).is_some_and(|old| !history.contains(old, position.seq)) {
            self.set_aside(slot, loss_epoch, incoming.surplus.as_ref());
        }
        if incoming.surplus.is_some() {
            // The parts build on all records up to the fork.
            self.apply_up_to(index, Seq(u64::MAX));
        }
        let payload = [&attach.to_le_bytes()[..], &history.encode()].concat();
        self.slots[index].catch_up_to(position.seq, history);
        let replication = self.slots[index].replication_mut();
        replication.complete = true;
        replication.pending.clear();
        if replication.role == Role::Outside {
            self.memory.note_building(-(incoming.keys.used_bytes() as isize));
        }
        self.walk_slot_anew(index);
        self.turn.log_install(RecordKind::InstallDone, slot, position, &payload);
        match incoming.is_on_disk {
            true => {
                self.replica.set_loading(&mut context!(self), slot, true);
                load_from(&mut context!(self), slot, incoming.logged_from);
            }
            false => drop(self.tables.replace(slot, incoming.keys)),
        }
    }

    pub(crate) fn resume_hand_overs(&mut self) {
        if self.changes.active() > 0 {
            (0..self.slots.len()).for_each(|index| self.advance_change(index));
        }
    }
}
