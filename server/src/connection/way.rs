//! Chooses where a command on one slot runs, for a client that sees the cluster as one server, and starts it there.

use std::rc::Rc;

use carousel_commands::Now;
use carousel_protocol::command_table::{CommandSpec, Flags, Place};
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId};
use carousel_relay::{Description, Routes};

use super::request::{Begun, Flow, later};
use super::serve::Connection;
use super::work::Task;
use crate::plan::{Plan, reads_unnamed_keys};

/// The way from a connection to a slot.
pub(crate) enum Way {
    /// This node's copy answers the read, although another node is the primary. See [`super::copy_reads`].
    Copy,
    /// The same for an ordinary connection, if the copy has a read lease.
    Lease,
    /// This node is the primary, and the connection executes the command itself. See [`super::direct`].
    Primary(OwnSlot),
    /// The relay carries the command to the primary. That is another node, unless the command must stay behind earlier requests
    /// that the relay has.
    Relay,
}

/// A slot whose primary is this node.
pub(crate) struct OwnSlot {
    pub(super) slot: SlotId,
    pub(super) shard: ShardId,
    /// The routes that say so.
    pub(super) routes: Rc<Routes>,
}

impl Connection {
    /// Chooses the way of the connection's next request. It changes nothing.
    #[inline]
    pub(crate) fn way_to(&self, slot: SlotId, spec: &CommandSpec, argv: Argv<'_>) -> Way {
        if let Some(own) = self.own_slot(slot) {
            Way::Primary(own)
        } else if self.session.kind().reads_copies()
            && !self.is_primary_of(slot)
            && self.may_read_copy(spec, argv)
        {
            Way::Copy
        } else if self.handle.settings().has_local_reads && self.may_read_under_lease(slot, spec, argv) {
            Way::Lease
        } else {
            Way::Relay
        }
    }

    /// The slot, if this node is its primary and a direct request on it would overtake no earlier request.
    #[inline]
    pub(super) fn own_slot(&self, slot: SlotId) -> Option<OwnSlot> {
        let routes = self.router.routes();
        let target = routes.target(slot).ok().filter(|target| target.node.is_none())?;
        let relay = self.outbox.relay.borrow();
        let is_in_order = relay.as_ref().is_none_or(|relay| relay.sender.allows_direct(slot, &routes));
        is_in_order.then_some(OwnSlot { slot, shard: target.shard, routes })
    }

    /// Carries out [`Plan::InCluster`]. If the copy or the primary on this node declines the command, the relay gets it.
    #[inline]
    pub(super) fn run_in_cluster(
        &mut self,
        now: Now,
        slot: SlotId,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Flow {
        let way = self.way_to(slot, spec, argv);
        if matches!(way, Way::Copy)
            && let Some(flow) = self.read_at_copy(now, slot, spec, argv)
        {
            return flow;
        }
        if matches!(way, Way::Lease) {
            return Ok(self.read_locally_or_relay(now, slot, spec, argv));
        }
        self.copy_reads.interrupt();
        if self.flushes_indexes(spec) {
            return later(Task::Apart(Plan::InCluster(slot)));
        }
        if let Way::Primary(own) = way
            && let Some(begun) = self.run_directly(now, &own, spec, argv)
        {
            return Ok(begun);
        }
        self.relay_in_batch(Description::on_slot(slot, spec), spec, argv, None);
        Ok(Begun::PassedOn)
    }

    pub(crate) fn is_primary_of(&self, slot: SlotId) -> bool {
        self.router.routes().target(slot).is_ok_and(|target| target.node.is_none())
    }

    /// Whether a connection that reads at copies may do so for this command.
    fn may_read_copy(&self, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        self.is_plain_read(spec, argv)
            && (self.session.consistency().read_quorum == Some(1) || self.has_committed_all())
    }

    /// Whether the command is a read for which a read lease is worth a look.
    #[inline]
    fn may_read_under_lease(&self, slot: SlotId, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        // A replica sends no invalidations.
        self.is_plain_read(spec, argv) && self.session.tracking.is_none() && !self.is_primary_of(slot)
    }

    /// Whether the command only reads the keys that it names, and no transaction depends on it.
    #[inline]
    fn is_plain_read(&self, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        spec.flags.contains(Flags::READONLY)
            && matches!(spec.place_for(argv), Place::Key | Place::Blocking)
            && !reads_unnamed_keys(spec, argv)
            // An `EXEC` would not notice that a read has missed a write from before the `WATCH`.
            && self.multi.watches().is_empty()
    }

    /// Whether all earlier requests of the connection are committed, so that a strong read at a copy sees them.
    pub(super) fn has_committed_all(&self) -> bool {
        // With a low W, the connection's own writes are acknowledged before their commit.
        let is_low = |own: u8| usize::from(own) < self.handle.node.map().write_quorum();
        self.outbox.is_relay_idle() && !self.session.write_quorum.is_some_and(is_low)
    }
}
