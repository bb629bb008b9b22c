//! Hooks around a request: changes of mode, the node's admission, tracking, `CLIENT PAUSE` and `CLIENT REPLY`.

use std::ops::ControlFlow;

use carousel_cluster::config::DatabaseModes;
use carousel_commands::Now;
use carousel_commands::data::exec::database_of;
use carousel_node::clients::PauseKind;
use carousel_node::clients::session::Replies;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_shard::Refusal;
use carousel_shard::command::CommandRef;

use super::window::Ahead;
use super::{Connection, Pause};
use crate::connection::pipeline::{Mark, Outbox};
use crate::connection::requester::Requester;
use crate::execute::attempt::{Needs, admit};
use crate::execute::observe::Observer;
use crate::execute::script::may_write_by_flags;
use crate::plan::{Incoming, waits_for_mode};

impl Connection {
    /// Brings the connection up to date for its next requests: see [`Requester::refresh`].
    #[inline]
    pub(super) fn refresh(&mut self, now: Now) {
        let has_relayed = self.requester.planner().kind().relays();
        self.requester.refresh(now);
        if self.requester.kind().relays() != has_relayed && !self.multi.watches().is_empty() {
            // A relayed `EXEC` cannot check a local watch, nor a local one a relayed watch.
            self.multi.dirty_flag().set();
        }
    }

    /// Runs one request with its hooks.
    #[inline]
    pub(super) fn run_for_client(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        if self.requester.is_plain() {
            self.run(now, request, argv)
        } else {
            self.run_with_hooks(now, request, argv)
        }
    }

    #[cold]
    fn run_with_hooks(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let spec = request.spec.filter(|spec| spec.arity_ok(argv.len()));
        if let Some(pause) = spec.and_then(|spec| self.pause_for_mode(spec, argv)) {
            return self.pause(pause);
        }
        let Requester { session, observer, .. } = &mut self.requester;
        *observer = Observer::of(session);
        let wanted = session.replies;
        if wanted == Replies::SkipNext {
            session.replies = Replies::SkipThis;
        }
        let mark = self.pipeline.mark();
        let flow = self.run(now, request, argv);
        match flow {
            // The request will be tried again.
            ControlFlow::Break(Pause::Parked | Pause::Behind(_)) => self.requester.session.replies = wanted,
            ControlFlow::Break(Pause::Work(_)) => {}
            _ => self.end_hooks(spec, wanted, mark),
        }
        flow
    }

    /// What a request must wait for while databases change their mode.
    fn pause_for_mode(&mut self, spec: &'static CommandSpec, argv: Argv<'_>) -> Option<Pause> {
        let state = self.requester.mode_change()?;
        // The coordinator waits for a gap in each client's relayed requests, and a long pipeline may have none by itself.
        if self.drained_version != state.version && !self.pipeline.outbox().is_relay_idle() {
            return Some(Pause::Behind(Outbox::is_relay_idle));
        }
        self.drained_version = state.version;
        let modes = &state.databases;
        let is_queued = self.multi.is_open() && !spec.flags.contains(Flags::NEVER_QUEUED);
        let waits = !is_queued && waits_for_mode(modes, self.requester.database(), spec, argv)
            || spec.id == CommandId::Exec && self.has_waiting_command(modes);
        waits.then_some(Pause::Parked)
    }

    fn has_waiting_command(&self, modes: &DatabaseModes) -> bool {
        let mut database = self.requester.database();
        self.multi.commands().iter().any(|command| {
            if command.spec.id == CommandId::Select {
                database = database_of(command.argv().get(1), Database::COUNT_MAX).unwrap_or(database);
            }
            waits_for_mode(modes, database, command.spec, command.argv())
        })
    }

    /// Refuses a permitted command that the node or this client cannot execute now. Otherwise it tracks the command's keys.
    #[cold]
    pub(super) fn admit(&mut self, now: Now, request: &Incoming<'_>) -> Result<(), Refusal> {
        let Incoming { spec, argv, .. } = *request;
        let Requester { handle, session, observer, .. } = &self.requester;
        let needs = Needs {
            flags: spec.flags_for(argv),
            writes: spec.is_write() || spec.id == CommandId::Exec && self.multi.writes(),
            paused_by: if handle.is_paused(now) { self.paused_by(request) } else { None },
            is_relayed: false,
        };
        let uses_keys = spec.is_write() || spec.flags.contains(Flags::READONLY);
        let text = match admit(handle, now, needs) {
            Err(refusal) if refusal.waits() => return Err(refusal),
            Err(refusal) => refusal.into_text(),
            Ok(()) if session.monitor.is_some() && uses_keys => {
                "ERR Replica can't interact with the keyspace".into()
            }
            Ok(()) => {
                if !self.multi.is_open() {
                    observer.track(handle, CommandRef { spec, argv, database: self.requester.database() });
                }
                return Ok(());
            }
        };
        Err(self.multi.abort_if_exec(&self.requester, spec, Refusal::Answer(text.into())))
    }

    /// See [`Needs::paused_by`].
    fn paused_by(&self, request: &Incoming<'_>) -> Option<PauseKind> {
        let Incoming { spec, argv, .. } = *request;
        let queued = if spec.id == CommandId::Exec { self.multi.commands() } else { &[] };
        let mut commands = queued.iter().map(|command| (command.spec, command.argv())).chain([(spec, argv)]);
        let counts_as_write = |(spec, argv): (&CommandSpec, _)| {
            may_write_by_flags(&self.requester.handle, spec, argv)
                || spec.flags.contains(Flags::MAY_REPLICATE)
        };
        if commands.any(counts_as_write) {
            return Some(PauseKind::Writes);
        }
        (!request.has_flag(Flags::IGNORES_PAUSE)).then_some(PauseKind::All)
    }

    /// Ends a request whose reply begins at `mark`. `wanted` is the `CLIENT REPLY` mode from before it.
    pub(super) fn end_hooks(&mut self, spec: Option<&CommandSpec>, wanted: Replies, mark: Mark) {
        let Self { requester: Requester { session, .. }, pipeline, multi, .. } = self;
        // `CLIENT REPLY ON` is always answered. As in Redis, the confirmation of a subscription counts as a message.
        let is_confirmation = || {
            spec.is_some_and(|spec| spec.flags.contains(Flags::SUBSCRIPTION))
                && !multi.is_open()
                && !pipeline.is_error_since(mark)
        };
        if wanted != Replies::On && session.replies != Replies::On && !is_confirmation() {
            pipeline.mute_since(mark);
        }
        if session.replies == Replies::SkipThis {
            session.replies = Replies::On;
        }
        // `CLIENT CACHING` applies only to the next command or transaction.
        if let Some(tracking) = &mut session.tracking
            && spec.is_some_and(|spec| spec.id != CommandId::Client)
            && !multi.is_open()
        {
            tracking.caching_override = false;
        }
    }
}
