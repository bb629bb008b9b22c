//! The slots that `SCAN` covers on the client port besides those that the node leads.
//!
//! A cluster client scans the primaries one after the other. It would miss a slot that goes from a node that it has yet to scan to one
//! that it has finished. So while a scan may be running anywhere in the cluster, a node also covers the slots that it has given up, and
//! gets their keys from their primaries. See decision 90.

use std::time::Duration;

use carousel_cluster::SlotMask;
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
}

struct GivenUp {
    slots: SlotMask,
    /// When the last of them went.
    at: Duration,
}

impl Scans {
    /// A cluster client has sent `SCAN`. Returns whether that must also cover [`Self::given_up_slots`].
    pub fn note_scan(&self) -> bool {
        let mut state = self.state.lock();
        state.scanned_at = Some(clock::now());
        state.given_up.is_some()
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

    pub fn given_up_slots(&self) -> SlotMask {
        self.state.lock().given_up.as_ref().map(|given_up| given_up.slots.clone()).unwrap_or_default()
    }

    /// When the last of those slots went. `None` if there is none.
    pub fn given_up_since(&self) -> Option<Duration> {
        self.state.lock().given_up.as_ref().map(|given_up| given_up.at)
    }

    /// Completes after [`Self::give_up`].
    pub async fn has_given_up(&self) {
        self.given_up.notified().await;
    }

    /// Stops covering those slots, unless more have gone after `since`.
    pub fn forget_given_up(&self, since: Duration) {
        self.state.lock().given_up.take_if(|given_up| given_up.at <= since);
    }
}
