//! The plans of the commands between `MULTI` and `EXEC`: when they arrive, and when a relayed `EXEC` takes them from the queue.

use std::borrow::Cow;

use carousel_protocol::command_table::{CommandId, Flags, Place};
use carousel_shard::command::OwnedCommand;

use super::one_server::Need;
use super::replica::READ_ONLY;
use super::{
    Apart, Executor, Facts, Incoming, LocalPlan, Plan, Planner, Planning, Queuing, is_debug_on_keys,
};

pub(crate) const NOT_UNSHARDED: &str = "ERR A transaction can search only an unsharded database";

const BATCH_IN_EXEC: &str =
    carousel_shard::sharding_error!("ERR CO.EXEC over several slots is not allowed inside a transaction");

const DEBUG_IN_EXEC: &str =
    "ERR this DEBUG subcommand is not allowed inside a transaction where a cluster answers as one server";

/// Where a command of a relayed `EXEC` gets its reply.
#[derive(Debug)]
pub(crate) enum QueuedPlan {
    /// The command gets this error, and the others run.
    Refuse(Cow<'static, str>),
    /// In the transaction, at the primaries.
    OnKeys,
    /// Here, before the transaction.
    AtOnce,
    /// Here, after the transaction has committed.
    Apart(Apart),
}

impl Planner {
    /// Plans a command of a relayed `EXEC`, in the command's own database.
    pub(crate) fn plan_queued(&self, command: &OwnedCommand, facts: &impl Facts) -> QueuedPlan {
        let planner = Self { database: command.database, ..*self };
        planner.planning(&Incoming::new(command.spec, command.argv()), facts).at_exec()
    }
}

impl<F: Facts> Planning<'_, F> {
    pub(super) fn queue(&self) -> Plan {
        let spec = self.request.spec;
        let relays = self.planner.kind.relays();
        let place = spec.place_for(self.request.argv);
        let is_allowed = if spec.is_query() {
            relays && self.facts.queued_database().lasting_home().is_some()
        } else if place == Place::Control {
            spec.flags.contains(Flags::BEGINS_LATER)
        } else {
            !spec.flags.contains(Flags::NO_MULTI)
        };
        Executor::Queue(Queuing { is_checked: !relays && spec.id != CommandId::Unwatch, is_allowed }).into()
    }

    fn at_exec(&self) -> QueuedPlan {
        let Self { planner, request, facts } = *self;
        // A writable replica port relays a queued write whose slot has moved since. Refusing it would split the transaction.
        // A read-only one checks again, because a script may have been loaded after it was queued.
        if planner.kind.is_replica() && facts.is_replica_read_only() && self.is_write_at_replica() {
            return QueuedPlan::Refuse(READ_ONLY.into());
        }
        if is_debug_on_keys(request.spec, request.argv) {
            return QueuedPlan::Refuse(DEBUG_IN_EXEC.into());
        }
        let local = self.local_plan();
        match self.need(local) {
            Need::Slot(_) | Need::Blocking | Need::Atomic => QueuedPlan::OnKeys,
            Need::Apart(Apart::Batch) => QueuedPlan::Refuse(BATCH_IN_EXEC.into()),
            Need::Apart(apart) => QueuedPlan::Apart(apart),
            Need::Missing(text) => QueuedPlan::Refuse(text),
            Need::OwnNode => match local {
                LocalPlan::Search if planner.database.lasting_home().is_some() => QueuedPlan::OnKeys,
                LocalPlan::Search => QueuedPlan::Refuse(NOT_UNSHARDED.into()),
                LocalPlan::Report => QueuedPlan::Apart(Apart::Report),
                // `SCRIPT EXISTS` must not see the scripts that later commands add to the cache here.
                _ if request.has_flag(Flags::NO_EFFECT) => QueuedPlan::AtOnce,
                _ => QueuedPlan::Apart(Apart::Session),
            },
        }
    }
}
