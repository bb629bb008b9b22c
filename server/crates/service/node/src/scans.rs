//! The slots that `SCAN` covers on the client port besides those that the node leads.
//!
//! A cluster client scans the primaries one after the other. It would miss a slot that goes from a node that it has yet to scan to one
//! that it has finished. So while a scan may be running anywhere in the cluster, a node also covers the slots that it has given up, and
//! gets their keys from their primaries.
//!
//! A client may also learn of a failover from one node, and scan the new primary before that has the map. So a node covers the slots
//! that it has sealed too, until it knows the outcome. See decision 90.

use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_protocol::{Epoch, NodeId, SlotMap};
use carousel_runtime::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A scan counts as running until no node has had a `SCAN` for this long.
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Scans {
    state: Mutex<State>,
    given_up: Notify,
}

#[derive(Default)]
struct State {
    /// The monotonic time of the last `SCAN`.
    scanned_at: Option<Duration>,
    given_up: Option<GivenUp>,
    /// No slot is in two of them.
    sealed: Vec<Sealed>,
}

/// Slots that a recovery may give to this node.
struct Sealed {
    slots: SlotMask,
    epoch: Epoch,
}

struct GivenUp {
    slots: SlotMask,
    /// When the last of them went.
    at: Duration,
}

impl Scans {
    /// A cluster client has sent `SCAN`. Returns whether that must also cover [`Self::covered_slots`].
    pub fn note_scan(&self) -> bool {
        let mut state = self.state.lock();
        state.scanned_at = Some(clock::now());
        state.given_up.is_some() || !state.sealed.is_empty()
    }

    /// Whether a scan that has reached this node may still be running.
    pub fn is_scanned(&self) -> bool {
        self.state.lock().scanned_at.is_some_and(|at| clock::now() < at + SCAN_PAUSE_MAX)
    }

    /// The node is about to stop leading these slots.
    pub fn give_up(&self, slots: &SlotMask) {
        if slots.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        let earlier = state.given_up.iter().flat_map(|given_up| given_up.slots.iter());
        state.given_up = Some(GivenUp { slots: earlier.chain(slots.iter()).collect(), at: clock::now() });
        self.given_up.notify_one();
    }

    /// The node is about to seal these slots for a recovery.
    pub fn seal(&self, slots: SlotMask, epoch: Epoch) {
        let sealed = &mut self.state.lock().sealed;
        sealed.iter_mut().for_each(|earlier| earlier.slots = earlier.slots.difference(&slots));
        sealed.push(Sealed { slots, epoch });
        sealed.retain(|sealed| !sealed.slots.is_empty());
    }

    pub fn has_sealed(&self) -> bool {
        !self.state.lock().sealed.is_empty()
    }

    /// Stops covering the sealed slots whose outcome is in this map. The node and all its shards must have it.
    pub fn forget_sealed(&self, map: &SlotMap, me: NodeId) {
        self.state.lock().sealed.retain_mut(|sealed| {
            let open = map.runs().iter().filter(|run| run.epoch < sealed.epoch && run.replicas.contains(&me));
            sealed.slots =
                open.flat_map(|run| run.slots()).filter(|slot| sealed.slots.contains(*slot)).collect();
            !sealed.slots.is_empty()
        });
    }

    /// The slots that the node has given up or sealed. Read them before the map.
    pub fn covered_slots(&self) -> SlotMask {
        let state = self.state.lock();
        let given_up = state.given_up.iter().map(|given_up| &given_up.slots);
        given_up.chain(state.sealed.iter().map(|sealed| &sealed.slots)).flat_map(SlotMask::iter).collect()
    }

    /// When the node last gave up a slot that it covers. `None` if there is none.
    pub fn given_up_since(&self) -> Option<Duration> {
        self.state.lock().given_up.as_ref().map(|given_up| given_up.at)
    }

    /// Completes after [`Self::give_up`].
    pub async fn has_given_up(&self) {
        self.given_up.notified().await;
    }

    /// Stops covering the slots that it has given up, unless more have gone after `since`.
    pub fn forget_given_up(&self, since: Duration) {
        self.state.lock().given_up.take_if(|given_up| given_up.at <= since);
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::{SlotId, SlotRun};

    use super::*;

    const ME: NodeId = NodeId([1; 20]);
    const OTHER: NodeId = NodeId([2; 20]);

    fn slots(numbers: &[u16]) -> SlotMask {
        numbers.iter().filter_map(|number| SlotId::new(*number)).collect()
    }

    fn map(epoch: u64, replicas: &[NodeId]) -> SlotMap {
        let first = SlotId::new(0).unwrap();
        let last = SlotId::new(SlotId::COUNT - 1).unwrap();
        let run = SlotRun { first, last, epoch: Epoch(epoch), replicas: replicas.into(), recovering: false };
        SlotMap::new(vec![run])
    }

    #[test]
    fn a_scan_covers_sealed_slots_until_the_map_has_their_epoch() {
        let scans = Scans::default();
        scans.seal(slots(&[1, 2]), Epoch(5));
        scans.seal(slots(&[2, 3]), Epoch(6));
        for (epoch, covered) in [(4, &[1, 2, 3][..]), (5, &[2, 3]), (6, &[])] {
            scans.forget_sealed(&map(epoch, &[OTHER, ME]), ME);
            assert_eq!(scans.covered_slots(), slots(covered));
            assert_eq!(scans.note_scan(), !covered.is_empty());
        }
    }

    #[test]
    fn a_scan_covers_no_sealed_slot_of_which_the_node_has_no_copy() {
        let scans = Scans::default();
        scans.seal(slots(&[1]), Epoch(5));
        scans.forget_sealed(&map(4, &[OTHER]), ME);
        assert!(!scans.note_scan());
    }
}
