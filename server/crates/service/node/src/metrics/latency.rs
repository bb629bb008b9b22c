//! Spikes of latency by what caused them: `LATENCY LATEST` and its like.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use carousel_commands::Now;

/// Spikes kept per event, as in Redis.
const SPIKES_MAX: usize = 160;

/// What may take long, by Redis' names.
pub mod event {
    /// A command that may take long.
    pub const COMMAND: &str = "command";
    /// A command that takes no time itself.
    pub const FAST_COMMAND: &str = "fast-command";
    /// Removing keys whose time has passed, up to what is done without a pause.
    pub const EXPIRE_CYCLE: &str = "expire-cycle";
    /// Removing keys because memory is short, up to what is done without a pause.
    pub const EVICTION_CYCLE: &str = "eviction-cycle";
    /// Writing what a turn has made to the log.
    pub const AOF_WRITE: &str = "aof-write";
    /// Until that is on the disk, under `appendfsync always`.
    pub const AOF_FSYNC_ALWAYS: &str = "aof-fsync-always";
}

/// A moment at which something took long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Spike {
    /// Unix time in seconds.
    pub unix_s: u64,
    /// How long it took; the longest of that second.
    pub ms: u64,
}

/// The spikes of one event.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Series {
    /// The last ones, oldest first; never empty.
    pub spikes: VecDeque<Spike>,
    /// The longest since the last reset.
    pub longest_ms: u64,
}

/// All events. Touched only when something took longer than `latency-monitor-threshold`.
#[derive(Default)]
pub struct LatencyMonitor(Mutex<BTreeMap<&'static str, Series>>);

impl LatencyMonitor {
    /// Notes a spike; of those within a second only the longest is kept.
    pub fn note(&self, event: &'static str, unix_s: u64, ms: u64) {
        let mut events = self.lock();
        let series = events.entry(event).or_default();
        series.longest_ms = series.longest_ms.max(ms);
        match series.spikes.back_mut() {
            Some(last) if last.unix_s == unix_s => last.ms = last.ms.max(ms),
            _ => {
                if series.spikes.len() == SPIKES_MAX {
                    series.spikes.pop_front();
                }
                series.spikes.push_back(Spike { unix_s, ms });
            }
        }
    }

    /// Notes what began at `from_ns` on the shard's clock and has ended now, if it took `least_ms` or more.
    pub fn note_long(&self, event: &'static str, from_ns: u64, now: Now, least_ms: u64) {
        let ms = now.mono_ns.saturating_sub(from_ns) / 1_000_000;
        if ms >= least_ms {
            self.note(event, now.unix_ms / 1000, ms);
        }
    }

    /// All events by name.
    pub fn all(&self) -> BTreeMap<&'static str, Series> {
        self.lock().clone()
    }

    /// Forgets the events for which `which` says so; returns how many.
    pub fn forget(&self, which: impl Fn(&str) -> bool) -> usize {
        let mut events = self.lock();
        let before = events.len();
        events.retain(|event, _| !which(event));
        before - events.len()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Series>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_takes_less_than_the_threshold_is_not_noted() {
        let monitor = LatencyMonitor::default();
        let now = Now { mono_ns: 10_000_000, unix_ms: 7_900, unix_us_part: 0 };
        monitor.note_long(event::AOF_WRITE, 5_000_001, now, 5);
        assert!(monitor.all().is_empty());
        monitor.note_long(event::AOF_WRITE, 5_000_000, now, 5);
        assert_eq!(monitor.all()["aof-write"].spikes, [Spike { unix_s: 7, ms: 5 }]);
    }

    #[test]
    fn a_second_has_one_spike_and_the_longest_is_remembered() {
        let monitor = LatencyMonitor::default();
        [(10, 5), (10, 9), (10, 7), (11, 3)]
            .into_iter()
            .for_each(|(unix_s, ms)| monitor.note("command", unix_s, ms));
        let series = &monitor.all()["command"];
        assert_eq!(series.spikes, [Spike { unix_s: 10, ms: 9 }, Spike { unix_s: 11, ms: 3 }]);
        assert_eq!(series.longest_ms, 9);
        (100..400).for_each(|unix_s| monitor.note("command", unix_s, 1));
        let series = &monitor.all()["command"];
        assert_eq!((series.spikes.len(), series.spikes[0].unix_s, series.longest_ms), (160, 240, 9));
        assert_eq!((monitor.forget(|event| event == "other"), monitor.forget(|_| true)), (0, 1));
        assert!(monitor.all().is_empty());
    }
}
