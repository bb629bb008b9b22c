//! How much of a shard's time a checkpoint takes.
//!
//! The work of one, the disk's too, is spread over time: clients come first. A machine or container whose processor time is
//! limited stands still when it has used that up, and all clients with it. A checkpoint is in a hurry only while somebody
//! [waits](Waiting) for it, and where the log would outgrow it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// How long the walk takes of the shard's time at once: what it may add to the latency of a request.
pub(super) const SLICE_NS: u64 = 250_000;
/// What it leaves to clients before it goes on, when it is in a hurry: it takes a fifth of the time.
const PAUSE_IN_A_HURRY: Duration = Duration::from_millis(1);
/// The same when it is not: a seventeenth.
const PAUSE: Duration = Duration::from_millis(4);
/// Bytes that it writes at least for each by which the log grows meanwhile, or it is in a hurry. So the log is not as long
/// again when it has been cut that the next checkpoint is due.
const BYTES_PER_LOG_BYTE: u64 = 2;

/// How many wait for a checkpoint, be it the one under way or the one after it. Shared by all shards.
#[derive(Clone, Default, Debug)]
pub struct Waiting(Arc<AtomicUsize>);

/// Somebody who waits until this is dropped.
#[derive(Debug)]
pub struct Waiter(Waiting);

impl Waiting {
    /// One more waits.
    #[must_use = "nobody waits any more when it is dropped"]
    pub fn join(&self) -> Waiter {
        self.0.fetch_add(1, Ordering::Relaxed);
        Waiter(self.clone())
    }

    fn is_anybody(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What a checkpoint of which so much is written leaves to clients, when the log has grown by `log_bytes` since it began.
pub(super) fn pause(waiting: &Waiting, written_bytes: u64, log_bytes: u64) -> Duration {
    let is_outgrown = written_bytes < log_bytes.saturating_mul(BYTES_PER_LOG_BYTE);
    if is_outgrown || waiting.is_anybody() { PAUSE_IN_A_HURRY } else { PAUSE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_hurries_only_while_somebody_waits_or_the_log_outgrows_it() {
        let waiting = Waiting::default();
        let shards = waiting.clone();
        assert_eq!(pause(&shards, 0, 0), PAUSE, "without a log there is nothing to keep up with");
        assert_eq!(pause(&shards, 2_000, 1_000), PAUSE);
        assert_eq!(pause(&shards, 1_999, 1_000), PAUSE_IN_A_HURRY);
        let (first, second) = (waiting.join(), waiting.join());
        drop(first);
        assert_eq!(pause(&shards, 2_000, 1_000), PAUSE_IN_A_HURRY, "one still waits");
        drop(second);
        assert_eq!(pause(&shards, 2_000, 1_000), PAUSE);
    }
}
