//! A shard's side: decides which requests of a client may execute, and collects their results.

use std::collections::{BTreeMap, VecDeque};

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::DirtyFlag;
use carousel_protocol::SlotId;
use carousel_shard::CommitWait;
use carousel_shard::receipts::{Receipt, Stamp, Ticket};
use smallvec::SmallVec;

use crate::wire::{Batch, RESULT_HEADER_BYTES, Status, put_result};

/// A client's further requests are deferred while this many bytes of its results are on their way.
const RESULT_BYTES_MAX: usize = 4 << 20;

/// What a shard remembers of one client from batch to batch.
///
/// For each request of a batch, the driver calls [`Self::begin`]. If that allows it, it executes the request with [`Self::stamp`],
/// appends the reply to [`Results::out`], and calls [`Self::end`]. [`Self::finish`] follows the last.
pub struct Receiver {
    /// That of the request that has begun.
    pub stamp: Stamp,
    /// The ticket of the next request.
    next: Ticket,
    has_receipts: bool,
    /// It defers all requests: it has done enough for now, or lacks an earlier batch.
    defers_all: bool,
    /// The slots of requests that were not executed, with the result of all later ones.
    stopped: BTreeMap<SlotId, (Status, Vec<u8>)>,
    /// The replies that no record has, and that the sender may not get.
    unrecorded: BTreeMap<SlotId, Receipt>,
    /// The batches whose results may be on their way: the number after their last, and their bytes.
    sent: VecDeque<(u64, usize)>,
    sent_bytes: usize,
}

/// The results of a batch.
#[derive(Default)]
pub struct Results {
    /// See [`crate::next_result`].
    pub out: Vec<u8>,
    /// Each with the start of its result.
    waits: SmallVec<[(CommitWait, usize); 1]>,
    /// So many of them have ended.
    ended: usize,
    /// The start of the last result.
    last: usize,
    has_unexecuted: bool,
}

impl Results {
    /// Results with room for so many short replies.
    #[inline]
    pub fn with_capacity(count: usize) -> Self {
        Self {
            out: Vec::with_capacity(256 + 64 * count),
            waits: SmallVec::with_capacity(count),
            ..Self::default()
        }
    }

    /// Makes the current result wait.
    #[inline]
    pub fn wait_for(&mut self, wait: CommitWait) {
        if wait != CommitWait::None {
            self.waits.push((wait, self.last));
        }
    }

    /// The last reply, if all requests have been executed.
    #[inline]
    pub fn last_reply(&self) -> Option<&[u8]> {
        self.out.get(self.last + RESULT_HEADER_BYTES..).filter(|_| !self.has_unexecuted)
    }

    /// Whether they may be sent. `is_committed` has no answer for a wait that goes on.
    pub fn are_settled(&mut self, mut is_committed: impl FnMut(CommitWait) -> Option<bool>) -> bool {
        while let Some(&(wait, at)) = self.waits.get(self.ended) {
            match is_committed(wait) {
                None => return false,
                Some(true) => {}
                Some(false) => self.out[at] = Status::Uncertain as u8,
            }
            self.ended += 1;
        }
        true
    }
}

impl Receiver {
    /// Begins a batch. `previous` is the receiver of the client's previous batch on the same link, unless that has been forgotten.
    pub fn new(previous: Option<Self>, batch: &Batch, is_fenced: &DirtyFlag) -> Self {
        let mut this = previous.filter(|_| batch.follows()).unwrap_or_else(|| Self {
            stamp: Stamp::new(None, is_fenced.clone()),
            next: batch.first,
            has_receipts: batch.has_receipts,
            defers_all: batch.follows(),
            stopped: BTreeMap::new(),
            unrecorded: BTreeMap::new(),
            sent: VecDeque::with_capacity(2),
            sent_bytes: 0,
        });
        this.next = batch.first;
        let before = this.sent.len();
        while let Some((_, bytes)) = this.sent.pop_front_if(|(end, _)| *end <= batch.open_from) {
            this.sent_bytes -= bytes;
        }
        if this.sent.len() < before {
            this.unrecorded.retain(|_, receipt| receipt.keep_from(batch.open_from));
        }
        this
    }

    /// Begins a request with so many queued commands. Returns false if it must not execute. It then has its result.
    #[inline]
    pub fn begin(&mut self, slot: SlotId, queued: usize, results: &mut Results) -> bool {
        (self.stamp.ticket, self.stamp.is_recorded) = (self.has_receipts.then_some(self.next), false);
        self.next.number = self.next.number.wrapping_add(1 + queued as u64);
        self.defers_all |= self.sent_bytes + results.out.len() > RESULT_BYTES_MAX;
        let (status, text) = match self.stopped.get(&slot) {
            Some((status, text)) => (*status, &text[..]),
            None if self.defers_all => (Status::Deferred, &[][..]),
            None => (Status::Answered, &[][..]),
        };
        results.last = results.out.len();
        put_result(&mut results.out, status, text);
        results.has_unexecuted |= status != Status::Answered;
        if status == Status::Answered
            && let Some(receipt) = self.unrecorded.get_mut(&slot)
        {
            std::mem::swap(&mut self.stamp.receipt, receipt);
        }
        status == Status::Answered
    }

    /// Ends the request, whose reply or refusal has been appended.
    #[inline]
    pub fn end(&mut self, slot: SlotId, status: Status, results: &mut Results) {
        let (header, bytes) = results.out[results.last..].split_at_mut(RESULT_HEADER_BYTES);
        header[0] = status as u8;
        header[1..].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
        if status != Status::Answered {
            results.has_unexecuted = true;
            self.stamp.receipt = Receipt::default();
            let later = if status == Status::Refused { status } else { Status::Deferred };
            if !is_planted(Bug::OvertakenRefusal) {
                self.stopped.insert(slot, (later, bytes.to_vec()));
            }
        } else if let Some(ticket) = self.stamp.ticket.filter(|_| !self.stamp.is_recorded) {
            self.stamp.receipt.add(ticket, bytes);
            std::mem::swap(&mut self.stamp.receipt, self.unrecorded.entry(slot).or_default());
        }
    }

    /// Executes nothing more until the sender has had all responses.
    pub fn defer_rest(&mut self) {
        self.defers_all = true;
    }

    /// Ends the batch.
    #[inline]
    pub fn finish(&mut self, results: &Results) {
        self.sent.push_back((self.next.number, results.out.len()));
        self.sent_bytes += results.out.len();
    }
}
