//! Where a checkpoint and each of its slots stand in the log.

use crate::record::{LogPosition, RecordKind};

/// What of the log belongs to a checkpoint, and how much is in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CheckpointExtent {
    /// The log is replayed from here: nothing before it is needed.
    pub replay_from: LogPosition,
    /// Every slot is in the checkpoint as it was here, or before.
    pub end: LogPosition,
    /// Records.
    pub records: u64,
    /// Keys.
    pub keys: u64,
}

/// Of one slot in one checkpoint: from where on its records in the log are to be replayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SlotStart {
    /// From here on all of them.
    pub all: LogPosition,
    /// From here on those that build a copy beside the old one, if one was being built.
    pub building: Option<LogPosition>,
}

impl SlotStart {
    /// The payload of a `CheckpointSlot` record.
    pub fn encode(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.all.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.building.map_or(u64::MAX, |position| position.0).to_le_bytes());
        bytes
    }

    /// Reads the payload of a `CheckpointSlot` record, or `None` where it is none.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (all, building) = payload.split_first_chunk()?;
        let building = u64::from_le_bytes(building.try_into().ok()?);
        Some(Self {
            all: LogPosition(u64::from_le_bytes(*all)),
            building: (building != u64::MAX).then_some(LogPosition(building)),
        })
    }

    /// Is a record of that kind, at that position, not in the checkpoint?
    pub fn admits(self, kind: RecordKind, position: LogPosition) -> bool {
        position >= self.all
            || kind.is_staged() && self.building.is_some_and(|from| position >= from)
            // Promises of many slots are one record, and no promise is ever taken back.
            || kind == RecordKind::Promise
            // What they say of transactions is not about one slot.
            || matches!(kind, RecordKind::Begin | RecordKind::Commit | RecordKind::Settled)
    }
}
