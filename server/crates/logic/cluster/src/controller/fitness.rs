//! On the config leader: which running members are fit to be primaries.
//!
//! A member is unfit if it reports a [`Fault`], if it cannot commit where the other copies can, or if it is blamed for a broken link.
//!
//! A link is broken if both ends renew their leases and one does not reach the other. The end with more bad links is blamed. If they have
//! equally many, both are, because each one's proxy port needs the other's slots.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::NodeId;

use super::{Condition, Fault, MS, Step};
use crate::quorum::effective;

/// A node that returns has this long to connect to the others before they share the blame for a link.
const RECONNECT_NS: u64 = 2_000 * MS;
/// How long a member must reach more nodes than the leader. Members notice a death at different times.
const BETTER_FOR_NS: u64 = 1_000 * MS;

#[derive(Default)]
pub(super) struct Fitness {
    /// Only members that are heard.
    reports: BTreeMap<NodeId, Reported>,
    blamed: BTreeSet<NodeId>,
    /// Members whose replication does not work, in either direction, while that of others does.
    stuck: BTreeSet<NodeId>,
}

struct Reported {
    condition: Condition,
    /// The first and the last renewal since the member was silent.
    first_ns: u64,
    last_ns: u64,
    /// Since when its renewals show that it reaches more nodes than the leader.
    better_since_ns: Option<u64>,
    /// It has not just failed or restarted.
    is_active: bool,
}

impl Fitness {
    pub(super) fn heard(&mut self, node: NodeId, condition: &Condition, step: &Step<'_>) {
        // In a large cluster, the others ping a silent member often only once it is on standby.
        let is_cut_off = |other: &NodeId| !step.state.is_active(*other) || self.reports.contains_key(other);
        let missed = &condition.unreachable | &condition.acks.stalled;
        let is_better = condition.fault.is_none()
            // A node that nobody reaches may still reach everybody.
            && !step.unreachable.contains(&node)
            && missed.len() < step.unreachable.len()
            && step.unreachable.difference(&missed).any(is_cut_off);
        let before = self.reports.get(&node);
        let now_ns = step.now_ns;
        let better_since_ns =
            is_better.then(|| before.and_then(|before| before.better_since_ns).unwrap_or(now_ns));
        let first_ns = before.map_or(now_ns, |before| before.first_ns);
        self.reports.insert(
            node,
            Reported {
                condition: condition.clone(),
                first_ns,
                last_ns: now_ns,
                better_since_ns,
                is_active: step.state.is_active(node),
            },
        );
    }

    /// Forgets the members that are silent, and assigns the blame for broken links and for writes that do not commit.
    pub(super) fn review(&mut self, is_heard: impl Fn(NodeId) -> bool, step: &Step<'_>) {
        self.reports.retain(|node, _| step.state.members.contains_key(node) && is_heard(*node));
        // A look at all reports for every member would be quadratic.
        let awaited: BTreeSet<_> =
            self.reports.values().flat_map(|report| &report.condition.acks.stalled).collect();
        let is_stuck = |node: &NodeId| {
            self.cannot_commit(*node, step) || awaited.contains(node) && self.cannot_follow(*node)
        };
        self.stuck = self.reports.keys().copied().filter(is_stuck).collect();
        let broken = self.links(|condition| condition.unreachable.clone());
        // Lost long packets stall all links of a node, but its pings only where they queue behind a long message.
        let bad = self.links(|condition| &condition.unreachable | &condition.acks.stalled);
        let is_blamed = |node: &NodeId| {
            broken[node].iter().any(|other| self.is_settled(*other) && bad[other].len() <= bad[node].len())
        };
        self.blamed = broken.keys().copied().filter(is_blamed).collect();
    }

    /// For each member, the others that it has named or that have named it.
    fn links(&self, named: impl Fn(&Condition) -> BTreeSet<NodeId>) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        let mut links: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for (&node, report) in &self.reports {
            for other in named(&report.condition).into_iter().filter(|other| self.reports.contains_key(other))
            {
                links.entry(node).or_default().insert(other);
                links.entry(other).or_default().insert(node);
            }
        }
        links
    }

    fn is_settled(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.last_ns >= report.first_ns + RECONNECT_NS)
    }

    /// Whether the node knows of no reason why its acknowledgements should be late.
    fn is_prompt(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.is_active || self.is_settled(node))
            && self.reports(node, |condition| condition.fault.is_none() && !condition.acks.is_slow)
    }

    /// Whether the records of two nodes that acknowledge each other do not reach this one. Nor would their proxy ports' requests.
    fn cannot_follow(&self, node: NodeId) -> bool {
        if !self.is_prompt(node) {
            return false;
        }
        let waiting = self.reports.iter().filter(|(_, report)| report.condition.acks.stalled.contains(&node));
        let waiting: Vec<_> =
            waiting.map(|(other, _)| *other).filter(|other| self.is_prompt(*other)).collect();
        waiting.iter().any(|one| waiting.iter().any(|other| one != other && self.can_replicate(*one, *other)))
    }

    fn cannot_commit(&self, node: NodeId, step: &Step<'_>) -> bool {
        let acks = &self.reports[&node].condition.acks;
        // A busy node may only be late in reading its acknowledgements.
        if acks.is_slow || !acks.stalled.iter().any(|other| self.is_prompt(*other)) {
            return false;
        }
        let sets = step.state.slots.runs().iter().map(|run| &run.replicas);
        sets.filter(|set| set.contains(&node)).any(|set| {
            let needed = effective(step.state.write_quorum, set.len());
            let others = || set.iter().copied().filter(|other| *other != node && self.is_prompt(*other));
            let can_commit = |one| others().filter(|other| self.can_replicate(one, *other)).count() >= needed;
            set.iter().filter(|copy| !acks.stalled.contains(copy)).count() < needed
                && others().any(can_commit)
        })
    }

    fn reports(&self, node: NodeId, what: impl FnOnce(&Condition) -> bool) -> bool {
        self.reports.get(&node).is_some_and(|report| what(&report.condition))
    }

    pub(super) fn is_unfit(&self, node: NodeId) -> bool {
        self.has_fault(node) || self.blamed.contains(&node) || self.stuck.contains(&node)
    }

    pub(super) fn has_fault(&self, node: NodeId) -> bool {
        self.reports(node, |condition| condition.fault.is_some())
    }

    /// Whether its fault stops writes even at W = 1, where replicas commit for a primary whose disk only stalls.
    pub(super) fn refuses_writes(&self, node: NodeId) -> bool {
        self.reports(node, |condition| matches!(condition.fault, Some(Fault::DiskFull | Fault::MapOutdated)))
    }

    pub(super) fn lacks_writes(&self, node: NodeId) -> bool {
        self.reports(node, |condition| condition.lacks_writes)
    }

    /// Whether either node could be the other's primary.
    pub(super) fn can_replicate(&self, one: NodeId, other: NodeId) -> bool {
        let waits = |from, to| self.reports(from, |condition| condition.acks.stalled.contains(&to));
        self.are_linked(one, other) && !waits(one, other) && !waits(other, one)
    }

    fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        let misses = |from, to| self.reports(from, |condition| condition.unreachable.contains(&to));
        !misses(one, other) && !misses(other, one)
    }

    /// Whether the node has caught up, and has links to all members that are fit.
    pub(super) fn is_ready(&self, node: NodeId) -> bool {
        !self.reports(node, |condition| condition.is_behind)
            && self.reports.keys().all(|other| self.are_linked(node, *other) || self.blamed.contains(other))
    }

    /// Members that could send the map to a node which this leader does not reach. If the leader's own writes do not get
    /// through, its seals and maps may not either, and every fit member is better.
    pub(super) fn better_leaders(&self, me: NodeId) -> Vec<NodeId> {
        if self.stuck.contains(&me) {
            return self.reports.keys().copied().filter(|node| !self.is_unfit(*node)).collect();
        }
        let is_better = |report: &Reported| {
            report.better_since_ns.is_some_and(|since_ns| report.last_ns >= since_ns + BETTER_FOR_NS)
        };
        self.reports.iter().filter(|(_, report)| is_better(report)).map(|(node, _)| *node).collect()
    }
}
