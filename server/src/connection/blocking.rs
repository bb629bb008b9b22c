//! Blocking commands: waits until the client is served, times out or disconnects.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use carousel_commands::{awaited_keys, block_timeout_ms, must_wait, reply_still_waiting};
use carousel_node::clients::{Client, Unblock};
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{Argv, Version};
use carousel_protocol::{ShardId, key_slot};
use carousel_runtime::current;
use carousel_shard::Refusal;
use carousel_shard::blocking::{Claim, Waiter};
use carousel_shard::command::{Caller, OwnedCommand};
use futures::StreamExt as _;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::LocalBoxFuture;

use super::input::Input;
use super::serve::{Connection, Pause};
use super::work::Work;
use crate::Now;
use crate::dispatch::plan::Target;
use crate::dispatch::{Failure, Footprint, Transaction, reply_of};
use crate::worker::{ShardHandle, Stopped, Wakeup, waits_on};

/// A blocking command that has found nothing, or has not run yet.
pub(super) struct Block {
    pub(super) command: OwnedCommand,
    /// `None` means no timeout.
    pub(super) timeout_ms: Option<u64>,
    /// When it was read, monotonic.
    pub(super) since_ns: u64,
    /// Time of the first attempt. It is reported as the command's duration, because waiting does not count.
    pub(super) looked_ns: u64,
    /// Set if the client is already blocked.
    pub(super) waits_here: Option<Wait>,
    /// What it waits for, if not for elements.
    pub(super) condition: Option<Condition>,
}

/// Something other than elements that a command waits for.
pub(super) struct Condition {
    /// Ends the wait early.
    pub(super) is_met: LocalBoxFuture<'static, ()>,
    /// The reply, whenever the wait ends.
    pub(super) reply: Box<dyn Fn() -> Vec<u8>>,
}

/// A command that was delayed for at most this long, by locks or earlier requests, counts as executed on arrival.
const AT_ONCE_NS: u64 = 10_000_000;

/// Whether the client of a delayed command has disconnected, and so must not take an element. A command that runs on
/// arrival executes even if the client has closed its side.
pub(super) fn has_gone(client: &Client, since_ns: u64, now: Now) -> bool {
    now.mono_ns > since_ns + AT_ONCE_NS && !client.is_there()
}

/// A blocked client's registration on its shards, and the channel for its reply.
pub(super) struct Wait {
    claim: Claim,
    wakeup: UnboundedSender<Wakeup>,
    wakeups: UnboundedReceiver<Wakeup>,
    shards: Vec<ShardId>,
}

impl Wait {
    pub(super) fn new(client: &Arc<Client>) -> Self {
        let ((wakeup, wakeups), client) = (unbounded(), client.clone());
        Self { claim: Claim::new(move || client.is_there()), wakeup, wakeups, shards: Vec::new() }
    }

    /// Blocks the client on the shards of its keys. Nothing may have changed them since its command found nothing.
    fn begin(&mut self, handle: &ShardHandle, connection: u64, command: &OwnedCommand, version: Version) {
        let (argv, owner) = (command.argv(), |key: &[u8]| handle.owner(key_slot(key)));
        let shards: BTreeSet<_> = match command.spec.id.is_coordination() {
            true => BTreeSet::from([owner(argv.get(1))]),
            false => awaited_keys(command.spec, argv).map(|index| owner(argv.get(index))).collect(),
        };
        let whole = (shards.len() > 1).then(|| Arc::new(command.clone()));
        for shard in shards {
            let request =
                if whole.is_some() { command.waiting_on(|key| owner(key) == shard) } else { command.clone() };
            let waiter =
                Waiter { connection, claim: self.claim.clone(), request, whole: whole.clone(), version };
            handle.block(shard, waiter, self.wakeup.clone());
            self.shards.push(shard);
        }
    }
}

impl Connection {
    /// Runs a command that may block.
    pub(super) fn run_blocking(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        target: Target,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        let timeout_ms = match block_timeout_ms(spec, argv) {
            Ok(timeout_ms) => timeout_ms,
            Err(error) => return self.fail(spec, &error.to_string()),
        };
        let since_ns = self.input_since_ns.unwrap_or(now.mono_ns);
        if has_gone(&self.session.client, since_ns, now) {
            return ControlFlow::Break(Pause::Close);
        }
        let command = self.owned(spec, argv);
        let mut waits_here = None;
        // The commands that were forwarded before it come first.
        if let Target::One(shard, ..) = target
            && (shard == self.handle.id || self.batch.forwarded.is_empty())
            && self.enter_for(now, shard, spec)
        {
            let handle = self.handle.clone();
            let (start, version) = (self.batch.out.len(), self.session.version);
            let reserve_log = |bytes| handle.reserve_log_of(shard, bytes);
            let result = handle.core_of(shard).on_behalf_of(self.session.id, |core| {
                command.execute(core, now, version, &mut self.batch.out, &reserve_log)
            });
            let is_done = match result {
                Ok(_) if is_nothing(&command, &self.batch.out[start..], version) => {
                    let mut wait = Wait::new(&self.session.client);
                    wait.begin(&handle, self.session.id, &command, version);
                    self.blocked_on = Some(shard);
                    waits_here = Some(wait);
                    self.batch.out.truncate(start);
                    None
                }
                Ok(waits) => {
                    self.add_commit_waits(waits_on(shard, waits), true, start);
                    Some(Ok(()))
                }
                Err(Refusal::NotAlone | Refusal::Locked) => None,
                Err(refusal) => Some(Err(refusal)),
            };
            handle.leave(shard);
            if let Some(result) = is_done {
                return self.answer(spec, result, start);
            }
            self.parked_since = None;
        }
        let looked_ns = self.meter.spent_ns(self.handle.now().mono_ns);
        let block = Block { command, timeout_ms, since_ns, looked_ns, waits_here, condition: None };
        ControlFlow::Break(Pause::Work(Work::Block(block)))
    }
}

/// How waiting has ended.
pub(super) enum Waited {
    /// With this reply.
    Reply(Vec<u8>),
    /// The client has disconnected, or the process is about to end.
    Over,
}

impl From<Stopped> for Waited {
    fn from(_: Stopped) -> Self {
        Self::Over
    }
}

/// Whether a blocking command's reply says that there is nothing.
pub(super) fn is_nothing(command: &OwnedCommand, reply: &[u8], version: Version) -> bool {
    must_wait(command.spec, reply, version)
}

/// Executes a blocking command. Waits until it is served, times out, or the client disconnects.
pub(super) async fn wait(
    handle: &Rc<ShardHandle>,
    client: &Arc<Client>,
    caller: Caller,
    block: Block,
    input: &mut Input,
) -> Waited {
    let Block { command, timeout_ms, since_ns, waits_here, condition, .. } = block;
    let (waits, version) = (waits_here.is_some(), caller.version);
    let mut waiting = Waiting {
        handle: handle.clone(),
        client,
        connection: client.id,
        version,
        command,
        condition,
        timer: timeout_ms
            .map(|ms| Box::pin(current::sleep(Duration::from_millis(ms))) as LocalBoxFuture<'static, ()>),
        wait: waits_here.unwrap_or_else(|| Wait::new(client)),
    };
    let outcome = if waits { Ok(None) } else { waiting.begin(caller, since_ns).await };
    let waited = match outcome {
        Ok(None) => waiting.wait_for_wakeup(input).await,
        Ok(Some(reply)) => Ok(Waited::Reply(reply)),
        Err(failure) => Ok(failure.into_reply(version).map_or(Waited::Over, Waited::Reply)),
    };
    waiting.end().await;
    waited.unwrap_or_else(Waited::from)
}

struct Waiting<'a> {
    handle: Rc<ShardHandle>,
    client: &'a Client,
    connection: u64,
    version: Version,
    command: OwnedCommand,
    condition: Option<Condition>,
    timer: Option<LocalBoxFuture<'static, ()>>,
    wait: Wait,
}

/// What unblocks a client.
enum Event {
    Served(Wakeup),
    /// By `CLIENT UNBLOCK`.
    Unblocked(Unblock),
    TimeOver,
    Gone,
}

impl Waiting<'_> {
    /// Executes the command, or blocks the client if it finds nothing. Both happen under the same locks, so no write is
    /// missed.
    async fn begin(&mut self, caller: Caller, since_ns: u64) -> Result<Option<Vec<u8>>, Failure> {
        let Self { handle, command, version, .. } = self;
        let footprint = Footprint::of_command(handle, command.spec, command.argv()).with_locks();
        let mut transaction = Transaction::begin(handle, caller, footprint).await?;
        if !has_gone(self.client, since_ns, handle.now()) {
            let reply = transaction.reply_to(command);
            if !is_nothing(command, &reply, *version) {
                return Ok(Some(transaction.finish_with(reply).await));
            }
            self.wait.begin(handle, self.connection, command, *version);
        }
        // No reply is sent yet, so nothing waits for the commit.
        drop(transaction.finish());
        Ok(None)
    }

    async fn wait_for_wakeup(&mut self, input: &mut Input) -> Result<Waited, Stopped> {
        self.handle.metrics.blocked_clients.add(1);
        let claim = self.wait.claim.clone();
        self.client.set_blocked(Some(claim.clone()));
        self.client.set_waiting(Some(Box::new(move || claim.take())));
        let waited = self.wait_until_served(input).await;
        self.client.set_waiting(None);
        self.client.set_blocked(None);
        self.handle.metrics.blocked_clients.sub(1);
        waited
    }

    async fn wait_until_served(&mut self, input: &mut Input) -> Result<Waited, Stopped> {
        let mut event = self.event(input).await?;
        let is_coordination = self.command.spec.id.is_coordination();
        if let (Event::TimeOver, true, Some(&shard)) = (&event, is_coordination, self.wait.shards.first()) {
            // The reply depends on the slot's state and waits for its commit, so the shard makes it.
            self.timer = None;
            self.handle.enter(shard).await;
            self.handle.time_out(shard, self.connection);
            event = self.event(input).await?;
        }
        if matches!(event, Event::TimeOver | Event::Gone) && !self.wait.claim.take() {
            // A shard or `CLIENT UNBLOCK` has just claimed the client.
            event = poll_fn(|context| self.poll_ended(context)).await?;
        }
        match event {
            Event::Served(Wakeup { reply, waits, .. }) => {
                Ok(Waited::Reply(self.handle.when_released((reply, waits)).await))
            }
            Event::TimeOver | Event::Unblocked(Unblock::Timeout) => {
                Ok(Waited::Reply(match &self.condition {
                    Some(condition) => (condition.reply)(),
                    None if is_coordination => reply_of(self.version, |out| {
                        reply_still_waiting(self.command.spec, self.command.argv(), out)
                    }),
                    // Also for a move, although its non-blocking nil is a null string.
                    None => reply_of(self.version, |out| out.null_array()),
                }))
            }
            Event::Unblocked(Unblock::Error) => {
                Ok(Waited::Reply(b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n".to_vec()))
            }
            Event::Gone => Ok(Waited::Over),
        }
    }

    async fn event(&mut self, input: &mut Input) -> Result<Event, Stopped> {
        poll_fn(|context| {
            if let Poll::Ready(ended) = self.poll_ended(context) {
                return Poll::Ready(ended);
            }
            let is_met = self.condition.as_mut().map(|condition| &mut condition.is_met);
            if is_met.into_iter().chain(&mut self.timer).any(|end| Pin::new(end).poll(context).is_ready()) {
                return Poll::Ready(Ok(Event::TimeOver));
            }
            input.poll_gone(context, self.handle.input_bytes_max()).map(|()| Ok(Event::Gone))
        })
        .await
    }

    /// Ready once the client has been served or unblocked.
    fn poll_ended(&mut self, context: &mut Context<'_>) -> Poll<Result<Event, Stopped>> {
        if let Poll::Ready(wakeup) = self.wait.wakeups.poll_next_unpin(context) {
            return Poll::Ready(wakeup.map(Event::Served).ok_or(Stopped));
        }
        self.client.wake_when_unblocked(context.waker());
        self.client.unblocked().map_or(Poll::Pending, |how| Poll::Ready(Ok(Event::Unblocked(how))))
    }

    /// Unblocks the client on all its shards.
    async fn end(&mut self) {
        for shard in self.wait.shards.drain(..) {
            self.handle.enter(shard).await;
            self.handle.unblock(shard, self.connection);
        }
    }
}
