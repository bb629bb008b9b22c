//! Marks a client as blocked, and ends its wait if it is unblocked, disconnects or loses its permission.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use carousel_acl::{Account, Context};
use carousel_node::clients::Unblock;
use carousel_protocol::command_table::CommandId;
use carousel_shard::blocking::Claim;
use carousel_shard::command::OwnedCommand;
use futures::FutureExt as _;
use futures::future::{maybe_done, select};

use crate::connection::dismissal::end_of_wait;
use crate::connection::input::Input;
use crate::connection::serve::Connection;
use crate::execute::Failure;
use crate::execute::blocking::{has_gone, sleep_until};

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
    pub(super) fn has_gone(&self) -> bool {
        self.input_since_ns
            .is_some_and(|since_ns| has_gone(&self.session.client, since_ns, self.handle.now()))
    }

    pub(super) fn new_claim(&self) -> Claim {
        let client = Arc::clone(&self.session.client);
        Claim::new(move || client.is_there())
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
        let event = pin!(event.map(Ok));
        let claimed = async {
            let timeout = pin!(sleep_until(&self.handle, until_ns).map(|()| Err(Unserved::TimedOut)));
            let result = select(event, timeout).await.factor_first().0;
            if claim.take() { result } else { pending().await }
        };
        let result = self.block(command, claim.clone(), claimed, input).await??;
        // The event may have come together with a change of the users. That of a `CO.*` command is its reply.
        let users = &self.handle.node.acl.table;
        if users.version() != self.session.login.version
            && !command.spec.is_coordination()
            && let Some(account) = users.load().numbered(self.session.client.user_serial())
            && forbids(account, command)
        {
            return Err(self.denial(account, command));
        }
        Ok(result)
    }

    fn denial(&self, account: &Account, command: &OwnedCommand) -> Unserved {
        Failure::error(self.observer.denied(&self.handle, account, command.borrowed(), Context::TopLevel))
            .into()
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
        let blocked_since_ns = handle.recent_ns();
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
                // The client's next request may add a wait, or cancel one.
                _ if command.spec.id == CommandId::CoPoll && input.early_bytes() > 0 && claim.take() => {
                    Err(Unserved::TimedOut)
                }
                _ => return Poll::Pending,
            })
        })
        .await;
        client.set_waiting(None);
        client.set_blocked(None);
        handle.metrics.blocked_clients.sub(1);
        self.outbox.latency.exclude(handle, blocked_since_ns);
        ended
    }
}
