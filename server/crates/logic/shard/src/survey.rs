//! Sums up the replication state of a shard's slots: the replicas' lag, missing copies and memory.
//!
//! That state is rarely in the cache, so reading all of it would delay the shard's clients by milliseconds. The `Surveyor` therefore
//! keeps a summary of each slot, and reads only the slots that have changed since. Most slots have equal summaries, so few are added up.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;

use carousel_commands::Now;
use carousel_protocol::NodeId;

use crate::memory::ReplicationBytes;
use crate::replication::Primary;
use crate::replication::buffers::slot_bytes;
use crate::replication::progress::Lag;
use crate::slot::{FollowerState, PeerIndex, Role, Serve};
use crate::{ShardConfig, Slots};

/// The sums over all slots of a shard.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Survey {
    /// The lag of every node that holds copies of slots led here.
    pub lag: BTreeMap<NodeId, Lag>,
    /// The memory of replication, except for the buffers of links.
    pub bytes: ReplicationBytes,
    /// The number of primary slots with fewer current copies than the cluster wants.
    pub slots_lacking_copy: usize,
    /// The number of copies that lack something which the node has acknowledged, as far as known.
    pub copies_not_whole: usize,
}

/// What one slot adds to a [`Survey`].
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Summary {
    is_led: bool,
    lacks_writes: bool,
    bytes: ReplicationBytes,
    /// The other members of the set, if the slot is led here.
    replicas: Vec<ReplicaSummary>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaSummary {
    peer: PeerIndex,
    node: NodeId,
    /// The number of records that the replica has not acknowledged. `None` if it is not in sync.
    records_behind: Option<u64>,
}

impl Summary {
    /// Replaces the content by a slot's present state. A lone node's slot has the default summary.
    fn read(&mut self, slots: &Slots, index: usize) {
        let slot = &slots[index];
        self.replicas.clear();
        let Some(copy) = slot.replication.as_deref() else {
            *self = Self::default();
            return;
        };
        let is_served = !matches!(slots.serve[index], Serve::Elsewhere | Serve::Deposed);
        let lead = copy.lead.as_ref().filter(|_| is_served);
        self.is_led = lead.is_some();
        self.lacks_writes = copy.role != Role::Outside && !copy.whole;
        self.bytes = slot_bytes(copy);
        let Some(lead) = lead else { return };
        for follower in lead.followers.iter().filter(|follower| follower.member) {
            let is_in_sync = follower.state == FollowerState::InStep;
            let records_behind = is_in_sync.then(|| slot.last_seq.0 - follower.acked.0);
            self.replicas.push(ReplicaSummary { peer: follower.peer, node: follower.node, records_behind });
        }
    }
}

/// Keeps the summaries of a shard's slots.
#[derive(Default)]
pub(crate) struct Surveyor {
    /// By slot index. `None`, like an index beyond the end, stands for the default summary.
    of_slots: Vec<Option<Arc<Summary>>>,
    /// The number of slots that have each summary.
    counts: BTreeMap<Arc<Summary>, usize>,
}

impl Surveyor {
    /// Reads those of these slots that have changed since they were last read.
    pub(crate) fn refresh(&mut self, slots: &mut Slots, indices: Range<usize>) {
        let mut present = Summary::default();
        let mut from = indices.start;
        while let Some(index) = slots.take_changed(from..indices.end) {
            present.read(slots, index);
            self.store(index, &present);
            from = index + 1;
        }
    }

    fn store(&mut self, index: usize, present: &Summary) {
        let known = self.of_slots.get(index).and_then(Option::as_deref);
        if present == known.unwrap_or(&Summary::default()) {
            return;
        }
        if self.of_slots.len() <= index {
            self.of_slots.resize(index + 1, None);
        }
        let shared = match self.counts.get_key_value(present) {
            Some((shared, _)) => shared.clone(),
            None => Arc::new(present.clone()),
        };
        *self.counts.entry(shared.clone()).or_default() += 1;
        let Some(old) = self.of_slots[index].replace(shared) else { return };
        let Entry::Occupied(mut count) = self.counts.entry(old) else {
            unreachable!("each summary is counted")
        };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }

    /// Adds up the summaries as they were last read.
    pub(crate) fn sum(&self, config: &ShardConfig, primary: &Primary, now: Now) -> Survey {
        let copies_wanted = config.cluster().map_or(0, |state| state.copies_wanted());
        let responsive = primary.responsive_peers(config, now);
        let mut survey = Survey::default();
        for (summary, &slots) in &self.counts {
            survey.bytes.add(summary.bytes, slots);
            if summary.lacks_writes {
                survey.copies_not_whole += slots;
            }
            let mut current_copies = 1;
            for replica in &summary.replicas {
                let lag = match replica.records_behind {
                    Some(records) => {
                        current_copies += usize::from(responsive[replica.peer]);
                        let ms = primary.unacknowledged_ms(replica.peer, now);
                        Lag { records: records * slots as u64, ms, slots_out_of_sync: 0 }
                    }
                    None => Lag { slots_out_of_sync: slots as u32, ..Lag::default() },
                };
                survey.lag.entry(replica.node).or_default().add(lag);
            }
            if summary.is_led && current_copies < copies_wanted {
                survey.slots_lacking_copy += slots;
            }
        }
        survey
    }
}
