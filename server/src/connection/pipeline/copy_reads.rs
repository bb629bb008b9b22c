//! Reads from this node's copies, for a connection that relays its other requests: on the replica port, after `READONLY`, or
//! under a read lease.

use std::cell::Cell;

use carousel_commands::Now;
use carousel_protocol::SlotId;
use carousel_relay::{Backlog, Patience};
use carousel_shard::Refusal;

use super::{Outbox, Pipeline};
use crate::connection::flow::{Begun, Flow};
use crate::connection::local;
use crate::connection::requester::Requester;
use crate::execute::command::may_visit;
use crate::plan::{Incoming, OneShard};

/// Keeps a pipeline's order between strong reads at a copy and requests at the primary.
///
/// One probe of the primary serves all reads that had arrived by then. But a read that follows a relayed request must also see what
/// that has written or seen, and so needs a later probe.
#[derive(Default)]
pub(super) struct CopyReads {
    /// When the first read after the last relayed request was free to run.
    resumed_ns: Cell<Option<u64>>,
    patience: Cell<Patience>,
}

/// What has become of a read that a read lease could serve.
enum Attempt {
    Answered,
    /// It is tried again once the connection's open requests have ended.
    Waits,
    Relayed,
}

impl CopyReads {
    /// Records that a request goes to a primary.
    #[inline]
    pub(super) fn interrupt(&self) {
        self.resumed_ns.set(None);
    }

    /// Records that a write is relayed.
    #[inline]
    pub(super) fn note_write(&self) {
        self.with_patience(Patience::note_write);
    }

    #[inline]
    fn with_patience<T>(&self, change: impl FnOnce(&mut Patience) -> T) -> T {
        let mut patience = self.patience.get();
        let result = change(&mut patience);
        self.patience.set(patience);
        result
    }

    /// Records that all requests at primaries have ended.
    fn resume(&self, now: Now) {
        self.resumed_ns.update(|resumed_ns| resumed_ns.or(Some(now.mono_ns)));
    }

    /// The earliest time of a probe that serves a read.
    #[inline]
    pub(super) fn fresh_since_ns(&self, arrived_ns: u64) -> u64 {
        self.resumed_ns.get().map_or(arrived_ns, |resumed_ns| resumed_ns.max(arrived_ns))
    }
}

/// Whether a read that the copy has refused goes to the primary. Only the replica port shows errors of a copy.
pub(in crate::connection) fn relays_after(requester: &Requester, refusal: &Refusal) -> bool {
    let kind = requester.kind();
    kind.reads_copies() && (refusal.is_transient() || !kind.is_replica())
}

impl Pipeline {
    /// Executes a read on this node's copy, or parks it. If the copy cannot answer, the relay gets it.
    pub(in crate::connection) fn read_copy(
        &mut self,
        requester: &Requester,
        now: Now,
        request: &Incoming<'_>,
        slot: SlotId,
    ) -> Flow {
        let handle = &requester.handle;
        if self.has_committed_all(requester) {
            self.copy_reads.resume(now);
        }
        match local::on_shard(requester, self, now, request, OneShard::slot(handle.owner(slot), slot)) {
            // The deadline is checked here, so that it ends in a relayed read and not in an error.
            Err(refusal) if self.may_park(handle, &refusal) => Err(Refusal::Locked),
            Err(refusal) if relays_after(requester, &refusal) => self.relay_to_slot(requester, request, slot),
            flow => flow,
        }
    }

    /// Executes a read on this node's copy, if that has a read lease and nothing holds the read up. Otherwise the relay gets it.
    #[inline]
    pub(in crate::connection) fn read_under_lease(
        &mut self,
        requester: &Requester,
        now: Now,
        request: &Incoming<'_>,
        slot: SlotId,
    ) -> Flow {
        match self.try_under_lease(requester, now, request, slot) {
            Attempt::Waits => Ok(Begun::Behind(Outbox::is_relay_idle)),
            Attempt::Answered => {
                self.copy_reads.with_patience(Patience::note_read);
                Ok(Begun::Replied)
            }
            Attempt::Relayed => {
                self.copy_reads.with_patience(Patience::note_read);
                self.relay_to_slot(requester, request, slot)
            }
        }
    }

    #[inline]
    fn try_under_lease(
        &mut self,
        requester: &Requester,
        now: Now,
        request: &Incoming<'_>,
        slot: SlotId,
    ) -> Attempt {
        let request = requester.routed_caller().request(request.spec, slot, request.argv);
        let handle = &requester.handle;
        let is_free = self
            .outbox
            .relay
            .borrow_mut()
            .as_mut()
            .is_none_or(|relay| relay.sender.may_overtake(slot, request.database));
        let shard = (is_free || self.would_wait(requester, now, slot))
            .then(|| handle.try_enter(handle.owner(slot)))
            .flatten();
        let Some(mut shard) = shard.filter(|shard| shard.is_own() || may_visit(shard, request.command()))
        else {
            handle.metrics.untried_reads.add(1);
            return Attempt::Relayed;
        };
        if !is_free {
            if shard.core.stats().holds_read_lease(now, slot) {
                return Attempt::Waits;
            }
            shard.core.count_strong_read(now, request, false);
            return Attempt::Relayed;
        }
        let out = &mut self.batch.out;
        let start = out.len();
        // If the batch is beyond the output limit, the relay repeats the read, and applies the limit to its reply alone.
        if shard.core.read_locally(now, request, out) && out.len() <= handle.settings().output_bytes_max {
            return Attempt::Answered;
        }
        out.truncate(start);
        Attempt::Relayed
    }

    /// Whether a read behind an open request on its slot waits, given a lease. Outside the home of a database, the next read is
    /// likely to be free again.
    fn would_wait(&self, requester: &Requester, now: Now, slot: SlotId) -> bool {
        let backlog =
            Backlog { bytes: self.read.input_bytes, since_ns: self.read.since_ns.unwrap_or(now.mono_ns) };
        requester.database().lasting_home() == Some(slot)
            && self.copy_reads.with_patience(|patience| patience.waits(now.mono_ns, backlog))
    }
}
