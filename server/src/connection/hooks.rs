//! Hooks around a request: timing, `MONITOR`, tracking, `CLIENT PAUSE` and `CLIENT REPLY`.

use std::ops::ControlFlow;

use carousel_node::clients::PauseKind;
use carousel_node::clients::session::Replies;
use carousel_node::metrics::CheckpointKind;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::{Argv, RequestParser};
use carousel_shard::command::OwnedCommand;

use super::batch::Mark;
use super::multi::is_never_queued;
use super::serve::{Connection, Pause};
use super::window::{Ahead, Window};
use super::work::Work;
use crate::Now;
use crate::dispatch::CANNOT_SAVE;
use crate::dispatch::hooks::tell_monitors;
use crate::dispatch::plan::{is_permitted, is_write, may_write};
use crate::worker::timing::TimingSettings;

impl Connection {
    /// Records the time of the executed requests before `end` that are not timed yet.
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

    /// Starts timing request `n` of the window. Returns whether it is timed individually.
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

    /// Records the duration of a command that was timed individually.
    pub(super) fn took(&self, command: &OwnedCommand, spent_ns: u64) {
        self.handle.note_time(self.session.id, command, spent_ns);
    }

    /// Reports a slow request. Among requests that were timed together, it blames the longest one.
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

    /// Refreshes the planner's view and checks whether any hook applies. Runs once per window, and after a command of
    /// this connection that may change either.
    #[inline]
    pub(super) fn refresh_hooks(&mut self, now: Now) {
        self.view = crate::dispatch::view(&self.handle);
        self.view.may_cross_slots |= self.session.is_proxy;
        let node = &self.handle.node;
        let version = node.map.version();
        if self.routed_version.replace(version) != Some(version)
            || self.database.plain() != self.session.database
        {
            self.database = node.map().state.databases.route(self.session.database);
        }
        node.refresh_login(&mut self.session);
        self.is_plain = self.session.replies == Replies::On
            && self.session.monitor.is_none()
            && self.session.tracking.is_none()
            && node.monitors.is_empty()
            && node.pause.kind(now.unix_ms).is_none()
            && node.persistence.is_ok(CheckpointKind::Save);
    }

    /// Runs after a session command, which may have changed settings or hooks.
    pub(super) fn after_session_command(&mut self, now: Now) {
        self.handle.spread_settings();
        self.refresh_hooks(now);
        if let Some(duration) = self.session.standstill.take() {
            self.handle.stand_still(duration);
        }
    }

    /// Executes one request with its hooks.
    #[inline]
    pub(super) fn run_for_client(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        if self.is_plain { self.run(now, request, argv) } else { self.run_with_hooks(now, request, argv) }
    }

    #[cold]
    fn run_with_hooks(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let (mut shown, mut refused) = (None, None);
        if let Some(spec) = request.spec {
            if spec.arity_ok(argv.len()) && self.is_paused(spec, argv, now) {
                return ControlFlow::Break(Pause::Parked);
            }
            let is_served = spec.arity_ok(argv.len())
                && (self.caller().user.is_some() || spec.flags.contains(Flags::NOAUTH))
                && is_permitted(self.session.login.limits.as_deref(), spec, argv);
            let is_data = spec.flags.contains(Flags::WRITE) || spec.flags.contains(Flags::READONLY);
            if is_served && self.writes(spec) && self.handle.node.cannot_save() {
                refused = Some((spec, CANNOT_SAVE));
            } else if is_served && is_data && self.session.monitor.is_some() {
                refused = Some((spec, "ERR Replica can't interact with the keyspace"));
            }
            // `MONITOR` shows a queued command when it executes.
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
            (None, Some(_), Some(spec)) => self.run_tracked(now, request, spec, argv),
            _ => self.run(now, request, argv),
        };
        if matches!(flow, ControlFlow::Break(Pause::Parked)) {
            // It will be tried again.
            self.session.replies = wanted;
            return flow;
        }
        // Show it after execution, as Redis does, so that `SELECT` has the new database. An `EXEC` under locks shows
        // itself.
        let is_to_come =
            matches!(flow, ControlFlow::Break(Pause::Work(Work::Exec(..) | Work::ProxiedExec(..))));
        if let Some(spec) = shown.filter(|_| !is_to_come) {
            tell_monitors(&self.handle, &self.session, spec, argv, now);
        }
        let is_late = matches!(flow, ControlFlow::Break(Pause::Work(_) | Pause::Control(_) | Pause::Sync(_)));
        match (wanted, self.session.replies) {
            // `CLIENT REPLY ON` is always answered.
            (Replies::On, _) | (_, Replies::On) => {}
            // The reply comes later: see `end_late_reply`.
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

    /// Whether a command may change data. For `EXEC`, the queued commands decide.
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
            // A client must be able to change or end the pause.
            Some(PauseKind::All) => {
                spec.id != CommandId::Client
                    || argv.len() < 2
                    || !argv.get(1).eq_ignore_ascii_case(b"UNPAUSE")
                        && !argv.get(1).eq_ignore_ascii_case(b"PAUSE")
            }
        }
    }

    /// Finishes the reply of a request that outlasted its batch. Drops it if `CLIENT REPLY` says so.
    pub(super) fn end_late_reply(&mut self, mark: Mark) {
        match self.session.replies {
            Replies::On | Replies::SkipNext => return,
            Replies::Off => {}
            Replies::SkipThis => self.session.replies = Replies::On,
        }
        self.batch.mute_since(mark);
    }
}
