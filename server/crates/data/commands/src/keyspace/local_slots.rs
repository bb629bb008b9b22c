//! The slots of one shard, and their numbering.

use carousel_protocol::{ShardId, SlotId};

/// Slots that follow each other stay on one shard in groups of this many; see [`ShardId::of_slot`].
pub(super) const GROUP: usize = 16;
const GROUPS: usize = SlotId::COUNT as usize / GROUP;

/// Which slots a shard has, numbered from 0 in ascending order.
#[derive(Clone, Copy, Debug)]
pub struct LocalSlots {
    shard: ShardId,
    shard_count: u16,
    /// `2^32 / shard_count`, rounded up: division by multiplication, exact for every group number. 0 where they are
    /// [folded](Self::folded).
    reciprocal: u64,
}

impl LocalSlots {
    /// The slots of `shard`, one of `shard_count`, of which there are 1 to 1024.
    pub fn new(shard: ShardId, shard_count: u16) -> Self {
        assert!((1..=GROUPS as u16).contains(&shard_count), "1 to {GROUPS} shards share the slots");
        assert!(shard.0 < shard_count, "shards are numbered from 0");
        Self { shard, shard_count, reciprocal: (1u64 << 32).div_ceil(u64::from(shard_count)) }
    }

    /// All slots, with the same 16 numbers for each group of them.
    pub(super) fn folded() -> Self {
        Self { shard: ShardId(0), shard_count: GROUPS as u16, reciprocal: 0 }
    }

    /// The shard that has them.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// How many shards there are on the node.
    pub fn shard_count(&self) -> u16 {
        self.shard_count
    }

    /// How many.
    pub fn len(&self) -> usize {
        (GROUPS - self.shard.index()).div_ceil(usize::from(self.shard_count)) * GROUP
    }

    /// Never true: every shard has slots.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Whether a slot is the shard's.
    #[inline]
    pub fn has(&self, slot: SlotId) -> bool {
        self.reciprocal == 0 || ShardId::of_slot(slot, self.shard_count) == self.shard
    }

    /// The number of a slot that is the shard's.
    #[inline]
    pub fn index_of(&self, slot: SlotId) -> usize {
        debug_assert!(self.has(slot), "slot {slot}");
        let group = (slot.index() / GROUP) as u64;
        ((group * self.reciprocal) >> 32) as usize * GROUP + slot.index() % GROUP
    }

    /// The slot of that number, or `None` where there are not that many.
    #[inline]
    pub fn slot_at(&self, index: usize) -> Option<SlotId> {
        let group = index / GROUP * usize::from(self.shard_count) + self.shard.index();
        SlotId::new(u16::try_from(group * GROUP + index % GROUP).ok()?)
    }

    /// All of them, ascending.
    pub fn iter(&self) -> impl Iterator<Item = SlotId> + use<> {
        let slots = *self;
        (0..slots.len()).filter_map(move |index| slots.slot_at(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_one_place_on_one_shard() {
        for shard_count in [1, 2, 3, 5, 7, 16, 63, 64, 1000, 1024] {
            let mut seen = vec![false; SlotId::COUNT.into()];
            for shard in 0..shard_count {
                let slots = LocalSlots::new(ShardId(shard), shard_count);
                for (index, slot) in slots.iter().enumerate() {
                    assert_eq!(ShardId::of_slot(slot, shard_count), ShardId(shard));
                    assert_eq!(slots.index_of(slot), index);
                    assert!(!std::mem::replace(&mut seen[slot.index()], true));
                }
                assert_eq!(slots.iter().count(), slots.len());
                assert_eq!(slots.slot_at(slots.len()), None);
            }
            assert!(seen.iter().all(|&seen| seen), "{shard_count} shards");
        }
    }
}
