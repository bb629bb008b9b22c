//! The plans of requests that may need other nodes. Most come from clients that see the cluster as one server.

use carousel_protocol::admin::is_cluster_wide_setting;
use carousel_protocol::command_table::{CommandId, CommandSpec, Place};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId};
use carousel_shard::command::Scope;

use super::{Plan, Target, reads_unnamed_keys};

const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// How such a request is executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Relayed {
    /// A data command, at the primary of this slot.
    Slot(SlotId),
    /// A script, or a command over several slots.
    Atomic,
    /// A command that may wait for a key.
    Blocking,
    /// A `CO.EXEC` over several slots.
    Batch,
    /// A command on all keys.
    AllKeys,
    /// A command on a search index.
    Search,
    /// Every node executes it.
    Nodes,
    /// It subscribes. Other nodes may have to be asked for their events first.
    Subscribe,
    /// It turns tracking on. Its node must then hear of the changes on other nodes.
    Track,
    /// Every node delivers its message.
    Publish,
    /// It gets this error.
    Refused(&'static str),
}

/// What becomes of a lone node's plan for a client that relays. `None` if it stays.
#[inline]
pub(super) fn route(
    plan: Plan,
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    database: Database,
) -> Option<Relayed> {
    match plan {
        Plan::Data(Target::One(_, Scope::Slot, slot))
            if spec.id != CommandId::ClusterScan
                && (spec.keys.is_one() && spec.id != CommandId::SortRo
                    || database.lasting_home() == Some(slot)) =>
        {
            Some(Relayed::Slot(slot))
        }
        _ => route_other(plan, spec, argv, database),
    }
}

fn route_other(
    plan: Plan,
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    database: Database,
) -> Option<Relayed> {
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
        CommandId::Debug if spec.place_for(argv) == Place::Slot => one_slot(argv.skip(2).iter(), database)
            .map_or(
                Relayed::Refused(carousel_shard::sharding_error!(
                    "ERR in a sharded database, DEBUG takes the keys of one slot"
                )),
                Relayed::Slot,
            ),
        CommandId::Publish | CommandId::SPublish => Relayed::Publish,
        CommandId::PubSub if !is("HELP") => Relayed::Nodes,
        CommandId::Script if is("LOAD") || is("FLUSH") || is("KILL") => Relayed::Nodes,
        CommandId::Function if is("KILL") => Relayed::Nodes,
        CommandId::Config if is("SET") && argv.skip(2).iter().step_by(2).any(is_cluster_wide_setting) => {
            Relayed::Nodes
        }
        CommandId::PSubscribe | CommandId::SSubscribe => Relayed::Subscribe,
        CommandId::Subscribe if argv.iter().any(|channel| channel.starts_with(b"__key")) => {
            Relayed::Subscribe
        }
        _ if reads_unnamed_keys(spec, argv) => Relayed::Atomic,
        _ => match plan {
            Plan::AnySlot(_) => Relayed::Batch,
            Plan::Blocking(_) => Relayed::Blocking,
            Plan::EachShard(_) | Plan::Data(Target::All | Target::One(_, Scope::Shard, _)) => {
                Relayed::AllKeys
            }
            Plan::Data(Target::One(_, Scope::Slot, slot)) | Plan::Copy(Target::One(_, Scope::Slot, slot))
                if spec.key_indices(argv).next().is_some() =>
            {
                Relayed::Slot(slot)
            }
            Plan::Data(_) | Plan::Copy(_) | Plan::Script(_) => Relayed::Atomic,
            _ => return None,
        },
    })
}

fn one_slot<'a>(keys: impl Iterator<Item = &'a [u8]>, database: Database) -> Option<SlotId> {
    let mut slots = keys.map(|key| database.slot_of(key));
    slots.next().filter(|first| slots.all(|slot| slot == *first))
}
