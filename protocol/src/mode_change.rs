//! What a cluster tells of a change of mode, which shards or unshards databases while they serve.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::feed::Cut;
use crate::ids::rule::Rule;
use crate::{Database, SlotId};

/// Where the keys of a changing database are. See [`Database::with_frontier`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Split {
    /// The slot that has the keys from the frontier on.
    pub home: SlotId,
    /// The frontier by which requests are routed.
    pub frontier: u16,
    /// The frontier that is not in use: the next one while a piece is copied, and the last one while its old copy is deleted.
    /// A key that is in its place only by this frontier is a *stray*, and is no part of the database.
    pub other_frontier: u16,
}

impl Split {
    /// A database that is entirely in its home, or else sharded.
    pub fn new(home: SlotId, is_unsharded: bool) -> Self {
        let frontier = if is_unsharded { 0 } else { SlotId::COUNT };
        Self { home, frontier, other_frontier: frontier }
    }

    /// The database as requests must name it.
    pub fn route(self, database: Database) -> Database {
        database.with_frontier(self.home, self.frontier)
    }

    /// The database in the layout that is not in use.
    pub fn other_route(self, database: Database) -> Database {
        database.with_frontier(self.home, self.other_frontier)
    }

    /// The numbers of the slots between the two frontiers.
    pub fn piece(self) -> Range<u16> {
        self.frontier.min(self.other_frontier)..self.frontier.max(self.other_frontier)
    }

    /// Whether the piece's strays are in the home. Otherwise they are in the slots of their names.
    pub fn has_strays_at_home(self) -> bool {
        self.other_frontier < self.frontier
    }

    /// Whether this slot may have strays.
    pub fn has_strays_in(self, slot: SlotId) -> bool {
        if self.has_strays_at_home() {
            slot == self.home
        } else {
            slot != self.home && self.piece().contains(&slot.get())
        }
    }
}

/// The databases that are changing their mode at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChangeLayout {
    /// They are on their way to being unsharded, and otherwise to being sharded.
    pub unshards: bool,
    /// By number.
    pub databases: BTreeMap<u16, Split>,
}

impl ChangeLayout {
    /// Whether a key in this slot is no part of its database.
    pub fn is_stray(&self, slot: SlotId, database: Database, key: &[u8]) -> bool {
        let split = self.databases.get(&database.get());
        split.is_some_and(|split| split.has_strays_in(slot) && split.route(database).slot_of(key) != slot)
    }
}

/// The reply of `CAROUSEL CUT ... LAYOUT`, which also succeeds during a change of mode.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct CutWithLayout {
    /// The reply without `LAYOUT`.
    #[serde(flatten)]
    pub cut: Cut,
    /// The change that was running. A reader takes it as a [`FollowedLayout`], because serde cannot read the numbers in
    /// [`Cut::homes`] through `flatten`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeLayout>,
}

/// Where a cluster's keys were at one moment. A standby gets it with `CAROUSEL DATABASE FOLLOW`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowedLayout {
    /// See [`Cut::homes`].
    pub homes: BTreeMap<u16, SlotId>,
    /// See [`CutWithLayout::change`].
    pub change: Option<ChangeLayout>,
}

/// The running change of mode.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeStatus {
    /// The databases that change.
    pub databases: Vec<u16>,
    /// The mode that they will have: `sharded` or `unsharded`.
    pub mode: String,
    /// The rules of those that will be partly sharded. `mode` then says only whether keys leave their home or return to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<(u16, Rule)>,
    /// It is taking them back to the mode that they had.
    pub is_cancelled: bool,
    /// The memory of the keys that have been copied to their new slots.
    pub bytes_done: u64,
    /// The memory of all keys that it moves. 0 until they are measured.
    pub bytes_total: u64,
    /// Why it cannot go on at the moment.
    pub obstacle: Option<String>,
}

impl ChangeStatus {
    /// How much is done, from 0 to 100.
    pub fn percent(&self) -> u64 {
        (100 * self.bytes_done).checked_div(self.bytes_total).unwrap_or(0).min(100)
    }
}

/// What a change of mode would take.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangeEstimate {
    /// About how many pieces would be moved.
    pub pieces: u64,
    /// The most that one node needs for a piece, beside its keys.
    pub extra_bytes: u64,
    /// The memory of the keys that would move.
    pub moved_bytes: Option<u64>,
    /// The part of that which would return to the homes of its databases.
    pub returning_bytes: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_slot;

    #[test]
    fn a_key_has_one_place_at_every_frontier_and_is_a_stray_only_in_its_other_place() {
        let key = b"foo";
        let home = SlotId::new(7).unwrap();
        let natural = key_slot(key);
        let frontiers = [0, 1, natural.get(), natural.get() + 1, SlotId::COUNT];
        for (frontier, other_frontier) in
            frontiers.into_iter().flat_map(|one| frontiers.map(|two| (one, two)))
        {
            let split = Split { home, frontier, other_frontier };
            let database = split.route(Database::new(3).unwrap());
            let (place, other) = if natural.get() < frontier { (natural, home) } else { (home, natural) };
            assert_eq!((database.get(), database.slot_of(key)), (3, place));
            assert_eq!(database.home().is_some(), frontier == 0);
            assert_eq!(database.is_sharded(), frontier == SlotId::COUNT);
            let layout = ChangeLayout { unshards: false, databases: [(3, split)].into() };
            assert!(!layout.is_stray(place, database, key));
            assert!(layout.is_stray(other, database, key) || !split.piece().contains(&natural.get()));
        }
    }
}
