//! Turns changes into records, hands those to the parts that follow them, and ends an iteration of the event loop.

use bytes::Bytes;
use carousel_commands::without_deleted_keys;
use carousel_protocol::{Epoch, Position, SlotId};
use carousel_wal::record::{
    LogPosition, RECORD_HEADER_BYTES, RecordHeader, RecordKind, append_record, into_record,
};

use crate::context::context;
use crate::limits::SHARED_BYTES_MIN;
use crate::links::Record;
use crate::replication::commit::may_exceed;
use crate::slot::{Follower, FollowerState, LinkId, PeerIndex};
use crate::transfer::change::Close;
use crate::turn::{KEPT_BYTES, Made};
use crate::view::{Log, Peers};
use crate::{Shard, TurnOutput};

/// Only a record of this size is searched for effects on keys that it also deletes.
const PRUNED_BYTES_MIN: usize = 1 << 20;
/// An iteration with more bytes of records gains little from further ones.
const OPEN_BYTES_MAX: usize = 64 << 10;

impl Peers<'_> {
    /// Gives `send` the bytes for each remote shard that follows: first the shared ones, then a buffer. It must leave that empty, and
    /// the next bytes use it.
    #[inline]
    pub fn send_with(&mut self, send: impl FnMut(PeerIndex, Vec<Bytes>, &mut Vec<u8>)) {
        let shard = &mut *self.0;
        shard.primary.tell_commits(&shard.slots, &mut shard.turn);
        shard.memory.tell_growth(&shard.slots, &mut shard.primary);
        shard.primary.send_urgent(send);
    }

    /// When the driver must call [`Primary::release_lazy`](crate::replication::Primary::release_lazy). Ask after each iteration.
    pub fn lazy_deadline_ns(&mut self, now_ns: u64) -> Option<u64> {
        self.0.primary.lazy_deadline_ns(&self.0.turn, now_ns)
    }

    /// Whether the iteration's output is only a few records, which are of no use before this node's log is durable. The driver may then
    /// leave the iteration open while its disk takes no further write.
    #[inline]
    pub fn has_only_records(&mut self) -> bool {
        let shard = &mut *self.0;
        shard.primary.tell_commits(&shard.slots, &mut shard.turn);
        (1..=OPEN_BYTES_MAX).contains(&shard.turn_log_bytes())
            && !shard.turn.has_requests()
            && shard.primary.has_only_records_to_send()
            && shard.replica.owes_only_acks()
    }

    /// As [`Self::send_with`], into a list.
    pub fn take_sends(&mut self) -> Vec<(PeerIndex, Vec<u8>)> {
        let mut sends = Vec::new();
        self.send_with(|peer, shared, bytes| {
            bytes.splice(..0, shared.concat());
            sends.push((peer, std::mem::take(bytes)));
        });
        sends
    }

    /// Takes back an emptied buffer of [`TurnOutput::to_primaries`].
    #[inline]
    pub fn recycle_answer(&mut self, link: LinkId, buffer: Vec<u8>) {
        self.0.replica.recycle(link, buffer);
    }
}

impl Log<'_> {
    /// Starts logging. Earlier changes are in no record. Returns false and does nothing while a transaction is running,
    /// because the log would get only part of it.
    pub fn begin_log(&mut self) -> bool {
        if self.0.locks.has_locks() || self.0.turn_log_bytes() > 0 {
            return false;
        }
        self.0.set_logged(true);
        true
    }

    /// Stops logging after the iteration that has just ended. Also clears a log failure, since nothing depends on the
    /// log now.
    pub fn end_log(&mut self) {
        self.0.turn.log_lost = false;
        self.0.set_logged(false);
    }

    /// The log has no room, or has again. Without, a lone node hides keys whose time has come instead of removing them,
    /// so that a full disk does not keep it from answering reads. (In a cluster such a reply needs the other copies.)
    pub fn set_log_full(&mut self, full: bool) {
        let shard = &mut *self.0;
        let alone = !shard.config.is_member();
        shard.keeps_due = full && alone;
        shard.tables.keep_due(shard.keeps_due || shard.cut.is_paused());
    }
}

impl Shard {
    /// Something is to be sent, logged, or told to those who wait: the turn should be ended.
    #[inline]
    pub fn has_output(&self) -> bool {
        self.turn.has_output()
            || self.effects.has_changes()
            || self.primary.has_urgent()
            || self.replica.has_answers()
    }

    /// Whether [`Self::durable`] has left something for the replicas.
    #[inline]
    pub fn has_sends(&self) -> bool {
        !self.turn.commits.is_empty() || self.primary.has_urgent()
    }

    /// Bytes of records that wait for the end of the turn.
    #[inline]
    pub fn turn_log_bytes(&self) -> usize {
        self.turn.log_bytes(&self.effects)
    }

    /// Makes a record of a slot that is led here, logs it and sends it to the followers in step.
    pub(crate) fn make_record(&mut self, slot: SlotId, kind: RecordKind, payload: &[u8]) {
        if payload.len() >= SHARED_BYTES_MIN && kind == RecordKind::Effects {
            return self.make_long_record(slot, payload.into());
        }
        self.add_record(slot, kind, payload, None);
    }

    /// As [`Self::make_record`]. The log, the slot's tail and the links share the memory of these effects.
    #[cold]
    fn make_long_record(&mut self, slot: SlotId, mut effects: Vec<u8>) {
        if effects.len() >= PRUNED_BYTES_MIN {
            effects = without_deleted_keys(&effects).unwrap_or(effects);
        }
        // The tail counts only the record's length.
        effects.shrink_to(effects.len() + effects.len() / 32 + RECORD_HEADER_BYTES);
        let state = self.slot(slot);
        let epoch = state.lead().map_or(Epoch(0), |lead| lead.epoch);
        let header = RecordHeader { kind: RecordKind::Effects, slot, epoch, seq: state.last_seq.next() };
        let record = Bytes::from(into_record(&header, effects));
        self.add_record(slot, header.kind, &record[RECORD_HEADER_BYTES..], Some(&record));
    }

    /// `shared` is the complete record, if that exists already.
    fn add_record(&mut self, slot: SlotId, kind: RecordKind, payload: &[u8], shared: Option<&Bytes>) {
        let effects = if kind == RecordKind::Effects { payload } else { &[] };
        if !self.slot_reads.is_empty() {
            self.slot_reads.follow(&self.tables, slot, effects);
        }
        if let Some(source) = &mut self.copying.source {
            source.follow(slot, effects, self.tables.hasher());
        }
        let index = self.slots.index(slot);
        let state = &mut self.slots[index];
        let is_settled = state.last_seq <= state.commit;
        state.last_seq = state.last_seq.next();
        let seq = state.last_seq;
        if self.feed.is_on() {
            self.feed.add_record(&self.slots, slot, seq, seq, effects);
            if kind == RecordKind::Effects {
                self.cut.note_change();
            }
        }
        let state = &mut self.slots[index];
        if !self.config.options.log
            && state.replication.is_none()
            && is_settled
            && kind == RecordKind::Effects
        {
            // Only a checkpoint or a backup wants it, and no reply waits for that.
            state.commit = seq;
            return self.follow_checkpoint(index, payload);
        }
        let epoch = state.lead().map_or(Epoch(0), |lead| lead.epoch);
        let header = RecordHeader { kind, slot, epoch, seq };
        let start = self.turn.log.len();
        match shared {
            None => append_record(&mut self.turn.log, &header, payload),
            Some(record) => {
                self.primary.freeze_log(&self.config, &mut self.slots, &mut self.turn);
                self.turn.frozen.push(record.clone());
            }
        }
        let end = self.turn.log.len();
        let position = Position { epoch, seq };
        match self.turn.made.last_mut() {
            Some(last) if last.index == index && last.position.seq.next() == seq => last.position = position,
            _ => self.turn.made.push(Made { index, position }),
        }
        if kind == RecordKind::Effects {
            self.follow_checkpoint(index, payload);
        }
        let Some(lead) = self.slots[index].lead_mut() else { return };
        lead.changed_keys.iter_mut().for_each(|changed| changed.note(seq, effects));
        let record = shared.map_or_else(|| Record::Copied(&self.turn.log[start..end]), Record::Shared);
        let is_filling = self.primary.replicate(&self.config, lead, &header, record);
        match shared {
            None => self.turn.tails.push((index, seq, start..end)),
            Some(record) => self.primary.keep_tail(&self.config, &mut self.slots, index, seq, record.clone()),
        }
        if is_filling {
            self.transfers.pass_on(&mut context!(self), &mut self.primary, slot, payload);
        }
    }

    /// Ends the turn: what it leaves to be done.
    pub fn end_turn(&mut self) -> TurnOutput {
        let mut output = TurnOutput::default();
        self.end_turn_into(&mut output);
        TurnOutput { to_replicas: self.peers().take_sends(), ..output }
    }

    /// Whether [`Self::end_turn_into`] would have no output, as after most acks and syncs. The driver may then skip it, and the log.
    #[inline]
    pub fn is_turn_idle(&self) -> bool {
        let has_records = !self.turn.is_empty() || self.effects.has_changes();
        let has_steps = self.feed.is_on()
            || self.changes.has_work()
            || self.transfers.has_throttle_changes()
            || self.primary.may_have_bulk()
            || self.primary.has_transfers_in_flight();
        !(has_records || has_steps || self.turn.has_requests() || self.replica.has_answers())
    }

    /// As [`Self::end_turn`], into an output whose lists are empty. [`Peers::send_with`] must follow at once.
    pub fn end_turn_into(&mut self, output: &mut TurnOutput) {
        /// Both lists keep their memory.
        #[inline]
        fn pass_on<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
            if !from.is_empty() {
                std::mem::swap(from, to);
            }
        }

        let was_idle = cfg!(debug_assertions) && self.is_turn_idle();
        self.turn.more = false;
        self.queue_removal_events();
        self.transfers.apply_throttles(&mut context!(self));
        if self.changes.has_work() {
            if let Some(filled) = self.changes.take_batch(&self.config) {
                filled.into_iter().for_each(|index| self.step_change(index, Close::Now));
            }
            self.begin_changes();
        }
        self.primary.freeze_log(&self.config, &mut self.slots, &mut self.turn);
        self.feed.commit(&self.config, &self.slots, &self.turn);
        self.replica.take_answers(&mut output.to_primaries);
        output.can_send_bulk = self.primary.may_have_bulk() && self.announce_bulk();
        let turn = &mut self.turn;
        output.turn = turn.number;
        turn.number += 1;
        if turn.log_lost {
            turn.made.clear();
        } else if !turn.made.is_empty() {
            turn.unsure.push_back((output.turn, std::mem::take(&mut turn.made)));
        }
        if !self.config.options.log {
            turn.frozen.clear();
        }
        pass_on(&mut turn.frozen, &mut output.log);
        pass_on(&mut turn.dial, &mut output.dial);
        pass_on(&mut turn.set_aside, &mut output.set_aside);
        pass_on(&mut turn.evicting, &mut output.evicting);
        pass_on(&mut turn.log_reads, &mut output.log_reads);
        pass_on(&mut turn.changes, &mut output.changes);
        output.needs_sync = std::mem::take(&mut turn.needs_sync);
        output.quorum_held = turn.quorum_held.take();
        output.no_room = turn.no_room.take();
        output.more = turn.more;
        output.can_grant = std::mem::take(&mut turn.can_grant) && self.transfers.is_driver_granting;
        output.wants_indexing = std::mem::take(&mut turn.wants_indexing);
        debug_assert!(!was_idle || output.is_empty(), "an idle iteration has no output");
    }

    /// The log holds everything of the turns up to `turn` as firmly as `appendfsync` says.
    pub fn durable(&mut self, turn: u64) {
        while self.turn.unsure.front().is_some_and(|unsure| unsure.0 <= turn) {
            let (_, mut made) = self.turn.unsure.pop_front().expect("has a front");
            for Made { index, position } in made.drain(..) {
                if self.slots[index].note_own_durable(position) {
                    // Usually no replica has answered yet.
                    let state = &self.slots[index];
                    if state.lead().is_some_and(|lead| may_exceed(&self.config, lead, state.commit)) {
                        self.recompute_commit(index);
                    }
                    self.advance_change(index);
                } else if self.slots[index].replication.is_none() {
                    self.slots[index].commit = self.slots[index].commit.max(position.seq);
                    self.turn.news = true;
                }
            }
            if self.turn.made.capacity() == 0 && made.capacity() * size_of::<Made>() <= KEPT_BYTES {
                self.turn.made = made;
            }
        }
        self.turn.news |= self.turn.durable < self.turn.lone_turns;
        self.turn.durable = self.turn.durable.max(turn + 1);
        self.other_logs.durable(turn);
        self.turn.log_news = true;
    }

    /// Turns effects into records, each of which counts by itself.
    pub(crate) fn record_effects(&mut self) {
        self.queue_removal_events();
        let mut effects = self.effects.take();
        if let Some((slot, payload)) = effects.take_long_group(SHARED_BYTES_MIN) {
            self.make_long_record(slot, payload);
        }
        for (slot, payload) in effects.groups() {
            self.make_record(slot, RecordKind::Effects, payload);
        }
        self.effects.reuse(effects);
    }

    /// Records changes if anything needs them: the log, replicas, a checkpoint, a backup or the feed.
    pub(crate) fn refresh_recording(&mut self) {
        let in_cluster = self.config.is_member();
        let has_readers = !self.slot_reads.is_empty() || self.feed.is_on();
        self.effects
            .set_recording(self.config.options.log || in_cluster || self.checkpoint.is_some() || has_readers);
        // Readers outside the cluster need the names of removed members.
        self.effects.allow_ranges(!has_readers);
    }

    /// Whether the shard is a member's, and the next command's record on this slot reaches only complete copies.
    pub(crate) fn may_derive(&self, slot: SlotId) -> bool {
        let is_filling = |follower: &Follower| matches!(follower.state, FollowerState::Filling(_));
        let is_followed = !self.slot_reads.is_empty()
            || self.feed.is_on()
            || self.checkpoint.is_some()
            || self.copying.source.is_some()
            || self.slot(slot).lead().is_none_or(|lead| lead.followers.iter().any(is_filling));
        // The record of a transaction is made later, when something may have begun to follow.
        let is_recorded_at_once = !self.is_collecting && !self.locks.is_acting();
        is_recorded_at_once && !is_followed && self.config.is_member()
    }

    fn set_logged(&mut self, is_logged: bool) {
        self.config.options.log = is_logged;
        self.locks.forget_log();
        // A running checkpoint refers to the previous log.
        self.log().end_checkpoint();
    }

    /// Where in the log the next record will be.
    pub fn log_position(&self) -> LogPosition {
        self.turn.log_position(&self.config, &self.effects)
    }
}
