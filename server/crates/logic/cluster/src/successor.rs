//! Choosing a slot's next primary from what its copies report after a seal.
//!
//! A seal makes each copy promise to refuse lower epochs and say where it stands. N - W + 1 whole copies meet
//! every write quorum of the past, so the highest position among them has every acknowledged record.

use carousel_protocol::{NodeId, Position};

use crate::quorum::seal_reports;

/// What one member of a slot's set answered to the seal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Report {
    /// Who reports.
    pub node: NodeId,
    /// Where its complete copy stands; `None` without one.
    pub copy: Option<Position>,
    /// The copy has everything that the node ever acknowledged.
    pub whole: bool,
    /// What it may lack otherwise.
    pub gap: Gap,
}

/// What a copy that is not whole may lack.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub enum Gap {
    /// Its latest writes, as after a power loss.
    #[default]
    Recent,
    /// Nothing, unless its disk is a restored snapshot: it lost power, but had synced every write before acknowledging it.
    Unlikely,
    /// Everything: its files were damaged, and it has not been refilled.
    Damage,
}

/// What the reports allow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Choice {
    /// This node leads next. `loss_possible`: too few copies were whole, though every member answered.
    Successor {
        /// The copy that is ahead of all others, or first among equals in the set's order.
        node: NodeId,
        /// Writes of up to the last second may be gone.
        loss_possible: bool,
    },
    /// Too few whole copies answered.
    Wait {
        /// Whole copies that answered.
        whole: usize,
        /// Whole copies needed.
        needed: usize,
    },
}

/// Chooses for a slot held by `set` (in order) with quorum W of `write_quorum`.
///
/// Reports of nodes outside the set do not count. The choice never depends on the order of `reports`.
pub fn choose(set: &[NodeId], write_quorum: u8, reports: &[Report]) -> Choice {
    let reports: Vec<_> = reports.iter().filter(|report| set.contains(&report.node)).copied().collect();
    let whole: Vec<_> = reports.iter().filter(|report| report.whole).copied().collect();
    let needed = seal_reports(set.len(), write_quorum);
    let best_of = |reports| most_advanced(set, reports).expect("a set has at least one member");
    // A prefix counts for nothing while whole copies suffice.
    if whole.len() >= needed {
        return Choice::Successor { node: best_of(&whole), loss_possible: false };
    }
    let has_reported = |node: &NodeId| reports.iter().any(|report| report.node == *node);
    let undamaged = reports.iter().filter(|report| report.whole || report.gap != Gap::Damage).count();
    if !set.iter().all(has_reported) || undamaged < needed {
        return Choice::Wait { whole: whole.len(), needed };
    }
    match choose_among_synced(set, write_quorum, &reports) {
        Some(node) => Choice::Successor { node, loss_possible: false },
        // The highest prefix is all there is.
        None => Choice::Successor { node: best_of(&reports), loss_possible: true },
    }
}

/// The most advanced of N - W + 1 copies that are whole, or had synced every write when they lost power.
///
/// It has every committed record, unless one of those disks was rolled back. A further report could make up for that, so a recovery
/// first waits for the other members.
pub(crate) fn choose_among_synced(set: &[NodeId], write_quorum: u8, reports: &[Report]) -> Option<NodeId> {
    let is_synced = |report: &&Report| report.whole || report.gap == Gap::Unlikely;
    let synced: Vec<_> =
        reports.iter().filter(|report| set.contains(&report.node)).filter(is_synced).copied().collect();
    most_advanced(set, &synced).filter(|_| synced.len() >= seal_reports(set.len(), write_quorum))
}

/// Whether the node's copy certainly has every committed record: it is the most advanced of N - W + 1 whole ones.
pub(crate) fn has_all_committed(node: NodeId, set: &[NodeId], write_quorum: u8, reports: &[Report]) -> bool {
    let whole = || reports.iter().filter(|report| report.whole && set.contains(&report.node));
    let Some(own) = whole().find(|report| report.node == node) else { return false };
    whole().filter(|report| report.copy <= own.copy).count() >= seal_reports(set.len(), write_quorum)
}

/// The member of `set` that reports the highest position; among equals, the first.
pub(crate) fn most_advanced(set: &[NodeId], reports: &[Report]) -> Option<NodeId> {
    let reported = set.iter().rev().filter_map(|node| reports.iter().find(|report| report.node == *node));
    reported.max_by_key(|report| report.copy).map(|report| report.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::node;
    use carousel_protocol::{Epoch, Seq};

    fn report(n: u8, epoch: u64, seq: u64, whole: bool) -> Report {
        Report {
            node: node(n),
            copy: Some(Position { epoch: Epoch(epoch), seq: Seq(seq) }),
            whole,
            gap: Gap::Recent,
        }
    }

    #[test]
    fn the_gaps_decide_when_all_members_report_and_none_is_whole() {
        use Gap::{Damage, Recent, Unlikely};
        let choice = |gaps: &[Gap]| {
            let reports: Vec<_> =
                (1..).zip(gaps).map(|(n, &gap)| Report { gap, ..report(n, 1, n.into(), false) }).collect();
            choose(&[1, 2, 3].map(node), 2, &reports)
        };
        let third = |loss_possible| Choice::Successor { node: node(3), loss_possible };
        assert_eq!(choice(&[Unlikely; 3]), third(false));
        assert_eq!(choice(&[Unlikely, Recent, Unlikely]), third(false));
        assert_eq!(choice(&[Damage, Unlikely, Unlikely]), third(false));
        assert_eq!(choice(&[Unlikely, Recent, Recent]), third(true));
        assert_eq!(choice(&[Damage, Recent, Recent]), third(true));
        assert_eq!(choice(&[Unlikely; 2]), Choice::Wait { whole: 0, needed: 2 });
        assert_eq!(choice(&[Damage, Damage, Recent]), Choice::Wait { whole: 0, needed: 2 });
    }

    #[test]
    fn a_copy_has_all_committed_records_if_it_is_ahead_of_a_seal_quorum() {
        let set = [1, 2, 3].map(node);
        let reports = [report(1, 1, 9, true), report(2, 1, 8, true), report(3, 1, 7, true)];
        assert_eq!(set.map(|node| has_all_committed(node, &set, 2, &reports)), [true, true, false]);
        assert_eq!(set.map(|node| has_all_committed(node, &set, 1, &reports)), [true, false, false]);
    }

    fn successor(n: u8, loss_possible: bool) -> Choice {
        Choice::Successor { node: node(n), loss_possible }
    }

    #[test]
    fn the_highest_epoch_wins_over_the_longer_log() {
        let set = [node(1), node(2), node(3)];
        let reports = [report(1, 4, 900, true), report(2, 5, 10, true)];
        assert_eq!(choose(&set, 2, &reports), successor(2, false));
    }

    #[test]
    fn among_equals_the_sets_order_decides() {
        let set = [node(3), node(1), node(2)];
        let reports = [report(1, 5, 10, true), report(2, 5, 10, true), report(3, 5, 10, true)];
        assert_eq!(choose(&set, 2, &reports), successor(3, false));
    }

    #[test]
    fn a_prefix_counts_for_no_seal_while_others_may_be_whole() {
        let set = [node(1), node(2), node(3)];
        let reports = [report(1, 5, 99, false), report(2, 5, 10, true)];
        assert_eq!(choose(&set, 2, &reports), Choice::Wait { whole: 1, needed: 2 });
        let reports = [report(1, 5, 99, false), report(2, 5, 10, true), report(3, 5, 9, true)];
        assert_eq!(choose(&set, 2, &reports), successor(2, false), "the prefix is ahead only in appearance");
    }

    #[test]
    fn when_all_answered_and_none_is_whole_the_highest_prefix_is_chosen_and_said_to_be_lossy() {
        let set = [node(1), node(2)];
        assert_eq!(choose(&set, 2, &[report(1, 5, 8, false), report(2, 5, 9, false)]), successor(2, true));
        assert_eq!(choose(&set, 1, &[report(1, 5, 8, true)]), Choice::Wait { whole: 1, needed: 2 });
    }

    #[test]
    fn strangers_do_not_count() {
        assert_eq!(
            choose(&[node(1), node(2)], 2, &[report(9, 9, 9, true)]),
            Choice::Wait { whole: 0, needed: 1 }
        );
    }
}
