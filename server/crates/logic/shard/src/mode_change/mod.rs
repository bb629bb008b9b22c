//! Moves the keys of a [change of mode](carousel_cluster::config::ModeChange), which has the stages.
//!
//! The driver sends [`Step`]s to the primaries, in rounds that a [`Copier`] or a [`Pass`] decides. Each step may be repeated, and
//! may arrive late.

mod copier;
mod facts;
mod pass;
pub(crate) mod source;
pub(crate) mod table_steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use carousel_cluster::config::{CHANGE_DISTURBED, ChangeStage, ClusterState, ModeChange};
use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::prefixes::Rules;
use carousel_protocol::{Database, SlotId};
use serde::{Deserialize, Serialize};

pub use self::copier::{Copier, Reading};
pub use self::facts::Facts;
pub use self::pass::Pass;
use self::source::Source;
use crate::Refusal;
use crate::blob::Blob;

/// Stands in the place of a database beside copies that are the [usage data](carousel_commands::Tables::export_usage) of earlier ones.
pub(crate) const USAGE_DATA: Database = Database::RESERVED;

/// The steps that are sent together, at most one per slot.
pub type Round = Vec<(SlotId, Step)>;

/// A request to the primary of a slot. It is part of the peer protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// See [`ModeChange::attempt`].
    attempt: u64,
    /// The shard must have this version of the state, or a later one.
    version: u64,
    pub(crate) task: Task,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Adds up the memory of a database's keys. With `tags_of`, it adds up that of the hash tags of this slot instead.
    Measure { database: Database, tags_of: Option<SlotId>, from: Cursor },
    /// Reads from all sources on the slot's shard. The reads of an attempt count from 1, and the first names the `slots`.
    Read { number: u64, slots: Vec<SlotId>, reading: Reading },
    /// Applies what was read, as one record per item. The numbers of a slot's writes ascend.
    Write { number: u64, copies: Vec<(Database, Blob)> },
    /// Deletes strays.
    Sweep { from: Cursor },
    /// As `Measure`, for the keys that these rules move.
    MeasureMoving { database: Database, tags_of: Option<SlotId>, from: Cursor, rules: Rules },
}

/// Where a step goes on in a slot's tables.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    database: Database,
    position: u64,
}

/// The answer to a [`Step`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants' comments explain their fields")]
pub enum Progress {
    /// The memory of the keys that it has looked at, by their slots or by their tags. `next` is `None` if the slot is done.
    Measured { by_slot: Vec<(SlotId, u64)>, by_tag: Vec<(Blob, u64)>, next: Option<Cursor> },
    /// Effects by their target. `written_bytes` is what clients have written to the piece since the last read.
    Read { copies: Vec<(SlotId, Database, Blob)>, is_complete: bool, written_bytes: usize },
    /// The number of keys that the slot now has in each written database.
    Written(Vec<(Database, u64)>),
    /// Where to go on, unless the slot is done.
    Swept(Option<Cursor>),
    /// In place of `Written`, in a change with prefixes: the strays that the slot has got from each slot of the written keys.
    WrittenFrom(Vec<(Database, SlotId, u64)>),
}

impl Step {
    fn of(state: &ClusterState, task: Task) -> Self {
        let attempt = state.databases.change.as_ref().map_or(0, |change| change.attempt);
        Self { attempt, version: state.version, task }
    }

    pub(crate) fn writes(&self) -> bool {
        matches!(self.task, Task::Write { .. } | Task::Sweep { .. })
    }

    /// Checks the step against a shard's state.
    pub(crate) fn admit(&self, state: Option<&ClusterState>) -> Result<(), Refusal> {
        let Some(state) = state.filter(|state| state.version >= self.version) else {
            return Err(Refusal::ModeChange(Database::MAIN));
        };
        let is_of_attempt =
            |change: &&ModeChange| change.attempt == self.attempt || is_planted(Bug::LateWriteIsApplied);
        let is_admitted = match (state.databases.change.as_ref().filter(is_of_attempt), &self.task) {
            (_, Task::Measure { .. } | Task::MeasureMoving { .. }) => true,
            (None, _) => false,
            (Some(change), Task::Sweep { .. }) => change.stage == ChangeStage::Sweeping,
            (Some(change), Task::Read { .. } | Task::Write { .. }) => {
                change.is_copying()
                    && (change.epoch == state.last_epoch || is_planted(Bug::SwitchPastFailover))
            }
        };
        if is_admitted { Ok(()) } else { Err(disturbed()) }
    }
}

pub(crate) fn disturbed() -> Refusal {
    Refusal::Answer(format!("ERR {CHANGE_DISTURBED}"))
}

/// What a shard remembers while a piece is copied.
#[derive(Default)]
pub(crate) struct Copying {
    attempt: Option<u64>,
    pub(crate) source: Option<Box<Source>>,
    /// The number of the last write to each slot.
    written: BTreeMap<SlotId, u64>,
    /// In a change with prefixes, the strays by their database, their slot and that of their originals.
    pub(crate) strays: BTreeMap<(Database, SlotId, SlotId), u64>,
}

impl Copying {
    /// Forgets an attempt that has ended. Returns whether the same one goes on.
    pub(crate) fn adopt(&mut self, change: Option<&ModeChange>) -> bool {
        let attempt = change.filter(|change| change.is_copying()).map(|change| change.attempt);
        let goes_on = attempt.is_some() && attempt == self.attempt;
        if !goes_on {
            *self = Self { attempt, ..Self::default() };
        }
        goes_on
    }

    /// Records a write. Returns false for a duplicate.
    pub(crate) fn record_write(&mut self, slot: SlotId, number: u64) -> bool {
        let last = self.written.entry(slot).or_default();
        let is_new = number > *last;
        *last = number.max(*last);
        is_new || is_planted(Bug::LateWriteIsApplied)
    }

    /// Whether writes must wait for the next read.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.is_behind())
    }
}
