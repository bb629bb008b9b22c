//! When the next batch is written, and by whom. Pure: times are durations since any fixed moment.
//!
//! Clients that wait for one batch send their next writes at about the same time. If the first of those took a free place at once,
//! the batches would bunch up, and the other writes would wait for a whole device write. So batches in flight keep their distance.
//!
//! The time of a batch includes the wait for the event loop that collects it. So the distance grows, and the batches with it, when the
//! processor is full.

use std::time::Duration;

/// The most batches in flight. More would shorten the wait little, and spend processor time and the disk's writes.
pub(super) const PLACES: usize = 2;
/// A shorter wait is not worth a timer, which is late by about as much.
const WAIT_MIN: Duration = Duration::from_micros(80);
/// After this long without a batch, a thread writes the open one. If that is empty, it records that the last was durable.
const QUIET: Duration = Duration::from_millis(30);
/// If a submission takes this long on average, it blocks. The threads then write the batches for a while.
const SUBMISSION_MAX: Duration = Duration::from_micros(400);
const THREADS_PAUSE: Duration = Duration::from_secs(1);

/// When the next batch may begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextBatch {
    /// A place is free.
    Now,
    /// A place is free after this time.
    After(Duration),
    /// All places are taken, until a batch completes.
    AfterCompletion,
}

/// What a free thread does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Write,
    WriteEmpty,
    /// Look again after this time, or when woken.
    Wait(Option<Duration>),
}

/// What the open batch has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Open {
    Empty,
    /// Writes that an event loop is going to submit.
    Writes,
    /// Writes that an event loop has left to the threads.
    WritesForThreads,
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// A moving average of the time of a batch.
    usual: Duration,
    /// When the last batch with writes began.
    last_began: Duration,
    /// No empty batch has followed it.
    needs_empty: bool,
    /// A moving average of the time for which a submission has held its event loop.
    usual_submission: Duration,
    threads_write_until: Duration,
}

impl Pace {
    pub(super) fn next_batch(&self, now: Duration, in_flight: usize) -> NextBatch {
        let left = (self.last_began + self.usual / PLACES as u32).saturating_sub(now);
        match in_flight {
            PLACES.. => NextBatch::AfterCompletion,
            1.. if left > WAIT_MIN => NextBatch::After(left),
            _ => NextBatch::Now,
        }
    }

    /// A batch with writes begins.
    pub(super) fn begin(&mut self, now: Duration) {
        self.last_began = now;
        self.needs_empty = true;
    }

    /// Decides a free thread's next step, which it must take. While the journal is in use, it looks at least once per [`QUIET`], so
    /// that an event loop which stands still holds up no other for longer.
    pub(super) fn step(&mut self, now: Duration, open: Open, in_flight: usize) -> Step {
        let until_quiet = (self.last_began + QUIET).saturating_sub(now);
        if open == Open::WritesForThreads || open == Open::Writes && until_quiet.is_zero() {
            return match self.next_batch(now, in_flight) {
                NextBatch::Now => Step::Write,
                NextBatch::After(left) => Step::Wait(Some(left - WAIT_MIN)),
                NextBatch::AfterCompletion => Step::Wait(Some(QUIET)),
            };
        }
        if !until_quiet.is_zero() {
            Step::Wait(Some(until_quiet))
        } else if in_flight > 0 {
            Step::Wait(Some(QUIET))
        } else if std::mem::take(&mut self.needs_empty) {
            Step::WriteEmpty
        } else {
            Step::Wait(None)
        }
    }

    /// Notes the time of a batch. One stall of the disk changes the average little.
    pub(super) fn record(&mut self, took: Duration) {
        self.usual = (7 * self.usual + took.min(2 * self.usual + WAIT_MIN)) / 8;
    }

    /// Whether an event loop may submit a batch itself.
    pub(super) fn may_submit(&self, now: Duration) -> bool {
        now >= self.threads_write_until
    }

    /// Notes the time of a submission. A preemption of a few milliseconds is not taken for blocking.
    pub(super) fn record_submission(&mut self, now: Duration, took: Duration) {
        self.usual_submission = (31 * self.usual_submission + took) / 32;
        if self.usual_submission > SUBMISSION_MAX {
            self.leave_to_threads(now);
        }
    }

    /// A submission has blocked, or was refused.
    pub(super) fn leave_to_threads(&mut self, now: Duration) {
        self.threads_write_until = now + THREADS_PAUSE;
        // A disk that still blocks is found again soon.
        self.usual_submission = SUBMISSION_MAX / 2;
    }

    /// Whether the last batch is followed by an empty one.
    #[cfg(test)]
    pub(super) fn is_quiet(&self) -> bool {
        !self.needs_empty
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const START: Duration = Duration::from_secs(100);

    /// A batch takes 4 ms, and one has begun at [`START`].
    fn in_use() -> Pace {
        let mut pace = Pace::default();
        (0..200).for_each(|_| pace.record(4 * MS));
        pace.begin(START);
        pace
    }

    #[test]
    fn a_second_batch_follows_after_half_the_usual_time_and_a_third_waits() {
        let mut pace = in_use();
        pace.record(10_000 * MS);
        let NextBatch::After(left) = pace.next_batch(START + MS, 1) else { panic!("it is too early") };
        assert!((MS..2 * MS).contains(&left), "{left:?}");
        assert_eq!(pace.next_batch(START + 3 * MS, 1), NextBatch::Now);
        assert_eq!(pace.next_batch(START + 3 * MS, 2), NextBatch::AfterCompletion);
        assert_eq!(pace.next_batch(START, 0), NextBatch::Now, "an idle disk gets a batch at once");
    }

    #[test]
    fn one_empty_batch_follows_the_last_once_that_is_complete() {
        let mut pace = in_use();
        assert_eq!(pace.step(START + 5 * MS, Open::Empty, 0), Step::Wait(Some(QUIET - 5 * MS)));
        assert_eq!(pace.step(START + QUIET, Open::Empty, 1), Step::Wait(Some(QUIET)));
        assert_eq!(pace.step(START + QUIET, Open::Empty, 0), Step::WriteEmpty);
        assert_eq!(pace.step(START + QUIET, Open::Empty, 0), Step::Wait(None));
    }

    #[test]
    fn a_thread_takes_the_writes_that_are_left_to_it_or_that_no_event_loop_submits() {
        let mut pace = in_use();
        assert_eq!(pace.step(START + MS, Open::WritesForThreads, 0), Step::Write);
        assert_eq!(pace.step(START + MS, Open::Writes, 0), Step::Wait(Some(QUIET - MS)));
        assert_eq!(pace.step(START + QUIET, Open::Writes, 1), Step::Write);
        assert_eq!(pace.step(START + QUIET, Open::Writes, 2), Step::Wait(Some(QUIET)));
    }

    #[test]
    fn submissions_that_block_go_to_the_threads_for_a_while() {
        let mut pace = in_use();
        pace.record_submission(START, 4 * MS);
        assert!(pace.may_submit(START), "the thread was preempted");
        let blocked = (0..100).take_while(|_| {
            pace.record_submission(START, MS);
            pace.may_submit(START)
        });
        assert!(blocked.count() < 20);
        assert!(!pace.may_submit(START + THREADS_PAUSE / 2));
        assert!(pace.may_submit(START + THREADS_PAUSE));
    }
}
