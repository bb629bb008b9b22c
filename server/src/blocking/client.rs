//! Blocks a client until it is served, times out, is unblocked or disconnects.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use carousel_acl::{Account, Context};
use carousel_commands::{Now, block_timeout_ms, must_wait, repeat_interval_ms};
use carousel_node::clients::Unblock;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_relay::RequestId;
use carousel_shard::Refusal;
use carousel_shard::blocking::Claim;
use carousel_shard::command::OwnedCommand;
use futures::FutureExt as _;
use futures::future::{maybe_done, select};

use super::wait::{Began, Wait, begin, deadline_ns, has_gone, sleep_until, timeout_reply, try_begin};
use crate::connection::dismissal::end_of_wait;
use crate::connection::input::Input;
use crate::connection::request::{Flow, later};
use crate::connection::serve::Connection;
use crate::connection::work::Task;
use crate::execute::observe::seen;
use crate::execute::{Executed, Failure};
use crate::plan::Target;
use crate::worker::Waits;

/// The reply to a blocking command.
pub(crate) enum Answer {
    Ready(Executed),
    /// The command has been served. The relay delivers its reply after the commit.
    Relayed(RequestId),
}

impl Answer {
    /// A reply that waits for nothing.
    pub(crate) fn committed(reply: Vec<u8>) -> Self {
        Self::Ready((reply, Waits::new()))
    }
}

/// Why a client's wait has ended without what it waited for.
pub(crate) enum Unserved {
    TimedOut,
    /// `CLIENT UNBLOCK` asks for the reply of a timeout.
    Unblocked,
    Failed(Failure),
}

impl<T: Into<Failure>> From<T> for Unserved {
    fn from(failure: T) -> Self {
        Self::Failed(failure.into())
    }
}

fn forbids(account: &Account, command: &OwnedCommand) -> bool {
    account.user.check(command.spec, command.argv(), command.database).is_err()
}

impl Connection {
    /// Runs a command that may block.
    pub(crate) fn run_blocking(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        target: Target,
        argv: Argv<'_>,
    ) -> Flow {
        let until_ns = match block_timeout_ms(spec, argv) {
            Ok(timeout_ms) => deadline_ns(now, timeout_ms),
            Err(error) => return self.fail(&error.to_string()),
        };
        let (Target::One(_, scope, slot), false) = (target, self.has_gone()) else {
            return later(Task::Block(until_ns, None));
        };
        match try_begin(
            &self.handle,
            self.caller(),
            &self.new_claim(),
            &self.owned(spec, argv),
            scope,
            slot,
            None,
        ) {
            Ok(Began::Served(executed)) => self.reply_with(executed, true),
            Ok(Began::Blocked(wait)) => later(Task::Block(until_ns, Some(wait))),
            Err(Refusal::NotAlone | Refusal::Locked) => later(Task::Block(until_ns, None)),
            Err(refusal) => Err(refusal),
        }
    }

    pub(super) fn has_gone(&self) -> bool {
        self.input_since_ns
            .is_some_and(|since_ns| has_gone(&self.session.client, since_ns, self.handle.now()))
    }

    pub(super) fn new_claim(&self) -> Claim {
        let client = Arc::clone(&self.session.client);
        Claim::new(move || client.is_there())
    }

    /// Executes a blocking command until it is served, unblocked or out of time.
    pub(crate) async fn execute_blocking(
        &mut self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        mut wait: Option<Wait>,
        input: &mut Input,
    ) -> Result<Answer, Failure> {
        let interval_ms = repeat_interval_ms(command.spec, command.argv());
        let version = self.session.version;
        loop {
            let again_ns = deadline_ns(self.handle.now(), interval_ms)
                .filter(|ns| until_ns.is_none_or(|until_ns| *ns < until_ns));
            let is_relayed = self.session.relays();
            let ended = match is_relayed {
                true => self.block_remote(command, again_ns.or(until_ns), input).await,
                false => self.block_here(command, again_ns.or(until_ns), wait.take(), input).await,
            };
            match ended {
                Ok(Answer::Ready((reply, _)))
                    if again_ns.is_some() && must_wait(command.spec, &reply, version) => {}
                Ok(answer) => return Ok(answer),
                Err(Unserved::TimedOut) if again_ns.is_some() => {}
                Err(Unserved::TimedOut | Unserved::Unblocked) => {
                    return Ok(Answer::committed(timeout_reply(command, version)));
                }
                Err(Unserved::Failed(Failure::Refused(refusal)))
                    if !is_relayed && self.has_begun_to_relay(command, &refusal).await => {}
                Err(Unserved::Failed(failure)) => return Err(failure),
            }
        }
    }

    /// Whether a wait on this node has been refused because the cluster has become standalone, and can go on through the relay.
    async fn has_begun_to_relay(&mut self, command: &OwnedCommand, refusal: &Refusal) -> bool {
        if matches!(refusal, Refusal::ModeChange(_)) {
            for slot in command.slots() {
                self.handle.until_map_of(self.handle.owner(slot)).await;
            }
        }
        self.follow_map();
        self.session.relays() && refusal.is_transient()
    }

    /// Executes a blocking command on keys of this node, unless it already has its `wait`.
    async fn block_here(
        &self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        wait: Option<Wait>,
        input: &mut Input,
    ) -> Result<Answer, Unserved> {
        let mut wait = match wait {
            Some(wait) => wait,
            None => match begin(&self.handle, self.caller(), &self.new_claim(), command, || self.has_gone())
                .await?
            {
                Some(Began::Served(executed)) => return Ok(Answer::Ready(executed)),
                Some(Began::Blocked(wait)) => wait,
                None => return Err(Failure::Stopped.into()),
            },
        };
        let claim = wait.claim.clone();
        match self.block(command, claim, wait.served(sleep_until(&self.handle, until_ns)), input).await? {
            Some(served) => Ok(Answer::Ready(served?)),
            None => Err(Unserved::TimedOut),
        }
    }

    /// As [`Self::block`], with a deadline, for an event that takes nothing from a key.
    pub(crate) async fn block_until<T>(
        &self,
        command: &OwnedCommand,
        event: impl Future<Output = T>,
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<T, Unserved> {
        let claim = self.new_claim();
        let event = Box::pin(event.map(Ok));
        let claimed = async {
            let timeout = pin!(sleep_until(&self.handle, until_ns).map(|()| Err(Unserved::TimedOut)));
            let result = select(event, timeout).await.factor_first().0;
            if claim.take() { result } else { pending().await }
        };
        let result = self.block(command, claim.clone(), claimed, input).await??;
        // The event may have come together with a change of the users. That of a `CO.*` command is its reply.
        let users = &self.handle.node.acl.table;
        if users.version() != self.session.login.version
            && !command.spec.id.is_coordination()
            && let Some(account) = users.load().numbered(self.session.client.user_serial())
            && forbids(account, command)
        {
            return Err(self.denial(account, command));
        }
        Ok(result)
    }

    fn denial(&self, account: &Account, command: &OwnedCommand) -> Unserved {
        Failure::error(self.observer.denied(&self.handle, account, seen(command), Context::TopLevel)).into()
    }

    /// Blocks the client until `event` completes, which must have taken the claim by then. A change of the users wakes the client,
    /// which then checks its permission again.
    pub(super) async fn block<T>(
        &self,
        command: &OwnedCommand,
        claim: Claim,
        event: impl Future<Output = T>,
        input: &mut Input,
    ) -> Result<T, Unserved> {
        let handle = &self.handle;
        let client = &self.session.client;
        let users = &handle.node.acl.table;
        let mut checked = self.session.login.version;
        let mut event = pin!(event);
        let for_unblock = claim.clone();
        handle.metrics.blocked_clients.add(1);
        client.set_blocked(Some(claim.clone()));
        client.set_waiting(Some(Box::new(move || for_unblock.take())));
        let mut dismissal = pin!(maybe_done(end_of_wait(command.spec)));
        let ended = poll_fn(|context| {
            client.wake_when_unblocked(context.waker());
            Poll::Ready(match (event.as_mut().poll(context), client.unblocked()) {
                (Poll::Ready(result), _) => Ok(result),
                (_, Some(Unblock::Timeout)) => Err(Unserved::Unblocked),
                (_, Some(Unblock::Error)) => {
                    Err(Failure::error("UNBLOCKED client unblocked via CLIENT UNBLOCK").into())
                }
                _ if input.poll_gone(context, handle.settings().input_bytes_max).is_ready()
                    && claim.take() =>
                {
                    self.check_input(input.early_bytes());
                    Err(Failure::Stopped.into())
                }
                _ if client.is_dismissed() && dismissal.as_mut().poll(context).is_ready() && claim.take() => {
                    Err(Failure::Stopped.into())
                }
                _ if std::mem::replace(&mut checked, users.version()) != checked
                    && let Some(account) = users.load().numbered(client.user_serial())
                    && forbids(account, command)
                    && claim.take() =>
                {
                    Err(self.denial(account, command))
                }
                _ => return Poll::Pending,
            })
        })
        .await;
        client.set_waiting(None);
        client.set_blocked(None);
        handle.metrics.blocked_clients.sub(1);
        ended
    }
}
