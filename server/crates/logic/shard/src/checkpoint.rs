//! A shard's state as records, walked while writers go on: what a checkpoint holds.
//!
//! Slot after slot is walked as a transfer walks one: in chunks, and what changes in the part that was given already is
//! given as well. So when a slot's walk ends, what was given is the slot exactly as it is then, and the checkpoint says
//! which *position* of the log that is. A start applies the checkpoint and, of each slot's records in the log, those from
//! that position on. Nothing is copied, no slot waits for another, and most slots are walked in a single step.
//!
//! What is not in the tables:
//!
//! - Records that a follower has logged and not applied are given behind the table, as they are.
//! - A copy that is being built beside the old one is not given: the log is kept from where its building began, and those
//!   records are replayed from there.
//! - A transaction that holds the slot may yet come to nothing. So nothing counts before all of them have ended; see
//!   `Stage`.
//! - A copy that is replaced or dropped while its slot is walked makes that slot begin anew.
//!
//! Where there is no log to tell the rest, the checkpoint does: it also has what changes in slots that were walked already, until
//! it is [cut](Log::cut_checkpoint), on all shards at one moment.

use bytes::Bytes;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{EffectIter, SlotKeys};
use carousel_protocol::{Epoch, Seq, ShardId, SlotId};
pub use carousel_wal::extent::{CheckpointExtent, SlotStart};
use carousel_wal::record::{RecordHeader, RecordKind, append_record, append_record_with};
use carousel_wal::transactions::TransactionId;

use crate::transfer::Walk;
use crate::view::{Log, Stats};
use crate::{LockRequest, Shard};

/// Slots without keys that one step passes over at most.
const SLOTS_PER_STEP: usize = 64;
/// Bytes that a step leaves to be fetched together with the next one's.
const CHUNK_BYTES_MIN: usize = 64 * 1024;
/// What most of them find room in, so that they are not moved while they grow.
const CHUNK_BYTES_USUAL: usize = 2 * CHUNK_BYTES_MIN;

/// Names the checkpoint in its claim on a slot. Transactions are numbered from 1.
const CHECKPOINT: TransactionId = TransactionId { process: 0, shard: ShardId(0), number: 0 };

/// A checkpoint under way.
pub struct CheckpointWalk {
    /// By index, of each slot that has been walked the [reign](Shard::reign) in which it was. Whatever changes in the same one is given,
    /// where the checkpoint [has all](Self::has_all); where the slot was led elsewhere in between, that is not all.
    walked: Vec<Option<Epoch>>,
    /// The next one, while it is being walked.
    slot: Option<SlotWalk>,
    /// Records that were not fetched yet.
    out: Vec<u8>,
    extent: CheckpointExtent,
    /// What changes behind the walk is given, too: no log has it.
    has_all: bool,
}

struct SlotWalk {
    index: usize,
    walk: Walk,
    /// What is given is a staged copy, which is installed in the end: the slot is replicated.
    is_staged: bool,
}

/// What a step of a checkpoint leaves.
pub enum CheckpointStep {
    /// Records to be written, perhaps none; go on. Without a log this is so until the checkpoint is
    /// [cut](Log::cut_checkpoint).
    More(Vec<u8>),
    /// The last records to be written. All slots have been walked.
    Last(Vec<u8>, CheckpointExtent),
}

impl Log<'_> {
    /// Begins a checkpoint. One that was under way is given up.
    pub fn begin_checkpoint(&mut self) {
        let shard = &mut *self.0;
        let position = shard.log_position();
        // Without a log nothing else may be recording what writers do.
        shard.effects.set_recording(true);
        shard.checkpoint = Some(Box::new(CheckpointWalk {
            walked: Vec::with_capacity(shard.slots.len()),
            slot: None,
            out: Vec::with_capacity(CHUNK_BYTES_USUAL),
            extent: CheckpointExtent { replay_from: position, end: position, records: 0, keys: 0 },
            has_all: !shard.config.options.log,
        }));
    }

    /// Gives up the checkpoint under way, if there is one.
    pub fn end_checkpoint(&mut self) {
        self.0.checkpoint = None;
        self.0.locks.withdraw_claim(&mut self.0.turn, CHECKPOINT);
        self.0.refresh_recording();
    }

    /// Ends a checkpoint that has no log beside it: what was given, and its last records, are the shard as it is now. Of a transaction
    /// that is under way it has what that has done.
    ///
    /// # Panics
    /// If not [all slots have been walked](Stats::checkpoint_is_walked).
    pub fn cut_checkpoint(&mut self) -> (Vec<u8>, CheckpointExtent) {
        let checkpoint =
            self.0.checkpoint.take().filter(|checkpoint| checkpoint.walked.len() == self.0.slots.len());
        let checkpoint = checkpoint.expect("all slots have been walked");
        self.end_checkpoint();
        (checkpoint.out, checkpoint.extent)
    }

    /// Goes on with the checkpoint by about a chunk of a transfer.
    ///
    /// # Panics
    /// If none is under way.
    pub fn step_checkpoint(&mut self) -> CheckpointStep {
        let shard = &mut *self.0;
        let mut checkpoint = shard.checkpoint.take().expect("a checkpoint was begun");
        let limits = shard.config.options.limits;
        let before = checkpoint.out.len();
        let mut keys = 0;
        shard.locks.withdraw_claim(&mut shard.turn, CHECKPOINT);
        for _ in 0..SLOTS_PER_STEP {
            let index = checkpoint.slot.as_ref().map_or(checkpoint.walked.len(), |slot| slot.index);
            if shard.slots.states.get(index).is_some_and(|slot| slot.is_loading()) {
                break;
            }
            if shard.locks.is_lent(index) {
                // Without a claim, one borrower after the other could keep the slot away.
                shard.locks.claim(CHECKPOINT, 0, &LockRequest::Slots(vec![shard.slot_at(index)]));
                break;
            }
            let Some(mut slot) = checkpoint.slot.take() else {
                let next = checkpoint.walked.len();
                if next == shard.slots.len() && checkpoint.has_all {
                    break;
                }
                if next == shard.slots.len() {
                    let extent = checkpoint.extent;
                    let last = std::mem::take(&mut checkpoint.out);
                    shard.log().end_checkpoint();
                    return CheckpointStep::Last(last, extent);
                }
                checkpoint.slot = shard.begin_slot(next, &mut checkpoint);
                if checkpoint.slot.is_none() {
                    checkpoint.walked.push(shard.reign(next));
                }
                continue;
            };
            let id = shard.slot_at(slot.index);
            if slot.is_staged != shard.slots[slot.index].replication.is_some() {
                // It has come into a cluster since.
                checkpoint.give(RecordKind::Drop, id, Epoch(0), Seq(0), &[]);
                continue;
            }
            let chunk = slot.walk.step(&shard.tables, id, limits);
            keys += chunk.keys;
            checkpoint.extent.keys += chunk.keys;
            for part in chunk.parts {
                checkpoint.give_effects(id, slot.is_staged, shard.slots[slot.index].last_seq, &part);
            }
            if slot.walk.is_done() {
                shard.end_slot(&slot, &mut checkpoint);
                checkpoint.walked.push(shard.reign(slot.index));
            } else {
                checkpoint.slot = Some(slot);
            }
            if keys >= limits.chunk_keys as u64 || checkpoint.out.len() - before >= limits.chunk_bytes {
                break;
            }
        }
        let out = &mut checkpoint.out;
        let chunk = match out.len() >= CHUNK_BYTES_MIN {
            true => std::mem::replace(out, Vec::with_capacity(CHUNK_BYTES_USUAL)),
            false => Vec::new(),
        };
        shard.checkpoint = Some(checkpoint);
        CheckpointStep::More(chunk)
    }

    /// Puts what the records of a checkpoint read as in the place of the keys, from the slot of that index on. Returns where
    /// to go on: it is done in steps. To whoever walks a slot nothing has changed.
    pub fn read_again(&mut self, from: usize) -> Option<usize> {
        let shard = &mut *self.0;
        let mut cost = 0;
        for index in from..shard.slots.len() {
            let slot = shard.slot_at(index);
            let mut walk = Walk::new();
            let mut keys = SlotKeys::new();
            while !walk.is_done() {
                let chunk = walk.step(&shard.tables, slot, shard.config.options.limits);
                cost += chunk.cost;
                for effect in chunk.parts.iter().flat_map(|part| EffectIter::new(part)) {
                    let (database, effect) = effect.expect("own effects decode");
                    shard.tables.apply_to_copy(&mut keys, database, &effect);
                }
            }
            drop(shard.tables.replace(slot, keys));
            if cost >= shard.config.options.limits.chunk_bytes {
                return Some(index + 1);
            }
        }
        None
    }
}

impl Stats<'_> {
    /// Bytes of the checkpoint under way that were not fetched: they grow with what writers do.
    pub fn checkpoint_bytes(&self) -> usize {
        self.0.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.out.len())
    }

    /// Whether all slots have been walked of a checkpoint that is to be [cut](Log::cut_checkpoint).
    pub fn checkpoint_is_walked(&self) -> bool {
        self.0
            .checkpoint
            .as_ref()
            .is_some_and(|checkpoint| checkpoint.has_all && checkpoint.walked.len() == self.0.slots.len())
    }

    /// Whether the checkpoint cannot go on until a copy has been loaded from the log.
    pub fn checkpoint_waits_for_log(&self) -> bool {
        self.0
            .checkpoint
            .as_ref()
            .and_then(|checkpoint| self.0.slots.states.get(checkpoint.walked.len()))
            .is_some_and(|slot| slot.is_loading())
    }
}

impl Shard {
    /// `None` for a slot to which nothing ever happened.
    fn begin_slot(&self, index: usize, checkpoint: &mut CheckpointWalk) -> Option<SlotWalk> {
        let state = &self.slots[index];
        let slot = self.slot_at(index);
        let is_staged = state.replication.is_some();
        if !is_staged && state.last_seq == Seq(0) && self.tables.is_empty(slot) {
            return None;
        }
        if is_staged {
            checkpoint.give(RecordKind::InstallBegin, slot, Epoch(0), Seq(0), &STAGED);
        }
        Some(SlotWalk { index, walk: Walk::new(), is_staged })
    }

    /// All of the slot's table has been given.
    fn end_slot(&self, walk: &SlotWalk, checkpoint: &mut CheckpointWalk) {
        let state = &self.slots[walk.index];
        let slot = self.slot_at(walk.index);
        let mut start = SlotStart { all: self.log_position(), building: None };
        let mut epoch = Epoch(0);
        if let Some(replication) = state.replication.as_ref() {
            assert!(walk.is_staged, "a slot that becomes replicated is walked anew");
            if replication.promised > Epoch(0) {
                let payload = slot.get().to_le_bytes();
                checkpoint.give(RecordKind::Promise, slot, replication.promised, Seq(0), &payload);
            }
            // The table has what is applied, and what is only logged follows.
            let applied = replication.pending.front().map_or(state.last_seq, |(seq, _)| Seq(seq.0 - 1));
            if let Some(standing) = replication.standing(applied) {
                let history = replication.history.encode();
                epoch = standing.epoch;
                let payload = [&STAGED[..], &history].concat();
                checkpoint.give(RecordKind::InstallDone, slot, standing.epoch, standing.seq, &payload);
                let pending =
                    replication.pending.iter().filter(|_| !is_planted(Bug::CheckpointForgetsPending));
                for (_, record) in pending {
                    checkpoint.give_record(record);
                }
            }
            let incoming = replication.incoming.as_ref();
            let incoming = incoming.filter(|_| !is_planted(Bug::CheckpointForgetsBuilding));
            start.building = incoming.map(|incoming| incoming.logged_from);
        }
        let from = start.building.unwrap_or(start.all).min(start.all);
        let extent = &mut checkpoint.extent;
        extent.replay_from = extent.replay_from.min(from);
        extent.end = extent.end.max(start.all);
        checkpoint.give(RecordKind::CheckpointSlot, slot, epoch, state.last_seq, &start.encode());
    }

    /// The slot's table was changed by these effects: the checkpoint under way, if there is one, gets those that it must have.
    #[inline]
    pub(crate) fn follow_checkpoint(&mut self, index: usize, effects: &[u8]) {
        if self.checkpoint.is_some() {
            self.follow_checkpoint_slowly(index, effects);
        }
    }

    #[cold]
    fn follow_checkpoint_slowly(&mut self, index: usize, effects: &[u8]) {
        let id = self.slot_at(index);
        let last_seq = self.slots[index].last_seq;
        let reign = self.reign(index);
        let Some(checkpoint) = self.checkpoint.as_mut() else { return };
        if checkpoint.has_all
            && let Some(epoch) = reign
            && checkpoint.walked.get(index) == Some(&reign)
        {
            return checkpoint.give(RecordKind::Effects, id, epoch, last_seq, effects);
        }
        let Some(slot) = checkpoint.slot.as_mut().filter(|slot| slot.index == index) else { return };
        let passed = slot.walk.follow(effects, self.tables.hasher());
        if !passed.is_empty() && !is_planted(Bug::CheckpointMissesTail) {
            let is_staged = slot.is_staged;
            checkpoint.give_effects(id, is_staged, last_seq, &passed);
        }
    }

    /// In which epoch all that changes in a slot is made here: 0 on a node in no cluster, `None` where others lead it.
    fn reign(&self, index: usize) -> Option<Epoch> {
        let state = &self.slots[index];
        let epoch = state.lead().map(|lead| lead.epoch);
        epoch.or_else(|| state.replication.is_none().then_some(Epoch(0)))
    }

    /// The slot's copy is another one now: if it is being walked, that begins anew.
    pub(crate) fn walk_slot_anew(&mut self, index: usize) {
        let slot = self.slot_at(index);
        let Some(checkpoint) = self.checkpoint.as_mut() else { return };
        if checkpoint.slot.take_if(|walk| walk.index == index).is_some() {
            checkpoint.give(RecordKind::Drop, slot, Epoch(0), Seq(0), &[]);
        }
    }
}

/// Marks the staged copies of a checkpoint: attachments of links are numbered from 1.
const STAGED: [u8; 8] = [0; 8];

impl CheckpointWalk {
    fn give(&mut self, kind: RecordKind, slot: SlotId, epoch: Epoch, seq: Seq, payload: &[u8]) {
        self.extent.records += 1;
        append_record(&mut self.out, &RecordHeader { kind, slot, epoch, seq }, payload);
    }

    fn give_effects(&mut self, slot: SlotId, is_staged: bool, seq: Seq, effects: &[u8]) {
        if is_staged {
            self.extent.records += 1;
            let header = RecordHeader { kind: RecordKind::InstallPart, slot, epoch: Epoch(0), seq: Seq(0) };
            append_record_with(&mut self.out, &header, |out| {
                out.extend_from_slice(&STAGED);
                out.extend_from_slice(effects);
            });
        } else {
            self.give(RecordKind::Effects, slot, Epoch(0), seq, effects);
        }
    }

    fn give_record(&mut self, record: &Bytes) {
        self.extent.records += 1;
        self.out.extend_from_slice(record);
    }
}

#[cfg(test)]
mod tests {
    use carousel_commands::DataDigest;
    use carousel_protocol::resp::Version;
    use carousel_wal::record::decode_record;

    use super::*;
    use crate::CommitWait;
    use crate::testing::{NOW, lone_shard, request, room, run, run_in};

    fn digest(shard: &Shard) -> String {
        let mut digest = DataDigest::default();
        let mut next = Some(0);
        while let Some(from) = next {
            next = digest.take_in(&shard.tables, from, &|_| true, NOW.unix_ms);
        }
        digest.into_text()
    }

    #[test]
    fn no_reply_waits_for_a_checkpoint_without_a_log() {
        let mut shard = lone_shard();
        shard.log().end_log();
        shard.log().begin_checkpoint();
        while !shard.stats().checkpoint_is_walked() {
            shard.log().step_checkpoint();
        }
        let before = shard.stats().checkpoint_bytes();
        let holds = request("SET a 1").execute(&mut shard, NOW, Version::Resp2, &mut Vec::new(), &room);
        assert_eq!(holds, Ok(vec![CommitWait::None]));
        assert!(shard.stats().checkpoint_bytes() > before, "it has the write");
    }

    /// Without a log the checkpoint has to have everything.
    #[test]
    fn a_checkpoint_without_a_log_is_the_shard_as_it_was_when_it_was_cut() {
        let mut shard = lone_shard();
        shard.log().end_log();
        for i in 0..3_000 {
            run(&mut shard, &format!("SET key:{i} {i}"));
            run(&mut shard, &format!("RPUSH list {i}"));
        }
        shard.log().begin_checkpoint();
        let mut records = Vec::new();
        let mut i = 0;
        let mut step = |shard: &mut Shard| {
            let CheckpointStep::More(chunk) = shard.log().step_checkpoint() else {
                panic!("nobody has cut it")
            };
            records.extend(chunk);
        };
        while !shard.stats().checkpoint_is_walked() {
            step(&mut shard);
            // Slots that were walked, that are being walked, and that are to come.
            for line in [
                format!("RENAME key:{i} renamed:{i}"),
                format!("LPUSH list {i}"),
                "LTRIM list 0 -2".into(),
                format!("APPEND key:{} x", 3_000 - i % 1_000),
            ] {
                run(&mut shard, &line);
            }
            i += 1;
        }
        run(&mut shard, "SWAPDB 0 1");
        run(&mut shard, "DEL list");
        run(&mut shard, "RPUSH list last");
        step(&mut shard);
        let (rest, extent) = shard.log().cut_checkpoint();
        records.extend(rest);
        run(&mut shard, "SET later 1");
        run(&mut shard, "DEL later");

        let mut found = lone_shard();
        let mut rest = records.as_slice();
        let mut count = 0;
        while let Some((header, payload, len)) = decode_record(rest).expect("they are sound") {
            found.log().replay(header, payload).expect("they make sense");
            (rest, count) = (&rest[len..], count + 1);
        }
        assert_eq!((digest(&found), count), (digest(&shard), extent.records));
    }

    #[test]
    fn what_is_read_again_is_what_was_there() {
        let mut shard = lone_shard();
        run(&mut shard, "MSET a 1 b 2 c 3");
        run_in(&mut shard, 3, "RPUSH l x y");
        assert_eq!(digest(&shard), "319ff443275ee8ef101252adeb3d83f8ea79a162", "as redis-server says");
        for i in 0..2_000 {
            run(&mut shard, &format!("HSET h {i} {i}"));
            run_in(&mut shard, 3, &format!("ZADD z{} {i} m", i % 1_000));
        }
        run(&mut shard, "PEXPIRE h 1000");
        let before = digest(&shard);
        let used_bytes = shard.tables.used_bytes();
        let mut next = Some(0);
        while let Some(from) = next {
            next = shard.log().read_again(from);
        }
        assert_eq!(digest(&shard), before);
        assert!(shard.tables.used_bytes() <= used_bytes, "and nothing is there twice");
    }
}
