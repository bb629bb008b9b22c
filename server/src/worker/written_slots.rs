//! The slots that a connection has written to, which `WAIT` asks about.

use carousel_protocol::SlotId;
use carousel_shard::Shard;
use carousel_shard::replication::progress::WriteMark;

/// The slots that a connection has written to since its last `WAIT`. Without any, all slots led here count.
#[derive(Clone, Default)]
pub(crate) struct WrittenSlots {
    slots: Option<Box<[u64; SlotId::COUNT as usize / 64]>>,
    /// A write may have touched any slot.
    is_all: bool,
}

impl WrittenSlots {
    /// Notes a write to one slot, or with `None` to all.
    #[inline]
    pub(crate) fn note(&mut self, slot: Option<SlotId>) {
        match slot {
            Some(slot) => {
                self.slots.get_or_insert_with(|| Box::new([0; _]))[slot.index() / 64] |=
                    1 << (slot.index() % 64)
            }
            None => self.is_all = true,
        }
    }

    pub(crate) fn marks_on(&self, shard: &Shard) -> Vec<WriteMark> {
        let has = |words: &[u64], slot: SlotId| words[slot.index() / 64] & 1 << (slot.index() % 64) != 0;
        let mut marks = self
            .slots
            .as_deref()
            .map_or(Vec::new(), |words| shard.mark_writes(Some(&|slot| has(words, slot))));
        if self.is_all || self.slots.is_none() {
            marks.extend(shard.mark_writes(None));
        }
        marks
    }
}
