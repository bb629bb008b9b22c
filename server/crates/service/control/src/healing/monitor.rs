//! Tells a busy shard from a hung one, and lets requests wait longer while a shard of any node is busy.
//!
//! A shard whose event loop stands still is *busy* as long as its thread uses the processor or writes a long record, for at most
//! `busy-timeout`. Otherwise it is *hung*, and its lease is not renewed.

use std::sync::Arc;
use std::time::Duration;

use carousel_node::NodeView;
use carousel_node::limits::SHARD_HUNG_AFTER;
use carousel_runtime::cadence::next_tick;
use carousel_runtime::clock;

use crate::node_rpc::{NodeRequest, ask};
use crate::run::Control;
use crate::tasks::spawn;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Of a longer gap between two samples, only this much counts. The whole process may have been paused.
const GAP_MAX: Duration = Duration::from_millis(150);
/// The processor time between two samples that counts as work. A blocked thread uses less for its wake-ups.
const WORK_MIN: Duration = Duration::from_millis(1);
/// How often a busy node tells the others.
const REPORT_INTERVAL: Duration = Duration::from_millis(150);

/// What can be seen of a shard from outside.
#[derive(Clone, Copy, Default)]
struct Sample {
    ticks: u64,
    processor_time: Duration,
    is_writing: bool,
    /// It is idle, and no tick is due.
    is_dozing: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Running,
    Busy,
    Hung,
}

#[derive(Clone, Copy, Default)]
struct Watched {
    last: Sample,
    /// The time since its last tick.
    stalled: Duration,
    /// The last part of that time, in which no stalled shard has worked.
    idle: Duration,
}

impl Watched {
    fn verdict(&self, busy_timeout: Duration) -> Verdict {
        if self.stalled < SHARD_HUNG_AFTER {
            Verdict::Running
        } else if self.idle < SHARD_HUNG_AFTER && self.stalled < busy_timeout {
            Verdict::Busy
        } else {
            Verdict::Hung
        }
    }
}

/// Takes a sample of each shard, `gap` after the previous ones.
fn observe(shards: &mut [Watched], samples: impl Iterator<Item = Sample>, gap: Duration) {
    let (gap, mut is_any_working) = (gap.min(GAP_MAX), false);
    for (shard, sample) in shards.iter_mut().zip(samples) {
        let last = std::mem::replace(&mut shard.last, sample);
        if sample.ticks == last.ticks && !sample.is_dozing {
            shard.stalled += gap;
            is_any_working |= sample.is_writing || sample.processor_time >= last.processor_time + WORK_MIN;
        } else {
            shard.stalled = Duration::ZERO;
        }
    }
    // A busy thread may hold the mutex of any shard, whose own thread then sleeps.
    for shard in shards {
        shard.idle = if is_any_working { Duration::ZERO } else { shard.stalled.min(shard.idle + gap) };
    }
}

/// The part of `gap` that does not count for timeouts. It stretches `write-timeout` by at most `busy-timeout`.
fn excused(gap: Duration, write_timeout: Duration, busy_timeout: Duration) -> Duration {
    gap.mul_f64(busy_timeout.div_duration_f64(busy_timeout + write_timeout))
}

fn samples(view: &NodeView) -> impl Iterator<Item = Sample> {
    view.shards.iter().zip(view.liveness.shards()).map(|(metrics, shard)| Sample {
        ticks: metrics.ticks.get(),
        processor_time: if shard.is_dozing() { Duration::ZERO } else { shard.processor_time() },
        is_writing: shard.is_writing(),
        is_dozing: shard.is_dozing(),
    })
}

impl Control {
    /// Runs as long as the control thread.
    pub(crate) async fn monitor_shards(self: Arc<Self>) {
        let view = &self.view;
        let liveness = &self.view.liveness;
        let mut shards = vec![Watched::default(); self.shards.len()];
        let mut sampled = clock::now();
        let mut reported = Duration::ZERO;
        loop {
            next_tick(SAMPLE_INTERVAL).await;
            let now = clock::now();
            let settings = view.settings();
            let gap = now - std::mem::replace(&mut sampled, now);
            let busy_timeout = Duration::from_millis(settings.busy_timeout_ms);
            observe(&mut shards, samples(view), gap);
            for (watched, shard) in shards.iter().zip(liveness.shards()) {
                shard.set_verdict(watched.stalled, watched.verdict(busy_timeout) == Verdict::Hung);
            }
            let is_busy = shards.iter().any(|shard| shard.verdict(busy_timeout) == Verdict::Busy);
            if is_busy || liveness.waits_for_others() {
                liveness.excuse(excused(gap, Duration::from_millis(settings.write_timeout_ms), busy_timeout));
            }
            if is_busy && now >= reported + REPORT_INTERVAL {
                reported = now;
                self.report_busy();
            }
        }
    }

    fn report_busy(&self) {
        let state = self.group.state().borrow().clone();
        for &node in state.members.keys().filter(|node| **node != self.me) {
            let group = self.group.clone();
            // A lost report only makes that node less patient.
            spawn(async move { drop(ask(&group, node, &NodeRequest::Busy, SHARD_HUNG_AFTER).await) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Busy, Hung, Running};
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    fn ticks(sample: &mut Sample) {
        sample.ticks += 1;
        computes(sample);
    }

    fn computes(sample: &mut Sample) {
        sample.processor_time += SAMPLE_INTERVAL / 20;
    }

    fn sleeps(sample: &mut Sample) {
        sample.processor_time += Duration::from_micros(50);
        sample.is_writing = false;
    }

    /// The verdicts after each shard has behaved like this for so many samples.
    fn after(shards: &mut [Watched; 2], count: usize, behaviour: [fn(&mut Sample); 2]) -> [Verdict; 2] {
        for _ in 0..count {
            let mut samples = shards.map(|shard| shard.last);
            samples.iter_mut().zip(behaviour).for_each(|(sample, behave)| behave(sample));
            observe(shards, samples.into_iter(), SAMPLE_INTERVAL);
        }
        shards.map(|shard| shard.verdict(TIMEOUT))
    }

    #[test]
    fn a_working_shard_is_busy_until_the_timeout() {
        let shards = &mut Default::default();
        assert_eq!(after(shards, 2, [computes, ticks]), [Running, Running]);
        assert_eq!(after(shards, 17, [computes, ticks]), [Busy, Running]);
        assert_eq!(after(shards, 1, [computes, ticks]), [Hung, Running]);
        assert_eq!(after(shards, 1, [ticks, ticks]), [Running, Running]);
    }

    #[test]
    fn a_sleeping_shard_is_hung_unless_it_may_be_waiting_for_a_busy_one_or_for_a_long_write() {
        let shards = &mut Default::default();
        assert_eq!(after(shards, 3, [sleeps, ticks]), [Hung, Running]);
        after(shards, 1, [ticks, ticks]);
        assert_eq!(after(shards, 5, [sleeps, computes]), [Busy, Busy]);
        assert_eq!(after(shards, 3, [sleeps, ticks]), [Hung, Running]);
        after(shards, 1, [ticks, ticks]);
        assert_eq!(after(shards, 9, [|sample| sample.is_writing = true, ticks]), [Busy, Running]);
    }

    #[test]
    fn a_pause_of_the_whole_process_is_no_stall() {
        let mut shards = [Watched::default()];
        observe(&mut shards, [Sample::default()].into_iter(), Duration::from_secs(60));
        assert_eq!(shards[0].verdict(TIMEOUT), Running);
    }

    #[test]
    fn endless_work_delays_a_timeout_by_the_busy_timeout() {
        let [write, busy] = [5, 15].map(Duration::from_secs);
        assert_eq!(excused(write + busy, write, busy), busy);
    }
}
