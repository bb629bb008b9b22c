//! What surrounds the execution of a request: who is told of it and of how long it took, whether it has to wait because
//! clients are paused, and whether its reply is wanted at all.

use std::ops::ControlFlow;

use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::{Argv, RequestParser};
use carousel_shard::command::OwnedCommand;

use super::batch::Mark;
use super::multi::is_never_queued;
use super::serve::{Connection, Pause};
use super::window::{Ahead, Window};
use super::work::Work;
use crate::Now;
use crate::clients::PauseKind;
use crate::clients::session::Replies;
use crate::dispatch::hooks::tell_monitors;
use crate::dispatch::plan::{is_write, may_write};
use crate::metrics::CheckpointKind;
use crate::worker::timing::TimingSettings;

const CANNOT_SAVE: &str = "MISCONF The last checkpoint has failed, and without a log a restart finds nothing newer: writes are refused \
until one succeeds. The server's log says why (setting stop-writes-on-bgsave-error)";

impl Connection {
    /// The requests of the window before `end` that are not timed yet have been executed.
    #[inline]
    pub(super) fn time(&mut self, window: &Window, end: usize, parser: &RequestParser, input: &[u8]) {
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
    pub(super) fn begin_request(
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
    pub(super) fn took(&self, command: &OwnedCommand, spent_ns: u64) {
        self.handle.note_time(self.session.id, command, spent_ns);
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
        self.handle.note_slow(settings, self.session.id, (spec, argv), (now, spent_ns));
    }

    /// Looks whether requests are only to be executed and their replies sent. Once per window, and when the connection
    /// itself has changed what is asked here.
    #[inline]
    pub(super) fn look_around(&mut self, now: Now) {
        self.view = crate::dispatch::view(&self.handle);
        let node = &self.handle.node;
        self.is_plain = self.session.replies == Replies::On
            && self.session.monitor.is_none()
            && self.session.tracking.is_none()
            && node.monitors.is_empty()
            && node.pause.kind(now.unix_ms).is_none()
            && node.persistence.is_ok(CheckpointKind::Save);
    }

    /// A command has been executed on the connection itself, and may have changed what is to be done around the next ones.
    pub(super) fn after_own_command(&mut self, now: Now) {
        self.handle.spread_settings();
        self.look_around(now);
        if let Some(duration) = self.session.standstill.take() {
            self.handle.stand_still(duration);
        }
    }

    /// Executes one request, with what is to be done around it.
    #[inline]
    pub(super) fn run_for_client(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        if self.is_plain { self.run(now, request, argv) } else { self.run_specially(now, request, argv) }
    }

    #[cold]
    fn run_specially(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let (mut shown, mut refused) = (None, None);
        if let Some(spec) = request.spec {
            if spec.arity_ok(argv.len()) && self.is_paused(spec, argv, now) {
                return ControlFlow::Break(Pause::Parked);
            }
            let is_served = spec.arity_ok(argv.len())
                && (self.caller().user.is_some() || spec.flags.contains(Flags::NOAUTH));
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
            Some(PauseKind::Writes) => {
                may_write(spec)
                    || self.writes(spec)
                    || matches!(spec.id, CommandId::Publish | CommandId::SPublish | CommandId::PfCount)
            }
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
    pub(super) fn end_late_reply(&mut self, mark: Mark) {
        match self.session.replies {
            Replies::On | Replies::SkipNext => return,
            Replies::Off => {}
            Replies::SkipThis => self.session.replies = Replies::On,
        }
        self.batch.mute_since(mark);
    }
}
