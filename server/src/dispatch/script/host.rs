//! What a running script sees of the server: `redis.call`, and the checks between its instructions.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_acl::{Account, Context};
use carousel_commands::OUT_OF_MEMORY;
use carousel_node::clients::session::Session;
use carousel_node::control_request::{ControlRequest, SaveRequest};
use carousel_node::limits;
use carousel_node::scripting::RunGuard;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, lookup};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_runtime::current;
use carousel_script::{Engine, LogLevel};
use carousel_settings::Resolved;
use carousel_shard::command::{Caller, OwnedCommand, Scope, slots_of};
use carousel_shard::{Refusal, Shard};

use super::program::{Code, Program};
use crate::dispatch::coordinator::{Changes, Coordinator};
use crate::dispatch::coroutine::Suspender;
use crate::dispatch::exec::execute_in_session;
use crate::dispatch::locks::{Need, Needs, needs_of, record_bytes};
use crate::dispatch::plan::{
    Plan, Rejection, Target, View, first_slot, is_copy, is_permitted, is_write, plan, reads_unnamed_keys,
    uses_all_slots,
};
use crate::dispatch::transaction::Transaction;
use crate::dispatch::{CANNOT_SAVE, Failure, hooks, view};
use crate::worker::ShardHandle;

/// A script that ends sooner cannot be killed or listed, which saves it the node's registry.
const REGISTERED_AFTER: Duration = Duration::from_millis(1);
/// How long a script runs between two chances for other clients, where it gives them any.
pub(super) const SLICE: Duration = Duration::from_millis(5);

pub(super) const UNKNOWN: &str = "ERR Unknown Redis command called from script";
pub(super) const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const OTHER_SLOT: &str = "ERR Script attempted to access keys that do not hash to the same slot";
const OTHER_NODE: &str = "ERR Script attempted to access a non local key in a cluster node";
const WHOLE_KEYSPACE: &str =
    "ERR In a cluster a script uses one slot, so it cannot run this command on all keys";
const UNDECLARED: &str = "ERR On the proxy port a script that has written or published can use only the slot of its \
                          declared keys. Pass all its keys in KEYS";
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
/// Never sent: it makes the shard's own thread execute the command.
const NO_ROOM_HERE: &str = "ERR no log reservation";

/// One execution of a program.
pub(super) struct Run {
    pub(super) transaction: Transaction,
    pub(super) caller: Caller,
    program: Program,
    pub(super) command: OwnedCommand,
    /// The slot of its keys, where it may use only one.
    slot: Option<SlotId>,
    /// The transaction has been admitted to write, so it is not refused for lack of memory any more.
    pub(super) has_written: bool,
    /// It has done nothing that others can see, so it can start again on another shard.
    pub(super) may_restart: bool,
    /// It declared no key and has named one of this slot, which it must start again to use.
    pub(super) restarts_on: Option<SlotId>,
    /// It comes from a proxy, which can run it again over several slots. `restarts_on` then asks for that.
    pub(super) is_proxied: bool,
    pub(super) reply: Vec<u8>,
}

impl Run {
    pub(super) fn new(
        transaction: Transaction,
        caller: Caller,
        program: Program,
        command: OwnedCommand,
        slot: Option<SlotId>,
    ) -> Box<Self> {
        Box::new(Self {
            transaction,
            caller,
            program,
            command,
            slot,
            has_written: false,
            may_restart: false,
            restarts_on: None,
            is_proxied: false,
            reply: Vec::new(),
        })
    }
}

pub(super) struct Host<'a> {
    handle: Rc<ShardHandle>,
    view: View,
    is_replicated: bool,
    transaction: &'a mut Transaction,
    /// Its own database and protocol version: `SELECT` in a script does not change the client's.
    caller: Caller,
    /// The caller's user as of the script's start, if its commands must be checked.
    limits: Option<Arc<Account>>,
    program: &'a Program,
    command: &'a OwnedCommand,
    slot: Option<SlotId>,
    is_admitted: bool,
    has_written: bool,
    may_restart: bool,
    restarts_on: Option<SlotId>,
    is_proxied: bool,
    /// Slots that it has used under locks, or had used when it took them.
    locked: BTreeSet<SlotId>,
    session: &'a mut Session,
    suspender: Suspender<'a>,
    /// The first look at the clock, and the start of the current slice.
    clock_ns: Option<(u64, u64)>,
    registration: Option<RunGuard>,
}

impl Host<'_> {
    /// Runs the program, and leaves its reply in `run`.
    pub(super) fn run(
        mut run: Box<Run>,
        engine: &mut Engine,
        session: &mut Session,
        suspender: Suspender<'_>,
    ) -> Box<Run> {
        let (handle, is_proxied) = (run.transaction.handle().clone(), run.is_proxied);
        let Run {
            transaction,
            caller,
            program,
            command,
            slot,
            has_written,
            may_restart,
            restarts_on,
            reply,
            ..
        } = &mut *run;
        session.is_proxy = is_proxied;
        let mut host = Host {
            view: View { is_busy: false, ..view(&handle) },
            is_replicated: matches!(transaction, Transaction::Inline(inline) if inline.lock.is_some() || handle.has_other_members()),
            limits: handle.node.limits_of(caller.user),
            handle,
            transaction,
            caller: *caller,
            program,
            command,
            slot: *slot,
            is_admitted: *has_written,
            has_written: false,
            may_restart: *may_restart,
            restarts_on: None,
            is_proxied,
            locked: BTreeSet::new(),
            session,
            suspender,
            clock_ns: None,
            registration: None,
        };
        let is_checked_first = program.has_flags && !program.is_read_only && !host.is_admitted;
        if is_checked_first && host.is_out_of_memory(&command.slots()) {
            ReplyWriter::new(reply, caller.version).error(OUT_OF_MEMORY);
            return run;
        }
        program.run(engine, command.argv(), caller.version, &mut host, reply);
        host.lock_destinations();
        *restarts_on = host.restarts_on;
        drop(host);
        run
    }

    fn is_out_of_memory(&self, slots: &[SlotId]) -> bool {
        let (handle, here) = (&self.handle, |slot: &SlotId| self.handle.owner(*slot) == self.handle.id);
        let is_full_here =
            (slots.is_empty() || slots.iter().any(here)) && handle.core.borrow().is_out_of_memory();
        !self.program.allows_oom
            && (is_full_here || handle.make_room(handle.now(), slots.iter().copied()).is_err())
    }

    /// Goes on under slot locks.
    fn take_locks(&mut self) {
        if let Transaction::Inline(inline) = self.transaction {
            self.locked.extend(&inline.slots);
            *self.transaction = Transaction::Locked(inline.continue_locked(self.caller));
            if let Transaction::Locked(c) = self.transaction {
                c.writes = !self.program.is_read_only;
            }
        }
    }

    /// Blocked clients get what the script has added before anybody else can take it, also if they move it to another shard.
    fn lock_destinations(&mut self) {
        if !self.is_replicated && self.has_written && self.handle.core.borrow().has_to_serve_with_others() {
            self.take_locks();
        }
        if let Transaction::Locked(c) = self.transaction {
            // If a destination cannot be locked, the client that waits for it gets the error.
            let _ = self.suspender.wait(c.extend_to_destinations(std::mem::take(&mut self.locked)));
        }
    }

    /// A subscriber that reacts to a message must find the script's keys as the script leaves them.
    fn lock_declared_keys(&mut self) {
        let slots = self.command.slots();
        match self.transaction {
            _ if self.is_replicated => return,
            Transaction::Inline(inline)
                if slots.iter().all(|slot| {
                    self.handle.owner(*slot) == self.handle.id
                        && inline.act(|core| core.admit(*slot, false).and(core.admit_whole(*slot))).is_ok()
                }) =>
            {
                return slots.into_iter().for_each(|slot| inline.note_slot(slot));
            }
            _ => self.take_locks(),
        }
        if let Transaction::Locked(c) = self.transaction {
            // If a slot cannot be locked, the command that uses it gets the error.
            let _ = self.suspender.wait(c.extend(slots, false));
        }
    }

    /// Executes one command. An error is the text of its reply.
    fn execute(&mut self, argv: Argv<'_>, out: &mut Vec<u8>) -> Result<(), Cow<'static, str>> {
        let (spec, plan) = plan_call(&self.handle, argv, self.caller, self.limits.as_deref(), &self.view)?;
        let (target, entry, at) = (plan.target(&self.view), spec.entry_for(argv), out.len());
        let checked = check_flags(self.program, spec, argv).and_then(|()| match plan {
            Plan::Reject(_) => Err(OTHER_SLOT),
            _ if self.restarts_on.is_some() => Err(OTHER_SLOT),
            Plan::Session | Plan::Report => Ok(()),
            _ => target.map_or(Err(NOT_ALLOWED), |target| self.check_slot(spec, argv, target)),
        });
        let checked = match checked {
            Err(OTHER_SLOT | OTHER_NODE | WHOLE_KEYSPACE) if self.is_proxied => {
                self.restarts_on = self.slot.filter(|_| self.may_return_to_proxy());
                Err(UNDECLARED)
            }
            other => other,
        };
        let executed = checked.map_err(Cow::from).and_then(|()| match target {
            Some(target) => self.execute_on_keys(spec, argv, target, out),
            None => {
                if is_publish(spec) {
                    self.may_restart = false;
                    self.lock_declared_keys();
                }
                (self.session.database, self.session.version) = (self.caller.database, self.caller.version);
                let command = OwnedCommand::of_caller(self.caller, spec, argv);
                execute_in_session(&command, self.session, &self.handle, out, self.handle.now());
                self.caller.database = self.session.database;
                Ok(())
            }
        });
        let metrics = &self.handle.metrics;
        executed.inspect_err(|text| metrics.command_rejected(entry, text.as_bytes()))?;
        if spec.id == CommandId::FlushAll && self.handle.node.settings().relies_on_saves() {
            self.handle.tell_control(ControlRequest::Save(SaveRequest::BgSaveLater));
        }
        metrics.command(entry);
        metrics.command_answered(entry, &out[at..]);
        if !self.handle.node.monitors.is_empty() {
            self.session.database = self.caller.database;
            hooks::tell_monitors(&self.handle, self.session, spec, argv, self.handle.now());
        }
        Ok(())
    }

    fn may_return_to_proxy(&self) -> bool {
        self.is_proxied && self.may_restart && !self.has_written
    }

    /// Where commands may not cross slots, neither may the script.
    fn check_slot(&mut self, spec: &CommandSpec, argv: Argv<'_>, target: Target) -> Result<(), &'static str> {
        match (target, self.slot) {
            _ if self.view.may_cross_slots => Ok(()),
            _ if self.may_return_to_proxy() && reads_unnamed_keys(spec, argv) => Err(OTHER_SLOT),
            (Target::One(_, Scope::Shard, _) | Target::All, _) => match &self.transaction {
                _ if !self.is_replicated => Ok(()),
                // Its client would take this node's keys for all keys.
                _ if self.is_proxied => Err(WHOLE_KEYSPACE),
                // Under a lock it has only the slots of that lock.
                Transaction::Inline(inline)
                    if self.view.shard_count == 1 && (inline.lock.is_none() || inline.is_all) =>
                {
                    Ok(())
                }
                _ => Err(WHOLE_KEYSPACE),
            },
            (Target::One(_, Scope::Slot, _), _) if first_slot(spec, argv).is_none() => Ok(()),
            (Target::One(_, Scope::Slot, slot), own)
                if own != Some(slot) && self.handle.core.borrow().redirect(slot).is_some() =>
            {
                Err(OTHER_NODE)
            }
            (Target::One(_, Scope::Slot, slot), Some(own)) if slot == own => Ok(()),
            (Target::One(_, Scope::Slot, slot), None) if !self.is_replicated => {
                self.slot = Some(slot);
                Ok(())
            }
            (Target::One(_, Scope::Slot, slot), None) if self.may_restart && !self.has_written => {
                self.restarts_on = Some(slot);
                Err(OTHER_SLOT)
            }
            _ => Err(OTHER_SLOT),
        }
    }

    fn execute_on_keys(
        &mut self,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        target: Target,
        out: &mut Vec<u8>,
    ) -> Result<(), Cow<'static, str>> {
        let is_first_write = is_write(spec) && !self.is_admitted;
        if is_first_write
            && spec.flags_for(argv).contains(Flags::DENYOOM)
            && !self.program.has_flags
            && self.is_out_of_memory(&slots_of(spec, argv))
        {
            return Err(OUT_OF_MEMORY.into());
        }
        if is_write(spec) {
            if !self.has_written && self.handle.node.cannot_save() {
                return Err(CANNOT_SAVE.into());
            }
            if self.registration.as_ref().is_some_and(|run| !run.begin_write()) {
                return Err(KILLED.into());
            }
            self.has_written = true;
        }
        let is_here = match target {
            Target::One(shard, ..) => shard == self.handle.id,
            Target::All => self.view.shard_count == 1,
            Target::Several => false,
        };
        if is_here && let Transaction::Inline(inline) = self.transaction {
            let admitted = inline.act(|core| {
                if reads_unnamed_keys(spec, argv) && self.view.may_cross_slots {
                    core.admit_to_all()?;
                }
                // It may have to lock these slots later, which a held key would prevent.
                if !self.is_replicated && core.tables.has_coordination() {
                    match uses_all_slots(spec, argv) {
                        true => core.admit_all_whole()?,
                        false => {
                            slots_of(spec, argv).into_iter().try_for_each(|slot| core.admit_whole(slot))?
                        }
                    }
                }
                if is_first_write {
                    reserve_log(&self.handle, core, spec, argv)?;
                }
                Ok(())
            });
            match admitted.and_then(|()| inline.execute(self.caller, (spec, argv), target, out)) {
                Ok(()) => {
                    match target {
                        Target::One(_, Scope::Slot, slot) => inline.note_slot(slot),
                        _ => slots_of(spec, argv).into_iter().for_each(|slot| inline.note_slot(slot)),
                    }
                    inline.is_all |=
                        uses_all_slots(spec, argv) && (self.view.may_cross_slots || spec.keys.first == 0);
                    self.is_admitted |= is_first_write;
                    return Ok(());
                }
                Err(Refusal::Locked | Refusal::NotAlone | Refusal::Park(_)) if !self.is_replicated => {}
                Err(refusal) => return Err(refusal.into_text()),
            }
        } else if self.is_replicated {
            return Err(OTHER_SLOT.into());
        }
        self.take_locks();
        let Transaction::Locked(c) = self.transaction else { unreachable!("it has just taken locks") };
        let command = OwnedCommand::of_caller(self.caller, spec, argv);
        self.locked.extend(command.slots());
        let client = std::mem::replace(&mut c.caller, self.caller);
        let executed = self.suspender.wait(execute_locked(c, &command, target, is_first_write));
        c.caller = client;
        match executed {
            Ok(reply) => out.extend(reply),
            Err(Failure::Refused(refusal)) => return Err(refusal.into_text()),
            Err(Failure::Stopped) => return Err("ERR the server is shutting down".into()),
        }
        self.is_admitted |= is_first_write;
        Ok(())
    }
}

/// Finds and plans the command of a `redis.call`. An error is the text of its reply.
pub(super) fn plan_call(
    handle: &ShardHandle,
    argv: Argv<'_>,
    caller: Caller,
    limits: Option<&Account>,
    view: &View,
) -> Result<(&'static CommandSpec, Plan), Cow<'static, str>> {
    let spec = lookup(argv.get(0)).ok_or(UNKNOWN)?;
    match plan(spec, argv, first_slot(spec, argv), caller, limits, view) {
        Plan::Reject(Rejection::Subcommand) if spec.subcommand(argv.get(1)).is_none() => Err(UNKNOWN.into()),
        Plan::Reject(Rejection::Arity | Rejection::Subcommand) => {
            Err("ERR Wrong number of args calling Redis command from script".into())
        }
        Plan::Reject(Rejection::NoPermission) if !spec.flags_for(argv).contains(Flags::NOSCRIPT) => {
            let account = limits.expect("only a limited user is denied");
            let text = handle.node.deny(account, (spec, argv), Context::Script, caller.client, handle.now());
            handle.metrics.command_rejected(spec.entry_for(argv), text.as_bytes());
            Err(text.into())
        }
        plan => Ok((spec, plan)),
    }
}

/// Checks that scripts, and this one, may run the command.
pub(super) fn check_flags(program: &Program, spec: &CommandSpec, argv: Argv<'_>) -> Result<(), &'static str> {
    if spec.flags_for(argv).contains(Flags::NOSCRIPT) {
        Err(NOT_ALLOWED)
    } else if program.is_read_only && (is_write(spec) || is_publish(spec)) {
        Err("ERR Write commands are not allowed from read-only scripts.")
    } else {
        Ok(())
    }
}

/// `redis.acl_check_cmd`
pub(super) fn permits(handle: &ShardHandle, limits: Option<&Account>, argv: Argv<'_>) -> bool {
    match handle.node.renames.resolve(argv) {
        Resolved::Unchanged => lookup(argv.get(0)).is_some_and(|spec| is_permitted(limits, spec, argv)),
        Resolved::Unknown => false,
        Resolved::Translated(command) => is_permitted(limits, command.spec, command.argv()),
    }
}

/// `redis.log`
pub(super) fn log(level: LogLevel, text: &str) {
    match level {
        LogLevel::Debug | LogLevel::Verbose => tracing::debug!("script: {text}"),
        LogLevel::Notice => tracing::info!("script: {text}"),
        LogLevel::Warning => tracing::warn!("script: {text}"),
    }
}

pub(super) fn is_publish(spec: &CommandSpec) -> bool {
    matches!(spec.id, CommandId::Publish | CommandId::SPublish)
}

/// The first write of a script needs free room in the log. Later ones may use the reserve, so that it can finish.
fn reserve_log(
    handle: &ShardHandle,
    core: &Shard,
    spec: &CommandSpec,
    argv: Argv<'_>,
) -> Result<(), Refusal> {
    let bytes = argv.parts().0.len() + 2 * argv.len() * limits::RECORD_OVERHEAD_BYTES;
    let bytes =
        core.turn_log_bytes() + bytes + core.log_bytes_left(spec.flags_for(argv).contains(Flags::DENYOOM));
    handle.reserve_log(bytes).map_err(|text| Refusal::Answer(text.into()))
}

/// Locks the slots of a command and executes it.
async fn execute_locked(
    c: &mut Coordinator,
    command: &OwnedCommand,
    target: Target,
    is_first_write: bool,
) -> Result<Vec<u8>, Failure> {
    let (spec, argv) = (command.spec, command.argv());
    c.extend(command.slots(), uses_all_slots(spec, argv)).await?;
    c.ready.note_keys_of(command);
    if let Some(reply) = execute_on_neighbour(c, command, target) {
        return Ok(reply);
    }
    if is_write(spec) && (is_first_write || !matches!(target, Target::One(..))) {
        let mut needs = Needs::new();
        needs_of(&c.handle, command, &mut needs);
        // Memory has been checked.
        needs.values_mut().for_each(Need::ignore_memory);
        c.is_exec |= !is_first_write;
        c.reserve(needs).await?.map_err(Failure::error)?;
    }
    c.is_exec |= is_write(spec);
    Ok(c.execute_at(command, target).await?)
}

/// Executes a command on another shard's state in this thread, if that state is free and its log has room reserved.
fn execute_on_neighbour(c: &mut Coordinator, command: &OwnedCommand, target: Target) -> Option<Vec<u8>> {
    let Target::One(shard, Scope::Slot, _) = target else { return None };
    if shard == c.handle.id || is_copy(command.spec, command.argv()) {
        return None;
    }
    let (now, log_bytes) =
        (c.handle.now_at(c.unix_ms), is_write(command.spec).then(|| record_bytes(command, 1)));
    let (reply, changes) = c.handle.with_state(shard, |core| {
        let bytes_max = core.record_bytes_max();
        let room = |bytes| if bytes <= bytes_max { Ok(()) } else { Err(NO_ROOM_HERE) };
        let execute = |core: &mut Shard| command.reply(core, now, c.caller.version, &room).0;
        core.takes_now(&[], log_bytes).then(|| Changes::of(core, (c.id, c.caller.client), execute))
    })??;
    c.note(shard, &changes);
    (!reply.starts_with(b"-") || !reply[1..].starts_with(NO_ROOM_HERE.as_bytes())).then_some(reply)
}

impl carousel_script::Host for Host<'_> {
    fn call(&mut self, argv: Argv<'_>, version: Version, out: &mut Vec<u8>) {
        self.caller.version = version;
        let executed = match self.handle.node.renames.resolve(argv) {
            Resolved::Unchanged => self.execute(argv, out),
            Resolved::Unknown => Err(UNKNOWN.into()),
            Resolved::Translated(command) => self.execute(command.argv(), out),
        };
        if let Err(text) = executed {
            ReplyWriter::new(out, version).error(&text);
        }
    }

    fn permits(&mut self, argv: Argv<'_>) -> bool {
        permits(&self.handle, self.limits.as_deref(), argv)
    }

    fn lookup(&mut self, name: &[u8]) -> Option<&'static CommandSpec> {
        self.handle.node.renames.lookup(name)
    }

    fn poll(&mut self) -> ControlFlow<()> {
        if self.restarts_on.is_some() {
            return ControlFlow::Break(());
        }
        let now_ns = self.handle.now().mono_ns;
        let (began_ns, slice_began_ns) = self.clock_ns.get_or_insert((now_ns, now_ns));
        let elapsed = Duration::from_nanos(now_ns - *began_ns);
        if elapsed < REGISTERED_AFTER {
            return ControlFlow::Continue(());
        }
        let running = &self.handle.node.scripts.running;
        let name =
            if let Code::Function(function) = &self.program.code { Some(function.name()) } else { None };
        let run = self
            .registration
            .get_or_insert_with(|| running.register(name, self.command.argv(), elapsed, self.has_written));
        if run.is_killed() {
            return ControlFlow::Break(());
        }
        if now_ns < *slice_began_ns + SLICE.as_nanos() as u64 {
            return ControlFlow::Continue(());
        }
        let threshold_ms = self.handle.node.settings().busy_reply_threshold_ms;
        let is_busy = threshold_ms > 0 && elapsed.as_millis() >= threshold_ms as u128;
        if is_busy {
            run.mark_busy();
        }
        match self.transaction {
            Transaction::Inline(inline) if self.is_replicated && is_busy => {
                self.suspender.wait(inline.yield_frozen())
            }
            // The shard is not hung, so it must not be failed over.
            Transaction::Inline(_) if self.is_replicated => self.handle.metrics.ticks.add(1),
            _ => {
                self.take_locks();
                self.suspender.wait(current::yield_now());
            }
        }
        self.clock_ns = self.clock_ns.map(|(began_ns, _)| (began_ns, self.handle.now().mono_ns));
        ControlFlow::Continue(())
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        log(level, text);
    }
}
