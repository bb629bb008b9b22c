//! Hooks around a request: timing, tracking, `CLIENT PAUSE` and `CLIENT REPLY`.

use super::meter::Slow;
use carousel_shard::command::CommandRef;
use std::ops::ControlFlow;

use carousel_commands::Now;
use carousel_node::clients::PauseKind;
use carousel_node::clients::session::Replies;
use carousel_node::metrics::CheckpointKind;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::{Argv, RequestParser};
use carousel_shard::Refusal;

use super::batch::Mark;
use super::serve::{Connection, Pause, RoutedBy};
use super::window::{Ahead, Window};
use crate::execute::attempt::{Needs, admit};
use crate::execute::observe::Observer;
use crate::execute::script::may_write_by_flags;
use crate::execute::view;
use crate::plan::View;

impl Connection {
    /// Records the time of the executed requests before `end` that are not timed yet.
    #[inline]
    pub(super) fn time(&mut self, window: &Window, end: usize, parser: &RequestParser, input: &[u8]) {
        if self.meter.is_empty() {
            return;
        }
        let handle = &self.handle;
        let observer = &self.observer;
        let slow = self
            .meter
            .stop(end, handle.now().mono_ns, |entry, calls, ns| Observer::timed(handle, entry, calls, ns));
        let Some(Slow { first, spent_ns }) = slow else { return };
        // Among requests that were timed together, the longest one gets the blame.
        let known = (first..end).filter(|n| window.ahead(*n).spec.is_some());
        if let Some(n) = known.max_by_key(|n| window.ahead(*n).bytes())
            && let (Ahead { spec: Some(spec), .. }, argv) = window.get(parser, input, n)
        {
            observer.check_time(handle, spec, argv, spent_ns);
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

    /// Refreshes the planner's view and checks whether any hook applies. Runs once per window, and after a command of
    /// this connection that may change either.
    #[inline]
    pub(super) fn refresh_hooks(&mut self, now: Now) {
        let view = view(&self.handle);
        let present = RoutedBy {
            map_version: self.handle.node.map.version(),
            was_loading: self.handle.is_node_loading(),
        };
        if self.routed_by != Some(present) || self.database.plain() != self.session.database {
            self.routed_by = Some(present);
            self.follow_map();
        }
        let relays = self.session.kind().relays();
        if relays != self.view.relays && !self.multi.watches().is_empty() {
            // A relayed `EXEC` cannot check a local watch, nor a local one a relayed watch.
            self.multi.dirty_flag().set();
        }
        self.view = View { relays, may_cross_slots: view.may_cross_slots || relays, ..view };
        let node = &self.handle.node;
        node.refresh_login(&mut self.session);
        self.observer.tracker = None;
        self.is_plain = self.session.replies == Replies::On
            && self.mode_change.is_none()
            && self.session.monitor.is_none()
            && self.session.tracking.is_none()
            && node.monitors.is_empty()
            && !self.handle.is_node_loading()
            && !node.scripts.running.is_busy()
            && node.pause.kind(now.unix_ms).is_none()
            && node.persistence.is_ok(CheckpointKind::Save);
    }

    /// Runs after a session command, which may have changed settings or hooks.
    pub(crate) fn after_session_command(&mut self, now: Now) {
        self.handle.spread_settings();
        self.meter.settings = self.handle.settings().timing;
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
        let spec = request.spec.filter(|spec| spec.arity_ok(argv.len()));
        if let Some(pause) = spec.and_then(|spec| self.pause_for_mode(spec, argv)) {
            self.meter.exclude_last();
            return ControlFlow::Break(pause);
        }
        self.observer = Observer::of(&self.session);
        let wanted = self.session.replies;
        let mark = self.batch.mark();
        if wanted == Replies::SkipNext {
            self.session.replies = Replies::SkipThis;
        }
        let flow = self.run(now, request, argv);
        match flow {
            // The request will be tried again.
            ControlFlow::Break(Pause::Parked | Pause::Behind(_)) => self.session.replies = wanted,
            ControlFlow::Break(Pause::Work(_)) => {}
            _ => self.end_hooks(spec, wanted, mark),
        }
        flow
    }

    /// Refuses a permitted command that the node or this client cannot execute now. Otherwise it tracks the command's keys.
    #[cold]
    pub(super) fn admit(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Result<(), Refusal> {
        let needs = Needs {
            flags: spec.flags_for(argv),
            writes: spec.is_write() || spec.id == CommandId::Exec && self.multi.writes(),
            paused_by: self.handle.is_paused(now).then(|| self.paused_by(spec, argv)).flatten(),
            is_relayed: false,
        };
        match admit(&self.handle, now, needs) {
            Err(refusal) if refusal.waits() => return Err(refusal),
            Err(refusal) => return Err(self.rejection(spec, &refusal.into_text())),
            Ok(()) => {}
        }
        if self.session.monitor.is_some() && (spec.is_write() || spec.flags.contains(Flags::READONLY)) {
            return Err(self.rejection(spec, "ERR Replica can't interact with the keyspace"));
        }
        if !self.multi.is_open() {
            self.observer.track(&self.handle, CommandRef { spec, argv, database: self.database });
        }
        Ok(())
    }

    /// See [`Needs::paused_by`].
    fn paused_by(&self, spec: &CommandSpec, argv: Argv<'_>) -> Option<PauseKind> {
        let is = |name: &[u8]| spec.id == CommandId::Client && argv.get(1).eq_ignore_ascii_case(name);
        let queued = if spec.id == CommandId::Exec { self.multi.commands() } else { &[] };
        let mut commands = queued.iter().map(|command| (command.spec, command.argv())).chain([(spec, argv)]);
        match commands.any(|(spec, argv)| self.counts_as_write(spec, argv)) {
            true => Some(PauseKind::Writes),
            // A client must be able to change or end the pause.
            false => (!is(b"PAUSE") && !is(b"UNPAUSE")).then_some(PauseKind::All),
        }
    }

    /// Whether `CLIENT PAUSE WRITE` holds a command up.
    fn counts_as_write(&self, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        may_write_by_flags(&self.handle, spec, argv) || spec.is_publish() || spec.id == CommandId::PfCount
    }

    /// Ends a request whose reply begins at `mark`. `wanted` is the `CLIENT REPLY` mode from before it.
    pub(super) fn end_hooks(&mut self, spec: Option<&CommandSpec>, wanted: Replies, mark: Mark) {
        // `CLIENT REPLY ON` is always answered. As in Redis, the confirmation of a subscription counts as a message.
        let is_confirmation = || {
            spec.is_some_and(confirms_subscriptions)
                && !self.multi.is_open()
                && !self.batch.is_error_since(mark)
        };
        if wanted != Replies::On && self.session.replies != Replies::On && !is_confirmation() {
            self.batch.mute_since(mark);
        }
        if self.session.replies == Replies::SkipThis {
            self.session.replies = Replies::On;
        }
        // `CLIENT CACHING` applies only to the next command or transaction.
        if let Some(tracking) = &mut self.session.tracking
            && spec.is_some_and(|spec| spec.id != CommandId::Client)
            && !self.multi.is_open()
        {
            tracking.caching_override = false;
        }
    }
}

fn confirms_subscriptions(spec: &CommandSpec) -> bool {
    use CommandId::{PSubscribe, PUnsubscribe, SSubscribe, SUnsubscribe, Subscribe, Unsubscribe};
    matches!(spec.id, Subscribe | PSubscribe | SSubscribe | Unsubscribe | PUnsubscribe | SUnsubscribe)
}
