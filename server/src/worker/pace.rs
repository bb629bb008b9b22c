//! Paces a checkpoint's walk.
//!
//! Its CPU and disk work is spread over time, so that clients come first. A machine or container that uses up its CPU
//! quota stalls, and all clients with it. A checkpoint speeds up only while a client [waits](Waiting) for it, or if the
//! log would outgrow it.

use std::time::Duration;

use carousel_node::checkpoint_request::Waiting;

/// Length of one step of the walk. A request's latency may grow by this much.
pub(super) const SLICE_NS: u64 = 250_000;
/// Pause between steps at the fast pace. The walk then takes a fifth of the shard's time.
const PAUSE_IN_A_HURRY: Duration = Duration::from_millis(1);
/// Pause at the normal pace. The walk then takes a seventeenth.
const PAUSE: Duration = Duration::from_millis(4);
/// A checkpoint speeds up if it writes fewer than this many bytes per byte of log growth. Otherwise the next one could
/// be due as soon as the log is cut.
const BYTES_PER_LOG_BYTE: u64 = 2;

/// The pause after a step, given the checkpoint's size so far and the log's growth since it began.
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
