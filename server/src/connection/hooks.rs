//! What surrounds the execution of a request: who is told of it and of how long it took, whether it has to wait because
//! clients are paused, and whether its reply is wanted at all.

use std::ops::ControlFlow;

use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::{Argv, RequestParser};
use carousel_shard::command::OwnedCommand;

use super::batch::Mark;
use super::meter::TimingSettings;
use super::multi::is_never_queued;
use super::serve::{Connection, Pause};
use super::window::{Ahead, Window};
use super::work::Work;
use crate::admin::{debug_refusal, monitor_line};
use crate::clients::PauseKind;
use crate::clients::session::{Replies, Session};
use crate::dispatch::coordinator::is_write;
use crate::metrics::{CheckpointKind, SlowEntry, event, shown_args};
use crate::worker::ShardHandle;
use crate::{Now, limits};

const CANNOT_SAVE: &str = "MISCONF The last checkpoint has failed, and without a log a restart finds nothing newer: writes are refused \
until one succeeds. The server's log says why (setting stop-writes-on-bgsave-error)";

impl Connection {
    /// The requests of the window before `end` that are not timed yet have been executed.
    #[inline]
    pub(crate) fn time(&mut self, window: &Window, end: usize, parser: &RequestParser, input: &[u8]) {
        if self.meter.is_empty() {
            return;
        }
        let now = self.handle.now();
        if let Some((from, spent_ns)) = self.meter.stop(end, now.mono_ns, &self.handle.metrics) {
            self.note_long(self.meter.settings, window, from..end, parser, input, (now, spent_ns));
        }
    }

    /// The request `n` of the window is about to be executed; returns whether it is to be timed for itself.
    #[inline]
    pub(crate) fn begin_request(
        &mut self,
        window: &Window,
        n: usize,
        parser: &RequestParser,
        input: &[u8],
    ) -> bool {
        let spec = window.ahead(n).spec;
        if self.meter.joins(spec) {
            return false;
        }
        self.time(window, n, parser, input);
        let (_, argv) = window.get(parser, input, n);
        let spec = spec.expect("what is no command joins");
        self.meter.start(spec, spec.entry_for(argv))
    }

    /// Notes how long a command took that was executed for itself.
    pub(crate) fn took(&self, command: &OwnedCommand, spent_ns: u64) {
        note_time(&self.handle, &self.session, command, spent_ns);
    }

    /// Notes what took long: of requests that were timed together the one with the most bytes.
    #[cold]
    fn note_long(
        &self,
        settings: TimingSettings,
        window: &Window,
        range: std::ops::Range<usize>,
        parser: &RequestParser,
        input: &[u8],
        (now, spent_ns): (Now, u64),
    ) {
        let known = range.filter(|n| window.ahead(*n).spec.is_some());
        let Some(n) = known.max_by_key(|n| window.ahead(*n).bytes()) else { return };
        let (request, argv) = window.get(parser, input, n);
        let spec = request.spec.expect("only known ones are looked at");
        note_slow(&self.handle, settings, spec, argv, (now, spent_ns), || named(&self.session));
    }

    /// Looks whether requests are only to be executed and their replies sent. Once per window, and when the connection
    /// itself has changed what is asked here.
    #[inline]
    pub(crate) fn look_around(&mut self, now: Now) {
        let node = &self.handle.node;
        self.is_plain = self.session.replies == Replies::On
            && self.session.monitor.is_none()
            && self.session.tracking.is_none()
            && node.monitors.is_empty()
            && node.pause.kind(now.unix_ms).is_none()
            && node.persistence.is_ok(CheckpointKind::Save);
    }

    /// A command has been executed on the connection itself, and may have changed what is to be done around the next ones.
    pub(crate) fn after_own_command(&mut self, now: Now) {
        self.look_around(now);
        self.handle.spread_settings();
        if let Some(duration) = self.session.standstill.take() {
            self.handle.stand_still(duration);
        }
    }

    /// Why the client may not have a command executed that no check of its row forbids.
    pub(crate) fn refusal_of(&self, spec: &CommandSpec) -> Option<&'static str> {
        (spec.id == CommandId::Debug).then(|| debug_refusal(&self.session, &self.handle.node)).flatten()
    }

    /// Executes one request, with what is to be done around it.
    #[inline]
    pub(crate) fn run_for_client(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        if self.is_plain { self.run(now, request, argv) } else { self.run_specially(now, request, argv) }
    }

    #[cold]
    fn run_specially(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let (mut shown, mut refused) = (None, None);
        if let Some(spec) = request.spec {
            if self.is_paused(spec, argv, now) {
                return ControlFlow::Break(Pause::Parked);
            }
            let is_served =
                spec.arity_ok(argv.len()) && (self.is_let_in() || spec.flags.contains(Flags::NOAUTH));
            let is_data = spec.flags.contains(Flags::WRITE) || spec.flags.contains(Flags::READONLY);
            if is_served && self.writes(spec) && self.handle.node.cannot_save() {
                refused = Some((spec, CANNOT_SAVE));
            } else if is_served && is_data && self.session.monitor.is_some() {
                refused = Some((spec, "ERR Replica can't interact with the keyspace"));
            }
            // What is queued is shown when it is executed.
            let is_queued = self.multi.is_open() && !is_never_queued(spec);
            shown = (is_served && !is_queued && refused.is_none()).then_some(spec);
        }
        let (wanted, mark) = (self.session.replies, self.batch.mark());
        if wanted == Replies::SkipNext {
            self.session.replies = Replies::SkipThis;
        }
        let flow = match (refused, &self.session.tracking, shown) {
            (Some((spec, why)), ..) => {
                self.entry = Some(spec.entry_for(argv));
                self.reject(spec, why)
            }
            (None, Some(_), Some(spec)) => self.run_cached(now, request, spec, argv),
            _ => self.run(now, request, argv),
        };
        if matches!(flow, ControlFlow::Break(Pause::Parked)) {
            // It will be tried again.
            self.session.replies = wanted;
            return flow;
        }
        // As in Redis behind its execution: SELECT with the new database. (An EXEC over several shards shows itself.)
        let is_to_come = matches!(flow, ControlFlow::Break(Pause::Work(Work::Exec(..))));
        if let Some(spec) = shown.filter(|_| !is_to_come) {
            tell_monitors(&self.handle, &self.session, spec, argv, now);
        }
        let is_late = matches!(flow, ControlFlow::Break(Pause::Work(_) | Pause::Control(_) | Pause::Sync(_)));
        match (wanted, self.session.replies) {
            // CLIENT REPLY ON is answered, whatever was wanted before it.
            (Replies::On, _) | (_, Replies::On) => {}
            // It is still to come, see `end_late_reply`.
            (_, Replies::SkipThis) if is_late => {}
            (_, wanted_next) => {
                self.batch.mute_since(mark);
                if wanted_next == Replies::SkipThis {
                    self.session.replies = Replies::On;
                }
            }
        }
        flow
    }

    /// Whether a command may change data: also by what was queued for it.
    fn writes(&self, spec: &CommandSpec) -> bool {
        is_write(spec) || spec.id == CommandId::Exec && self.multi.writes()
    }

    fn is_paused(&self, spec: &CommandSpec, argv: Argv<'_>, now: Now) -> bool {
        match self.handle.node.pause.kind(now.unix_ms) {
            None => false,
            Some(PauseKind::Writes) => self.writes(spec),
            // Whoever paused all clients can change their mind.
            Some(PauseKind::All) => {
                spec.id != CommandId::Client
                    || argv.len() < 2
                    || !argv.get(1).eq_ignore_ascii_case(b"UNPAUSE")
                        && !argv.get(1).eq_ignore_ascii_case(b"PAUSE")
            }
        }
    }

    /// The reply since `mark`, to a request that took more than its batch, is complete: it goes, unless it is not wanted.
    pub(crate) fn end_late_reply(&mut self, mark: Mark) {
        match self.session.replies {
            Replies::On | Replies::SkipNext => return,
            Replies::Off => {}
            Replies::SkipThis => self.session.replies = Replies::On,
        }
        self.batch.mute_since(mark);
    }
}

/// Shows a command to those who have said MONITOR.
#[inline]
pub(crate) fn tell_monitors(
    handle: &ShardHandle,
    session: &Session,
    spec: &CommandSpec,
    argv: Argv<'_>,
    now: Now,
) {
    let monitors = &handle.node.monitors;
    if !monitors.is_empty()
        && let Some(line) = monitor_line(spec, argv, session, now)
    {
        let cut = monitors.feed(&line, handle.output_bytes_max().min(limits::MONITOR_BYTES_MAX));
        handle.metrics.clients_cut_for_output.add(cut as u64);
    }
}

/// Notes how long a client's command took that was executed for itself.
pub(crate) fn note_time(handle: &ShardHandle, session: &Session, command: &OwnedCommand, spent_ns: u64) {
    let (now, timing) = (handle.now(), handle.timing());
    handle.metrics.took(command.entry(), spent_ns, 1, timing.distribution);
    if timing.is_long(spent_ns / 1000) {
        command.with_argv(|argv| {
            note_slow(handle, timing, command.spec, argv, (now, spent_ns), || named(session));
        });
    }
}

/// A client, as the slow log names it: its address and name.
fn named(session: &Session) -> (String, String) {
    (session.client.addr.to_string(), session.client.names().name.clone())
}

/// Notes a command in the slow log and as a spike, where it took that long.
#[cold]
pub(crate) fn note_slow(
    handle: &ShardHandle,
    settings: TimingSettings,
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    (now, spent_ns): (Now, u64),
    client: impl FnOnce() -> (String, String),
) {
    let (micros, unix_s) = (spent_ns / 1000, now.unix_ms / 1000);
    let is_logged = !spec.flags.contains(Flags::SKIP_SLOWLOG);
    if is_logged && settings.slow_micros.is_some_and(|least| micros >= least) {
        let (addr, name) = client();
        let entry = SlowEntry { id: 0, unix_s, micros, args: shown_args(spec, argv), addr, name };
        handle.node.slowlog.push(entry, settings.slow_entries);
    }
    if settings.spike_ms.is_some_and(|least| micros / 1000 >= least) {
        let event = if spec.flags.contains(Flags::FAST) { event::FAST_COMMAND } else { event::COMMAND };
        handle.node.latency.note(event, unix_s, micros / 1000);
    }
}
