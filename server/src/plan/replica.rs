//! The plans for a client of `replica-port`. That port relays like the proxy port, but refuses writes and reads this node's copies.
//! See decision 65.

use carousel_commands::slots_of_keys;
use carousel_protocol::command_table::{Coverage, Flags, Group};
use carousel_shard::Refusal;

use super::{Executor, Facts, Incoming, Plan, Planner, Planning, Primary, ScriptAccess};

pub(super) const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

impl Planner {
    /// The refusal of a command that a request brings along, as `CO.WAIT` does, if that would write at a replica.
    pub(crate) fn refusal_of_inner(&self, inner: &Incoming<'_>, facts: &impl Facts) -> Option<Refusal> {
        let is_refused = self.kind.is_replica() && self.planning(inner, facts).refuses_write();
        is_refused.then(|| Refusal::Answer(READ_ONLY.into()))
    }
}

impl<F: Facts> Planning<'_, F> {
    pub(super) fn at_replica(&self) -> Plan {
        if let Some(refusal) = self.refusal_of_subscriber() {
            return refusal;
        }
        if self.refuses_write() {
            return Executor::Refuse(Box::new(self.refusal_of_write())).into();
        }
        if let Some(plan) = self.queue_or_refusal() {
            return plan;
        }
        let local = self.local_plan();
        if self.answers_as_node() { self.here(local) } else { self.in_cluster(local) }
    }

    /// Whether the port answers a command about the cluster as one of its nodes would.
    fn answers_as_node(&self) -> bool {
        let Incoming { spec, argv, .. } = *self.request;
        match spec.coverage_for(argv) {
            Coverage::SlotMap => self.facts.sees_cluster_mode(),
            // A cluster client asks every node itself, and a pause of one replica is not meant for the cluster.
            Coverage::EveryNode => {
                self.planner.kind.follows_redirections() || spec.group_id() == Group::Connection
            }
            _ => false,
        }
    }

    /// Whether the command writes, and this node has others for that.
    pub(super) fn is_write_at_replica(&self) -> bool {
        let Self { request, facts, .. } = *self;
        let is_writing_script = request.spec.is_script() && facts.access_of(request) == ScriptAccess::Writes;
        facts.has_other_members() && (is_writing_script || request.has_flag(Flags::WRITE))
    }

    fn refuses_write(&self) -> bool {
        self.is_write_at_replica() && (self.facts.is_replica_read_only() || !self.leads_all_keys())
    }

    /// Whether the command has keys, and this node is the primary of them all.
    fn leads_all_keys(&self) -> bool {
        let Incoming { spec, argv, .. } = *self.request;
        let mut slots = slots_of_keys(spec, argv, self.planner.database).peekable();
        slots.peek().is_some() && slots.all(|slot| !matches!(self.facts.primary_of(slot), Primary::Elsewhere))
    }

    fn refusal_of_write(&self) -> Refusal {
        let Planner { kind, database, .. } = self.planner;
        let slot = self.request.slot.filter(|_| kind.follows_redirections() && database.is_sharded());
        let redirection = slot.and_then(|slot| self.facts.redirection_to_primary(slot));
        redirection.map_or_else(|| Refusal::Answer(READ_ONLY.into()), Refusal::Redirect)
    }
}
