//! The changes of mode of versions before 0.4.0, as far as their entries change the state.
//!
//! At first only an empty database could change: it was closed, counted, and set. Version 0.3.0 had the *relocation*, in which writes
//! waited while all keys were copied. One entry, [`RelocationChange::Switch`], decided between the old modes and the new ones. Before it,
//! no key of the old layout was touched. So the modes in the state are right at every stage, and the keys of the other layout are strays.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::mode_change::{ChangeLayout, Split};
use carousel_protocol::{Epoch, NodeId, SlotId};
use serde::{Deserialize, Serialize};

use crate::config::mode_change::ANOTHER_CHANGE;
use crate::config::{
    CHANGE_DISTURBED, ChangeStage, ClusterState, DatabaseChange, DatabaseModes, ModeChange, WantedModes,
};

/// The relocation of the closed databases.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::config) struct Relocation {
    coordinator: NodeId,
    stage: RelocationStage,
    /// The homes in the layout that is not in use: the new ones before the switch, and the old ones after it.
    other_homes: BTreeMap<u16, SlotId>,
    /// The databases whose keys are copied. The others are empty.
    with_keys: BTreeSet<u16>,
    /// Whether the cluster is standalone after the switch.
    ends_standalone: bool,
    /// The last epoch when the databases were frozen. With a later one, a slot may have another primary.
    epoch: Epoch,
}

/// The stages of a relocation, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum RelocationStage {
    /// Connections hold back new writes. Shards still take those that are on their way.
    Draining,
    /// From here on, shards refuse writes, and no key expires or is evicted.
    Frozen,
    /// Keys are copied to their new slots.
    Copying,
    /// Connections hold back new reads too.
    Switching,
    /// The modes are final, and reads go on. The keys of the other layout are deleted.
    Sweeping,
}

/// A step from one stage to the next.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RelocationChange {
    /// To `Frozen`.
    Freeze,
    /// To `Copying`, with the databases that have keys.
    Copy(BTreeSet<u16>),
    /// To `Switching`.
    HoldReads,
    /// To `Sweeping`, in the new modes.
    Switch {
        /// The highest revision of any slot, or 0.
        revision: u64,
    },
    /// To `Sweeping`, from any stage. It changes no mode.
    Abort,
    /// Opens the databases.
    End,
}

impl DatabaseModes {
    /// Whether a change of one of these kinds has not ended.
    pub(in crate::config) fn has_old_change(&self) -> bool {
        self.relocation.is_some() || !self.closed.is_empty()
    }
}

impl ClusterState {
    /// Applies any entry but [`DatabaseChange::Online`].
    pub(in crate::config) fn apply_to_old_change(
        &mut self,
        change: &DatabaseChange,
        version_before: u64,
    ) -> Result<(), String> {
        let modes = &mut self.databases;
        match *change {
            DatabaseChange::Online(_) => unreachable!("it belongs to today's change of mode"),
            DatabaseChange::EndOldChange => self.end_old_change(),
            DatabaseChange::Begin(coordinator, ref wanted) => self.begin_relocation(coordinator, wanted)?,
            DatabaseChange::Advance(id, ref change) => self.advance_relocation(id, change)?,
            _ if modes.relocation.is_some() || modes.change.is_some() => return Err(ANOTHER_CHANGE.into()),
            DatabaseChange::Close(_) if !modes.closed.is_empty() => return Err(ANOTHER_CHANGE.into()),
            DatabaseChange::Close(ref numbers) => {
                modes.closed = numbers.clone();
                modes.closed_at = self.version;
            }
            DatabaseChange::Open(closed_at) if closed_at == modes.closed_at => modes.closed.clear(),
            DatabaseChange::Open(_) => {}
            DatabaseChange::Set { closed_at, expected_version, is_unsharded, ref homes } => {
                if (closed_at, expected_version) != (modes.closed_at, version_before)
                    || modes.closed.is_empty()
                {
                    return Err("the cluster has changed meanwhile: try again when no slots move".into());
                }
                let mut numbers = std::mem::take(&mut modes.closed);
                if is_unsharded {
                    modes.homes.extend(homes.iter().filter(|(number, _)| numbers.contains(number)));
                    numbers.retain(|number| !modes.homes.contains_key(number));
                    let homes = self.new_homes(numbers.len());
                    self.databases.homes.extend(numbers.into_iter().zip(homes));
                } else {
                    modes.homes.retain(|number, _| !numbers.contains(number));
                }
            }
        }
        Ok(())
    }

    /// Opens the closed databases in the modes that they have. A relocation becomes a change that only has its strays to sweep.
    fn end_old_change(&mut self) {
        let modes = &mut self.databases;
        modes.closed.clear();
        let Some(relocation) = modes.relocation.take() else { return };
        let mut layout = ChangeLayout::default();
        for number in relocation.with_keys {
            let present_home = modes.homes.get(&number);
            let Some(&home) = present_home.or(relocation.other_homes.get(&number)) else { continue };
            let is_unsharded = present_home.is_some();
            let mut split = Split::new(home, is_unsharded);
            split.other_frontier = Split::new(home, !is_unsharded).frontier;
            layout.databases.insert(number, split);
            layout.unshards |= is_unsharded;
        }
        if !layout.databases.is_empty() {
            modes.closed_at = self.version;
            let change = ModeChange::new(layout, modes, self.version);
            modes.change = Some(ModeChange { stage: ChangeStage::Sweeping, ..change });
        }
    }

    /// Whether the relocation can no longer switch, because a slot may have changed its primary since the freeze.
    fn is_relocation_disturbed(&self) -> bool {
        self.databases.relocation.as_ref().is_some_and(|relocation| {
            !matches!(relocation.stage, RelocationStage::Draining | RelocationStage::Sweeping)
                && (relocation.epoch != self.last_epoch || self.slots.runs().iter().any(|run| run.recovering))
        })
    }

    pub(in crate::config) fn begin_relocation(
        &mut self,
        coordinator: NodeId,
        wanted: &WantedModes,
    ) -> Result<(), String> {
        if self.databases.is_changing() {
            return Err(ANOTHER_CHANGE.into());
        }
        self.databases.relocation = Some(Relocation {
            other_homes: self.homes_for(wanted),
            ends_standalone: wanted.is_standalone.unwrap_or(self.databases.is_standalone),
            coordinator,
            stage: RelocationStage::Draining,
            with_keys: BTreeSet::new(),
            epoch: Epoch::default(),
        });
        self.databases.closed.clone_from(&wanted.numbers);
        self.databases.closed_at = self.version;
        Ok(())
    }

    fn advance_relocation(&mut self, id: u64, change: &RelocationChange) -> Result<(), String> {
        use RelocationStage::{Copying, Draining, Frozen, Sweeping, Switching};
        let is_undisturbed = !self.is_relocation_disturbed();
        let modes = &mut self.databases;
        let Some(relocation) = modes.relocation.as_mut().filter(|_| modes.closed_at == id) else {
            return match change {
                RelocationChange::Abort | RelocationChange::End => Ok(()),
                _ => Err(CHANGE_DISTURBED.into()),
            };
        };
        relocation.stage = match (relocation.stage, change) {
            (Draining, RelocationChange::Freeze) => {
                relocation.epoch = self.last_epoch;
                Frozen
            }
            (Frozen, RelocationChange::Copy(with_keys)) => {
                relocation.with_keys.clone_from(with_keys);
                Copying
            }
            (Copying, RelocationChange::HoldReads) => Switching,
            (Switching, &RelocationChange::Switch { revision }) if is_undisturbed => {
                let (old, kept) = std::mem::take(&mut modes.homes)
                    .into_iter()
                    .partition(|(number, _)| modes.closed.contains(number));
                modes.homes = kept;
                modes.homes.extend(std::mem::replace(&mut relocation.other_homes, old));
                modes.is_standalone = relocation.ends_standalone;
                if revision > 0 {
                    for number in &modes.closed {
                        let floor = modes.revision_floors.entry(*number).or_default();
                        *floor = revision.max(*floor) + 1;
                    }
                }
                Sweeping
            }
            (_, RelocationChange::Abort) => Sweeping,
            (Sweeping, RelocationChange::End) => {
                modes.closed.clear();
                modes.relocation = None;
                return Ok(());
            }
            _ => return Err(CHANGE_DISTURBED.into()),
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::cluster_of_three;
    use crate::config::{ChangeEntry, ConfigCommand, Transition, apply};

    fn steps() -> [RelocationChange; 4] {
        use RelocationChange::{Copy, Freeze, HoldReads, Switch};
        [Freeze, Copy([1].into()), HoldReads, Switch { revision: 7 }]
    }

    /// A cluster that is unsharding database 1, after so many steps.
    fn after(count: usize) -> (ClusterState, u64) {
        let mut state = cluster_of_three(2);
        let wanted = WantedModes {
            numbers: [1].into(),
            is_unsharded: true,
            is_standalone: Some(true),
            ..WantedModes::default()
        };
        state.begin_relocation(NodeId([1; 20]), &wanted).unwrap();
        assert!(state.begin_relocation(NodeId([2; 20]), &wanted).is_err());
        let id = state.databases.closed_at;
        steps()[..count].iter().for_each(|step| state.advance_relocation(id, step).unwrap());
        (state, id)
    }

    #[test]
    fn an_abort_at_any_stage_leaves_one_mode_and_no_late_step_changes_it() {
        for count in 0..=steps().len() {
            let (mut state, id) = after(count);
            state.advance_relocation(id, &RelocationChange::Abort).unwrap();
            assert!(steps().iter().all(|late| state.advance_relocation(id, late).is_err()));
            let has_switched = count == steps().len();
            let modes = &state.databases;
            assert_eq!([modes.homes.contains_key(&1), modes.is_standalone], [has_switched; 2]);
            assert_eq!(modes.relocation.as_ref().unwrap().other_homes.contains_key(&1), !has_switched);
            assert_eq!(modes.revision_floors.get(&1), has_switched.then_some(&8));
            state.advance_relocation(id, &RelocationChange::End).unwrap();
            assert!(!state.databases.is_changing());
        }
    }

    #[test]
    fn an_interrupted_relocation_keeps_its_present_mode_and_ends_with_a_sweep_of_the_other_layout() {
        for count in 0..=steps().len() {
            let (mut state, _) = after(count);
            let has_switched = count == steps().len();
            apply(&mut state, &ConfigCommand::ChangeDatabases(DatabaseChange::EndOldChange));
            assert!(!state.databases.has_old_change());
            assert_eq!(state.databases.change.is_some(), count >= 2, "only a copy leaves strays");
            if let Some(change) = state.databases.change.clone() {
                let split = change.layout.databases[&1];
                assert_eq!((change.stage, split.piece()), (ChangeStage::Sweeping, 0..SlotId::COUNT));
                assert_eq!(split.has_strays_at_home(), !has_switched);
                let settle = ChangeEntry::Advance(change.stage_at, Transition::Settle);
                apply(&mut state, &ConfigCommand::ChangeDatabases(DatabaseChange::Online(settle)));
            }
            let modes = &state.databases;
            assert!(!modes.is_changing());
            assert_eq!([modes.homes.contains_key(&1), modes.is_standalone], [has_switched; 2]);
        }
    }

    #[test]
    fn a_new_epoch_prevents_the_switch_and_only_the_sweep_opens_the_database() {
        let (mut state, id) = after(3);
        apply(&mut state, &ConfigCommand::TakeEpoch);
        assert!(state.advance_relocation(id, &steps()[3]).is_err());
        assert!(state.advance_relocation(id, &RelocationChange::End).is_err());
        apply(&mut state, &ConfigCommand::ChangeDatabases(DatabaseChange::Open(id)));
        assert!(state.databases.has_old_change() && state.databases.homes.is_empty());
    }
}
