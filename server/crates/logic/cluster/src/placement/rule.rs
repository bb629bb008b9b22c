//! The kinds of move that the planner makes, and which of them a piece allows.

use super::board::{Board, Offer, Piece};
use super::pool::Pool;
use super::ring::NodeIndex;
use super::set::VACANT;

/// A kind of move.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A replica becomes the primary. No data moves.
    Promote,
    /// A node that lacks both primaries and copies becomes the primary, in place of a node with too many copies.
    LeadWithNeededCopy,
    /// A node that lacks primaries becomes the primary, in place of any node.
    LeadWithAnyCopy,
    /// A replica other than the primary moves.
    Copy,
}

/// A kind of move, and the nodes that may take part.
pub(super) struct Rule {
    pub(super) kind: Kind,
    /// Nodes that may give up what they had before the plan. Others can only pass on what the plan gave them.
    pub(super) losers: Pool,
    /// Nodes that may get something new. Others can only take back what they had before the plan.
    pub(super) gainers: Pool,
}

impl Rule {
    /// What `node` has to give away; negative if it lacks something.
    pub(super) fn surplus(&self, board: &Board, node: NodeIndex) -> i64 {
        match self.kind {
            Kind::Promote | Kind::LeadWithNeededCopy | Kind::LeadWithAnyCopy => board.lead_surplus(node),
            Kind::Copy => board.hold_surplus(node),
        }
    }

    /// The number of slots that `node` should take by such moves.
    pub(super) fn room(&self, board: &Board, node: NodeIndex) -> u32 {
        let room = match self.kind {
            Kind::LeadWithNeededCopy => -board.lead_surplus(node).max(board.hold_surplus(node)),
            Kind::Promote | Kind::LeadWithAnyCopy | Kind::Copy => -self.surplus(board, node),
        };
        room.max(0) as u32
    }

    /// Names the moves on `piece` from `from` to nodes in `takers`. Of the takers that have nothing to do with the piece
    /// or its neighbours, it tries at most `strangers_max` per place.
    pub(super) fn offers(
        &self,
        board: &Board,
        piece: &Piece,
        from: NodeIndex,
        takers: &Pool,
        strangers_max: usize,
        emit: &mut dyn FnMut(Offer),
    ) {
        let set = piece.set;
        let led = |node| piece.origin.is_some_and(|origin| origin.primary() == node);
        let (is_there, was_there) = match self.kind {
            Kind::Promote | Kind::LeadWithNeededCopy | Kind::LeadWithAnyCopy => {
                (set.primary() == from, led(from))
            }
            Kind::Copy => (set.rest().contains(&from), piece.came_from(from)),
        };
        if !is_there || (was_there && !self.losers.has(from)) {
            return;
        }
        match self.kind {
            Kind::Promote => {
                for &to in
                    set.rest().iter().filter(|&&to| takers.has(to) && (led(to) || self.gainers.has(to)))
                {
                    emit(Offer { to, class: 0, slots: u32::MAX, set: set.led_by(to) });
                }
            }
            Kind::LeadWithNeededCopy | Kind::LeadWithAnyCopy => {
                for &out in set.places() {
                    let spare = board.hold_surplus(out).max(0) as u32;
                    if spare == 0 && self.kind == Kind::LeadWithNeededCopy {
                        continue;
                    }
                    // A gap is filled first. The old primary keeps its copy if it can.
                    let place = u8::from(spare == 0) * 3 + u8::from(out != VACANT) + u8::from(out == from);
                    let slots = if spare == 0 { u32::MAX } else { spare };
                    self.each_fit(board, piece, out, takers, strangers_max, &mut |to| {
                        let class = u8::from(!piece.came_from(to)) * 6 + place;
                        emit(Offer { to, class, slots, set: set.swapped(out, to).led_by(to) });
                    });
                }
            }
            Kind::Copy => self.each_fit(board, piece, from, takers, strangers_max, &mut |to| {
                let class = u8::from(!piece.came_from(to)) + u8::from(was_there);
                emit(Offer { to, class, slots: u32::MAX, set: set.swapped(from, to) });
            }),
        }
    }

    /// Names takers that may replace `out` in the piece's set, some perhaps twice.
    fn each_fit(
        &self,
        board: &Board,
        piece: &Piece,
        out: NodeIndex,
        takers: &Pool,
        strangers_max: usize,
        emit: &mut dyn FnMut(NodeIndex),
    ) {
        let set = &piece.set;
        // A former holder needs no copy, and a neighbour's node may make a run longer.
        let [before, after] = board.neighbours(piece);
        for to in [piece.origin.as_ref(), before, after].into_iter().flatten().flat_map(|set| set.members()) {
            let may_take = takers.has(to) && (self.gainers.has(to) || piece.came_from(to));
            if may_take && !set.has(to) && board.zone_has_room(set, out, to) {
                emit(to);
            }
        }
        // Pieces start at different nodes. Otherwise the last zone would be left with pieces that it is in already.
        let count = board.node_count() as NodeIndex;
        let start = ((u32::from(piece.first.wrapping_mul(40_503)) * u32::from(count)) >> 16) as NodeIndex;
        let mut left = strangers_max;
        for (mut next, end) in [(start, count), (0, start)] {
            while left > 0
                && let Some(to) = takers.next_shared(&self.gainers, next).filter(|&to| to < end)
            {
                next = to + 1;
                if !board.zone_has_room(set, out, to) {
                    next = board.zone_end(to);
                } else if !set.has(to) {
                    emit(to);
                    left -= 1;
                }
            }
        }
    }
}
