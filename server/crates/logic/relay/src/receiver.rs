//! A shard's side: decides which requests of a client may execute, and collects their results.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::DirtyFlag;
use carousel_protocol::SlotId;
use carousel_shard::receipts::{LongRead, REPLY_BYTES_MAX, Receipt, Stamp, Ticket};
use carousel_shard::{CommitWait, Request};
use smallvec::SmallVec;

use crate::wire::{Batch, RESULT_HEADER_BYTES, Status, put_result};

/// A client's further requests are deferred while this many bytes of its results are on their way.
const RESULT_BYTES_MAX: usize = 4 << 20;

/// A reply of this length is copied into a receipt only if another request follows it.
const LONG_REPLY_BYTES: usize = 4096;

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
    /// The slot of the last request that was executed.
    slot: Option<SlotId>,
    /// The replies that no record has, and that the sender may not get. The stamp has those of `slot`.
    unrecorded: BTreeMap<SlotId, Receipt>,
    /// The last reply, while it is missing from the stamp.
    long_reply: Option<LongReply>,
    /// The batches whose results may be on their way: the number after their last, and their bytes.
    sent: VecDeque<(u64, usize)>,
    sent_bytes: usize,
}

struct LongReply {
    ticket: Ticket,
    read: Option<LongRead>,
    start: usize,
    /// The results that end with it, once their batch has finished.
    results: Option<Arc<Vec<u8>>>,
}

/// The results of a batch.
#[derive(Default)]
pub struct Results {
    /// See [`crate::next_result`].
    pub out: Vec<u8>,
    /// The same bytes, after [`Receiver::finish_sharing`] has taken them.
    shared: Option<Arc<Vec<u8>>>,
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

    /// The encoded results.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        self.shared.as_ref().map_or(&self.out, |shared| shared)
    }

    /// As [`Self::bytes`].
    pub fn into_bytes(self) -> Vec<u8> {
        self.shared.map_or(self.out, Arc::unwrap_or_clone)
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
        self.bytes().get(self.last + RESULT_HEADER_BYTES..).filter(|_| !self.has_unexecuted)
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
        let mut this = previous.unwrap_or_else(|| Self {
            stamp: Stamp::new(None, is_fenced.clone()),
            next: batch.first,
            has_receipts: batch.has_receipts,
            defers_all: batch.follows(),
            stopped: BTreeMap::new(),
            slot: None,
            unrecorded: BTreeMap::new(),
            long_reply: None,
            sent: VecDeque::with_capacity(2),
            sent_bytes: 0,
        });
        this.take_batch(batch);
        this
    }

    /// As [`Self::new`], in the place of the previous receiver.
    #[inline]
    pub fn take_batch(&mut self, batch: &Batch) {
        self.next = batch.first;
        if !batch.follows() {
            self.has_receipts = batch.has_receipts;
            self.defers_all = false;
            self.long_reply = None;
            self.sent_bytes = 0;
            self.stamp.receipt.clear();
            self.sent.clear();
            if !self.stopped.is_empty() || !self.unrecorded.is_empty() {
                (self.stopped, self.unrecorded) = Default::default();
            }
            return;
        }
        self.copy_long_reply(&[]);
        let before = self.sent.len();
        while let Some((_, bytes)) = self.sent.pop_front_if(|(end, _)| *end <= batch.open_from) {
            self.sent_bytes -= bytes;
        }
        if self.sent.len() < before {
            self.stamp.receipt.keep_from(batch.open_from);
            self.unrecorded.retain(|_, receipt| receipt.keep_from(batch.open_from));
        }
    }

    /// Takes over what [`crate::Sender::take_unrecorded`] has returned, before a batch that follows no other.
    pub fn inherit(&mut self, (slot, receipt): (SlotId, Receipt)) {
        self.slot = Some(slot);
        self.stamp.receipt = receipt;
    }

    /// `out` has the results of the present batch.
    #[inline]
    fn copy_long_reply(&mut self, out: &[u8]) {
        if let Some(LongReply { ticket, read, start, results }) = self.long_reply.take() {
            self.stamp.receipt.add(ticket, &results.as_ref().map_or(out, |results| results)[start..], read);
        }
    }

    /// Begins a request with so many queued commands. Returns false if it must not execute. It then has its result.
    #[inline]
    pub fn begin(&mut self, slot: SlotId, queued: usize, results: &mut Results) -> bool {
        self.copy_long_reply(&results.out);
        self.stamp.ticket = self.has_receipts.then_some(self.next);
        self.stamp.is_recorded = false;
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
            && let Some(before) = self.slot.replace(slot).filter(|before| *before != slot)
        {
            if !self.stamp.receipt.is_empty() {
                self.unrecorded.insert(before, std::mem::take(&mut self.stamp.receipt));
            }
            if let Some(receipt) = self.unrecorded.remove(&slot) {
                self.stamp.receipt = receipt;
            }
        }
        status == Status::Answered
    }

    /// Ends the request, whose reply or refusal has been appended.
    #[inline]
    pub fn end(&mut self, request: Request<'_>, status: Status, results: &mut Results) {
        let (header, bytes) = results.out[results.last..].split_at_mut(RESULT_HEADER_BYTES);
        header[0] = status as u8;
        header[1..].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
        if status != Status::Answered {
            results.has_unexecuted = true;
            self.stamp.receipt = Receipt::default();
            let later = if status == Status::Refused { status } else { Status::Deferred };
            if !is_planted(Bug::OvertakenRefusal) {
                self.stopped.insert(request.slot, (later, bytes.to_vec()));
            }
        } else if let Some(ticket) = self.stamp.ticket.filter(|_| !self.stamp.is_recorded) {
            let read = LongRead::of(request.command(), request.version, bytes.len());
            if (LONG_REPLY_BYTES..=REPLY_BYTES_MAX).contains(&bytes.len()) {
                let start = results.last + RESULT_HEADER_BYTES;
                self.long_reply = Some(LongReply { ticket, read, start, results: None });
            } else {
                self.stamp.receipt.add(ticket, bytes, read);
            }
        }
    }

    /// Executes nothing more until the sender has had all responses.
    pub fn defer_rest(&mut self) {
        self.defers_all = true;
    }

    /// Ends the batch.
    #[inline]
    pub fn finish(&mut self, results: &Results) {
        self.copy_long_reply(&results.out);
        self.sent.push_back((self.next.number, results.out.len()));
        self.sent_bytes += results.out.len();
    }

    /// As [`Self::finish`]. If the only reply is long, it shares the results instead of copying that. Only [`Results::bytes`] has them then.
    #[inline]
    pub fn finish_sharing(&mut self, results: &mut Results) {
        let mut long_reply = self.long_reply.take_if(|_| results.last == 0 && results.waits.is_empty());
        self.finish(results);
        if let Some(reply) = &mut long_reply {
            results.shared = Some(Arc::new(std::mem::take(&mut results.out)));
            reply.results = results.shared.clone();
        }
        self.long_reply = long_reply;
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Epoch;
    use carousel_protocol::resp::Version;
    use carousel_shard::testing::request;

    use super::*;

    #[test]
    fn a_write_gets_the_open_replies_of_its_slot_also_if_they_are_long() {
        let batch = |number, open_from| Batch {
            first: Ticket { origin: 1, number, epoch: Epoch(0) },
            has_receipts: true,
            open_from,
            requests: Default::default(),
        };
        let [own, other] = [1, 2].map(|slot| SlotId::new(slot).unwrap());
        for (length, open_from, is_kept) in
            [(10, 0, true), (5000, 0, true), (5000, 1, false), (5000, 2, false)]
        {
            let mut receiver = Receiver::new(None, &batch(0, 0), &DirtyFlag::default());
            for (number, slot) in [(1, own), (2, other)] {
                let mut results = Results::default();
                assert!(receiver.begin(slot, 0, &mut results));
                results.out.extend(vec![b'x'; length]);
                receiver.end(
                    request("GET key").request(slot, Version::Resp2),
                    Status::Answered,
                    &mut results,
                );
                receiver.finish_sharing(&mut results);
                assert_eq!(results.into_bytes().len(), RESULT_HEADER_BYTES + length);
                receiver.take_batch(&batch(number, if number == 2 { open_from } else { 0 }));
            }
            assert!(receiver.begin(own, 0, &mut Results::default()));
            assert_eq!(!receiver.stamp.receipt.is_empty(), is_kept, "{length} bytes, open from {open_from}");
        }
    }
}
