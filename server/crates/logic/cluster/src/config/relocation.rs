//! A *relocation* is the change of mode of peer protocol 7: writes wait while all keys are copied. A cluster with nodes of version
//! 0.3.0 needs it. Later ones use a [`super::ModeChange`], except to create a standalone cluster from empty nodes.
//!
//! One entry, [`RelocationChange::Switch`], decides between the old modes and the new ones. Before it, no key of the old
//! layout is touched. After it or an abort, the keys of the other layout are deleted.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{Database, Epoch, NodeId, SlotId, SlotRun};
use serde::{Deserialize, Serialize};

use super::{ClusterState, MemberStatus, SlotRange};

/// Why a relocation cannot go on. Its copies may be incomplete.
pub const RELOCATION_DISTURBED: &str = "a node has failed or slots have moved meanwhile";
pub(super) const ANOTHER_CHANGE: &str = "another database is changing its mode: try again in a moment";

/// The relocation of the [closed](super::DatabaseModes::closed) databases.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Relocation {
    /// The member that drives it. If that fails, the config leader ends it.
    pub coordinator: NodeId,
    /// How far it has come.
    pub stage: RelocationStage,
    /// The homes in the layout that is not in use: the new ones before the switch, and the old ones after it.
    pub other_homes: BTreeMap<u16, SlotId>,
    /// The databases whose keys are copied. The others are empty.
    pub with_keys: BTreeSet<u16>,
    /// Whether the cluster is standalone after the switch.
    pub ends_standalone: bool,
    /// The last epoch when the databases were frozen. With a later one, a slot may have another primary.
    pub epoch: Epoch,
}

/// The stages of a relocation, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RelocationStage {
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

impl Relocation {
    /// A relocation that has not frozen anything yet.
    pub fn new(coordinator: NodeId, stage: RelocationStage) -> Self {
        Self {
            coordinator,
            stage,
            other_homes: BTreeMap::new(),
            with_keys: BTreeSet::new(),
            ends_standalone: false,
            epoch: Epoch::default(),
        }
    }

    /// As [`super::DatabaseModes::route`], in the layout that is not in use.
    pub fn other_route(&self, database: Database) -> Database {
        database.with_home(self.other_homes.get(&database.get()).copied())
    }
}

impl ClusterState {
    /// The slots that the databases would get if a relocation began now.
    pub fn homes_for(&self, wanted: &WantedModes) -> BTreeMap<u16, SlotId> {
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

    /// Whether the relocation can no longer switch, because a slot may have changed its primary since the freeze.
    pub fn is_relocation_disturbed(&self) -> bool {
        self.databases.relocation.as_ref().is_some_and(|relocation| {
            !matches!(relocation.stage, RelocationStage::Draining | RelocationStage::Sweeping)
                && (relocation.epoch != self.last_epoch || self.slots.runs().iter().any(|run| run.recovering))
        })
    }

    /// A member that has failed or restarted, and is not back in full service. Its failback would disturb a relocation.
    pub fn pending_failback(&self) -> Option<NodeId> {
        let next_primary = |run: &SlotRun| {
            let can_lead = |node: &NodeId| self.is_active(*node) && run.replicas.contains(node);
            let mut wanted =
                SlotRange::of(run).slots().filter_map(|slot| self.wanted_primaries(slot).find(can_lead));
            wanted.find(|node| *node != run.primary())
        };
        self.member_on_standby().or_else(|| self.slots.runs().iter().find_map(next_primary))
    }

    /// A member that may lead no slot, because it has failed or is unfit.
    pub fn member_on_standby(&self) -> Option<NodeId> {
        self.members.keys().copied().find(|node| self.health_of(*node).status == MemberStatus::Standby)
    }

    pub(super) fn begin_relocation(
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
            ..Relocation::new(coordinator, RelocationStage::Draining)
        });
        self.databases.closed.clone_from(&wanted.numbers);
        self.databases.closed_at = self.version;
        Ok(())
    }

    pub(super) fn advance_relocation(&mut self, id: u64, change: &RelocationChange) -> Result<(), String> {
        use RelocationStage::{Copying, Draining, Frozen, Sweeping, Switching};
        let is_undisturbed = !self.is_relocation_disturbed();
        let modes = &mut self.databases;
        let Some(relocation) = modes.relocation.as_mut().filter(|_| modes.closed_at == id) else {
            return match change {
                RelocationChange::Abort | RelocationChange::End => Ok(()),
                _ => Err(RELOCATION_DISTURBED.into()),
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
            _ => return Err(RELOCATION_DISTURBED.into()),
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::cluster_of_three;
    use crate::config::{ConfigCommand, DatabaseChange, apply};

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
    fn a_failback_is_pending_until_the_displaced_primary_leads_again_unless_it_is_drained() {
        let mut state = cluster_of_three(2);
        let SlotRun { first, replicas, .. } = state.slots.runs()[0].clone();
        state.preferred.update([(first, Some(replicas[0]))]);
        assert_eq!(state.pending_failback(), None);
        state.preferred.update([(first, Some(replicas[1]))]);
        for (status, is_pending) in
            [(MemberStatus::Standby, true), (MemberStatus::Active, true), (MemberStatus::Draining, false)]
        {
            state.health.entry(replicas[1]).or_default().status = status;
            assert_eq!(state.pending_failback(), is_pending.then_some(replicas[1]));
        }
    }

    #[test]
    fn a_new_epoch_prevents_the_switch_and_only_the_sweep_opens_the_database() {
        let (mut state, id) = after(3);
        apply(&mut state, &ConfigCommand::TakeEpoch);
        assert!(state.advance_relocation(id, &steps()[3]).is_err());
        assert!(state.advance_relocation(id, &RelocationChange::End).is_err());
        apply(&mut state, &ConfigCommand::ChangeDatabases(DatabaseChange::Open(id)));
        assert!(state.databases.is_frozen(1) && state.databases.homes.is_empty());
    }
}
