//! Plans that leave few replica sets. See decision 84.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::SlotMap;

use super::arcs::Arcs;
use super::board::{Board, Offer, Piece, PieceId};
use super::layout::lay_out;
use super::matching::{Matching, Shipment};
use super::neighbours::{Gaps, Neighbours};
use super::nodes::{Nodes, Tally};
use super::planner::summary;
use super::quota::Quotas;
use super::ring::NodeIndex;
use super::set::Set;
use super::{PlacementMember, Plan};

/// In a smaller cluster, most pairs of nodes share slots in any layout.
const GROUPED_NODES_MIN: usize = 7;

/// The orders that are tried, times their nodes. Large clusters try one.
const SEARCH_SIZE: usize = 512;
/// A map with more runs takes as long per order as a larger cluster.
const RUNS_PER_NODE: usize = 6;

/// A map with more sets, counted once for each of their primaries, is not a layout.
const AMENDED_SETS_PER_NODE_MAX: usize = 4;

/// A shipment compares at most this many pieces to pick its next slots.
const PIECES_COMPARED_MAX: usize = 32;

/// Whether a cluster of so many nodes with a weight draws its sets from neighbours.
pub(crate) fn is_grouped(nodes: usize, replicas: usize) -> bool {
    nodes >= GROUPED_NODES_MIN.max(2 * replicas) && replicas > 1
}

/// Like [`plan`](super::plan), but afterwards every set consists of neighbours.
///
/// `None` if that takes more than `copies_max` copies, or if the cluster is too small to gain from it.
pub(crate) fn group(
    current: &SlotMap,
    members: &[PlacementMember],
    replicas: u8,
    copies_max: u32,
) -> Option<Plan> {
    let search = Search::new(current, members, replicas)?;
    let nodes = &search.nodes;
    let weighted = nodes.weights.iter().filter(|weight| **weight > 0).count();
    if !is_grouped(weighted, search.quotas.replicas) {
        return None;
    }
    let neighbours = Neighbours::new(nodes, &search.present, search.quotas.replicas);
    let has_leavers = neighbours.holders().iter().any(|&node| !nodes.has_weight(node));
    let has_zones = nodes.zone_count < nodes.count();
    let fills = (has_leavers && has_zones).then_some(Gaps::Filled);
    let mut ways = fills.into_iter().chain([Gaps::Closed]);
    let is_cheap = |shipments: &Vec<Shipment>| copies(shipments) <= copies_max;
    let anew = ways.find_map(|gaps| search.anew(&neighbours, gaps).filter(is_cheap));
    let best = anew.or_else(|| search.amended(&neighbours).filter(is_cheap))?;
    Some(search.deliver(&best))
}

/// The smallest plan after which `current` has the sets of `model`, each for as many slots as there. Only members may occur in `model`.
pub(crate) fn fit(
    current: &SlotMap,
    model: &SlotMap,
    members: &[PlacementMember],
    replicas: u8,
) -> Option<Plan> {
    let search = Search::new(current, members, replicas)?;
    let shipments = Matching::new(&search.present, &search.nodes.pieces(model)).solve();
    Some(search.deliver(&shipments))
}

struct Search {
    nodes: Nodes,
    present: Vec<Piece>,
    before: Tally,
    quotas: Quotas,
    replicas: u8,
}

/// An order of the nodes, and the way to its layout.
struct Candidate {
    order: Vec<NodeIndex>,
    shipments: Vec<Shipment>,
}

fn copies(shipments: &[Shipment]) -> u32 {
    shipments.iter().map(Shipment::copies).sum()
}

impl Search {
    fn new(current: &SlotMap, members: &[PlacementMember], replicas: u8) -> Option<Self> {
        let nodes = Nodes::new(members, current);
        let present = nodes.pieces(current);
        let before = nodes.tally(&present);
        let quotas = nodes.quotas(&before, replicas)?;
        Some(Self { nodes, present, before, quotas, replicas })
    }

    /// The nodes that hold slots, those that leave or change most first.
    fn by_change(&self, neighbours: &Neighbours<'_>) -> Vec<NodeIndex> {
        let mut holders = neighbours.holders().to_vec();
        holders.sort_by_key(|&node| {
            let change = self.before.holds[usize::from(node)].abs_diff(self.quotas.holds[usize::from(node)]);
            (self.nodes.has_weight(node), Reverse(change))
        });
        holders
    }

    /// The way to a layout with one arc per node, in the order that needs the fewest copies of those that are tried.
    fn anew(&self, neighbours: &Neighbours<'_>, gaps: Gaps) -> Option<Vec<Shipment>> {
        let count = self.nodes.count();
        let tries = (SEARCH_SIZE / count.max(self.present.len() / RUNS_PER_NODE)).max(1);
        let candidate = |order: Vec<NodeIndex>| {
            let shipments = self.ship(|quotas| Arcs::in_order(&order, quotas));
            Candidate { order, shipments }
        };
        let cost = |candidate: &Candidate| copies(&candidate.shipments);
        // A layout is irregular only where its order begins and ends.
        let starts = self.by_change(neighbours).into_iter().take(tries);
        let mut best = starts.map(|start| candidate(neighbours.order(Some(start), gaps))).min_by_key(cost)?;
        // The map of a cluster that was too small to be grouped has no order that a walk could find.
        if count * (count - 1) / 2 <= tries {
            let len = best.order.len();
            for (first, second) in (0..len).flat_map(|first| (0..first).map(move |second| (first, second))) {
                let mut order = best.order.clone();
                order.swap(first, second);
                best = std::cmp::min_by_key(best, candidate(order), cost);
            }
        }
        Some(best.shipments)
    }

    /// The way to the present layout with other lengths. With unequal weights, a new layout would shift all arcs against each other.
    fn amended(&self, neighbours: &Neighbours<'_>) -> Option<Vec<Shipment>> {
        let sets: BTreeSet<_> = self.present.iter().map(|piece| piece.set).collect();
        if sets.len() > AMENDED_SETS_PER_NODE_MAX * self.nodes.count() {
            return None;
        }
        let changed = *self.by_change(neighbours).first()?;
        Some(self.ship(|quotas| Arcs::of_map(&self.present, changed, &neighbours.newcomers(), quotas)))
    }

    fn ship(&self, arcs_for: impl FnOnce(&Quotas) -> Arcs) -> Vec<Shipment> {
        Matching::new(&self.present, &lay_out(&self.nodes, self.replicas, arcs_for)).solve()
    }

    /// Picks the slots of each shipment, for few long runs and even shards.
    fn deliver(self, shipments: &[Shipment]) -> Plan {
        let mut unmoved = BTreeMap::<Set, Vec<PieceId>>::new();
        for (id, piece) in self.present.iter().enumerate() {
            unmoved.entry(piece.set).or_default().push(id as PieceId);
        }
        let mut board = Board::new(self.present, self.nodes.zones.clone(), self.quotas);
        for shipment in shipments.iter().filter(|shipment| shipment.from != shipment.to) {
            let open = unmoved.get_mut(&shipment.from).expect("a shipment starts at a set of the map");
            let mut offer =
                Offer { to: shipment.to.primary(), class: 0, slots: shipment.slots, set: shipment.to };
            while offer.slots > 0 {
                let moves = open.iter().take(PIECES_COMPARED_MAX).map(|&id| board.best_part(id, &offer));
                let best = moves.min_by_key(|step| step.rank).expect("a set has the slots of its shipments");
                if board.make(&best).is_none() {
                    open.retain(|&id| id != best.piece);
                }
                offer.slots -= u32::from(best.len);
            }
        }
        summary(board.pieces(), &self.nodes, &self.before)
    }
}
