//! `EXEC`: executes queued commands as one transaction.

use std::collections::{BTreeMap, HashSet};
use std::rc::Rc;
use std::task::Poll;

use carousel_acl::Reason;
use carousel_admin::debug_refusal;
use carousel_commands::{DirtyFlag, KeyPlace, Now};
use carousel_node::clients::pubsub::PublicationId;
use carousel_node::clients::session::Session;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{ShardId, SlotId};
use carousel_relay::Options;
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::distributed::REPLY_TOO_LONG;
use carousel_shard::receipts::{LongRead, Replies, Stamp};
use futures::FutureExt as _;

use super::Transaction;
use super::footprint::Footprint;
use crate::execute::command::may_visit;
use crate::execute::context::{Context, Keyspace, Restart};
use crate::execute::messages::Finished;
use crate::execute::migrate_target::PollGone;
use crate::execute::observe::Observer;
use crate::execute::script::Program;
use crate::execute::search::in_transaction::{begin_with_indexes, may_search};
use crate::execute::session::{detached_session, execute_in_session};
use crate::execute::{Failure, Transacted, caller, copy, each_shard, error_reply, migrate, script, view};
use crate::plan::OneShard;
use crate::plan::{CROSS_SLOT, LocalPlan, Target, View, is_debug_on_keys};
use crate::worker::{ShardGuard, ShardHandle};

const EXEC_REPLIES_TOO_LONG: &str =
    "LIMIT The command was executed, but the replies of this transaction already have 256 MiB";

const SENT_TOO_MUCH: &str = carousel_shard::sharding_error!(
    "LIMIT A script that has published 32 MiB cannot start again over several slots. No key was changed"
);

/// The watched keys of a client, and the flag that a change to one of them sets.
pub(crate) type Watches<'a> = (&'a HashSet<KeyPlace>, &'a DirtyFlag);

/// Queued commands, planned.
pub(crate) struct Exec {
    steps: Vec<(OwnedCommand, LocalPlan)>,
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

/// What a client hears of the refusal of its `EXEC`.
pub(crate) fn refusal_of_exec(refusal: Refusal) -> Refusal {
    if refusal.aborts_exec() { Refusal::Answer(aborted_because(&refusal.into_text())) } else { refusal }
}

impl Exec {
    /// Plans the commands. `None` if they use several slots and may not.
    pub(crate) fn plan(
        handle: &ShardHandle,
        commands: Vec<OwnedCommand>,
        watched: &HashSet<KeyPlace>,
        view: &View,
    ) -> Option<Self> {
        let requests = commands.iter().map(|command| (command.spec, command.argv()));
        let footprint = Footprint::of(handle, requests, watched.iter().map(|key| key.0));
        let first = footprint.all_named().next();
        if !view.may_cross_slots && footprint.all_named().any(|slot| Some(slot) != first) {
            return None;
        }
        let step = |command: OwnedCommand| match view.plan_owned(&command) {
            LocalPlan::Script(None) if !view.may_cross_slots => (command, LocalPlan::Script(first)),
            plan => (command, plan),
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
    ) -> Result<Finished, NotNow> {
        let may_wait = |(_, plan): &(_, LocalPlan)| match plan {
            LocalPlan::Copy(_) => handle.shard_count > 1,
            plan => matches!(plan, LocalPlan::Migrate | LocalPlan::Report | LocalPlan::Script(_)),
        };
        if self.steps.iter().any(may_wait) || self.other_thread(handle).is_some() {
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

    /// The thread that must execute it, unless this one can. In a cluster the writes must make one record. On another shard, that takes
    /// its mutex from the first command to the last.
    fn other_thread(&self, handle: &ShardHandle) -> Option<ShardId> {
        self.owner.filter(|owner| {
            let is_brief = |shard: ShardGuard<'_>| {
                self.steps
                    .iter()
                    .all(|(command, plan)| !needs_locks(*plan) && may_visit(&shard, command.borrowed()))
            };
            *owner != handle.id
                && !(self.footprint.only_shard(handle).is_some()
                    && handle.try_enter(*owner).is_some_and(is_brief))
        })
    }

    /// Waits for the slots and executes the commands. Returns the reply, and what it waits for.
    pub(crate) async fn execute(
        self,
        handle: &Rc<ShardHandle>,
        (session, watches): (&mut Session, Watches<'_>),
        poll_gone: &mut PollGone<'_>,
    ) -> Result<Transacted, Failure> {
        let Some(owner) = self.other_thread(handle) else {
            return Ok(self.execute_here(handle, (session, watches), poll_gone).await?);
        };
        // The session travels with the commands, because they may use and change it.
        let mut moved = std::mem::replace(session, detached_session(handle));
        let watched = watches.0.clone();
        let dirty = watches.1.clone();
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
    ) -> Result<Transacted, Refusal> {
        let footprint = if self.steps.iter().any(|(_, plan)| needs_locks(*plan)) {
            self.footprint.with_locks()
        } else {
            self.footprint
        };
        let transaction = Transaction::begin(handle, caller(handle, session), footprint).await?;
        let mut out = Vec::new();
        let finished =
            execute_steps(transaction, (session, watches), self.steps, Some(poll_gone), &mut out).await;
        Ok(Transacted { reply: out, finished })
    }
}

/// Executes the commands in order, unless a watched key has changed. Appends the reply, and returns what it waits for. Without
/// `poll_gone`, nothing waits.
async fn execute_steps(
    mut transaction: Transaction,
    (session, (watched, dirty)): (&mut Session, Watches<'_>),
    steps: Vec<(OwnedCommand, LocalPlan)>,
    poll_gone: Option<&mut PollGone<'_>>,
    out: &mut Vec<u8>,
) -> Finished {
    let handle = &transaction.handle.clone();
    let now = transaction.now;
    transaction.begin_exec();
    for key in watched {
        transaction.act(handle.owner(key.0), |core| core.expire_watched(now, [key]));
    }
    if dirty.is_set() {
        ReplyWriter::new(out, session.version).null_array();
        return Finished { waits: transaction.finish(), messages: None };
    }
    ReplyWriter::new(out, session.version).array(steps.len());
    let context = Context::new(
        handle,
        (transaction.caller, &Observer::of(session)),
        Keyspace::Stored(transaction),
        Restart::Never,
    );
    run_steps(context, steps, (Some(session), poll_gone), out, end_step).await.finish_unrelayed()
}

fn needs_locks(plan: LocalPlan) -> bool {
    matches!(plan, LocalPlan::Migrate | LocalPlan::Report | LocalPlan::Copy(_))
}

/// An `EXEC`, a script or a single command that runs as a transaction on one slot, at the slot's primary.
pub(crate) struct Atomic {
    pub(crate) caller: Caller,
    pub(crate) command: OwnedCommand,
    pub(crate) slot: SlotId,
    /// The options have the queued commands and the watches of an `EXEC`.
    pub(crate) options: Options,
    /// Until when it waits for its slot, monotonic.
    pub(crate) until_ns: u64,
}

/// How an [`Atomic`] request has ended, unless it was refused.
pub(crate) enum Ran {
    /// The request has been executed.
    InSlot(Finished),
    /// A script needs other slots. Nothing has changed.
    NeedsOtherSlots,
}

/// Executes a direct or relayed request as a transaction on its slot, and appends the reply.
///
/// # Errors
/// Nothing was executed.
pub(crate) async fn execute_relayed(
    handle: &Rc<ShardHandle>,
    observer: &Observer,
    Atomic { caller, command, slot, options, until_ns }: Atomic,
    stamp: &mut Stamp,
    out: &mut Vec<u8>,
) -> Result<Ran, Refusal> {
    let spec = command.spec;
    let shard = handle.owner(slot);
    let is_exec = command.spec.id == CommandId::Exec;
    let commands = if is_exec { options.queued } else { vec![command] };
    let footprint = Footprint { until_ns: Some(until_ns), ..Footprint::in_slot(handle, &commands, slot) };
    let writes = footprint.writes;
    let may_reserve = shard == handle.id && handle.has_other_members();
    let searching = commands.iter().find(|command| may_reserve && may_search(handle, command.borrowed()));
    let (mut transaction, _indexes) = match searching {
        Some(command) => {
            let (transaction, indexes) =
                Box::pin(begin_with_indexes(handle, caller, footprint, command.database)).await?;
            (transaction, Some(indexes))
        }
        None => (Transaction::begin(handle, caller, footprint).await?, None),
    };
    if !spec.is_script() {
        transaction.begin_exec();
    }
    let now = transaction.now;
    let start = out.len();
    let mut context =
        Context::new(handle, (caller, observer), Keyspace::Stored(transaction), Restart::ByRelay);
    // A script undoes the earlier commands of its transaction too.
    if is_exec
        && writes
        && let Some(script) = commands.iter().find(|command| may_leave_slot(handle, command))
    {
        context.caller.database = script.database;
        context.begin_undo(slot);
    }
    let admitted = context.transaction().act(shard, |core| {
        core.slots.admit_stamp(slot, stamp)?;
        commands
            .iter()
            .try_for_each(|command| core.admit_database(command.database, command.spec.may_write()))?;
        if let [first, _, ..] = &commands[..]
            && first.database.lasting_home() == Some(slot)
            && let Some(pace) =
                core.tables.prefixes.wants(first.spec.entry().index() as u64 | (commands.len() as u64) << 16)
        {
            let keys =
                commands.iter().flat_map(|one| one.spec.key_indices(one.argv()).map(|at| one.argv().get(at)));
            core.tables.record_transaction(first.database, pace, keys);
        }
        Ok(options
            .watched
            .iter()
            .all(|check| core.transactions().is_unchanged(now, check))
            .then(|| core.effects.pushed()))
    });
    let Ok(Some(effects_before)) = admitted else {
        let waits = context.finish();
        return admitted.map(|_| {
            ReplyWriter::new(out, caller.version).null_array();
            Ran::InSlot(Finished { waits, messages: None })
        });
    };
    if is_exec {
        ReplyWriter::new(out, caller.version).array(commands.len());
    }
    let mut reads = BTreeMap::new();
    let mut position = 0;
    let end = |context: &mut Context, command: OwnedCommand, (out, at): (&mut Vec<u8>, usize), spent_ns| {
        if is_exec {
            if let Some(read) = LongRead::of(command.borrowed(), caller.version, out.len() - at) {
                reads.insert(position, read);
            }
            position += 1;
            end_step(context, command, (out, at), spent_ns);
        }
        if out.len() > handle.settings().output_bytes_max {
            out.splice(at.., error_reply(REPLY_TOO_LONG));
        }
    };
    let mut context = run_steps(
        context,
        steps_on(commands, Target::One(OneShard { shard, scope: Scope::Slot, slot })),
        (None, None),
        out,
        end,
    )
    .await;
    if context.is_stopped() {
        out.truncate(start);
        context.transaction().undo_changes();
        let refusal = match context.messages.has_sent_some() {
            true => Some(Refusal::Answer(SENT_TOO_MUCH.into())),
            false => context.refusal.take(),
        };
        drop(context.finish());
        return refusal.map_or(Ok(Ran::NeedsOtherSlots), Err);
    }
    if context.is_undoable() && !handle.has_other_members() {
        context.transaction().keep_changes();
        Box::pin(context.transaction().extend_to_destinations()).await;
    }
    context.transaction().act(shard, |core| {
        if let effect_count @ 1.. = core.effects.pushed() - effects_before {
            let replies = Replies { reply: &out[start..], is_exec, reads, effect_count: Some(effect_count) };
            core.record_stamp(slot, stamp, replies);
        }
    });
    let id = options.client.publication.map(|(origin, number)| PublicationId { origin, slot, number });
    Ok(Ran::InSlot(context.finish_relayed(slot, id)))
}

/// Whether a command is a script that may need more than the slot of its declared keys.
fn may_leave_slot(handle: &ShardHandle, command: &OwnedCommand) -> bool {
    command.spec.is_script()
        && Program::find(handle, command.spec, command.argv()).is_ok_and(|program| program.may_leave_slot())
}

/// The plans of data commands and scripts whose keys are known to be there.
pub(super) fn steps_on(
    commands: Vec<OwnedCommand>,
    target: Target,
) -> impl Iterator<Item = (OwnedCommand, LocalPlan)> {
    let slot = if let Target::One(OneShard { slot, .. }) = target { Some(slot) } else { None };
    commands.into_iter().map(move |command| {
        if command.spec.is_script() {
            (command, LocalPlan::Script(slot))
        } else {
            (command, LocalPlan::Data(target))
        }
    })
}

/// Executes commands in order. Only those of a client of this node need its session. `end` gets each command that has run, with the
/// start of its reply and its nanoseconds.
pub(super) async fn run_steps(
    mut context: Box<Context>,
    steps: impl IntoIterator<Item = (OwnedCommand, LocalPlan)>,
    (mut session, mut poll_gone): (Option<&mut Session>, Option<&mut PollGone<'_>>),
    out: &mut Vec<u8>,
    mut end: impl FnMut(&mut Context, OwnedCommand, (&mut Vec<u8>, usize), u64),
) -> Box<Context> {
    let handle = &context.handle.clone();
    let view = view(handle, context.caller.only_shard);
    let now = handle.now();
    let mut since_ns = now.mono_ns;
    for (mut command, plan) in steps {
        if let Some(session) = &session {
            context.caller = caller(handle, session);
            context.observer = Observer::of(session);
            command.database = session.database;
            command.counts_as_use = session.counts_as_use;
            if let Some(text) = refusal_at_exec(handle, session, &command) {
                context.observer.rejected(handle, Some(command.entry()), text.as_bytes());
                out.extend(error_reply(&text));
                continue;
            }
            context.observer.track(handle, command.borrowed());
        }
        context.caller.database = command.database;
        context.caller.counts_as_use = command.counts_as_use;
        let spec = command.spec;
        let argv = command.argv();
        let at = out.len();
        context.has_effects |= spec.is_write();
        match (plan, plan.target(&view), poll_gone.as_mut()) {
            (LocalPlan::Script(slot), ..) => {
                context.observer.show(handle, command.borrowed(), false);
                match Program::find(handle, spec, argv) {
                    Ok(program) => {
                        (context, command) = script::run(context, program, command, slot, out).await
                    }
                    Err(text) => out.extend(error_reply(&text)),
                }
            }
            _ if session.is_none() && spec.is_publish() => context.publish(command.clone(), false, out),
            _ if spec.is_publish() && handle.takes_message(&command) => {
                context.publish_unrelayed(command.clone(), out)
            }
            _ if spec.is_query() => out.extend(Box::pin(context.query(command.clone(), false)).await),
            _ if let Keyspace::Copied(copies) = &mut context.keyspace => {
                copies.workspace.execute(&command, context.caller.version, out)
            }
            (LocalPlan::Copy(_), _, Some(_)) if context.transaction().copies_in_steps(spec, argv) => {
                out.extend(Box::pin(copy::in_steps(context.transaction(), &command)).await);
            }
            (_, Some(target), _) => {
                if let Err(refusal) = context.transaction().execute(spec, argv, target, out) {
                    out.extend(error_reply(&refusal.into_text_for(context.caller.is_tls)));
                }
            }
            (LocalPlan::Migrate, _, Some(poll_gone)) => {
                out.extend(
                    Box::pin(migrate::execute_within(context.transaction(), &command, poll_gone)).await,
                );
            }
            (LocalPlan::CrossSlot, ..) => out.extend(error_reply(CROSS_SLOT)),
            _ => {
                if plan == LocalPlan::Report && handle.has_other_members() {
                    // Waiting for the other shards would split the record.
                    handle.publish_metrics();
                } else if plan == LocalPlan::Report {
                    context.transaction().prepare_to_wait();
                    Box::pin(each_shard::publish_metrics(handle)).await;
                }
                let session = session.as_mut().expect("only a client of this node has such commands");
                execute_in_session(&command, session, handle, out, now);
                command.database = session.database;
            }
        }
        if context.is_stopped() {
            break;
        }
        let began_ns = std::mem::replace(&mut since_ns, handle.now().mono_ns);
        end(&mut context, command, (out, at), since_ns - began_ns);
    }
    context
}

/// Observes a command of an `EXEC`. Drops its reply if the earlier ones are over the limit: the client will get none.
fn end_step(
    Context { handle, observer, .. }: &mut Context,
    command: OwnedCommand,
    (out, at): (&mut Vec<u8>, usize),
    spent_ns: u64,
) {
    observer.ran(handle, command.borrowed(), &out[at..], Some(spent_ns));
    if at > handle.settings().output_bytes_max {
        out.truncate(at);
    } else if at > carousel_commands::limits::REPEATED_BYTES_MAX && !handle.settings().has_hard_output_limit {
        out.splice(at.., error_reply(EXEC_REPLIES_TOO_LONG));
    }
}

/// The error for a queued command that the user may no longer run: its rules have changed, or an `AUTH` came before.
#[inline]
pub(crate) fn refusal_at_exec(
    handle: &ShardHandle,
    session: &Session,
    command: &OwnedCommand,
) -> Option<String> {
    if is_debug_on_keys(command.spec, command.argv())
        && let Some(text) = debug_refusal(session, &handle.node)
    {
        return Some(text.into());
    }
    let account = session.login.limits.as_ref()?;
    let denial = account.user.check(command.spec, command.argv(), command.database).err()?;
    Observer::of(session).denied(handle, account, command.borrowed(), carousel_acl::Context::Multi);
    let missing = match denial.reason() {
        Reason::Key => " to touch the specified keys",
        Reason::Channel => " to access one of the channels used as arguments",
        Reason::Command | Reason::Auth | Reason::Certificate => " to execute the command or subcommand",
        Reason::Database => "",
    };
    Some(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is \
         no longer allowed for the following reason: no permission{missing}"
    ))
}
