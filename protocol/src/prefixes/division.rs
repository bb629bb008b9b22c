//! Where the keys of changing databases are, by their rules and frontiers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Rule, Rules};
use crate::mode_change::{ChangeLayout, Split};
use crate::{Database, SlotId};

/// A [`Split`] whose frontiers apply only to the keys that its rules move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Division {
    /// The home and the frontiers.
    pub split: Split,
    /// Which keys move.
    pub rules: Rules,
}

impl Division {
    /// The database as requests must name it.
    pub fn route(self, database: Database) -> Database {
        database.with_rules(self.split.home, self.split.frontier, self.rules)
    }

    /// The database in the layout that is not in use.
    pub fn other_route(self, database: Database) -> Database {
        database.with_rules(self.split.home, self.split.other_frontier, self.rules)
    }

    /// Whether the slots of the keys' names also have keys that do not move.
    pub fn has_staying_keys_outside_home(self) -> bool {
        *self.rules.narrow() != Rule::NONE
    }

    /// Whether the database has nothing but strays in this slot.
    pub fn has_only_strays_in(self, slot: SlotId) -> bool {
        slot != self.split.home && self.split.has_strays_in(slot) && !self.has_staying_keys_outside_home()
    }

    /// Whether strays and other keys may share the database's table in this slot.
    pub fn has_strays_among_keys_in(self, slot: SlotId) -> bool {
        self.split.has_strays_in(slot) && !self.has_only_strays_in(slot)
    }
}

/// The databases of a running change, by number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Divisions(pub BTreeMap<u16, Division>);

impl Divisions {
    /// A database without `rules` changes between unsharded and sharded.
    pub fn new(layout: &ChangeLayout, rules: &BTreeMap<u16, Rules>) -> Self {
        let rules_of = |number| rules.get(number).copied().unwrap_or_default();
        Self(
            layout
                .databases
                .iter()
                .map(|(number, &split)| (*number, Division { split, rules: rules_of(number) }))
                .collect(),
        )
    }

    /// That of one database.
    #[inline]
    pub fn of(&self, database: Database) -> Option<Division> {
        self.0.get(&database.get()).copied()
    }

    /// Whether a key in this slot is no part of its database.
    pub fn is_stray(&self, slot: SlotId, database: Database, key: &[u8]) -> bool {
        self.of(database)
            .is_some_and(|it| it.split.has_strays_in(slot) && it.route(database).slot_of(key) != slot)
    }
}

/// The prefixes of a cluster's databases at one moment. `CAROUSEL CUT ... RULES` adds these fields to its reply.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DatabaseRules {
    /// The rule of each partly sharded database, paired with itself.
    pub rules: BTreeMap<u16, Rules>,
    /// Those of the running change that have prefixes. They take precedence.
    pub changing_rules: BTreeMap<u16, Rules>,
}

impl DatabaseRules {
    /// Whether no database has prefixes.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.changing_rules.is_empty()
    }

    /// A database that does not change, as requests must name it. `homes` are those of the same moment.
    pub fn route(&self, homes: &BTreeMap<u16, SlotId>, database: Database) -> Database {
        match (homes.get(&database.get()), self.rules.get(&database.get())) {
            (Some(home), Some(rules)) => database.with_rules(*home, 0, *rules),
            (home, _) => database.with_home(home.copied()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_slot;

    const HOME: SlotId = SlotId::new(7).unwrap();

    fn rules_in_order() -> [Rule; 5] {
        let names = |names: &[&str]| names.iter().map(|name| (*name).into()).collect();
        [
            Rule::NONE,
            Rule::Only(names(&["a"])),
            Rule::Only(names(&["a", "b"])),
            Rule::Except(names(&["q"])),
            Rule::ALL,
        ]
    }

    #[test]
    fn a_key_moves_only_if_the_rules_differ_on_it_and_both_ends_are_those_of_the_rules_alone() {
        let all = rules_in_order();
        for (narrow, wide) in (0..all.len()).flat_map(|at| all[at + 1..].iter().map(move |wide| (at, wide))) {
            let (narrow, rules) = (&all[narrow], Rules::between(&all[narrow], wide));
            let at = |frontier| Database::MAIN.with_rules(HOME, frontier, rules);
            assert_eq!(at(0), Database::MAIN.with_rules(HOME, 0, Rules::of(narrow)));
            assert_eq!(at(SlotId::COUNT), Database::MAIN.with_rules(HOME, 0, Rules::of(wide)));
            assert_eq!(
                (at(0).home().is_some(), at(SlotId::COUNT).is_sharded()),
                (*narrow == Rule::NONE, *wide == Rule::ALL)
            );
            for key in [b"a1", b"b1", b"c1", b"q1"] {
                let natural = key_slot(key);
                for (frontier, rule) in
                    [(0, narrow), (natural.get(), narrow), (natural.get() + 1, wide), (SlotId::COUNT, wide)]
                {
                    let slot = if rule.spreads(key) { natural } else { HOME };
                    assert_eq!(at(frontier).slot_of(key), slot, "{rules:?} at {frontier}");
                    assert!(rules.rule_for_sessions().spreads(key) || at(frontier).place(natural) == slot);
                }
            }
        }
    }

    #[test]
    fn a_database_is_encoded_with_its_rules_and_as_a_number_without() {
        let rules = Rules::between(&rules_in_order()[1], &Rule::ALL);
        for database in [Database::MAIN.with_home(Some(HOME)), Database::MAIN.with_rules(HOME, 9, rules)] {
            let json = serde_json::to_string(&database).unwrap();
            assert_eq!(json.parse::<u64>().is_ok(), database.rules().is_none());
            assert_eq!(serde_json::from_str::<Database>(&json).unwrap(), database);
            let bytes = postcard::to_stdvec(&(database, 5_u8)).unwrap();
            assert_eq!(postcard::from_bytes(&bytes), Ok((database, 5_u8)));
        }
        assert_eq!(postcard::to_stdvec(&Database::new(3).unwrap()).unwrap(), [3]);
        assert_eq!(Rules::with_fingerprint(rules.fingerprint()), rules);
        assert_ne!(Rules::with_fingerprint(rules.fingerprint() + 1), rules);
    }
}
