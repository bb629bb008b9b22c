//! `EXEC` for a client that relays.
//!
//! The commands on keys are relayed as one transaction. The others run in their order after it has committed, so a subscriber that
//! gets a message finds the writes. A command on all keys cannot be part of it, and may only stand at either end.
//!
//! In an unsharded database, messages travel with the transaction, and its primary sends them after the commit.

use carousel_shard::command::CommandRef;
use std::future::{Future, ready};
use std::rc::Rc;

use carousel_commands::data::exec::database_of;
use carousel_commands::{Now, is_flush};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Group};
use carousel_protocol::resp::{Argv, Version};
use carousel_relay::{Description, Options, Reach, Traits};
use carousel_shard::command::OwnedCommand;
use carousel_shard::merge::elements;
use futures::FutureExt as _;
use futures::future::{Either, join_all};

use crate::connection::input::Input;
use crate::connection::replica_port::{READ_ONLY, is_write_at_replica};
use crate::connection::request::{Begun, Flow, later};
use crate::connection::serve::Connection;
use crate::connection::work::Task;
use crate::execute::observe::Observer;
use crate::execute::script::Program;
use crate::execute::search::in_transaction::NOT_UNSHARDED;
use crate::execute::session::{execute_in_session, login_after};
use crate::execute::transaction::exec::{aborted_because, refusal_at_exec};
use crate::execute::{error_reply, reply_of};
use crate::plan::{Plan, Relayed, route_owned};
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

const BATCH_IN_EXEC: &str =
    carousel_shard::sharding_error!("ERR CO.EXEC over several slots is not allowed inside a transaction");

const DEBUG_IN_EXEC: &str =
    "ERR this DEBUG subcommand is not allowed inside a transaction where a cluster answers as one server";

const TWO_USERS: &str =
    "its scripts or searches would run as different users. Log in before the first of them";

/// Where a queued command gets its reply.
pub(crate) enum Part {
    /// In the transaction, which takes the command. One that [its primary checks](is_checked_at_primary) has its user, unless that
    /// may do everything.
    OnKeys(Option<OwnedCommand>, Option<String>),
    /// Afterwards.
    Later(OwnedCommand, Plan),
    /// It has run, and has this reply.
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

impl Connection {
    /// Relays an `EXEC`. The connection waits for it only if one of its commands needs the session.
    pub(super) fn relay_exec(
        &mut self,
        now: Now,
        (spec, argv): (&'static CommandSpec, Argv<'_>),
        commands: Vec<OwnedCommand>,
    ) -> Flow {
        if self.multi.dirty_flag().is_set()
            || !self.multi.watches().is_empty()
                && !self.multi.reroute_watches(&self.handle.node.map().state.databases)
        {
            return self.reply(|out| out.null_array());
        }
        if commands.is_empty() && self.multi.watches().is_empty() {
            return self.reply(|out| out.array(0));
        }
        let mut parts = self.sort_out(commands);
        let mut users = parts.iter().filter_map(Part::checked_user);
        if users.next().is_some_and(|first| users.any(|user| user != first)) {
            return self.fail(&aborted_because(TWO_USERS));
        }
        // A script that has been flushed meanwhile gets its error when it is to run.
        let unknown = Description { reach: Reach::Any, traits: Traits { writes: true, ..Traits::default() } };
        let Description { reach, mut traits } =
            describe(&self.router, on_keys(&parts).map(OwnedCommand::borrowed), &self.multi.relayed_slots())
                .unwrap_or(unknown);
        if let Reach::Slot(slot) = reach
            && self.include_messages(&mut parts, slot)
        {
            traits = traits.with_message();
        }
        let has_sequel = !parts.iter().all(Part::is_on_keys);
        let needs_session =
            |part: &Part| matches!(part, Part::Later(command, _) if !command.spec.is_publish());
        if parts.iter().any(needs_session) || has_sequel && self.is_monitored() {
            return later(Task::RelayedExec(parts, Description { reach, traits }));
        }
        let (traits, options, watch) = self.transaction_of(&mut parts, traits);
        // Its commands may have come with earlier batches.
        self.batch.request_bytes =
            self.batch.request_bytes.max(options.queued.iter().map(OwnedCommand::len_bytes).sum());
        let description = Description { reach, traits: Traits { has_sequel, ..traits } };
        let exec = CommandRef { spec, argv, database: self.database };
        if !has_sequel
            && let Some(own) = self.slot_for_direct_transaction(now, &description, exec, &options.queued)
        {
            if let Some(watch) = watch {
                self.with_relay(|relay| relay.attached_to(relay.sender.next_id()).watch = Some(watch));
            }
            return self.run_transaction_directly(now, &own, traits, exec, Some(options));
        }
        let id = self.relay_in_batch(description, spec, argv, Some(options));
        if has_sequel || watch.is_some() {
            let router = self.router.clone();
            let observer = self.observer.clone();
            let handle = self.handle.clone();
            let sequel = move |reply| complete((&handle, &router, &observer), parts, reply).boxed_local();
            self.with_relay(|relay| {
                let attached = relay.attached_to(id);
                attached.watch = watch;
                attached.sequel = Some(Box::new(sequel));
            });
        }
        Ok(Begun::PassedOn)
    }

    /// Executes such an `EXEC`, and returns its reply.
    pub(crate) async fn exec_in_parts(
        &mut self,
        exec: &OwnedCommand,
        mut parts: Vec<Part>,
        Description { reach, traits }: Description,
        input: &mut Input,
    ) -> Vec<u8> {
        let first = parts.iter().position(Part::is_on_keys);
        let last = parts.iter().rposition(Part::is_on_keys);
        for (index, part) in parts.iter_mut().enumerate().take(last.unwrap_or(0)) {
            if let Part::Later(command, Plan::Relayed(Relayed::AllKeys)) = part {
                if Some(index) > first || is_flush(command.spec) {
                    let is_unsharded = command.database.home().is_some();
                    let text = if is_unsharded { FLUSHALL_BEFORE_KEYS } else { BETWEEN_KEYS };
                    return error_reply(&aborted_because(text));
                }
                self.execute_part(part).await;
            }
        }
        let (traits, options, watch) = self.transaction_of(&mut parts, traits);
        let options = Options { is_part: true, ..options };
        let id = self.relay(Description { reach, traits }, exec.spec, exec.argv(), Some(options));
        let reply = self.relayed_reply(id, input).await.reply;
        watch.into_iter().for_each(RelayedWatch::end);
        for part in parts.iter_mut().filter(|_| elements(&reply).is_some()) {
            self.execute_part(part).await;
        }
        complete((&self.handle, &self.router, &self.observer), parts, reply).await
    }

    async fn execute_part(&mut self, part: &mut Part) {
        if let Part::Later(command, plan) = part {
            *part = Part::Known(command.clone(), self.execute_apart(command, *plan).await);
        }
    }

    /// Makes the messages part of a transaction on one slot, if that is the home of its one database. Returns whether it has.
    fn include_messages(&self, parts: &mut [Part], slot: SlotId) -> bool {
        let is_message = |part: &Part| matches!(part, Part::Later(_, Plan::Relayed(Relayed::Publish)));
        let Some(last) = parts.iter().rposition(is_message) else { return false };
        // These run after the commit, and a message must not overtake them.
        let comes_first = |part: &Part| match part {
            Part::Later(command, _) => {
                is_flush(command.spec)
                    || command.spec.group_id() == Group::PubSub
                        && command.spec.id != CommandId::PubSub
                        && !command.spec.is_publish()
            }
            _ => false,
        };
        let watched = self.multi.watches().iter().map(|(_, database, _)| *database);
        let databases = || on_keys(parts).map(|command| command.database).chain(watched.clone());
        let Some(database) = databases().next().filter(|first| first.lasting_home() == Some(slot)) else {
            return false;
        };
        if databases().any(|other| other != database)
            || parts[..last].iter().any(comes_first)
            || !self.primaries_publish()
        {
            return false;
        }
        for part in parts {
            if let Part::Later(message, Plan::Relayed(Relayed::Publish)) = part {
                *part = Part::OnKeys(Some(OwnedCommand::of(message.spec, database, message.argv())), None);
            }
        }
        true
    }

    /// Takes the commands on keys, and the client's watch.
    fn transaction_of(
        &mut self,
        parts: &mut [Part],
        traits: Traits,
    ) -> (Traits, Options, Option<RelayedWatch>) {
        let user = parts.iter().find_map(Part::checked_user).cloned().flatten();
        let queued: Vec<_> = parts
            .iter_mut()
            .filter_map(|part| if let Part::OnKeys(command, _) = part { command.take() } else { None })
            .collect();
        queued.iter().for_each(|command| self.observer.track(&self.handle, command.borrowed()));
        let (watched, watch) = self.multi.hand_over_watch();
        (
            Traits { queued: queued.len() as u32, ..traits },
            Options { queued, watched, user, ..Options::default() },
            watch,
        )
    }

    /// Decides where each command runs, and gives it the database that an earlier `SELECT` has chosen. Its rights are those after the
    /// earlier logins.
    fn sort_out(&mut self, commands: Vec<OwnedCommand>) -> Vec<Part> {
        let caller = self.caller();
        let handle = &self.handle;
        let mut database = self.database;
        // A writable replica port relays a queued write whose slot has moved since. Refusing it would split the transaction.
        let is_read_only = self.session.kind().is_replica() && handle.node.settings().replica_read_only;
        let mut own_login = None;
        let part_of = |mut command: OwnedCommand| {
            command.database = database;
            command.counts_as_use = caller.counts_as_use;
            let spec = command.spec;
            let argv = command.argv();
            let mut reply = Vec::new();
            let is_script_command = |name: &str| {
                spec.id == CommandId::Script && argv.get(1).eq_ignore_ascii_case(name.as_bytes())
            };
            match route_owned(&command, caller, &self.view) {
                _ if let Some(text) = refusal_at_exec(handle, &self.session, &command) => {
                    reply = error_reply(&text)
                }
                _ if is_read_only && is_write_at_replica(handle, spec, argv) => {
                    reply = error_reply(READ_ONLY)
                }
                Plan::Relayed(Relayed::Batch) => reply = error_reply(BATCH_IN_EXEC),
                _ if spec.id == CommandId::Debug && spec.place_for(argv) != spec.place => {
                    reply = error_reply(DEBUG_IN_EXEC)
                }
                _ if spec.is_script()
                    && let Err(text) = Program::find(handle, spec, argv) =>
                {
                    reply = error_reply(&text)
                }
                Plan::Relayed(Relayed::Search) if database.lasting_home().is_none() => {
                    reply = error_reply(NOT_UNSHARDED)
                }
                Plan::InCluster(_)
                | Plan::BlockingInCluster
                | Plan::Relayed(Relayed::Atomic | Relayed::Search) => {
                    let limits = self.session.login.limits.as_ref().filter(|_| is_checked_at_primary(spec));
                    return Part::OnKeys(Some(command), limits.map(|account| account.name.clone()));
                }
                // These change nothing. `SCRIPT EXISTS` must not see the scripts that later commands add to the cache here.
                _ if matches!(
                    spec.id,
                    CommandId::Ping | CommandId::Echo | CommandId::Time | CommandId::Unwatch
                ) || is_script_command("EXISTS") =>
                {
                    execute_in_session(&command, &mut self.session, handle, &mut reply, handle.now());
                }
                plan => {
                    if spec.id == CommandId::Select
                        && let Ok(selected) = database_of(argv.get(1), handle.node.settings().databases)
                    {
                        database = handle.node.map().state.databases.route(selected);
                    } else if matches!(spec.id, CommandId::Auth | CommandId::Hello)
                        && let Some(login) = login_after(&command, handle)
                    {
                        own_login.get_or_insert(std::mem::replace(&mut self.session.login, login));
                    } else if is_script_command("LOAD") {
                        // A later command of this transaction may run it.
                        execute_in_session(&command, &mut self.session, handle, &mut reply, handle.now());
                    }
                    command.database = database;
                    return Part::Later(command, plan);
                }
            }
            Part::Known(command, reply)
        };
        let parts = commands.into_iter().map(part_of).collect();
        // A login takes effect only if the transaction runs.
        if let Some(login) = own_login {
            self.session.login = login;
        }
        parts
    }
}

/// Sends the remaining messages now, and puts all replies in order. `reply` is that of the transaction, and stays if that has not run.
fn complete(
    (handle, router, observer): (&ShardHandle, &Rc<Router>, &Observer),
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
