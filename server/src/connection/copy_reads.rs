//! Reads from this node's copies, for a connection that relays its other requests: on the replica port, after `READONLY`, or
//! under a read lease.

use std::cell::Cell;

use carousel_commands::Now;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_relay::{Backlog, Description, Options, Patience};
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand};

use super::input::Input;
use super::outbox::Outbox;
use super::request::{Begun, Flow};
use super::serve::Connection;
use crate::execute::command::may_visit;
use crate::plan::OneShard;

/// Keeps a pipeline's order between strong reads at a copy and requests at the primary.
///
/// One probe of the primary serves all reads that had arrived by then. But a read that follows a relayed request must also see what
/// that has written or seen, and so needs a later probe.
#[derive(Default)]
pub(crate) struct CopyReads {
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
    pub(crate) fn interrupt(&self) {
        self.resumed_ns.set(None);
    }

    /// Records that a write is relayed.
    #[inline]
    pub(crate) fn note_write(&self) {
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

impl Connection {
    /// Executes a read on this node's copy, or parks it. `None` if it is to be relayed to the primary.
    pub(crate) fn read_at_copy(
        &mut self,
        now: Now,
        slot: SlotId,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Option<Flow> {
        if self.has_committed_all() {
            self.copy_reads.resume(now);
        }
        match self.run_on(now, OneShard::slot(self.handle.owner(slot), slot), spec, argv) {
            // The deadline is checked here, so that it ends in a relayed read and not in an error.
            Err(refusal) if self.may_wait(&refusal) => Some(Err(Refusal::Locked)),
            Err(refusal) if self.relays_after(&refusal) => {
                self.parked_since = None;
                None
            }
            flow => Some(flow),
        }
    }

    #[inline]
    pub(super) fn read_locally_or_relay(
        &mut self,
        now: Now,
        slot: SlotId,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Begun {
        match self.read_under_lease(now, slot, spec, argv) {
            Attempt::Waits => Begun::Behind(Outbox::is_relay_idle),
            Attempt::Answered => {
                self.copy_reads.with_patience(Patience::note_read);
                Begun::Replied
            }
            Attempt::Relayed => {
                self.copy_reads.with_patience(Patience::note_read);
                self.relay_in_batch(Description::on_slot(slot, spec), spec, argv, None);
                Begun::PassedOn
            }
        }
    }

    /// Executes a read on this node's copy, if that has a read lease and nothing holds the read up.
    #[inline]
    fn read_under_lease(
        &mut self,
        now: Now,
        slot: SlotId,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Attempt {
        let request = Caller { database: self.database, ..self.caller() }.request(spec, slot, argv);
        let handle = &self.handle;
        let is_free =
            self.outbox.relay.borrow_mut().as_mut().is_none_or(|relay| relay.sender.may_overtake(slot));
        let shard =
            (is_free || self.would_wait(now, slot)).then(|| handle.try_enter(handle.owner(slot))).flatten();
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
    fn would_wait(&self, now: Now, slot: SlotId) -> bool {
        let backlog =
            Backlog { bytes: self.input_bytes, since_ns: self.input_since_ns.unwrap_or(now.mono_ns) };
        self.database.lasting_home() == Some(slot)
            && self.copy_reads.with_patience(|patience| patience.waits(now.mono_ns, backlog))
    }

    /// Whether a read that the copy has refused goes to the primary. Only the replica port shows errors of a copy.
    pub(super) fn relays_after(&self, refusal: &Refusal) -> bool {
        self.session.kind().reads_copies() && (refusal.is_transient() || !self.session.kind().is_replica())
    }

    /// Relays a read that this node's copy has refused on another thread.
    pub(super) async fn read_at_primary(
        &self,
        command: &OwnedCommand,
        slot: SlotId,
        input: &mut Input,
    ) -> Vec<u8> {
        let options = Options { is_part: true, ..Options::default() };
        let description = Description::on_slot(slot, command.spec);
        let id = self.relay(description, command.spec, command.argv(), Some(options));
        self.relayed_reply(id, input).await.reply
    }
}
