//! Chooses between the smallest plan and one that leaves few replica sets, within the nodes' memory. See decision 84.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::{NodeId, SlotId, SlotRun};

use crate::compact;
use crate::config::ClusterState;
use crate::moves::{Sets, placement_members};
use crate::placement::{self, Plan};
use crate::sized::{self, Sizes};

/// A planned change may make this many times the copies of its smallest plan.
const COPIES_FACTOR_MAX: u32 = 2;

/// A map with more sets per node is scattered.
const SETS_PER_NODE_MAX: usize = 2;

/// The bytes that each node can gain before it has lost any. A node that is not listed has no limit.
///
/// Moves are not ordered, so a node that exchanges copies may get all new ones before an old one leaves.
pub type Room = BTreeMap<NodeId, u64>;

/// A plan, and how it compares with the smallest one.
pub struct Choice {
    /// The plan.
    pub plan: Plan,
    /// `None` if the cluster is too small to be grouped, or if the plan had no choice.
    pub grouping: Option<Grouping>,
}

impl From<Plan> for Choice {
    fn from(plan: Plan) -> Self {
        Self { plan, grouping: None }
    }
}

/// What a plan does to the replica sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grouping {
    /// The number of different sets now.
    pub sets_before: usize,
    /// Their number after the plan, or after the last step of a regrouping.
    pub sets_after: usize,
    /// Their number after the smallest plan.
    pub sets_of_smallest: usize,
    /// The copies of the smallest plan.
    pub copies_min: u32,
    /// Which plan it is.
    pub outcome: Outcome,
}

/// Which plan was chosen, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// One that leaves few sets, perhaps the smallest.
    Grouped,
    /// The smallest, because few sets would take too many copies.
    Scattered,
    /// The smallest, because this node has no room for a grouped one.
    NoRoom(NodeId),
    /// One that also joins short ranges of slots.
    Joined,
    /// The first of about so many steps of a regrouping, for which this node has no room at once.
    Step {
        /// At least 2.
        steps: u32,
        /// The node with the least room for what it gets.
        tightest: NodeId,
    },
}

/// How far the copies of a map are spread. Less is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Scatter {
    /// Different replica sets, whichever node is their primary.
    sets: usize,
    /// Pairs of a primary and a replica.
    links: usize,
}

impl Scatter {
    fn of(Sets(sets): &Sets) -> Self {
        let distinct: BTreeSet<_> = sets.chunk_by(|a, b| a == b).map(|same| &same[0]).collect();
        let unordered: BTreeSet<BTreeSet<_>> = distinct.iter().map(|set| set.iter().collect()).collect();
        let links = distinct.iter().flat_map(|set| set[1..].iter().map(|replica| (set[0], *replica)));
        Self { sets: unordered.len(), links: links.collect::<BTreeSet<_>>().len() }
    }

    fn after(state: &ClusterState, plan: &Plan) -> Self {
        Self::of(&Sets::of(&state.slots).with(&plan.targets))
    }

    /// Whether the cluster is large enough to be grouped, and has few sets.
    fn is_grouped(self, state: &ClusterState) -> bool {
        may_group(state) && self.sets <= SETS_PER_NODE_MAX * weighted_members(state)
    }
}

fn weighted_members(state: &ClusterState) -> usize {
    state.members.keys().filter(|node| state.weight_of(**node) > 0).count()
}

fn may_group(state: &ClusterState) -> bool {
    placement::is_grouped(weighted_members(state), state.replicas.into())
}

/// Gives every member its share.
pub fn rebalance(state: &ClusterState, sizes: &Sizes, room: &Room) -> Choice {
    let smallest = sized::rebalance(state, state.replicas, sizes);
    let choice = choose(state, smallest.clone(), sizes, room);
    match join_ranges(state, choice.plan.clone(), sizes) {
        same if same == choice.plan => choice,
        joined if may_group(state) => compared(state, &joined, &smallest, Outcome::Joined),
        joined => joined.into(),
    }
}

/// The plan for a change while all nodes are up. `state` has the changed membership and the present map.
pub fn choose(state: &ClusterState, smallest: Plan, sizes: &Sizes, room: &Room) -> Choice {
    if smallest.copies == 0 || !may_group(state) {
        return smallest.into();
    }
    let rival = Scatter::after(state, &smallest);
    // An even layout is worth its copies also beside as few sets, because later changes are cheap from there.
    let is_better = |plan: &Plan| {
        let scatter = Scatter::after(state, plan);
        scatter < rival || scatter.sets <= weighted_members(state)
    };
    let Some(grouped) = grouped(state, sizes, COPIES_FACTOR_MAX * smallest.copies).filter(is_better) else {
        let outcome = if rival.is_grouped(state) { Outcome::Grouped } else { Outcome::Scattered };
        return compared(state, &smallest, &smallest, outcome);
    };
    match tightest(state, &grouped, sizes, room) {
        Some(need) => compared(state, &smallest, &smallest, Outcome::NoRoom(need.node)),
        None => compared(state, &grouped, &smallest, Outcome::Grouped),
    }
}

/// Gives every member its share and leaves few sets, whatever that copies. If the nodes lack room for that, the plan is its next step.
///
/// # Errors
/// The node that has no room for any step.
pub fn regroup(state: &ClusterState, smallest: Plan, sizes: &Sizes, room: &Room) -> Result<Choice, NodeId> {
    let is_better = |plan: &Plan| Scatter::after(state, plan) < Scatter::after(state, &smallest);
    let Some(whole) = grouped(state, sizes, u32::MAX).filter(is_better) else { return Ok(smallest.into()) };
    let joined = join_ranges(state, whole.clone(), sizes);
    if tightest(state, &joined, sizes, room).is_none() {
        return Ok(compared(state, &joined, &smallest, Outcome::Grouped));
    }
    let Some(need) = tightest(state, &whole, sizes, room) else {
        return Ok(compared(state, &whole, &smallest, Outcome::Grouped));
    };
    let steps = need.steps.ceil() as u32;
    let plan = first_step(state, &whole.targets, steps, sizes, room);
    if plan.copies == 0 {
        return Err(need.node);
    }
    Ok(Choice { plan, ..compared(state, &whole, &smallest, Outcome::Step { steps, tightest: need.node }) })
}

/// Joins short ranges of slots. A plan with few sets keeps them few.
fn join_ranges(state: &ClusterState, plan: Plan, sizes: &Sizes) -> Plan {
    let is_grouped = Scatter::after(state, &plan).is_grouped(state);
    compact::join_ranges(state, plan, sizes, is_grouped)
}

fn grouped(state: &ClusterState, sizes: &Sizes, copies_max: u32) -> Option<Plan> {
    let none = BTreeSet::new();
    let counted =
        placement::group(&state.slots, &placement_members(state, &none), state.replicas, copies_max)?;
    Some(sized::spread(state, &counted.targets, &none, sizes)).filter(|plan| plan.copies <= copies_max)
}

fn compared(state: &ClusterState, plan: &Plan, smallest: &Plan, outcome: Outcome) -> Choice {
    let grouping = Grouping {
        sets_before: Scatter::of(&Sets::of(&state.slots)).sets,
        sets_after: Scatter::after(state, plan).sets,
        sets_of_smallest: Scatter::after(state, smallest).sets,
        copies_min: smallest.copies,
        outcome,
    };
    Choice { plan: plan.clone(), grouping: Some(grouping) }
}

/// A node that lacks room for a plan.
struct Need {
    node: NodeId,
    /// What it gets, in multiples of its room.
    steps: f64,
}

/// The node that lacks the most room for its new copies, if any does.
fn tightest(state: &ClusterState, plan: &Plan, sizes: &Sizes, room: &Room) -> Option<Need> {
    let needs = sizes.arrivals(state, &plan.targets).into_iter().filter_map(|(node, bytes)| {
        let room = room.get(&node).filter(|room| bytes > **room)?;
        Some(Need { node, steps: bytes as f64 / (*room).max(1) as f64 })
    });
    needs.max_by(|a, b| a.steps.total_cmp(&b.steps))
}

/// One part in `steps` of each kind of move. So every node loses about as much as it gains, and has the same room for the next step.
fn first_step(state: &ClusterState, targets: &[SlotRun], steps: u32, sizes: &Sizes, room: &Room) -> Plan {
    let mut kinds = BTreeMap::<_, Vec<SlotId>>::new();
    for (slot, before, after) in sized::changes(state, targets) {
        kinds.entry((BTreeSet::from_iter(before), BTreeSet::from_iter(after))).or_default().push(slot);
    }
    let planned = Sets::of(&state.slots).with(targets);
    let mut sets = Sets::of(&state.slots);
    let mut room = room.clone();
    // The slots that the kinds so far are short of their part, times `steps`.
    let mut owed = 0;
    for ((before, after), slots) in kinds {
        owed += slots.len();
        for slot in slots {
            let bytes = sizes.slots[slot.index()];
            let fits =
                after.difference(&before).all(|node| room.get(*node).is_none_or(|room| bytes <= *room));
            if owed < steps as usize || !fits {
                continue;
            }
            owed -= steps as usize;
            for node in after.difference(&before) {
                room.entry(**node).and_modify(|room| *room -= bytes);
            }
            sets.0[slot.index()].clone_from(&planned.0[slot.index()]);
        }
        owed %= steps as usize;
    }
    sets.plan_from(state)
}

#[cfg(test)]
mod tests;
