//! The nodes of one plan, by index.

use std::collections::BTreeMap;

use carousel_protocol::{NodeId, SlotId, SlotMap, SlotRun};

use super::PlacementMember;
use super::board::Piece;
use super::quota::{Claim, Quotas, quotas};
use super::ring::{NodeIndex, Ring};
use super::set::Set;

/// How many slots each node leads and holds.
pub(super) struct Tally {
    pub(super) leads: Vec<u32>,
    pub(super) holds: Vec<u32>,
}

/// The members, and any other node that holds a slot, sorted by zone and then by id.
pub(super) struct Nodes {
    pub(super) ids: Vec<NodeId>,
    pub(super) indexes: BTreeMap<NodeId, NodeIndex>,
    pub(super) weights: Vec<u32>,
    /// Zones by number; a node without a zone has its own.
    pub(super) zones: Vec<usize>,
    pub(super) zone_count: usize,
}

impl Nodes {
    pub(super) fn new(members: &[PlacementMember], map: &SlotMap) -> Self {
        let mut known: BTreeMap<NodeId, (&str, u32)> =
            members.iter().map(|member| (member.id, (&*member.zone, member.weight))).collect();
        for &id in map.runs().iter().flat_map(|run| &run.replicas) {
            known.entry(id).or_default();
        }
        let mut sorted: Vec<_> = known.into_iter().map(|(id, (zone, weight))| (zone, id, weight)).collect();
        sorted.sort_unstable();
        let by_zone = || sorted.chunk_by(|a, b| a.0 == b.0 && !a.0.is_empty());
        Self {
            ids: sorted.iter().map(|node| node.1).collect(),
            indexes: sorted.iter().map(|node| node.1).zip(0..).collect(),
            weights: sorted.iter().map(|node| node.2).collect(),
            zones: by_zone().enumerate().flat_map(|(zone, nodes)| nodes.iter().map(move |_| zone)).collect(),
            zone_count: by_zone().count(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn zone_of(&self, node: NodeIndex) -> usize {
        self.zones[usize::from(node)]
    }

    pub(super) fn has_weight(&self, node: NodeIndex) -> bool {
        self.weights[usize::from(node)] > 0
    }

    /// The runs of `map`, each with its present set before and after.
    pub(super) fn pieces(&self, map: &SlotMap) -> Vec<Piece> {
        let piece = |run: &SlotRun| {
            let set = Set::new(run.replicas.iter().map(|id| self.indexes[id]), run.replicas.len());
            Piece { first: run.first.get(), len: run.len() as u16, origin: Some(set), set }
        };
        map.runs().iter().map(piece).collect()
    }

    pub(super) fn tally(&self, pieces: &[Piece]) -> Tally {
        let mut tally = Tally { leads: vec![0; self.count()], holds: vec![0; self.count()] };
        for piece in pieces {
            tally.leads[usize::from(piece.set.primary())] += u32::from(piece.len);
            piece.set.members().for_each(|node| tally.holds[usize::from(node)] += u32::from(piece.len));
        }
        tally
    }

    /// Quotas in slots. A node that has an odd slot in `present` keeps it.
    pub(super) fn quotas(&self, present: &Tally, replicas: u8) -> Option<Quotas> {
        self.quotas_of(SlotId::COUNT.into(), present, replicas)
    }

    /// Quotas for a slot space of `size` units.
    pub(super) fn quotas_of(&self, size: u32, present: &Tally, replicas: u8) -> Option<Quotas> {
        let claims: Vec<Claim> = (0..self.count())
            .map(|at| Claim {
                weight: self.weights[at],
                zone: self.zones[at],
                leads: present.leads[at],
                holds: present.holds[at],
            })
            .collect();
        quotas(&claims, self.zone_count, replicas, size.into())
    }

    /// Nodes with a weight in the order of the ring, zones taking turns so that a slot's successors are elsewhere.
    pub(super) fn ring_order(&self, ring: &Ring) -> Vec<NodeIndex> {
        let mut order: Vec<NodeIndex> =
            ring.order().iter().copied().filter(|&node| self.weights[node as usize] > 0).collect();
        let mut sizes = vec![0_usize; self.zone_count];
        let ranks: BTreeMap<NodeIndex, usize> = order
            .iter()
            .map(|&node| {
                let size = &mut sizes[self.zones[node as usize]];
                *size += 1;
                (node, *size - 1)
            })
            .collect();
        // Node `rank` of `size` in its zone lies at (rank + 1/2) / size of the way round; a common denominator
        // keeps this in whole numbers. A stable sort keeps the ring's order among equals.
        order.sort_by(|a, b| {
            let at = |node: &NodeIndex| (2 * ranks[node] + 1, sizes[self.zones[*node as usize]]);
            let (a_num, a_den) = at(a);
            let (b_num, b_den) = at(b);
            (a_num * b_den).cmp(&(b_num * a_den))
        });
        order
    }
}
