//! What a layout is made from: the arcs of the circle that the nodes hold and lead, in the order in which they begin.

use std::collections::BTreeMap;

use carousel_protocol::SlotId;

use super::board::Piece;
use super::quota::Quotas;
use super::ring::NodeIndex;
use super::set::Set;

/// Arcs are measured in fractions of a slot, and only their ends are rounded. Rounded lengths would add up their errors.
pub(super) const UNITS_PER_SLOT: u32 = 1 << 14;
pub(super) const CIRCLE: u32 = SlotId::COUNT as u32 * UNITS_PER_SLOT;

#[derive(Clone, Copy)]
pub(super) struct Arc {
    pub(super) node: NodeIndex,
    pub(super) len: u32,
}

/// An arc across the start of the circle counts as two. A node's arcs add up to its quota of [`CIRCLE`].
pub(super) struct Arcs {
    pub(super) holds: Vec<Arc>,
    pub(super) leads: Vec<Arc>,
}

impl Arcs {
    /// One arc for each node of `order`.
    pub(super) fn in_order(order: &[NodeIndex], quotas: &Quotas) -> Self {
        let mut holds = whole(order, &quotas.holds);
        // The first arcs have begun before the circle's start. If all began there, the sets would not overlap, and two nodes
        // would have to take all slots of a failed one.
        for at in 0..quotas.replicas - 1 {
            let len = holds[at].len / quotas.replicas as u32 * (quotas.replicas - 1 - at) as u32;
            holds[at].len -= len;
            holds.push(Arc { len, ..holds[at] });
        }
        Self { holds, leads: whole(order, &quotas.leads) }
    }

    /// The arcs of the `present` map at their new lengths. Those of `changed` and of the `newcomers` come last, so that the others
    /// keep their positions relative to each other.
    pub(super) fn of_map(
        present: &[Piece],
        changed: NodeIndex,
        newcomers: &[NodeIndex],
        quotas: &Quotas,
    ) -> Self {
        let mut circle = circle(present);
        let largest = (0..circle.len()).max_by_key(|&at| (circle[at].set.has(changed), circle[at].slots));
        circle.rotate_left(largest.unwrap_or(0));
        let end = circle.iter().position(|sector| !sector.set.has(changed));
        circle.rotate_left(end.unwrap_or(0));

        let holds = arcs_of(&circle, |set| set.members().collect());
        let leads = arcs_of(&circle, |set| vec![set.primary()]);
        Self {
            holds: scaled(holds, &quotas.holds, newcomers, quotas.replicas - 1),
            leads: scaled(leads, &quotas.leads, newcomers, 0),
        }
    }

    pub(super) fn drop_empty(&mut self) {
        self.holds.retain(|arc| arc.len > 0);
        self.leads.retain(|arc| arc.len > 0);
    }
}

fn whole(nodes: &[NodeIndex], quotas: &[u32]) -> Vec<Arc> {
    nodes.iter().map(|&node| Arc { node, len: quotas[usize::from(node)] }).collect()
}

/// All slots of one set.
#[derive(Clone, Copy)]
struct Sector {
    set: Set,
    slots: u32,
}

impl Sector {
    fn likeness(&self, other: &Self) -> usize {
        4 * self.set.shared_with(&other.set) + usize::from(self.set.primary() == other.set.primary())
    }
}

/// The sets of a map, in a cycle in which few nodes change from one to the next.
fn circle(present: &[Piece]) -> Vec<Sector> {
    let mut slots = BTreeMap::<Set, u32>::new();
    present.iter().for_each(|piece| *slots.entry(piece.set).or_default() += u32::from(piece.len));
    let mut open: Vec<_> = slots.into_iter().map(|(set, slots)| Sector { set, slots }).collect();
    let mut circle = Vec::from_iter(open.pop());
    while let Some(next) = (0..open.len()).max_by_key(|&at| open[at].likeness(&circle[circle.len() - 1])) {
        circle.push(open.swap_remove(next));
    }
    while shorten(&mut circle) {}
    circle
}

/// One pass of 2-opt: reverses each stretch that then fits better at its two ends. Returns whether there was any.
fn shorten(circle: &mut [Sector]) -> bool {
    let mut is_shorter = false;
    for first in 1..circle.len() {
        for last in first + 1..circle.len() {
            let before = circle[first - 1];
            let after = circle[(last + 1) % circle.len()];
            let present = before.likeness(&circle[first]) + circle[last].likeness(&after);
            if before.likeness(&circle[last]) + circle[first].likeness(&after) > present {
                circle[first..=last].reverse();
                is_shorter = true;
            }
        }
    }
    is_shorter
}

/// In slots, the stretches of the circle over which a node is among those that `nodes_of` names.
fn arcs_of(circle: &[Sector], nodes_of: impl Fn(&Set) -> Vec<NodeIndex>) -> Vec<Arc> {
    let mut arcs: Vec<Arc> = Vec::new();
    let mut running: Vec<usize> = Vec::new();
    for sector in circle {
        let nodes = nodes_of(&sector.set);
        running.retain(|&at| nodes.contains(&arcs[at].node));
        for node in nodes {
            if running.iter().all(|&at| arcs[at].node != node) {
                running.push(arcs.len());
                arcs.push(Arc { node, len: 0 });
            }
        }
        running.iter().for_each(|&at| arcs[at].len += sector.slots);
    }
    arcs
}

/// Divides each node's quota among its arcs, in proportion to their lengths. The `newcomers`, and any other node without an arc, get
/// one before the `last` arcs.
fn scaled(mut arcs: Vec<Arc>, quotas: &[u32], newcomers: &[NodeIndex], last: usize) -> Vec<Arc> {
    let mut slots = vec![0; quotas.len()];
    arcs.iter().for_each(|arc| slots[usize::from(arc.node)] += arc.len);
    let mut units = quotas.to_vec();
    for arc in &mut arcs {
        let node = usize::from(arc.node);
        let len = (u64::from(units[node]) * u64::from(arc.len) / u64::from(slots[node])) as u32;
        slots[node] -= arc.len;
        units[node] -= len;
        arc.len = len;
    }
    let nodes = newcomers.iter().copied().chain(0..quotas.len() as NodeIndex);
    let added = nodes.map(|node| Arc { node, len: std::mem::take(&mut units[usize::from(node)]) });
    let at = arcs.len().saturating_sub(last);
    arcs.splice(at..at, added);
    arcs
}
