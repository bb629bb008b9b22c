//! What a running script sees of the server: `redis.call`, and the checks between its instructions.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_acl::{Account, Context};
use carousel_commands::OUT_OF_MEMORY;
use carousel_node::clients::session::Session;
use carousel_node::control_request::{ControlRequest, SaveRequest};
use carousel_node::scripting::RunGuard;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, lookup};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_script::{Engine, LogLevel};
use carousel_settings::Resolved;
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand, Scope};

use super::program::{Code, Program};
use super::{Restart, Run};
use crate::dispatch::coroutine::Suspender;
use crate::dispatch::exec::execute_in_session;
use crate::dispatch::footprint::SlotSet;
use crate::dispatch::plan::{
    Plan, Rejection, Target, View, first_slot, is_permitted, is_write, plan, reads_unnamed_keys,
    uses_all_slots,
};
use crate::dispatch::{CANNOT_SAVE, Transaction, copy, hooks, key_slots, view};
use crate::worker::ShardHandle;

/// A script that ends sooner cannot be killed or listed, which saves it the node's registry.
const REGISTERED_AFTER: Duration = Duration::from_millis(1);
/// How long a script runs between two chances for other clients, where it gives them any.
pub(crate) const SLICE: Duration = Duration::from_millis(5);

pub(crate) const UNKNOWN: &str = "ERR Unknown Redis command called from script";
pub(crate) const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const OTHER_SLOT: &str = "ERR Script attempted to access keys that do not hash to the same slot";
const OTHER_NODE: &str = "ERR Script attempted to access a non local key in a cluster node";
const WHOLE_KEYSPACE: &str =
    "ERR In a cluster a script uses one slot, so it cannot run this command on all keys";
const UNDECLARED: &str = "ERR On the proxy port a script that has written or published can use only the slot of its \
                          declared keys. Pass all its keys in KEYS";
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";

pub(super) struct Host<'a> {
    handle: Rc<ShardHandle>,
    view: View,
    is_replicated: bool,
    transaction: &'a mut Transaction,
    /// The caller's user as of the script's start, if its commands must be checked.
    limits: Option<Arc<Account>>,
    program: &'a Program,
    command: &'a OwnedCommand,
    slot: Option<SlotId>,
    has_written: bool,
    /// It has done nothing that others can see.
    may_restart: bool,
    restarts_on: Option<SlotId>,
    is_proxied: bool,
    session: &'a mut Session,
    suspender: Suspender<'a>,
    /// The first look at the clock, and the start of the current slice.
    clock_ns: Option<(u64, u64)>,
    registration: Option<RunGuard>,
}

impl Host<'_> {
    /// Runs the program, and leaves its reply in `run`.
    pub(super) fn run(
        run: &mut Run,
        program: &Program,
        engine: &mut Engine,
        session: &mut Session,
        suspender: Suspender<'_>,
    ) {
        let Run { transaction, command, slot, restart, restarts_on, reply } = run;
        let (handle, caller) = (transaction.handle.clone(), transaction.caller);
        let is_checked_first =
            program.has_flags && !program.is_read_only && !program.allows_oom && !transaction.has_begun;
        if is_checked_first && transaction.is_out_of_memory(key_slots(command.spec, command.argv())) {
            return ReplyWriter::new(reply, caller.version).error(OUT_OF_MEMORY);
        }
        (session.is_proxy, session.only_shard) =
            (matches!(restart, Restart::ByProxy { .. }), caller.only_shard);
        let mut host = Host {
            view: View { is_busy: false, ..view(&handle) },
            is_replicated: handle.has_other_members(),
            limits: handle.node.limits_of(caller.user),
            handle,
            transaction,
            program,
            command,
            slot: *slot,
            has_written: false,
            may_restart: matches!(restart, Restart::OnSlot | Restart::ByProxy { may: true }),
            restarts_on: None,
            is_proxied: session.is_proxy,
            session,
            suspender,
            clock_ns: None,
            registration: None,
        };
        program.run(engine, command.argv(), caller.version, &mut host, reply);
        if host.has_written && !host.is_replicated {
            host.suspender.wait(host.transaction.extend_to_destinations());
        }
        // `SELECT` in a script does not change the client's database.
        (*restarts_on, host.transaction.caller) = (host.restarts_on, caller);
    }

    /// Executes one command. An error is the text of its reply.
    fn execute(&mut self, argv: Argv<'_>, out: &mut Vec<u8>) -> Result<(), Cow<'static, str>> {
        let (spec, plan) =
            plan_call(&self.handle, argv, self.transaction.caller, self.limits.as_deref(), &self.view)?;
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
                self.may_restart &= !is_publish(spec);
                (self.session.database, self.session.version) =
                    (self.transaction.caller.database.plain(), self.transaction.caller.version);
                let command = OwnedCommand::of_caller(self.transaction.caller, spec, argv);
                execute_in_session(&command, self.session, &self.handle, out, self.handle.now());
                if spec.id == CommandId::Select {
                    self.transaction.caller.database =
                        self.handle.node.map().state.databases.route(self.session.database);
                }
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
            self.session.database = self.transaction.caller.database.plain();
            hooks::tell_monitors(&self.handle, self.session, spec, argv, self.handle.now());
        }
        Ok(())
    }

    fn may_return_to_proxy(&self) -> bool {
        self.is_proxied && self.may_restart && !self.has_written
    }

    /// Where commands may not cross slots, neither may the script.
    fn check_slot(&mut self, spec: &CommandSpec, argv: Argv<'_>, target: Target) -> Result<(), &'static str> {
        let home = self.transaction.caller.database.home();
        match (target, self.slot) {
            (Target::One(_, Scope::Slot, _), own) if home.is_some() => {
                if own == home {
                    Ok(())
                } else {
                    Err(OTHER_SLOT)
                }
            }
            _ if self.view.may_cross_slots => Ok(()),
            _ if self.may_return_to_proxy() && reads_unnamed_keys(spec, argv) => Err(OTHER_SLOT),
            (Target::One(_, Scope::Shard, _) | Target::All, _) => {
                // A proxy's client would take this node's keys for all keys.
                let sees_all =
                    !self.is_proxied && self.view.shard_count == 1 && self.transaction.may_use_whole_shard();
                if sees_all || !self.is_replicated { Ok(()) } else { Err(WHOLE_KEYSPACE) }
            }
            (Target::One(_, Scope::Slot, _), _) if first_slot(spec, argv).is_none() => Ok(()),
            (Target::One(_, Scope::Slot, slot), own)
                if own != Some(slot)
                    && self.is_replicated
                    && self.handle.core.borrow().redirect(slot).is_some() =>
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
        let is_first_write = is_write(spec) && !self.transaction.has_begun;
        let is_checked =
            is_first_write && !self.program.has_flags && spec.flags_for(argv).contains(Flags::DENYOOM);
        if is_checked && self.transaction.is_out_of_memory(key_slots(spec, argv)) {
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
        self.execute_checked(spec, argv, target, out).map_err(Refusal::into_text)?;
        self.transaction.has_begun |= is_first_write;
        Ok(())
    }

    /// Takes the slots and the log space of a command, and executes it.
    fn execute_checked(
        &mut self,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        target: Target,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let Self { handle, transaction, suspender, .. } = self;
        let is_in_home =
            transaction.caller.database.home().is_some() && matches!(target, Target::One(_, Scope::Slot, _));
        let is_wide =
            !is_in_home && uses_all_slots(spec, argv) && (self.view.may_cross_slots || spec.keys.first == 0);
        match target {
            Target::One(shard, Scope::Slot, slot) if !is_wide && transaction.has_slot(shard, slot) => {
                if is_write(spec) && !transaction.has_begun {
                    transaction.reserve_for(spec, argv, &[shard])?;
                }
            }
            Target::One(shard, ..) if self.is_replicated && shard != handle.id => {
                return Err(Refusal::Answer(OTHER_SLOT.into()));
            }
            _ => {
                let slots =
                    if is_wide { SlotSet::all(handle) } else { SlotSet::of(handle, key_slots(spec, argv)) };
                let shards: Vec<_> = slots.parts().iter().map(|(shard, _)| *shard).collect();
                suspender.wait(transaction.extend(slots))?;
                if is_write(spec) {
                    transaction.reserve_for(spec, argv, &shards)?;
                }
            }
        }
        if !transaction.copies_in_steps(spec, argv) {
            return transaction.execute((spec, argv), target, out);
        }
        let command = OwnedCommand::of_caller(transaction.caller, spec, argv);
        out.extend(suspender.wait(copy::in_steps(transaction, &command)));
        Ok(())
    }
}

/// Finds and plans the command of a `redis.call`. An error is the text of its reply.
pub(crate) fn plan_call(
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
pub(crate) fn check_flags(program: &Program, spec: &CommandSpec, argv: Argv<'_>) -> Result<(), &'static str> {
    if spec.flags_for(argv).contains(Flags::NOSCRIPT) {
        Err(NOT_ALLOWED)
    } else if program.is_read_only && (is_write(spec) || is_publish(spec)) {
        Err("ERR Write commands are not allowed from read-only scripts.")
    } else {
        Ok(())
    }
}

/// `redis.acl_check_cmd`
pub(crate) fn permits(handle: &ShardHandle, limits: Option<&Account>, argv: Argv<'_>) -> bool {
    match handle.node.renames.resolve(argv) {
        Resolved::Unchanged => lookup(argv.get(0)).is_some_and(|spec| is_permitted(limits, spec, argv)),
        Resolved::Unknown => false,
        Resolved::Translated(command) => is_permitted(limits, command.spec, command.argv()),
    }
}

/// `redis.log`
pub(crate) fn log(level: LogLevel, text: &str) {
    match level {
        LogLevel::Debug | LogLevel::Verbose => tracing::debug!("script: {text}"),
        LogLevel::Notice => tracing::info!("script: {text}"),
        LogLevel::Warning => tracing::warn!("script: {text}"),
    }
}

pub(crate) fn is_publish(spec: &CommandSpec) -> bool {
    matches!(spec.id, CommandId::Publish | CommandId::SPublish)
}

impl carousel_script::Host for Host<'_> {
    fn call(&mut self, argv: Argv<'_>, version: Version, out: &mut Vec<u8>) {
        self.transaction.caller.version = version;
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
        match (self.is_replicated, is_busy) {
            (false, _) => self.suspender.wait(self.transaction.yield_now()),
            (true, true) => self.suspender.wait(self.transaction.yield_frozen()),
            (true, false) => {}
        }
        self.clock_ns = self.clock_ns.map(|(began_ns, _)| (began_ns, self.handle.now().mono_ns));
        ControlFlow::Continue(())
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        log(level, text);
    }
}
