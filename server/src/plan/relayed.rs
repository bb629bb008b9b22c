//! The plans of requests that may need other nodes. Most come from clients that see the cluster as one server.

use super::OneShard;
use carousel_protocol::command_table::{CommandId, CommandSpec, Place};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId};
use carousel_shard::command::Scope;

use super::{Plan, Target, reads_unnamed_keys};

const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";
const DEBUG_ON_SEVERAL_SLOTS: &str =
    carousel_shard::sharding_error!("ERR in a sharded database, DEBUG takes the keys of one slot");

/// A request that may need other nodes, and is neither [`Plan::InCluster`] nor [`Plan::BlockingInCluster`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Relayed {
    /// A script, or a command over several slots.
    Atomic,
    /// A `CO.EXEC` over several slots.
    Batch,
    /// A command on all keys.
    AllKeys,
    /// A command on a search index.
    Search,
    /// A command that every node executes.
    Nodes,
    /// A subscription, for which other nodes may first have to be asked for their events.
    Subscribe,
    /// `CLIENT TRACKING ON`. The client's node must then hear of the changes on other nodes.
    Track,
    /// A message, which every node delivers.
    Publish,
    /// A command that gets this error.
    Refused(&'static str),
}

/// Turns a lone node's plan into that for a client that sees the cluster as one server.
#[inline]
pub(super) fn route(plan: Plan, spec: &'static CommandSpec, argv: Argv<'_>, database: Database) -> Plan {
    // Most requests end here.
    if let Plan::Data(Target::One(OneShard { scope: Scope::Slot, slot, .. })) = plan {
        let has_one_key = spec.keys.is_one() && spec.id != CommandId::SortRo;
        if spec.id != CommandId::ClusterScan && (has_one_key || database.lasting_home() == Some(slot)) {
            return Plan::InCluster(slot);
        }
    }
    route_other(plan, spec, argv, database)
}

fn route_other(plan: Plan, spec: &'static CommandSpec, argv: Argv<'_>, database: Database) -> Plan {
    if let Some(relayed) = route_by_name(spec, argv) {
        return Plan::Relayed(relayed);
    }
    if spec.id == CommandId::Debug && spec.place_for(argv) == Place::Slot {
        return match one_slot(argv.skip(2).iter(), database) {
            Some(slot) => Plan::InCluster(slot),
            None => Plan::Relayed(Relayed::Refused(DEBUG_ON_SEVERAL_SLOTS)),
        };
    }
    if reads_unnamed_keys(spec, argv) {
        return Plan::Relayed(Relayed::Atomic);
    }
    match plan {
        Plan::AnySlot(_) => Plan::Relayed(Relayed::Batch),
        Plan::Blocking(_) => Plan::BlockingInCluster,
        Plan::EachShard(_) | Plan::Data(Target::All | Target::One(OneShard { scope: Scope::Shard, .. })) => {
            Plan::Relayed(Relayed::AllKeys)
        }
        Plan::Data(Target::One(one)) | Plan::Copy(Target::One(one))
            if one.scope == Scope::Slot && spec.key_indices(argv).next().is_some() =>
        {
            Plan::InCluster(one.slot)
        }
        Plan::Data(_) | Plan::Copy(_) | Plan::Script(_) => Plan::Relayed(Relayed::Atomic),
        _ => plan,
    }
}

/// The plans that follow from a command's name or subcommand, whatever its keys.
fn route_by_name(spec: &'static CommandSpec, argv: Argv<'_>) -> Option<Relayed> {
    let is = |name: &str| argv.len() > 1 && argv.get(1).eq_ignore_ascii_case(name.as_bytes());
    Some(match spec.id {
        CommandId::Cluster | CommandId::ClusterScan => Relayed::Refused(NO_CLUSTER),
        CommandId::SwapDb => {
            Relayed::Refused("ERR SWAPDB is not available where a cluster answers as one server")
        }
        CommandId::Migrate => {
            Relayed::Refused("ERR MIGRATE is not available where a cluster answers as one server")
        }
        CommandId::Client if ["PAUSE", "UNPAUSE", "KILL", "LIST", "UNBLOCK"].into_iter().any(is) => {
            Relayed::Nodes
        }
        CommandId::Client if is("TRACKING") && argv.get(2).eq_ignore_ascii_case(b"ON") => Relayed::Track,
        CommandId::Publish | CommandId::SPublish => Relayed::Publish,
        CommandId::PubSub if !is("HELP") => Relayed::Nodes,
        CommandId::Script if is("LOAD") || is("FLUSH") || is("KILL") => Relayed::Nodes,
        CommandId::Function if is("KILL") => Relayed::Nodes,
        CommandId::PSubscribe | CommandId::SSubscribe => Relayed::Subscribe,
        CommandId::Subscribe if argv.iter().any(|channel| channel.starts_with(b"__key")) => {
            Relayed::Subscribe
        }
        _ => return None,
    })
}

fn one_slot<'a>(keys: impl Iterator<Item = &'a [u8]>, database: Database) -> Option<SlotId> {
    let mut slots = keys.map(|key| database.slot_of(key));
    slots.next().filter(|first| slots.all(|slot| slot == *first))
}
