//! Executes the commands and scripts of a transaction over several slots, on copies of their keys.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;

use carousel_acl::Account;
use carousel_commands::data::exec::database_of;
use carousel_commands::{Case, OUT_OF_MEMORY, glob_match};
use carousel_node::clients::pubsub::Kind;
use carousel_node::clients::session::Session;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_runtime::current;
use carousel_script::LogLevel;
use carousel_settings::Resolved;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::{BYTES_MAX, Computation, Computed, Workspace};

use super::transaction::MIXES_DATABASES;
use crate::dispatch::coroutine::Suspender;
use crate::dispatch::exec::execute_in_session;
use crate::dispatch::plan::{Plan, View, is_script, uses_all_slots};
use crate::dispatch::script::host::{
    NOT_ALLOWED, SLICE, UNKNOWN, check_flags, is_publish, log, permits, plan_call,
};
use crate::dispatch::script::{Interpreter, Program, with_interpreter};
use crate::dispatch::view;
use crate::worker::ShardHandle;

/// How long the scripts of one transaction may run. Their keys are held meanwhile.
const RUN_NS_MAX: u64 = 1_000_000_000;

/// See [`count_copies`].
const HINT_BYTES: u64 = 64 << 20;

const TOO_SLOW: &str = "LIMIT A script over several slots may run for at most 1 s. Nothing was changed";
const REPLIES_TOO_LONG: &str = "LIMIT The replies exceed client-output-buffer-limit. Nothing was changed";
const MESSAGES_TOO_LONG: &str =
    "LIMIT A script over several slots may publish at most 64 MiB. Nothing was changed";
const WHOLE_KEYSPACE: &str = "ERR On the proxy port a script cannot run this command on all keys";

/// What goes from one command of a computation to the next. It is boxed, because at most 1 KiB can be moved to a script's stack.
struct State {
    handle: Rc<ShardHandle>,
    workspace: Workspace,
    /// The scripts' `PUBLISH` commands. They take effect only if the transaction commits.
    messages: Vec<OwnedCommand>,
    message_bytes: usize,
    until_ns: u64,
}

/// Returns the result, and the messages to publish once the transaction has committed.
pub(super) async fn compute(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    mut computation: Computation,
) -> (Computed, Vec<OwnedCommand>) {
    let now = handle.now();
    count_copies(handle, &computation);
    let workspace = handle.core.borrow_mut().workspace(now, &mut computation);
    let until_ns = handle.now().mono_ns + RUN_NS_MAX;
    let mut state = Some(Box::new(State {
        handle: handle.clone(),
        workspace,
        messages: Vec::new(),
        message_bytes: 0,
        until_ns,
    }));
    let (mut replies, mut reply_bytes) = (Vec::new(), 0);
    for command in computation.commands {
        let Some(current) = state.as_mut().filter(|state| !state.workspace.is_stopped()) else { break };
        let (version, mut reply) = (computation.version, Vec::new());
        match is_script(command.spec).then(|| Program::find(handle, &command)) {
            None => current.workspace.execute(&command, version, &mut reply),
            Some(Err(text)) => ReplyWriter::new(&mut reply, version).error(&text),
            Some(Ok(program)) => {
                let (database, counts_as_use) = (command.database, command.counts_as_use);
                let caller = Caller { database, counts_as_use, version, ..caller };
                let run =
                    move |interpreter: &mut Interpreter, suspender: Suspender<'_>, state: Box<State>| {
                        state.run(interpreter, suspender, caller, (&program, &command))
                    };
                let (after, out) = with_interpreter(handle, state.take().expect("seen above"), run)
                    .await
                    .unwrap_or_else(|mut state| {
                        state.workspace.refuse(OUT_OF_MEMORY);
                        (state, Vec::new())
                    });
                (state, reply) = (Some(after), out);
            }
        }
        reply_bytes += reply.len();
        if let Some(state) = state.as_mut().filter(|_| reply_bytes > handle.output_bytes_max()) {
            state.workspace.refuse(REPLIES_TOO_LONG);
        }
        replies.push(reply);
    }
    let State { workspace, messages, .. } = *state.expect("put back after each script");
    (workspace.finish(replies), messages)
}

/// Counts the copied bytes, and logs a hint when their total reaches [`HINT_BYTES`] and each time it has doubled.
fn count_copies(handle: &ShardHandle, computation: &Computation) {
    let (counter, bytes) = (&handle.metrics.transaction_copied_bytes, computation.copied_bytes() as u64);
    let before = counter.get();
    counter.add(bytes);
    if let Some(command) = computation.commands.first()
        && (before + bytes) / HINT_BYTES > 0
        && (before / HINT_BYTES).checked_ilog2() != ((before + bytes) / HINT_BYTES).checked_ilog2()
    {
        tracing::warn!(
            "Scripts and commands over several slots have copied {} MiB of values, most recently {} in database {}. \
             To avoid copies, give their keys the same hash tag, or use an unsharded database (cluster-admin database unshard)",
            (before + bytes) >> 20,
            command.spec.name.to_uppercase(),
            command.database,
        );
    }
}

impl State {
    fn run(
        mut self: Box<Self>,
        Interpreter { engine, session }: &mut Interpreter,
        suspender: Suspender<'_>,
        caller: Caller,
        (program, command): (&Program, &OwnedCommand),
    ) -> (Box<Self>, Vec<u8>) {
        let (handle, mut reply) = (self.handle.clone(), Vec::new());
        session.is_proxy = true;
        let mut host = Host {
            view: View { is_busy: false, may_cross_slots: true, ..view(&handle) },
            limits: handle.node.limits_of(caller.user),
            slice_began_ns: handle.now().mono_ns,
            state: &mut self,
            caller,
            program,
            session,
            suspender,
        };
        program.run(engine, command.argv(), caller.version, &mut host, &mut reply);
        (self, reply)
    }
}

struct Host<'a, 's> {
    state: &'a mut State,
    view: View,
    caller: Caller,
    limits: Option<Arc<Account>>,
    program: &'a Program,
    session: &'a mut Session,
    suspender: Suspender<'s>,
    slice_began_ns: u64,
}

impl Host<'_, '_> {
    fn execute(&mut self, argv: Argv<'_>, out: &mut Vec<u8>) -> Result<(), Cow<'static, str>> {
        let State { handle, workspace, messages, message_bytes, .. } = &mut *self.state;
        let (spec, plan) = plan_call(handle, argv, self.caller, self.limits.as_deref(), &self.view)?;
        check_flags(self.program, spec, argv)?;
        let (command, version) = (OwnedCommand::of_caller(self.caller, spec, argv), self.caller.version);
        match plan {
            Plan::Session if is_publish(spec) => {
                ReplyWriter::new(out, version).integer(receivers_here(handle, spec, argv.get(1)) as i64);
                *message_bytes += command.memory_bytes();
                if *message_bytes > BYTES_MAX {
                    workspace.refuse(MESSAGES_TOO_LONG)
                } else {
                    messages.push(command)
                }
            }
            Plan::Session | Plan::Report => {
                let selected =
                    (spec.id == CommandId::Select).then(|| database_of(argv.get(1), u16::MAX).ok()).flatten();
                if selected.is_some_and(|selected| {
                    handle.node.map().state.databases.route(selected).home().is_some()
                }) {
                    return Err(MIXES_DATABASES.into());
                }
                (self.session.database, self.session.version) = (self.caller.database, version);
                execute_in_session(&command, self.session, handle, out, handle.now());
                self.caller.database = self.session.database;
            }
            _ if plan.target(&self.view).is_none() || spec.routes_by_other_than_keys() => {
                return Err(NOT_ALLOWED.into());
            }
            _ if uses_all_slots(spec, argv) && spec.keys.first == 0 => return Err(WHOLE_KEYSPACE.into()),
            _ => workspace.execute(&command, version, out),
        }
        Ok(())
    }
}

/// The subscriptions on this node that a message would match.
fn receivers_here(handle: &ShardHandle, spec: &CommandSpec, channel: &[u8]) -> usize {
    let pubsub = &handle.node.pubsub;
    if spec.id == CommandId::SPublish {
        return pubsub.subscriber_count(Kind::ShardChannel, channel, None);
    }
    let patterns = pubsub.names(Kind::Pattern, None, None);
    let matching = patterns.iter().filter(|pattern| glob_match(pattern, channel, Case::Sensitive));
    pubsub.subscriber_count(Kind::Channel, channel, None)
        + matching.map(|pattern| pubsub.subscriber_count(Kind::Pattern, pattern, None)).sum::<usize>()
}

impl carousel_script::Host for Host<'_, '_> {
    fn call(&mut self, argv: Argv<'_>, version: Version, out: &mut Vec<u8>) {
        self.caller.version = version;
        let executed = match self.state.handle.node.renames.resolve(argv) {
            Resolved::Unchanged => self.execute(argv, out),
            Resolved::Unknown => Err(UNKNOWN.into()),
            Resolved::Translated(command) => self.execute(command.argv(), out),
        };
        if let Err(text) = executed {
            ReplyWriter::new(out, version).error(&text);
        }
    }

    fn permits(&mut self, argv: Argv<'_>) -> bool {
        permits(&self.state.handle, self.limits.as_deref(), argv)
    }

    fn lookup(&mut self, name: &[u8]) -> Option<&'static CommandSpec> {
        self.state.handle.node.renames.lookup(name)
    }

    fn poll(&mut self) -> ControlFlow<()> {
        let State { handle, workspace, until_ns, .. } = &mut *self.state;
        let now_ns = handle.now().mono_ns;
        if now_ns > *until_ns {
            workspace.refuse(TOO_SLOW);
        } else if now_ns > self.slice_began_ns + SLICE.as_nanos() as u64 {
            self.suspender.wait(current::yield_now());
            self.slice_began_ns = handle.now().mono_ns;
        }
        if workspace.is_stopped() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        log(level, text);
    }
}
