//! How the shards of a node share its memory.
//!
//! Each posts what it uses whenever that has changed by some kilobytes, and works out its own limit from what the others have posted.
//! See `docs/decisions/0019-memory-is-limited-per-process.md`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use carousel_protocol::ShardId;

use crate::memory::Rooms;

/// By how many bytes a shard's use may change before it posts that.
const UNPOSTED_BYTES_MAX: usize = 32 << 10;

/// This fraction of a shard's share is kept free for it, so that it finds room when it begins to fill.
const KEPT_PART: usize = 16;

/// Moves leave this fraction of the limit free: copies grow a little when they are read as primaries.
const MOVE_MARGIN_PART: usize = 32;

/// What a shard takes of the node's memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct MemoryUse {
    /// Of keys and tables that count towards the limit.
    pub(crate) bytes: usize,
    /// Of copies that do not count yet, because the node is not in their set.
    pub(crate) arriving_bytes: usize,
    /// It gives back what it has above its limit.
    pub(crate) can_evict: bool,
}

/// A [`MemoryUse`] on cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
struct Posted {
    bytes: AtomicUsize,
    arriving_bytes: AtomicUsize,
    can_evict: AtomicBool,
}

/// Where all shards of a node post what they use. Clones are the same one.
#[derive(Clone, Default)]
pub struct MemoryBoard(Arc<[Posted]>);

impl MemoryBoard {
    /// For so many shards, which use nothing yet.
    pub fn new(shard_count: u16) -> Self {
        Self((0..shard_count).map(|_| Posted::default()).collect())
    }

    /// The bytes of `node_limit` that moves may fill: a little less than where any shard evicts, however the keys are spread.
    pub fn usable_bytes(&self, node_limit: usize) -> usize {
        let shards = self.0.len().max(1);
        node_limit - node_limit / shards / KEPT_PART * (shards - 1) - node_limit / MOVE_MARGIN_PART
    }
}

/// One shard's part of the node's limit. By default it is the only one.
#[derive(Default)]
pub(crate) struct MemoryShare {
    board: MemoryBoard,
    own: usize,
    posted: MemoryUse,
    /// Its limit when it last posted: below this it does not look at the others'.
    known_limit: usize,
    /// How its part is divided among the primaries of its slots.
    pub(crate) rooms: Rooms,
}

impl MemoryShare {
    pub(crate) fn set_board(&mut self, board: MemoryBoard, own: ShardId) {
        (self.board, self.own) = (board, own.index());
    }

    /// Whether the others are to hear of this.
    #[inline]
    pub(crate) fn is_news(&self, now: MemoryUse) -> bool {
        let changed =
            now.bytes.abs_diff(self.posted.bytes) + now.arriving_bytes.abs_diff(self.posted.arriving_bytes);
        changed > UNPOSTED_BYTES_MAX || now.can_evict != self.posted.can_evict
    }

    /// Tells the others, and looks at what they leave of `node_limit` bytes.
    pub(crate) fn post(&mut self, now: MemoryUse, node_limit: usize) {
        if let Some(posted) = self.board.0.get(self.own) {
            posted.bytes.store(now.bytes, Relaxed);
            posted.arriving_bytes.store(now.arriving_bytes, Relaxed);
            posted.can_evict.store(now.can_evict, Relaxed);
        }
        (self.posted, self.known_limit) = (now, self.limit(node_limit));
    }

    /// Whether so many bytes are more than it may use of `node_limit`.
    #[inline]
    pub(crate) fn is_exceeded(&self, bytes: usize, node_limit: usize) -> bool {
        bytes > self.known_limit && bytes > self.limit(node_limit)
    }

    /// Whether the node stays below the point where eviction begins if this shard holds `bytes`.
    pub(crate) fn fits(&self, bytes: usize, node_limit: usize) -> bool {
        let others = self.board.0.iter().enumerate().filter(|(shard, _)| *shard != self.own);
        let all_bytes = |posted: &Posted| posted.bytes.load(Relaxed) + posted.arriving_bytes.load(Relaxed);
        let others_bytes: usize = others.map(|(_, posted)| all_bytes(posted)).sum();
        bytes.saturating_add(others_bytes) <= self.board.usable_bytes(node_limit)
    }

    /// As [`Self::limit`], and no less than an equal part however much the others keep.
    pub(crate) fn limit_or_part(&self, node_limit: usize) -> usize {
        self.limit(node_limit).max(node_limit / self.board.0.len().max(1))
    }

    /// The bytes that it may use of `node_limit` just now.
    pub(crate) fn limit(&self, node_limit: usize) -> usize {
        let others = self.board.0.iter().enumerate().filter(|(shard, _)| *shard != self.own);
        let read = |(_, posted): (usize, &Posted)| MemoryUse {
            bytes: posted.bytes.load(Relaxed),
            arriving_bytes: 0,
            can_evict: posted.can_evict.load(Relaxed),
        };
        limit_of_shard(node_limit, others.map(read))
    }
}

/// The limit of one of several shards that share `limit` bytes.
///
/// What others cannot evict is theirs. Of the rest each may use an equal share at any time, as who has more gives it back, and
/// beyond that what the others leave of theirs; but not the last sixteenth of what one of them may still take, so that a shard which
/// begins to fill finds room before this one has noticed. So together they stay below the limit, however unevenly keys are spread.
fn limit_of_shard(limit: usize, others: impl Iterator<Item = MemoryUse> + Clone) -> usize {
    let kept: usize = others.clone().filter(|other| !other.can_evict).map(|other| other.bytes).sum();
    let (rest, evicting) = (limit.saturating_sub(kept), others.filter(|other| other.can_evict));
    let share = rest / (evicting.clone().count() + 1);
    let reserved = |other: MemoryUse| other.bytes.max((other.bytes + share / KEPT_PART).min(share));
    share.max(rest.saturating_sub(evicting.map(reserved).sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evicts(bytes: usize) -> MemoryUse {
        MemoryUse { bytes, arriving_bytes: 0, can_evict: true }
    }

    fn keeps(bytes: usize) -> MemoryUse {
        MemoryUse { bytes, arriving_bytes: 0, can_evict: false }
    }

    fn limit_beside(others: &[MemoryUse]) -> usize {
        limit_of_shard(1600, others.iter().copied())
    }

    #[test]
    fn shards_share_a_limit() {
        assert_eq!(limit_beside(&[]), 1600);
        assert_eq!(limit_beside(&[evicts(0)]), 1550, "all but a sixteenth of the other's share");
        assert_eq!(limit_beside(&[evicts(700)]), 850);
        assert_eq!(limit_beside(&[evicts(800)]), 800);
        assert_eq!(limit_beside(&[evicts(1200)]), 800, "its share is its own");
        for used in [[0, 0, 0], [100, 900, 30], [400, 400, 400], [300, 390, 0]] {
            let mine = limit_beside(&used.map(evicts));
            assert!(mine >= 400 && (mine == 400 || mine + used.iter().sum::<usize>() <= 1600));
        }
    }

    #[test]
    fn what_another_cannot_give_back_is_nobodys_share() {
        assert_eq!(limit_beside(&[keeps(0)]), 1600);
        assert_eq!(limit_beside(&[keeps(1200)]), 400);
        assert_eq!(limit_beside(&[keeps(1700)]), 0);
        assert_eq!(limit_beside(&[keeps(1200), evicts(300)]), 200);
    }

    #[test]
    fn room_that_another_has_made_is_found_at_once() {
        let board = MemoryBoard::new(2);
        let [mut first, mut second] =
            [0, 1].map(|own| MemoryShare { board: board.clone(), own, ..MemoryShare::default() });
        first.post(keeps(1500), 1600);
        second.post(keeps(200), 1600);
        assert!(second.is_exceeded(200, 1600));
        first.post(keeps(1000), 1600);
        assert!(!second.is_exceeded(200, 1600));
    }
}
