//! Which databases are unsharded or partly sharded.
//!
//! A [`ModeChange`] changes modes.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::mode_change::Split;
use carousel_protocol::prefixes::{DatabaseRules, Division, Rule, Rules};
use carousel_protocol::{Database, NodeId, ShardId, SlotId};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::migrate::{Relocation, RelocationChange};
use super::mode_change::{ChangeEntry, ChangeStage, ModeChange};

/// The modes of all databases, by number.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseModes {
    /// The home of each unsharded or partly sharded database.
    pub homes: BTreeMap<u16, SlotId>,
    /// The rule of each partly sharded one. For a database of the running change, it is the last that applied to all its keys.
    pub rules: BTreeMap<u16, Rules>,
    /// Counts the moments at which keys have changed their slots by a rule. A `SCAN` starts again after each.
    pub rule_switches: u64,
    /// The running change of modes.
    pub change: Option<ModeChange>,
    /// The databases that an [old change](super::migrate) has closed.
    pub(super) closed: BTreeSet<u16>,
    /// The version of the state at which the last change of any kind began.
    pub closed_at: u64,
    /// The change that has closed them.
    pub(super) relocation: Option<Relocation>,
    /// The client ports stand for the whole cluster, as proxy ports do.
    pub is_standalone: bool,
    /// For databases that have changed their mode, a revision above all that they had before.
    pub revision_floors: BTreeMap<u16, u64>,
}

/// The modes that an operator asks for.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WantedModes {
    /// The databases that change.
    pub numbers: BTreeSet<u16>,
    /// Their new mode.
    pub is_unsharded: bool,
    /// The slots that some of them must get. A standby needs those of its source.
    pub homes: BTreeMap<u16, SlotId>,
    /// Whether the cluster becomes standalone. `None` leaves that as it is.
    pub is_standalone: Option<bool>,
}

/// A step of a change of modes. Only old logs have those before `Online`: see [`super::migrate`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DatabaseChange {
    /// Stops the writes to these databases.
    Close(BTreeSet<u16>),
    /// Gives up the change that began with this version.
    Open(u64),
    /// Sets the mode of the closed databases, and opens them.
    Set {
        /// The change is for the databases that this version has closed.
        closed_at: u64,
        /// The version at which they were found empty.
        expected_version: u64,
        /// Their new mode.
        is_unsharded: bool,
        /// The slots that some of them must get. A standby needs those of its source.
        homes: BTreeMap<u16, SlotId>,
    },
    /// Begins a relocation with this coordinator. The version of the entry is its id.
    Begin(NodeId, WantedModes),
    /// A step of the relocation with this id.
    Advance(u64, RelocationChange),
    /// A step of a [`ModeChange`].
    Online(ChangeEntry),
    /// Ends a change that one of the old steps has begun.
    EndOldChange,
}

impl DatabaseModes {
    /// The database as requests must name it: with its home, its frontier and its rules, if it has them.
    #[inline]
    pub fn route(&self, database: Database) -> Database {
        if self.change.is_none() && self.rules.is_empty() {
            return database.with_home(self.homes.get(&database.get()).copied());
        }
        self.division_of(database.get()).map_or(database.plain(), |division| division.route(database))
    }

    /// Where the keys of a database are. `None` if it is sharded, and does not change.
    pub fn division_of(&self, number: u16) -> Option<Division> {
        self.change.as_ref().and_then(|change| change.division_of(number)).or_else(|| {
            let rules = self.rules.get(&number).copied().unwrap_or_default();
            Some(Division { split: Split::new(*self.homes.get(&number)?, true), rules })
        })
    }

    /// Which keys of a database are spread, unless it is changing.
    pub fn rule_of(&self, number: u16) -> &'static Rule {
        match (self.rules.get(&number), self.homes.contains_key(&number)) {
            (Some(rules), _) => rules.narrow(),
            (None, true) => Rules::default().narrow(),
            (None, false) => Rules::default().wide(),
        }
    }

    /// The rules of all databases, for those who copy their slots.
    pub fn all_rules(&self) -> DatabaseRules {
        let mut all = DatabaseRules::default();
        all.rules.clone_from(&self.rules);
        all.changing_rules = self.change.as_ref().map(|change| change.rules.clone()).unwrap_or_default();
        all
    }

    /// Where the keys of a database are, if it is part of the running change.
    #[inline]
    pub fn split_of(&self, number: u16) -> Option<Split> {
        self.change.as_ref()?.layout.databases.get(&number).copied()
    }

    /// The databases that are not sharded, as [`Self::route`] gives them. They ascend by number.
    pub fn not_sharded(&self) -> Vec<Database> {
        let changing = self.change.iter().flat_map(|change| change.layout.databases.keys());
        let numbers: BTreeSet<_> = self.homes.keys().chain(changing).copied().collect();
        let routed = numbers.into_iter().filter_map(Database::new).map(|database| self.route(database));
        routed.filter(|database| !database.is_sharded()).collect()
    }

    /// Whether connections hold back all requests in a database, for the switch of a piece.
    pub fn is_paused(&self, number: u16) -> bool {
        let change = self.change.as_ref().filter(|change| change.is_paused());
        change.is_some_and(|change| change.is_followed || self.split_of(number).is_some())
    }

    /// Whether every database is sharded, and stays so.
    #[inline]
    pub fn is_default(&self) -> bool {
        self.homes.is_empty() && self.change.is_none()
    }

    /// Whether a change of modes is under way.
    pub fn is_changing(&self) -> bool {
        self.change.is_some() || self.has_old_change()
    }

    /// A number that changes when a change of modes begins, and when it ends. It is 0 before the first.
    pub fn layout_version(&self) -> u64 {
        2 * self.closed_at + u64::from(self.is_changing())
    }

    /// Whether a request that names its database so may begin now.
    pub fn is_open_as(&self, database: Database) -> bool {
        self.route(database) == database && !self.is_paused(database.get())
    }

    /// Whether shards let nothing change the keys of a database.
    #[inline]
    pub fn is_frozen(&self, number: u16) -> bool {
        self.change.as_ref().is_some_and(|change| change.stage == ChangeStage::Frozen)
            && self.split_of(number).is_some()
    }
}

impl ClusterState {
    /// The slots that the databases would get if a change began now.
    pub(crate) fn homes_for(&self, wanted: &WantedModes) -> BTreeMap<u16, SlotId> {
        if !wanted.is_unsharded {
            return BTreeMap::new();
        }
        let mut homes = wanted.homes.clone();
        homes.retain(|number, _| wanted.numbers.contains(number));
        let others: Vec<_> =
            wanted.numbers.iter().copied().filter(|number| !homes.contains_key(number)).collect();
        let slots = self.new_homes(others.len());
        homes.extend(others.into_iter().zip(slots));
        homes
    }

    pub(super) fn change_databases(
        &mut self,
        change: &DatabaseChange,
        version_before: u64,
    ) -> Result<(), String> {
        match change {
            DatabaseChange::Online(entry) => self.apply_to_mode_change(entry),
            old => self.apply_to_old_change(old, version_before),
        }
    }

    /// Gives the first `count` databases of a new cluster their homes. Their revisions will be above `revision`.
    pub(super) fn unshard_empty(&mut self, count: u16, revision: u64) {
        self.databases.homes = (0..).zip(self.new_homes(count.into())).collect();
        if revision > 0 {
            self.databases.revision_floors = (0..count).map(|number| (number, revision + 1)).collect();
        }
    }

    /// Free slots, each on the node and then on the shard that leads the fewest unsharded databases.
    pub(super) fn new_homes(&self, count: usize) -> Vec<SlotId> {
        let taken: BTreeSet<_> = self.databases.homes.values().copied().collect();
        // For each shard, how many it leads, and its free slots.
        let mut shards = BTreeMap::<(NodeId, ShardId), (usize, Vec<SlotId>)>::new();
        let mut by_node = BTreeMap::<NodeId, usize>::new();
        for run in self.slots.runs() {
            let node = run.primary();
            let shard_count = self.members.get(&run.primary()).map_or(1, |one| one.spec.shards);
            for slot in (run.first.get()..=run.last.get()).filter_map(SlotId::new) {
                let (led, free) = shards.entry((node, ShardId::of_slot(slot, shard_count))).or_default();
                let is_taken = taken.contains(&slot);
                *by_node.entry(node).or_default() += usize::from(is_taken);
                *led += usize::from(is_taken);
                free.extend((!is_taken).then_some(slot));
            }
        }
        let mut next = || {
            let usable = shards.iter_mut().filter(|(_, (_, free))| !free.is_empty());
            let ((node, _), (led, free)) =
                usable.min_by_key(|((node, _), (led, _))| (by_node[node], *led))?;
            *by_node.get_mut(node)? += 1;
            *led += 1;
            // Neighbouring slots move together, so homes are spread over the shard's slots.
            Some(free.swap_remove(*led * 6_007 % free.len()))
        };
        (0..count).map_while(|_| next()).collect()
    }
}
