//! Loads what the next frames of a link will touch, all at once.
//!
//! Consecutive frames are about unrelated slots and keys, so each would otherwise wait for memory several times.

use std::mem::offset_of;
use std::ops::Range;

use carousel_commands::{EffectIter, KeyAt, Tables};
use carousel_protocol::{Seq, SlotId};
use carousel_store::prefetch;
use carousel_wal::record::{RECORD_HEADER_BYTES, peek_slot};

use super::{Primary, ToReplica};
use crate::Slots;
use crate::slot::{Lead, PeerIndex, Replication};

/// Frames are prefetched and handled in groups of this many.
pub(crate) const GROUP_FRAMES: usize = 32;
const CACHE_LINE_BYTES: usize = 64;

/// The bytes of a [`Replication`] that a write touches.
const OF_REPLICA: Range<usize> = 0..offset_of!(Replication, lead);
const OF_PRIMARY: Range<usize> =
    offset_of!(Replication, history)..offset_of!(Replication, lead) + offset_of!(Lead, had_newcomers);

#[inline]
fn prefetch_bytes<T>(start: *const T, bytes: Range<usize>) {
    bytes.step_by(CACHE_LINE_BYTES).for_each(|at| prefetch(start.cast::<u8>().wrapping_add(at)));
}

impl Primary {
    /// Prefetches for the next frames of a link that an ack of `count` covers.
    pub(super) fn prefetch_acked(&self, slots: &Slots, peer: PeerIndex, count: u64) {
        let acked =
            self.peers[peer].in_flight.iter().take(GROUP_FRAMES).take_while(|sent| sent.count <= count);
        let mut last = None;
        slots
            .prefetch_led(acked.map(|sent| sent.slot).filter(move |slot| last.replace(*slot) != Some(*slot)));
    }
}

impl Slots {
    /// Prefetches what a write to each of these slots, or its ack, touches on their primary.
    pub fn prefetch_led(&self, slots: impl Iterator<Item = SlotId> + Clone) {
        for lead in self.prefetch_copies(slots, OF_PRIMARY).filter_map(|copy| copy.lead.as_ref()) {
            prefetch(lead.set.as_ptr());
            prefetch_bytes(lead.followers.as_ptr(), 0..size_of_val(&lead.followers[..]));
        }
    }

    /// The first step of [`Self::prefetch_led`], for a write that has yet to find its key.
    #[inline]
    pub fn prefetch_write(&self, slot: SlotId) {
        self.copy_of(slot).into_iter().for_each(|copy| prefetch_bytes(copy, OF_PRIMARY));
    }

    /// Prefetches these bytes of the slots' replication states, and returns the states.
    fn prefetch_copies(
        &self,
        slots: impl Iterator<Item = SlotId> + Clone,
        bytes: Range<usize>,
    ) -> impl Iterator<Item = &Replication> {
        slots.clone().filter_map(|slot| self.own_index(slot)).for_each(|index| prefetch(&self[index]));
        let copies = slots.filter_map(|slot| self.copy_of(slot));
        copies.clone().for_each(|copy| prefetch_bytes(copy, bytes.clone()));
        copies
    }

    fn copy_of(&self, slot: SlotId) -> Option<&Replication> {
        self[self.own_index(slot)?].replication.as_deref()
    }
}

/// Prefetches for frames from a primary. `keys` is scratch space.
pub(crate) fn prefetch_frames(slots: &Slots, tables: &Tables, frames: &[ToReplica], keys: &mut Vec<KeyAt>) {
    let named = frames.iter().filter_map(|frame| match frame {
        ToReplica::Record(record) => peek_slot(record),
        ToReplica::Commit { slot, .. } => Some(*slot),
        _ => None,
    });
    for copy in slots.prefetch_copies(named, OF_REPLICA) {
        prefetch(copy.pending.as_slices().0.as_ptr());
        prefetch(copy.history.address());
    }
    let committed = frames.iter().filter_map(|frame| {
        let ToReplica::Commit { slot, .. } = *frame else { return None };
        Some((slot, &slots.copy_of(slot)?.pending.front()?.1))
    });
    committed
        .clone()
        .for_each(|(_, record)| prefetch_bytes(record.as_ptr(), 0..record.len().min(4 * CACHE_LINE_BYTES)));
    keys.clear();
    keys.extend(committed.filter_map(|(slot, record)| {
        let (database, effect) = EffectIter::new(&record[RECORD_HEADER_BYTES..]).next()?.ok()?;
        Some(tables.key_at(slot, database, effect.key()?))
    }));
    tables.prefetch(keys);
}

/// Prefetches the keys of the next pending records of one slot, up to `seq`. An unsharded database has many records per commit, and
/// [`prefetch_frames`] covers only the first. Returns how many records it has covered.
pub(crate) fn prefetch_pending(slots: &Slots, tables: &Tables, slot: SlotId, seq: Seq) -> usize {
    let Some(pending) = slots.copy_of(slot).map(|copy| &copy.pending) else { return 1 };
    // For fewer records, decoding them twice costs more than it saves.
    if pending.get(3).is_none_or(|fourth| fourth.0 > seq) {
        return 1;
    }
    let mut keys = Vec::with_capacity(2 * GROUP_FRAMES);
    let mut records = 0;
    for (_, record) in pending.iter().take(GROUP_FRAMES).take_while(|(own, _)| *own <= seq) {
        let effects = EffectIter::new(&record[RECORD_HEADER_BYTES..]);
        for (database, effect) in effects.take(GROUP_FRAMES).map_while(Result::ok) {
            keys.extend(effect.key().map(|key| tables.key_at(slot, database, key)));
        }
        records += 1;
        if keys.len() >= GROUP_FRAMES {
            break;
        }
    }
    tables.prefetch(&keys);
    records
}
