//! Notices that the source's clock is wrong.

use std::time::Duration;

use crate::data::loader::unix_ms;
use crate::{human, note, time};

/// A moment that is at most this much before the last one gets a later time. Nodes' clocks differ a little.
pub(super) const SKEW_MS: u64 = 2000;
/// A smaller difference may be the time that a cut takes to arrive.
const ERROR_MIN: Duration = Duration::from_secs(10);
/// Nothing is deleted for this long after a jump, or for `--keep` if that is shorter.
const DOUBT_MAX: Duration = Duration::from_secs(3600);

/// Compares the times of the moments with the time that has passed. `passed` counts from any fixed start.
#[derive(Default)]
pub(super) struct ClockWatch {
    last: Option<(u64, Duration)>,
    jumped_at: Option<Duration>,
}

impl ClockWatch {
    /// Takes the time of a moment, and prints the warning of [`Self::observe`].
    pub(super) fn warn_of_error(&mut self, moment_ms: u64, passed: Duration) {
        if let Some(warning) = self.observe(moment_ms, unix_ms(), passed) {
            note(warning);
        }
    }

    /// Takes the time of a moment and that of this machine. Returns a warning if the moment is the first with a new error.
    pub(super) fn observe(&mut self, unix_ms: u64, local_ms: u64, passed: Duration) -> Option<String> {
        let last = self.last.replace((unix_ms, passed));
        let expected_ms =
            last.map_or(local_ms, |(last_ms, then)| last_ms + (passed - then).as_millis() as u64);
        let error = human::duration(
            Some(Duration::from_millis(unix_ms.abs_diff(expected_ms))).filter(|error| *error >= ERROR_MIN)?,
        );
        self.jumped_at = Some(passed);
        let what = match (last, unix_ms > expected_ms) {
            (None, _) => format!("differs from this machine's by {error}"),
            (Some(_), true) => format!("has jumped forward by {error}"),
            (Some(_), false) => format!("has gone back by {error}"),
        };
        Some(format!(
            "the source's clock {what}, and shows {}. Moments are stored under its times: check the nodes' clocks",
            time::show(unix_ms)
        ))
    }

    pub(super) fn is_in_doubt(&self, passed: Duration, keep: Duration) -> bool {
        self.jumped_at.is_some_and(|at| passed < at + keep.min(DOUBT_MAX))
    }
}
