//! MULTI, EXEC, DISCARD, WATCH and UNWATCH of a connection: queueing commands, and executing them.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::rc::Rc;

use carousel_commands::{DirtyFlag, KeyPlace, OUT_OF_MEMORY};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId, Flags, Place};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_runtime::Runtime;
use carousel_shard::command::{OwnedCommand, slots_of};
use carousel_shard::{Refusal, Shard};

use super::caching::{note_keys_of, tell_flushed};
use super::hooks::{note_time, tell_monitors};
use super::input::Input;
use super::multi::Queued;
use super::report::{is_report, publish_everywhere};
use super::serve::{Connection, Pause};
use super::sync::syncs_always;
use super::work::Work;
use crate::admin::commands::run_connection_command;
use crate::admin::wait_aof_reply;
use crate::clients::session::Session;
use crate::control_request::{ControlRequest, SaveRequest};
use crate::dispatch::coordinator::{
    Coordinator, Failure, TOO_LONG_TOGETHER, Wants, filled_by, is_write, needs_of, record_bytes_here,
    room_of_exec, wants, wants_all,
};
use crate::dispatch::squash::Postponed;
use crate::dispatch::{copy, migrate, split};
use crate::worker::{ShardHandle, Stopped};
use crate::{Now, limits};

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// The shards of a transaction stand still until it ends, and sockets and logs take longer.
const NOT_IN_EXEC: &str =
    "ERR CONFIG SET of appendonly, port, peer-port and bind is not possible within a transaction";

/// Commands of a transaction that go to their shards together, at most: each shard executes its part in one go.
const POSTPONED_MAX: usize = 128;

/// What EXEC answers when the reason is its own, not that of a command before.
fn aborted_because(text: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {}", text.strip_prefix("ERR ").unwrap_or(text))
}

impl Connection {
    /// Queues a command behind MULTI.
    #[cold]
    pub(crate) fn queue(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        slot: Option<SlotId>,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        if let Some(slot) = slot {
            if !self.handle.may_cross_slots() && !split::one_slot(spec, argv, slot) {
                return self.refuse(spec, split::CROSS_SLOT);
            }
            let redirect = self.handle.core.borrow().redirect(slot);
            if let Some(text) = redirect {
                return self.refuse(spec, &text);
            }
        }
        // As in Redis whatever it does when it is executed: the queue takes memory too. What has no keys is as good as any.
        let slots = slots_of(spec, argv).into_iter().chain(slot.is_none().then(|| self.handle.first_slot()));
        if spec.id != CommandId::Unwatch
            && let Err(text) = self.handle.make_room(now, slots)
        {
            return self.refuse(spec, &text);
        }
        match self.multi.push(spec, self.session.database, argv) {
            Ok(()) => {
                self.session.client.set_queued(self.multi.queued());
                ReplyWriter::new(&mut self.batch.out, self.session.version).simple("QUEUED");
            }
            Err(text) => return self.refuse(spec, text),
        }
        ControlFlow::Continue(())
    }

    /// MULTI, EXEC, DISCARD, WATCH, UNWATCH.
    #[cold]
    pub(crate) fn run_transaction(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        match spec.id {
            CommandId::Multi if !self.multi.open() => {
                return self.fail(spec, "ERR MULTI calls can not be nested");
            }
            CommandId::Multi => {
                self.session.client.set_queued(self.multi.queued());
                self.reply().ok();
            }
            CommandId::Exec => {
                self.session.client.set_queued(None);
                return self.exec(now, spec, argv);
            }
            CommandId::Discard if !self.multi.discard() => {
                return self.fail(spec, "ERR DISCARD without MULTI");
            }
            CommandId::Discard | CommandId::Unwatch => {
                self.session.client.set_queued(None);
                self.multi.unwatch(&self.handle);
                self.reply().ok();
            }
            CommandId::Watch if self.multi.is_open() => {
                return self.fail(spec, "ERR WATCH inside MULTI is not allowed");
            }
            CommandId::Watch => return self.watch(now, spec, argv),
            other => unreachable!("{other:?} is not about transactions"),
        }
        ControlFlow::Continue(())
    }

    /// An EXEC that is refused ends the transaction.
    pub(crate) fn abort(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        self.multi.discard();
        self.multi.unwatch(&self.handle);
        self.session.client.set_queued(None);
        let text = aborted_because(text);
        self.handle.metrics.command_rejected(spec.id.into(), text.as_bytes());
        self.reply().error(&text);
        ControlFlow::Continue(())
    }

    /// An error of a command that was executed, as far as it can be.
    pub(crate) fn fail(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        self.handle.metrics.command_failed(spec.id.into(), format!("-{text}").as_bytes());
        self.reply().error(text);
        ControlFlow::Continue(())
    }

    fn reply(&mut self) -> ReplyWriter<'_> {
        ReplyWriter::new(&mut self.batch.out, self.session.version)
    }

    fn watch(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        let slots = slots_of(spec, argv);
        if !self.handle.may_cross_slots() && slots.iter().any(|slot| *slot != slots[0]) {
            return self.fail(spec, split::CROSS_SLOT);
        }
        for &slot in &slots {
            let redirect = self.handle.core.borrow().redirect(slot);
            if let Some(text) = redirect {
                return self.fail(spec, &text);
            }
        }
        if self.multi.trip().is_set() {
            // EXEC will fail in any case.
            self.reply().ok();
            return ControlFlow::Continue(());
        }
        let (new, trip) = match self.multi.watch(self.session.database, argv) {
            Ok(watched) => watched,
            Err(text) => return self.fail(spec, text),
        };
        self.session.client.set_watch(&trip);
        if new.iter().any(|(slot, ..)| self.handle.owner(*slot) != self.handle.id) {
            return ControlFlow::Break(Pause::Work(Work::Watch(new, trip)));
        }
        self.handle.core.borrow_mut().watch(now, &new, &trip);
        self.reply().ok();
        ControlFlow::Continue(())
    }

    fn exec(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        let commands = match self.multi.take() {
            Queued::Nothing => return self.fail(spec, "ERR EXEC without MULTI"),
            Queued::Broken => {
                self.multi.unwatch(&self.handle);
                return self.fail(spec, ABORTED);
            }
            Queued::Commands(commands) => commands,
        };
        // As in Redis, whatever was watched: it is found before EXEC is executed.
        let growing = commands.iter().filter(|command| command.spec.flags.contains(Flags::DENYOOM));
        if let Err(text) = self.handle.make_room(now, growing.flat_map(OwnedCommand::slots)) {
            self.handle.metrics.command_not_executed(spec.id.into());
            return self.abort(spec, &text);
        }
        // (Whether a watched key has changed is found when it is executed, with the wait for that change to be durable.)
        let watched = self.multi.watches().iter().map(|(slot, ..)| *slot);
        let slots: BTreeSet<SlotId> = commands.iter().flat_map(OwnedCommand::slots).chain(watched).collect();
        if slots.len() > 1 && !self.handle.may_cross_slots() {
            self.multi.unwatch(&self.handle);
            return self.fail(spec, split::CROSS_SLOT);
        }
        let all = commands.iter().any(wants_all);
        commands.iter().for_each(|command| self.make_way_for_flush(command.spec));
        let wants = wants(slots.iter().copied(), all, &self.handle);
        let takes_time = |spec: &CommandSpec| spec.place == Place::Remote || self.is_saved_after(spec);
        let is_brief = !commands.iter().any(|command| takes_time(command.spec) || reports(command));
        if is_brief && wants.keys().all(|shard| *shard == self.handle.id) {
            let admitted = if all { self.handle.core.borrow().admit_to_all() } else { Ok(()) };
            return match admitted {
                Ok(()) => {
                    self.exec_here(now, spec, argv, commands, (&slots.into_iter().collect::<Vec<_>>(), all))
                }
                // It needs a place in the queues of the slots, or others are always before it.
                Err(Refusal::Locked) => {
                    ControlFlow::Break(Pause::Work(Work::Exec(self.encoded(spec, argv), commands, wants)))
                }
                Err(refusal) => self.exec_refused(now, spec, commands, refusal),
            };
        }
        ControlFlow::Break(Pause::Work(Work::Exec(self.encoded(spec, argv), commands, wants)))
    }

    /// EXEC where all keys are of this shard, in these slots or, where that is said, in any: nobody comes in between.
    fn exec_here(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        mut commands: Vec<OwnedCommand>,
        slots: (&[SlotId], bool),
    ) -> ControlFlow<Pause> {
        let handle = self.handle.clone();
        let write = commands.iter().any(|command| is_write(command.spec));
        let bytes = record_bytes_here(&commands, &handle);
        let mut core = handle.core.borrow_mut();
        let turn_bytes = core.turn_log_bytes();
        let has_room = match bytes <= limits::WRITE_ARGUMENTS_BYTES_MAX {
            true if write => {
                let grows = commands.iter().any(|command| command.spec.flags.contains(Flags::DENYOOM));
                handle.log_room(turn_bytes + bytes + core.log_bytes_left(grows))
            }
            true => Ok(()),
            false => Err(TOO_LONG_TOGETHER),
        };
        if let Err(text) = has_room {
            drop(core);
            self.multi.unwatch(&handle);
            return self.fail(spec, &aborted_because(text));
        }
        if core.admit_alone(|| filled_by(&commands).into_iter()).is_err() {
            return self.exec_with_locks(self.encoded(spec, argv), commands, slots);
        }
        let room_within = room_of_exec(&handle, turn_bytes, bytes);
        let start = self.batch.out.len();
        let (multi, session, out) = (&self.multi, &mut self.session, &mut self.batch.out);
        let room = |bytes| handle.log_room(bytes);
        let executed = core.transact(now, slots, write, room, |core| {
            core.expire_watched(now, multi.watches());
            if multi.trip().is_set() {
                return ReplyWriter::new(out, session.version).null_array();
            }
            ReplyWriter::new(out, session.version).array(commands.len());
            for command in &mut commands {
                let entry = command.entry();
                handle.metrics.command(entry);
                note_keys_of(&handle, session, command);
                // Two looks at the clock would cost more than a quick one.
                let begun_ns = (!handle.timing().is_together(command.spec)).then(|| handle.now().mono_ns);
                let at = out.len();
                match command.with_argv(|argv| command.spec.place_for(argv)) {
                    Place::Connection | Place::Transaction | Place::Control => {
                        run_queued(command, session, &handle, out, now)
                    }
                    _ => {
                        command.database = session.database;
                        command.counts_as_use = session.counts_as_use;
                        if let Err(refusal) = command.execute(core, now, session.version, out, &room_within) {
                            ReplyWriter::new(out, session.version).error(&refusal.into_text());
                        }
                    }
                }
                tell_flushed(&handle, command.spec);
                end_reply(at, entry, out, &handle);
                show(&handle, session, command);
                if let Some(begun_ns) = begun_ns {
                    note_time(&handle, session, command, handle.now().mono_ns - begun_ns);
                }
            }
        });
        drop(core);
        // The client may have begun to keep copies, say.
        self.look_around(now);
        self.handle.spread_settings();
        match executed {
            Ok(((), holds)) => {
                self.hold_reply(holds, write, start);
                self.multi.unwatch(&handle);
                if self.session.closing {
                    ControlFlow::Break(Pause::Close)
                } else {
                    ControlFlow::Continue(())
                }
            }
            Err(Refusal::Locked) => self.exec_with_locks(self.encoded(spec, argv), commands, slots),
            Err(refusal) => self.exec_refused(now, spec, commands, refusal),
        }
    }

    /// EXEC on this shard that has to wait for slots, or takes others too.
    #[cold]
    fn exec_with_locks(
        &self,
        exec: OwnedCommand,
        commands: Vec<OwnedCommand>,
        (slots, all): (&[SlotId], bool),
    ) -> ControlFlow<Pause> {
        let wants = wants(slots.iter().copied(), all, &self.handle);
        ControlFlow::Break(Pause::Work(Work::Exec(exec, commands, wants)))
    }

    /// Nothing of an EXEC was executed: it is parked with what was queued, or gets its error.
    fn exec_refused(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        commands: Vec<OwnedCommand>,
        refusal: Refusal,
    ) -> ControlFlow<Pause> {
        let waits = self.refused(spec, refusal, now);
        if waits.is_break() {
            self.multi.reopen(commands);
        } else {
            self.multi.unwatch(&self.handle);
        }
        waits
    }

    pub(crate) async fn watch_across(
        &mut self,
        new: Vec<KeyPlace>,
        trip: DirtyFlag,
    ) -> Result<Vec<u8>, Stopped> {
        for (shard, watched) in split::by_shard(&self.handle, new, |(slot, ..)| *slot) {
            let trip = trip.clone();
            let watch = self.handle.on_shard(shard, move |handle| {
                handle.core.borrow_mut().watch(handle.now(), &watched, &trip);
            });
            watch.await?;
        }
        Ok(b"+OK\r\n".to_vec())
    }

    /// EXEC over several shards, on another one, or with another server.
    pub(crate) async fn exec_across<R: Runtime>(
        &mut self,
        exec: &OwnedCommand,
        commands: Vec<OwnedCommand>,
        wants: Wants,
        input: &mut Input<R>,
    ) -> Result<Vec<u8>, Failure> {
        let (handle, version) = (self.handle.clone(), self.session.version);
        let needs = needs_of(&commands, &handle)?;
        let mut coordinator =
            match Coordinator::lock(&handle, version, wants, needs, filled_by(&commands)).await {
                Err(Failure::Refused(Refusal::Answer(text)))
                    if text.starts_with("MISCONF") || text == OUT_OF_MEMORY =>
                {
                    return Err(Failure::Refused(Refusal::Answer(aborted_because(&text))));
                }
                other => other?,
            };
        (coordinator.client, coordinator.is_exec) = (self.session.id, true);
        let unix_ms = coordinator.unix_ms;
        let watches = self.multi.watches().iter().cloned();
        for (shard, watched) in split::by_shard(&handle, watches, |(slot, ..)| *slot) {
            let look = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                core.expire_watched(handle.now_at(unix_ms), &watched);
            };
            coordinator.act(shard, look).await?;
        }
        let mut out = Vec::new();
        if self.multi.trip().is_set() {
            ReplyWriter::new(&mut out, version).null_array();
        } else {
            ReplyWriter::new(&mut out, version).array(commands.len());
            self.execute_queued(&mut coordinator, commands, &mut out, input).await?;
            handle.spread_settings();
        }
        show(&handle, &self.session, exec);
        Ok(coordinator.finish().await?.err().unwrap_or(out))
    }

    /// Executes the commands of a transaction in their order and appends their replies.
    ///
    /// Some in a row that each have one shard are [postponed](Postponed) and go there together. In a cluster the writes are to be one
    /// record however long that takes: from the first to the last, all that needs shards is postponed, but for a MIGRATE.
    async fn execute_queued<R: Runtime>(
        &mut self,
        coordinator: &mut Coordinator,
        commands: Vec<OwnedCommand>,
        out: &mut Vec<u8>,
        input: &mut Input<R>,
    ) -> Result<(), Stopped> {
        let (handle, now) = (self.handle.clone(), self.handle.now_at(coordinator.unix_ms));
        let mut postponed = Postponed::default();
        let one_record = if handle.may_cross_slots() { 0..0 } else { span_of_writes(&commands) };
        for (n, mut command) in commands.into_iter().enumerate() {
            let takes_steps = !one_record.contains(&n);
            let entry = command.entry();
            handle.metrics.command(entry);
            let (place, is_copy) =
                command.with_argv(|argv| (command.spec.place_for(argv), copy::is_copy(command.spec, argv)));
            let is_local = matches!(place, Place::Connection | Place::Transaction | Place::Control);
            if !is_local {
                command.database = self.session.database;
                command.counts_as_use = self.session.counts_as_use;
                note_keys_of(&handle, &self.session, &command);
                coordinator.filled.note_keys_of(&command);
            }
            let shard = coordinator.only_shard(&command);
            let is_apart = match place {
                Place::Remote => true,
                _ if is_local || place == Place::AllShards => takes_steps,
                _ => shard.is_none() || takes_steps && is_copy,
            };
            if is_apart || takes_steps && postponed.len() >= POSTPONED_MAX {
                postponed.execute(coordinator, out).await?;
            }
            let (at, begun_ns) = (out.len(), handle.now().mono_ns);
            if is_local {
                if reports(&command) {
                    publish_everywhere::<R>(&handle).await;
                }
                run_queued(&command, &mut self.session, &handle, out, now);
                // HELLO changes what the client understands.
                coordinator.version = self.session.version;
            } else if place == Place::Remote {
                out.extend(migrate::execute_within(coordinator, &command, input).await?);
            } else if is_apart {
                out.extend(coordinator.execute(&command).await?);
            } else {
                show(&handle, &self.session, &command);
                postponed.push(coordinator, shard, command, out);
                continue;
            }
            end_reply(at, entry, out, &handle);
            show(&handle, &self.session, &command);
            self.took(&command, handle.now().mono_ns - begun_ns);
        }
        postponed.execute(coordinator, out).await
    }
}

/// The reply to a command of a transaction, which begins at `at`, is complete.
pub(crate) fn end_reply(at: usize, entry: EntryId, out: &mut Vec<u8>, handle: &ShardHandle) {
    handle.metrics.command_answered(entry, &out[at..]);
    cut_from(at, out, handle);
}

/// Drops the reply that begins at `at` where those before are too long already: the client will get none of them.
fn cut_from(at: usize, out: &mut Vec<u8>, handle: &ShardHandle) {
    if at > handle.output_bytes_max() {
        out.truncate(at);
    }
}

/// Shows an executed command to those who have said MONITOR, and parses it for that only where there are any.
fn show(handle: &ShardHandle, session: &Session, command: &OwnedCommand) {
    if !handle.node.monitors.is_empty() {
        command.with_argv(|argv| tell_monitors(handle, session, command.spec, argv, handle.now()));
    }
}

/// Whether a queued command is about what shards publish: they do so first, which is waited for.
fn reports(command: &OwnedCommand) -> bool {
    // Others are not parsed for this.
    (command.spec.place == Place::Connection || !command.spec.subcommands.is_empty())
        && command.with_argv(|argv| is_report(command.spec, argv))
}

/// The commands from the first that writes to the last.
fn span_of_writes(commands: &[OwnedCommand]) -> Range<usize> {
    let writes = |command: &OwnedCommand| is_write(command.spec);
    let end = commands.iter().rposition(writes).map_or(0, |last| last + 1);
    commands.iter().position(writes).unwrap_or(end)..end
}

/// A queued command that needs no shard.
fn run_queued(
    command: &OwnedCommand,
    session: &mut Session,
    handle: &ShardHandle,
    out: &mut Vec<u8>,
    now: Now,
) {
    let mut reply = ReplyWriter::new(out, session.version);
    match command.spec.id {
        // EXEC is about to do that.
        CommandId::Unwatch => reply.ok(),
        CommandId::Monitor => reply.error("ERR MONITOR isn't allowed for DENY BLOCKING client"),
        CommandId::BgSave | CommandId::BgRewriteAof => save_later(command, handle, &mut reply),
        _ => {
            command.with_argv(|argv| {
                run_connection_command(command.spec, argv, session, &handle.node, &mut reply, now)
            });
            if let Some(duration) = session.standstill.take() {
                handle.stand_still(duration);
            }
            if session.settings_change.take().is_some() {
                reply.error(NOT_IN_EXEC);
            }
            if session.wait_aof.take().is_some() {
                // As in Redis: within a transaction nothing is waited for.
                wait_aof_reply(syncs_always(&handle.node.settings()), &mut reply);
            }
        }
    }
}

/// A checkpoint that a transaction asks for: it begins behind it, and nobody waits to hear of it.
fn save_later(command: &OwnedCommand, handle: &ShardHandle, reply: &mut ReplyWriter<'_>) {
    match command.with_argv(|argv| ControlRequest::parse(command.spec, argv)) {
        Ok(ControlRequest::Save(SaveRequest::BgRewriteAof)) => {
            handle.tell_control(ControlRequest::Save(SaveRequest::BgRewriteAof));
            reply.simple("Background append only file rewriting scheduled");
        }
        Ok(_) => {
            handle.tell_control(ControlRequest::Save(SaveRequest::BgSaveLater));
            reply.simple("Background saving scheduled");
        }
        Err(text) => reply.error(&text),
    }
}
