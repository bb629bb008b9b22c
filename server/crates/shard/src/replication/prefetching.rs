//! Loads what the next frames of a link will touch, all at once.
//!
//! Consecutive frames are about unrelated slots and keys, so each would otherwise wait for memory several times.

use carousel_commands::{EffectIter, KeyAt};
use carousel_protocol::SlotId;
use carousel_store::prefetch;
use carousel_wal::record::{RECORD_HEADER_BYTES, peek_slot};

use super::ToReplica;
use crate::Shard;
use crate::slot::{PeerIndex, Replication};

/// Frames are prefetched and handled in groups of this many.
pub(super) const GROUP_FRAMES: usize = 32;
const CACHE_LINE_BYTES: usize = 64;

impl Shard {
    /// Prefetches for frames from a primary. `keys` is scratch space.
    pub(super) fn prefetch_frames(&self, frames: &[ToReplica], keys: &mut Vec<KeyAt>) {
        if frames.len() < 2 {
            return;
        }
        self.prefetch_copies(frames.iter().filter_map(|frame| match frame {
            ToReplica::Record(record) => peek_slot(record),
            ToReplica::Commit { slot, .. } => Some(*slot),
            _ => None,
        }));
        keys.clear();
        keys.extend(frames.iter().filter_map(|frame| {
            let ToReplica::Commit { slot, .. } = *frame else { return None };
            let (_, record) = self.copy_of(slot)?.pending.front()?;
            let (database, effect) = EffectIter::new(&record[RECORD_HEADER_BYTES..]).next()?.ok()?;
            Some(self.tables.key_at(slot, database, effect.key()?))
        }));
        self.tables.prefetch(keys);
    }

    /// Prefetches for the next frames of a link that an ack of `count` covers.
    pub(super) fn prefetch_acked(&self, peer: PeerIndex, count: u64) {
        let acked =
            self.peers[peer].in_flight.iter().take(GROUP_FRAMES).take_while(|sent| sent.count <= count);
        self.prefetch_copies(acked.map(|sent| sent.slot));
    }

    /// Prefetches the slots' replication state, one level of pointers after the other.
    fn prefetch_copies(&self, slots: impl Iterator<Item = SlotId> + Clone) {
        slots.clone().filter_map(|slot| self.own_index(slot)).for_each(|index| prefetch(&self.slots[index]));
        for copy in slots.clone().filter_map(|slot| self.copy_of(slot)) {
            let start = std::ptr::from_ref(copy).cast::<u8>();
            (0..size_of::<Replication>())
                .step_by(CACHE_LINE_BYTES)
                .for_each(|at| prefetch(start.wrapping_add(at)));
        }
        for copy in slots.filter_map(|slot| self.copy_of(slot)) {
            match &copy.lead {
                Some(lead) => {
                    prefetch(lead.set.as_ptr());
                    lead.followers.iter().for_each(|follower| prefetch(follower));
                }
                None => prefetch(copy.pending.as_slices().0.as_ptr()),
            }
        }
    }

    fn copy_of(&self, slot: SlotId) -> Option<&Replication> {
        self.slots[self.own_index(slot)?].replication.as_deref()
    }
}
