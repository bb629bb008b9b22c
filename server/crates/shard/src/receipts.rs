//! Receipts: how a proxy finds out whether a write took effect after its primary has failed.
//!
//! A proxy gives each request a [`Ticket`]. The primary puts the ticket's number and the reply into the request's record, so a
//! copy has the receipt exactly if it has the write. Every shard remembers the receipts of its last seconds, in memory only.
//!
//! To *settle* requests, the proxy asks the slot's present primary for their receipts. That also fences them: if they are still on
//! their way, they are refused. A request without a receipt has taken no effect, provided that the shard remembers all receipts of
//! the slot since the request was sent. Only the proxy knows when that was, so the answer says how far back the memory reaches.

use std::collections::VecDeque;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::Now;
use carousel_protocol::varint::{put_varint, take_varint};
use carousel_protocol::{Epoch, SlotId};
use serde::{Deserialize, Serialize};

use crate::distributed::Blob;
use crate::route::TRY_AGAIN;
use crate::{CommitWait, Refusal, Shard};

/// Bytes of the replies in one receipt. Of further ones it only says that they existed.
pub const REPLY_BYTES_MAX: usize = 64 * 1024;
/// How long receipts are remembered, unless they take more memory than the tails may.
const KEPT_NS: u64 = 15_000_000_000;
/// How long a settled request is refused. A link that delivers nothing for so long has ended.
const FENCED_NS: u64 = 120_000_000_000;

/// Names a request of a proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// A random number of the proxy's thread and process.
    pub origin: u64,
    /// Counts that proxy's requests.
    pub number: u64,
    /// The last epoch that the proxy knew of. A primary of a later one refuses the request, which may have been settled elsewhere.
    pub epoch: Epoch,
}

/// A receipt that is being put together: the origin, and for each request its number and reply.
#[derive(Clone, Default)]
pub struct Receipt(Vec<u8>);

impl Receipt {
    /// Empties it, for requests of this origin.
    fn begin(&mut self, origin: u64) {
        self.0.clear();
        self.0.extend(origin.to_le_bytes());
    }

    /// Adds a request.
    pub fn add(&mut self, number: u64, reply: &[u8]) {
        let kept = if self.0.len() + reply.len() <= REPLY_BYTES_MAX { reply } else { &[] };
        put_varint(&mut self.0, number);
        put_varint(&mut self.0, kept.len() as u64);
        self.0.extend_from_slice(kept);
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
    /// The requests that were executed, with their replies. One that was too long is empty.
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
    fenced: VecDeque<(u64, Inquiry)>,
    /// For the command that is about to be executed: its number, and a receipt to add it to.
    wanted: Option<u64>,
    draft: Receipt,
}

impl Receipts {
    /// Remembers the receipt of a record that was made or applied.
    pub(crate) fn remember(&mut self, slot: SlotId, receipt: &[u8]) {
        let all = &mut self.current.receipts;
        all.extend(slot.get().to_le_bytes());
        put_varint(all, receipt.len() as u64);
        all.extend_from_slice(receipt);
    }

    pub(crate) fn note_replaced(&mut self, slot: SlotId) {
        self.current.replaced.push(slot);
    }

    /// The number of the request that [`Shard::with_receipt`] executes. Commands that it wakes do not get it.
    #[inline]
    pub(crate) fn take_wanted(&mut self) -> Option<u64> {
        self.wanted.take()
    }

    fn tick(&mut self, now_ns: u64, bytes_max: usize) {
        self.since_ns.get_or_insert(now_ns);
        if !self.current.receipts.is_empty() || !self.current.replaced.is_empty() {
            let mut ended = std::mem::take(&mut self.current);
            ended.receipts.shrink_to_fit();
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
        while self.fenced.pop_front_if(|(at_ns, _)| now_ns > *at_ns + FENCED_NS).is_some() {}
    }

    /// Answers inquiries of one origin, whose slots ascend.
    fn find(&self, now_ns: u64, inquiries: &[&Inquiry]) -> Vec<Settled> {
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

impl Shard {
    /// Admits a request with a ticket.
    ///
    /// # Errors
    /// It may have been settled as not executed.
    #[inline]
    pub fn admit_ticket(&self, slot: SlotId, ticket: Ticket) -> Result<(), Refusal> {
        let is_settled = |(_, inquiry): &(u64, Inquiry)| {
            inquiry.first.origin == ticket.origin && inquiry.slot == slot && inquiry.covers(ticket.number)
        };
        let is_late = self.slot(slot).lead().is_some_and(|lead| lead.epoch > ticket.epoch);
        if is_late || self.receipts.fenced.iter().any(is_settled) {
            return Err(Refusal::Unavailable(TRY_AGAIN.into()));
        }
        Ok(())
    }

    /// Runs `execute`, which executes one command. If that changes anything, its record gets a receipt, with the requests that
    /// `earlier` adds. Returns whether it has.
    ///
    /// # Errors
    /// Those of `execute` and of [`Self::admit_ticket`].
    #[inline]
    pub fn with_receipt<T>(
        &mut self,
        (slot, ticket): (SlotId, Ticket),
        earlier: impl FnOnce(&mut Receipt),
        execute: impl FnOnce(&mut Self) -> Result<T, Refusal>,
    ) -> Result<(T, bool), Refusal> {
        self.admit_ticket(slot, ticket)?;
        self.receipts.draft.begin(ticket.origin);
        earlier(&mut self.receipts.draft);
        self.receipts.wanted = Some(ticket.number);
        let remembered = self.receipts.current.receipts.len();
        let result = execute(self);
        self.receipts.wanted = None;
        Ok((result?, self.receipts.current.receipts.len() > remembered))
    }

    /// Ends the record of the command that [`Self::with_receipt`] executes.
    pub(crate) fn finish_receipt(&mut self, slot: SlotId, number: u64, reply: &[u8]) {
        let mut receipt = std::mem::take(&mut self.receipts.draft);
        receipt.add(number, reply);
        self.add_receipt(slot, &receipt);
        self.receipts.draft = receipt;
    }

    /// Adds a receipt to the slot's next record, for the requests from this ticket on.
    pub fn add_receipt_for(&mut self, slot: SlotId, first: Ticket, replies: &[Vec<u8>]) {
        let mut receipt = Receipt::default();
        receipt.begin(first.origin);
        (first.number..).zip(replies).for_each(|(number, reply)| receipt.add(number, reply));
        self.add_receipt(slot, &receipt);
    }

    fn add_receipt(&mut self, slot: SlotId, receipt: &Receipt) {
        self.effects.push_receipt(slot, &receipt.0);
        self.receipts.remember(slot, &receipt.0);
    }

    /// Answers inquiries of one origin about different slots, and fences their requests. An answer holds once its wait is released.
    /// `None` for a slot that is not served here.
    pub fn settle(&mut self, now: Now, inquiries: &[Inquiry]) -> Vec<Option<(Settled, CommitWait)>> {
        let can_answer = |inquiry: &&Inquiry| {
            self.tables.local_slots().has(inquiry.slot)
                && self.admit(inquiry.slot, false).is_ok()
                && self.slot(inquiry.slot).lead().is_some_and(|lead| lead.epoch >= inquiry.epoch)
        };
        let mut served: Vec<_> = inquiries.iter().filter(can_answer).collect();
        served.sort_by_key(|inquiry| inquiry.slot);
        let mut answers = self.receipts.find(now.mono_ns, &served);
        if is_planted(Bug::ResendExecuted) {
            answers.iter_mut().for_each(|answer| answer.replies.clear());
        }
        // In a later epoch, the ticket's epoch fences them.
        let needs_fence = |inquiry: &&&Inquiry| {
            self.slot(inquiry.slot).lead().is_some_and(|lead| lead.epoch <= inquiry.first.epoch)
        };
        let fenced: Vec<_> =
            served.iter().filter(needs_fence).map(|inquiry| (now.mono_ns, (*inquiry).clone())).collect();
        self.receipts.fenced.extend(fenced);
        let answer = |inquiry: &Inquiry| {
            let index = served.binary_search_by_key(&inquiry.slot, |one| one.slot).ok()?;
            Some((std::mem::take(&mut answers[index]), self.commit_hold_of(inquiry.slot)))
        };
        inquiries.iter().map(answer).collect()
    }

    /// Forgets old receipts. To be called every few dozen milliseconds.
    pub fn tick_receipts(&mut self, now: Now) {
        self.receipts.tick(now.mono_ns, self.options.limits.tail_bytes);
    }
}
