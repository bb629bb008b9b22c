//! Receipts: how a proxy finds out whether a write took effect after its primary has failed.
//!
//! A proxy gives each request a [`Ticket`]. The primary puts the ticket's number and the reply into the request's record, so a
//! copy has the receipt exactly if it has the write. Every shard remembers the receipts of its last seconds, in memory only.
//!
//! To *settle* requests, the proxy asks the slot's present primary for their receipts. A request without a receipt has taken no
//! effect, provided that the shard remembers all receipts of the slot since the request was sent. Only the proxy knows when that
//! was, so the answer says how far back the memory reaches.
//!
//! Such a request must not take effect later either. Its old primary refuses it because its link is *fenced*: the proxy has asked
//! over a newer one. The primary of a later epoch refuses it because of the ticket.

mod long_read;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use carousel_cluster::SlotMask;
use carousel_commands::{DirtyFlag, EffectSink};
use carousel_protocol::varint::{put_varint, take_varint};
use carousel_protocol::{Epoch, SlotId};
use serde::{Deserialize, Serialize};

pub use self::long_read::LongRead;
use crate::distributed::Blob;
use crate::merge::elements;
use crate::route::TRY_AGAIN;
use crate::{Refusal, Slots};

/// Bytes of the replies in one receipt. Of further ones it only says that they existed.
pub const REPLY_BYTES_MAX: usize = 64 * 1024;
/// How long receipts are remembered, unless they take more memory than the tails may.
const KEPT_NS: u64 = 15_000_000_000;
/// A reply of at most this length is kept in any case, so that earlier reads do not displace the reply to a write.
const SHORT_REPLY_BYTES: usize = 24;
/// A new receipt has room for the replies of a short transaction.
const RECEIPT_BYTES_MIN: usize = 96;
const RECEIPT_BYTES_KEPT: usize = 4096;
/// The buffer for the receipts between two ticks is used again, up to this size.
const PERIOD_BYTES_KEPT: usize = 64 << 10;
/// How many flushes a shard remembers.
const FLUSHES_KEPT: usize = 32;

/// Names a request of a proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// A random number of the client's connection.
    pub origin: u64,
    /// Counts its requests. The commands of an `EXEC` have the numbers after its own.
    pub number: u64,
    /// The last epoch that the proxy knew of. A primary of a later one refuses the request, which may have been settled elsewhere.
    pub epoch: Epoch,
}

/// A receipt that is being put together.
#[derive(Clone, Default)]
pub struct Receipt {
    /// For the next record: the origin, and for each request its number and reply.
    bytes: Vec<u8>,
    /// The long replies that no record has whole. The first record that changes a key of one gets it.
    long_replies: VecDeque<LongReply>,
}

#[derive(Clone)]
struct LongReply {
    ticket: Ticket,
    read: LongRead,
    reply: Vec<u8>,
    /// A record has a reference to it.
    is_referenced: bool,
}

impl Receipt {
    /// Adds a request. `read` gives the same reply.
    #[inline]
    pub fn add(&mut self, ticket: Ticket, reply: &[u8], read: Option<LongRead>) {
        match read {
            Some(read) if reply.len() <= REPLY_BYTES_MAX => self.add_long(ticket, reply, read),
            _ => self.put(ticket, reply),
        }
    }

    fn add_long(&mut self, ticket: Ticket, reply: &[u8], read: LongRead) {
        let mut bytes = reply.len() + self.long_replies.iter().map(|long| long.reply.len()).sum::<usize>();
        while bytes > REPLY_BYTES_MAX {
            let Some(oldest) = self.long_replies.pop_front_if(|oldest| oldest.is_referenced) else {
                return self.put(ticket, &[]);
            };
            bytes -= oldest.reply.len();
        }
        self.long_replies.push_back(LongReply { ticket, read, reply: reply.into(), is_referenced: false });
    }

    fn put(&mut self, ticket: Ticket, reply: &[u8]) {
        let bytes = &mut self.bytes;
        let fits = reply.len() <= SHORT_REPLY_BYTES || bytes.len() + reply.len() <= REPLY_BYTES_MAX;
        let kept = if fits { reply } else { &[] };
        bytes.reserve((kept.len() + 24).max(RECEIPT_BYTES_MIN.saturating_sub(bytes.len())));
        if bytes.is_empty() {
            bytes.extend(ticket.origin.to_le_bytes());
        }
        put_varint(bytes, ticket.number);
        put_varint(bytes, kept.len() as u64);
        bytes.extend_from_slice(kept);
    }

    /// Puts in the long replies that the next record must have whole, and references to the new ones among the others.
    fn put_long_replies(&mut self, outlives_record: impl Fn(&LongRead) -> bool) {
        for mut long in std::mem::take(&mut self.long_replies) {
            if !outlives_record(&long.read) {
                self.put(long.ticket, &long.reply);
                continue;
            }
            if !long.is_referenced {
                self.put(long.ticket, &long.read.reference_to(&long.reply));
                long.is_referenced = true;
            }
            self.long_replies.push_back(long);
        }
    }

    /// Whether it has no request.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.long_replies.is_empty()
    }

    /// Removes all requests, and frees the memory of long replies.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RECEIPT_BYTES_KEPT);
        self.long_replies.clear();
    }

    /// Removes the requests before this one. Returns whether any is left.
    pub fn keep_from(&mut self, number: u64) -> bool {
        let mut rest = self.bytes.get(size_of::<u64>()..).unwrap_or_default();
        let mut kept_bytes = rest.len();
        while take_varint(&mut rest).is_ok_and(|own| own < number) && take_bytes(&mut rest).is_some() {
            kept_bytes = rest.len();
        }
        self.bytes.drain(if kept_bytes == 0 { 0 } else { size_of::<u64>() }..self.bytes.len() - kept_bytes);
        self.long_replies.retain(|long| long.ticket.number >= number);
        !self.is_empty()
    }
}

/// The replies that a transaction adds to its receipt.
#[derive(Default)]
pub struct Replies<'a> {
    /// The reply of the whole request.
    pub reply: &'a [u8],
    /// The receipt of an `EXEC` has the reply of each command, so that a long one loses no other.
    pub is_exec: bool,
    /// The long reads among the commands of an `EXEC`, by their positions.
    pub reads: BTreeMap<usize, LongRead>,
    /// The number of the transaction's effects, if it is known.
    pub effect_count: Option<u64>,
}

/// The record that is about to get a receipt.
pub(crate) struct NextRecord<'a> {
    pub(crate) effects: &'a mut EffectSink,
    pub(crate) slot: SlotId,
    /// `effects` has all that the request has changed, and every copy can resolve a reference.
    pub(crate) takes_references: bool,
}

/// What makes a relayed write take effect at most once.
#[derive(Clone, Default)]
pub struct Stamp {
    /// `None` where writes leave no receipts.
    pub ticket: Option<Ticket>,
    /// Set once its link has ended or has been replaced.
    pub is_fenced: DirtyFlag,
    /// The client's earlier requests on the slot that have made no record. They cannot be repeated after this write.
    pub receipt: Receipt,
    /// The write has made a record, and the receipt has moved there.
    pub is_recorded: bool,
}

impl Stamp {
    /// One without earlier requests.
    #[inline]
    pub fn new(ticket: Option<Ticket>, is_fenced: DirtyFlag) -> Self {
        Self { ticket, is_fenced, receipt: Receipt::default(), is_recorded: false }
    }
}

/// Asks about requests on one slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// Their slot.
    pub slot: SlotId,
    /// The slot's epoch, by which they were sent.
    pub epoch: Epoch,
    /// Their tickets are among so many from this one on.
    pub first: Ticket,
    /// See `first`.
    pub count: u64,
}

impl Inquiry {
    fn covers(&self, number: u64) -> bool {
        number.wrapping_sub(self.first.number) < self.count
    }
}

/// The answer to an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Settled {
    /// The requests that were executed, with their replies. One that is lost is empty. Of two with one number, the later counts.
    pub replies: Vec<(u64, Blob)>,
    /// No receipt of the slot is missing that was made within this time before the answer.
    pub covered_ns: u64,
}

impl Settled {
    /// Whether a request without a reply has taken no effect, if it was sent this long ago. As for leases, the two clocks
    /// may differ by a tenth.
    pub fn is_complete(&self, age_ns: u64) -> bool {
        age_ns <= self.covered_ns / 10 * 9
    }
}

/// What has happened between two ticks.
#[derive(Default)]
struct Period {
    /// For each receipt: its slot (2 bytes), its length and its bytes.
    receipts: Vec<u8>,
    /// The slots whose copy was replaced. That brings no receipts, and may undo writes.
    replaced: Vec<SlotId>,
}

#[derive(Default)]
pub(crate) struct Receipts {
    current: Period,
    /// Each with the time of the tick that has ended it. Empty ones are left out.
    past: VecDeque<(u64, Period)>,
    past_bytes: usize,
    /// Everything from this time on is remembered. `None` before the first tick.
    since_ns: Option<u64>,
    /// The last flushes, with their slots. An empty slot makes no record, so a flush has no receipts.
    flushes: VecDeque<(Ticket, SlotMask)>,
    /// For the command that is about to be executed: its ticket, a receipt to add it to, and whether that has been done.
    wanted: Option<Ticket>,
    draft: Receipt,
    is_recorded: bool,
}

impl Receipts {
    /// Remembers the receipt of a record that was made or applied.
    pub(crate) fn remember(&mut self, slot: SlotId, receipt: &[u8]) {
        let all = &mut self.current.receipts;
        all.extend(slot.get().to_le_bytes());
        put_varint(all, receipt.len() as u64);
        all.extend_from_slice(receipt);
    }

    pub(crate) fn remember_flush(&mut self, ticket: Ticket, slots: SlotMask) {
        self.flushes.truncate(FLUSHES_KEPT - 1);
        self.flushes.push_front((ticket, slots));
    }

    /// The earlier executions of a flush.
    pub(crate) fn flushes_of(&self, ticket: Ticket) -> impl Iterator<Item = &(Ticket, SlotMask)> {
        self.flushes.iter().filter(move |(own, _)| (own.origin, own.number) == (ticket.origin, ticket.number))
    }

    pub(crate) fn note_replaced(&mut self, slot: SlotId) {
        self.current.replaced.push(slot);
    }

    /// The ticket of the request that [`crate::Shard::with_stamp`] executes. Commands that it wakes do not get it.
    #[inline]
    pub(crate) fn take_wanted(&mut self) -> Option<Ticket> {
        self.wanted.take()
    }

    pub(crate) fn tick(&mut self, now_ns: u64, bytes_max: usize) {
        self.since_ns.get_or_insert(now_ns);
        if !self.current.receipts.is_empty() || !self.current.replaced.is_empty() {
            let Period { receipts, replaced } = &mut self.current;
            let ended = Period { receipts: receipts.clone(), replaced: std::mem::take(replaced) };
            receipts.clear();
            receipts.shrink_to(PERIOD_BYTES_KEPT);
            self.past_bytes += ended.receipts.len();
            self.past.push_back((now_ns, ended));
        }
        while let Some((ended_ns, period)) = self
            .past
            .pop_front_if(|(ended_ns, _)| self.past_bytes > bytes_max || now_ns > *ended_ns + KEPT_NS)
        {
            self.past_bytes -= period.receipts.len();
            self.since_ns = Some(ended_ns);
        }
    }

    /// Answers inquiries of one origin, whose slots ascend.
    pub(crate) fn find(&self, now_ns: u64, inquiries: &[&Inquiry]) -> Vec<Settled> {
        let covered_ns = now_ns.saturating_sub(self.since_ns.unwrap_or(now_ns));
        let mut answers = vec![Settled { replies: Vec::new(), covered_ns }; inquiries.len()];
        let index_of = |slot: u16| inquiries.binary_search_by_key(&slot, |inquiry| inquiry.slot.get()).ok();
        let past = self.past.iter().map(|(ended_ns, period)| (*ended_ns, period));
        for (ended_ns, period) in past.chain([(now_ns, &self.current)]) {
            let mut rest = &period.receipts[..];
            while let Some((slot, receipt)) = next_receipt(&mut rest) {
                if let Some(index) = index_of(slot) {
                    answers[index].replies.extend(replies_in(receipt, inquiries[index]));
                }
            }
            for index in period.replaced.iter().filter_map(|slot| index_of(slot.get())) {
                answers[index] = Settled { replies: Vec::new(), covered_ns: now_ns.saturating_sub(ended_ns) };
            }
        }
        answers
    }

    /// Begins or ends a stamped command. Swapping keeps its state while the clients that it wakes are served.
    #[inline]
    pub(crate) fn swap_stamp(&mut self, wanted: Option<Ticket>, stamp: &mut Stamp) {
        self.wanted = wanted;
        std::mem::swap(&mut self.draft, &mut stamp.receipt);
        std::mem::swap(&mut self.is_recorded, &mut stamp.is_recorded);
    }

    /// Ends the record of the command that [`crate::Shard::with_stamp`] executes.
    pub(crate) fn finish_receipt(
        &mut self,
        record: NextRecord<'_>,
        ticket: Ticket,
        reply: &[u8],
        read: Option<LongRead>,
    ) {
        let mut receipt = std::mem::take(&mut self.draft);
        receipt.add(ticket, reply, read);
        self.add_receipt(record, &mut receipt);
        self.draft = receipt;
        self.is_recorded = true;
    }

    /// Adds a receipt to the record of a transaction.
    pub(crate) fn record_stamp(&mut self, record: NextRecord<'_>, stamp: &mut Stamp, replies: Replies<'_>) {
        let Some(ticket) = stamp.ticket else { return };
        let Replies { reply, is_exec, mut reads, .. } = replies;
        match elements(reply).filter(|_| is_exec) {
            Some(replies) => {
                for (position, reply) in replies.enumerate() {
                    let number = ticket.number.wrapping_add(1 + position as u64);
                    stamp.receipt.add(Ticket { number, ..ticket }, reply, reads.remove(&position));
                }
            }
            None => stamp.receipt.add(ticket, reply, None),
        }
        self.add_receipt(record, &mut stamp.receipt);
        stamp.is_recorded = true;
    }

    fn add_receipt(&mut self, record: NextRecord<'_>, receipt: &mut Receipt) {
        let NextRecord { effects, slot, takes_references } = record;
        if !receipt.long_replies.is_empty() {
            receipt.put_long_replies(|read| takes_references && read.outlives(effects, slot));
        }
        effects.push_receipt(slot, &receipt.bytes);
        self.remember(slot, &receipt.bytes);
        receipt.bytes.clear();
    }
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_varint(input).ok()?;
    input.split_off(..usize::try_from(len).ok()?)
}

fn next_receipt<'a>(input: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    Some((u16::from_le_bytes(input.split_off(..2)?.try_into().ok()?), take_bytes(input)?))
}

fn replies_in(receipt: &[u8], inquiry: &Inquiry) -> impl Iterator<Item = (u64, Blob)> {
    let mut rest = receipt.strip_prefix(&inquiry.first.origin.to_le_bytes()).unwrap_or_default();
    std::iter::from_fn(move || Some((take_varint(&mut rest).ok()?, take_bytes(&mut rest)?)))
        .filter(|(number, _)| inquiry.covers(*number))
        .map(|(number, reply)| (number, reply.into()))
}

impl Slots {
    /// Whether the slot has had a new epoch since a ticket was made.
    #[inline]
    pub(crate) fn is_outdated(&self, slot: SlotId, ticket: Ticket) -> bool {
        self.slot(slot).lead().is_some_and(|lead| lead.epoch > ticket.epoch)
    }

    /// Admits a relayed write.
    ///
    /// # Errors
    /// Its proxy may have sent it again.
    #[inline]
    pub fn admit_stamp(&self, slot: SlotId, stamp: &Stamp) -> Result<(), Refusal> {
        match stamp.is_fenced.is_set() || stamp.ticket.is_some_and(|ticket| self.is_outdated(slot, ticket)) {
            true => Err(Refusal::Unavailable(TRY_AGAIN.into())),
            false => Ok(()),
        }
    }
}
