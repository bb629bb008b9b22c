//! Chooses the pieces of a [change of mode](ModeChange), so that each fits beside the keys on every node.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use carousel_protocol::mode_change::{ChangeEstimate, Split};
use carousel_protocol::{NodeId, SlotId};
use serde::{Deserialize, Serialize};

use crate::config::{ClusterState, ModeChange};
use crate::planted::planted_limit;

/// The number of pieces if memory is plentiful. Each costs two walks through the home, and one pause.
const PIECES: u64 = 10;
/// Fewer keys than this are one piece, so a small database is never mixed.
const PIECE_BYTES_MIN: u64 = 16 << 20;
/// What a sharded database takes in each slot, besides its keys.
pub(crate) const TABLE_BYTES: u64 = 256;

/// The memory of one copy of a database.
#[derive(Clone, Debug, Default)]
pub struct Size {
    /// That of all its keys that move.
    pub bytes: u64,
    /// The same by the slots of their names. It is empty for a database that is too small to be divided.
    pub by_slot: Vec<u64>,
}

/// By database number. An empty database may be missing.
pub type Sizes = BTreeMap<u16, Size>;

/// The bytes of keys that a node can still take. `None` is unknown, or no limit.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Room {
    /// In memory, without evicting.
    pub memory_bytes: Option<u64>,
    /// On its disk.
    pub disk_bytes: Option<u64>,
    /// What it would evict for one piece, if the operator agrees. 0 unless it is a cache.
    pub evictable_bytes: u64,
}

/// The next piece.
#[derive(Debug, Default)]
pub struct Piece {
    /// The databases that it moves, with their next frontiers.
    pub frontiers: BTreeMap<u16, u16>,
    /// The memory of its keys.
    pub bytes: u64,
    /// What its copies take on each node.
    added: BTreeMap<NodeId, u64>,
    /// What its sweep frees on each node.
    freed: BTreeMap<NodeId, u64>,
    /// The part of `added` that is for new tables.
    tables: BTreeMap<NodeId, u64>,
}

/// Not even the smallest piece fits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shortage {
    /// Where it does not.
    pub node: NodeId,
    /// It is the disk that is too full.
    pub is_disk: bool,
    /// What the piece needs, with a margin.
    pub needed_bytes: u64,
    /// What the node has.
    pub free_bytes: u64,
    /// The database and the slot of the keys, if they alone are far bigger than those of other slots.
    pub big_slot: Option<(u16, SlotId)>,
}

/// The keys that can only move together.
struct Unit {
    /// `None` for all keys of a database.
    natural: Option<SlotId>,
    bytes: u64,
    /// The frontier after them.
    frontier: u16,
}

/// The most that a piece has, in a change that moves so many bytes.
pub fn piece_bytes_max(total_bytes: u64) -> u64 {
    match planted_limit("CAROUSEL_PLANTED_PIECES", 0) {
        0 => (total_bytes / PIECES).max(PIECE_BYTES_MIN),
        pieces => total_bytes.div_ceil(pieces),
    }
}

/// The memory of the keys that are in their last place, and that of all keys.
pub fn progress_of(change: &ModeChange, sizes: &Sizes) -> (u64, u64) {
    let total = sizes.values().map(|size| size.bytes).sum();
    let left =
        change.layout.databases.iter().flat_map(|(number, split)| units(change, *split, sizes.get(number)));
    (total - left.map(|unit| unit.bytes).sum::<u64>().min(total), total)
}

/// What a database has still to move, in order.
fn units(change: &ModeChange, split: Split, size: Option<&Size>) -> Vec<Unit> {
    let goal = change.goal();
    let by_slot = size.map_or(&[][..], |size| &size.by_slot);
    if split.frontier == goal {
        return Vec::new();
    }
    if by_slot.is_empty() {
        return vec![Unit { natural: None, bytes: size.map_or(0, |size| size.bytes), frontier: goal }];
    }
    let unit = |natural: u16, frontier| Unit {
        natural: SlotId::new(natural),
        bytes: by_slot[usize::from(natural)],
        frontier,
    };
    match change.layout.unshards {
        true => (0..split.frontier).rev().map(|natural| unit(natural, natural)).collect(),
        false => (split.frontier..goal).map(|natural| unit(natural, natural + 1)).collect(),
    }
}

/// Plans pieces for the members' present slots.
pub struct Planner<'a> {
    /// The agreed state.
    pub state: &'a ClusterState,
    /// The sizes of the databases that change.
    pub sizes: &'a Sizes,
}

impl Planner<'_> {
    /// The next piece of a change. It takes at most half of any node's room, unless the keys of one slot need more.
    ///
    /// # Errors
    /// Those keys do not fit.
    pub fn next_piece(&self, change: &ModeChange, rooms: &BTreeMap<NodeId, Room>) -> Result<Piece, Shortage> {
        let mut rooms = rooms.clone();
        for room in rooms.values_mut().filter(|_| change.options.may_evict) {
            room.memory_bytes = room.memory_bytes.map(|free| free.max(room.evictable_bytes));
        }
        self.piece_within(change, &rooms)
    }

    /// Goes through all pieces of a change in advance.
    ///
    /// # Errors
    /// One would not fit.
    pub fn rehearse(
        &self,
        change: &ModeChange,
        rooms: &BTreeMap<NodeId, Room>,
    ) -> Result<ChangeEstimate, Shortage> {
        let mut change = change.clone();
        let mut rooms = rooms.clone();
        for room in rooms.values_mut().filter(|_| change.options.may_evict) {
            room.memory_bytes = room.memory_bytes.map(|free| free + room.evictable_bytes);
        }
        let mut estimate = ChangeEstimate::default();
        estimate.moved_bytes = Some(self.sizes.values().map(|size| size.bytes).sum());
        loop {
            let piece = self.piece_within(&change, &rooms)?;
            if piece.frontiers.is_empty() {
                return Ok(estimate);
            }
            estimate.pieces += 1;
            estimate.extra_bytes = piece.added.values().copied().fold(estimate.extra_bytes, u64::max);
            for (number, frontier) in &piece.frontiers {
                change.layout.databases.entry(*number).and_modify(|split| split.frontier = *frontier);
            }
            for (node, room) in &mut rooms {
                let [added, freed, tables] = [&piece.added, &piece.freed, &piece.tables]
                    .map(|bytes| bytes.get(node).copied().unwrap_or(0));
                // The tables of all slots are a large part of a small cache. It evicts for those besides.
                if change.options.may_evict && room.evictable_bytes > 0 {
                    room.memory_bytes = room.memory_bytes.map(|free| free + tables);
                }
                for free in [&mut room.memory_bytes, &mut room.disk_bytes].into_iter().flatten() {
                    *free = (*free + freed).saturating_sub(added);
                }
            }
        }
    }

    fn piece_within(&self, change: &ModeChange, rooms: &BTreeMap<NodeId, Room>) -> Result<Piece, Shortage> {
        if change.options.prefers_one_piece {
            let whole = self.collect(change, u64::MAX, |_, _| true);
            if whole.shortage(rooms).is_none() {
                return Ok(whole);
            }
        }
        let bytes_max = piece_bytes_max(self.sizes.values().map(|size| size.bytes).sum());
        let fits =
            |node, bytes| rooms.get(&node).is_none_or(|room: &Room| room.lack(node, 2 * bytes).is_none());
        let piece = self.collect(change, bytes_max, fits);
        match piece.shortage(rooms) {
            Some(shortage) => Err(Shortage { big_slot: self.big_slot_of(change, &piece), ..shortage }),
            None => Ok(piece),
        }
    }

    /// Takes units while the piece stays within `bytes_max` and `fits` on all nodes. It always takes the first that has keys.
    fn collect(&self, change: &ModeChange, bytes_max: u64, fits: impl Fn(NodeId, u64) -> bool) -> Piece {
        let mut databases: Vec<_> = change.layout.databases.iter().collect();
        databases.sort_by_key(|(number, _)| self.sizes.get(number).map_or(0, |size| size.bytes));
        let mut piece = Piece::default();
        for (number, split) in databases {
            for Unit { natural, bytes, frontier } in units(change, *split, self.sizes.get(number)) {
                if bytes > 0 && natural != Some(split.home) {
                    let at_home = (self.holders(Some(split.home)), bytes);
                    let sharded = (self.holders(natural), bytes + TABLE_BYTES);
                    let (from, to) =
                        if change.layout.unshards { (sharded, at_home) } else { (at_home, sharded) };
                    let still_fits = |node: &NodeId| fits(*node, piece.added.get(node).unwrap_or(&0) + to.1);
                    if piece.bytes > 0 && (piece.bytes + bytes > bytes_max || !to.0.iter().all(still_fits)) {
                        return piece;
                    }
                    piece.bytes += bytes;
                    for node in to.0 {
                        *piece.added.entry(node).or_default() += to.1;
                        *piece.tables.entry(node).or_default() += to.1 - bytes;
                    }
                    from.0.into_iter().for_each(|node| *piece.freed.entry(node).or_default() += from.1);
                }
                piece.frontiers.insert(*number, frontier);
            }
        }
        piece
    }

    /// The nodes that have a copy of a slot, or of any.
    fn holders(&self, slot: Option<SlotId>) -> Vec<NodeId> {
        match slot.and_then(|slot| self.state.slots.run_of(slot)) {
            Some(run) => run.replicas.to_vec(),
            None => self.state.members.keys().copied().collect(),
        }
    }

    /// See [`Shortage::big_slot`]. The piece has only one unit with keys.
    fn big_slot_of(&self, change: &ModeChange, piece: &Piece) -> Option<(u16, SlotId)> {
        /// A slot with this part of a database has 160 times the mean.
        const BIG_PART: u64 = 100;
        piece.frontiers.keys().find_map(|number| {
            let size = self.sizes.get(number).filter(|size| piece.bytes > size.bytes / BIG_PART)?;
            let units = units(change, change.layout.databases[number], Some(size));
            Some((*number, units.iter().find(|unit| unit.bytes == piece.bytes)?.natural?))
        })
    }
}

impl Room {
    /// What this node lacks for a piece that cannot be divided. Sizes are estimates, so the piece needs a fifth more.
    pub fn lack_for_piece(&self, node: NodeId, bytes: u64) -> Option<Shortage> {
        self.lack(node, bytes + bytes / 5)
    }

    fn lack(&self, node: NodeId, needed_bytes: u64) -> Option<Shortage> {
        [(self.memory_bytes, false), (self.disk_bytes, true)].into_iter().find_map(|(free, is_disk)| {
            let free_bytes = free.filter(|free| *free < needed_bytes)?;
            Some(Shortage { node, is_disk, needed_bytes, free_bytes, big_slot: None })
        })
    }
}

impl Piece {
    fn shortage(&self, rooms: &BTreeMap<NodeId, Room>) -> Option<Shortage> {
        self.added.iter().find_map(|(node, bytes)| rooms.get(node)?.lack_for_piece(*node, *bytes))
    }
}
