//! What a running script sees of the server: `redis.call`, and the checks between its instructions.

use carousel_shard::command::CommandRef;
use std::borrow::Cow;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_acl::Account;
use carousel_admin::control_request::{ControlRequest, SaveRequest};
use carousel_commands::OUT_OF_MEMORY;
use carousel_commands::keyspace::prefixes::ScriptRun;
use carousel_node::clients::Routing;
use carousel_node::clients::session::Session;
use carousel_node::scripting::RunGuard;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, lookup};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_runtime::points::point_after;
use carousel_runtime::{clock, current};
use carousel_script::LogLevel;
use carousel_settings::Resolved;
use carousel_shard::Refusal;
use carousel_shard::command::{OwnedCommand, Scope};

use super::Interpreter;
use super::program::{Code, Program};
use crate::execute::attempt::CANNOT_SAVE;
use crate::execute::context::{Context, Keyspace, Restart};
use crate::execute::coroutine::Suspender;
use crate::execute::databases::crosses_databases;
use crate::execute::search::may_query_in_transaction;
use crate::execute::session::execute_in_session;
use crate::execute::transaction::footprint::{SlotSet, key_slots};
use crate::execute::{copy, error_reply, view};
use crate::plan::{
    Incoming, Limits, LocalPlan, OneShard, Rejection, Target, View, check, first_slot, is_permitted,
    reads_unnamed_keys, uses_all_slots,
};
use crate::worker::ShardHandle;

/// A script that ends sooner cannot be killed or listed, which saves it the node's registry.
const REGISTERED_AFTER: Duration = Duration::from_millis(1);
/// How long a script runs between two chances for other clients, where it gives them any.
const SLICE: Duration = Duration::from_millis(5);
/// A run of this length is slow. A shorter one may only have been preempted.
const SLOW_RUN_NS: u64 = 30_000_000;
/// Room for the usual reply.
const REPLY_BYTES: usize = 64;
/// Under the seeded scheduler, scripts are slow, so that short ones already get suspended.
const SIMULATED_POLL_INTERVAL: Duration = Duration::from_micros(500);

const UNKNOWN: &str = "ERR Unknown Redis command called from script";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const OTHER_SLOT: &str = "ERR Script attempted to access keys that do not hash to the same slot";
const OTHER_NODE: &str = "ERR Script attempted to access a non local key in a cluster node";
const WHOLE_KEYSPACE: &str = "ERR In a cluster a script uses one slot, so it cannot run this command on all keys. To lift this limit, run 'cluster-admin mode standalone'";
const OTHER_DATABASE: &str = "ERR On a cluster of one node, a script that has written in a sharded database can use an unsharded one \
    only if its redis.call spells out SELECT, MOVE or COPY";
const FLUSHALL_IN_SCRIPT: &str =
    "ERR A script cannot run FLUSHALL in an unsharded database. Use FLUSHDB, or send it outside the script";
const NEEDS_PRIMARY: &str = carousel_shard::sharding_error!(
    "ERR This Redis command is not allowed from a script over several slots. Nothing was changed"
);
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
const ALL_KEYS_WHEN_RELAYED: &str =
    carousel_shard::sharding_error!("ERR In a sharded database a script cannot run this command on all keys");

pub(super) struct Host<'a> {
    handle: Rc<ShardHandle>,
    view: View,
    is_replicated: bool,
    context: &'a mut Context,
    /// The caller's user as of the script's start, if its commands must be checked.
    limits: Option<Arc<Account>>,
    program: &'a Program,
    /// The script's own command.
    argv: Argv<'a>,
    slot: Option<SlotId>,
    has_written: bool,
    /// On copies, it has been refused a command on all keys.
    has_wanted_all_keys: bool,
    session: &'a mut Session,
    suspender: Suspender<'a>,
    /// The first look at the clock, and the start of the current slice.
    clock_ns: Option<(u64, u64)>,
    registration: Option<RunGuard>,
    /// Its keys, if the shard wants them for its advice on sharding.
    watched: Option<Box<ScriptRun>>,
}

impl Host<'_> {
    /// Runs the program, and returns its reply.
    pub(super) fn run(
        context: &mut Context,
        (program, argv, slot): (&Program, Argv<'_>, Option<SlotId>),
        Interpreter { engine, session, .. }: &mut Interpreter,
        suspender: Suspender<'_>,
    ) -> Vec<u8> {
        let handle = context.handle.clone();
        let caller = context.caller;
        let mut reply = Vec::with_capacity(REPLY_BYTES);
        let is_stored = matches!(context.keyspace, Keyspace::Stored(_));
        let mut view = view(&handle, caller.only_shard);
        view.may_cross_slots |= !is_stored;
        if is_stored {
            let transaction = context.transaction();
            let slots = argv.skip(3).iter().take(program.key_count).map(|key| caller.database.slot_of(key));
            let is_checked_first =
                program.has_flags && !program.is_read_only && !program.allows_oom && !transaction.has_begun;
            if is_checked_first && transaction.is_out_of_memory(slots) {
                return error_reply(OUT_OF_MEMORY);
            }
            view.own_slot = handle.first_slot_of(transaction.main_shard());
            if let Some(slot) = slot.filter(|_| !program.is_read_only && program.may_leave_slot()) {
                context.begin_undo(slot);
            }
        }
        match context.restart {
            Restart::ByRelay => session.follow_caller(Routing::Relay, None),
            Restart::Never | Restart::OnSlot => session.follow_caller(Routing::Redirect, caller.only_shard),
        }
        session.is_tls = caller.is_tls;
        let is_replicated = handle.has_other_members();
        let limits = handle.node.limits_of(caller.user);
        let home = slot.filter(|slot| is_stored && caller.database.lasting_home() == Some(*slot));
        let watched = home.and_then(|home| {
            let mut shard = handle.enter(handle.owner(home));
            let pace = shard.core.tables.prefixes.wants(program.code.kind())?;
            let mut run = Box::new(ScriptRun::new(program.code.name(), pace, caller.database, home));
            run.declare(&shard.core.tables, argv.skip(3).iter().take(program.key_count));
            Some(run)
        });
        if let Keyspace::Copied(copies) = &mut context.keyspace {
            engine.seed(copies.next_seed());
        }
        let mut host = Host {
            watched,
            handle,
            view,
            is_replicated,
            context,
            limits,
            program,
            argv,
            slot,
            has_written: false,
            has_wanted_all_keys: false,
            session,
            suspender,
            clock_ns: None,
            registration: None,
        };
        let began_ns = host.handle.recent_ns();
        program.run(engine, argv, caller.version, &mut host, &mut reply);
        // The error alone would let the script's earlier writes commit. A script that has caught it has run to its end.
        if let Keyspace::Copied(copies) = &mut host.context.keyspace
            && host.has_wanted_all_keys
            && copies.workspace.effect_count() > 0
            && reply.starts_with(b"-")
        {
            copies.workspace.refuse(ALL_KEYS_WHEN_RELAYED);
        }
        if !program.is_confined() {
            program.history().note(host.handle.now().mono_ns < began_ns + SLOW_RUN_NS);
        }
        if let Some(run) = host.watched.take() {
            host.handle.enter(host.handle.owner(run.home())).core.tables.record_script(&run);
        }
        if host.has_written && !is_replicated && !host.context.is_undoable() {
            host.suspender.wait(host.context.transaction().extend_to_destinations());
        }
        // `SELECT` in a script does not change the client's database.
        host.context.caller = caller;
        reply
    }

    fn limits(&self) -> Option<Limits<'_>> {
        self.limits.as_deref().map(|account| Limits { account, database: self.context.caller.database })
    }

    /// Plans one command, executes it and has it observed. An error is the text of its reply.
    fn execute(&mut self, argv: Argv<'_>, out: &mut Vec<u8>) -> Result<(), Cow<'static, str>> {
        let spec = lookup(argv.get(0)).ok_or(UNKNOWN)?;
        let caller = self.context.caller;
        let at = out.len();
        let began_ns = clock::now_ns();
        let command = CommandRef { spec, argv, database: caller.database };
        let request = Incoming::new(spec, argv);
        let checked = check(&request, caller.user.is_some(), self.limits());
        let executed = match checked.map(|()| self.view.plan(&request, caller.database)) {
            Err(Rejection::Subcommand) if spec.subcommand(argv.get(1)).is_none() => {
                return Err(UNKNOWN.into());
            }
            Err(Rejection::Arity | Rejection::Subcommand) => {
                return Err("ERR Wrong number of args calling Redis command from script".into());
            }
            _ if spec.flags_for(argv).contains(Flags::NOSCRIPT) && !self.may_query(spec)
                || self.context.is_stopped() =>
            {
                Err(NOT_ALLOWED.into())
            }
            Err(Rejection::NoPermission) => {
                let account = self.limits.as_deref().expect("only a limited user is denied");
                Err(self
                    .context
                    .observer
                    .denied(&self.handle, account, command, carousel_acl::Context::Script)
                    .into())
            }
            _ if self.program.is_read_only && (spec.is_write() || spec.is_publish()) => {
                Err("ERR Write commands are not allowed from read-only scripts.".into())
            }
            Err(_) | Ok(LocalPlan::CrossSlot) => Err(self.outside_slot(OTHER_SLOT).into()),
            Ok(LocalPlan::Search) => self.query(OwnedCommand::of_caller(caller, spec, argv), out),
            Ok(LocalPlan::Session | LocalPlan::Report) => {
                self.execute_without_keys(OwnedCommand::of_caller(caller, spec, argv), out)
            }
            Ok(plan) => plan
                .target(&self.view)
                .map_or(Err(NOT_ALLOWED.into()), |target| self.execute_on_keys(spec, argv, target, out)),
        };
        let Context { handle, observer, caller, .. } = &*self.context;
        match &executed {
            Err(_) if self.context.is_stopped() => {}
            Err(text) => observer.rejected(handle, Some(spec.entry_for(argv)), text.as_bytes()),
            Ok(()) => {
                observer.show(handle, CommandRef { spec, argv, database: caller.database }, true);
                observer.count(handle, command, &out[at..], Some(clock::now_ns() - began_ns));
            }
        }
        executed
    }

    fn may_query(&self, spec: &CommandSpec) -> bool {
        self.session.kind().relays()
            && may_query_in_transaction(&self.handle, spec, self.context.caller.database)
    }

    fn query(&mut self, command: OwnedCommand, out: &mut Vec<u8>) -> Result<(), Cow<'static, str>> {
        if matches!(self.context.keyspace, Keyspace::Stored(_))
            && command.database.lasting_home() != self.slot
        {
            return Err(self.outside_slot(OTHER_SLOT).into());
        }
        out.extend(self.suspender.wait(self.context.query(command, true)));
        Ok(())
    }

    fn execute_without_keys(
        &mut self,
        command: OwnedCommand,
        out: &mut Vec<u8>,
    ) -> Result<(), Cow<'static, str>> {
        if command.spec.is_publish() && self.session.kind().relays() {
            self.context.publish(command, true, out);
            return Ok(());
        }
        if command.spec.is_publish() && self.handle.takes_message(&command) {
            self.context.publish_unrelayed(command, out);
            return Ok(());
        }
        let Context { handle, caller, keyspace, .. } = &mut *self.context;
        let now = match keyspace {
            Keyspace::Copied(copies) => copies.time.unwrap_or_else(|| handle.now()),
            _ => handle.now(),
        };
        self.session.database = caller.database.plain();
        self.session.version = caller.version;
        execute_in_session(&command, self.session, handle, out, now);
        if command.spec.id == CommandId::Select {
            caller.database = handle.node.map().state.databases.route(self.session.database);
        }
        Ok(())
    }

    fn may_restart(&self, how: Restart) -> bool {
        self.context.restart == how && (!self.context.has_effects || self.context.is_undoable())
    }

    /// The error for a command that needs more than the script's slot. A relayed script stops, and starts again on copies.
    #[cold]
    fn outside_slot(&mut self, error: &'static str) -> &'static str {
        if self.may_restart(Restart::ByRelay) {
            self.context.restarts_on = self.slot;
        } else if self.session.kind().relays() && !self.is_replicated {
            return OTHER_DATABASE;
        }
        error
    }

    /// The error for a command that a shard has refused after earlier writes.
    #[cold]
    fn refused_after_writes(&mut self, refusal: Refusal) -> Cow<'static, str> {
        let text = refusal.clone().into_relayed_text();
        if self.context.is_undoable() {
            self.context.restarts_on = self.slot;
            self.context.refusal = Some(refusal);
        }
        // The error may become the script's reply. Its own code would tell the client that nothing was executed.
        format!("ERR The command was refused, and the script's earlier writes stay: {text}").into()
    }

    /// Where commands may not cross slots, neither may the script.
    fn check_slot(
        &mut self,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        target: Target,
    ) -> Result<(), &'static str> {
        let home = self.context.caller.database.home();
        let is_mixed = home.is_none() && !self.context.caller.database.is_sharded();
        match (target, self.slot) {
            _ if self.may_restart(Restart::ByRelay)
                && crosses_databases(
                    &self.handle,
                    CommandRef { spec, argv, database: self.context.caller.database },
                ) =>
            {
                Err(OTHER_SLOT)
            }
            (Target::One(OneShard { scope: Scope::Slot, .. }), own) if home.is_some() => {
                if own == home {
                    Ok(())
                } else {
                    Err(OTHER_SLOT)
                }
            }
            // Only the client's node knows how to use several slots of a mixed or partly sharded database.
            (Target::One(OneShard { scope: Scope::Slot, slot, .. }), own) if is_mixed => {
                if own == Some(slot) { Ok(()) } else { Err(OTHER_SLOT) }
            }
            _ if is_mixed => Err(OTHER_SLOT),
            _ if self.view.may_cross_slots => Ok(()),
            _ if self.may_restart(Restart::ByRelay) && reads_unnamed_keys(spec, argv) => Err(OTHER_SLOT),
            (Target::One(OneShard { scope: Scope::Shard, .. }) | Target::All, _) => {
                // A client that relays would take this node's keys for all keys.
                let sees_all = !self.session.kind().relays()
                    && self.view.shard_count == 1
                    && self.context.transaction().may_use_whole_shard();
                if sees_all || !self.is_replicated { Ok(()) } else { Err(WHOLE_KEYSPACE) }
            }
            (Target::One(OneShard { scope: Scope::Slot, slot, .. }), Some(own)) if slot == own => Ok(()),
            (Target::One(OneShard { scope: Scope::Slot, .. }), _) if first_slot(spec, argv).is_none() => {
                Ok(())
            }
            (Target::One(OneShard { scope: Scope::Slot, slot, .. }), _)
                if self.is_replicated
                    && self
                        .handle
                        .enter(self.context.transaction().main_shard())
                        .core
                        .config
                        .redirect(slot)
                        .is_some() =>
            {
                Err(OTHER_NODE)
            }
            (Target::One(OneShard { scope: Scope::Slot, slot, .. }), None) if !self.is_replicated => {
                self.slot = Some(slot);
                Ok(())
            }
            (Target::One(OneShard { scope: Scope::Slot, slot, .. }), None)
                if self.may_restart(Restart::OnSlot) =>
            {
                self.context.restarts_on = Some(slot);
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
        let Context { handle, caller, observer, keyspace, .. } = &mut *self.context;
        if observer.is_tracking() {
            let is_undeclared =
                |key: &[u8]| !self.argv.skip(3).iter().take(self.program.key_count).any(|own| own == key);
            observer.track_keys(handle, CommandRef { spec, argv, database: caller.database }, &is_undeclared);
        }
        let is_at_primary = self.is_replicated && matches!(keyspace, Keyspace::Stored(_));
        if spec.id == CommandId::FlushAll && is_at_primary && caller.database.home().is_some() {
            return Err(FLUSHALL_IN_SCRIPT.into());
        }
        let database = caller.database;
        if let Keyspace::Copied(copies) = keyspace {
            let command = OwnedCommand::of_caller(*caller, spec, argv);
            if database.home().is_none() && is_on_all_keys(spec, argv) {
                self.has_wanted_all_keys = true;
                return Err(ALL_KEYS_WHEN_RELAYED.into());
            }
            copies.prefixes.add_command(command.borrowed());
            // The error alone would let the script's earlier writes commit.
            if spec.is_coordination() || spec.routes_by_other_than_keys() {
                copies.workspace.refuse(NEEDS_PRIMARY);
                return Err(NEEDS_PRIMARY.into());
            }
            self.suspender.wait(copies.fetch_for(handle, &command));
            copies.workspace.execute(&command, caller.version, out);
            return Ok(());
        }
        self.check_slot(spec, argv, target).map_err(|error| self.outside_slot(error))?;
        if let Some(run) = &mut self.watched {
            run.call(&self.handle.enter(self.handle.owner(run.home())).core.tables, spec, argv);
        }
        let had_effects = self.context.has_effects;
        let transaction = self.context.transaction();
        let is_first_write = spec.is_write() && !transaction.has_begun;
        let grows = spec.flags_for(argv).contains(Flags::DENYOOM);
        let slots = || {
            spec.key_indices(argv).map(|index| match target {
                Target::One(OneShard { scope: Scope::Slot, slot, .. }) => slot,
                _ => database.slot_of(argv.get(index)),
            })
        };
        if is_first_write || grows {
            transaction.admit_by_disks(slots(), grows).map_err(Refusal::into_text)?;
        }
        let is_checked = is_first_write && !self.program.has_flags && grows;
        if is_checked && transaction.is_out_of_memory(slots()) {
            return Err(OUT_OF_MEMORY.into());
        }
        if spec.is_write() {
            if !self.has_written && self.handle.node.cannot_save() {
                return Err(CANNOT_SAVE.into());
            }
            if self.registration.as_ref().is_some_and(|run| !run.begin_write()) {
                return Err(KILLED.into());
            }
            self.has_written = true;
            self.context.has_effects = true;
        }
        self.execute_checked(spec, argv, target, out).map_err(|refusal| match refusal {
            Refusal::Answer(text) => text.into(),
            _ if had_effects => self.refused_after_writes(refusal),
            _ => refusal.into_text_for(self.session.is_tls),
        })?;
        self.context.transaction().has_begun |= is_first_write;
        if spec.id == CommandId::FlushAll && self.handle.node.settings().relies_on_saves() {
            self.handle.tell_control(ControlRequest::Save(SaveRequest::BgSaveLater));
        }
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
        let handle = &self.handle;
        let transaction = self.context.transaction();
        let suspender = &mut self.suspender;
        let is_in_home = !transaction.caller.database.is_sharded()
            && matches!(target, Target::One(OneShard { scope: Scope::Slot, .. }));
        let is_wide =
            !is_in_home && uses_all_slots(spec, argv) && (self.view.may_cross_slots || spec.keys.first == 0);
        match target {
            Target::One(OneShard { shard, scope: Scope::Slot, slot })
                if !is_wide && transaction.has_slot(shard, slot) =>
            {
                if spec.is_write() && !transaction.has_begun {
                    transaction.reserve_for(spec, argv, &[shard])?;
                }
            }
            Target::One(OneShard { shard, .. })
                if self.is_replicated && shard != transaction.main_shard() =>
            {
                return Err(Refusal::Answer(OTHER_SLOT.into()));
            }
            _ => {
                if !self.is_replicated {
                    transaction.keep_changes();
                }
                let slots =
                    if is_wide { SlotSet::all(handle) } else { SlotSet::of(handle, key_slots(spec, argv)) };
                let shards: Vec<_> = slots.parts().iter().map(|(shard, _)| *shard).collect();
                suspender.wait(transaction.extend(slots))?;
                if spec.is_write() {
                    transaction.reserve_for(spec, argv, &shards)?;
                }
            }
        }
        if !transaction.copies_in_steps(spec, argv) {
            return transaction.execute(spec, argv, target, out);
        }
        let command = OwnedCommand::of_caller(transaction.caller, spec, argv);
        out.extend(suspender.wait(copy::in_steps(transaction, &command)));
        Ok(())
    }
}

fn is_on_all_keys(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    !spec.routes_by_other_than_keys() && uses_all_slots(spec, argv) && spec.keys.first == 0
}

impl carousel_script::Host for Host<'_> {
    fn call(&mut self, argv: Argv<'_>, version: Version, out: &mut Vec<u8>) {
        self.context.caller.version = version;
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
        let limits = self.limits();
        match self.handle.node.renames.resolve(argv) {
            Resolved::Unchanged => lookup(argv.get(0)).is_some_and(|spec| is_permitted(limits, spec, argv)),
            Resolved::Unknown => false,
            Resolved::Translated(command) => is_permitted(limits, command.spec, command.argv()),
        }
    }

    fn lookup(&mut self, name: &[u8]) -> Option<&'static CommandSpec> {
        self.handle.node.renames.lookup(name)
    }

    fn poll(&mut self) -> ControlFlow<()> {
        point_after(SIMULATED_POLL_INTERVAL);
        if self.context.is_stopped() {
            return ControlFlow::Break(());
        }
        let now_ns = self.handle.now().mono_ns;
        let (began_ns, slice_began_ns) = self.clock_ns.get_or_insert((now_ns, now_ns));
        let elapsed = Duration::from_nanos(now_ns - *began_ns);
        if elapsed < REGISTERED_AFTER {
            return ControlFlow::Continue(());
        }
        let is_slice_over = now_ns >= *slice_began_ns + SLICE.as_nanos() as u64;
        if let Keyspace::Copied(copies) = &mut self.context.keyspace {
            copies.check_time(now_ns);
            if is_slice_over {
                self.suspender.wait(current::yield_now());
                *slice_began_ns = self.handle.now().mono_ns;
            }
            return ControlFlow::Continue(());
        }
        let running = &self.handle.node.scripts.running;
        let name =
            if let Code::Function(function) = &self.program.code { Some(function.name()) } else { None };
        let run = self
            .registration
            .get_or_insert_with(|| running.register(name, self.argv, elapsed, self.has_written));
        if run.is_killed() {
            return ControlFlow::Break(());
        }
        if !is_slice_over {
            return ControlFlow::Continue(());
        }
        let threshold_ms = self.handle.node.settings().busy_reply_threshold_ms;
        let is_busy = threshold_ms > 0 && elapsed.as_millis() >= threshold_ms as u128;
        if is_busy {
            run.mark_busy();
        }
        // An inline transaction has kept its shard until now. Both yields exchange that for slot locks.
        match (self.is_replicated || self.context.is_undoable(), is_busy) {
            (false, _) => self.suspender.wait(self.context.transaction().yield_now()),
            (true, true) => self.suspender.wait(self.context.transaction().yield_frozen()),
            (true, false) => {}
        }
        *slice_began_ns = self.handle.now().mono_ns;
        ControlFlow::Continue(())
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        match level {
            LogLevel::Debug | LogLevel::Verbose => tracing::debug!("script: {text}"),
            LogLevel::Notice => tracing::info!("script: {text}"),
            LogLevel::Warning => tracing::warn!("script: {text}"),
        }
    }
}
