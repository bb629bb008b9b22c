//! Moves the keys of a [`carousel_cluster::config::Relocation`], the change of mode of peer protocol 7.
//!
//! A key is a *stray* if it is not in the slot that its database's present mode gives it. No request on keys finds a stray.
//! Before the switch the copies are strays, and after it the originals are. So one sweep cleans up after a success and
//! after an abort.
//!
//! A [`Mover`] on the coordinator sends [`Step`]s to the primaries. Each may be repeated, and may arrive late.

pub(crate) mod keys;
mod mover;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use carousel_cluster::config::{ClusterState, RELOCATION_DISTURBED, RelocationStage};
use carousel_commands::{ItemPosition, Tables, revision_of, sessions_of};
use carousel_protocol::{Database, SlotId};
use serde::{Deserialize, Serialize};

pub use self::mover::Mover;
use crate::Refusal;
use crate::blob::Blob;

/// A request to the primary of a slot. It is part of the peer protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The relocation, by the version at which it began.
    id: u64,
    /// A version that has the step's stage.
    version: u64,
    pub(crate) database: Database,
    pub(crate) task: Task,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Reads keys that belong elsewhere in the new mode. The budget is in bytes and their like.
    Read { from: Cursor, budget: usize },
    /// Applies what was read. The numbers of one database's writes ascend.
    Write { number: u64, effects: Blob },
    /// Deletes strays.
    Sweep { from: Cursor, budget: usize },
}

/// Where a read or a sweep of one table goes on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// `None` after the last key.
    position: Option<u64>,
    /// The collections before that position which are not complete yet.
    unfinished: Vec<(Blob, ItemPosition)>,
}

/// The answer to a [`Step`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The effects that make the keys of a read, by their new slots.
    pub(crate) copies: Vec<(SlotId, Blob)>,
    /// `None` if the slot is done.
    pub(crate) next: Option<Cursor>,
}

impl Step {
    pub(crate) fn writes(&self) -> bool {
        !matches!(self.task, Task::Read { .. })
    }

    /// Checks the step against a shard's state. Returns the database in the mode that the step works towards.
    pub(crate) fn admit(&self, state: Option<&ClusterState>) -> Result<Database, Refusal> {
        let Some(state) = state.filter(|state| state.version >= self.version) else {
            return Err(Refusal::ModeChange(self.database));
        };
        let modes = &state.databases;
        match (modes.relocation.as_ref().filter(|_| modes.closed_at == self.id), &self.task) {
            (Some(relocation), Task::Sweep { .. }) if relocation.stage == RelocationStage::Sweeping => {
                Ok(modes.route(self.database))
            }
            // Another primary would not know which writes it has had.
            (Some(relocation), Task::Read { .. } | Task::Write { .. })
                if relocation.stage == RelocationStage::Copying && relocation.epoch == state.last_epoch =>
            {
                Ok(relocation.other_route(self.database))
            }
            _ => Err(Refusal::Answer(format!("ERR {RELOCATION_DISTURBED}"))),
        }
    }
}

/// The last write that each slot has applied in the present relocation. Databases are copied in ascending order.
#[derive(Default)]
pub(crate) struct AppliedWrites(BTreeMap<SlotId, (Database, u64)>);

impl AppliedWrites {
    /// Records a write. Returns false for a duplicate.
    pub(crate) fn record(&mut self, slot: SlotId, database: Database, number: u64) -> bool {
        let last = self.0.entry(slot).or_default();
        let is_new = (database, number) > *last;
        if is_new {
            *last = (database, number);
        }
        is_new
    }
}

/// What a relocation must know of the coordination state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Coordination {
    /// The databases that have sessions.
    pub with_sessions: BTreeSet<u16>,
    /// The highest revision.
    pub revision: u64,
}

impl Coordination {
    /// That of all copies on a shard. The sessions of a standby do not count, because they are its source's.
    pub fn of(tables: &Tables) -> Self {
        let mut found = Self::default();
        let slots =
            tables.coordinated_slots().into_iter().filter_map(|index| tables.local_slots().slot_at(index));
        for slot in slots {
            found.revision = found.revision.max(revision_of(tables, slot).unwrap_or(0));
            if !tables.is_standby(slot) {
                found.with_sessions.extend(sessions_of(tables, slot).iter().map(|(id, _)| id.database.get()));
            }
        }
        found
    }

    /// Adds that of other shards.
    pub fn merge(&mut self, other: Self) {
        self.with_sessions.extend(other.with_sessions);
        self.revision = self.revision.max(other.revision);
    }
}
