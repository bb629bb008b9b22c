//! The waits of a request: for earlier requests, for the relay, and as a blocked client.
//!
//! A blocked client's wait also ends if it is unblocked, disconnects or loses its permission.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use carousel_acl::{Account, Context};
use carousel_node::clients::Unblock;
use carousel_node::limits;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_relay::{Description, Options, RequestId};
use carousel_runtime::current;
use carousel_shard::blocking::Claim;
use carousel_shard::command::OwnedCommand;
use futures::FutureExt as _;
use futures::future::{maybe_done, select};

use super::dismissal::end_of_wait;
use super::input::Input;
use super::pipeline::{Outbox, Pipeline};
use super::requester::Requester;
use crate::execute::Failure;
use crate::execute::blocking::sleep_until;
use crate::relay::RelayedReply;

/// Why a client's wait has ended without what it waited for.
pub(super) enum Unserved {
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

fn denial(requester: &Requester, account: &Account, command: &OwnedCommand) -> Unserved {
    let text = requester.observer.denied(&requester.handle, account, command.borrowed(), Context::TopLevel);
    Failure::error(text).into()
}

/// A claim that can be taken while the client is connected.
pub(super) fn new_claim(requester: &Requester) -> Claim {
    let client = Arc::clone(&requester.session.client);
    Claim::new(move || client.is_there())
}

/// What a request needs of its connection while it waits.
pub(super) struct WaitingClient<'a> {
    pub(super) requester: &'a Requester,
    pub(super) pipeline: &'a Pipeline,
    pub(super) input: &'a mut Input,
}

impl WaitingClient<'_> {
    /// Waits for something that the outbox brings about.
    ///
    /// Many clients send a whole pipeline before they read the first reply. Once the socket's buffers are full in both directions, that
    /// would deadlock. So while a write stalls, this reads ahead, up to `client-query-buffer-limit`.
    pub(super) async fn until(&mut self, is_met: impl Fn(&Outbox) -> bool) {
        let Self { requester, pipeline, input } = self;
        let outbox = &**pipeline.outbox();
        let mut patience = None;
        poll_fn(|context| {
            // An unauthenticated client gets neither a backlog nor a buffer for reading ahead.
            if !outbox.is_writing() || !requester.is_logged_in() {
                patience = None;
            } else if patience
                .get_or_insert_with(|| Box::pin(maybe_done(current::sleep(limits::SEND_PATIENCE))))
                .poll_unpin(context)
                .is_ready()
            {
                let settings = requester.handle.settings();
                if settings.has_hard_output_limit {
                    outbox.allow_backlog();
                }
                if !is_met(outbox) {
                    input.read_ahead(context, settings.input_bytes_max.saturating_sub(input.len()));
                    requester.session.client.set_input(input.len() + input.early_bytes());
                }
            }
            outbox.poll_until(is_met(outbox))
        })
        .await;
    }

    /// Awaits the reply to a relayed request that has no place in a batch.
    pub(super) async fn relayed_reply(&mut self, id: RequestId) -> RelayedReply {
        let Self { requester, pipeline, .. } = *self;
        self.until(|_| pipeline.has_relayed_reply(id)).await;
        let mut reply = Vec::new();
        let fate = pipeline.with_relay(requester, |relay| relay.take(id, &mut reply));
        RelayedReply { reply, fate: fate.expect("the request has its reply") }
    }

    /// Relays a read that this node's copy has refused on another thread.
    pub(super) async fn read_at_primary(&mut self, command: &OwnedCommand, slot: SlotId) -> Vec<u8> {
        let options = Options { is_part: true, ..Options::default() };
        let description = Description::on_slot(slot, command.spec);
        let id =
            self.pipeline.relay(self.requester, description, command.spec, command.argv(), Some(options));
        self.relayed_reply(id).await.reply
    }

    /// As [`Self::block`], with a deadline, for an event that takes nothing from a key.
    pub(super) async fn block_until<T>(
        &mut self,
        command: &OwnedCommand,
        event: impl Future<Output = T>,
        until_ns: Option<u64>,
    ) -> Result<T, Unserved> {
        let requester = self.requester;
        let claim = new_claim(requester);
        let event = pin!(event.map(Ok));
        let claimed = async {
            let timeout = pin!(sleep_until(&requester.handle, until_ns).map(|()| Err(Unserved::TimedOut)));
            let result = select(event, timeout).await.factor_first().0;
            if claim.take() { result } else { pending().await }
        };
        let result = self.block(command, claim.clone(), claimed).await??;
        // The event may have come together with a change of the users. That of a `CO.*` command is its reply.
        let users = &requester.handle.node.acl.table;
        if users.version() != requester.session.login.version
            && !command.spec.is_coordination()
            && let Some(account) = users.load().numbered(requester.session.client.user_serial())
            && forbids(account, command)
        {
            return Err(denial(requester, account, command));
        }
        Ok(result)
    }

    /// Blocks the client until `event` completes, which must have taken the claim by then. A change of the users wakes the client,
    /// which then checks its permission again.
    pub(super) async fn block<T>(
        &mut self,
        command: &OwnedCommand,
        claim: Claim,
        event: impl Future<Output = T>,
    ) -> Result<T, Unserved> {
        let Self { requester, pipeline, input } = self;
        let handle = &requester.handle;
        let client = &requester.session.client;
        let users = &handle.node.acl.table;
        let mut checked = requester.session.login.version;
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
                    requester.check_input(input.early_bytes());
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
                    Err(denial(requester, account, command))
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
        pipeline.outbox().exclude_from_latency(blocked_since_ns);
        ended
    }
}
