//! Notes how long commands took: in the statistics, the slow log and the latency monitor.

use carousel_node::metrics::{SlowEntry, event, shown_args};
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_runtime::clock;
use carousel_settings::Settings;
use carousel_shard::command::OwnedCommand;

use super::{ShardHandle, Since};
use crate::Now;

/// With a slow log threshold below this, every request is timed individually.
const TOGETHER_MICROS_MIN: u64 = 1000;

/// The settings that control how requests are timed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct TimingSettings {
    /// `slowlog-log-slower-than`, in µs; `None` for never.
    pub(crate) slow_micros: Option<u64>,
    /// `slowlog-max-len`.
    pub(crate) slow_entries: usize,
    /// `latency-monitor-threshold`, in ms; `None` for never.
    pub(crate) spike_ms: Option<u64>,
    /// `latency-tracking`.
    pub(crate) distribution: bool,
}

impl TimingSettings {
    /// Extracts them from the node's settings.
    pub(crate) fn of(settings: &Settings) -> Self {
        let threshold_ms = settings.latency_monitor_threshold_ms;
        Self {
            slow_micros: u64::try_from(settings.slowlog_log_slower_than).ok(),
            slow_entries: settings.slowlog_max_len as usize,
            spike_ms: (threshold_ms > 0).then_some(threshold_ms),
            distribution: settings.latency_tracking,
        }
    }

    /// Whether the command may be timed together with others.
    pub(crate) fn is_together(self, spec: &CommandSpec) -> bool {
        is_quick(spec) && self.slow_micros.is_none_or(|micros| micros >= TOGETHER_MICROS_MIN)
    }

    /// Whether this duration reaches the threshold of the slow log or of the latency monitor.
    pub(crate) fn is_long(self, micros: u64) -> bool {
        self.slow_micros.is_some_and(|least| micros >= least)
            || self.spike_ms.is_some_and(|least| micros / 1000 >= least)
    }
}

/// Whether a command is quick for any arguments.
fn is_quick(spec: &CommandSpec) -> bool {
    spec.keys.is_one()
        && (spec.flags.contains(Flags::FAST)
            || matches!(spec.id, CommandId::Set | CommandId::SetEx | CommandId::PSetEx))
}

impl ShardHandle {
    /// Notes the time of one command of a client.
    pub(crate) fn note_time(&self, client: u64, command: &OwnedCommand, spent_ns: u64) {
        let timing = self.timing();
        self.metrics.took(command.entry(), spent_ns, 1, timing.distribution);
        if timing.is_long(spent_ns / 1000) {
            self.note_slow(timing, client, (command.spec, command.argv()), (self.now(), spent_ns));
        }
    }

    /// Notes the end of a commit wait.
    pub(crate) fn note_commit_wait(&self, since: Since) {
        if self.timing().distribution {
            let waited_ns = clock::now_ns() - since.mono_ns;
            self.metrics.commit_waits.record(waited_ns, 1);
            self.metrics.commit_wait_ns.add(waited_ns);
        }
    }

    /// Notes a command in the slow log and in the latency monitor, if it took long enough for them.
    #[cold]
    pub(crate) fn note_slow(
        &self,
        settings: TimingSettings,
        client: u64,
        (spec, argv): (&'static CommandSpec, Argv<'_>),
        (now, spent_ns): (Now, u64),
    ) {
        let (micros, unix_s) = (spent_ns / 1000, now.unix_ms / 1000);
        let is_logged = !spec.flags.contains(Flags::SKIP_SLOWLOG);
        if is_logged && settings.slow_micros.is_some_and(|least| micros >= least) {
            let client = self.node.clients.get(client);
            let (addr, name) = client
                .map(|client| (client.addr.to_string(), client.names().name.clone()))
                .unwrap_or_default();
            let entry = SlowEntry { id: 0, unix_s, micros, args: shown_args(spec, argv), addr, name };
            self.node.slowlog.push(entry, settings.slow_entries);
        }
        if settings.spike_ms.is_some_and(|least| micros / 1000 >= least) {
            let event = if spec.flags.contains(Flags::FAST) { event::FAST_COMMAND } else { event::COMMAND };
            self.node.latency.note(event, unix_s, micros / 1000);
        }
    }
}
