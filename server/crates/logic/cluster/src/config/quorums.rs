//! N, W and R, and how W changes while writes go on.
//!
//! Primaries commit with a new W as soon as they apply its entry. Recovery needs more care, because it must meet the
//! write quorum of every acknowledged record. It keeps the lower of the two values for a slot until the slot's primary
//! has confirmed that all committed records are on the new number of copies.

use carousel_protocol::{SlotId, SlotRun};
use serde::{Deserialize, Serialize};

use super::apply::{Applied, check_created, fresh_epoch, set_plan};
use super::{ClusterState, ConfigReply, SlotRange, SlotTable};
use crate::limits::REPLICAS_SETTING_MAX;
use crate::planted::{Bug, is_planted};
use crate::quorum::{effective, seal_reports};

/// The quorum settings of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quorums {
    /// N.
    pub replicas: u8,
    /// W.
    pub write: u8,
    /// R; `None` follows N and W.
    pub read: Option<u8>,
}

impl Quorums {
    /// Checks that the three numbers fit together.
    ///
    /// # Errors
    /// One line for the operator.
    pub fn check(self) -> Result<(), String> {
        let replicas = self.replicas;
        if !(1..=REPLICAS_SETTING_MAX).contains(&replicas) {
            return Err(format!("replicas must be from 1 to {REPLICAS_SETTING_MAX}, not {replicas}"));
        }
        for (name, quorum) in [("write", Some(self.write)), ("read", self.read)] {
            if let Some(quorum) = quorum.filter(|quorum| !(1..=replicas).contains(quorum)) {
                return Err(format!(
                    "the {name} quorum must be from 1 to the number of replicas ({replicas}), not {quorum}"
                ));
            }
        }
        Ok(())
    }
}

/// A change of W that some primaries have not confirmed yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuorumChange {
    /// Unique among all changes.
    pub id: u64,
    /// The lowest W that a record of an unconfirmed slot may have been committed with.
    pub lowest: u8,
    /// W was 1 before, so every primary of an unconfirmed slot stops serving when its lease ends.
    pub was_one: bool,
    /// Slots whose primary has not confirmed.
    pub unconfirmed: SlotTable<()>,
}

impl ClusterState {
    /// The quorum settings.
    pub fn quorums(&self) -> Quorums {
        Quorums { replicas: self.replicas, write: self.write_quorum, read: self.read_quorum }
    }

    /// The change of W that the slot's primary still has to confirm.
    pub(crate) fn unconfirmed_quorum(&self, slot: SlotId) -> Option<&QuorumChange> {
        self.quorum_change.as_ref().filter(|change| change.unconfirmed.contains(slot))
    }

    /// The W that a recovery of the slot must assume.
    pub fn recovery_quorum(&self, slot: SlotId) -> u8 {
        let change = self.unconfirmed_quorum(slot).filter(|_| !is_planted(Bug::RecoveryUsesNewQuorum));
        change.map_or(self.write_quorum, |change| change.lowest)
    }

    /// Whether a failover may take the best surviving copy without a seal quorum. That is the rule at W = 1, and it is
    /// safe only if the old primary is known to stop when its lease ends.
    pub(crate) fn allows_lossy_failover(&self, slot: SlotId) -> bool {
        self.unconfirmed_quorum(slot).map_or(self.write_quorum == 1, |change| change.was_one)
    }

    /// How many of a slot's `copies` must be up, besides its lost primary, to recover it and then commit writes.
    pub fn copies_for_failover(&self, slot: SlotId, copies: usize) -> usize {
        let reports = if self.allows_lossy_failover(slot) {
            1
        } else {
            seal_reports(copies, self.recovery_quorum(slot))
        };
        reports.max(effective(self.write_quorum, copies))
    }

    /// The number of copies that each slot should have: N, or fewer if the cluster has fewer members.
    pub fn copies_wanted(&self) -> usize {
        usize::from(self.replicas).min(self.members.len())
    }

    /// R for a slot with `copies` copies, unless a connection chooses its own.
    pub fn read_quorum_of(&self, copies: usize) -> usize {
        let by_default = || seal_reports(copies.max(1), self.write_quorum).max(2);
        self.read_quorum.map_or_else(by_default, usize::from).min(copies)
    }
}

pub(super) fn set_quorums(
    state: &mut ClusterState,
    version: u64,
    expected_version: u64,
    quorums: Quorums,
    targets: &[SlotRun],
) -> Applied {
    check_created(state)?;
    quorums.check()?;
    if version != expected_version {
        return Err("the cluster changed while the request was being prepared; try again".into());
    }
    if quorums.replicas != state.replicas {
        set_plan(state, version, expected_version, targets)?;
    }
    if quorums.write != state.write_quorum {
        let earlier = state.quorum_change.take();
        let lowest = earlier.as_ref().map_or(state.write_quorum, |change| change.lowest).min(quorums.write);
        // A lower W needs no confirmation, except for 1: primaries must first stop serving without a lease.
        if lowest < quorums.write || quorums.write == 1 {
            let mut unconfirmed = SlotTable::default();
            unconfirmed.update(SlotId::all().map(|slot| (slot, Some(()))));
            let was_one = earlier.is_none() && state.write_quorum == 1;
            state.quorum_change =
                Some(QuorumChange { id: fresh_epoch(state).0, lowest, was_one, unconfirmed });
        }
    }
    state.replicas = quorums.replicas;
    state.write_quorum = quorums.write;
    state.read_quorum = quorums.read;
    Ok(ConfigReply::Done)
}

pub(super) fn confirm_quorum(state: &mut ClusterState, id: u64, slots: &[SlotRange]) -> Applied {
    let Some(change) = state.quorum_change.as_mut().filter(|change| change.id == id) else {
        return Err(format!("quorum change {id} is not in progress"));
    };
    change.unconfirmed.update(slots.iter().flat_map(|range| range.slots()).map(|slot| (slot, None)));
    state.quorum_change.take_if(|change| change.unconfirmed.is_empty());
    Ok(ConfigReply::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::{cluster_of_three, range, slot};
    use crate::config::{ConfigCommand, apply};

    fn set(state: &mut ClusterState, replicas: u8, write: u8, read: Option<u8>) -> ConfigReply {
        let quorums = Quorums { replicas, write, read };
        apply(
            state,
            &ConfigCommand::SetQuorums { expected_version: state.version, quorums, targets: Vec::new() },
        )
    }

    fn confirm(state: &mut ClusterState, first: u16, last: u16) {
        let change = state.quorum_change.as_ref().unwrap().id;
        apply(state, &ConfigCommand::ConfirmQuorum { change, slots: vec![range(first, last)] });
    }

    #[test]
    fn a_higher_write_quorum_governs_recovery_only_of_confirmed_slots() {
        let mut state = cluster_of_three(2);
        set(&mut state, 3, 3, None);
        confirm(&mut state, 0, 31);
        assert_eq!(
            (state.write_quorum, state.recovery_quorum(slot(0)), state.recovery_quorum(slot(32))),
            (3, 3, 2)
        );
        confirm(&mut state, 32, 16383);
        assert_eq!(state.quorum_change, None);
    }

    #[test]
    fn lossy_failover_starts_only_after_the_primary_knows_of_it() {
        let mut state = cluster_of_three(2);
        set(&mut state, 3, 1, None);
        confirm(&mut state, 0, 31);
        assert!(state.allows_lossy_failover(slot(0)) && !state.allows_lossy_failover(slot(32)));
        // The primary of slot 32 may have seen neither change, and still serve without a lease.
        set(&mut state, 3, 3, None);
        assert!(!state.allows_lossy_failover(slot(32)));
        assert_eq!(state.recovery_quorum(slot(32)), 1);
    }

    #[test]
    fn a_raise_that_cannot_finish_can_be_taken_back() {
        let mut state = cluster_of_three(2);
        set(&mut state, 3, 3, None);
        set(&mut state, 3, 2, None);
        assert_eq!(state.quorum_change, None);
    }

    #[test]
    fn numbers_that_do_not_fit_change_nothing() {
        let mut state = cluster_of_three(2);
        for (replicas, write, read) in
            [(0, 1, None), (6, 2, None), (3, 0, None), (3, 4, None), (3, 2, Some(4))]
        {
            let before = state.clone();
            assert!(matches!(set(&mut state, replicas, write, read), ConfigReply::Refused(_)));
            assert_eq!(state, ClusterState { version: before.version + 1, ..before });
        }
    }

    #[test]
    fn the_default_read_quorum_meets_every_write_quorum() {
        let mut state = cluster_of_three(2);
        assert_eq!([1, 2, 3, 5].map(|copies| state.read_quorum_of(copies)), [1, 2, 2, 4]);
        set(&mut state, 3, 2, Some(1));
        assert_eq!(state.read_quorum_of(3), 1);
    }
}
