//! The moves that a change of the cluster calls for: from the agreed state to a [`Plan`].

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{Epoch, NodeId, SlotId, SlotMap, SlotRun};

use crate::config::{ClusterState, MemberChange, SlotRange};
use crate::placement::{NodeShare, PlacementMember, Plan, plan};

/// Gives every member its share, with `replicas` copies per slot.
pub fn rebalance(state: &ClusterState, replicas: u8) -> Plan {
    plan(&state.slots, &placement_members(state, &BTreeSet::new()), replicas)
}

/// The moves that go with a change of the membership. No copy is placed on a node that is `down`.
///
/// While all staying nodes are up, the result is a balanced cluster. Otherwise, and in a repair, only those slots
/// change that have a copy on a node that goes, or too few copies.
///
/// # Errors
/// The change does not fit the state; one line for the operator.
pub fn for_change(
    state: &ClusterState,
    change: &MemberChange,
    down: &BTreeSet<NodeId>,
) -> Result<Plan, String> {
    let mut next = state.clone();
    next.change_members(change)?;
    let mut sets = Sets::of(&state.slots);
    if let MemberChange::Replace { old, new } = change {
        for (slot, set) in SlotId::all().zip(&mut sets.0) {
            let Some(place) = set.iter().position(|node| node == old) else { continue };
            set[place] = new.id;
            if state.preferred.get(slot) == Some(*old) {
                set[..=place].rotate_right(1);
            }
        }
    }
    let mut going = next.leaving.clone();
    if let MemberChange::Repair(dead) = change {
        going.extend(dead);
    }
    let excluded: BTreeSet<_> = going.union(down).copied().collect();
    let is_partial = excluded != next.leaving;
    let planned = plan(&sets.to_map(), &placement_members(&next, &excluded), next.replicas);
    for run in &planned.targets {
        for slot in run.slots() {
            let set = &mut sets.0[slot.index()];
            let can_grow = set.len() < run.replicas.len() && !down.contains(&set[0]);
            if !is_partial || can_grow || set.iter().any(|node| going.contains(node)) {
                set.clone_from(&run.replicas);
            }
        }
    }
    if matches!(change, MemberChange::Repair(_)) {
        for (run, slot) in state.slots.runs().iter().flat_map(|run| run.slots().map(move |slot| (run, slot)))
        {
            let set = &mut sets.0[slot.index()];
            if run.recovering || down.contains(&run.primary()) {
                // Only a primary can make a copy.
                set.clone_from(&run.replicas);
            } else if *set != run.replicas {
                // An operator may have chosen the primary, unless a failover has.
                if !excluded.contains(&run.primary()) && !state.preferred.contains(slot) {
                    make_primary(state, set, run.primary());
                }
                // A repair does not wait for a node that is drained or on standby.
                let first = set.iter().position(|node| state.is_active(*node)).unwrap_or(0);
                set[..=first].rotate_right(1);
            }
        }
    }
    Ok(sets.plan_from(&next))
}

/// Makes `to` the primary of some slots, as [`make_primary`] does.
pub fn migrate(state: &ClusterState, slots: &[SlotRange], to: NodeId) -> Plan {
    let mut sets = Sets::of(&state.slots);
    for slot in slots.iter().flat_map(|range| range.slots()) {
        make_primary(state, &mut sets.0[slot.index()], to);
    }
    sets.plan_from(state)
}

/// Puts `to` first in a replica set. If the set is full without it, it takes the place of the copy in its zone, or else of
/// the primary's.
pub fn make_primary(state: &ClusterState, set: &mut Vec<NodeId>, to: NodeId) {
    if !set.contains(&to) && set.len() < state.replicas.into() {
        set.push(to);
    }
    let in_zone = || set.iter().position(|node| state.share_zone(*node, to));
    let place = set.iter().position(|node| *node == to).or_else(in_zone).unwrap_or(0);
    set[place] = to;
    set[..=place].rotate_right(1);
}

impl ClusterState {
    /// A slot's primary; `None` before the cluster exists.
    pub fn primary_of(&self, slot: SlotId) -> Option<NodeId> {
        self.slots.run_of(slot).map(SlotRun::primary)
    }

    /// The slots whose primary is `node`, in order.
    pub fn slots_led_by(&self, node: NodeId) -> impl Iterator<Item = SlotId> + '_ {
        self.slots.runs().iter().filter(move |run| run.primary() == node).flat_map(SlotRun::slots)
    }

    /// Whether two members name the same zone.
    pub(crate) fn share_zone(&self, a: NodeId, b: NodeId) -> bool {
        let (Some(a), Some(b)) = (self.members.get(&a), self.members.get(&b)) else { return false };
        let zone = a.spec.failure_zone();
        !zone.is_empty() && zone == b.spec.failure_zone()
    }
}

pub(crate) fn placement_members(state: &ClusterState, excluded: &BTreeSet<NodeId>) -> Vec<PlacementMember> {
    let weight = |id: NodeId| if excluded.contains(&id) { 0 } else { state.weight_of(id) };
    let members = state.members.iter();
    members
        .map(|(&id, member)| PlacementMember { id, weight: weight(id), zone: member.spec.failure_zone() })
        .collect()
}

/// The replica set of every slot.
pub(crate) struct Sets(pub(crate) Vec<Vec<NodeId>>);

impl Sets {
    pub(crate) fn of(map: &SlotMap) -> Self {
        Self(map.runs().iter().flat_map(|run| run.slots().map(|_| run.replicas.clone())).collect())
    }

    fn runs(&self) -> impl Iterator<Item = SlotRun> {
        SlotId::all().zip(&self.0).map(|(slot, set)| SlotRun {
            first: slot,
            last: slot,
            replicas: set.clone(),
            epoch: Epoch(0),
            recovering: false,
        })
    }

    /// Gives slots the sets of a plan.
    pub(crate) fn with(mut self, targets: &[SlotRun]) -> Self {
        for run in targets {
            run.slots().for_each(|slot| self.0[slot.index()].clone_from(&run.replicas));
        }
        self
    }

    pub(crate) fn to_map(&self) -> SlotMap {
        SlotMap::new(self.runs().collect())
    }

    /// The plan that leads from the state's map to these sets.
    pub(crate) fn plan_from(&self, state: &ClusterState) -> Plan {
        let empty =
            |id| NodeShare { id, primaries_before: 0, primaries_after: 0, slots_before: 0, slots_after: 0 };
        let mut nodes: BTreeMap<_, _> = state.members.keys().map(|id| (*id, empty(*id))).collect();
        let mut plan = Plan::default();
        let mut targets = Vec::new();
        for (before, target) in Self::of(&state.slots).0.iter().zip(self.runs()) {
            let after = &target.replicas;
            for (place, node) in before.iter().enumerate() {
                let share = nodes.entry(*node).or_insert(empty(*node));
                share.slots_before += 1;
                share.primaries_before += u32::from(place == 0);
            }
            for (place, node) in after.iter().enumerate() {
                let share = nodes.entry(*node).or_insert(empty(*node));
                share.slots_after += 1;
                share.primaries_after += u32::from(place == 0);
            }
            let copies = after.iter().filter(|node| !before.contains(node)).count() as u32;
            // Another order of the replicas is not worth an entry.
            if copies > 0 || before[0] != after[0] || before.len() != after.len() {
                plan.slots += 1;
                plan.primaries_moved += u32::from(before[0] != after[0]);
                plan.copies += copies;
                targets.push(target);
            }
        }
        Plan { targets: SlotMap::new(targets).runs().to_vec(), nodes: nodes.into_values().collect(), ..plan }
    }
}
