//! Blocks a client until it is served, times out, is unblocked or disconnects.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use carousel_acl::Context;
use carousel_commands::{
    DirtyFlag, Now, block_timeout_ms, is_move, is_stream_read, must_wait, repeat_interval_ms,
};
use carousel_node::clients::Unblock;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId};
use carousel_relay::{Fate, Options, Reach, RequestId, Traits};
use carousel_runtime::current;
use carousel_shard::Refusal;
use carousel_shard::blocking::Claim;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::feed::BECAME_STANDBY;
use carousel_shard::receipts::Stamp;
use futures::FutureExt as _;
use futures::future::{OptionFuture, maybe_done, select};

use super::dismissal::end_of_wait;
use super::input::Input;
use super::outbox::Outbox;
use super::request::{Flow, later};
use super::serve::Connection;
use super::work::Task;
use crate::execute::blocking::{
    Began, Wait, begin, deadline_ns, has_gone, sleep_until, timeout_reply, try_begin,
};
use crate::execute::error_reply;
use crate::execute::observe::seen;
use crate::execute::{Executed, Failure};
use crate::plan::Target;
use crate::remote::{RemoteWait, describe, refusal_of_node};
use crate::worker::either;
use crate::worker::{Stopped, Waits};

/// The pause before a blocking command is tried again after a refusal.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(10);

impl Connection {
    /// Runs a command that may block.
    pub(super) fn run_blocking(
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
            (self.caller(), &self.new_claim()),
            &self.owned(spec, argv),
            (scope, slot),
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

    fn new_claim(&self) -> Claim {
        let client = Arc::clone(&self.session.client);
        Claim::new(move || client.is_there())
    }

    /// Executes a blocking command until it is served, unblocked or out of time.
    pub(super) async fn execute_blocking(
        &mut self,
        command: &OwnedCommand,
        (until_ns, mut wait): (Option<u64>, Option<Wait>),
        input: &mut Input,
    ) -> Result<Executed, Failure> {
        let interval_ms = repeat_interval_ms(command.spec, command.argv());
        loop {
            let again_ns = deadline_ns(self.handle.now(), interval_ms)
                .filter(|ns| until_ns.is_none_or(|until_ns| *ns < until_ns));
            self.was_unblocked.set(false);
            let executed = match self.session.is_proxy {
                true => (self.block_remote(command, again_ns.or(until_ns), input).await?, Waits::new()),
                false => match self.block_here(command, (again_ns.or(until_ns), wait.take()), input).await {
                    Err(Failure::Refused(refusal)) if self.has_become_proxy(&refusal).await => continue,
                    executed => executed?,
                },
            };
            if again_ns.is_none()
                || self.was_unblocked.get()
                || !must_wait(command.spec, &executed.0, self.session.version)
            {
                return Ok(executed);
            }
        }
    }

    /// Whether a wait on this node has been refused because the cluster has become standalone, and can go on through the relay.
    async fn has_become_proxy(&mut self, refusal: &Refusal) -> bool {
        if matches!(refusal, Refusal::ModeChange(_)) {
            // The shards get a map before the connections do.
            current::sleep(RETRY_PAUSE).await;
        }
        self.follow_map();
        self.session.is_proxy && refusal.is_transient()
    }

    /// Executes a blocking command on keys of this node, unless it already has its `wait`.
    async fn block_here(
        &self,
        command: &OwnedCommand,
        (until_ns, wait): (Option<u64>, Option<Wait>),
        input: &mut Input,
    ) -> Result<Executed, Failure> {
        let mut wait = match wait {
            Some(wait) => wait,
            None => {
                match begin(&self.handle, (self.caller(), &self.new_claim()), command, || self.has_gone())
                    .await?
                    .ok_or(Stopped)?
                {
                    Began::Served(executed) => return Ok(executed),
                    Began::Blocked(wait) => wait,
                }
            }
        };
        let served = self
            .block(command, wait.claim.clone(), wait.served(sleep_until(&self.handle, until_ns)), input)
            .await?;
        Ok(served
            .flatten()
            .transpose()?
            .unwrap_or_else(|| (timeout_reply(command, self.session.version), Waits::new())))
    }

    /// Executes a blocking command of the proxy port: relays it, and after each attempt in vain waits at the primaries of its keys. The
    /// reply is empty if the batch is to get it from the relay.
    async fn block_remote(
        &mut self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<Vec<u8>, Failure> {
        let (proxy, version) = (self.proxy.clone(), self.session.version);
        let reply = if command.spec.id.is_coordination() {
            self.until(input, Outbox::is_settled).await;
            let timeout_ms = block_timeout_ms(command.spec, command.argv()).ok().flatten();
            self.block_until(
                command,
                proxy.coordination_reply(command.clone(), version, timeout_ms),
                None,
                input,
            )
            .await
        } else {
            self.block_in_any_mode(command, until_ns, input).await
        };
        Ok(reply?.unwrap_or_else(|| timeout_reply(command, version)))
    }

    /// Starts the attempts again after each change of the database's mode. `None` after the timeout.
    async fn block_in_any_mode(
        &mut self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<Option<Vec<u8>>, Failure> {
        if command.spec.id == CommandId::XRead {
            self.until(input, Outbox::is_executed).await;
        }
        let mut first = command.clone();
        first.database = self.proxy.route(first.database);
        let mut later = self.proxy.for_later_attempts(&first).await.map_err(Failure::error)?;
        loop {
            if !self.proxy.is_open(first.database) {
                let opened = self.proxy.until_open(first.database);
                if self.block_until(command, opened, until_ns, input).await?.is_none() {
                    return Ok(None);
                }
                later.database = self.proxy.route(later.database);
                first = later.clone();
            }
            self.database = first.database;
            let mut remote = None;
            let is_pop = !is_move(first.spec) && !is_stream_read(first.spec);
            let reply = if is_pop && first.slots().windows(2).any(|pair| pair[0] != pair[1]) {
                self.pop_from_several(&first, until_ns, &mut remote, input).await
            } else {
                self.attempt_until_served([&first, &later], (until_ns, &mut remote), input).await
            };
            remote.into_iter().for_each(RemoteWait::withdraw);
            let is_over =
                self.was_unblocked.get() || until_ns.is_some_and(|ns| self.handle.now().mono_ns >= ns);
            if is_over || !matches!(reply, Ok(None)) {
                return reply;
            }
        }
    }

    /// Relays the `first` form of a command, and then the `later` one. `None` after the timeout, or once the database changes its
    /// mode. `remote` gets the places that the client still has at other nodes.
    async fn attempt_until_served(
        &mut self,
        [first, later]: [&OwnedCommand; 2],
        (until_ns, remote): (Option<u64>, &mut Option<RemoteWait>),
        input: &mut Input,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let (handle, proxy, version) = (self.handle.clone(), self.proxy.clone(), self.session.version);
        let (reach, traits) = describe(&handle, [seen(first)].into_iter(), &[]).map_err(Failure::error)?;
        let slot = if let Reach::Slot(slot) = reach { Some(slot) } else { None };
        let here = || {
            slot.and_then(|slot| {
                Some((slot, proxy.routes().target(slot).ok().filter(|target| target.node.is_none())?))
            })
        };
        if here().is_some() {
            self.until(input, Outbox::is_executed).await;
        }
        let mut is_first = true;
        loop {
            if self.has_gone() {
                return Err(Failure::Stopped);
            }
            if !proxy.is_open(first.database) {
                return Ok(None);
            }
            // The wait outlasts any outage, and so does the first attempt in an unsharded database.
            let is_sent_once = !is_first || first.database.home().is_some() && here().is_none();
            let options = Options {
                is_part: true,
                waiter: remote.as_ref().and_then(RemoteWait::waiter),
                ..Options::default()
            };
            let (command, traits) =
                (if is_first { first } else { later }, Traits { needs_client: true, is_sent_once, ..traits });
            let id = self.relay((reach.clone(), traits), (command.spec, command.argv()), Some(options));
            if let Some((_, target)) = here().filter(|_| is_first)
                && self.may_go_on(command, id, target.shard, input).await
            {
                self.batch.add_relayed(id);
                return Ok(Some(Vec::new()));
            }
            let (reply, fate) = self.relayed_reply(id, input).await;
            let is_refused = fate == Fate::NotExecuted && (is_sent_once || first.database.home().is_some());
            if !is_refused && !must_wait(command.spec, &reply, version) {
                // The primary of the only slot has removed the waiter.
                remote.take_if(|_| slot.is_some() && !reply.starts_with(b"-"));
                return Ok(Some(reply));
            }
            is_first = false;
            let waited = match here() {
                _ if until_ns.is_some_and(|until_ns| handle.now().mono_ns >= until_ns) => None,
                Some(place) if !is_refused => {
                    self.wait_at_own_shard(later, (place, traits), until_ns, input).await?
                }
                _ => {
                    let remote = remote.get_or_insert_with(|| RemoteWait::new(&proxy, later));
                    let offer = OptionFuture::from(is_refused.then(|| current::sleep(RETRY_PAUSE)))
                        .then(|_| remote.offer());
                    self.block_until(
                        later,
                        offer.map(|offer| offer.err().map(|text| error_reply(&text))),
                        until_ns,
                        input,
                    )
                    .await?
                }
            };
            match waited {
                Some(Some(reply)) if !must_wait(later.spec, &reply, version) => return Ok(Some(reply)),
                Some(_) => {}
                None => return Ok(None),
            }
        }
    }

    /// Whether an attempt has been served on this node, and further requests have arrived before its commit. Without those it awaits
    /// the commit, so that it can still block if a failover undoes the attempt.
    async fn may_go_on(
        &self,
        command: &OwnedCommand,
        id: RequestId,
        shard: ShardId,
        input: &mut Input,
    ) -> bool {
        self.until(input, Outbox::is_executed).await;
        let is_served =
            |reply: &[u8]| !reply.starts_with(b"-") && !must_wait(command.spec, reply, self.session.version);
        if !self.with_relay(|relay| relay.peek(shard).is_some_and(is_served)) {
            return false;
        }
        poll_fn(|context| {
            let has_more = self.done < self.input.len() || input.poll_gone(context, 0).is_ready();
            self.outbox.is_awaited.set(!has_more && !self.has_relayed_reply(id));
            if self.outbox.is_awaited.get() { Poll::Pending } else { Poll::Ready(has_more) }
        })
        .await
    }

    /// Blocks a client of the proxy port like any other, but with a ticket. Returns its reply, unless it is to try again. `None` after
    /// `CLIENT UNBLOCK` or the timeout.
    async fn wait_at_own_shard(
        &self,
        command: &OwnedCommand,
        ((slot, target), traits): ((SlotId, carousel_relay::Target), Traits),
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<Option<Option<Vec<u8>>>, Failure> {
        let (handle, routes, began) = (&self.handle, self.proxy.routes(), self.handle.now());
        let ticket = self.with_relay(|relay| relay.sender.take_tickets(1, &routes));
        let stamp = routes.receipts_by.is_some().then(|| Stamp::new(Some(ticket), DirtyFlag::default()));
        let client = (Caller { client: 0, ..self.caller() }, &self.new_claim());
        let admitted = if self.has_gone() {
            Err(Refusal::Locked)
        } else {
            refusal_of_node(handle, began, (target.shard, slot), traits.writes)
        };
        let (reply, waits) = match admitted
            .and_then(|()| try_begin(handle, client, command, (Scope::Slot, slot), stamp))
        {
            Ok(Began::Served(executed)) => executed,
            Ok(Began::Blocked(mut wait)) => {
                let end = either(sleep_until(handle, until_ns), self.proxy.until_rerouted(slot, target));
                match self.block(command, wait.claim.clone(), wait.served(end), input).await? {
                    Some(Some(Ok(executed))) => executed,
                    Some(Some(Err(Refusal::Answer(text)))) if text == BECAME_STANDBY => {
                        return Ok(Some(Some(error_reply(&text))));
                    }
                    Some(_) if until_ns.is_none_or(|until_ns| handle.now().mono_ns < until_ns) => {
                        return Ok(Some(None));
                    }
                    _ => return Ok(None),
                }
            }
            Err(_) => {
                return self
                    .block_until(command, current::sleep(RETRY_PAUSE / 10).map(|()| None), until_ns, input)
                    .await;
            }
        };
        // It may have waited for longer than receipts are kept, but it has been served just now.
        let served_ns =
            began.mono_ns.max(handle.now().mono_ns.saturating_sub(handle.commit_timeout_ns() / 2));
        if handle.released(&waits).await.is_ok() {
            return Ok(Some(Some(reply)));
        }
        let (traits, options) =
            (Traits { is_sent_once: true, ..traits }, Options { is_part: true, ..Options::default() });
        let id = self.relay((Reach::Slot(slot), traits), (command.spec, command.argv()), Some(options));
        self.with_relay(|relay| relay.sender.doubt(handle.relay_time(), id, (ticket, &routes), served_ns));
        let (reply, fate) = self.relayed_reply(id, input).await;
        Ok(Some((fate != Fate::NotExecuted).then_some(reply)))
    }

    /// As [`Self::block`], for an event that takes nothing from a key. `None` also after the timeout.
    pub(super) async fn block_until<T>(
        &self,
        command: &OwnedCommand,
        event: impl Future<Output = T>,
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<Option<T>, Failure> {
        let (claim, event) = (self.new_claim(), Box::pin(event.map(Some)));
        let claimed = async {
            let result = select(event, pin!(sleep_until(&self.handle, until_ns).map(|()| None)))
                .await
                .factor_first()
                .0;
            if claim.take() { result } else { pending().await }
        };
        Ok(self.block(command, claim.clone(), claimed, input).await?.flatten())
    }

    /// Blocks the client until `event` completes, which must have taken the claim by then. `None` after `CLIENT UNBLOCK`. A change of the
    /// users wakes the client, which then checks its permission again.
    async fn block<T>(
        &self,
        command: &OwnedCommand,
        claim: Claim,
        event: impl Future<Output = T>,
        input: &mut Input,
    ) -> Result<Option<T>, Failure> {
        let (handle, client, mut event, for_unblock) =
            (&self.handle, &self.session.client, pin!(event), claim.clone());
        let (users, mut checked) = (&handle.node.acl.table, self.session.login.version);
        handle.metrics.blocked_clients.add(1);
        client.set_blocked(Some(claim.clone()));
        client.set_waiting(Some(Box::new(move || for_unblock.take())));
        let mut dismissal = pin!(maybe_done(end_of_wait(command.spec)));
        let ended = poll_fn(|context| {
            client.wake_when_unblocked(context.waker());
            Poll::Ready(match (event.as_mut().poll(context), client.unblocked()) {
                (Poll::Ready(result), _) => Ok(Some(result)),
                (_, Some(Unblock::Timeout)) => Ok(None),
                (_, Some(Unblock::Error)) => {
                    Err(Failure::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
                }
                _ if input.poll_gone(context, handle.input_bytes_max()).is_ready() && claim.take() => {
                    self.check_input(input.early_bytes());
                    Err(Failure::Stopped)
                }
                _ if client.is_dismissed() && dismissal.as_mut().poll(context).is_ready() && claim.take() => {
                    Err(Failure::Stopped)
                }
                _ if std::mem::replace(&mut checked, users.version()) != checked
                    && let Some(account) = users.load().numbered(client.user_serial())
                    && account.user.check(command.spec, command.argv(), command.database).is_err()
                    && claim.take() =>
                {
                    Err(Failure::error(self.observer.denied(
                        handle,
                        account,
                        seen(command),
                        Context::TopLevel,
                    )))
                }
                _ => return Poll::Pending,
            })
        })
        .await;
        self.was_unblocked.set(matches!(ended, Ok(None)));
        client.set_waiting(None);
        client.set_blocked(None);
        handle.metrics.blocked_clients.sub(1);
        ended
    }
}
