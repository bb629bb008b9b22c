//! The planner: decides whether a request may run, what it must wait for, and which code executes it.
//!
//! [`Planner::plan`] depends only on the request, the kind of its client and some [`Facts`]. Its [`Plan`] is final. An executor may
//! still be refused by a shard, and then takes its one fallback. A request that has had to wait gets a new plan.
//!
//! | module | job |
//! |---|---|
//! | `checks` | arity, login and permissions |
//! | `local` | where a command's keys are on this node. Scripts and `EXEC` on this node need no more than that. |
//! | `at_node`, `one_server`, `replica` | the plan for each kind of client |
//! | `keyless` | the commands without keys, for all kinds |
//! | `queued` | the commands between `MULTI` and `EXEC` |
//! | `table` | a test that records the plans of all commands |

mod at_node;
mod checks;
mod executor;
mod facts;
mod keyless;
mod local;
mod mode_change;
mod one_server;
mod queued;
mod replica;
mod request;
#[cfg(test)]
mod table;

use carousel_node::clients::ClientKind;
use carousel_protocol::Database;
use carousel_protocol::command_table::Flags;
use carousel_shard::Refusal;

pub(crate) use self::checks::{CROSS_SLOT, Limits, Rejection, check, is_permitted};
pub(crate) use self::executor::{Apart, Executor, Flush, Follows, Listing, Plan, Queuing, Site};
pub(crate) use self::facts::{Facts, OwnSlot, Primary, ScriptAccess};
pub(crate) use self::local::{LocalPlan, OneShard, Target, View};
pub(crate) use self::mode_change::{holds_requests, waits_for_mode};
pub(crate) use self::queued::{NOT_UNSHARDED, QueuedPlan};
pub(crate) use self::request::{
    Incoming, first_slot, is_copy, is_debug_on_keys, reads_unnamed_keys, uses_all_slots,
};

/// Plans the requests of one client. Its connection makes one for each window of requests.
#[derive(Clone, Copy)]
pub(crate) struct Planner {
    kind: ClientKind,
    database: Database,
    view: View,
}

impl Planner {
    /// `database` is the selected one, with its layout.
    #[inline]
    pub(crate) fn new(kind: ClientKind, database: Database, node: View) -> Self {
        let may_cross_slots = node.may_cross_slots || kind.relays();
        Self { kind, database, view: View { may_cross_slots, only_shard: kind.only_shard(), ..node } }
    }

    pub(crate) fn kind(&self) -> ClientKind {
        self.kind
    }

    /// The node as this client may use it.
    #[inline]
    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    #[inline]
    pub(crate) fn plan(&self, request: &Incoming<'_>, facts: &impl Facts) -> Plan {
        let planning = self.planning(request, facts);
        if let Err(rejection) = check(request, facts.is_logged_in(), facts.limits()) {
            return planning.reject(rejection);
        }
        match self.kind {
            ClientKind::ClusterNode { .. } | ClientKind::ShardPort { .. } => planning.at_node(),
            ClientKind::OneServer { .. } => planning.as_one_server(),
            ClientKind::Replica { .. } => planning.at_replica(),
        }
    }

    /// Whether a flush of this client empties the whole cluster, so that the indexes go with the keys.
    pub(crate) fn flushes_cluster(&self, has_other_members: bool) -> bool {
        self.kind.relays() || !has_other_members && self.view.only_shard.is_none()
    }

    #[inline]
    fn planning<'a, F>(&'a self, request: &'a Incoming<'a>, facts: &'a F) -> Planning<'a, F> {
        Planning { planner: self, request, facts }
    }
}

/// A request that is being planned.
struct Planning<'a, F> {
    planner: &'a Planner,
    request: &'a Incoming<'a>,
    facts: &'a F,
}

impl<F: Facts> Planning<'_, F> {
    #[cold]
    fn reject(&self, rejection: Rejection) -> Plan {
        // A node's call proves itself by its own means.
        let is_unauthorized = matches!(rejection, Rejection::NoAuth | Rejection::NoPermission);
        if is_unauthorized && self.request.is_node_call() && !self.facts.is_queuing() {
            return Executor::NodeCall.into();
        }
        Executor::Reject(rejection).into()
    }

    /// The refusal of a command that RESP2 does not allow beside subscriptions.
    #[inline]
    fn refusal_of_subscriber(&self) -> Option<Plan> {
        if !self.facts.is_resp2_subscriber() {
            return None;
        }
        carousel_admin::pubsub::refusal(self.request.spec, self.request.argv).map(refuse)
    }

    /// The plan of a command that does not get to its keys now, whatever those are.
    #[inline]
    fn queue_or_refusal(&self) -> Option<Plan> {
        let Incoming { spec, argv, .. } = *self.request;
        if self.facts.is_queuing() && !spec.flags.contains(Flags::NEVER_QUEUED) {
            Some(self.queue())
        } else if is_debug_on_keys(spec, argv) {
            self.facts.debug_refusal().map(refuse)
        } else {
            None
        }
    }

    fn flushes_indexes(&self) -> bool {
        self.planner.flushes_cluster(self.facts.has_other_members()) && self.facts.has_indexes()
    }
}

#[cold]
fn refuse(text: impl Into<String>) -> Plan {
    Executor::Refuse(Box::new(Refusal::Answer(text.into()))).into()
}
