//! Bounds the memory of the records that all slots keep for replicas that fall behind.

use std::collections::VecDeque;

use bytes::Bytes;
use carousel_protocol::Seq;

use crate::queues::{queue_bytes, shrink};
use crate::slot::{Slot, TailRecord};

/// The order and size of the records in the slots' tails.
#[derive(Default)]
pub(crate) struct Tails {
    /// Slot index and seq of each record, oldest first.
    order: VecDeque<(usize, Seq)>,
    bytes: usize,
}

impl Tails {
    /// Appends a record to the tail of the slot with this index.
    pub(crate) fn push(&mut self, slots: &mut [Slot], index: usize, seq: Seq, record: Bytes) {
        self.bytes += record.len();
        self.order.push_back((index, seq));
        slots[index].replication_mut().tail.push_back(TailRecord { seq, record });
    }

    /// Drops the oldest records until at most `bytes_max` are left.
    pub(crate) fn trim(&mut self, slots: &mut [Slot], bytes_max: usize) {
        while let Some(&(oldest, seq)) = self.order.front() {
            let tail = &mut slots[oldest].replication_mut().tail;
            // The record is already gone if its tail has been cleared.
            if tail.front().is_some_and(|front| front.seq == seq) {
                if self.bytes <= bytes_max {
                    break;
                }
                self.bytes -= tail.pop_front().expect("has a front").record.len();
            }
            self.order.pop_front();
        }
    }

    /// Drops the tail of a slot whose history has changed.
    pub(crate) fn clear(&mut self, slot: &mut Slot) {
        let tail = std::mem::take(&mut slot.replication_mut().tail);
        self.bytes -= tail.iter().map(|kept| kept.record.len()).sum::<usize>();
    }

    pub(crate) fn record_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn index_bytes(&self) -> usize {
        queue_bytes::<(usize, Seq)>(&self.order)
    }

    pub(crate) fn shrink(&mut self) {
        shrink(&mut self.order);
    }
}
