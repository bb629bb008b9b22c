//! The plans for a client that sees this node as one node of a cluster, or as a lone node. It is redirected to other nodes.

use carousel_commands::{is_flush, parse_cluster_cursor};
use carousel_protocol::ShardId;
use carousel_protocol::command_table::{CommandId, Place};
use carousel_shard::Refusal;
use carousel_shard::command::Scope;
use carousel_shard::databases::needs_proxy_port;

use super::{
    Apart, Executor, Facts, Flush, Incoming, Listing, LocalPlan, OneShard, Plan, Planner, Planning,
    Rejection, Target, refuse,
};

impl<F: Facts> Planning<'_, F> {
    #[inline]
    pub(super) fn at_node(&self) -> Plan {
        let Planner { database, view, .. } = self.planner;
        if !database.is_sharded() && self.request.uses_database() {
            return self.forwarded();
        }
        let local = view.plan(self.request, database.plain());
        if local == LocalPlan::CrossSlot {
            return self.reject(Rejection::CrossSlot);
        }
        if let Some(refusal) = self.refusal_of_subscriber() {
            return refusal;
        }
        let plan = match self.queue_or_refusal() {
            Some(plan) => plan,
            None => self.redirection_to_shard(local).unwrap_or_else(|| self.here(local)),
        };
        Plan { writes_here: self.facts.is_in_cluster() && self.request.spec.may_write(), ..plan }
    }

    /// On a shard's own port, refuses a request that the slot map gives to another shard of this node.
    #[inline]
    fn redirection_to_shard(&self, local: LocalPlan) -> Option<Plan> {
        let view = &self.planner.view;
        let own = view.only_shard?;
        let slot = local.routing_slot().filter(|slot| view.owner(*slot) != own)?;
        let redirection = self.facts.redirection_to_shard(slot)?;
        Some(Executor::Refuse(Box::new(Refusal::Redirect(redirection))).into())
    }

    /// The plan of a command on the keys of a database that is not sharded. Only a client that has sent `CLIENT FORWARD ON` can use
    /// those, and only with the commands that a cluster would take.
    #[cold]
    fn forwarded(&self) -> Plan {
        let Planner { kind, database, view } = self.planner;
        let is_one_slot =
            matches!(view.target_of_keys(self.request), Target::One(OneShard { scope: Scope::Slot, .. }));
        if !is_one_slot && !view.may_cross_slots && self.request.spec.place != Place::Transaction {
            return self.reject(Rejection::CrossSlot);
        }
        if let Some(refusal) = self.refusal_of_subscriber() {
            return refusal;
        }
        let forwards = kind.reaches_unsharded() && !self.facts.is_queuing();
        match view.plan(self.request, *database) {
            LocalPlan::Data(Target::One(OneShard { scope: Scope::Slot, slot, .. })) if forwards => {
                self.on_slot(slot).into()
            }
            local if forwards && local.uses_all_keys() && database.rules().is_some() => {
                Executor::Apart(self.on_all_keys()).into()
            }
            _ => refuse(needs_proxy_port(*database)),
        }
    }

    /// The plan of a command that this node executes.
    #[inline]
    pub(super) fn here(&self, local: LocalPlan) -> Plan {
        match local {
            // Most requests end here.
            LocalPlan::Data(Target::One(one)) if one.scope == Scope::Slot => Executor::OnShard(one).into(),
            _ => self.other_here(local),
        }
    }

    fn other_here(&self, local: LocalPlan) -> Plan {
        let executor = match local {
            LocalPlan::Data(_) | LocalPlan::EachShard(_) if self.scans_other_nodes() => {
                Executor::Apart(Apart::AllKeys(Listing::Scanned))
            }
            LocalPlan::Data(_) if self.request.spec.place == Place::AllShards => self.on_all_shards(),
            LocalPlan::Data(Target::One(one)) => Executor::OnShard(one),
            LocalPlan::Data(target) => Executor::Locked(target),
            LocalPlan::Blocking(target) => Executor::Block(target),
            LocalPlan::Copy(target) => Executor::Copy(target),
            LocalPlan::AnySlot(slot) => Executor::BatchOfSlot(slot),
            LocalPlan::EachShard(Target::One(one)) => Executor::Scan(one.shard),
            LocalPlan::EachShard(_) => Executor::EachShard,
            LocalPlan::Script(slot) => Executor::Script(slot),
            LocalPlan::Migrate => Executor::Migrate,
            LocalPlan::ClusterScanStart => Executor::ClusterScanStart,
            LocalPlan::CrossSlot => Executor::Reject(Rejection::CrossSlot),
            LocalPlan::Report => Executor::Apart(Apart::Report),
            LocalPlan::Search => Executor::Apart(Apart::Search),
            LocalPlan::Debug => Executor::Debug(self.site()),
            LocalPlan::Session => return self.in_session(),
            LocalPlan::Transaction => return self.about_transaction(),
            LocalPlan::Control => return self.for_control_thread(),
        };
        executor.into()
    }

    /// The executor of a command on all keys of this node, or of the shard whose port the client is on.
    fn on_all_shards(&self) -> Executor {
        let spec = self.request.spec;
        let view = &self.planner.view;
        let only_shard = view.only_shard.or((view.shard_count == 1).then_some(ShardId(0)));
        let one = only_shard.map(|shard| view.whole(shard));
        if is_flush(spec) {
            // As in Redis, a restart must not bring back the keys of a `FLUSHALL`.
            let is_saved = spec.id == CommandId::FlushAll && self.facts.relies_on_saves();
            let at_once = one.map_or(Flush::Locked, Flush::OnShard);
            return Executor::Flush(if is_saved || self.flushes_indexes() {
                Flush::Awaited
            } else {
                at_once
            });
        }
        match one {
            Some(one) => Executor::OnShard(one),
            None if spec.is_write() => Executor::Locked(Target::All),
            None => Executor::ReadAllShards,
        }
    }

    /// Whether the request is a `SCAN` that also covers slots of other nodes. See [`carousel_node::scans`].
    fn scans_other_nodes(&self) -> bool {
        let Incoming { spec, argv, .. } = *self.request;
        if spec.id != CommandId::Scan || !self.facts.has_other_members() {
            return false;
        }
        // With several shards, a relayed scan takes the slots in another order. So it stays relayed to its end.
        let is_relayed = self.planner.view.shard_count > 1
            && parse_cluster_cursor(argv.get(1)).is_some_and(|cursor| cursor != 0);
        self.facts.scan_covers_given_up_slots() || is_relayed
    }
}
