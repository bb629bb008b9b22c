//! The client's side: keeps its requests until they have replies, and decides what to send when.

mod direct;
mod overtaking;
mod responses;
mod sending;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Epoch, SlotId};
use carousel_shard::Request;
use carousel_shard::receipts::{Inquiry, Ticket};

pub use self::direct::DirectRequest;
pub use self::responses::CopiedResults;
use crate::order::{Earlier, Progress, Reach, Traits, home_beside_spread_keys};
use crate::routes::{Routes, Target};
use crate::settle::Doubt;
use crate::wire::{Batch, Options, encode, is_long};

/// The first pause before requests are sent again. It doubles.
const PAUSE_NS_FIRST: u64 = 1_000_000;
/// The longest one.
pub const PAUSE_NS_MAX: u64 = 40_000_000;
/// How long a request may still take after its slot has left its shard. A shard that works answers much sooner.
pub const REROUTED_NS_MAX: u64 = 2_000_000_000;
/// Buffers that have grown above this are freed when they are empty.
const BUFFER_BYTES_KEPT: usize = 64 << 10;
/// A longer reply replaces an empty buffer, instead of being copied there.
const MOVED_BYTES_MIN: usize = 2048;
/// Requests on several slots that run at a time. The lengths of their replies are not known in advance, so the limit starts low, grows
/// with each short reply and falls back after a long one.
const TASKS: Range<usize> = 2..32;

/// The error for a write that may have been executed.
pub fn outcome_unknown(slot: SlotId) -> String {
    format!("NOQUORUM The primary of slot {slot} has not confirmed the request, outcome unknown")
}

/// Names a request of one sender. They ascend.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(usize);

type RequestIds = smallvec::SmallVec<[RequestId; 4]>;

/// Names a call of one sender.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CallId(u64);

/// The time, on two clocks.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    /// Monotonic.
    pub mono_ns: u64,
    /// The clock of timeouts, which runs more slowly while a shard is busy.
    pub counted_ns: u64,
    /// For how long a request is sent again.
    pub timeout_ns: u64,
}

impl Time {
    fn is_overdue(self, since_ns: u64) -> bool {
        self.counted_ns >= since_ns + self.timeout_ns
    }
}

/// What the driver must do, in this order.
#[derive(Debug)]
#[allow(missing_docs, reason = "the variants' comments explain their fields")]
pub enum Action {
    /// Send a batch, and call [`Sender::on_results`] or [`Sender::on_lost`]. See [`Traits::needs_sources`].
    Send { call: CallId, target: Target, batch: Batch, needs_sources: bool },
    /// Ask for receipts, and call [`Sender::on_receipts`] or [`Sender::on_lost`].
    ///
    /// A receipt proves only the cluster's W. With a `write_quorum`, it counts once so many copies have it.
    AskReceipts { call: CallId, target: Target, inquiries: Vec<Inquiry>, write_quorum: Option<u8> },
    /// Execute an encoded request that has not exactly one slot, and call [`Sender::on_finished`].
    Run { id: RequestId, request: Vec<u8> },
    /// Execute the [sequel](Traits::has_sequel) of a request with this reply, and call [`Sender::on_finished`].
    Continue { id: RequestId, reply: Vec<u8> },
    /// Close the link to this shard. Later calls must use a new one, which fences it.
    Abandon(Target),
}

/// Where a reply comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// From the request's execution.
    Replied,
    /// It is the sender's error for a request that has taken no effect.
    NotExecuted,
    /// It is the sender's error for one that may have.
    Unknown,
}

/// See [`Sender::first_answer`].
pub struct Answered<'a> {
    /// The request.
    pub id: RequestId,
    /// Its encoded form.
    pub request: &'a [u8],
    /// Its reply.
    pub reply: &'a [u8],
    /// Where that comes from.
    pub fate: Fate,
}

struct Entry {
    reach: Reach,
    traits: Traits,
    state: State,
    /// Its place among all bytes that the sender has encoded.
    bytes: Range<usize>,
    /// The encoded request, if it is long. That place is then empty.
    long: Option<Box<Bytes>>,
    /// When it was first free to start.
    since_ns: Option<u64>,
    /// A part of a response.
    reply: Option<(Rc<Vec<u8>>, Range<usize>)>,
    /// See [`Sender::unpublished`].
    is_unpublished: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Started,
    /// Its commit is still open.
    Executed,
    /// See [`direct`]. It has this number, and has not been executed before that monotonic time.
    Direct {
        number: u64,
        since_ns: u64,
    },
    /// It may have been executed, with this number.
    Uncertain(u64),
    Answered(Fate),
}

impl Entry {
    fn reply(&self) -> &[u8] {
        self.reply.as_ref().map_or(&[], |(bytes, range)| &bytes[range.clone()])
    }

    fn slot(&self) -> SlotId {
        let Reach::Slot(slot) = self.reach else { unreachable!("only a request on one slot is sent") };
        slot
    }

    fn progress(&self) -> Option<Progress> {
        match self.state {
            State::Waiting | State::Uncertain(_) => Some(Progress::Waiting),
            State::Started => Some(Progress::Started),
            State::Executed | State::Direct { .. } => Some(Progress::Executed),
            State::Answered(_) => None,
        }
    }
}

/// A call in flight.
struct Call {
    id: CallId,
    target: Target,
    content: Content,
    /// A response is used only after those of the earlier calls to its target.
    response: Option<responses::Response>,
}

enum Content {
    Batch { first: Ticket, requests: RequestIds, sent_ns: u64 },
    Inquiries(Vec<SlotId>),
}

/// The requests of one client. After adding some, or passing on any event, the driver calls [`Self::advance`].
/// It may skip that after a response, if [`Self::has_started_all`].
pub struct Sender {
    origin: u64,
    next_number: u64,
    next_call: u64,
    entries: VecDeque<Entry>,
    /// The id of the first entry.
    first: usize,
    /// The encoded requests, after `dropped_bytes` that are no longer needed.
    encoded: Vec<u8>,
    dropped_bytes: usize,
    reply_bytes: usize,
    direct: direct::Direct,
    calls: VecDeque<Call>,
    /// The routes of those calls, and since when they are outdated.
    routes: Option<Rc<Routes>>,
    rerouted_ns: Option<u64>,
    doubts: BTreeMap<SlotId, Doubt>,
    /// Nothing is sent until all calls have ended.
    is_draining: bool,
    /// Then it pauses.
    is_pause_due: bool,
    pause_ns: u64,
    paused_until_ns: u64,
    /// While no request before this id waits, a summary of them. It saves looking at all requests for each new one.
    started: Option<(usize, Earlier)>,
    /// Made for the first read that might overtake a request.
    open_slots: Option<Box<overtaking::OpenSlots>>,
    /// Replicas may hold read leases of this node. The driver sets it before each [`Self::advance`].
    pub has_lease_holders: bool,
    /// All requests before this id have been executed.
    executed: usize,
    /// The requests from this id on have been added since the last [`Self::advance`].
    new_from: usize,
    /// The id after the last request on several slots.
    several_end: usize,
    /// A request has timed out that began then. Those before this id have waited behind it, and get no time of their own.
    timed_out: (u64, usize),
    /// A script has needed other slots, so further ones may too. Nothing follows those in their batches.
    has_widened: bool,
    is_cancelled: bool,
    tasks: usize,
    tasks_max: usize,
}

impl Sender {
    /// `origin` is a random number.
    pub fn new(origin: u64) -> Self {
        Self {
            origin,
            next_number: 0,
            next_call: 0,
            entries: VecDeque::new(),
            first: 0,
            encoded: Vec::new(),
            dropped_bytes: 0,
            reply_bytes: 0,
            direct: direct::Direct::default(),
            calls: VecDeque::new(),
            routes: None,
            rerouted_ns: None,
            doubts: BTreeMap::new(),
            is_draining: false,
            is_pause_due: false,
            pause_ns: PAUSE_NS_FIRST,
            paused_until_ns: 0,
            started: None,
            open_slots: None,
            has_lease_holders: false,
            executed: 0,
            new_from: 0,
            several_end: 0,
            timed_out: (0, 0),
            has_widened: false,
            is_cancelled: false,
            tasks: 0,
            tasks_max: TASKS.start,
        }
    }

    /// Adds a request.
    #[inline]
    pub fn add(
        &mut self,
        reach: Reach,
        mut traits: Traits,
        request: Request<'_>,
        options: Option<&Options>,
    ) -> RequestId {
        // The commands of an `EXEC` have their own databases.
        let queued = options.iter().flat_map(|options| &options.queued).map(|command| command.database);
        traits.home = std::iter::once(request.database).chain(queued).find_map(home_beside_spread_keys);
        let start = self.dropped_bytes + self.encoded.len();
        let mut own = is_long(request.argv).then(Vec::new);
        encode(own.as_mut().unwrap_or(&mut self.encoded), request, traits.write_quorum, options);
        let bytes = start..self.dropped_bytes + self.encoded.len();
        if matches!(reach, Reach::Slots(_)) {
            self.several_end = self.first + self.entries.len() + 1;
        }
        self.entries.push_back(Entry {
            reach,
            traits,
            state: State::Waiting,
            bytes,
            long: own.map(|encoded| Box::new(encoded.into())),
            since_ns: None,
            reply: None,
            is_unpublished: false,
        });
        RequestId(self.first + self.entries.len() - 1)
    }

    /// The id of the next request that is added.
    pub fn next_id(&self) -> RequestId {
        RequestId(self.first + self.entries.len())
    }

    /// The origin, and a number for the next request that is added. Unlike a ticket, they stay when the request is sent again.
    pub fn next_name(&self) -> (u64, u64) {
        (self.origin, (self.first + self.entries.len()) as u64)
    }

    /// The encoded request of an [`Action::Continue`], if its primary may not have sent the messages that it carries.
    pub fn unpublished(&self, id: RequestId) -> Option<&[u8]> {
        let entry = &self.entries[id.0 - self.first];
        entry.is_unpublished.then(|| self.encoded_of(entry))
    }

    /// Takes so many tickets, and returns the first. The driver needs one for a write that it executes by itself.
    pub fn take_tickets(&mut self, count: u64, routes: &Routes) -> Ticket {
        let epoch = routes.receipts_by.as_ref().map_or(Epoch::default(), |state| state.last_epoch);
        self.next_number += count;
        Ticket { origin: self.origin, number: self.next_number - count, epoch }
    }

    /// Starts no further request, because the client has been disconnected.
    pub fn cancel(&mut self) {
        self.is_cancelled = true;
    }

    /// Whether it has no request.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether all requests on keys have been executed, so that anything that begins now comes after them.
    pub fn are_all_executed(&mut self) -> bool {
        let is_executed = |entry: &&Entry| {
            entry.reach == Reach::Message
                || entry.progress().is_none_or(|progress| progress == Progress::Executed)
        };
        self.executed = self.executed.max(self.first);
        self.executed += self.entries.range(self.executed - self.first..).take_while(is_executed).count();
        self.executed == self.first + self.entries.len()
    }

    /// The oldest request, if it has its reply.
    #[inline]
    pub fn first_answer(&self) -> Option<Answered<'_>> {
        let entry = self.entries.front()?;
        let State::Answered(fate) = entry.state else { return None };
        Some(Answered {
            id: RequestId(self.first),
            request: self.encoded_of(entry),
            reply: entry.reply(),
            fate,
        })
    }

    /// As [`Self::pop_answer`], and appends the reply to `out`.
    #[inline]
    pub fn pop_answer_to(&mut self, out: &mut Vec<u8>) -> bool {
        let was_full = self.is_full();
        let (bytes, range) = self.entries[0].reply.take().expect("it has an answer");
        self.reply_bytes -= range.len();
        match Rc::try_unwrap(bytes) {
            Ok(bytes)
                if out.is_empty()
                    && bytes.len() == range.len()
                    && bytes.len() > out.capacity().min(MOVED_BYTES_MIN) =>
            {
                *out = bytes
            }
            Ok(bytes) => out.extend_from_slice(&bytes[range]),
            Err(bytes) => out.extend_from_slice(&bytes[range]),
        }
        self.pop_answer() | was_full
    }

    /// Forgets that request. Returns whether [`Self::advance`] is due, because requests may have waited for the memory.
    #[inline]
    pub fn pop_answer(&mut self) -> bool {
        let was_full = self.is_full();
        let entry = self.entries.pop_front().expect("it has an answer");
        (self.first, self.reply_bytes) = (self.first + 1, self.reply_bytes - entry.reply().len());
        if self.entries.is_empty() {
            self.encoded.clear();
            self.dropped_bytes = entry.bytes.end;
            self.started = None;
            self.routes = None;
            self.is_pause_due = false;
            self.paused_until_ns = 0;
            self.has_widened = false;
            self.encoded.shrink_to(BUFFER_BYTES_KEPT);
            self.entries.shrink_to(BUFFER_BYTES_KEPT / size_of::<Entry>());
        } else if 2 * (entry.bytes.end - self.dropped_bytes) > self.encoded.len() {
            self.encoded.drain(..entry.bytes.end - self.dropped_bytes);
            self.dropped_bytes = entry.bytes.end;
        }
        self.pause_ns = PAUSE_NS_FIRST;
        was_full
    }

    #[inline]
    fn encoded_of<'a>(&'a self, entry: &'a Entry) -> &'a [u8] {
        if let Some(long) = &entry.long {
            return long;
        }
        &self.encoded[entry.bytes.start - self.dropped_bytes..entry.bytes.end - self.dropped_bytes]
    }

    #[inline]
    fn entry(&mut self, id: RequestId) -> &mut Entry {
        &mut self.entries[id.0 - self.first]
    }

    #[inline]
    fn answer(&mut self, id: RequestId, fate: Fate, reply: (Rc<Vec<u8>>, Range<usize>)) {
        self.reply_bytes = self.reply_bytes + reply.1.len() - self.entry(id).reply().len();
        let entry = self.entry(id);
        entry.state = State::Answered(fate);
        entry.reply = Some(reply);
        if (entry.traits.has_sequel || entry.is_unpublished) && fate == Fate::Replied {
            entry.reach = Reach::Message;
            entry.traits = Traits::default();
            self.set_back(id, State::Waiting);
        }
    }

    fn answer_with(&mut self, id: RequestId, fate: Fate, reply: Vec<u8>) {
        let range = 0..reply.len();
        self.answer(id, fate, (Rc::new(reply), range));
    }

    fn fail(&mut self, id: RequestId, fate: Fate, text: &str) {
        let mut reply = Vec::new();
        ReplyWriter::new(&mut reply, Version::Resp2).error(text);
        self.answer_with(id, fate, reply);
    }

    fn set_back(&mut self, id: RequestId, state: State) {
        self.entry(id).state = state;
        (self.started, self.executed) = (None, self.executed.min(id.0));
    }

    /// A request has not been executed. It gets this error, or is sent again after a pause.
    fn retry_or_fail(&mut self, id: RequestId, time: Time, text: impl FnOnce() -> String) {
        let overdue_since = self.entry(id).since_ns.filter(|since_ns| time.is_overdue(*since_ns));
        if self.entry(id).traits.is_sent_once || overdue_since.is_some() {
            overdue_since
                .into_iter()
                .for_each(|since_ns| self.timed_out = (since_ns, self.first + self.entries.len()));
            return self.fail(id, Fate::NotExecuted, &text());
        }
        self.set_back(id, State::Waiting);
        self.is_pause_due = true;
    }
}
