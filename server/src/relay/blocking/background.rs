//! The waits that `CO.WAIT` runs in the background for one connection.
//!
//! Each wait is a task that makes the same call to its slot's primary as a relayed `CO.WATCH` or `CO.LOCK`. Its reply stays here until
//! the client polls. A watch asks for at most [`EVENT_BYTES_KEPT`] of events, so a wait's memory is known when it begins, whether or not
//! the client ever reads. Longer events are read during the poll.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use carousel_commands::{WatchReply, block_timeout_ms, must_wait, watch_arguments};
use carousel_node::clients::Client;
use carousel_node::clients::watch_memory::{NO_ROOM_FOR_WATCH, WatchCharge, WatchPart};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_runtime::current;
use carousel_shard::command::OwnedCommand;
use futures::future::{AbortHandle, Abortable};

use crate::execute::blocking::deadline_ns;
use crate::execute::error_reply;
use crate::relay::{QuorumCheck, Router};
use crate::worker::ShardHandle;

/// The most waits of one connection.
const WAITS_MAX: usize = 65_536;
const EVENT_BYTES_KEPT: usize = 2048;
/// About what a wait takes beside its arguments, at its client's node and again at its primary.
const WAIT_BYTES: usize = 4608;
/// Each of the two has the arguments about so many times.
const ARGUMENT_COPIES: usize = 3;
/// A quiet watch whose renewal has found its primary full tries again after this time.
const FULL_PAUSE: Duration = Duration::from_millis(500);
/// No wait begins while its link has more to send. A cancelled wait no longer counts for its client, but its call may still be there.
const UNSENT_BYTES_MAX: usize = 32 << 20;
/// A poll takes no further reply once it has so many bytes.
const POLL_BYTES: usize = 1 << 20;
/// A quiet watch fetches a newer cursor after this long, or up to twice as long. After a failover it goes on from that cursor.
const RENEWAL_MS: u64 = 15_000;

/// What a wait counts for at each of its two ends.
pub(super) fn memory_of(command: &OwnedCommand) -> usize {
    WAIT_BYTES + ARGUMENT_COPIES * command.len_bytes()
}

/// Whether a further watch of so many bytes fits into `maxmemory-clients`. A lock's wait always does.
pub(super) fn has_room(handle: &ShardHandle, command: &OwnedCommand, bytes: usize) -> bool {
    command.spec.id != CommandId::CoWatch
        || handle.node.clients.watches.excess_bytes(bytes, handle.settings().clients_bytes_max) == 0
}

/// A `CO.WATCH` or `CO.LOCK`, with what its execution needs of its connection.
pub(crate) struct Call {
    pub(crate) command: OwnedCommand,
    pub(crate) version: Version,
    /// The connection's own W, if the command writes.
    pub(crate) write_quorum: Option<u8>,
}

/// Why a wait is not started. The text is the error reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Full {
    #[error("LIMIT the connection has {WAITS_MAX} waits: use another connection")]
    Waits,
    #[error("LIMIT the arguments of the connection's waits exceed client-query-buffer-limit")]
    Arguments,
    #[error("TRYAGAIN the link to the key's primary is congested")]
    Link,
    #[error("{NO_ROOM_FOR_WATCH}")]
    Memory,
}

/// How a wait has ended.
enum Outcome {
    Reply(Vec<u8>),
    /// A watch has more events after this cursor than are kept for it.
    LongEvents(u64),
}

/// A reply that waits for a poll.
struct Ended {
    id: u64,
    outcome: Outcome,
}

struct Wait {
    call: Rc<Call>,
    /// Its place among the connection's waits, and its key in [`Table::ended`].
    order: u64,
    task: AbortHandle,
    _charge: WatchCharge,
}

#[derive(Default)]
struct Table {
    waits: BTreeMap<u64, Wait>,
    /// In the order in which they have begun. A busy watch begins again after each reply, so a quiet one comes before it.
    ended: BTreeMap<u64, Ended>,
    begun_count: u64,
    argument_bytes: usize,
    /// The connection, while it polls.
    poller: Option<Waker>,
}

impl Table {
    fn remove(&mut self, id: u64) -> Option<Rc<Call>> {
        let Wait { call, order, task, .. } = self.waits.remove(&id)?;
        task.abort();
        self.ended.remove(&order);
        self.argument_bytes -= call.command.len_bytes();
        Some(call)
    }

    /// Gives a wait its outcome, in place of any that it has.
    fn end(&mut self, id: u64, outcome: Outcome) {
        let Some(wait) = self.waits.get(&id) else { return };
        wait.task.abort();
        self.ended.insert(wait.order, Ended { id, outcome });
        if let Some(poller) = self.poller.take() {
            poller.wake();
        }
    }
}

/// The waits of one connection, by their ids. Dropping this ends them.
pub(crate) struct BackgroundWaits {
    router: Rc<Router>,
    client: Arc<Client>,
    table: Rc<RefCell<Table>>,
}

impl BackgroundWaits {
    pub(crate) fn new(router: Rc<Router>, client: Arc<Client>) -> Self {
        Self { router, client, table: Rc::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.borrow().waits.is_empty()
    }

    /// Starts a wait, in place of any with that id. The call leaves at once, so locks are queued in the order of their waits.
    pub(crate) fn start(&self, id: u64, call: Call) -> Result<(), Full> {
        let handle = &self.router.handle;
        self.check_room(id, &call)?;
        self.cancel(id);
        let call = Rc::new(call);
        let (task, abortion) = AbortHandle::new_pair();
        {
            let mut table = self.table.borrow_mut();
            table.argument_bytes += call.command.len_bytes();
            table.begun_count += 1;
            let charge = handle.node.clients.watches.charge(WatchPart::AtClient, memory_of(&call.command));
            let wait = Wait { call: call.clone(), order: table.begun_count, task, _charge: charge };
            table.waits.insert(id, wait);
        }
        self.publish_memory();
        let router = self.router.clone();
        let table = self.table.clone();
        let run = async move {
            let outcome = call.run(&router).await;
            table.borrow_mut().end(id, outcome);
        };
        handle.start(Abortable::new(run, abortion));
        Ok(())
    }

    fn check_room(&self, id: u64, call: &Call) -> Result<(), Full> {
        let table = self.table.borrow();
        let replaced = table.waits.get(&id);
        if replaced.is_none() && table.waits.len() >= WAITS_MAX {
            return Err(Full::Waits);
        }
        let kept_bytes = table.argument_bytes - replaced.map_or(0, |wait| wait.call.command.len_bytes());
        if kept_bytes + call.command.len_bytes() > self.router.handle.settings().input_bytes_max {
            return Err(Full::Arguments);
        }
        if self.router.unsent_bytes_for(call.slot(&self.router)) > UNSENT_BYTES_MAX {
            return Err(Full::Link);
        }
        // If this node is the primary, it has both ends.
        if replaced.is_none() && !has_room(&self.router.handle, &call.command, 2 * memory_of(&call.command)) {
            return Err(Full::Memory);
        }
        Ok(())
    }

    /// Ends a wait without a reply. Returns whether it existed.
    pub(crate) fn cancel(&self, id: u64) -> bool {
        let existed = self.table.borrow_mut().remove(id).is_some();
        self.publish_memory();
        existed
    }

    /// Ends the waits for whose command `denial` has an error, even if they have their replies.
    pub(crate) fn deny(&self, denial: impl Fn(&OwnedCommand) -> Option<String>) {
        let mut table = self.table.borrow_mut();
        let denied = table.waits.iter().filter_map(|(id, wait)| Some((*id, denial(&wait.call.command)?)));
        for (id, text) in Vec::from_iter(denied) {
            table.end(id, Outcome::Reply(error_reply(&text)));
        }
    }

    /// Completes when a wait has ended.
    pub(crate) async fn any_ended(&self) {
        poll_fn(|context| {
            let mut table = self.table.borrow_mut();
            if table.ended.is_empty() {
                table.poller = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Removes the oldest waits that have ended, and returns the reply to `CO.POLL`.
    pub(crate) async fn take_replies(&self, version: Version) -> Vec<u8> {
        let mut rows = Vec::new();
        let mut count = 0;
        while rows.len() < POLL_BYTES
            && let Some((Ended { id, outcome }, call)) = self.take_first_ended()
        {
            let reply = match outcome {
                Outcome::Reply(reply) => reply,
                Outcome::LongEvents(cursor) => Box::pin(call.read_events(&self.router, cursor)).await,
            };
            write_row(&mut ReplyWriter::new(&mut rows, version), id, &reply);
            count += 1;
            // Each further read could take as long to fail.
            if reply.starts_with(b"-") && self.is_next_long() {
                break;
            }
        }
        self.publish_memory();
        let mut reply = Vec::with_capacity(rows.len() + 16);
        ReplyWriter::new(&mut reply, version).array(count);
        reply.extend_from_slice(&rows);
        reply
    }

    fn take_first_ended(&self) -> Option<(Ended, Rc<Call>)> {
        let mut table = self.table.borrow_mut();
        let (_, ended) = table.ended.pop_first()?;
        let call = table.remove(ended.id).expect("a wait stays until its reply is taken");
        Some((ended, call))
    }

    fn is_next_long(&self) -> bool {
        let table = self.table.borrow();
        table.ended.first_key_value().is_some_and(|(_, next)| matches!(next.outcome, Outcome::LongEvents(_)))
    }

    fn publish_memory(&self) {
        let table = self.table.borrow();
        self.client.set_wait_bytes(table.waits.len() * WAIT_BYTES + table.argument_bytes * ARGUMENT_COPIES);
    }
}

impl Drop for BackgroundWaits {
    fn drop(&mut self) {
        for wait in self.table.take().waits.into_values() {
            wait.task.abort();
        }
        self.publish_memory();
    }
}

/// `[id, reply, error]`. Some clients cannot read an error inside an array, so it is a string.
fn write_row(out: &mut ReplyWriter<'_>, id: u64, reply: &[u8]) {
    out.array(3);
    out.integer(id as i64);
    match reply.strip_prefix(b"-") {
        Some(error) => {
            out.null();
            out.bulk(error.trim_ascii_end());
        }
        None => {
            out.out.extend_from_slice(reply);
            out.null();
        }
    }
}

/// The time until a deadline, rounded up. `None` if there is none.
fn left_ms(router: &Router, until_ns: Option<u64>) -> Option<u64> {
    Some(until_ns?.saturating_sub(router.handle.now().mono_ns).div_ceil(1_000_000))
}

impl Call {
    fn slot(&self, router: &Router) -> SlotId {
        router.route(self.command.database).slot_of(self.command.argv().get(1))
    }

    async fn run(&self, router: &Router) -> Outcome {
        let timeout_ms = block_timeout_ms(self.command.spec, self.command.argv()).ok().flatten();
        let until_ns = deadline_ns(router.handle.now(), timeout_ms);
        match self.command.spec.id {
            CommandId::CoLock => Outcome::Reply(self.await_lock(router, until_ns).await),
            _ => self.await_events(router, until_ns).await,
        }
    }

    async fn await_lock(&self, router: &Router, until_ns: Option<u64>) -> Vec<u8> {
        let check = QuorumCheck::begin(router, self.write_quorum);
        // A lock whose slot has moved answers early that it is still queued.
        let reply = loop {
            let reply = router
                .coordination_reply(self.command.clone(), self.version, left_ms(router, until_ns))
                .await;
            if !must_wait(self.command.spec, &reply, self.version) || left_ms(router, until_ns) == Some(0) {
                break reply;
            }
        };
        let Some(check) = check.filter(|_| !reply.starts_with(b"-")) else { return reply };
        match Box::pin(check.confirm([self.slot(router)])).await {
            Ok(()) => reply,
            Err(text) => error_reply(&text),
        }
    }

    async fn await_events(&self, router: &Router, until_ns: Option<u64>) -> Outcome {
        let mut cursor = None;
        loop {
            // The numbers spread the renewals of watches that have begun together.
            let renewal_ms = RENEWAL_MS + router.unique_number() % RENEWAL_MS;
            let watch = self.watch_from(cursor, Some(EVENT_BYTES_KEPT));
            let block_ms = left_ms(router, until_ns).map_or(renewal_ms, |ms| ms.min(renewal_ms));
            let reply = router.coordination_reply(watch, self.version, Some(block_ms)).await;
            if cursor.is_some()
                && reply == error_reply(NO_ROOM_FOR_WATCH)
                && left_ms(router, until_ns) != Some(0)
            {
                current::sleep(FULL_PAUSE).await;
                continue;
            }
            let is_quiet = must_wait(self.command.spec, &reply, self.version);
            match WatchReply::parse(&reply) {
                Some(WatchReply { cursor, lacks_events: true }) => return Outcome::LongEvents(cursor),
                Some(quiet) if is_quiet && left_ms(router, until_ns) != Some(0) => {
                    cursor = Some(quiet.cursor)
                }
                _ => return Outcome::Reply(reply),
            }
        }
    }

    /// The reply of the client's own command from this cursor on.
    async fn read_events(&self, router: &Router, cursor: u64) -> Vec<u8> {
        router.coordination_reply(self.watch_from(Some(cursor), None), self.version, Some(0)).await
    }

    fn watch_from(&self, cursor: Option<u64>, bytes_max: Option<usize>) -> OwnedCommand {
        self.command.with_arguments(&watch_arguments(self.command.argv(), cursor, bytes_max))
    }
}
