//! The memory that replication takes besides the keys: measuring it, and keeping it in proportion to `maxmemory`.

use std::ops::Range;

use carousel_commands::Now;

use super::{Primary, Replica};
use crate::Slots;
use crate::links::InFlight;
use crate::queues::{is_oversized, queue_bytes, shrink};
use crate::slot::{Follower, PeerIndex, Replication};

/// A replica that has acknowledged nothing for this long is stalled, whether or not writes wait for it.
const STALLED_NS: u64 = 2_000_000_000;
/// What the small allocations of a slot take, about: its epoch history, and a primary's set.
const SLOT_EXTRA_BYTES: usize = 64;

/// Bytes of memory that replication takes on one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct ReplicationBytes {
    /// Records that are kept to bring replicas into sync without a transfer.
    pub backlog: usize,
    /// Records that a replica has received and not applied.
    pub pending: usize,
    /// Copies under construction.
    pub incoming: usize,
    /// The state of the slots.
    pub slots: usize,
}

impl ReplicationBytes {
    /// Adds `each` so many times.
    pub(crate) fn add(&mut self, each: Self, times: usize) {
        self.backlog += each.backlog * times;
        self.pending += each.pending * times;
        self.incoming += each.incoming * times;
        self.slots += each.slots * times;
    }
}

impl Primary {
    /// Shrinks the oversized queues that belong to no slot.
    pub(crate) fn shrink_shared_queues(&mut self, slots: &mut Slots) {
        self.peers.iter_mut().for_each(|peer| shrink(&mut peer.in_flight));
        self.tails.shrink(slots);
    }

    pub(crate) fn add_shared_bytes(&self, replica: &Replica, sum: &mut ReplicationBytes) {
        sum.backlog += self.tails.record_bytes() + replica.recent.bytes();
        sum.slots += self.tails.index_bytes();
    }

    /// Bytes that the shard needs to remember its unacknowledged frames.
    pub fn in_flight_bytes(&self) -> usize {
        self.peers.iter().map(|peer| queue_bytes(&peer.in_flight)).sum()
    }

    /// The part of a link's backlog that exists only because its replica is slow; `queued_bytes` wait to be sent on it.
    ///
    /// Transfers have a window of their own, and clients wait for writes that are not committed, so both are bounded anyway.
    pub fn lag_bytes(&self, slots: &Slots, now: Now, peer: PeerIndex, queued_bytes: usize) -> usize {
        let link = &self.peers[peer];
        let frames = link.in_flight.len();
        let bytes = queued_bytes.saturating_sub(link.transfer_bytes) + frames * size_of::<InFlight>();
        if link.oldest_unacked_ns().is_some_and(|since_ns| now.mono_ns > since_ns + STALLED_NS) {
            return bytes;
        }
        // Records are committed roughly in the order in which they are sent.
        let is_committed = |sent: &InFlight| sent.seq.is_none_or(|seq| seq <= slots.slot(sent.slot).commit);
        (bytes * link.in_flight.partition_point(is_committed)).checked_div(frames).unwrap_or(0)
    }
}

/// Shrinks the oversized queues of some slots, and frees what only open records need.
pub(crate) fn shrink_slot_queues(slots: &mut Slots, indices: Range<usize>) {
    for index in indices {
        // A mutable borrow would make the survey read the slot again.
        let slot = &slots[index];
        let Some(copy) = slot.replication.as_deref() else { continue };
        let has_changed_keys = copy.lead.as_ref().is_some_and(|lead| lead.changed_keys.is_some());
        let drops_changed_keys = has_changed_keys && slot.last_seq <= slot.commit;
        let drops_pending_keys = copy.pending_keys.is_some() && copy.pending.is_empty();
        if is_oversized(&copy.pending) {
            shrink(&mut slots[index].replication_mut().pending);
        }
        if drops_pending_keys {
            slots[index].replication_mut().pending_keys = None;
        }
        if drops_changed_keys && let Some(lead) = slots[index].lead_mut() {
            lead.changed_keys = None;
        }
    }
}

/// The memory that replication takes for one slot.
pub(crate) fn slot_bytes(copy: &Replication) -> ReplicationBytes {
    let followers = copy.lead.as_ref().map_or(0, |lead| lead.followers.capacity());
    let state_bytes = size_of::<Replication>() + SLOT_EXTRA_BYTES + followers * size_of::<Follower>();
    ReplicationBytes {
        backlog: 0,
        pending: copy.pending.iter().map(|(_, record)| record.len()).sum(),
        incoming: copy.incoming.as_ref().map_or(0, |incoming| incoming.keys.used_bytes()),
        slots: state_bytes + queue_bytes(&copy.pending),
    }
}
