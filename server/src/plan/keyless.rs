//! The plans of commands that name no keys of this node, for every kind of client.

use carousel_protocol::command_table::{CommandId, Flags, Group};
use carousel_shard::backup::slot_of_backup_request;
use carousel_shard::command::Scope;

use super::{Executor, Facts, Follows, Incoming, OneShard, Plan, Planning, Site, refuse};

const NO_SLOT_CHANGES: &str = "ERR Slots belong to nodes, not to the shard endpoints that announce-shards lists. \
                               Use cluster-admin to create or change this cluster";

impl<F: Facts> Planning<'_, F> {
    pub(super) fn in_session(&self) -> Plan {
        let spec = self.request.spec;
        let executor = match spec.id {
            CommandId::CoWait => Executor::StartWait,
            CommandId::CoPoll => Executor::PollWaits,
            CommandId::CoCancel => Executor::CancelWaits,
            _ if spec.flags.contains(Flags::AWAITS_REPLICAS) => {
                Executor::AwaitReplicas(if self.facts.is_in_cluster() { self.site() } else { Site::Here })
            }
            _ => Executor::Session,
        };
        // The relay keeps the order of the messages that it carries.
        let messages = spec.group_id() == Group::PubSub && !self.planner.kind.relays();
        executor.after(Follows { messages, ..self.follows_relayed() })
    }

    pub(super) fn about_transaction(&self) -> Plan {
        let relays = self.planner.kind.relays();
        let mut follows = self.follows_relayed();
        let executor = match self.request.spec.id {
            CommandId::Multi => Executor::Multi,
            CommandId::Discard => Executor::Discard,
            CommandId::Unwatch => Executor::Unwatch,
            CommandId::Watch => {
                // An earlier write of the client must not fail its transaction.
                follows.execution = true;
                if relays { Executor::RelayWatch } else { Executor::Watch }
            }
            CommandId::Exec if relays => {
                follows.subscriptions = self.facts.has_subscribed();
                Executor::RelayExec
            }
            CommandId::Exec => Executor::Exec,
            other => unreachable!("{other:?} is not about transactions"),
        };
        executor.after(follows)
    }

    /// What the command waits for, if its client could tell that it has overtaken relayed requests.
    fn follows_relayed(&self) -> Follows {
        let group = self.request.spec.group_id();
        let overtakes = match group {
            // A subscriber's replies are ordered with its messages.
            Group::Connection => !self.facts.has_subscribed(),
            Group::Transactions => true,
            _ => self.request.has_flag(Flags::OVERTAKES),
        };
        if !overtakes {
            return Follows { replies: true, ..Follows::NOTHING };
        }
        let stops_clients = group == Group::Connection && self.request.has_flag(Flags::ADMIN);
        // `MONITOR` shows a relayed command once it has run.
        Follows { execution: stops_clients || self.facts.is_monitored(), ..Follows::NOTHING }
    }

    pub(super) fn for_control_thread(&self) -> Plan {
        let Incoming { spec, argv, .. } = *self.request;
        let view = &self.planner.view;
        if spec.id == CommandId::Cluster {
            return self.about_slots();
        }
        match slot_of_backup_request(spec, argv, view.shard_count) {
            Some(Ok(slot)) => {
                Executor::OnShard(OneShard { shard: view.owner(slot), scope: Scope::Backup, slot }).into()
            }
            Some(Err(text)) => refuse(text),
            None => Executor::Control.into(),
        }
    }

    /// The plan of a `CLUSTER` subcommand. `redis-cli --cluster` takes the replica port and each announced shard for a node.
    fn about_slots(&self) -> Plan {
        let Self { planner, request, facts } = *self;
        // `del-node` tells the replica port to forget its own node. The other nodes do the removal.
        if planner.kind.is_replica() && request.has_word(1, "FORGET") && facts.is_own_id(request.argv.get(2))
        {
            return Executor::Acknowledge.into();
        }
        let is_refused = if request.has_word(1, "SETSLOT") && facts.has_shard_endpoints() {
            // The tools end each move at all listed primaries, so a move between two whole nodes could not finish either.
            !request.has_word(3, "STABLE")
        } else {
            request.has_flag(Flags::CHANGES_SLOTS) && planner.view.only_shard.is_some()
        };
        if is_refused || request.argv.iter().any(|word| facts.is_shard_id(word)) {
            return refuse(NO_SLOT_CHANGES);
        }
        Executor::Control.into()
    }

    pub(super) fn site(&self) -> Site {
        if self.planner.kind.relays() { Site::AtPrimaries } else { Site::Here }
    }
}
