//! The slots that a connection has written to, which `WAIT` asks about.

use carousel_cluster::SlotMask;
use carousel_node::NodeView;
use carousel_protocol::{Epoch, SlotId};
use carousel_shard::Shard;
use carousel_shard::replication::progress::WriteMark;

/// The slots that a connection has written to since its last `WAIT`. Without any, all slots led here count.
#[derive(Clone, Default)]
pub(crate) struct WrittenSlots {
    slots: Option<SlotMask>,
    /// A write may have touched any slot.
    is_all: bool,
    /// Of relayed writes: the map's [loss mark](carousel_node::MapView::loss_mark) before the first one.
    loss_mark: Option<u64>,
    /// Of relayed writes that may be acknowledged before their commit: the cluster's last epoch before the first one.
    uncommitted_since: Option<Epoch>,
    /// Relayed writes have been waited for. They count until the next one.
    is_awaited: bool,
}

impl WrittenSlots {
    /// No slots yet, for writes that are about to be relayed.
    pub(crate) fn before_relaying(node: &NodeView) -> Self {
        Self { loss_mark: Some(node.map().loss_mark()), ..Self::default() }
    }

    /// Notes a write to one slot, or with `None` to all.
    #[inline]
    pub(crate) fn note(&mut self, slot: Option<SlotId>) {
        match slot {
            Some(slot) => self.slots.get_or_insert_default().insert(slot),
            None => self.is_all = true,
        }
    }

    /// As [`Self::note`], for a write that is about to be relayed.
    #[inline]
    pub(crate) fn note_relayed(&mut self, node: &NodeView, slot: Option<SlotId>, write_quorum: Option<u8>) {
        if self.is_awaited || self.loss_mark.is_none() {
            *self = Self::before_relaying(node);
        }
        if write_quorum.is_some_and(|own| {
            self.uncommitted_since.is_none() && usize::from(own) < node.map().write_quorum()
        }) {
            self.uncommitted_since = Some(node.map().state.last_epoch);
        }
        self.note(slot);
    }

    /// The slots that a `WAIT` asks about.
    pub(crate) fn begin_wait(&mut self) -> Self {
        if self.loss_mark.is_none() {
            return std::mem::take(self);
        }
        self.is_awaited = true;
        self.clone()
    }

    pub(crate) fn may_be_lost(&self, node: &NodeView) -> bool {
        let map = node.map();
        let has_new_primary =
            |since| self.to_mask().iter().any(|slot| map.run_of(slot).is_some_and(|run| run.epoch > since));
        self.loss_mark.is_some_and(|mark| mark != map.loss_mark())
            || self.uncommitted_since.is_some_and(has_new_primary)
    }

    pub(crate) fn to_mask(&self) -> SlotMask {
        self.slots.clone().filter(|_| !self.is_all).unwrap_or_else(SlotMask::all)
    }

    pub(crate) fn marks_on(&self, shard: &Shard) -> Vec<WriteMark> {
        let mut marks = self
            .slots
            .as_ref()
            .map_or(Vec::new(), |slots| shard.stats().mark_writes(Some(&|slot| slots.contains(slot))));
        if self.is_all || self.slots.is_none() {
            marks.extend(shard.stats().mark_writes(None));
        }
        marks
    }
}
