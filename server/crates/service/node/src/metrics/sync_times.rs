//! How long the disk takes to sync the logs and the journal.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use carousel_wal::SyncTimer;
use parking_lot::Mutex;

use super::{Histogram, Times};

/// The recent syncs are those of so many samples, which are a second apart.
const RECENT_SAMPLES: usize = 10;
/// Fewer syncs say too little about a disk.
const RECENT_SYNCS_MIN: u64 = 5;

/// The durations of a node's syncs since its start.
#[derive(Clone, Default)]
pub struct SyncTimes(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    histogram: Histogram,
    total: Duration,
    /// The histogram at each of the last samples.
    samples: VecDeque<Times>,
}

impl SyncTimes {
    /// What the logs and the journal report their syncs to.
    pub fn timer(&self) -> SyncTimer {
        let times = self.clone();
        SyncTimer::new(move |took| times.record(took))
    }

    fn record(&self, took: Duration) {
        let mut counts = self.0.lock();
        counts.histogram.record(took.as_nanos() as u64, 1);
        counts.total += took;
    }

    /// All syncs so far.
    pub fn counts(&self) -> Times {
        self.0.lock().histogram.counts()
    }

    /// The sum of their durations.
    pub fn total(&self) -> Duration {
        self.0.lock().total
    }

    /// Moves the window of [`Self::recent_median`]. Call it once a second.
    pub fn sample(&self) {
        let mut counts = self.0.lock();
        let now = counts.histogram.counts();
        if counts.samples.len() == RECENT_SAMPLES {
            counts.samples.pop_front();
        }
        counts.samples.push_back(now);
    }

    /// The median of the last ten seconds. `None` if there were too few syncs.
    pub fn recent_median(&self) -> Option<Duration> {
        let counts = self.0.lock();
        let recent = counts.histogram.counts().since(counts.samples.front()?);
        (recent.total() >= RECENT_SYNCS_MIN).then(|| Duration::from_nanos(recent.percentile(50.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recent_median_forgets_old_syncs_and_needs_several() {
        let times = SyncTimes::default();
        let second_with = |syncs: usize, ms: u64| {
            times.sample();
            (0..syncs).for_each(|_| times.record(Duration::from_millis(ms)));
            times.recent_median().map(|median| median.as_millis())
        };
        assert_eq!(second_with(4, 1), None);
        assert_eq!(second_with(1000, 1), Some(1));
        for _ in 1..RECENT_SAMPLES {
            assert_eq!(second_with(2, 300), Some(1));
        }
        assert_eq!(second_with(2, 300), Some(301));
        assert_eq!(times.counts().total(), 1024);
    }
}
