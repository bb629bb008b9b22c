//! The replica sets that follow from arcs: each set is a few neighbours, and there are about as many sets as nodes.
//!
//! Every node holds one arc of a circle. When an arc ends, the next node's begins, so the arcs cover the circle N times, and each end
//! of an arc starts a new set. With equal weights, the sets are all the windows of N neighbours.

use super::arcs::{Arcs, CIRCLE, UNITS_PER_SLOT};
use super::balance::balance;
use super::board::{Board, Piece};
use super::nodes::Nodes;
use super::quota::Quotas;
use super::ring::NodeIndex;
use super::set::Set;

/// One pass round the circle.
struct Sweep<'a> {
    nodes: &'a Nodes,
    /// Of which `holds` has what each node has yet to hold.
    quotas: Quotas,
    /// What each zone has yet to hold.
    zone_left: Vec<u64>,
    /// The rest of the circle.
    left: u32,
    /// What remains of the arcs.
    arcs: Arcs,
}

/// Pieces without an origin that cover the slots and meet the quotas. A node must have a weight.
pub(super) fn lay_out(nodes: &Nodes, replicas: u8, arcs_for: impl FnOnce(&Quotas) -> Arcs) -> Vec<Piece> {
    let quotas = nodes.quotas_of(CIRCLE, &nodes.tally(&[]), replicas).expect("a node has a weight");
    let mut sweep = Sweep::new(nodes, arcs_for(&quotas), quotas);
    let mut pieces = Vec::new();
    let mut first = 0;
    while sweep.left > 0 {
        let set = sweep.advance();
        let end = ((CIRCLE - sweep.left + UNITS_PER_SLOT / 2) / UNITS_PER_SLOT) as u16;
        if end > first {
            pieces.push(Piece { first, len: end - first, origin: None, set });
            first = end;
        }
    }
    // With unequal weights, a node may get too few primaries, and an arc in several parts may be rounded too often.
    let tally = nodes.tally(&pieces);
    let quotas = nodes.quotas(&tally, replicas).expect("a node has a weight");
    let mut board = Board::new(pieces, nodes.zones.clone(), quotas);
    balance(&mut board, &tally.holds);
    board.pieces().to_vec()
}

impl<'a> Sweep<'a> {
    fn new(nodes: &'a Nodes, mut arcs: Arcs, quotas: Quotas) -> Self {
        arcs.drop_empty();
        let mut zone_left = vec![0; nodes.zone_count];
        arcs.holds.iter().for_each(|arc| zone_left[nodes.zone_of(arc.node)] += u64::from(arc.len));
        Self { nodes, quotas, zone_left, left: CIRCLE, arcs }
    }

    /// Places the next set, for as long as it can stay.
    fn advance(&mut self) -> Set {
        let running = self.choose();
        let members: Vec<_> = running.iter().map(|&at| self.arcs.holds[at].node).collect();
        let slack = self.slack(&members);
        let mut len = running.iter().map(|&at| self.arcs.holds[at].len).fold(slack, u32::min);
        let mut primary = members[0];
        if let Some(lead) = self.arcs.leads.iter_mut().find(|arc| members.contains(&arc.node)) {
            primary = lead.node;
            len = len.min(lead.len);
            lead.len -= len;
        }
        self.left -= len;
        for &at in &running {
            let arc = &mut self.arcs.holds[at];
            arc.len -= len;
            self.quotas.holds[usize::from(arc.node)] -= len;
            self.zone_left[self.nodes.zone_of(arc.node)] -= u64::from(len);
        }
        self.arcs.drop_empty();

        let rest = members.iter().copied().filter(|&node| node != primary);
        Set::new(std::iter::once(primary).chain(rest), members.len())
    }

    /// The arcs that run next, in their order: those of nodes and zones that cannot wait any longer, and then the earliest.
    fn choose(&self) -> Vec<usize> {
        let limit = self.quotas.zone_limit;
        let mut running: Vec<usize> = Vec::new();
        let mut in_zone = vec![0; self.nodes.zone_count];
        let mut take = |is_wanted: &dyn Fn(NodeIndex, usize) -> bool| {
            for (at, arc) in self.arcs.holds.iter().enumerate() {
                let there = &mut in_zone[self.nodes.zone_of(arc.node)];
                let is_new = running.iter().all(|&other| self.arcs.holds[other].node != arc.node);
                let fits = running.len() < self.quotas.replicas && *there < limit && is_new;
                if fits && is_wanted(arc.node, *there) {
                    running.push(at);
                    *there += 1;
                }
            }
        };
        let room_later = limit as u64 * u64::from(self.left - 1);
        take(&|node, _| self.quotas.holds[usize::from(node)] == self.left);
        take(&|node, there| self.zone_left[self.nodes.zone_of(node)] > room_later + there as u64);
        take(&|_, _| true);
        running.sort_unstable();
        running
    }

    /// How long `members` may run until another node or a zone cannot wait any longer.
    fn slack(&self, members: &[NodeIndex]) -> u32 {
        let waiting = self.arcs.holds.iter().filter(|arc| !members.contains(&arc.node));
        let of_nodes = waiting.map(|arc| self.left - self.quotas.holds[usize::from(arc.node)]);
        let limit = self.quotas.zone_limit as u64;
        let of_zones = self.zone_left.iter().enumerate().filter_map(|(zone, left)| {
            let there = members.iter().filter(|&&node| self.nodes.zone_of(node) == zone).count() as u64;
            let slack = (limit * u64::from(self.left) - left).checked_div(limit - there)?;
            u32::try_from(slack).ok()
        });
        of_nodes.chain(of_zones).fold(self.left, u32::min)
    }
}
