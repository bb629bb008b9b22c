//! What the driver of a change of mode must know of each shard.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::{
    Tables, is_stray_session, obstacle_of_session, obstacles_to_rules, revision_of, sessions_of,
};
use carousel_protocol::prefixes::Rules;
use serde::{Deserialize, Serialize};

/// An operator is told of so many sessions at a time.
const SESSIONS_MAX: usize = 5;

/// The facts of one shard, or of several.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Facts {
    /// The highest revision.
    pub revision: u64,
    /// Some of the sessions that cannot move, and of the locks and tracked keys that cannot be spread, each with the reason.
    pub pinned_sessions: BTreeSet<String>,
    /// A database has been flushed during the present attempt.
    pub was_flushed: bool,
    /// Some slot follows another cluster.
    pub is_standby: bool,
}

impl Facts {
    /// Those of all copies on a shard, for a change of these databases. Those with prefixes have `rules`.
    pub fn of(tables: &Tables, numbers: &BTreeSet<u16>, rules: &BTreeMap<u16, Rules>) -> Self {
        let mut facts = Self { was_flushed: tables.modes.was_flushed(), ..Self::default() };
        for slot in
            tables.coordinated_slots().into_iter().filter_map(|index| tables.local_slots().slot_at(index))
        {
            facts.revision = facts.revision.max(revision_of(tables, slot).unwrap_or(0));
            if tables.is_standby(slot) {
                // Its sessions are those of its source.
                facts.is_standby = true;
                continue;
            }
            let sessions = sessions_of(tables, slot).into_iter().map(|(id, _)| id);
            let moves =
                |number| numbers.contains(&number) && rules.get(&number).is_none_or(|it| it.moves_sessions());
            let moving = sessions.filter(|id| moves(id.database.get()) && !is_stray_session(tables, *id));
            facts.add_sessions(moving.filter_map(|id| obstacle_of_session(tables, id)));
            if !rules.is_empty() {
                facts.add_sessions(obstacles_to_rules(tables, slot, rules));
            }
        }
        facts
    }

    /// Adds those of other shards.
    pub fn merge(&mut self, other: Self) {
        self.revision = self.revision.max(other.revision);
        self.was_flushed |= other.was_flushed;
        self.is_standby |= other.is_standby;
        self.add_sessions(other.pinned_sessions.into_iter());
    }

    fn add_sessions(&mut self, sessions: impl Iterator<Item = String>) {
        self.pinned_sessions.extend(sessions.take(SESSIONS_MAX.saturating_sub(self.pinned_sessions.len())));
    }
}
