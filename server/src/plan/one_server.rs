//! The plans for a client that sees the cluster as one server. Its node carries its requests to the nodes that they concern.

use std::borrow::Cow;

use carousel_commands::data::exec::named_destination;
use carousel_commands::is_flush;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, Coverage, Flags, Place, Scoped};
use carousel_shard::command::Scope;

use super::{
    Apart, Executor, Facts, Follows, Incoming, Listing, LocalPlan, OneShard, Plan, Planning, Primary,
    ScriptAccess, Target, is_debug_on_keys, reads_unnamed_keys, refuse,
};

const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";
const DEBUG_ON_SEVERAL_SLOTS: &str =
    carousel_shard::sharding_error!("ERR in a sharded database, DEBUG takes the keys of one slot");

/// What a command needs of the cluster.
pub(super) enum Need {
    /// The primary of one slot.
    Slot(SlotId),
    /// The primaries of its keys, at which it may wait.
    Blocking,
    /// The primaries of the slots that turn out to be used, all at one moment.
    Atomic,
    Apart(Apart),
    /// Only the client's node.
    OwnNode,
    /// What one server does not have. The command gets this error.
    Missing(Cow<'static, str>),
}

impl<F: Facts> Planning<'_, F> {
    #[inline]
    pub(super) fn as_one_server(&self) -> Plan {
        match self.refusal_of_subscriber().or_else(|| self.queue_or_refusal()) {
            Some(plan) => plan,
            None => self.in_cluster(self.local_plan()),
        }
    }

    #[inline]
    pub(super) fn local_plan(&self) -> LocalPlan {
        self.planner.view.plan(self.request, self.planner.database)
    }

    /// Turns a lone node's plan into that of the cluster.
    #[inline]
    pub(super) fn in_cluster(&self, local: LocalPlan) -> Plan {
        match self.plain_slot(local) {
            // Most requests end here.
            Some(slot) => self.on_slot(slot).into(),
            None => self.other_in_cluster(local),
        }
    }

    fn other_in_cluster(&self, local: LocalPlan) -> Plan {
        let facts = self.facts;
        // `MONITOR` shows a relayed command once it has run. One that it shows earlier must not overtake those.
        match self.need(local) {
            Need::Slot(slot) => self.on_slot(slot).into(),
            Need::Blocking => {
                Executor::RelayBlocking.after(Follows { execution: facts.is_monitored(), ..Follows::NOTHING })
            }
            Need::Atomic => {
                let fails_here = || {
                    self.request.spec.is_script() && facts.access_of(self.request) == ScriptAccess::Unknown
                };
                let execution = facts.is_monitored() && fails_here();
                Executor::RelayAtomic.after(Follows {
                    execution,
                    subscriptions: facts.has_subscribed(),
                    ..Follows::NOTHING
                })
            }
            Need::Apart(Apart::Publish) if !facts.is_monitored() => Executor::RelayMessage.into(),
            Need::Apart(Apart::Subscribe) if facts.is_listening() && facts.is_relay_idle() => {
                Executor::Session.into()
            }
            Need::Apart(apart) => Executor::Apart(apart).into(),
            Need::OwnNode => self.here(local),
            Need::Missing(text) => refuse(text),
        }
    }

    /// The slot of a command that has one key, or uses only the home of its database.
    #[inline]
    fn plain_slot(&self, local: LocalPlan) -> Option<SlotId> {
        let LocalPlan::Data(Target::One(OneShard { scope: Scope::Slot, slot, .. })) = local else {
            return None;
        };
        let Incoming { spec, argv, .. } = *self.request;
        let is_at_home =
            || self.planner.database.lasting_home() == Some(slot) && spec.id != CommandId::ClusterScan;
        ((self.request.has_one_key() || is_at_home()) && named_destination(spec, argv).is_none())
            .then_some(slot)
    }

    pub(super) fn need(&self, local: LocalPlan) -> Need {
        if let Some(slot) = self.plain_slot(local) {
            return Need::Slot(slot);
        }
        let Self { request, facts, .. } = *self;
        let Incoming { spec, argv, .. } = *request;
        match spec.coverage_for(argv) {
            Coverage::Own => self.need_of_keys(local),
            Coverage::EveryNode => Need::Apart(Apart::EveryNode),
            Coverage::Scoped(_) if self.planner.kind.is_replica() => Need::OwnNode,
            // The node itself reports a name without a value.
            Coverage::Scoped(Scoped::Configure) if !argv.len().is_multiple_of(2) => Need::OwnNode,
            Coverage::Scoped(scoped @ (Scoped::Configure | Scoped::Rewrite)) => {
                Need::Apart(Apart::Scoped(scoped))
            }
            Coverage::Scoped(scoped) if facts.has_cluster_scope() => Need::Apart(Apart::Scoped(scoped)),
            Coverage::Message => Need::Apart(Apart::Publish),
            Coverage::Channels if argv.iter().any(|channel| channel.starts_with(b"__key")) => {
                Need::Apart(Apart::Subscribe)
            }
            Coverage::Subscription => Need::Apart(Apart::Subscribe),
            Coverage::Tracking if request.has_word(2, "ON") => Need::Apart(Apart::Track),
            Coverage::Scoped(_) | Coverage::Channels | Coverage::Tracking => Need::OwnNode,
            Coverage::SlotMap => Need::Missing(NO_CLUSTER.into()),
            Coverage::Unavailable => Need::Missing(
                format!("ERR {} is not available where a cluster answers as one server", spec.name).into(),
            ),
        }
    }

    fn need_of_keys(&self, local: LocalPlan) -> Need {
        let Incoming { spec, argv, .. } = *self.request;
        if is_debug_on_keys(spec, argv) {
            let mut slots = argv.skip(2).iter().map(|key| self.planner.database.slot_of(key));
            let slot = slots.next().filter(|first| slots.all(|slot| slot == *first));
            return slot.map_or(Need::Missing(DEBUG_ON_SEVERAL_SLOTS.into()), Need::Slot);
        }
        // With a destination, the slots depend on the mode of the other database too.
        if reads_unnamed_keys(spec, argv) || named_destination(spec, argv).is_some() {
            return Need::Atomic;
        }
        match local {
            LocalPlan::AnySlot(_) => Need::Apart(Apart::Batch),
            LocalPlan::Blocking(_) => Need::Blocking,
            _ if local.uses_all_keys() => Need::Apart(self.on_all_keys()),
            LocalPlan::Data(Target::One(one)) | LocalPlan::Copy(Target::One(one))
                if one.scope == Scope::Slot && spec.key_indices(argv).next().is_some() =>
            {
                Need::Slot(one.slot)
            }
            LocalPlan::Data(_) | LocalPlan::Copy(_) | LocalPlan::Script(_) => Need::Atomic,
            _ => Need::OwnNode,
        }
    }

    /// The executor of a command on one slot, which any node may lead.
    #[inline]
    pub(super) fn on_slot(&self, slot: SlotId) -> Executor {
        let facts = self.facts;
        if is_flush(self.request.spec) && self.flushes_indexes() {
            return Executor::Apart(Apart::FlushHome);
        }
        match facts.primary_of(slot) {
            Primary::Here(own) => Executor::Direct(own),
            Primary::Elsewhere
                if self.planner.kind.reads_copies() && self.is_plain_read() && facts.may_read_copy() =>
            {
                Executor::ReadCopy(slot)
            }
            // A replica sends no invalidations.
            Primary::Elsewhere if facts.has_local_reads() && self.is_plain_read() && !facts.is_tracking() => {
                Executor::ReadUnderLease(slot)
            }
            Primary::Elsewhere | Primary::BehindRelay => Executor::Relay(slot),
        }
    }

    /// Whether the command only reads the keys that it names, and no transaction depends on it.
    #[inline]
    fn is_plain_read(&self) -> bool {
        let Incoming { spec, argv, .. } = *self.request;
        spec.flags.contains(Flags::READONLY)
            && matches!(spec.place_for(argv), Place::Key | Place::Blocking)
            && !reads_unnamed_keys(spec, argv)
            // An `EXEC` would not notice that a read has missed a write from before the `WATCH`.
            && !self.facts.watches_keys()
    }

    /// A command on all keys covers the cluster, unless a cluster client has sent it: that asks every node.
    pub(super) fn on_all_keys(&self) -> Apart {
        if !self.planner.kind.follows_redirections() || !self.facts.has_other_members() {
            Apart::AllKeys(Listing::All)
        } else if self.request.spec.id == CommandId::Scan {
            Apart::AllKeys(Listing::OfCopiedPrimaries)
        } else {
            Apart::AllKeys(Listing::OfOwnPrimary)
        }
    }
}
