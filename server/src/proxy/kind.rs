//! Decides how a command from the proxy port is executed, given the planner's decision.

use carousel_protocol::admin::is_cluster_wide_setting;
use carousel_protocol::command_table::{CommandId, CommandSpec, Place};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId, key_slot};

use carousel_shard::command::Scope;

use crate::dispatch::plan::{Plan, Target, reads_unnamed_keys};

const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// See the module.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// A data command, at the primary of this slot.
    Slot(SlotId),
    /// A script, or a command over several slots.
    Atomic,
    /// A command that may wait for a key.
    Blocking,
    /// A `CO.EXEC ... ANYSLOT` over several slots.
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
    /// This node executes it as on its client port.
    Local,
    /// It gets this error.
    Refused(&'static str),
}

/// The kind of a command with this plan. The planner must have been told that commands may cross slots.
#[inline]
pub(crate) fn kind_of(plan: Plan, spec: &'static CommandSpec, argv: Argv<'_>, database: Database) -> Kind {
    match plan {
        Plan::Data(Target::One(_, Scope::Slot, slot))
            if spec.id != CommandId::ClusterScan
                && (spec.keys.is_one() && spec.id != CommandId::SortRo || database.home().is_some()) =>
        {
            Kind::Slot(slot)
        }
        _ => kind_of_other(plan, spec, argv),
    }
}

fn kind_of_other(plan: Plan, spec: &'static CommandSpec, argv: Argv<'_>) -> Kind {
    let is = |name: &str| argv.len() > 1 && argv.get(1).eq_ignore_ascii_case(name.as_bytes());
    match spec.id {
        CommandId::Cluster | CommandId::ClusterScan => Kind::Refused(NO_CLUSTER),
        CommandId::SwapDb => Kind::Refused("ERR SWAPDB is not available on the proxy port"),
        CommandId::Migrate => Kind::Refused("ERR MIGRATE is not available on the proxy port"),
        CommandId::WaitAof => Kind::Refused("ERR WAITAOF is not available on the proxy port"),
        CommandId::Client if is("TRACKING") && argv.get(2).eq_ignore_ascii_case(b"ON") => Kind::Track,
        CommandId::Debug if spec.place_for(argv) == Place::Slot => one_slot(argv.skip(2).iter())
            .map_or(Kind::Refused("ERR on the proxy port, DEBUG takes the keys of one slot"), Kind::Slot),
        CommandId::Publish | CommandId::SPublish => Kind::Nodes,
        CommandId::PubSub if !is("HELP") => Kind::Nodes,
        CommandId::Script if is("LOAD") || is("FLUSH") || is("KILL") => Kind::Nodes,
        CommandId::Function if is("KILL") => Kind::Nodes,
        CommandId::Config if is("SET") && argv.skip(2).iter().step_by(2).any(is_cluster_wide_setting) => {
            Kind::Nodes
        }
        CommandId::PSubscribe | CommandId::SSubscribe => Kind::Subscribe,
        CommandId::Subscribe if argv.iter().any(|channel| channel.starts_with(b"__key")) => Kind::Subscribe,
        _ if reads_unnamed_keys(spec, argv) => Kind::Atomic,
        _ => match plan {
            Plan::AnySlot(_) => Kind::Batch,
            Plan::Blocking(_) => Kind::Blocking,
            Plan::EachShard(_) | Plan::Data(Target::All | Target::One(_, Scope::Shard, _)) => Kind::AllKeys,
            Plan::Data(Target::One(_, Scope::Slot, slot)) | Plan::Copy(Target::One(_, Scope::Slot, slot))
                if spec.key_indices(argv).next().is_some() =>
            {
                Kind::Slot(slot)
            }
            Plan::Data(_) | Plan::Copy(_) | Plan::Script(_) => Kind::Atomic,
            _ => Kind::Local,
        },
    }
}

fn one_slot<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Option<SlotId> {
    let mut slots = keys.map(key_slot);
    slots.next().filter(|first| slots.all(|slot| slot == *first))
}
