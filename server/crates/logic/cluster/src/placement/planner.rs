//! From members and a map to a [`Board`], and from the balanced board to a [`Plan`].

use carousel_protocol::{Epoch, SlotId, SlotMap, SlotRun};

use super::arcs::Arcs;
use super::balance::balance;
use super::board::{Board, Piece};
use super::grouping::is_grouped;
use super::layout::lay_out;
use super::neighbours::{Gaps, Neighbours};
use super::nodes::{Nodes, Tally};
use super::quota::Quotas;
use super::ring::{NodeIndex, Ring};
use super::set::Set;
use super::{NodeShare, PlacementMember, Plan};

/// The placement of a new cluster: one arc per node in the order of the ring, its replicas on the nodes that follow.
///
/// Sorted runs that cover every slot, with `epoch` 0 and `recovering` false; empty where no member has a weight. With
/// fewer members than `replicas`, every slot is on all of them. A node with twice the weight leads twice as many slots.
pub fn initial_placement(members: &[PlacementMember], replicas: u8) -> Vec<SlotRun> {
    let nodes = Nodes::new(members, &SlotMap::default());
    let ring = Ring::new(&nodes.ids);
    let none = nodes.tally(&[]);
    let Some(quotas) = nodes.quotas(&none, replicas) else { return Vec::new() };

    let weighted = members.iter().filter(|member| member.weight > 0).count();
    if is_grouped(weighted, quotas.replicas) {
        let order = Neighbours::new(&nodes, &[], quotas.replicas).order(None, Gaps::Closed);
        let pieces = lay_out(&nodes, replicas, |quotas| Arcs::in_order(&order, quotas));
        return runs(&pieces, &nodes, &ring);
    }
    // In a small cluster any two nodes share slots anyway. So an arc can have replicas on all nodes, which then share it in a
    // failover, and no further pair of failures takes slots down.
    let order = nodes.ring_order(&ring);
    let others = order.len() - 1;
    let parts = if (quotas.replicas + 1..2 * quotas.replicas).contains(&order.len()) { others } else { 1 };
    let mut pieces = Vec::with_capacity(order.len() * parts);
    let mut first = 0;
    for (at, &primary) in order.iter().enumerate() {
        let arc = quotas.leads[primary as usize] as usize;
        for part in 0..parts {
            let len = (arc * (part + 1) / parts - arc * part / parts) as u16;
            if len == 0 {
                continue;
            }
            let following = (0..others).map(|step| order[(at + 1 + (part + step) % others) % order.len()]);
            let mut in_zone = vec![0; nodes.zone_count];
            let successors = std::iter::once(primary).chain(following).filter(|&node| {
                let there: &mut usize = &mut in_zone[nodes.zones[node as usize]];
                *there += 1;
                *there <= quotas.zone_limit
            });
            pieces.push(Piece { first, len, origin: None, set: Set::new(successors, quotas.replicas) });
            first += len;
        }
    }
    let mut board = Board::new(pieces, nodes.zones.clone(), quotas);
    balance(&mut board, &none.holds);
    runs(board.pieces(), &nodes, &ring)
}

/// What has to move so that every node leads and holds what its weight asks for.
///
/// `current` is the map as it will be when all moves under way are done. Nodes that hold slots without being members,
/// and members of weight 0, lose everything; with no weight anywhere the plan is empty. Replica sets get as many nodes
/// as `replicas` says, or all nodes with a weight if there are fewer.
pub fn plan(current: &SlotMap, members: &[PlacementMember], replicas: u8) -> Plan {
    let nodes = Nodes::new(members, current);
    let mut pieces = nodes.pieces(current);
    let before = nodes.tally(&pieces);
    if let Some(quotas) = nodes.quotas(&before, replicas).filter(|_| !pieces.is_empty()) {
        for piece in &mut pieces {
            piece.set = repaired(&piece.set, &quotas, &nodes.zones, &before.holds);
        }
        let mut board = Board::new(pieces, nodes.zones.clone(), quotas);
        balance(&mut board, &before.holds);
        pieces = board.pieces().to_vec();
    }
    summary(&pieces, &nodes, &before)
}

/// The plan that gives `pieces` their sets.
pub(super) fn summary(pieces: &[Piece], nodes: &Nodes, before: &Tally) -> Plan {
    let after = nodes.tally(pieces);
    let share = |&node: &NodeIndex| {
        let at = usize::from(node);
        NodeShare {
            id: nodes.ids[at],
            primaries_before: before.leads[at],
            primaries_after: after.leads[at],
            slots_before: before.holds[at],
            slots_after: after.holds[at],
        }
    };
    let mut plan = Plan {
        targets: runs(pieces, nodes, &Ring::new(&nodes.ids)),
        nodes: nodes.indexes.values().map(share).collect(),
        ..Plan::default()
    };
    for piece in pieces {
        let Some(origin) = piece.origin.as_ref().filter(|origin| **origin != piece.set) else { continue };
        let len = u32::from(piece.len);
        plan.slots += len;
        plan.primaries_moved += if origin.primary() == piece.set.primary() { 0 } else { len };
        plan.copies += len * piece.set.members().filter(|&node| !origin.has(node)).count() as u32;
    }
    plan
}

/// The set with the wanted number of places. It loses the replicas that should hold nothing, that crowd a zone, or that
/// are too many; those furthest above their quotas go first. The primary stays.
fn repaired(set: &Set, quotas: &Quotas, zones: &[usize], holds: &[u32]) -> Set {
    let surplus = |node: NodeIndex| i64::from(holds[node as usize]) - i64::from(quotas.holds[node as usize]);
    let mut rest: Vec<_> =
        set.rest().iter().copied().filter(|&node| quotas.holds[node as usize] > 0).collect();
    rest.sort_by_key(|&node| (surplus(node), node));
    let mut kept = vec![set.primary()];
    for node in rest {
        let zone = zones[node as usize];
        if kept.iter().filter(|&&other| zones[other as usize] == zone).count() < quotas.zone_limit {
            kept.push(node);
        }
    }
    Set::new(kept, quotas.replicas)
}

/// The pieces that differ from their origin, as runs that carry no epoch.
fn runs(pieces: &[Piece], nodes: &Nodes, ring: &Ring) -> Vec<SlotRun> {
    let mut changed: Vec<&Piece> = pieces.iter().filter(|piece| piece.origin != Some(piece.set)).collect();
    changed.sort_unstable_by_key(|piece| piece.first);
    let mut runs = Vec::new();
    for piece in changed {
        let rest: Vec<NodeIndex> = piece.set.members().skip(1).collect();
        let end = piece.first + piece.len;
        let mut at = piece.first;
        while at < end {
            let next = Ring::next_turn(at).min(end);
            let first = SlotId::new(at);
            let last = SlotId::new(next - 1);
            let (Some(first), Some(last)) = (first, last) else {
                unreachable!("pieces lie in the slot space")
            };
            let successors = ring.successors(first, piece.set.primary(), &rest);
            let replicas = std::iter::once(piece.set.primary())
                .chain(successors)
                .map(|node| nodes.ids[node as usize])
                .collect();
            runs.push(SlotRun { first, last, replicas, epoch: Epoch(0), recovering: false });
            at = next;
        }
    }
    SlotMap::new(runs).runs().to_vec()
}
