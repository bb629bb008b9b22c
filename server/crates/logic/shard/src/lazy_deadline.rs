//! When a shard's [lazy frames](crate::replication::batching) must leave.
//!
//! That is a fixed time after the oldest was made. It is earlier if a copy that the quorum relies on is later than usual, so that
//! another copy can commit the records in its place.

/// The longest that a frame is lazy. It is shorter than the pause after which a replica's journal writes an empty batch.
const LAZY_NS_MAX: u64 = 17_000_000;
/// A copy is late after so many times the usual time of an ack, but not before [`PATIENCE_NS_MIN`].
const PATIENCE_FACTOR: u64 = 3;
const PATIENCE_NS_MIN: u64 = 2_000_000;

/// How far a copy has confirmed what it was given, in frames or in iterations.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) done: u64,
    pub(crate) wanted: u64,
}

/// The one confirmation of a copy that is being timed.
#[derive(Clone, Copy)]
pub(crate) struct Awaited {
    wanted: u64,
    since_ns: u64,
}

#[derive(Default)]
pub(crate) struct LazyDeadline {
    /// When the oldest lazy frame was first seen.
    lazy_since_ns: Option<u64>,
    /// A moving average of the time until a replica acknowledges an urgent record.
    usual_ack_ns: u64,
    own_log: Option<Awaited>,
}

impl LazyDeadline {
    /// Times a replica's acks. Returns since when it has owed one.
    pub(crate) fn watch_acks(
        &mut self,
        awaited: &mut Option<Awaited>,
        acks: Progress,
        now_ns: u64,
    ) -> Option<u64> {
        if let Some(answered) = awaited.filter(|awaited| awaited.wanted <= acks.done) {
            // One stall changes the average little.
            let took_ns = now_ns.saturating_sub(answered.since_ns).min(self.patience_ns());
            self.usual_ack_ns = (7 * self.usual_ack_ns + took_ns) / 8;
        }
        watch(awaited, acks, now_ns)
    }

    /// Returns since when this node's own log has owed a confirmation.
    pub(crate) fn watch_log(&mut self, iterations: Progress, now_ns: u64) -> Option<u64> {
        watch(&mut self.own_log, iterations, now_ns)
    }

    /// The deadline, if there are lazy frames. `owed_since_ns` is the earliest result of the watches.
    pub(crate) fn due_ns(&mut self, has_lazy: bool, owed_since_ns: Option<u64>, now_ns: u64) -> Option<u64> {
        if !has_lazy {
            self.restart();
            return None;
        }
        let latest_ns = *self.lazy_since_ns.get_or_insert(now_ns) + LAZY_NS_MAX;
        Some(owed_since_ns.map_or(latest_ns, |since_ns| latest_ns.min(since_ns + self.patience_ns())))
    }

    /// All lazy frames have left.
    pub(crate) fn restart(&mut self) {
        self.lazy_since_ns = None;
    }

    fn patience_ns(&self) -> u64 {
        (PATIENCE_FACTOR * self.usual_ack_ns).max(PATIENCE_NS_MIN)
    }
}

fn watch(awaited: &mut Option<Awaited>, progress: Progress, now_ns: u64) -> Option<u64> {
    awaited.take_if(|awaited| awaited.wanted <= progress.done);
    if progress.done < progress.wanted {
        awaited.get_or_insert(Awaited { wanted: progress.wanted, since_ns: now_ns });
    }
    awaited.map(|awaited| awaited.since_ns)
}
