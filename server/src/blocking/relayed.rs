//! Blocking commands of a connection that relays. A command is relayed, and after each attempt in vain its client waits at the
//! primaries of its keys. At the primary, a command that comes alone needs no relay unless its commit fails.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{DirtyFlag, block_timeout_ms, is_move, is_stream_read, must_wait};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::{ShardId, SlotId};
use carousel_relay::{Fate, Options, Reach, RequestId, Target, Traits};
use carousel_runtime::current;
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::feed::BECAME_STANDBY;
use carousel_shard::receipts::Stamp;
use futures::FutureExt as _;
use futures::future::OptionFuture;

use super::client::{Answer, Unserved};
use super::offers::RemoteWait;
use super::wait::{Began, sleep_until, try_begin};
use crate::connection::input::Input;
use crate::connection::outbox::Outbox;
use crate::connection::serve::Connection;
use crate::execute::observe::seen;
use crate::execute::{Failure, error_reply};
use crate::relay::{describe, refusal_of_node};
use crate::worker::either;

/// The pause before a blocking command is tried again after a refusal.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How the attempts in one mode of the database have ended.
pub(super) enum Attempts {
    Answered(Answer),
    ModeChanged,
}

/// How a wait between two attempts has ended.
enum Woken {
    WithReply(Vec<u8>),
    ToTryAgain,
    /// The wait has not begun.
    Refused,
}

impl Connection {
    /// Executes a blocking command wherever its keys are.
    pub(super) async fn block_remote(
        &mut self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<Answer, Unserved> {
        if !command.spec.id.is_coordination() {
            return self.block_in_any_mode(command, until_ns, input).await;
        }
        self.until(input, Outbox::is_settled).await;
        let timeout_ms = block_timeout_ms(command.spec, command.argv()).ok().flatten();
        let reply = self.router.clone().coordination_reply(command.clone(), self.session.version, timeout_ms);
        self.block_until(command, self.with_write_quorum(command, Box::pin(reply)), None, input)
            .await
            .map(Answer::committed)
    }

    /// Starts the attempts again after each change of the database's mode.
    async fn block_in_any_mode(
        &mut self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<Answer, Unserved> {
        if command.spec.id == CommandId::XRead {
            self.until(input, Outbox::is_executed).await;
        }
        let mut first = command.clone();
        first.database = self.router.route(first.database);
        let mut later = self.router.for_later_attempts(&first).await.map_err(Failure::error)?;
        loop {
            if !self.router.is_open(first.database) {
                let opened = self.router.until_open(first.database);
                self.block_until(command, opened, until_ns, input).await?;
                later.database = self.router.route(later.database);
                first = later.clone();
            }
            self.database = first.database;
            let mut remote = None;
            let is_pop = !is_move(first.spec) && !is_stream_read(first.spec);
            let attempts = if is_pop && first.slots().windows(2).any(|pair| pair[0] != pair[1]) {
                self.pop_from_several(&first, until_ns, &mut remote, input).await
            } else {
                self.attempt_until_served(&first, &later, until_ns, &mut remote, input).await
            };
            remote.into_iter().for_each(RemoteWait::withdraw);
            match attempts? {
                Attempts::Answered(answer) => return Ok(answer),
                Attempts::ModeChanged => self.check_deadline(until_ns)?,
            }
        }
    }

    /// Relays the `first` form of a command, and then the `later` one. `remote` gets the places that the client still has at other
    /// nodes.
    async fn attempt_until_served(
        &self,
        first: &OwnedCommand,
        later: &OwnedCommand,
        until_ns: Option<u64>,
        remote: &mut Option<RemoteWait>,
        input: &mut Input,
    ) -> Result<Attempts, Unserved> {
        let Self { handle, router, .. } = self;
        let version = self.session.version;
        let (reach, traits) = describe(handle, [seen(first)].into_iter(), &[]).map_err(Failure::error)?;
        let slot = if let Reach::Slot(slot) = reach { Some(slot) } else { None };
        let here = || {
            slot.and_then(|slot| {
                Some((slot, router.routes().target(slot).ok().filter(|target| target.node.is_none())?))
            })
        };
        if here().is_some() {
            self.until(input, Outbox::is_executed).await;
        }
        let mut is_first = true;
        if let Some((slot, target)) = here().filter(|(_, target)| self.may_skip_relay(target.shard)) {
            match self.wait_at_own_shard(first, slot, target, traits, until_ns, input).await? {
                Woken::WithReply(reply) if !must_wait(first.spec, &reply, version) => {
                    return Ok(Attempts::Answered(Answer::committed(reply)));
                }
                Woken::WithReply(_) | Woken::ToTryAgain => is_first = false,
                Woken::Refused => {}
            }
        }
        loop {
            if self.has_gone() {
                return Err(Failure::Stopped.into());
            }
            if !router.is_open(first.database) {
                return Ok(Attempts::ModeChanged);
            }
            // The wait outlasts any outage, and so does the first attempt in an unsharded database.
            let is_sent_once = !is_first || first.database.home().is_some() && here().is_none();
            let options = Options {
                is_part: true,
                waiter: remote.as_ref().and_then(RemoteWait::waiter),
                ..Options::default()
            };
            let command = if is_first { first } else { later };
            let traits = Traits { needs_client: true, is_sent_once, ..traits };
            let id = self.relay((reach.clone(), traits), (command.spec, command.argv()), Some(options));
            if let Some((_, target)) = here().filter(|_| is_first)
                && self.may_go_on(command, id, target.shard, input).await
            {
                return Ok(Attempts::Answered(Answer::Relayed(id)));
            }
            let (reply, fate) = self.relayed_reply(id, input).await;
            let is_refused = fate == Fate::NotExecuted && (is_sent_once || first.database.home().is_some());
            if !is_refused && !must_wait(command.spec, &reply, version) {
                // The primary of the only slot has removed the waiter.
                remote.take_if(|_| slot.is_some() && !reply.starts_with(b"-"));
                return Ok(Attempts::Answered(Answer::committed(reply)));
            }
            is_first = false;
            self.check_deadline(until_ns)?;
            let woken = match here() {
                Some((slot, target)) if !is_refused => {
                    self.wait_at_own_shard(later, slot, target, traits, until_ns, input).await?
                }
                _ => {
                    let remote = remote.get_or_insert_with(|| RemoteWait::new(router, later));
                    let offer = OptionFuture::from(is_refused.then(|| current::sleep(RETRY_PAUSE)))
                        .then(|_| remote.offer());
                    match self.block_until(later, offer, until_ns, input).await? {
                        Ok(_) => Woken::ToTryAgain,
                        Err(text) => Woken::WithReply(error_reply(&text)),
                    }
                }
            };
            match woken {
                Woken::WithReply(reply) if !must_wait(later.spec, &reply, version) => {
                    return Ok(Attempts::Answered(Answer::committed(reply)));
                }
                Woken::WithReply(_) | Woken::ToTryAgain => {}
                Woken::Refused => {
                    self.block_until(later, current::sleep(RETRY_PAUSE / 10), until_ns, input).await?
                }
            }
        }
    }

    /// Whether the first attempt at a shard of this node needs nothing of the relay. That orders it among the client's other requests,
    /// makes it wait for offers, names its author, and limits its reply.
    fn may_skip_relay(&self, shard: ShardId) -> bool {
        self.outbox.is_relay_idle()
            && self.done >= self.input.len()
            && self.session.tracking.is_none()
            && !self.handle.settings().has_hard_output_limit
            && self.handle.try_enter(shard).is_some_and(|shard| !shard.core.blocked.has_offers())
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

    /// Blocks the client like one that does not relay, but with a ticket.
    async fn wait_at_own_shard(
        &self,
        command: &OwnedCommand,
        slot: SlotId,
        target: Target,
        traits: Traits,
        until_ns: Option<u64>,
        input: &mut Input,
    ) -> Result<Woken, Unserved> {
        let handle = &self.handle;
        let routes = self.router.routes();
        let began = handle.now();
        let ticket = self.with_relay(|relay| relay.sender.take_tickets(1, &routes));
        let stamp = routes.receipts_by.is_some().then(|| Stamp::new(Some(ticket), DirtyFlag::default()));
        let caller = Caller { client: 0, ..self.caller() };
        let admitted = if self.has_gone() {
            Err(Refusal::Locked)
        } else {
            refusal_of_node(handle, began, target.shard, slot, traits.writes)
        };
        let (reply, mut waits) = match admitted
            .and_then(|()| try_begin(handle, caller, &self.new_claim(), command, Scope::Slot, slot, stamp))
        {
            Ok(Began::Served(executed)) => executed,
            Ok(Began::Blocked(mut wait)) => {
                let end = either(sleep_until(handle, until_ns), self.router.until_rerouted(slot, target));
                let served = self.block(command, wait.claim.clone(), wait.served(end), input).await?;
                let seen = wait.end();
                match served {
                    Some(Ok(executed)) => executed,
                    Some(Err(Refusal::Answer(text))) if text == BECAME_STANDBY => {
                        return Ok(Woken::WithReply(error_reply(&text)));
                    }
                    // A timeout tells the client that the keys had nothing, which must be committed.
                    None if handle.released(&seen).await.is_err() => return Ok(Woken::ToTryAgain),
                    Some(Err(_)) | None => return self.check_deadline(until_ns).map(|()| Woken::ToTryAgain),
                }
            }
            Err(_) => return Ok(Woken::Refused),
        };
        // It may have waited for longer than receipts are kept, but it has been served just now.
        let served_ns =
            began.mono_ns.max(handle.now().mono_ns.saturating_sub(handle.settings().commit_timeout_ns / 2));
        for (_, wait) in &mut waits {
            *wait = wait.at_least(self.session.write_quorum.filter(|_| traits.writes));
        }
        if handle.released(&waits).await.is_ok() || is_planted(Bug::PopWithoutCommit) {
            return Ok(Woken::WithReply(reply));
        }
        let traits = Traits { is_sent_once: true, ..traits };
        let options = Options { is_part: true, ..Options::default() };
        let id = self.relay((Reach::Slot(slot), traits), (command.spec, command.argv()), Some(options));
        self.with_relay(|relay| relay.sender.doubt(handle.relay_time(), id, (ticket, &routes), served_ns));
        let (reply, fate) = self.relayed_reply(id, input).await;
        Ok(if fate == Fate::NotExecuted { Woken::ToTryAgain } else { Woken::WithReply(reply) })
    }

    /// Fails once the deadline has passed.
    pub(super) fn check_deadline(&self, until_ns: Option<u64>) -> Result<(), Unserved> {
        match until_ns {
            Some(until_ns) if self.handle.now().mono_ns >= until_ns => Err(Unserved::TimedOut),
            _ => Ok(()),
        }
    }
}
