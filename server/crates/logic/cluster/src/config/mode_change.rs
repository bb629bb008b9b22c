//! A change of mode moves the keys of databases to their new slots in *pieces*, while they serve. See decision 70.
//!
//! A piece is a range of slots between a database's two [frontiers](Split). It goes through the [stages](ChangeStage) in their order,
//! and one entry, [`Transition::Switch`], decides which copy of its keys counts. The other copy is swept in either case.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::mode_change::{ChangeLayout, ChangeStatus, Split};
use carousel_protocol::prefixes::{DatabaseRules, Division, Divisions, Rule, Rules};
use carousel_protocol::{Database, Epoch, NodeId, SlotId};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Course, DatabaseModes, MemberStatus, WantedModes};
use crate::planted::{Bug, is_planted};

/// Why an attempt cannot go on. Its copies may be incomplete.
pub const CHANGE_DISTURBED: &str = "a node has failed or slots have moved meanwhile";
pub(super) const ANOTHER_CHANGE: &str = "another database is changing its mode: try again in a moment";
const OVERTAKEN: &str = "the change of mode has gone on meanwhile";
/// Why a cancel is refused.
pub const NO_CHANGE: &str = "no database is changing its mode";

/// The running change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ModeChange {
    /// Its databases, and their direction.
    pub layout: ChangeLayout,
    /// For those that have prefixes before or after it: which keys move.
    #[serde(default)]
    pub rules: BTreeMap<u16, Rules>,
    /// Whether the cluster was standalone before it.
    pub began_standalone: bool,
    /// Whether the cluster is standalone after it.
    pub ends_standalone: bool,
    /// What the operator has chosen.
    pub options: ChangeOptions,
    /// It has been turned round.
    pub is_cancelled: bool,
    /// It is the change of a standby's source. The standby only carries it on after its promotion.
    pub is_followed: bool,
    /// How far the present piece has come.
    pub stage: ChangeStage,
    /// The version of the state at which that stage began.
    pub stage_at: u64,
    /// The version at which the copy of the present piece began. Shards refuse the steps of other attempts.
    pub attempt: u64,
    /// The last epoch at that time. With a later one, a slot may have another primary, which knows nothing of the attempt.
    pub epoch: Epoch,
    /// How long the present pause may last.
    pub pause_ms: u32,
    /// What the driver has last reported.
    pub progress: ChangeProgress,
    /// Set if it is one of two changes of one command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub course: Option<Course>,
}

/// See [`ModeChange::options`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChangeOptions {
    /// A full cache may evict keys to make room for a piece.
    pub may_evict: bool,
    /// All keys are one piece if they fit twice, so that no database is ever mixed.
    pub prefers_one_piece: bool,
}

/// For operators. No decision depends on it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChangeProgress {
    /// See [`ChangeStatus`].
    pub bytes_done: u64,
    /// Likewise.
    pub bytes_total: u64,
    /// Likewise.
    pub obstacle: Option<String>,
    /// It changes while the driver works.
    pub beat: u64,
    /// An attempt has failed since the last switch.
    pub is_retrying: bool,
}

/// The stages of a piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeStage {
    /// There is no piece, and no stray.
    Idle,
    /// The piece is copied while clients use it.
    Copying,
    /// Connections hold back new requests. Shards still take those that are on their way.
    Draining,
    /// Shards refuse writes too, and no key expires or is evicted. The last changes are copied.
    Frozen,
    /// Requests go on. The strays are deleted.
    Sweeping,
}

/// An entry of the config group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeEntry {
    /// Begins a change.
    Begin(WantedModes, ChangeOptions),
    /// Ends the stage that began at this version. It is refused if that stage is over.
    Advance(u64, Transition),
    /// Stores the driver's report.
    Report(ChangeProgress),
    /// Sets [`ChangeOptions::may_evict`].
    AllowEviction,
    /// Takes the databases back to the mode that they had.
    Cancel,
    /// Takes a cancel back.
    Resume,
    /// Gives a standby the layout of its source, and moves no key. It replaces any running change.
    Follow {
        /// The slot of each unsharded database.
        homes: BTreeMap<u16, SlotId>,
        /// The source's running change.
        change: Option<ChangeLayout>,
    },
    /// Pauses all databases of a standby until the next `Follow`, because its keys are about to leave the present layout.
    PauseStandby {
        /// As in [`Transition::Pause`].
        limit_ms: u32,
    },
    /// As `Begin`, with the rules that some of the databases are to get. `is_unsharded` then says that keys return to their homes.
    BeginWithRules(WantedModes, ChangeOptions, BTreeMap<u16, Rule>),
    /// As `Follow`, for a source with prefixes.
    FollowWithRules {
        /// The homes.
        homes: BTreeMap<u16, SlotId>,
        /// The source's running change.
        change: Option<ChangeLayout>,
        /// The prefixes of both.
        rules: DatabaseRules,
    },
    /// Begins the first change of a [`Course`].
    BeginCourse {
        /// The databases.
        numbers: BTreeSet<u16>,
        /// The rule that they are to get.
        rule: Rule,
        /// The options of each change.
        options: ChangeOptions,
    },
}

/// A step from one stage to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Transition {
    /// From `Idle` to `Copying`, with the next frontiers of some databases.
    Copy(BTreeMap<u16, u16>),
    /// From `Copying` to `Draining`.
    Pause {
        /// Any member may propose `Reopen` after this time.
        limit_ms: u32,
    },
    /// From `Draining` to `Frozen`.
    Freeze,
    /// From a pause back to `Copying`, in the same attempt.
    Reopen,
    /// From `Frozen` to `Sweeping`, with the new frontiers.
    Switch {
        /// The highest revision of any slot, or 0.
        revision: u64,
    },
    /// From `Copying` or a pause to `Sweeping`, with the old frontiers.
    Abandon,
    /// From `Sweeping` or `Idle` to `Idle`. It ends a change that has reached its goal.
    Settle,
}

impl ModeChange {
    /// A change that has not moved anything yet.
    pub(super) fn new(layout: ChangeLayout, modes: &DatabaseModes, version: u64) -> Self {
        Self {
            layout,
            rules: BTreeMap::new(),
            began_standalone: modes.is_standalone,
            ends_standalone: modes.is_standalone,
            options: ChangeOptions::default(),
            is_cancelled: false,
            is_followed: false,
            stage: ChangeStage::Idle,
            stage_at: version,
            attempt: version,
            epoch: Epoch::default(),
            pause_ms: 0,
            progress: ChangeProgress::default(),
            course: None,
        }
    }

    /// The same change in the opposite direction.
    #[must_use]
    pub fn turned(&self) -> Self {
        Self {
            layout: ChangeLayout { unshards: !self.layout.unshards, ..self.layout.clone() },
            began_standalone: self.ends_standalone,
            ends_standalone: self.began_standalone,
            is_cancelled: !self.is_cancelled,
            progress: ChangeProgress::default(),
            course: self.course.as_ref().map(Course::turned),
            ..self.clone()
        }
    }

    /// Where the keys of one of its databases are.
    pub fn division_of(&self, number: u16) -> Option<Division> {
        let rules = self.rules.get(&number).copied().unwrap_or_default();
        Some(Division { split: *self.layout.databases.get(&number)?, rules })
    }

    /// The same for all.
    pub fn divisions(&self) -> Divisions {
        Divisions::new(&self.layout, &self.rules)
    }

    /// The rule with which one of its databases ends.
    pub(crate) fn last_rule_of(&self, number: u16) -> Option<&'static Rule> {
        let rules = self.division_of(number)?.rules;
        Some(if self.layout.unshards { rules.narrow() } else { rules.wide() })
    }

    /// Whether its databases and the cluster have the modes that it, or its course, leads to.
    pub fn has_ended_in(&self, modes: &DatabaseModes) -> bool {
        if let Some(course) = &self.course {
            return course.has_ended_in(modes);
        }
        self.layout.databases.keys().all(|number| self.last_rule_of(*number) == Some(modes.rule_of(*number)))
            && modes.is_standalone == self.ends_standalone
    }

    /// The frontier at which its databases end.
    pub fn goal(&self) -> u16 {
        if self.layout.unshards { 0 } else { SlotId::COUNT }
    }

    /// Whether connections hold back the requests in its databases.
    pub fn is_paused(&self) -> bool {
        matches!(self.stage, ChangeStage::Draining | ChangeStage::Frozen)
    }

    /// Whether a piece is on its way to its switch.
    pub fn is_copying(&self) -> bool {
        self.stage == ChangeStage::Copying || self.is_paused()
    }

    /// Whether all keys are in their last place.
    fn has_all_in_place(&self) -> bool {
        self.layout.databases.values().all(|split| split.frontier == self.goal())
    }

    /// The mode that its databases get, in words.
    pub fn goal_text(&self) -> String {
        let status = self.status();
        status.rules.first().map_or(status.mode.clone(), |(_, rule)| format!("partly sharded, {rule}"))
    }

    /// As operators see it.
    pub fn status(&self) -> ChangeStatus {
        let mut status = ChangeStatus::default();
        status.databases = self.layout.databases.keys().copied().collect();
        status.mode = if self.layout.unshards { "unsharded" } else { "sharded" }.into();
        let last_rules =
            self.rules.keys().filter_map(|number| Some((*number, self.last_rule_of(*number)?.clone())));
        status.rules = last_rules.filter(|(_, rule)| !rule.prefixes().is_empty()).collect();
        status.is_cancelled = self.is_cancelled;
        status.bytes_done = self.progress.bytes_done;
        status.bytes_total = self.progress.bytes_total;
        status.obstacle.clone_from(&self.progress.obstacle);
        status
    }
}

impl DatabaseModes {
    /// Whether the running change needs no further switch.
    pub fn has_reached_goal(&self) -> bool {
        self.change
            .as_ref()
            .is_none_or(|change| change.has_all_in_place() && self.is_standalone == change.ends_standalone)
    }

    /// Makes the other frontiers count.
    fn switch(&mut self, revision: u64) {
        let change = self.change.as_mut().expect("a change is running");
        for (number, split) in
            change.layout.databases.iter_mut().filter(|(_, split)| !split.piece().is_empty())
        {
            std::mem::swap(&mut split.frontier, &mut split.other_frontier);
            let rules = change.rules.get(number).copied().unwrap_or_default();
            let route = Division { split: *split, rules }.route(Database::MAIN);
            match route.home().is_some() || route.rules().is_some() {
                true => self.homes.insert(*number, split.home),
                false => self.homes.remove(number),
            };
            if matches!(split.frontier, 0 | SlotId::COUNT) {
                self.rules.remove(number);
                self.rules.extend(route.rules().map(|rules| (*number, rules)));
            }
            self.rule_switches += u64::from(rules.has_prefixes());
            if revision > 0 && rules.moves_sessions() {
                let floor = self.revision_floors.entry(*number).or_default();
                *floor = revision.max(*floor) + 1;
            }
        }
        // Clients in cluster mode cannot use a mixed database, so the ports stand for one server for as long as there is one.
        self.is_standalone = change.ends_standalone || change.began_standalone && !change.has_all_in_place();
    }
}

impl ClusterState {
    /// The change that would begin now. A database without an entry in `goals` becomes sharded or unsharded. One whose keys would
    /// have to move against the direction is left out.
    pub fn mode_change_for(
        &self,
        wanted: &WantedModes,
        options: ChangeOptions,
        goals: &BTreeMap<u16, Rule>,
    ) -> ModeChange {
        let modes = &self.databases;
        let unshards = wanted.is_unsharded;
        let new_homes = self.homes_for(wanted);
        let mut layout = ChangeLayout { unshards, ..ChangeLayout::default() };
        let mut rules = BTreeMap::new();
        for &number in &wanted.numbers {
            let present = modes.rule_of(number);
            let ends = Rules::default();
            let goal = goals.get(&number).unwrap_or(if unshards { ends.narrow() } else { ends.wide() });
            let (narrow, wide) = if unshards { (goal, present) } else { (present, goal) };
            let home = modes.homes.get(&number).or(new_homes.get(&number));
            if let Some(home) = home.filter(|_| narrow != wide && narrow.is_within(wide)) {
                layout.databases.insert(number, Split::new(*home, !unshards));
                rules
                    .extend(Some((number, Rules::between(narrow, wide))).filter(|(_, it)| it.has_prefixes()));
            }
        }
        ModeChange {
            ends_standalone: wanted.is_standalone.unwrap_or(modes.is_standalone),
            options,
            rules,
            ..ModeChange::new(layout, modes, self.version)
        }
    }

    /// A member that may lead no slot, because it has failed or is unfit.
    pub fn member_on_standby(&self) -> Option<NodeId> {
        self.members.keys().copied().find(|node| self.health_of(*node).status == MemberStatus::Standby)
    }

    /// A lone node's state, in which connections hold back the requests in all databases.
    pub fn lone_and_paused() -> Self {
        let mut state = Self::default();
        state.pause_standby(0).expect("no change is running");
        state
    }

    /// Whether the present piece can no longer be switched, because a slot may have changed its primary since its copy began.
    pub fn is_piece_disturbed(&self) -> bool {
        self.databases.change.as_ref().is_some_and(|change| {
            change.is_copying()
                && (change.epoch != self.last_epoch || self.slots.runs().iter().any(|run| run.recovering))
                && !is_planted(Bug::SwitchPastFailover)
        })
    }

    pub(super) fn apply_to_mode_change(&mut self, entry: &ChangeEntry) -> Result<(), String> {
        let version = self.version;
        match (entry, &mut self.databases.change) {
            (ChangeEntry::Begin(wanted, options), _) => {
                self.begin_change(wanted, *options, &BTreeMap::new())?
            }
            (ChangeEntry::BeginWithRules(wanted, options, goals), _) => {
                self.begin_change(wanted, *options, goals)?
            }
            (ChangeEntry::BeginCourse { numbers, rule, options }, _) => {
                self.begin_course(numbers, rule, *options)?
            }
            (ChangeEntry::Follow { homes, change }, _) => {
                self.follow_layout(homes, change.as_ref(), &DatabaseRules::default())?
            }
            (ChangeEntry::FollowWithRules { homes, change, rules }, _) => {
                self.follow_layout(homes, change.as_ref(), rules)?
            }
            (&ChangeEntry::PauseStandby { limit_ms }, _) => self.pause_standby(limit_ms)?,
            (_, None) => return Err(NO_CHANGE.into()),
            (ChangeEntry::Advance(stage_at, _), Some(change)) if *stage_at != change.stage_at => {
                return Err(OVERTAKEN.into());
            }
            (ChangeEntry::Advance(_, transition), Some(_)) => self.advance_mode_change(transition)?,
            (ChangeEntry::Report(progress), Some(change)) => change.progress.clone_from(progress),
            (ChangeEntry::AllowEviction, Some(change)) => change.options.may_evict = true,
            (ChangeEntry::Cancel, Some(change)) if change.is_cancelled => {}
            (ChangeEntry::Resume, Some(change)) if !change.is_cancelled => {}
            (ChangeEntry::Cancel | ChangeEntry::Resume, Some(change)) => {
                *change = change.turned();
                change.stage_at = version;
                if change.is_copying() {
                    change.stage = ChangeStage::Sweeping;
                }
            }
        }
        Ok(())
    }

    fn begin_change(
        &mut self,
        wanted: &WantedModes,
        options: ChangeOptions,
        goals: &BTreeMap<u16, Rule>,
    ) -> Result<(), String> {
        if self.databases.is_changing() {
            return Err(ANOTHER_CHANGE.into());
        }
        self.databases.change = Some(self.mode_change_for(wanted, options, goals));
        self.databases.closed_at = self.version;
        Ok(())
    }

    fn begin_course(
        &mut self,
        numbers: &BTreeSet<u16>,
        rule: &Rule,
        options: ChangeOptions,
    ) -> Result<(), String> {
        if self.databases.is_changing() {
            return Err(ANOTHER_CHANGE.into());
        }
        let from = numbers.iter().map(|number| (*number, self.databases.rule_of(*number).clone())).collect();
        let to = numbers.iter().map(|number| (*number, rule.clone())).collect();
        self.go_on_with(Course { began_at: self.version, from, to }, options, false);
        Ok(())
    }

    fn end_change(&mut self) {
        let ended = self.databases.change.take().expect("a change is running");
        if let Some(course) = ended.course {
            self.go_on_with(course, ended.options, ended.is_cancelled);
        }
    }

    fn advance_mode_change(&mut self, transition: &Transition) -> Result<(), String> {
        use ChangeStage::{Copying, Draining, Frozen, Idle, Sweeping};
        let is_disturbed = self.is_piece_disturbed();
        let has_reached_goal = self.databases.has_reached_goal();
        let change = self.databases.change.as_mut().expect("a change is running");
        change.stage = match (change.stage, transition) {
            (Idle, Transition::Copy(frontiers)) => {
                for (number, split) in &mut change.layout.databases {
                    split.other_frontier =
                        frontiers.get(number).map_or(split.frontier, |to| SlotId::COUNT.min(*to));
                }
                change.attempt = self.version;
                change.epoch = self.last_epoch;
                Copying
            }
            (_, Transition::Pause { .. } | Transition::Freeze | Transition::Switch { .. })
                if is_disturbed =>
            {
                return Err(CHANGE_DISTURBED.into());
            }
            (Copying, &Transition::Pause { limit_ms }) => {
                change.pause_ms = limit_ms;
                Draining
            }
            (Draining, Transition::Freeze) => Frozen,
            (Draining | Frozen, Transition::Reopen) => Copying,
            (Frozen, Transition::Switch { .. }) | (Copying | Draining | Frozen, Transition::Abandon) => {
                Sweeping
            }
            (Sweeping | Idle, Transition::Settle) => {
                change.layout.databases.values_mut().for_each(|split| split.other_frontier = split.frontier);
                change.is_followed = false;
                Idle
            }
            _ => return Err(OVERTAKEN.into()),
        };
        change.stage_at = self.version;
        match *transition {
            Transition::Switch { revision } => self.databases.switch(revision),
            Transition::Settle if has_reached_goal => self.end_change(),
            _ => {}
        }
        Ok(())
    }

    /// The layout stays as it is. Without a running change, the pause belongs to one that moves no database.
    fn pause_standby(&mut self, limit_ms: u32) -> Result<(), String> {
        let rules = self.databases.all_rules();
        let DatabaseModes { homes, change, .. } = self.databases.clone();
        self.follow_layout(&homes, Some(&change.map(|change| change.layout).unwrap_or_default()), &rules)?;
        let change = self.databases.change.as_mut().expect("it follows a layout");
        change.stage = ChangeStage::Draining;
        change.pause_ms = limit_ms;
        Ok(())
    }

    fn follow_layout(
        &mut self,
        homes: &BTreeMap<u16, SlotId>,
        layout: Option<&ChangeLayout>,
        rules: &DatabaseRules,
    ) -> Result<(), String> {
        let modes = &mut self.databases;
        if modes.is_changing() && modes.change.is_none() {
            return Err(ANOTHER_CHANGE.into());
        }
        modes.rule_switches += u64::from(!rules.is_empty());
        modes.homes.clone_from(homes);
        modes.rules.clone_from(&rules.rules);
        modes.closed_at = self.version;
        modes.change = layout.map(|layout| ModeChange {
            rules: rules.changing_rules.clone(),
            is_followed: true,
            stage: ChangeStage::Sweeping,
            ..ModeChange::new(layout.clone(), modes, self.version)
        });
        Ok(())
    }
}
