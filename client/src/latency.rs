//! A running estimate of one node's read latency.

use std::time::Duration;

/// The lower limit of [`Latency::slow_after`]. Timers are no finer.
const SLOW_AFTER_MIN: Duration = Duration::from_millis(1);

/// [`Latency::slow_after`] before the first measurement.
const SLOW_AFTER_UNMEASURED: Duration = Duration::from_millis(10);

/// Moving averages of the latency and of its deviation. Each sample has a weight of one quarter.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Latency {
    mean: Option<Duration>,
    deviation: Duration,
}

impl Latency {
    pub(crate) fn record(&mut self, sample: Duration) {
        let Some(mean) = self.mean else {
            *self = Self { mean: Some(sample), deviation: sample / 2 };
            return;
        };
        self.deviation = (self.deviation * 3 + mean.abs_diff(sample)) / 4;
        self.mean = Some((mean * 3 + sample) / 4);
    }

    /// `None` before the first measurement.
    pub(crate) fn mean(&self) -> Option<Duration> {
        self.mean
    }

    /// A read that takes longer than this is unusually slow for the node.
    pub(crate) fn slow_after(&self) -> Duration {
        self.mean.map_or(SLOW_AFTER_UNMEASURED, |mean| (mean + self.deviation * 4).max(SLOW_AFTER_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(samples_us: impl IntoIterator<Item = u64>) -> Latency {
        let mut latency = Latency::default();
        samples_us.into_iter().for_each(|us| latency.record(Duration::from_micros(us)));
        latency
    }

    #[test]
    fn the_mean_follows_a_lasting_change() {
        assert_eq!(after([]).mean(), None);
        let mean = after([50_000; 20].into_iter().chain([2_000; 30])).mean().unwrap();
        assert!((2_000..2_100).contains(&mean.as_micros()), "{mean:?}");
    }

    #[test]
    fn slow_is_later_for_a_node_whose_latency_varies() {
        assert_eq!(after([]).slow_after(), SLOW_AFTER_UNMEASURED);
        assert_eq!(after([50; 30]).slow_after(), SLOW_AFTER_MIN);
        assert!(after([5_000; 30]).slow_after() < Duration::from_millis(6));
        assert!(after([1_000, 9_000].repeat(15)).slow_after() > Duration::from_millis(9));
    }
}
