//! Times requests.
//!
//! Two clock reads would cost more than a `GET`. So consecutive quick requests of a window are timed together and share
//! the time evenly. If `slowlog-log-slower-than` is below a millisecond, every request is timed individually.

use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId};

use crate::worker::timing::TimingSettings;

/// Most runs that are timed together.
const RUNS_MAX: usize = 8;

/// Consecutive requests of one command.
#[derive(Clone, Copy)]
struct Run {
    entry: EntryId,
    count: u32,
}

/// Requests that were timed together, and took long enough for the slow log or the latency monitor.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Slow {
    /// The window index of the first.
    pub(super) first: usize,
    pub(super) spent_ns: u64,
}

/// The requests that are timed next.
pub(super) struct Meter {
    pub(super) settings: TimingSettings,
    /// When the previous measurement ended, on the shard's clock.
    since_ns: u64,
    /// Window index of the first untimed request.
    from: usize,
    runs: [Run; RUNS_MAX],
    /// How many of [`Self::runs`] are in use.
    used: usize,
    /// The command of the last run, which the next request joins if it is the same.
    joined: u16,
    /// The most time of one request of the batch.
    pub(super) longest_ns: u64,
}

/// No command: the next request begins a run.
const NOTHING: u16 = u16::MAX;
/// An unknown command.
const UNKNOWN: u16 = u16::MAX - 1;

impl Default for Meter {
    fn default() -> Self {
        let runs = [Run { entry: CommandId::Ping.into(), count: 0 }; RUNS_MAX];
        Self {
            settings: TimingSettings::default(),
            since_ns: 0,
            from: 0,
            runs,
            used: 0,
            joined: NOTHING,
            longest_ns: 0,
        }
    }
}

impl Meter {
    /// A batch begins.
    #[inline]
    pub(super) fn begin(&mut self, now_ns: u64, settings: TimingSettings) {
        self.settings = settings;
        self.since_ns = now_ns;
        self.used = 0;
        self.joined = NOTHING;
        self.longest_ns = 0;
    }

    /// A window begins.
    #[inline]
    pub(super) fn next_window(&mut self) {
        self.from = 0;
    }

    /// Tries to time the next request with the previous ones. On false, the caller must time those and then call
    /// [`Self::start`].
    #[inline]
    pub(super) fn joins(&mut self, spec: Option<&'static CommandSpec>) -> bool {
        let id = spec.map_or(UNKNOWN, |spec| spec.entry().index() as u16);
        if id == self.joined {
            self.runs[self.used - 1].count += 1;
            return true;
        }
        self.joins_as_another(spec)
    }

    fn joins_as_another(&mut self, spec: Option<&'static CommandSpec>) -> bool {
        // An unknown command's time is attributed to the others.
        let Some(spec) = spec else { return true };
        if self.used == RUNS_MAX || !self.settings.is_together(spec) {
            return false;
        }
        self.push(spec.entry());
        self.joined = spec.entry().index() as u16;
        true
    }

    /// Starts a new measurement with this request. Returns whether it is timed individually.
    pub(super) fn start(&mut self, spec: &'static CommandSpec, entry: EntryId) -> bool {
        let is_together = self.settings.is_together(spec);
        self.push(entry);
        self.joined = if is_together { spec.entry().index() as u16 } else { NOTHING };
        !is_together
    }

    fn push(&mut self, entry: EntryId) {
        self.runs[self.used] = Run { entry, count: 1 };
        self.used += 1;
    }

    /// Excludes the last request, which executes elsewhere or later.
    #[inline]
    pub(super) fn exclude_last(&mut self) {
        if let Some(last) = self.used.checked_sub(1) {
            self.runs[last].count = self.runs[last].count.saturating_sub(1);
        }
    }

    /// Nanoseconds since the previous measurement ended.
    pub(super) fn spent_ns(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.since_ns)
    }

    /// Whether the previous measurement has ended after this time.
    pub(super) fn has_passed(&self, ns: u64) -> bool {
        self.since_ns > ns
    }

    /// Whether there is nothing to time.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Records the time of the requests before `end` of the window. `timed` gets each command, its number of calls and the
    /// time of each.
    pub(super) fn stop(
        &mut self,
        end: usize,
        now_ns: u64,
        mut timed: impl FnMut(EntryId, u64, u64),
    ) -> Option<Slow> {
        let spent_ns = now_ns.saturating_sub(std::mem::replace(&mut self.since_ns, now_ns));
        let runs = &self.runs[..std::mem::take(&mut self.used)];
        let from = std::mem::replace(&mut self.from, end);
        self.joined = NOTHING;
        let total: u64 = runs.iter().map(|run| u64::from(run.count)).sum();
        let share_ns = spent_ns.checked_div(total)?;
        self.longest_ns = self.longest_ns.max(share_ns);
        for run in runs.iter().filter(|run| run.count > 0) {
            timed(run.entry, run.count.into(), share_ns);
        }
        (spent_ns >= self.settings.long_ns()).then_some(Slow { first: from, spent_ns })
    }
}

#[cfg(test)]
mod tests {
    use carousel_node::metrics::ShardMetrics;
    use carousel_protocol::command_table::lookup;

    use super::*;

    fn noting(metrics: &ShardMetrics) -> impl Fn(EntryId, u64, u64) {
        |entry, calls, ns| metrics.took(entry, ns, calls, true)
    }

    fn settings(slow_micros: u64) -> TimingSettings {
        TimingSettings { slow_micros: Some(slow_micros), slow_entries: 1, spike_ms: None, distribution: true }
    }

    #[test]
    fn quick_commands_share_their_time_and_others_have_their_own() {
        let mut meter = Meter::default();
        let metrics = ShardMetrics::default();
        let [get, set, keys] = [b"GET".as_slice(), b"SET", b"KEYS"].map(lookup);
        meter.begin(1000, settings(10_000));
        meter.next_window();
        for spec in [get, get, None, set, get] {
            assert!(meter.joins(spec));
        }
        // Another node executes the last one.
        meter.exclude_last();
        assert!(!meter.joins(keys));
        assert_eq!(meter.stop(5, 4000, noting(&metrics)), None);
        assert!(meter.is_empty() && meter.start(keys.unwrap(), CommandId::Keys.into()));
        assert_eq!(
            meter.stop(6, 20_004_000, noting(&metrics)),
            Some(Slow { first: 5, spent_ns: 20_000_000 })
        );
        let total = |id: CommandId| (metrics.times(id.into()).total(), metrics.nanos(id.into()));
        assert_eq!(total(CommandId::Get), (2, 2000));
        assert_eq!(total(CommandId::Set), (1, 1000));
        assert_eq!(total(CommandId::Keys), (1, 20_000_000));
    }

    #[test]
    fn a_low_threshold_has_each_timed_for_itself() {
        let mut meter = Meter::default();
        let metrics = ShardMetrics::default();
        let get = lookup(b"GET");
        meter.begin(0, settings(0));
        for n in 0..3 {
            assert!(!meter.joins(get));
            assert!(meter.start(get.unwrap(), CommandId::Get.into()));
            assert_eq!(
                meter.stop(n + 1, 100 * (n as u64 + 1), noting(&metrics)),
                Some(Slow { first: n, spent_ns: 100 })
            );
        }
        assert_eq!(metrics.times(CommandId::Get.into()).total(), 3);
    }

    #[test]
    fn nothing_is_noted_of_what_was_executed_elsewhere() {
        let mut meter = Meter::default();
        let metrics = ShardMetrics::default();
        meter.begin(0, settings(1000));
        assert!(meter.joins(lookup(b"GET")));
        meter.exclude_last();
        assert_eq!(meter.stop(1, 9_000_000, noting(&metrics)), None);
        assert_eq!(metrics.times(CommandId::Get.into()).total(), 0);
        // More runs than fit.
        let names = ["GET", "SET", "INCR", "DECR", "STRLEN", "HGET", "HSET", "SADD", "ZADD"];
        let joined = names.iter().filter(|name| meter.joins(lookup(name.as_bytes()))).count();
        assert_eq!(joined, RUNS_MAX);
    }
}
