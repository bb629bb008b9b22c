//! Routes what primaries send to this shard, and applies it to its copies.

use bytes::Bytes;
use carousel_cluster::controller::SlotReport;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    Effect, EffectIter, EffectsBuf, Now, has_shorthand, is_for_any_copy, members_in_range,
};
use carousel_protocol::{Database, Epoch, NodeId, Seq, SlotId};
use carousel_wal::record::{RecordHeader, RecordKind, decode_record, effects_of_checked};

use crate::context::context;
use crate::limits::TRANSFER_PART_BYTES_MAX;
use crate::message::{Frames, KeySet, MessageError, ToReplica};
use crate::replication::prefetching::{GROUP_FRAMES, prefetch_frames, prefetch_pending};
use crate::replication::replica::{note_commit, set_position, well_formed};
use crate::replication::replica_read::{probe_answered, replica_read_quorum};
use crate::replication::set_aside::{is_from_before, keys_as_commands};
use crate::slot::{LinkId, Serve};
use crate::transfer::target::transfer_began;
use crate::turn::{Asker, UNCOPIED_BYTES_MIN};
use crate::view::{Control, Peers, Upkeep};
use crate::{Consistency, Refusal, Request, Shard, too_few_copies};

const NOT_CONFIRMED: &str = "TRYAGAIN Too few copies of the slot confirmed the read in time";

impl Peers<'_> {
    /// A remote primary has dialled in. Returns false before this process is registered: close the link then.
    pub fn inbound_up(&mut self, link: LinkId, from: NodeId) -> bool {
        if !self.0.config.active() {
            return false;
        }
        self.0.replica.add_link(link, from);
        self.0.flushes.repeat_flushes(&mut self.0.replica, link);
        true
    }

    /// A remote primary's link has gone: nothing is in step on it any more, and what it was building is dropped.
    pub fn inbound_down(&mut self, link: LinkId) {
        if self.0.replica.remove_link(&mut self.0.slots, &mut self.0.turn, link) {
            self.0.flushes.expect_slot();
        }
    }

    /// Bytes from a remote primary.
    ///
    /// # Errors
    /// The bytes make no sense; close the link.
    pub fn from_primary(&mut self, link: LinkId, bytes: Bytes) -> Result<(), MessageError> {
        self.0.take_frames(link, |frames| frames.push(bytes)).map(drop)
    }

    /// As [`Self::from_primary`]. It may leave the buffer to the caller. Returns whether the iteration must be ended, which commit
    /// positions alone seldom need.
    ///
    /// # Errors
    /// The bytes make no sense; close the link.
    pub fn take_from_primary(&mut self, link: LinkId, input: &mut Vec<u8>) -> Result<bool, MessageError> {
        let has_others = self.0.take_frames(link, |frames| frames.take_from(input))?;
        Ok(has_others || self.0.has_output() || self.0.feed.is_on())
    }

    /// Starts the probe that a pipelined read will need, so that the reads of a pipeline share one round trip.
    pub fn probe_ahead(&mut self, now: Now, slot: SlotId, consistency: Consistency) {
        let shard = &mut *self.0;
        if let Some(copies @ 2..) = shard
            .slots
            .own_index(slot)
            .and_then(|_| replica_read_quorum(&shard.config, &shard.slots, now, slot, consistency))
        {
            shard.replica.probe(&mut shard.slots, now, slot, copies as u8, consistency.arrived_ns);
        }
    }
}

impl Control<'_> {
    /// Promises to refuse every epoch below `epoch` for these slots, and says where their copies stand. The
    /// answer may leave only when the present turn is durable. Says nothing before [`crate::view::Log::begin`]: a copy that may
    /// turn out to be whole would be taken for a prefix, and a loss announced that there is none of.
    pub fn seal(&mut self, epoch: Epoch, slots: &[SlotId]) -> Vec<SlotReport> {
        let shard = &mut *self.0;
        let Some(begun_whole) = shard.config.begun else { return Vec::new() };
        let mine: Vec<_> =
            slots.iter().copied().filter(|slot| shard.slots.own_index(*slot).is_some()).collect();
        let mut reports = Vec::with_capacity(mine.len());
        let mut payload = Vec::with_capacity(2 * mine.len());
        for &slot in &mine {
            let index = shard.slots.index(slot);
            let last_seq = shard.slots[index].last_seq;
            let replication = shard.slots[index].replication_mut();
            if replication.promised > epoch {
                continue; // a later coordinator was here: no report for this one
            }
            replication.promised = epoch;
            payload.extend_from_slice(&slot.get().to_le_bytes());
            let copy = replication.standing(last_seq);
            // Without a copy, a node that has everything it acknowledged has acknowledged nothing.
            let whole = if copy.is_some() { replication.whole } else { begun_whole };
            reports.push(SlotReport { slot, copy, whole });
            if replication.lead.as_ref().is_some_and(|lead| lead.epoch < epoch) {
                shard.depose(index);
            }
            shard.replica.detach(&mut shard.slots, index);
        }
        if let Some(&first) = mine.first() {
            shard.turn.needs_sync = true;
            let header = RecordHeader { kind: RecordKind::Promise, slot: first, epoch, seq: Seq(0) };
            shard.turn.log_note(header, &payload);
        }
        reports
    }
}

impl Upkeep<'_> {
    /// Tells the primaries whether the log has only its reserves left. Call it on every tick.
    pub fn report_log_space(&mut self, is_full: bool) {
        if self.0.config.is_member() {
            self.0.replica.report_log_space(is_full);
        }
    }

    /// The copies that count for W here and have not caught up with their primary. Slots that are down because of other nodes are
    /// left out: there is nobody to catch up with.
    pub fn copies_behind(&mut self) -> usize {
        self.0.replica.copies_behind(&self.0.config, &self.0.slots)
    }
}

impl Shard {
    /// Handles the frames that `add` completes. Returns whether any was more than a commit position.
    fn take_frames(&mut self, link: LinkId, add: impl FnOnce(&mut Frames)) -> Result<bool, MessageError> {
        let Some(inbound) = self.replica.link_mut(link) else { return Ok(false) };
        add(&mut inbound.frames);
        let (mut group, mut keys) = std::mem::take(&mut self.replica.scratch);
        let mut has_others = false;
        loop {
            let inbound = self.replica.link_mut(link).expect("links end only by inbound_down");
            while group.len() < GROUP_FRAMES
                && let Some(message) = inbound.frames.next_to_replica()?
            {
                group.push(message);
            }
            let is_last = group.len() < GROUP_FRAMES;
            let mut received = 0;
            // For one write, with the commit position of the one before, prefetching would only move the wait.
            if group.len() > 2 {
                prefetch_frames(&self.slots, &self.tables, &group, &mut keys);
            }
            for message in group.drain(..) {
                received += u64::from(message.acknowledged());
                has_others |= !matches!(message, ToReplica::Commit { .. });
                match &message {
                    ToReplica::TransferPart { effects, .. } => {
                        self.note_bulk_frame(link, received, effects.len())
                    }
                    ToReplica::Apply { slot } => {
                        self.note_bulk_frame(link, received, self.pending_bytes(*slot))
                    }
                    _ => {}
                }
                self.handle_to_replica(link, message)?;
            }
            if received > 0 {
                self.replica.link_mut(link).expect("links end only by inbound_down").received += received;
            }
            if is_last {
                self.replica.scratch = (group, keys);
                self.keep_memory_posted();
                return Ok(has_others);
            }
        }
    }

    fn handle_to_replica(&mut self, link: LinkId, message: ToReplica) -> Result<(), MessageError> {
        match message {
            ToReplica::Offer { slot, epoch, attach } => {
                if let Some(index) = self.replica.offered(&mut self.slots, link, slot, epoch, attach) {
                    self.resume_offer(index);
                }
            }
            ToReplica::Record(record) => {
                let Ok(Some((header, payload, total))) = decode_record(&record) else {
                    return Err(MessageError::Malformed(2));
                };
                if total != record.len() || !well_formed(header.kind, payload) {
                    return Err(MessageError::Malformed(2));
                }
                let Self { primary, replica, config, slots, turn, .. } = self;
                if record.len() >= UNCOPIED_BYTES_MIN {
                    primary.freeze_log(config, slots, turn);
                }
                replica.record_arrived(config, slots, turn, link, header, record);
            }
            ToReplica::Commit { slot, epoch, seq } => {
                if let Some(index) = self.slots.attached_index(link, slot)
                    && self.slots[index].replication_mut().history.last_epoch() == epoch
                    && !self.slots[index].is_loading()
                {
                    self.apply_up_to(index, seq);
                    note_commit(&mut self.slots, index, seq);
                }
            }
            ToReplica::SetPosition { slot, position, history } => {
                if let Some(index) = self.slots.attached_index(link, slot) {
                    self.apply_up_to(index, Seq(u64::MAX));
                    set_position(&mut context!(self), index, slot, position, history);
                } else {
                    self.replica.refuse(&mut self.slots, link, slot);
                }
            }
            ToReplica::TransferBegin { slot, attach } => {
                if self.replica.building_index(&mut self.slots, link, slot, attach).is_some() {
                    transfer_began(&mut context!(self), link, slot, attach, None);
                }
            }
            ToReplica::Diverged { slot, attach, position, history } => {
                if self.replica.building_index(&mut self.slots, link, slot, attach).is_some() {
                    let asker = Asker { slot, link, attach };
                    self.surplus_searches.begin(
                        &mut context!(self),
                        &mut self.replica,
                        asker,
                        &history,
                        position.seq,
                    );
                }
            }
            ToReplica::TransferPart { slot, attach, effects } => {
                let fits = effects.len() <= TRANSFER_PART_BYTES_MAX;
                if !fits || !is_for_any_copy(&effects) {
                    return Err(MessageError::Malformed(6));
                }
                self.transfer_part(link, slot, attach, &effects);
            }
            ToReplica::TransferDone { slot, attach, position, history, loss_epoch } => {
                let before = self.tables.used_bytes();
                self.transfer_done(link, slot, attach, (position, history), loss_epoch);
                if let Some(index) = self.slots.own_index(slot) {
                    let grown = self.tables.used_bytes() as i64 - before as i64;
                    self.memory.note_copy_growth(&self.slots, index, grown);
                }
            }
            ToReplica::Confirm { slot, round, sync } => {
                let syncs = sync && self.config.options.log;
                self.replica.confirm(&mut context!(self), link, slot, round, syncs);
            }
            ToReplica::ProbeReply { slot, probe, unix_ms } => {
                probe_answered(&mut context!(self), link, slot, probe, unix_ms)
            }
            ToReplica::Apply { slot } => match self.slots.attached_index(link, slot) {
                Some(index) => {
                    self.apply_up_to(index, Seq(u64::MAX));
                    self.slots[index].replication_mut().is_committed = false;
                    if self.postpone_if_grown(slot, None) {
                        self.replica.detach(&mut self.slots, index);
                    }
                }
                None => self.replica.refuse(&mut self.slots, link, slot),
            },
            ToReplica::Check { .. } => {}
            ToReplica::ReadLease(frame) => self.handle_lease_to_replica(link, frame),
            ToReplica::Usage(usage) => self.memory.primary_reported_usage(link, usage),
            ToReplica::Coldness(coldness) => self.memory.primary_reported_coldness(link, coldness),
            ToReplica::Freeze { slot, .. } => {
                if let Some(index) = self.slots.attached_index(link, slot)
                    && self.slots.serve[index] == Serve::Elsewhere
                {
                    self.slots.set_serve(index, Serve::Waiting);
                    self.index_lag.decline_if_unindexed(&mut context!(self), &mut self.replica, slot);
                }
            }
            ToReplica::Unfreeze { slot, .. } => {
                if let Some(index) = self.slots.attached_index(link, slot) {
                    self.slots.stop_waiting_for_handover(&mut self.turn, index);
                }
            }
        }
        Ok(())
    }

    /// The bytes of a slot's records that are logged and not applied.
    fn pending_bytes(&self, slot: SlotId) -> usize {
        let copy = self.slots.own_index(slot).and_then(|index| self.slots[index].replication.as_ref());
        copy.map_or(0, |copy| copy.pending.iter().map(|(_, record)| record.len()).sum())
    }

    /// Answers the slot's offer, unless its copy waits for memory.
    pub(crate) fn resume_offer(&mut self, index: usize) {
        if !self.memory.is_postponed(self.slot_at(index)) {
            self.replica.answer_offer(&mut context!(self), index);
        }
    }

    /// Applies what is pending up to `seq`.
    pub(crate) fn apply_up_to(&mut self, index: usize, seq: Seq) {
        let slot = self.slot_at(index);
        let mut prefetched = 0;
        while self.slots[index].replication_mut().pending.front().is_some_and(|(next, _)| *next <= seq) {
            if prefetched == 0 {
                prefetched = prefetch_pending(&self.slots, &self.tables, slot, seq);
            }
            prefetched -= 1;
            let (next, record) = self.slots[index].replication_mut().pending.pop_front().expect("seen above");
            // Whoever applies everything does not know that it is committed.
            let is_fed = self.feed.is_on() && seq != Seq(u64::MAX);
            let payload = effects_of_checked(&record);
            let spelled_out = payload.and_then(|payload| self.apply_effects(slot, payload));
            if is_fed {
                let effects = spelled_out.as_deref().or(payload).unwrap_or_default();
                self.feed.add_copy(&context!(self), slot, next, effects);
            }
            self.slots[index].commit = next;
        }
    }

    /// Applies effects that were checked to decode. Returns them spelled out, if they [have a shorthand](has_shorthand) and the feed or
    /// a checkpoint follows them. Their primary may know of neither.
    pub(crate) fn apply_effects(&mut self, slot: SlotId, payload: &[u8]) -> Option<Vec<u8>> {
        let is_followed = self.feed.is_on() || self.checkpoint.is_some();
        let mut named = (is_followed && has_shorthand(payload)).then(EffectsBuf::default);
        let before = self.tables.used_bytes();
        let mut effects = EffectIter::new(payload);
        for effect in &mut effects {
            let (database, effect) = effect.expect("checked on arrival");
            match (&mut named, effect) {
                (None, _) | (_, Effect::Derive { .. }) => {}
                (Some(named), Effect::UnscoreRange { key, first, last }) => {
                    let at = self.tables.key_at(slot, database, key);
                    let members = members_in_range(&self.tables, at, key, [first, last]);
                    named.push(database, &Effect::Unscore { key, members: members.items() });
                }
                (Some(named), _) => named.push(database, &effect),
            }
            if is_planted(Bug::PatchWithoutExpanding) {
                self.empty_compressed_string(slot, database, &effect);
            }
            self.tables.apply(slot, database, &effect);
            if let (Some(named), Effect::Derive { key, .. }) = (&mut named, effect) {
                self.tables.spell_out_key(slot, database, key, named);
            }
        }
        if self.config.active() {
            effects.receipts().for_each(|receipt| self.receipts.remember(slot, receipt));
        }
        let index = self.slots.index(slot);
        let grown = self.tables.used_bytes() as i64 - before as i64;
        self.memory.note_copy_growth(&self.slots, index, grown);
        let spelled_out = named.map(|mut effects| effects.take());
        self.follow_checkpoint(index, spelled_out.as_deref().unwrap_or(payload));
        spelled_out
    }

    /// The planted bug of a patch that does not expand: a patch empties a value that is no plain string.
    fn empty_compressed_string(&mut self, slot: SlotId, database: Database, effect: &Effect<'_>) {
        let Effect::Patch { key, .. } = *effect else { return };
        let entry = self.tables.table(slot, database).get(self.tables.hasher().hash(key), key);
        let Some(entry) = entry.filter(|entry| entry.is_compressed()) else { return };
        let expire_at_ms = entry.expire_at_ms();
        self.tables.apply(slot, database, &Effect::Set { key, value: b"", expire_at_ms });
    }

    /// Executes a read that had arrived at `arrived_ns` and consults `copies` copies.
    pub(crate) fn read_at_replica(
        &mut self,
        now: Now,
        request: Request<'_>,
        copies: usize,
        arrived_ns: u64,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let slot = request.slot;
        if copies == 1 || is_planted(Bug::ReplicaReadWithoutProbe) {
            self.execute_on_copy(now, request, out);
            return Ok(());
        }
        let run = self.cluster().and_then(|state| state.slots.run_of(slot));
        if let Some(run) = run.filter(|run| copies > run.replicas.len()) {
            return Err(too_few_copies("read", copies, slot, run.replicas.len()));
        }
        if self.read_under_lease(now, request, out) {
            self.count_strong_read(now, request, true);
            return Ok(());
        }
        let Some(unix_ms) = self.replica.probe(&mut self.slots, now, slot, copies as u8, arrived_ns) else {
            return Err(Refusal::Park(NOT_CONFIRMED.into()));
        };
        self.admit_keys(request.spec, (slot, request.database), request.argv)?;
        if self.has_due_key(request, unix_ms) {
            return Err(self.config.moved(slot));
        }
        self.execute_on_copy(Now { unix_ms, ..now }, request, out);
        self.count_strong_read(now, request, false);
        Ok(())
    }

    /// Whether a key of a read, or one of its fields, has expired by the primary's clock. Only the primary can remove it.
    #[inline]
    pub(super) fn has_due_key(&self, request: Request<'_>, unix_ms: u64) -> bool {
        let is_due = |index: usize| {
            let key = request.argv.get(index);
            let at = self.tables.key_at(request.slot, request.database, key);
            self.tables.peek(at, key, 0).is_some_and(|entry| {
                entry.expire_at_ms().is_some() && self.tables.peek(at, key, unix_ms).is_none()
                    || entry.expiring_hash().is_some_and(|hash| hash.has_due(unix_ms))
            })
        };
        request.spec.key_indices(request.argv).any(is_due)
    }

    /// Sets the copy aside if it dates from before the lossy recovery of `loss_epoch`: all of it, or only the keys of its surplus.
    pub(crate) fn set_aside(&mut self, slot: SlotId, loss_epoch: Epoch, surplus: Option<&KeySet>) {
        let index = self.slots.index(slot);
        if !is_from_before(&self.slots, slot, loss_epoch) {
            return;
        }
        self.apply_up_to(index, Seq(u64::MAX));
        keys_as_commands(&self.tables, slot, surplus, &mut self.turn.set_aside);
    }
}
