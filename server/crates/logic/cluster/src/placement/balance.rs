//! Brings every node to its quotas: first the primaries, then the other replicas.
//!
//! A primary only ever passes from a node that led too many slots to one that led too few, so the number of primaries
//! moved is the sum of the surpluses. Whichever slots that picks, the other replicas can be completed.
//!
//! Most moves are direct and picked greedily, for few long runs. What remains needs a chain: A has too much, C too
//! little, and only B can take from A and give to C. Chains are the shortest augmenting paths of a maximum flow, so
//! one is found whenever one exists.

use super::board::{Board, Move, Offer, PieceId};
use super::pool::Pool;
use super::ring::NodeIndex;
use super::rule::{Kind, Rule};
use super::set::VACANT;

/// A node compares at most this many of its pieces to pick a move. Larger clusters compare fewer: their runs are short
/// anyway, and they make more moves.
const PIECES_COMPARED_MAX: usize = 64;

/// Takers tried per piece, besides its former holders and its neighbours' nodes.
const STRANGERS_COMPARED_MAX: usize = 4;

/// `holds_before` has the number of slots that each node held before the plan.
pub(super) fn balance(board: &mut Board, holds_before: &[u32]) {
    let count = board.node_count();
    let losers = Pool::of(count, |node| board.lead_surplus(node) > 0);
    let gainers = Pool::of(count, |node| board.lead_surplus(node) < 0);
    let promote = Rule { kind: Kind::Promote, losers, gainers };
    move_directly(board, &promote);
    move_along_chains(board, &promote);
    let needed = Rule { kind: Kind::LeadWithNeededCopy, ..promote };
    move_directly(board, &needed);
    move_directly(board, &Rule { kind: Kind::LeadWithAnyCopy, ..needed });

    // First the moves that cost no copy beyond what the gainers lack, then any.
    let surplus_before = |node: NodeIndex| {
        board.hold_surplus(node) - i64::from(board.holds(node)) + i64::from(holds_before[usize::from(node)])
    };
    let losers = Pool::of(count, |node| surplus_before(node) > 0);
    let gainers = Pool::of(count, |node| surplus_before(node) < 0);
    let all = Pool::of(count, |_| true);
    for (losers, gainers) in [(losers, gainers), (all.clone(), all)] {
        let rule = Rule { kind: Kind::Copy, losers, gainers };
        move_directly(board, &rule);
        move_along_chains(board, &rule);
    }
}

/// Gaps come first, because they have the fewest takers to choose from.
fn givers(board: &Board) -> impl Iterator<Item = NodeIndex> + use<> {
    std::iter::once(VACANT).chain(0..board.node_count() as NodeIndex)
}

fn move_directly(board: &mut Board, rule: &Rule) {
    let mut takers = Pool::of(board.node_count(), |node| rule.room(board, node) > 0);
    for from in givers(board) {
        let surplus = rule.surplus(board, from);
        if surplus > 0 {
            give(board, rule, from, surplus as u32, &mut takers, |board, to| rule.room(board, to));
        }
    }
}

/// Moves up to `slots` from `from` to the takers, and drops takers that have no more room. Returns the number moved.
fn give(
    board: &mut Board,
    rule: &Rule,
    from: NodeIndex,
    slots: u32,
    takers: &mut Pool,
    room: impl Fn(&Board, NodeIndex) -> u32,
) -> u32 {
    let size = board.pieces().len().max(16 * board.node_count());
    let pieces_max = (65_536 / size).clamp(1, PIECES_COMPARED_MAX);
    let strangers_max = pieces_max.div_ceil(8).min(STRANGERS_COMPARED_MAX);
    let mut open: Vec<PieceId> = board.pieces_of(from).collect();
    let mut left = slots;
    while left > 0 && !takers.is_empty() {
        let mut best: Option<Move> = None;
        let mut at = open.len();
        let mut compared = 0;
        while at > 0 && compared < pieces_max {
            at -= 1;
            let id = open[at];
            let mut has_offer = false;
            rule.offers(board, board.piece(id), from, takers, strangers_max, &mut |offer| {
                has_offer = true;
                let slots = offer.slots.min(left).min(room(board, offer.to));
                let step = board.best_part(id, &Offer { slots, ..offer });
                if best.as_ref().is_none_or(|best| step.rank <= best.rank) {
                    best = Some(step);
                }
            });
            if has_offer {
                compared += 1;
            } else {
                // Takers only get fewer, so this piece is done.
                open.remove(at);
            }
        }
        let Some(best) = best else { break };
        open.extend(board.make(&best));
        left -= u32::from(best.len);
        if room(board, best.to) == 0 {
            takers.remove(best.to);
        }
    }
    slots - left
}

fn move_along_chains(board: &mut Board, rule: &Rule) {
    // A search that fails has visited only nodes that no later chain can use.
    let mut usable = Pool::of(board.node_count(), |_| true);
    for from in givers(board) {
        while rule.surplus(board, from) > 0 {
            let mut unvisited = usable.clone();
            let Some(chain) = shortest_chain(board, rule, from, &mut unvisited) else {
                usable = unvisited;
                break;
            };
            let mut slots = rule.room(board, chain[0]).min(rule.surplus(board, from) as u32);
            for step in chain.windows(2) {
                slots = capacity(board, rule, step[1], &usable.only(step[0]), slots);
            }
            // In a shortest chain, a step does not obstruct the steps before it, even on the same slot.
            for step in chain.windows(2) {
                let moved = give(board, rule, step[1], slots, &mut usable.only(step[0]), |_, _| u32::MAX);
                assert!(moved == slots && moved > 0, "every step of a chain moves as much as the others");
            }
        }
    }
}

/// The nodes of a shortest chain from `source` to a node with room, last node first. A breadth-first search.
fn shortest_chain(
    board: &Board,
    rule: &Rule,
    source: NodeIndex,
    unvisited: &mut Pool,
) -> Option<Vec<NodeIndex>> {
    unvisited.remove(source);
    // Each node, and where in the queue its predecessor is.
    let mut queue = vec![(source, None)];
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(&(from, _)) = queue.get(at) {
        for id in board.pieces_of(from) {
            if unvisited.is_empty() {
                return None;
            }
            rule.offers(board, board.piece(id), from, unvisited, usize::MAX, &mut |offer| {
                found.push(offer.to)
            });
            for to in found.drain(..) {
                if rule.room(board, to) > 0 {
                    let links = std::iter::successors(Some((to, Some(at))), |link| Some(queue[link.1?]));
                    return Some(links.map(|(node, _)| node).collect());
                }
                if unvisited.has(to) {
                    unvisited.remove(to);
                    queue.push((to, Some(at)));
                }
            }
        }
        at += 1;
    }
    None
}

/// How many slots, up to `slots_max`, can pass from `from` to the one node in `taker`.
fn capacity(board: &Board, rule: &Rule, from: NodeIndex, taker: &Pool, slots_max: u32) -> u32 {
    let mut slots = 0;
    for piece in board.pieces_of(from).map(|id| board.piece(id)) {
        let mut has_offer = false;
        rule.offers(board, piece, from, taker, 1, &mut |_| has_offer = true);
        slots += u32::from(has_offer) * u32::from(piece.len);
        if slots >= slots_max {
            return slots_max;
        }
    }
    slots
}
