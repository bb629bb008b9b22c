//! `EXEC`: executes queued commands as one transaction.

use std::collections::HashSet;
use std::rc::Rc;
use std::task::Poll;

use carousel_acl::{Context, Reason};
use carousel_admin::{debug_refusal, run_connection_command, wait_aof_reply};
use carousel_commands::{DirtyFlag, KeyPlace};
use carousel_node::clients::session::Session;
use carousel_node::control_request::{ControlRequest, SaveRequest};
use carousel_protocol::ShardId;
use carousel_protocol::command_table::{CommandId, EntryId};
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_settings::{AppendFsync, Settings};
use carousel_shard::Refusal;
use carousel_shard::command::OwnedCommand;
use futures::FutureExt as _;

use super::migrate_target::PollGone;
use super::plan::{CROSS_SLOT, Plan, View, first_slot, route};
use super::{
    Failure, Footprint, Transaction, caller, copy, detached_session, each_shard, hooks, is_brief, migrate,
    script, view,
};
use crate::Now;
use crate::worker::{ShardHandle, Waits};

/// The shards of a transaction wait until it ends, and opening sockets and logs takes too long for that.
const NOT_IN_EXEC: &str =
    "ERR CONFIG SET of appendonly, port, peer-port and bind is not possible within a transaction";

/// The watched keys of a client, and the flag that a change to one of them sets.
pub(crate) type Watches<'a> = (&'a HashSet<KeyPlace>, &'a DirtyFlag);

/// Queued commands, planned.
pub(crate) struct Exec {
    steps: Vec<(OwnedCommand, Plan)>,
    footprint: Footprint,
    /// The shard of its slot, in a cluster.
    owner: Option<ShardId>,
}

/// Why an `EXEC` did not run at once.
pub(crate) enum NotNow {
    /// It must wait: see [`Exec::execute`].
    Waits(Box<Exec>),
    Refused(Refusal),
}

/// The error of an `EXEC` that fails for a reason of its own.
pub(crate) fn aborted_because(text: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {}", text.strip_prefix("ERR ").unwrap_or(text))
}

impl Exec {
    /// Plans the commands. `None` if they use several slots and may not.
    pub(crate) fn plan(
        handle: &ShardHandle,
        commands: Vec<OwnedCommand>,
        watched: &HashSet<KeyPlace>,
        only_shard: Option<ShardId>,
        view: &View,
    ) -> Option<Self> {
        let requests = commands.iter().map(|command| (command.spec, command.argv()));
        let footprint = Footprint::of(handle, requests, watched.iter().map(|key| key.0));
        let first = footprint.all_named().next();
        if !view.may_cross_slots && footprint.all_named().any(|slot| Some(slot) != first) {
            return None;
        }
        let step = |command: OwnedCommand| {
            let (spec, argv) = (command.spec, command.argv());
            match route(spec, argv, first_slot(spec, argv), only_shard, view) {
                Plan::Script(None) if !view.may_cross_slots => (command, Plan::Script(first)),
                plan => (command, plan),
            }
        };
        let owner = first.filter(|_| handle.has_other_members()).map(|slot| handle.owner(slot));
        Some(Self { steps: commands.into_iter().map(step).collect(), footprint, owner })
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &OwnedCommand> + Clone {
        self.steps.iter().map(|(command, _)| command)
    }

    /// Executes the commands if nothing has to wait. Appends the reply, and returns what it waits for.
    ///
    /// # Errors
    /// Nothing was executed.
    pub(crate) fn execute_now(
        mut self,
        handle: &Rc<ShardHandle>,
        now: Now,
        (session, watches): (&mut Session, Watches<'_>),
        out: &mut Vec<u8>,
    ) -> Result<Waits, NotNow> {
        let may_wait = |(_, plan): &(_, Plan)| match plan {
            Plan::Copy(_) => handle.shard_count > 1,
            plan => matches!(plan, Plan::Migrate | Plan::Report | Plan::Script(_)),
        };
        if self.steps.iter().any(may_wait) || !self.runs_on_this_thread(handle, session) {
            return Err(NotNow::Waits(Box::new(self)));
        }
        let transaction =
            match Transaction::try_begin(handle, caller(handle, session), now, &mut self.footprint) {
                Ok(transaction) => transaction,
                Err(refusal) if refusal.waits() => return Err(NotNow::Waits(Box::new(self))),
                Err(refusal) => return Err(NotNow::Refused(refusal)),
            };
        Ok(execute_steps(transaction, (session, watches), self.steps, None, out)
            .now_or_never()
            .expect("no step waits"))
    }

    /// In a cluster the writes must make one record. On another shard, that takes its mutex from the first command to the last.
    fn runs_on_this_thread(&self, handle: &ShardHandle, session: &Session) -> bool {
        let Some(owner) = self.owner.filter(|owner| *owner != handle.id) else { return true };
        let is_brief = |command: &OwnedCommand| {
            is_brief(&handle.core_of(owner), session.database, command.spec, command.argv())
        };
        self.footprint.only_shard(handle).is_some()
            && handle.try_enter(owner)
            && self.commands().all(is_brief)
    }

    /// Waits for the slots and executes the commands. Returns the reply, and what it waits for.
    pub(crate) async fn execute(
        self,
        handle: &Rc<ShardHandle>,
        (session, watches): (&mut Session, Watches<'_>),
        poll_gone: &mut PollGone<'_>,
    ) -> Result<(Vec<u8>, Waits), Failure> {
        let Some(owner) = self.owner.filter(|owner| *owner != handle.id) else {
            return Ok(self.execute_here(handle, (session, watches), poll_gone).await?);
        };
        // The session travels with the commands, because they may use and change it.
        let mut moved = std::mem::replace(session, detached_session(handle));
        let (watched, dirty) = (watches.0.clone(), watches.1.clone());
        let there = async move |handle: Rc<ShardHandle>| {
            let client = moved.client.clone();
            let mut poll_gone = |_: &mut std::task::Context<'_>| {
                if client.is_there() { Poll::Pending } else { Poll::Ready(()) }
            };
            (self.execute_here(&handle, (&mut moved, (&watched, &dirty)), &mut poll_gone).await, moved)
        };
        let executed;
        (executed, *session) = handle.run_on(owner, there).await?;
        Ok(executed?)
    }

    async fn execute_here(
        self,
        handle: &Rc<ShardHandle>,
        (session, watches): (&mut Session, Watches<'_>),
        poll_gone: &mut PollGone<'_>,
    ) -> Result<(Vec<u8>, Waits), Refusal> {
        let waits = |(_, plan): &(_, Plan)| matches!(plan, Plan::Migrate | Plan::Report | Plan::Copy(_));
        let footprint =
            if self.steps.iter().any(waits) { self.footprint.with_locks() } else { self.footprint };
        let (transaction, mut out) =
            (Transaction::begin(handle, caller(handle, session), footprint).await?, Vec::new());
        let waits =
            execute_steps(transaction, (session, watches), self.steps, Some(poll_gone), &mut out).await;
        Ok((out, waits))
    }
}

/// Executes the commands in order, unless a watched key has changed. Appends the reply, and returns what it waits for. Without
/// `poll_gone`, nothing waits.
async fn execute_steps(
    mut transaction: Transaction,
    (session, (watched, dirty)): (&mut Session, Watches<'_>),
    steps: Vec<(OwnedCommand, Plan)>,
    mut poll_gone: Option<&mut PollGone<'_>>,
    out: &mut Vec<u8>,
) -> Waits {
    let (handle, now) = (&transaction.handle.clone(), transaction.now);
    transaction.begin_exec();
    for key in watched {
        transaction.act(handle.owner(key.0), |core| core.expire_watched(now, [key]));
    }
    if dirty.is_set() {
        ReplyWriter::new(out, session.version).null_array();
        return transaction.finish();
    }
    ReplyWriter::new(out, session.version).array(steps.len());
    let view = view(handle);
    for (mut command, plan) in steps {
        let (caller, entry) = (caller(handle, session), command.entry());
        (command.database, command.counts_as_use, transaction.caller) =
            (caller.database, caller.counts_as_use, caller);
        let (spec, argv) = (command.spec, command.argv());
        let is_debug = spec.id == CommandId::Debug && plan.target(&view).is_some();
        let disabled = || is_debug.then(|| debug_refusal(session, &handle.node)).flatten().map(String::from);
        if let Some(text) = denial_at_exec(handle, session, &command, now).or_else(disabled) {
            handle.metrics.command_rejected(entry, text.as_bytes());
            ReplyWriter::new(out, caller.version).error(&text);
            continue;
        }
        handle.metrics.command(entry);
        hooks::note_keys(handle, session, session.database, spec, argv);
        // Reading the clock twice would cost more than a quick command.
        let begun_ns = (!handle.timing().is_together(spec)).then(|| handle.now().mono_ns);
        let at = out.len();
        match (plan, plan.target(&view), poll_gone.as_mut()) {
            (Plan::Copy(_), _, Some(_)) if transaction.copies_in_steps(spec, argv) => {
                out.extend(Box::pin(copy::in_steps(&mut transaction, &command)).await);
            }
            (_, Some(target), _) => {
                if let Err(refusal) = transaction.execute((spec, argv), target, out) {
                    ReplyWriter::new(out, caller.version).error(&refusal.into_text());
                }
            }
            (Plan::Migrate, _, Some(poll_gone)) => {
                out.extend(Box::pin(migrate::execute_within(&mut transaction, &command, poll_gone)).await);
            }
            (Plan::Script(slot), ..) => {
                // `MONITOR` shows a script before its commands.
                hooks::tell_monitors(handle, session, spec, argv, now);
                let run = Box::pin(script::execute_within(
                    transaction,
                    command.clone(),
                    slot,
                    script::Restart::Never,
                ))
                .await;
                transaction = run.transaction;
                out.extend(run.reply);
            }
            (Plan::Reject(_), ..) => ReplyWriter::new(out, caller.version).error(CROSS_SLOT),
            _ => {
                if plan == Plan::Report && handle.has_other_members() {
                    // Waiting for the other shards would split the record.
                    handle.publish_metrics();
                } else if plan == Plan::Report {
                    transaction.prepare_to_wait();
                    Box::pin(each_shard::publish_metrics(handle)).await;
                }
                execute_in_session(&command, session, handle, out, now);
            }
        }
        end_reply(at, entry, out, handle);
        if !matches!(plan, Plan::Script(_)) {
            hooks::tell_monitors(handle, session, spec, argv, now);
        }
        if let Some(begun_ns) = begun_ns {
            handle.note_time(caller.client, &command, handle.now().mono_ns - begun_ns);
        }
    }
    transaction.finish()
}

/// The error for a queued command that the user may no longer run: its rules have changed, or an `AUTH` came before.
#[inline]
pub(crate) fn denial_at_exec(
    handle: &ShardHandle,
    session: &Session,
    command: &OwnedCommand,
    now: Now,
) -> Option<String> {
    let account = session.login.limits.as_ref()?;
    let denial = account.user.check(command.spec, command.argv()).err()?;
    handle.node.log_denial(account, denial, Context::Multi, session.id, now);
    let missing = match denial.reason() {
        Reason::Key => "touch the specified keys",
        Reason::Channel => "access one of the channels used as arguments",
        Reason::Command | Reason::Auth | Reason::Certificate => "execute the command or subcommand",
    };
    Some(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is \
         no longer allowed for the following reason: no permission to {missing}"
    ))
}

/// Counts the reply that begins at `at`. Drops it if the replies before it are over the limit: the client will get none.
fn end_reply(at: usize, entry: EntryId, out: &mut Vec<u8>, handle: &ShardHandle) {
    handle.metrics.command_answered(entry, &out[at..]);
    if at > handle.output_bytes_max() {
        out.truncate(at);
    } else if exceeds_exec_replies(handle, at) {
        out.truncate(at);
        ReplyWriter::new(out, Version::Resp2).error(EXEC_REPLIES_TOO_LONG);
    }
}

pub(crate) const EXEC_REPLIES_TOO_LONG: &str =
    "LIMIT The command was executed, but the replies of this transaction already have 256 MiB";

/// Whether an `EXEC` whose replies have so many bytes gets no more. An operator's `client-output-buffer-limit` replaces this limit.
pub(crate) fn exceeds_exec_replies(handle: &ShardHandle, bytes: usize) -> bool {
    bytes > carousel_commands::limits::REPEATED_BYTES_MAX && !handle.has_hard_output_limit()
}

/// Executes a command of a transaction that needs no shard. Nothing waits.
pub(crate) fn execute_in_session(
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

/// Schedules a checkpoint that a transaction asks for. It starts after the transaction, and no client waits for it.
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

/// Whether every acknowledged write is already synced.
pub(crate) fn syncs_always(settings: &Settings) -> bool {
    settings.appendonly && settings.appendfsync == AppendFsync::Always
}
