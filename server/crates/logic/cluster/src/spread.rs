//! Spreads the primary slots of a failed node evenly over the active nodes. See decision 58.
//!
//! A slot can only go to a node that has a copy. If a survivor has too few of the failed node's slots, it takes other slots
//! from a survivor that has got too many. No data moves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use carousel_protocol::{NodeId, SlotId, SlotRun};

use crate::config::{ClusterState, SlotRange};
use crate::quorum::effective;

/// Differences up to this percentage of a node's primary slots are left alone.
const TOLERANCE_PERCENT: i64 = 2;

/// The slots that one node can give to another. The last ones go first, and `true` marks those that have failed over.
type Offers = BTreeMap<(NodeId, NodeId), BTreeSet<(bool, SlotId)>>;

/// The primary of every slot, while it is being decided.
pub(crate) struct Spread<'a> {
    state: &'a ClusterState,
    /// By slot: the node that leads it when all nodes are up.
    homes: Vec<NodeId>,
    primaries: Vec<NodeId>,
}

impl<'a> Spread<'a> {
    /// Starts from the primaries that the slots will have after the hand-overs that are already due.
    pub(crate) fn new(state: &'a ClusterState) -> Self {
        let home = |(run, slot): (&SlotRun, _)| state.preferred.get(slot).unwrap_or(run.primary());
        let primary = |(run, slot): (&SlotRun, _)| {
            let mut wanted = state.wanted_primaries(slot);
            wanted.find(|node| state.is_active(*node) && run.replicas.contains(node)).unwrap_or(run.primary())
        };
        Self {
            state,
            homes: slots(state).map(home).collect(),
            primaries: slots(state).map(primary).collect(),
        }
    }

    pub(crate) fn primary(&self, slot: SlotId) -> NodeId {
        self.primaries[slot.index()]
    }

    pub(crate) fn set_primary(&mut self, slot: SlotId, node: NodeId) {
        self.primaries[slot.index()] = node;
    }

    /// Changes primaries until each active node has gained its share. `choices` has the slots that may change, each with the
    /// nodes that may lead it.
    pub(crate) fn even_out<'c>(&mut self, choices: impl Iterator<Item = (SlotId, &'c [NodeId])>) {
        let mut surplus = self.surplus();
        let (Some(least), Some(most)) = (surplus.values().min(), surplus.values().max()) else { return };
        if (most - least) * 100 <= TOLERANCE_PERCENT * i64::from(SlotId::COUNT) / surplus.len() as i64 {
            return;
        }
        let choices: BTreeMap<_, _> = choices.collect();
        let mut offers = Offers::new();
        for (&slot, nodes) in &choices {
            for &to in *nodes {
                offers.entry((self.primary(slot), to)).or_default().insert(self.offer(slot));
            }
        }
        for taker in surplus.keys().copied().collect::<Vec<_>>() {
            while surplus[&taker] < 0
                && let Some(path) = path_to(taker, &surplus, &offers)
            {
                let giver = path[0].0;
                let narrowest = path.iter().map(|step| offers[step].len() as i64).min().unwrap_or(0);
                let count = narrowest.min(surplus[&giver]).min(-surplus[&taker]);
                // From the taker's end, so that no node passes on what it has just got.
                for &(from, to) in path.iter().rev() {
                    let given: Vec<_> =
                        offers[&(from, to)].iter().rev().take(count as usize).copied().collect();
                    for offer @ (_, slot) in given {
                        self.set_primary(slot, to);
                        for &other in choices[&slot] {
                            offers.entry((from, other)).or_default().remove(&offer);
                            offers.entry((to, other)).or_default().insert(self.offer(slot));
                        }
                    }
                }
                surplus.entry(giver).and_modify(|slots| *slots -= count);
                surplus.entry(taker).and_modify(|slots| *slots += count);
            }
        }
    }

    fn offer(&self, slot: SlotId) -> (bool, SlotId) {
        (self.primary(slot) != self.homes[slot.index()], slot)
    }

    /// For each active node, the slots that it has gained beyond its share of all gains, by weight.
    fn surplus(&self) -> BTreeMap<NodeId, i64> {
        let weight = |node: &NodeId| i64::from(self.state.weight_of(*node));
        let active =
            self.state.members.keys().filter(|node| self.state.is_active(**node) && weight(node) > 0);
        let mut gains: BTreeMap<_, i64> = active.map(|node| (*node, 0)).collect();
        for (primary, home) in
            self.primaries.iter().zip(&self.homes).filter(|(primary, home)| primary != home)
        {
            gains.entry(*primary).and_modify(|slots| *slots += 1);
            gains.entry(*home).and_modify(|slots| *slots -= 1);
        }
        let total = gains.values().sum::<i64>();
        let weights = gains.keys().map(weight).sum::<i64>();
        gains.iter().map(|(node, gain)| (*node, gain - total * weight(node) / weights)).collect()
    }
}

fn slots(state: &ClusterState) -> impl Iterator<Item = (&SlotRun, SlotId)> {
    state.slots.runs().iter().flat_map(|run| run.slots().map(move |slot| (run, slot)))
}

/// The shortest chain of offers from a node with a surplus to `taker`, through active nodes.
fn path_to(taker: NodeId, surplus: &BTreeMap<NodeId, i64>, offers: &Offers) -> Option<Vec<(NodeId, NodeId)>> {
    let mut gives_to = BTreeMap::new();
    let mut queue = VecDeque::from([taker]);
    while let Some(to) = queue.pop_front() {
        for &from in surplus.keys() {
            let is_new = from != taker && !gives_to.contains_key(&from);
            if !is_new || offers.get(&(from, to)).is_none_or(BTreeSet::is_empty) {
                continue;
            }
            gives_to.insert(from, to);
            if surplus[&from] > 0 {
                let next = |step: &(NodeId, NodeId)| gives_to.get(&step.1).map(|to| (step.1, *to));
                return Some(std::iter::successors(Some((from, to)), next).collect());
            }
            queue.push_back(from);
        }
    }
    None
}

/// The hand-overs that even out a failover, as entries for [`ClusterState::stand_ins`].
pub(crate) fn stand_ins(state: &ClusterState) -> Vec<(SlotRange, NodeId)> {
    let mut spread = Spread::new(state);
    let before = spread.primaries.clone();
    // A slot counts as one, so it is no reason to disturb all clients of an unsharded database.
    let unsharded: BTreeSet<_> = state.databases.homes.values().collect();
    let can_commit = |run: &SlotRun| {
        let active = run.replicas.iter().filter(|node| state.is_active(**node)).count();
        active >= effective(state.write_quorum, run.replicas.len())
    };
    let movable = slots(state).filter(|(run, slot)| can_commit(run) && !unsharded.contains(slot));
    spread.even_out(movable.map(|(run, slot)| (slot, &run.replicas[..])));
    let mut table = crate::config::SlotTable::default();
    let changed = SlotId::all().filter(|slot| spread.primary(*slot) != before[slot.index()]);
    table.update(changed.map(|slot| (slot, Some(spread.primary(slot)))));
    table.into_runs()
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Incarnation;

    use super::*;
    use crate::config::testing::{balanced_cluster, finish_plan, move_slots, node, spec};
    use crate::config::{ConfigCommand, ConfigReply, MemberChange, apply};
    use crate::moves;

    const FIRST: Incarnation = Incarnation(1);

    /// Gives each slot the primary that `choose` names.
    fn hand_over(state: &ClusterState, choose: impl Fn(&SlotRun, SlotId) -> NodeId) -> ConfigCommand {
        let target = |(run, slot): (&SlotRun, SlotId)| {
            let mut replicas = run.replicas.clone();
            moves::make_primary(state, &mut replicas, choose(run, slot));
            (replicas != run.replicas).then(|| SlotRun { first: slot, last: slot, replicas, ..run.clone() })
        };
        move_slots(state, &slots(state).filter_map(target).collect::<Vec<_>>())
    }

    /// What the shards do by themselves.
    fn settle(state: &mut ClusterState) {
        let spread = Spread::new(state);
        let command = hand_over(state, |_, slot| spread.primary(slot));
        apply(state, &command);
    }

    /// Fails node 1 over in the worst way: the first replica is always ahead.
    fn fail_over(state: &mut ClusterState) {
        let slots = SlotRange::covering(state.slots_led_by(node(1)));
        apply(state, &ConfigCommand::Suspect { node: node(1), incarnation: FIRST, slots });
        let ConfigReply::Epoch(epoch) = apply(state, &ConfigCommand::TakeEpoch) else { panic!("no epoch") };
        let command = hand_over(state, |run, _| run.replicas[usize::from(run.recovering)]);
        let ConfigCommand::ChangeSlots { changes, .. } = command else { unreachable!() };
        apply(state, &ConfigCommand::Recover { epoch, changes, lossy: Vec::new() });
    }

    fn grown_cluster() -> ClusterState {
        let mut state = balanced_cluster(3);
        let change = MemberChange::Add(spec(4, 1));
        let targets = moves::for_change(&state, &change, &BTreeSet::new()).unwrap().targets;
        apply(&mut state, &ConfigCommand::ChangeMembers { change, replaces: None, targets });
        finish_plan(&mut state);
        state
    }

    fn primaries(state: &ClusterState) -> Vec<NodeId> {
        slots(state).map(|(run, _)| run.primary()).collect()
    }

    #[test]
    fn survivors_end_even_and_every_slot_returns_afterwards() {
        for mut state in [3, 4, 5, 6, 12].map(balanced_cluster).into_iter().chain([grown_cluster()]) {
            let before = primaries(&state);
            fail_over(&mut state);
            let slots = stand_ins(&state);
            let reply = apply(&mut state, &ConfigCommand::SetStandIns { absent: node(1), slots });
            assert_eq!(reply, ConfigReply::Done);
            assert_eq!(stand_ins(&state), [], "the hand-overs that are due count as done");
            settle(&mut state);
            let counts: Vec<_> =
                state.members.keys().skip(1).map(|id| state.slots_led_by(*id).count()).collect();
            let least = counts.iter().min().unwrap();
            let most = counts.iter().max().unwrap();
            assert!(most * 100 <= least * 103, "{counts:?}");
            assert_eq!(stand_ins(&state), []);

            apply(&mut state, &ConfigCommand::Resume { node: node(1), incarnation: FIRST });
            settle(&mut state);
            assert!(primaries(&state) == before && state.preferred.is_empty() && state.stand_ins.is_empty());
        }
    }

    #[test]
    fn a_new_small_cluster_moves_only_the_slots_of_the_failed_node() {
        for mut state in [3, 4].map(balanced_cluster) {
            let led: BTreeSet<_> = state.slots_led_by(node(1)).collect();
            fail_over(&mut state);
            let moved = stand_ins(&state).into_iter().flat_map(|(range, _)| range.slots());
            assert!(moved.collect::<BTreeSet<_>>().is_subset(&led), "{} nodes", state.members.len());
        }
    }

    #[test]
    fn a_repair_keeps_the_survivors_even() {
        let mut state = balanced_cluster(6);
        fail_over(&mut state);
        let command = ConfigCommand::SetStandIns { absent: node(1), slots: stand_ins(&state) };
        apply(&mut state, &command);
        settle(&mut state);
        let change = MemberChange::Repair([node(1)].into());
        let down = [node(1)].into();
        let targets = moves::for_change(&state, &change, &down).unwrap().targets;
        apply(&mut state, &ConfigCommand::ChangeMembers { change, replaces: None, targets });
        finish_plan(&mut state);
        assert_eq!(stand_ins(&state), []);
        settle(&mut state);
        assert!((2..=6).all(|n| (3_250..3_300).contains(&state.slots_led_by(node(n)).count())));
    }

    #[test]
    fn stand_ins_are_refused_once_the_node_is_back() {
        let mut state = balanced_cluster(6);
        fail_over(&mut state);
        let late = ConfigCommand::SetStandIns { absent: node(1), slots: stand_ins(&state) };
        apply(&mut state, &ConfigCommand::Resume { node: node(1), incarnation: FIRST });
        assert!(matches!(apply(&mut state, &late), ConfigReply::Refused(_)));
    }
}
