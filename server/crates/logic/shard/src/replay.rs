//! Building a shard from its log at the start.

use carousel_commands::{EffectError, EffectIter, SlotKeys, Tables};
use carousel_protocol::{Epoch, Seq, SlotId};
use carousel_wal::record::{LogPosition, RecordHeader, RecordKind};

use crate::key_set::KeySet;
use crate::slot::{Incoming, LinkId, Serve};
use crate::transfer::Walk;
use crate::view::Log;
use crate::{Shard, ShardConfig};

/// No link has this number: it marks a copy that the log is building.
const FROM_LOG: LinkId = LinkId(u64::MAX);

/// A record that is sound by its checksum makes no sense: written by a bug or a newer version.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// Its effects do not decode.
    #[error("record of slot {slot} at seq {seq}: {source}")]
    Effects {
        /// The record's slot.
        slot: SlotId,
        /// The record's seq.
        seq: Seq,
        /// Why.
        source: EffectError,
    },
    /// Its payload is not what its kind has.
    #[error("record of slot {slot} at seq {seq}: malformed {kind:?} payload")]
    Payload {
        /// The record's slot.
        slot: SlotId,
        /// The record's seq.
        seq: Seq,
        /// Its kind.
        kind: RecordKind,
    },
}

pub(crate) fn dump_keys(config: &ShardConfig, tables: &Tables, slot: SlotId, write: &mut dyn FnMut(&[u8])) {
    let mut walk = Walk::new();
    while !walk.is_done() {
        let chunk = walk.step(tables, slot, config.options.limits);
        chunk.parts.iter().for_each(|effects| write(effects));
    }
}

impl Log<'_> {
    /// Applies a record of the log. The parts of a rewind take effect at once, so the caller must leave out the `RewindBegin` of one
    /// that the log does not [have to its end](carousel_wal::recover::Transfers).
    ///
    /// # Errors
    /// The record makes no sense; the start must stop.
    pub fn replay(&mut self, header: RecordHeader, payload: &[u8]) -> Result<(), ReplayError> {
        let shard = &mut *self.0;
        let RecordHeader { kind, slot, epoch, seq } = header;
        let malformed = || ReplayError::Payload { slot, seq, kind };
        if kind == RecordKind::Promise {
            return shard.replay_promise(epoch, payload).ok_or_else(malformed);
        }
        let Some(index) = shard.slots.own_index(slot) else { return Ok(()) };
        match kind {
            RecordKind::Effects => {
                shard.replay_effects(slot, seq, payload, false)?;
                shard.replay_position(index, epoch, seq);
            }
            RecordKind::Barrier => shard.replay_position(index, epoch, seq),
            RecordKind::Promise => unreachable!("handled above: it is about many slots"),
            RecordKind::Drop => {
                shard.drop_copy(slot);
                shard.turn.log.clear(); // it is in the log already
            }
            RecordKind::InstallBegin | RecordKind::RewindBegin => {
                let attach = payload.try_into().map(u64::from_le_bytes).map_err(|_| malformed())?;
                let logged_from = LogPosition(0);
                shard.slots[index].replication_mut().incoming = Some(Box::new(Incoming {
                    link: FROM_LOG,
                    attach,
                    keys: SlotKeys::new(),
                    logged_from,
                    is_on_disk: false,
                    surplus: (kind == RecordKind::RewindBegin).then(KeySet::default),
                }));
            }
            RecordKind::InstallPart => {
                let (attach, effects) = payload.split_first_chunk().ok_or_else(malformed)?;
                let attach = u64::from_le_bytes(*attach);
                let replication = shard.slots[index].replication_mut();
                if replication.incoming.as_ref().is_some_and(|incoming| incoming.attach == attach) {
                    shard.replay_effects(slot, seq, effects, true)?;
                }
            }
            RecordKind::InstallDone => {
                let (attach, history) = payload.split_first_chunk().ok_or_else(malformed)?;
                let attach = u64::from_le_bytes(*attach);
                let history = postcard::from_bytes(history).map_err(|_| malformed())?;
                let replication = shard.slots[index].replication_mut();
                if let Some(incoming) = replication.incoming.take_if(|incoming| incoming.attach == attach) {
                    replication.history = history;
                    if incoming.surplus.is_none() {
                        drop(shard.tables.replace(slot, incoming.keys));
                    }
                    shard.replay_copy(index, seq);
                }
            }
            RecordKind::SetPosition => {
                let history = postcard::from_bytes(payload).map_err(|_| malformed())?;
                shard.slots[index].replication_mut().history = history;
                shard.replay_copy(index, seq);
            }
            RecordKind::CheckpointSlot => {
                let state = &mut shard.slots[index];
                let is_complete = match state.replication.as_mut() {
                    Some(replication) => {
                        replication.incoming = None;
                        replication.complete
                    }
                    None => false,
                };
                if !is_complete {
                    state.last_seq = seq;
                    state.commit = seq;
                }
            }
            RecordKind::Start | RecordKind::CleanStop | RecordKind::WriteEnd | RecordKind::CheckpointEnd => {}
            // What they say was decided before anything was replayed.
            RecordKind::Begin | RecordKind::Commit | RecordKind::Settled => {}
        }
        Ok(())
    }

    /// The process begins. `whole`: what the log had is everything that the node ever acknowledged, so every copy
    /// in it is whole.
    pub fn begin(&mut self, whole: bool) {
        self.0.config.begun = Some(whole);

        for index in 0..self.0.slots.len() {
            if let Some(replication) = self.0.slots[index].replication.as_mut() {
                replication.whole = whole && replication.complete;
            }
        }
    }

    /// The log has ended: what it was still building is not a copy.
    pub fn replay_done(&mut self) {
        let shard = &mut *self.0;
        for index in 0..shard.slots.len() {
            let Some(replication) = shard.slots[index].replication.as_mut() else { continue };
            let unfinished = replication.incoming.take();
            assert!(
                unfinished.is_none_or(|incoming| incoming.surplus.is_none()),
                "half a rewind was replayed"
            );
            // A node that brought keys into a cluster may have sealed the slot before it first served it.
            if !replication.complete && !shard.tables.is_empty(shard.slot_at(index)) {
                shard.make_copy_of_lone_keys(index);
            }
        }
        shard.turn.log.clear();
    }
}

impl Shard {
    fn replay_promise(&mut self, epoch: Epoch, payload: &[u8]) -> Option<()> {
        for bytes in payload.chunks(2) {
            let sealed = SlotId::new(u16::from_le_bytes(bytes.try_into().ok()?))?;
            if let Some(index) = self.slots.own_index(sealed) {
                let replication = self.slots[index].replication_mut();
                replication.promised = replication.promised.max(epoch);
            }
        }
        Some(())
    }

    /// The shard's whole state as records: what a log must have to give it back.
    pub fn dump(&self, write: &mut dyn FnMut(RecordHeader, &[u8])) {
        for slot in self.tables.slots() {
            let state = self.slot(slot);
            let Some(replication) = state.replication.as_ref() else {
                let header =
                    RecordHeader { kind: RecordKind::Effects, slot, epoch: Epoch(0), seq: state.last_seq };
                dump_keys(&self.config, &self.tables, slot, &mut |effects| write(header, effects));
                if state.last_seq > Seq(0) && self.tables.is_empty(slot) {
                    // Readers of the feed would take a lower seq for a loss.
                    write(header, &[]);
                }
                continue;
            };
            let header = |kind, epoch, seq| RecordHeader { kind, slot, epoch, seq };
            if replication.promised > Epoch(0) {
                write(header(RecordKind::Promise, replication.promised, Seq(0)), &slot.get().to_le_bytes());
            }
            let Some(standing) = replication.standing(state.last_seq) else { continue };
            let attach = 0u64.to_le_bytes();
            write(header(RecordKind::InstallBegin, Epoch(0), Seq(0)), &attach);
            dump_keys(&self.config, &self.tables, slot, &mut |effects| {
                write(header(RecordKind::InstallPart, Epoch(0), Seq(0)), &[&attach[..], effects].concat());
            });
            let history = replication.history.encode();
            let done = header(RecordKind::InstallDone, standing.epoch, standing.seq);
            write(done, &[&attach[..], &history].concat());
        }
    }

    fn replay_effects(
        &mut self,
        slot: SlotId,
        seq: Seq,
        effects: &[u8],
        staged: bool,
    ) -> Result<(), ReplayError> {
        let index = self.slots.index(slot);
        let incoming = self.slots[index].replication.as_mut().and_then(|r| r.incoming.as_mut());
        let mut incoming = incoming.filter(|incoming| staged && incoming.surplus.is_none());
        for effect in EffectIter::new(effects) {
            let (database, effect) = effect.map_err(|source| ReplayError::Effects { slot, seq, source })?;
            match incoming.as_mut() {
                Some(incoming) => self.tables.apply_to_copy(&mut incoming.keys, database, &effect),
                None => self.tables.apply(slot, database, &effect),
            }
        }
        Ok(())
    }

    fn replay_position(&mut self, index: usize, epoch: Epoch, seq: Seq) {
        if epoch > Epoch(0) {
            let replication = self.slots[index].replication_mut();
            if epoch > replication.history.last_epoch() {
                replication.history.begin(epoch, seq);
            }
            self.replay_copy(index, seq);
        } else {
            self.slots[index].last_seq = seq;
            self.slots[index].commit = seq;
        }
    }

    fn replay_copy(&mut self, index: usize, seq: Seq) {
        let slot = &mut self.slots[index];
        slot.last_seq = seq;
        slot.commit = seq;
        let replication = slot.replication_mut();
        replication.complete = true;
        // A member's copy is not a lone node's to serve, whatever became of the node's memory of its cluster.
        self.slots.set_serve(index, Serve::Elsewhere);
    }
}
