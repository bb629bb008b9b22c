//! The requests of a connection that have begun, and their replies, in the order of their arrival.
//!
//! | module | job |
//! |---|---|
//! | `batch` | the replies of one batch, and what they wait for |
//! | `outbox` | the batches that have been executed, on their way to the socket |
//! | `order` | keeps a request behind earlier ones |
//! | `direct` | requests that this node executes as their primary |
//! | `copy_reads` | reads that this node's copy answers |
//! | `relayed` | requests that the relay carries |
//! | `latency` | the clock of the requests' latency |

mod batch;
mod copy_reads;
mod direct;
mod latency;
mod order;
mod outbox;
mod relayed;

use std::rc::Rc;
use std::sync::Arc;

use carousel_commands::Now;
use carousel_node::limits;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::{CommitWait, Consistency, Refusal};
use carousel_wal::transactions::TransactionId;

use self::batch::Batch;
pub(super) use self::batch::Mark;
use self::copy_reads::CopyReads;
pub(super) use self::copy_reads::relays_after;
pub(super) use self::direct::Running;
pub(super) use self::order::Condition;
pub(super) use self::outbox::Outbox;
use super::flow::{Begun, Flow};
use super::requester::Requester;
use crate::execute::Executed;
use crate::worker::{Parked, ShardHandle, Waits, WrittenSlots};

/// A connection's requests from their start to their replies.
pub(super) struct Pipeline {
    /// The replies to the requests that are being executed.
    batch: Batch,
    outbox: Rc<Outbox>,
    /// The read that has brought those requests.
    read: LastRead,
    copy_reads: CopyReads,
    /// For `WAIT`, in a cluster.
    written: WrittenSlots,
    /// When the next request was first parked.
    parked_since: Option<Parked>,
    blocker: Option<Blocker>,
}

#[derive(Default)]
struct LastRead {
    /// When its processing began, monotonic.
    since_ns: Option<u64>,
    /// The same time on the outbox's [`LatencyClock`](latency::LatencyClock).
    arrived_ns: u64,
    /// The length of the input after it.
    input_bytes: usize,
}

/// The first transaction that a parked request has found on its slot.
#[derive(Clone, Copy)]
pub(super) struct Blocker {
    pub(super) transaction: TransactionId,
    pub(super) since_ns: u64,
}

/// The batches.
impl Pipeline {
    pub(super) fn new(requester: &Requester, written: WrittenSlots) -> Self {
        Self {
            batch: Batch::default(),
            outbox: Rc::new(Outbox::new(requester.handle.clone(), Arc::clone(&requester.session.client))),
            read: LastRead::default(),
            copy_reads: CopyReads::default(),
            written,
            parked_since: None,
            blocker: None,
        }
    }

    /// What a connection takes along to another thread.
    pub(super) fn into_written(self) -> WrittenSlots {
        self.written
    }

    #[inline]
    pub(super) fn outbox(&self) -> &Rc<Outbox> {
        &self.outbox
    }

    /// Records a read, after which the input has this length.
    #[inline]
    pub(super) fn note_read(&mut self, input_bytes: usize) {
        self.read.since_ns = None;
        self.read.input_bytes = input_bytes;
    }

    /// When the processing of the last read began, monotonic.
    #[inline]
    pub(super) fn read_since_ns(&self) -> Option<u64> {
        self.read.since_ns
    }

    #[inline]
    pub(super) fn begin_batch(&mut self, now: Now) {
        if self.read.since_ns.is_none() {
            self.read.since_ns = Some(now.mono_ns);
            self.read.arrived_ns = self.outbox.latency.at(now.mono_ns);
        }
        self.outbox.begin(&mut self.batch);
    }

    /// Counts a request of this length towards the batch.
    #[inline]
    pub(super) fn count_request(&mut self, bytes: usize) {
        self.batch.request_bytes += bytes;
        self.batch.requests += 1;
    }

    /// Makes the batch count for at least so many bytes of requests.
    pub(super) fn count_at_least(&mut self, bytes: usize) {
        self.batch.request_bytes = self.batch.request_bytes.max(bytes);
    }

    #[inline]
    pub(super) fn is_batch_full(&self) -> bool {
        self.batch.bytes() >= limits::BATCH_REPLY_BYTES_MAX
    }

    /// Passes the executed batch to the outbox.
    #[inline]
    pub(super) fn seal_batch(&mut self, requester: &Requester) {
        self.share_subscriptions(requester);
        self.outbox.seal(&mut self.batch, self.read.arrived_ns);
    }
}

/// The replies.
impl Pipeline {
    /// The replies of the batch, to which an executor appends its own.
    #[inline]
    pub(super) fn out(&mut self) -> &mut Vec<u8> {
        &mut self.batch.out
    }

    /// Where the next reply begins.
    pub(super) fn mark(&self) -> Mark {
        self.batch.mark()
    }

    pub(super) fn is_error_since(&self, mark: Mark) -> bool {
        self.batch.is_error_since(mark)
    }

    /// Drops the reply since `mark`. A relayed request still executes.
    pub(super) fn mute_since(&mut self, mark: Mark) {
        self.batch.mute_since(mark);
    }

    /// Appends a reply that waits for nothing.
    pub(super) fn reply(&mut self, version: Version, write: impl FnOnce(&mut ReplyWriter<'_>)) -> Flow {
        write(&mut ReplyWriter::new(&mut self.batch.out, version));
        Ok(Begun::Replied)
    }

    /// Replies `OK`, which is the same in both protocol versions.
    pub(super) fn reply_ok(&mut self) -> Flow {
        self.reply(Version::Resp2, |out| out.ok())
    }

    /// Replies with an error that counts as a failed command, not a rejected one.
    pub(super) fn fail(&mut self, text: &str) -> Flow {
        self.reply(Version::Resp2, |out| out.error(text))
    }

    /// Appends a reply that waits for its commits. See [`Self::await_commits`].
    pub(super) fn reply_with(&mut self, executed: Executed, write_quorum: Option<u8>) -> Flow {
        let start = self.batch.out.len();
        self.batch.out.extend_from_slice(&executed.reply);
        self.await_commits(executed.waits, write_quorum, start);
        Ok(Begun::Replied)
    }

    /// Makes the reply from `start` on wait for `waits`. That of a write also waits for the connection's own `write_quorum`.
    pub(super) fn await_commits(&mut self, waits: Waits, write_quorum: Option<u8>, start: usize) {
        for (shard, wait) in waits {
            self.batch.add_wait(shard, wait.at_least(write_quorum), start);
        }
    }

    /// Makes the reply from `start` on wait for one commit.
    #[inline]
    pub(super) fn await_commit(&mut self, shard: ShardId, wait: CommitWait, start: usize) {
        self.batch.add_wait(shard, wait, start);
    }
}

/// The next request.
impl Pipeline {
    /// The connection's quorums, and the time from which a strong read at a replica must see all writes.
    pub(super) fn consistency(&self, requester: &Requester, now: Now) -> Consistency {
        let read_ns = self.read.since_ns.unwrap_or(now.mono_ns);
        Consistency { arrived_ns: self.copy_reads.fresh_since_ns(read_ns), ..requester.session.consistency() }
    }

    /// Records that a request goes to a primary, so that a later read at a copy must see what that has seen.
    pub(super) fn interrupt_copy_reads(&self) {
        self.copy_reads.interrupt();
    }

    /// Whether a refused request is parked, or gets its error.
    #[cold]
    pub(super) fn may_park(&mut self, handle: &ShardHandle, refusal: &Refusal) -> bool {
        handle.may_wait(&mut self.parked_since, refusal)
    }

    pub(super) fn has_been_parked(&self) -> bool {
        self.parked_since.is_some()
    }

    /// Records that the request has begun or ended, so that the next one may be parked for its full time.
    #[inline]
    pub(super) fn end_parking(&mut self) {
        self.parked_since = None;
    }

    /// The first transaction that has held the request up. `latest` is the one that does so now.
    pub(super) fn first_blocker(&mut self, latest: Blocker) -> Blocker {
        *self.blocker.get_or_insert(latest)
    }

    #[inline]
    pub(super) fn forget_blocker(&mut self) {
        self.blocker = None;
    }
}

/// What `WAIT` asks about.
impl Pipeline {
    /// Records that a request may write to one slot of this node, or with `None` to any.
    #[inline]
    pub(super) fn note_write_here(&mut self, slot: Option<SlotId>) {
        self.written.note(slot);
    }

    /// The same for a write that is about to be relayed or executed directly.
    #[inline]
    pub(super) fn note_write_in_cluster(&mut self, requester: &Requester, slot: Option<SlotId>) {
        self.written.note_relayed(&requester.handle.node, slot, requester.session.write_quorum);
    }

    /// The slots that a `WAIT` asks about.
    pub(super) fn begin_wait(&mut self) -> WrittenSlots {
        self.written.begin_wait()
    }
}
