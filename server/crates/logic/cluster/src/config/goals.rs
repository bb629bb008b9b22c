//! The changes of mode that take databases from their rules to another.

use std::collections::BTreeMap;

use carousel_protocol::prefixes::Rule;
use serde::{Deserialize, Serialize};

use super::WantedModes;
use super::mode_change::{ChangeEntry, ChangeOptions, ModeChange};
use super::{ClusterState, DatabaseModes};

/// What one change is to reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Goal {
    /// Its databases and its direction.
    pub wanted: WantedModes,
    /// The rules that they get.
    pub rules: BTreeMap<u16, Rule>,
}

/// What a command is to reach that takes two changes. The end of each change begins the next, so a cancel can undo both.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Course {
    /// The version of the state at which its first change began.
    pub began_at: u64,
    /// The rules that it leads away from.
    pub from: BTreeMap<u16, Rule>,
    /// The rules that it leads to.
    pub to: BTreeMap<u16, Rule>,
}

impl Course {
    /// The same course in the opposite direction.
    pub(super) fn turned(&self) -> Self {
        Self { began_at: self.began_at, from: self.to.clone(), to: self.from.clone() }
    }

    pub(super) fn has_ended_in(&self, modes: &DatabaseModes) -> bool {
        self.to.iter().all(|(number, rule)| modes.rule_of(*number) == rule)
    }
}

impl DatabaseModes {
    /// The version at which the running change began, or the first change of its course.
    pub fn changing_since(&self) -> u64 {
        let course = self.change.as_ref().and_then(|change| change.course.as_ref());
        course.map_or(self.closed_at, |course| course.began_at)
    }
}

impl Goal {
    /// The entry that begins the change.
    pub fn entry(&self, modes: &DatabaseModes, options: ChangeOptions) -> ChangeEntry {
        let has_prefixes =
            |(number, rule): (_, &Rule)| modes.rules.contains_key(number) || !rule.prefixes().is_empty();
        match self.rules.iter().any(has_prefixes) {
            true => ChangeEntry::BeginWithRules(self.wanted.clone(), options, self.rules.clone()),
            false => ChangeEntry::Begin(self.wanted.clone(), options),
        }
    }

    /// Whether the databases and the cluster have these modes.
    pub fn is_reached(&self, modes: &DatabaseModes) -> bool {
        self.rules.iter().all(|(number, rule)| modes.rule_of(*number) == rule)
            && self.wanted.is_standalone.is_none_or(|is_standalone| is_standalone == modes.is_standalone)
    }
}

impl ClusterState {
    /// The changes that give these databases a rule. All keys of a change move in one direction, so there may be two: keys first
    /// return to their homes, where every request works, and then others leave.
    pub fn goals_for(&self, wanted: &WantedModes, rule: &Rule) -> Vec<Goal> {
        self.goals_for_each(wanted, &wanted.numbers.iter().map(|number| (*number, rule.clone())).collect())
    }

    /// As [`Self::goals_for`], with a rule for each database.
    fn goals_for_each(&self, wanted: &WantedModes, rules: &BTreeMap<u16, Rule>) -> Vec<Goal> {
        let mut returning = BTreeMap::new();
        let mut leaving = BTreeMap::new();
        for (&number, rule) in rules {
            let present = self.databases.rule_of(number);
            let common = present.common(rule);
            leaving.extend((common != *rule).then(|| (number, rule.clone())));
            returning.extend((common != *present).then_some((number, common)));
        }
        let goal = |(is_unsharded, rules): (bool, BTreeMap<_, _>)| {
            let is_standalone = wanted.is_standalone.filter(|_| is_unsharded == wanted.is_unsharded);
            let numbers = rules.keys().copied().collect();
            let wanted = WantedModes { numbers, is_unsharded, is_standalone, homes: wanted.homes.clone() };
            (!rules.is_empty() || is_standalone.is_some()).then_some(Goal { wanted, rules })
        };
        [(true, returning), (false, leaving)].into_iter().filter_map(goal).collect()
    }

    /// Begins the next change of a course, unless its databases have their rules. No change is running.
    pub(super) fn go_on_with(&mut self, course: Course, options: ChangeOptions, is_cancelled: bool) {
        let goals = self.goals_for_each(&WantedModes::default(), &course.to);
        let Some(goal) = goals.first() else { return };
        let change = self.mode_change_for(&goal.wanted, options, &goal.rules);
        self.databases.change = Some(ModeChange { course: Some(course), is_cancelled, ..change });
        self.databases.closed_at = self.version;
    }

    /// Whether a running change leads these databases to a rule, or is the first of two that do.
    pub fn leads_to(&self, change: &ModeChange, wanted: &WantedModes, rule: &Rule) -> bool {
        let end_of_course = |number: &u16| change.course.as_ref()?.to.get(number);
        let is_on_its_way = |number: &u16| match change.division_of(*number) {
            _ if let Some(end) = end_of_course(number) => end == rule,
            Some(division) if change.layout.unshards => {
                *division.rules.narrow() == division.rules.wide().common(rule)
            }
            Some(division) => division.rules.wide() == rule,
            None => self.databases.rule_of(*number) == rule,
        };
        wanted.numbers.iter().all(is_on_its_way)
            && wanted.is_standalone.is_none_or(|is_standalone| is_standalone == change.ends_standalone)
            && wanted.homes.is_empty()
            && !change.is_followed
    }
}
