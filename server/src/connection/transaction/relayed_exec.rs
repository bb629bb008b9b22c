//! `EXEC` for a client that relays.
//!
//! The commands on keys are relayed as one transaction. The others run in their order after it has committed, so a subscriber that
//! gets a message finds the writes. A command on all keys cannot be part of it, and may only stand at either end.
//!
//! In an unsharded database, messages travel with the transaction, and its primary sends them after the commit.

use std::future::{Future, ready};
use std::rc::Rc;

use carousel_commands::data::exec::database_of;
use carousel_commands::{Now, is_flush};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Version;
use carousel_relay::{Description, Options, Reach, Traits};
use carousel_shard::command::{CommandRef, OwnedCommand};
use carousel_shard::merge::elements;
use futures::FutureExt as _;
use futures::future::{Either, join_all};

use super::multi::Multi;
use crate::connection::apart;
use crate::connection::facts::Circumstances;
use crate::connection::flow::{Begun, Flow, Task, later};
use crate::connection::input::Input;
use crate::connection::pipeline::Pipeline;
use crate::connection::requester::Requester;
use crate::connection::waiting::WaitingClient;
use crate::execute::observe::Observer;
use crate::execute::script::Program;
use crate::execute::session::login_after;
use crate::execute::transaction::exec::{aborted_because, refusal_at_exec};
use crate::execute::{error_reply, reply_of};
use crate::plan::{Apart, Incoming, QueuedPlan};
use crate::relay::transaction::across::RelayedWatch;
use crate::relay::{Router, describe};
use crate::worker::ShardHandle;

const BETWEEN_KEYS: &str = carousel_shard::sharding_error!(
    "in a sharded database, KEYS, SCAN, DBSIZE and RANDOMKEY must come before or after the commands on \
                            keys, and a flush after them"
);

/// In an unsharded database, no other command needs all slots.
const FLUSHALL_BEFORE_KEYS: &str =
    "FLUSHALL must come after the commands on keys. Send it before MULTI, or use FLUSHDB";

const TWO_USERS: &str =
    "its scripts or searches would run as different users. Log in before the first of them";

/// Where a queued command gets its reply.
enum Part {
    /// In the transaction, which takes the command. One that [its primary checks](is_checked_at_primary) has its user, unless that
    /// may do everything.
    OnKeys(Option<OwnedCommand>, Option<String>),
    /// Afterwards.
    Later(OwnedCommand, Apart),
    /// The command has run, and has this reply.
    Known(OwnedCommand, Vec<u8>),
}

impl Part {
    fn is_on_keys(&self) -> bool {
        matches!(self, Self::OnKeys(..))
    }

    fn checked_user(&self) -> Option<&Option<String>> {
        match self {
            Self::OnKeys(Some(command), user) if is_checked_at_primary(command.spec) => Some(user),
            _ => None,
        }
    }
}

/// The commands that the transaction has yet to take.
fn on_keys(parts: &[Part]) -> impl Iterator<Item = &OwnedCommand> {
    parts.iter().filter_map(|part| if let Part::OnKeys(command, _) = part { command.as_ref() } else { None })
}

/// Whether the keys that a command uses are known only when it runs.
fn is_checked_at_primary(spec: &CommandSpec) -> bool {
    spec.is_script() || spec.is_query()
}

/// The commands on keys of an `EXEC`, as one request of the relay.
struct Transaction {
    traits: Traits,
    options: Options,
    /// The client's watch, which ends after the request.
    watch: Option<RelayedWatch>,
}

/// Relays an `EXEC`. The connection waits for it only if one of its commands needs the session.
pub(super) fn start(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
    now: Now,
    request: &Incoming<'_>,
    commands: Vec<OwnedCommand>,
) -> Flow {
    let version = requester.session.version;
    let has_watches = !multi.watches().is_empty();
    if multi.dirty_flag().is_set()
        || has_watches && !multi.reroute_watches(&requester.handle.node.map().state.databases)
    {
        return pipeline.reply(version, |out| out.null_array());
    }
    if commands.is_empty() && !has_watches {
        return pipeline.reply(version, |out| out.array(0));
    }
    let mut parts = sort_out(requester, pipeline, multi, commands);
    let mut users = parts.iter().filter_map(Part::checked_user);
    if users.next().is_some_and(|first| users.any(|user| user != first)) {
        return pipeline.fail(&aborted_because(TWO_USERS));
    }
    // A script that has been flushed meanwhile gets its error when it is to run.
    let unknown = Description { reach: Reach::Any, traits: Traits { writes: true, ..Traits::default() } };
    let described =
        describe(&requester.router, on_keys(&parts).map(OwnedCommand::borrowed), &multi.relayed_slots());
    let Description { reach, mut traits } = described.unwrap_or(unknown);
    if let Reach::Slot(slot) = reach
        && requester.handle.has_other_members()
        && include_messages(multi, &mut parts, slot)
    {
        traits = traits.with_message();
    }
    let has_sequel = !parts.iter().all(Part::is_on_keys);
    let needs_session = |part: &Part| matches!(part, Part::Later(_, apart) if *apart != Apart::Publish);
    // `MONITOR` shows a relayed command once it has run, and the others must not overtake it.
    if parts.iter().any(needs_session) || has_sequel && !requester.handle.node.monitors.is_empty() {
        return later(Task::ExecInParts(ExecInParts { parts, description: Description { reach, traits } }));
    }
    let Transaction { traits, options, watch } = take_transaction(requester, multi, &mut parts, traits);
    // Its commands may have come with earlier batches.
    pipeline.count_at_least(options.queued.iter().map(OwnedCommand::len_bytes).sum());
    let description = Description { reach, traits: Traits { has_sequel, ..traits } };
    let exec = CommandRef { spec: request.spec, argv: request.argv, database: requester.database() };
    if !has_sequel
        && let Some(own) =
            pipeline.slot_for_direct_transaction(requester, now, &description, exec, &options.queued)
    {
        if let Some(watch) = watch {
            pipeline
                .with_relay(requester, |relay| relay.attached_to(relay.sender.next_id()).watch = Some(watch));
        }
        return pipeline.run_transaction_directly(requester, now, &own, traits, exec, Some(options));
    }
    let id = pipeline.relay_in_batch(requester, description, exec.spec, exec.argv, Some(options));
    if has_sequel || watch.is_some() {
        let router = requester.router.clone();
        let observer = requester.observer.clone();
        let handle = requester.handle.clone();
        let sequel = move |reply| complete(&handle, &router, &observer, parts, reply).boxed_local();
        pipeline.with_relay(requester, |relay| {
            let attached = relay.attached_to(id);
            attached.watch = watch;
            attached.sequel = Some(Box::new(sequel));
        });
    }
    Ok(Begun::PassedOn)
}

/// An `EXEC` with commands that need the session.
pub(in crate::connection) struct ExecInParts {
    parts: Vec<Part>,
    /// The description of its commands on keys.
    description: Description,
}

impl ExecInParts {
    /// Executes the `EXEC`, and returns its reply.
    pub(in crate::connection) async fn execute(
        self,
        requester: &mut Requester,
        pipeline: &Pipeline,
        multi: &mut Multi,
        input: &mut Input,
        exec: &OwnedCommand,
    ) -> Vec<u8> {
        let Self { mut parts, description: Description { reach, traits } } = self;
        let first = parts.iter().position(Part::is_on_keys);
        let last = parts.iter().rposition(Part::is_on_keys);
        for (index, part) in parts.iter_mut().enumerate().take(last.unwrap_or(0)) {
            if let Part::Later(command, Apart::AllKeys(_)) = part {
                if Some(index) > first || is_flush(command.spec) {
                    let is_unsharded = command.database.home().is_some();
                    let text = if is_unsharded { FLUSHALL_BEFORE_KEYS } else { BETWEEN_KEYS };
                    return error_reply(&aborted_because(text));
                }
                execute_part(requester, part).await;
            }
        }
        let Transaction { traits, options, watch } = take_transaction(requester, multi, &mut parts, traits);
        let options = Options { is_part: true, ..options };
        let id =
            pipeline.relay(requester, Description { reach, traits }, exec.spec, exec.argv(), Some(options));
        let reply = WaitingClient { requester, pipeline, input }.relayed_reply(id).await.reply;
        if let Some(watch) = watch {
            watch.end();
        }
        if elements(&reply).is_some() {
            for part in &mut parts {
                execute_part(requester, part).await;
            }
        }
        complete(&requester.handle, &requester.router, &requester.observer, parts, reply).await
    }
}

async fn execute_part(requester: &mut Requester, part: &mut Part) {
    if let Part::Later(command, apart) = part {
        let reply = apart::execute_queued(requester, command, *apart).await;
        *part = Part::Known(command.clone(), reply);
    }
}

/// Makes the messages part of a transaction on one slot, if that is the home of its one database. Returns whether it has.
fn include_messages(multi: &Multi, parts: &mut [Part], slot: SlotId) -> bool {
    let is_message = |part: &Part| matches!(part, Part::Later(_, Apart::Publish));
    let Some(last) = parts.iter().rposition(is_message) else { return false };
    // These run after the commit, and a message must not overtake them.
    let comes_first = |part: &Part| match part {
        Part::Later(command, _) => is_flush(command.spec) || command.spec.flags.contains(Flags::SUBSCRIPTION),
        _ => false,
    };
    let watched = multi.watches().iter().map(|(_, database, _)| *database);
    let databases = || on_keys(parts).map(|command| command.database).chain(watched.clone());
    let Some(database) = databases().next().filter(|first| first.lasting_home() == Some(slot)) else {
        return false;
    };
    if databases().any(|other| other != database) || parts[..last].iter().any(comes_first) {
        return false;
    }
    for part in parts {
        if let Part::Later(message, Apart::Publish) = part {
            *part = Part::OnKeys(Some(OwnedCommand::of(message.spec, database, message.argv())), None);
        }
    }
    true
}

/// Takes the commands on keys, and the client's watch.
fn take_transaction(
    requester: &Requester,
    multi: &mut Multi,
    parts: &mut [Part],
    traits: Traits,
) -> Transaction {
    let user = parts.iter().find_map(Part::checked_user).cloned().flatten();
    let queued: Vec<_> = parts
        .iter_mut()
        .filter_map(|part| if let Part::OnKeys(command, _) = part { command.take() } else { None })
        .collect();
    for command in &queued {
        requester.observer.track(&requester.handle, command.borrowed());
    }
    let (watched, watch) = multi.hand_over_watch();
    let traits = Traits { queued: queued.len() as u32, ..traits };
    Transaction { traits, options: Options { queued, watched, user, ..Options::default() }, watch }
}

/// Plans each command, in the database that an earlier `SELECT` has chosen. Its rights are those after the earlier logins.
fn sort_out(
    requester: &mut Requester,
    pipeline: &Pipeline,
    multi: &Multi,
    commands: Vec<OwnedCommand>,
) -> Vec<Part> {
    let mut database = requester.database();
    let mut own_login = None;
    let part_of = |mut command: OwnedCommand| {
        command.database = database;
        command.counts_as_use = requester.session.counts_as_use;
        let spec = command.spec;
        let handle = &requester.handle;
        let plan = match refusal_at_exec(handle, &requester.session, &command) {
            Some(text) => QueuedPlan::Refuse(text.into()),
            None => requester.planner().plan_queued(&command, &Circumstances { requester, pipeline, multi }),
        };
        let reply = match plan {
            QueuedPlan::Refuse(text) => error_reply(&text),
            QueuedPlan::OnKeys
                if spec.is_script()
                    && let Err(text) = Program::find(handle, spec, command.argv()) =>
            {
                error_reply(&text)
            }
            QueuedPlan::OnKeys => {
                let user = if is_checked_at_primary(spec) { requester.user_name() } else { None };
                return Part::OnKeys(Some(command), user);
            }
            QueuedPlan::AtOnce => apart::in_session(requester, &command),
            QueuedPlan::Apart(apart) => {
                let argv = command.argv();
                if spec.id == CommandId::Select
                    && let Ok(selected) = database_of(argv.get(1), handle.node.settings().databases)
                {
                    database = handle.node.map().state.databases.route(selected);
                } else if let Some(login) = login_after(&command, handle) {
                    own_login.get_or_insert(std::mem::replace(&mut requester.session.login, login));
                } else if spec.id == CommandId::Script && argv.get(1).eq_ignore_ascii_case(b"LOAD") {
                    // A later command of this transaction may run it.
                    apart::in_session(requester, &command);
                }
                command.database = database;
                return Part::Later(command, apart);
            }
        };
        Part::Known(command, reply)
    };
    let parts = commands.into_iter().map(part_of).collect();
    // A login takes effect only if the transaction runs.
    if let Some(login) = own_login {
        requester.session.login = login;
    }
    parts
}

/// Sends the remaining messages now, and puts all replies in order. `reply` is that of the transaction, and stays if that has not run.
fn complete(
    handle: &ShardHandle,
    router: &Rc<Router>,
    observer: &Observer,
    parts: Vec<Part>,
    reply: Vec<u8>,
) -> impl Future<Output = Vec<u8>> + use<> {
    let Some(mut on_keys) = elements(&reply) else { return Either::Left(ready(reply.clone())) };
    let head = reply_of(Version::Resp2, |out| out.array(parts.len()));
    let reply_to = |part| match part {
        Part::OnKeys(..) => Either::Left(ready(on_keys.next().unwrap_or_default().to_vec())),
        Part::Later(message, _) => Either::Right(router.publish(&message, Some(observer))),
        Part::Known(command, reply) => {
            observer.ran(handle, command.borrowed(), &reply, Some(0));
            Either::Left(ready(reply))
        }
    };
    Either::Right(
        join_all(parts.into_iter().map(reply_to)).map(move |replies| [head, replies.concat()].concat()),
    )
}
