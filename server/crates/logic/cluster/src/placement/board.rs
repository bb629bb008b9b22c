//! The map being planned: pieces of the slot space, and how much of it each node has.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use carousel_protocol::SlotId;

use super::quota::Quotas;
use super::ring::NodeIndex;
use super::set::{Set, VACANT};

/// Primaries are spread as for nodes with this many shards, which also suits its divisors.
const SHARDS: usize = 8;

/// This many neighbouring slots go to one shard.
const GROUP_SLOTS: u32 = 16;

/// Index of a piece on the board. It stays valid when the piece is split.
pub(super) type PieceId = u16;

/// Neighbouring slots with the same set before the plan and the same set after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Piece {
    pub(super) first: u16,
    pub(super) len: u16,
    /// The set before the plan; `None` in a new cluster.
    pub(super) origin: Option<Set>,
    /// The set as planned so far.
    pub(super) set: Set,
}

impl Piece {
    /// Whether `node` has a copy before the plan.
    pub(super) fn came_from(&self, node: NodeIndex) -> bool {
        self.origin.as_ref().is_some_and(|set| set.has(node))
    }
}

/// A new set for some slots of a piece.
#[derive(Clone, Copy)]
pub(super) struct Offer {
    /// The node that gains.
    pub(super) to: NodeIndex,
    /// Offers of a lower class come first, whatever the runs look like.
    pub(super) class: u8,
    /// The most slots that may get the set.
    pub(super) slots: u32,
    pub(super) set: Set,
}

/// An [`Offer`] for the head or the tail of a piece.
pub(super) struct Move {
    /// Smallest is best: the class, the runs added, the length, and the skew added between the shards of a node.
    pub(super) rank: (u8, i32, Reverse<u16>, i64),
    pub(super) piece: PieceId,
    pub(super) to: NodeIndex,
    pub(super) len: u16,
    first: u16,
    set: Set,
}

/// What one node has.
#[derive(Clone, Default)]
struct Account {
    leads_by_shard: [u32; SHARDS],
    holds: u32,
    pieces: BTreeSet<PieceId>,
}

pub(super) struct Board {
    pieces: Vec<Piece>,
    /// The piece of each slot that is the first or last of its piece. Other entries are stale.
    piece_at_edge: Vec<Option<PieceId>>,
    /// Per node; the last one is [`VACANT`]'s.
    accounts: Vec<Account>,
    /// The zone of each node, in ascending order.
    zones: Vec<usize>,
    quotas: Quotas,
}

impl Board {
    /// `zones` has each node's zone. The nodes must be numbered in the order of their zones.
    pub(super) fn new(pieces: Vec<Piece>, zones: Vec<usize>, quotas: Quotas) -> Self {
        let accounts = vec![Account::default(); zones.len() + 1];
        let piece_at_edge = vec![None; SlotId::COUNT.into()];
        let mut board = Self { pieces, piece_at_edge, accounts, zones, quotas };
        (0..board.pieces.len()).for_each(|id| board.enter(id as PieceId));
        board
    }

    pub(super) fn node_count(&self) -> usize {
        self.zones.len()
    }

    /// All pieces, in no particular order.
    pub(super) fn pieces(&self) -> &[Piece] {
        &self.pieces
    }

    pub(super) fn piece(&self, id: PieceId) -> &Piece {
        &self.pieces[usize::from(id)]
    }

    /// The pieces that have `node` in their set.
    pub(super) fn pieces_of(&self, node: NodeIndex) -> impl Iterator<Item = PieceId> + '_ {
        self.account(node).pieces.iter().copied()
    }

    pub(super) fn leads(&self, node: NodeIndex) -> u32 {
        self.account(node).leads_by_shard.iter().sum()
    }

    pub(super) fn holds(&self, node: NodeIndex) -> u32 {
        self.account(node).holds
    }

    /// Slots that `node` leads beyond its quota; negative if it lacks some.
    pub(super) fn lead_surplus(&self, node: NodeIndex) -> i64 {
        i64::from(self.leads(node)) - self.quotas.leads.get(usize::from(node)).map_or(0, |&n| i64::from(n))
    }

    /// Slots that `node` holds beyond its quota; negative if it lacks some.
    pub(super) fn hold_surplus(&self, node: NodeIndex) -> i64 {
        i64::from(self.holds(node)) - self.quotas.holds.get(usize::from(node)).map_or(0, |&n| i64::from(n))
    }

    /// Whether the zone of `to` has room in `set` once `out` has left it.
    pub(super) fn zone_has_room(&self, set: &Set, out: NodeIndex, to: NodeIndex) -> bool {
        let zone = self.zones[usize::from(to)];
        let there = set.members().filter(|&node| node != out && self.zones[usize::from(node)] == zone);
        there.count() < self.quotas.zone_limit
    }

    /// The first node after the zone of `node`.
    pub(super) fn zone_end(&self, node: NodeIndex) -> NodeIndex {
        let zone = self.zones[usize::from(node)];
        self.zones.partition_point(|&other| other <= zone) as NodeIndex
    }

    /// The sets of the slots just before and just after a piece.
    pub(super) fn neighbours(&self, piece: &Piece) -> [Option<&Set>; 2] {
        [piece.first.checked_sub(1), Some(piece.first + piece.len)].map(|slot| {
            let id = (*self.piece_at_edge.get(usize::from(slot?))?)?;
            Some(&self.piece(id).set)
        })
    }

    /// The best part of a piece for an offer: all of it, or else its head or its tail.
    pub(super) fn best_part(&self, id: PieceId, offer: &Offer) -> Move {
        let piece = self.piece(id);
        let [before, after] = self.neighbours(piece);
        let old = Some(&piece.set);
        let new = Some(&offer.set);
        let len = offer.slots.min(piece.len.into()) as u16;
        let cuts = |left, right| edge(left, new) + edge(new, right) - edge(left, old) - edge(old, right);
        let skew = |first| self.skew_added(piece.set.primary(), offer.set.primary(), first, len);
        let (runs, skew, first) = if len == piece.len {
            (cuts(before, after), skew(piece.first), piece.first)
        } else {
            let tail = piece.first + piece.len - len;
            (cuts(before, old), skew(piece.first), piece.first).min((cuts(old, after), skew(tail), tail))
        };
        let rank = (offer.class, runs, Reverse(len), skew);
        Move { rank, piece: id, to: offer.to, len, first, set: offer.set }
    }

    /// In proportion to how much the variance of primaries per shard grows on the two nodes if these slots move.
    fn skew_added(&self, from: NodeIndex, to: NodeIndex, first: u16, len: u16) -> i64 {
        if from == to {
            return 0;
        }
        let moved = slots_by_shard(first, len);
        let (from, to) = (&self.account(from).leads_by_shard, &self.account(to).leads_by_shard);
        let term = |shard: usize| {
            let [moved, from, to] = [moved[shard], from[shard], to[shard]].map(i64::from);
            (SHARDS as i64 * moved - i64::from(len)) * (to - from + moved)
        };
        (0..SHARDS).map(term).sum()
    }

    /// Makes a move. If that splits the piece, the moved slots become a new piece, which is returned.
    pub(super) fn make(&mut self, step: &Move) -> Option<PieceId> {
        self.withdraw(step.piece);
        let piece = &mut self.pieces[usize::from(step.piece)];
        let moved = Piece { first: step.first, len: step.len, origin: piece.origin, set: step.set };
        if step.len == piece.len {
            *piece = moved;
            self.enter(step.piece);
            return None;
        }
        piece.len -= step.len;
        if piece.first == step.first {
            piece.first += step.len;
        }
        let id = self.pieces.len() as PieceId;
        self.pieces.push(moved);
        self.enter(step.piece);
        self.enter(id);
        Some(id)
    }

    fn enter(&mut self, id: PieceId) {
        let Piece { first, len, set, .. } = *self.piece(id);
        self.piece_at_edge[usize::from(first)] = Some(id);
        self.piece_at_edge[usize::from(first + len - 1)] = Some(id);
        let leads = &mut self.account_mut(set.primary()).leads_by_shard;
        leads.iter_mut().zip(slots_by_shard(first, len)).for_each(|(led, slots)| *led += slots);
        for &node in set.places() {
            let account = self.account_mut(node);
            account.holds += u32::from(len);
            account.pieces.insert(id);
        }
    }

    fn withdraw(&mut self, id: PieceId) {
        let Piece { first, len, set, .. } = *self.piece(id);
        let leads = &mut self.account_mut(set.primary()).leads_by_shard;
        leads.iter_mut().zip(slots_by_shard(first, len)).for_each(|(led, slots)| *led -= slots);
        for &node in set.places() {
            let account = self.account_mut(node);
            account.holds -= u32::from(len);
            account.pieces.remove(&id);
        }
    }

    fn account(&self, node: NodeIndex) -> &Account {
        &self.accounts[if node == VACANT { self.zones.len() } else { node.into() }]
    }

    fn account_mut(&mut self, node: NodeIndex) -> &mut Account {
        &mut self.accounts[if node == VACANT { self.zones.len() } else { node.into() }]
    }
}

fn slots_by_shard(first: u16, len: u16) -> [u32; SHARDS] {
    let round = SHARDS as u32 * GROUP_SLOTS;
    let below = |end: u32, shard: u32| {
        end / round * GROUP_SLOTS + (end % round).saturating_sub(shard * GROUP_SLOTS).min(GROUP_SLOTS)
    };
    std::array::from_fn(|shard| below((first + len).into(), shard as u32) - below(first.into(), shard as u32))
}

/// What an edge between two sets costs. An edge between primaries counts double, because clients see it.
fn edge(left: Option<&Set>, right: Option<&Set>) -> i32 {
    match (left, right) {
        (Some(left), Some(right)) => i32::from(left != right) + i32::from(left.primary() != right.primary()),
        (None, _) | (_, None) => 0,
    }
}
