//! `EXEC`: executes queued commands as one transaction.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::rc::Rc;

use carousel_acl::{Context, Reason};
use carousel_admin::{run_connection_command, wait_aof_reply};
use carousel_commands::{DirtyFlag, KeyPlace, OUT_OF_MEMORY, filled_slots};
use carousel_node::clients::session::Session;
use carousel_node::control_request::{ControlRequest, SaveRequest};
use carousel_node::limits;
use carousel_protocol::command_table::{CommandId, EntryId, Flags};
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{ShardId, SlotId};
use carousel_settings::{AppendFsync, Settings};
use carousel_shard::command::OwnedCommand;
use carousel_shard::{CommitWait, Refusal, Shard};
use futures::FutureExt as _;

use super::coordinator::Coordinator;
use super::locks::{Locks, TOO_LONG_TOGETHER, record_bytes_here};
use super::migrate_target::PollGone;
use super::plan::{CROSS_SLOT, Plan, Target, View, first_slot, is_write, may_write, route, uses_all_slots};
use super::squash::{Part, Squashed};
use super::transaction::{Inline, Transaction};
use super::{Failure, caller, each_shard, hooks, migrate, script, split, view};
use crate::Now;
use crate::worker::{ShardHandle, Stopped};

/// The shards of a transaction wait until it ends, and opening sockets and logs takes too long for that.
const NOT_IN_EXEC: &str =
    "ERR CONFIG SET of appendonly, port, peer-port and bind is not possible within a transaction";

/// Most commands that are squashed together, unless they must make one record.
const SQUASHED_MAX: usize = 128;

/// The watched keys of a client, and the flag that a change to one of them sets.
pub(crate) type Watches<'a> = (&'a HashSet<KeyPlace>, &'a DirtyFlag);

/// Queued commands, planned.
pub(crate) struct Exec {
    steps: Vec<(OwnedCommand, Plan)>,
    /// The slots of their keys and of the watched keys.
    slots: Vec<SlotId>,
    /// A command also uses slots that its keys do not name.
    is_all: bool,
}

/// Why an `EXEC` did not run inline.
pub(crate) enum NotInline {
    /// It must wait, or use other shards: see [`Exec::execute_locked`].
    NeedsLocks,
    /// The log has no space for it. This is the reply.
    Aborted(String),
    Refused(Refusal),
}

/// The error of an `EXEC` that fails for a reason of its own.
pub(crate) fn aborted_because(text: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {}", text.strip_prefix("ERR ").unwrap_or(text))
}

impl Exec {
    /// Plans the commands. `None` if they use several slots and may not.
    pub(crate) fn plan(
        commands: Vec<OwnedCommand>,
        watched: &HashSet<KeyPlace>,
        only_shard: Option<ShardId>,
        view: &View,
    ) -> Option<Self> {
        let slots: BTreeSet<_> =
            commands.iter().flat_map(OwnedCommand::slots).chain(watched.iter().map(|key| key.0)).collect();
        let is_all = commands.iter().any(|command| uses_all_slots(command.spec, command.argv()));
        let step = |command: OwnedCommand| {
            let plan = match route(
                command.spec,
                command.argv(),
                first_slot(command.spec, command.argv()),
                only_shard,
                view,
            ) {
                Plan::Script(None) if !view.may_cross_slots => Plan::Script(slots.first().copied()),
                plan => plan,
            };
            (command, plan)
        };
        let steps = commands.into_iter().map(step).collect();
        (slots.len() <= 1 || view.may_cross_slots).then(|| Self {
            steps,
            slots: slots.into_iter().collect(),
            is_all,
        })
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &OwnedCommand> + Clone {
        self.steps.iter().map(|(command, _)| command)
    }

    pub(crate) fn into_commands(self) -> Vec<OwnedCommand> {
        self.steps.into_iter().map(|(command, _)| command).collect()
    }

    /// Executes the commands at once if all keys are on this shard and nothing has to wait. Appends the reply, and returns
    /// what it waits for.
    ///
    /// # Errors
    /// Nothing was executed.
    pub(crate) fn execute_inline(
        &mut self,
        handle: &Rc<ShardHandle>,
        now: Now,
        (session, (watched, dirty)): (&mut Session, Watches<'_>),
        out: &mut Vec<u8>,
    ) -> Result<Vec<CommitWait>, NotInline> {
        let may_wait = |(_, plan): &(_, Plan)| matches!(plan, Plan::Migrate | Plan::Report | Plan::Script(_));
        let is_here = |slot: &SlotId| handle.owner(*slot) == handle.id;
        if self.steps.iter().any(may_wait)
            || !self.slots.iter().all(is_here)
            || self.is_all && handle.shard_count > 1
        {
            return Err(NotInline::NeedsLocks);
        }
        // Waiting for several slots takes a place in each lock queue, or the transaction could starve.
        let refused = |refusal| match refusal {
            Refusal::Locked | Refusal::NotAlone => NotInline::NeedsLocks,
            refusal => NotInline::Refused(refusal),
        };
        let (writes, bytes) = (
            self.commands().any(|command| is_write(command.spec)),
            record_bytes_here(self.commands(), handle),
        );
        {
            let core = handle.core.borrow();
            if self.is_all {
                core.admit_to_all().map_err(refused)?;
                core.admit_all_whole().map_err(refused)?;
            }
            let grows = self
                .commands()
                .any(|command| command.spec.flags_for(command.argv()).contains(Flags::DENYOOM));
            let has_room = match bytes <= limits::WRITE_ARGUMENTS_BYTES_MAX {
                true if writes => {
                    handle.reserve_log(core.turn_log_bytes() + bytes + core.log_bytes_left(grows))
                }
                true => Ok(()),
                false => Err(TOO_LONG_TOGETHER),
            };
            has_room.map_err(|text| NotInline::Aborted(aborted_because(text)))?;
            core.admit_alone(|| {
                self.commands().flat_map(|command| filled_slots(command.spec, command.argv()))
            })
            .map_err(refused)?;
        }
        let mut inline = Inline::begin(handle, now, self.slots.clone(), writes, bytes).map_err(refused)?;
        inline.is_all = self.is_all;
        inline.act(|core| core.expire_watched(now, watched));
        let steps = std::mem::take(&mut self.steps);
        match execute_steps(handle, Transaction::Inline(inline), now, (session, dirty), steps, None, out)
            .now_or_never()
        {
            Some(Ok(Transaction::Inline(inline))) => Ok(inline.end()),
            _ => unreachable!("only scripts make an inline transaction wait"),
        }
    }

    /// Locks the slots, executes the commands and commits. Returns the reply. `exec` is the `EXEC` itself, for `MONITOR`.
    pub(crate) async fn execute_locked(
        self,
        handle: &Rc<ShardHandle>,
        (session, (watched, dirty)): (&mut Session, Watches<'_>),
        exec: &OwnedCommand,
        poll_gone: &mut PollGone<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let locks = Locks::of(handle, self.commands(), self.slots.iter().copied())?;
        let mut c =
            Coordinator::lock(handle, caller(handle, session), locks).await.map_err(
                |failure| match failure {
                    Failure::Refused(Refusal::Answer(text))
                        if text.starts_with("MISCONF") || text == OUT_OF_MEMORY =>
                    {
                        Failure::error(aborted_because(&text))
                    }
                    other => other,
                },
            )?;
        c.is_exec = true;
        let (now, mut out) = (handle.now_at(c.unix_ms), Vec::new());
        for (shard, keys) in split::by_shard(handle, watched.iter().cloned(), |key| key.0) {
            c.act(shard, move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                core.expire_watched(handle.now_at(now.unix_ms), &keys)
            })
            .await?;
        }
        let transaction = Transaction::Locked(Box::new(c));
        let Transaction::Locked(c) =
            execute_steps(handle, transaction, now, (session, dirty), self.steps, Some(poll_gone), &mut out)
                .await?
        else {
            unreachable!("a transaction keeps its locks");
        };
        handle.spread_settings();
        hooks::tell_monitors(handle, session, exec.spec, exec.argv(), handle.now());
        Ok(c.finish().await?.err().unwrap_or(out))
    }
}

/// Executes the commands in order and appends the reply, unless a watched key has changed.
///
/// Under locks, neighbouring commands of single shards are [squashed](Squashed). In a cluster the writes must make one
/// record, so from the first write to the last everything on keys is squashed, except `MIGRATE`.
async fn execute_steps(
    handle: &Rc<ShardHandle>,
    mut transaction: Transaction,
    now: Now,
    (session, dirty): (&mut Session, &DirtyFlag),
    steps: Vec<(OwnedCommand, Plan)>,
    mut poll_gone: Option<&mut PollGone<'_>>,
    out: &mut Vec<u8>,
) -> Result<Transaction, Stopped> {
    if dirty.is_set() {
        ReplyWriter::new(out, session.version).null_array();
        return Ok(transaction);
    }
    ReplyWriter::new(out, session.version).array(steps.len());
    let (view, mut squashed) = (view(handle), Squashed::default());
    let one_record = if view.may_cross_slots { 0..0 } else { span_of_writes(&steps) };
    for (n, (mut command, plan)) in steps.into_iter().enumerate() {
        let (caller, entry, target) = (caller(handle, session), command.entry(), plan.target(&view));
        (command.database, command.counts_as_use) = (caller.database, caller.counts_as_use);
        if let Some(text) = denial_at_exec(handle, session, &command, now) {
            handle.metrics.command_rejected(entry, text.as_bytes());
            ReplyWriter::new(out, caller.version).error(&text);
            continue;
        }
        handle.metrics.command(entry);
        hooks::note_keys(handle, session, command.spec, command.argv());
        if let Transaction::Locked(c) = &mut transaction {
            let may_split = !one_record.contains(&n);
            c.caller = caller;
            c.ready.note_keys_of(&command);
            let squashed_on = match (plan, target) {
                (Plan::Script(slot), _) if handle.has_other_members() => {
                    Some(Some(slot.map_or(handle.id, |slot| handle.owner(slot))))
                }
                (Plan::Copy(_), _) => None,
                (_, Some(Target::One(shard, ..))) => Some(Some(shard)),
                (_, Some(Target::All)) if !may_split => Some(None),
                _ => None,
            };
            let must_follow =
                may_split || matches!(plan, Plan::Migrate | Plan::Script(_)) || target.is_some();
            if if squashed_on.is_some() { may_split && squashed.len() >= SQUASHED_MAX } else { must_follow } {
                squashed.execute(c, out).await?;
            }
            if let Some(shard) = squashed_on {
                hooks::tell_monitors(handle, session, command.spec, command.argv(), now);
                squashed.push(handle, shard, Part { command, plan, caller }, out);
                continue;
            }
        }
        // Reading the clock twice would cost more than a quick command.
        let begun_ns = (!handle.timing().is_together(command.spec)).then(|| handle.now().mono_ns);
        let at = out.len();
        match (plan, target, &mut transaction) {
            (_, Some(target), Transaction::Inline(inline)) => {
                if let Err(refusal) = inline.execute(caller, (command.spec, command.argv()), target, out) {
                    ReplyWriter::new(out, caller.version).error(&refusal.into_text());
                }
            }
            (_, Some(target), Transaction::Locked(c)) => {
                out.extend(Box::pin(c.execute_at(&command, target)).await?)
            }
            (Plan::Migrate, _, Transaction::Locked(c)) => {
                let poll_gone = poll_gone.as_mut().expect("given with the locks");
                out.extend(Box::pin(migrate::execute_within(c, &command, poll_gone)).await?);
            }
            (Plan::Script(slot), ..) => {
                let reply;
                (transaction, reply) =
                    Box::pin(script::execute_within(transaction, caller, command.clone(), slot)).await;
                out.extend(reply);
            }
            (Plan::Reject(_), ..) => ReplyWriter::new(out, caller.version).error(CROSS_SLOT),
            _ => {
                if plan == Plan::Report {
                    Box::pin(each_shard::publish_metrics(handle)).await;
                }
                execute_in_session(&command, session, handle, out, now);
            }
        }
        end_reply(at, entry, out, handle);
        hooks::tell_monitors(handle, session, command.spec, command.argv(), now);
        if let Some(begun_ns) = begun_ns {
            handle.note_time(caller.client, &command, handle.now().mono_ns - begun_ns);
        }
    }
    if let Transaction::Locked(c) = &mut transaction {
        squashed.execute(c, out).await?;
    }
    Ok(transaction)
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
        Reason::Command | Reason::Auth => "execute the command or subcommand",
    };
    Some(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is \
         no longer allowed for the following reason: no permission to {missing}"
    ))
}

/// Counts the reply that begins at `at`. Drops it if the replies before it are over the limit: the client will get none.
pub(super) fn end_reply(at: usize, entry: EntryId, out: &mut Vec<u8>, handle: &ShardHandle) {
    handle.metrics.command_answered(entry, &out[at..]);
    if at > handle.output_bytes_max() {
        out.truncate(at);
    }
}

/// The commands from the first that may write to the last.
fn span_of_writes(steps: &[(OwnedCommand, Plan)]) -> Range<usize> {
    let writes = |(command, _): &(OwnedCommand, Plan)| may_write(command.spec);
    let end = steps.iter().rposition(writes).map_or(0, |last| last + 1);
    steps.iter().position(writes).unwrap_or(end)..end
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
