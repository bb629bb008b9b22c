//! When the next batch is written. Pure: times are durations since any fixed moment.
//!
//! Clients that wait for one batch send their next writes at about the same time. If each free thread took the first of those at once,
//! the batches would bunch up, and the other writes would wait for a whole device write. So batches in flight keep their distance.

use std::time::Duration;

/// The threads, and so the most batches in flight. More would shorten the wait little, and spend processor time and the disk's writes.
pub(super) const WRITERS: usize = 2;
/// A shorter wait is not worth a timer, which is late by about as much.
const WAIT_MIN: Duration = Duration::from_micros(80);
/// After this long without a batch, an empty one records that the last was durable.
const QUIET: Duration = Duration::from_millis(20);

/// What a free thread does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Write,
    /// Write the open batch after this time. Further writes need not wake the thread.
    WriteAfter(Duration),
    WriteEmpty,
    /// Wait for a write, at most so long.
    Wait(Option<Duration>),
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// A moving average of the time of a batch.
    usual: Duration,
    /// When the last batch began, unless an empty one has followed it.
    last_began: Option<Duration>,
}

impl Pace {
    /// Decides a free thread's next step, which it must take.
    pub(super) fn step(&mut self, now: Duration, has_writes: bool, has_batch_in_flight: bool) -> Step {
        let left_of = |pause: Duration| self.last_began.map(|began| (began + pause).saturating_sub(now));
        if has_writes {
            let left = left_of(self.usual / WRITERS as u32).unwrap_or_default();
            if has_batch_in_flight && left > WAIT_MIN {
                return Step::WriteAfter(left - WAIT_MIN);
            }
            self.last_began = Some(now);
            return Step::Write;
        }
        match left_of(QUIET).filter(|_| !has_batch_in_flight) {
            Some(Duration::ZERO) => {
                self.last_began = None;
                Step::WriteEmpty
            }
            left => Step::Wait(left),
        }
    }

    /// Notes the time of a batch. One stall of the disk changes the average little.
    pub(super) fn record(&mut self, took: Duration) {
        self.usual = (7 * self.usual + took.min(2 * self.usual + WAIT_MIN)) / 8;
    }

    /// Whether the last batch is followed by an empty one.
    #[cfg(test)]
    pub(super) fn is_quiet(&self) -> bool {
        self.last_began.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_second_batch_follows_after_half_the_usual_time_and_an_empty_one_follows_the_last() {
        let mut pace = Pace::default();
        (0..200).for_each(|_| pace.record(4 * MS));
        pace.record(10_000 * MS);
        assert_eq!(pace.step(Duration::ZERO, false, false), Step::Wait(None));
        assert_eq!(pace.step(Duration::ZERO, true, false), Step::Write);
        assert!(
            matches!(pace.step(MS, true, true), Step::WriteAfter(left) if (MS..3 * MS / 2).contains(&left))
        );
        assert_eq!(pace.step(3 * MS, true, true), Step::Write);
        assert_eq!(pace.step(3 * MS, true, false), Step::Write, "an idle disk gets a batch at once");
        assert_eq!(pace.step(4 * MS, false, true), Step::Wait(None));
        assert_eq!(pace.step(8 * MS, false, false), Step::Wait(Some(QUIET - 5 * MS)));
        assert_eq!(pace.step(3 * MS + QUIET, false, false), Step::WriteEmpty);
        assert_eq!(pace.step(10 * QUIET, false, false), Step::Wait(None));
    }
}
