//! The planner: decides whether a command may run, and where. It is a pure function of the command and a [`View`].

mod mode_change;
mod relayed;
#[cfg(test)]
mod table;

use carousel_acl::Account;
use carousel_commands::data::exec::named_destination;
use carousel_commands::subcommand::wrong_subcommand;
use carousel_commands::{
    batch_keys, cluster_scan_has_slot, home_of, looks_up_keys, may_block, parse_scan_cursor,
    scan_cursor_shard, slots_of_keys, spans_slots,
};
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, Group, KeyOption, Place};
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::{Database, ShardId, SlotId, key_slot};
use carousel_shard::command::{Caller, OwnedCommand, Scope};

pub(crate) use self::mode_change::{holds_requests, waits_for_mode};
pub(crate) use self::relayed::Relayed;

pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// What the planner knows of the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View {
    /// Any slot of the planning shard, which answers malformed commands that have no key.
    pub(crate) own_slot: SlotId,
    pub(crate) shard_count: u16,
    /// One command may use keys of several slots.
    pub(crate) may_cross_slots: bool,
    /// The request is carried to the primaries of its slots instead of being redirected. It may cross slots.
    pub(crate) relays: bool,
}

/// How a command is executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Plan {
    Reject(Rejection),
    /// A command on keys of this node. A client that asks the wrong node is redirected.
    Data(Target),
    /// As `Data`, for a command that may wait for its keys.
    Blocking(Target),
    /// A command on one slot, for a client that sees the cluster as one server. [`Way`](crate::connection::way::Way) says which node
    /// executes it.
    InCluster(SlotId),
    /// A command of such a client that may wait for its keys, on any nodes.
    BlockingInCluster,
    /// `COPY` or `RENAME`. A big value is copied in steps, under locks.
    Copy(Target),
    /// A `CO.EXEC` over several slots, with the slot of its session.
    AnySlot(SlotId),
    /// A read that each shard answers by itself, without locks.
    EachShard(Target),
    /// A script or function, with the slot of its first key.
    Script(Option<SlotId>),
    Migrate,
    /// A command that needs only the session and the node's shared state.
    Session,
    /// As `Session`, after all shards have published their counters.
    Report,
    /// A `DEBUG` subcommand on all keys.
    Debug,
    /// A `CLUSTERSCAN` whose cursor names no slot.
    ClusterScanStart,
    /// A command that the control thread answers.
    Control,
    /// Any other request that may need other nodes.
    Relayed(Relayed),
    /// `MULTI`, `EXEC`, `DISCARD`, `WATCH` or `UNWATCH`.
    Transaction,
}

/// Where a command's keys are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// On one shard.
    One(OneShard),
    /// On several shards.
    Several,
    /// The command names no keys and runs on every shard.
    All,
}

/// The part of one shard that a command uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OneShard {
    pub(crate) shard: ShardId,
    pub(crate) scope: Scope,
    /// The slot of the command's first key, if it has a key.
    pub(crate) slot: SlotId,
}

impl OneShard {
    /// One slot of its shard.
    #[inline]
    pub(crate) fn slot(shard: ShardId, slot: SlotId) -> Self {
        Self { shard, scope: Scope::Slot, slot }
    }
}

/// Why a command is not executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    Arity,
    /// The subcommand is unknown or has the wrong number of arguments.
    Subcommand,
    NoAuth,
    /// The user lacks a command, key, channel or database: see [`carousel_acl::Denial`].
    NoPermission,
    CrossSlot,
    /// The command's database is not sharded, and its client does not relay.
    Unsharded,
}

/// What the commands of a user with any restriction are checked against.
#[derive(Clone, Copy)]
pub(crate) struct Limits<'a> {
    pub(crate) account: &'a Account,
    /// The database that is selected when the command runs. After a queued `SELECT`, it is not yet the caller's.
    pub(crate) database: Database,
}

/// Plans a command. `slot` is its [`first_slot`]. There are no `limits` if the caller may do everything.
#[inline]
pub(crate) fn plan(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    slot: Option<SlotId>,
    caller: Caller,
    limits: Option<Limits<'_>>,
    view: &View,
) -> Plan {
    let rejection = if !spec.arity_ok(argv.len()) {
        Rejection::Arity
    } else if !spec.subcommands.is_empty() && wrong_subcommand(spec, argv).is_some() {
        Rejection::Subcommand
    } else if caller.user.is_none() && !spec.flags.contains(Flags::NOAUTH) {
        Rejection::NoAuth
    } else if !is_permitted(limits, spec, argv) {
        Rejection::NoPermission
    } else {
        return route(spec, argv, slot, caller, view);
    };
    Plan::Reject(rejection)
}

/// The permission check of [`plan`]. The command's arity has been checked.
#[inline]
pub(crate) fn is_permitted(limits: Option<Limits<'_>>, spec: &CommandSpec, argv: Argv<'_>) -> bool {
    limits.is_none_or(|limits| limits.account.user.check(spec, argv, limits.database).is_ok())
}

/// The plan of a command that uses only its database's home, the slot of all unsharded keys. That is a request on one slot, even if
/// the command names no key.
#[inline]
fn route_in_home(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    database: Database,
    view: &View,
) -> Option<Plan> {
    use CommandId::{ClusterScan, DbSize, Debug, FlushDb, Keys, RandomKey, Scan};
    let home = home_of(spec, argv, database)?;
    let target = view.target_of(home);
    match (spec.place_for(argv), spec.id) {
        _ if spec.is_script() => Some(Plan::Script(Some(home))),
        (_, ClusterScan) => None,
        (Place::Blocking, _) if may_block(spec, argv) => Some(Plan::Blocking(target)),
        (Place::Key | Place::Blocking, _)
        | (Place::Slot, Scan | Debug)
        | (_, Keys | DbSize | RandomKey | FlushDb) => Some(Plan::Data(target)),
        _ => None,
    }
}

/// Adapts a plan that assumes a sharded database to a mixed or partly sharded one, whose home holds the keys of many slots.
#[inline(never)]
fn place(plan: Plan, spec: &'static CommandSpec, argv: Argv<'_>, database: Database, view: &View) -> Plan {
    let mut slots = slots_of_keys(spec, argv, database);
    let Some(slot) = slots.next().filter(|_| database.home().is_none() && spec.id != CommandId::ClusterScan)
    else {
        return plan;
    };
    if spec.id == CommandId::CoExec && database.rules().is_some() {
        // A rule parts keys of one hash tag, so a batch needs no `ANYSLOT` to use several slots.
        return match batch_keys(argv).iter().all(|key| database.slot_of(key) == slot) {
            true => Plan::Data(view.target_of(slot)),
            false => Plan::AnySlot(slot),
        };
    }
    let is_one_slot = slots.all(|other| other == slot) && !reads_unnamed_keys(spec, argv);
    let target = if is_one_slot { view.target_of(slot) } else { Target::Several };
    match plan {
        Plan::Data(_) | Plan::Copy(_) => Plan::Data(target),
        Plan::Blocking(_) => Plan::Blocking(target),
        Plan::Script(_) => Plan::Script(Some(slot)),
        Plan::AnySlot(_) => Plan::AnySlot(slot),
        other => other,
    }
}

/// The routing half of [`plan`], for a command that has passed its checks.
#[inline]
pub(crate) fn route(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    slot: Option<SlotId>,
    caller: Caller,
    view: &View,
) -> Plan {
    let here = match caller.database.is_sharded() {
        true => route_sharded(spec, argv, slot, caller.only_shard, view),
        false => route_in_home(spec, argv, caller.database, view).unwrap_or_else(|| {
            place(route_sharded(spec, argv, slot, caller.only_shard, view), spec, argv, caller.database, view)
        }),
    };
    if view.relays && named_destination(spec, argv).is_some() {
        // The command's slots depend on the mode of the other database too.
        Plan::Relayed(Relayed::Atomic)
    } else if view.relays {
        relayed::route(here, spec, argv, caller.database)
    } else {
        here
    }
}

/// The plan of a command on keys of a database that is not sharded, for a client that does not relay. Only one that `forwards`, after
/// `CLIENT FORWARD ON`, can use those keys.
#[cold]
pub(crate) fn route_forwarded(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    slot: Option<SlotId>,
    caller: Caller,
    forwards: bool,
    view: &View,
) -> Plan {
    match route(spec, argv, slot, caller, view) {
        Plan::Data(Target::One(OneShard { scope: Scope::Slot, slot, .. })) if forwards => {
            Plan::InCluster(slot)
        }
        Plan::EachShard(_) | Plan::Data(Target::All | Target::One(OneShard { scope: Scope::Shard, .. }))
            if forwards && caller.database.rules().is_some() =>
        {
            Plan::Relayed(Relayed::AllKeys)
        }
        _ => Plan::Reject(Rejection::Unsharded),
    }
}

/// As [`route`], for a command that has been queued or made up.
pub(crate) fn route_owned(command: &OwnedCommand, caller: Caller, view: &View) -> Plan {
    let spec = command.spec;
    let argv = command.argv();
    route(spec, argv, first_slot(spec, argv), Caller { database: command.database, ..caller }, view)
}

#[inline]
fn route_sharded(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    slot: Option<SlotId>,
    only_shard: Option<ShardId>,
    view: &View,
) -> Plan {
    let place = spec.place_for(argv);
    match slot {
        Some(slot)
            if place == Place::Key
                && spec.keys.is_one()
                && !matches!(spec.id, CommandId::SortRo | CommandId::ClusterScan | CommandId::CoExec) =>
        {
            Plan::Data(view.target_of(slot))
        }
        _ => route_other(spec, argv, slot, place, only_shard, view),
    }
}

fn route_other(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    slot: Option<SlotId>,
    place: Place,
    only_shard: Option<ShardId>,
    view: &View,
) -> Plan {
    let is_spread = view.shard_count > 1;
    if let Some(shard) = only_shard
        && matches!(place, Place::Slot | Place::AllShards)
        && spec.id != CommandId::Debug
    {
        return Plan::Data(Target::One(OneShard { shard, scope: Scope::Shard, slot: view.own_slot }));
    }
    match place {
        Place::Connection if is_debug_on_all_keys(spec, argv) => Plan::Debug,
        Place::Connection if is_report(spec, argv) => Plan::Report,
        Place::Connection => Plan::Session,
        Place::Control if spec.group_id() == Group::Search => Plan::Relayed(Relayed::Search),
        Place::Control => Plan::Control,
        Place::Transaction => Plan::Transaction,
        Place::Slot => {
            let shard = named_shard(spec, argv, view.shard_count);
            let target = Target::One(OneShard { shard, scope: Scope::Shard, slot: view.own_slot });
            if is_spread && spec.id == CommandId::Scan { Plan::EachShard(target) } else { Plan::Data(target) }
        }
        Place::AllShards => {
            // Where commands can span shards, a read must not see half of one.
            let is_atomic = spec.is_write() || view.may_cross_slots;
            if is_spread && !is_atomic { Plan::EachShard(Target::All) } else { Plan::Data(Target::All) }
        }
        Place::Key if spec.id == CommandId::CoExec && spans_slots(argv) => {
            Plan::AnySlot(key_slot(argv.get(1)))
        }
        Place::Key if spec.id == CommandId::ClusterScan && !cluster_scan_has_slot(argv) => {
            Plan::ClusterScanStart
        }
        Place::Key | Place::Blocking | Place::Remote => {
            let target = match target_of_keys(spec, argv, slot, view) {
                Target::One(OneShard { scope: Scope::Slots, .. }) | Target::Several
                    if !view.may_cross_slots =>
                {
                    return Plan::Reject(Rejection::CrossSlot);
                }
                _ if is_spread && view.may_cross_slots && reads_unnamed_keys(spec, argv) => Target::Several,
                target => target,
            };
            match place {
                Place::Blocking if may_block(spec, argv) => Plan::Blocking(target),
                Place::Remote => Plan::Migrate,
                _ if spec.is_script() => Plan::Script(slot),
                _ if view.may_cross_slots && is_copy(spec, argv) => Plan::Copy(target),
                _ => Plan::Data(target),
            }
        }
    }
}

impl Plan {
    /// Where a command on keys runs. Inside a transaction nothing blocks and everything is locked, so only this matters.
    pub(crate) fn target(self, view: &View) -> Option<Target> {
        match self {
            Self::Data(target) | Self::Blocking(target) | Self::Copy(target) | Self::EachShard(target) => {
                Some(target)
            }
            // Inside a transaction, that slot's shard answers it with `CROSSSLOT`.
            Self::AnySlot(slot) => Some(view.target_of(slot)),
            Self::ClusterScanStart => Some(view.target_of(view.own_slot)),
            _ => None,
        }
    }
}

impl View {
    /// The target of a command on one slot.
    #[inline]
    fn target_of(&self, slot: SlotId) -> Target {
        Target::One(OneShard::slot(self.owner(slot), slot))
    }

    #[inline]
    fn owner(&self, slot: SlotId) -> ShardId {
        if self.shard_count == 1 { ShardId(0) } else { ShardId::of_slot(slot, self.shard_count) }
    }
}

/// The slot of a request's first key, if it has a key. The arity need not have been checked.
#[inline]
pub(crate) fn first_slot(spec: &CommandSpec, argv: Argv<'_>) -> Option<SlotId> {
    if spec.keys.option == KeyOption::Keys || spec.is_script() {
        return spec.key_indices(argv).next().map(|index| key_slot(argv.get(index)));
    }
    let first = spec.keys.first;
    (first > 0 && (first as usize) < argv.len()).then(|| key_slot(argv.get(first as usize)))
}

fn target_of_keys(spec: &CommandSpec, argv: Argv<'_>, first: Option<SlotId>, view: &View) -> Target {
    let first = first.unwrap_or(view.own_slot);
    let shard = view.owner(first);
    let mut scope = Scope::Slot;
    for slot in spec.key_indices(argv).map(|index| key_slot(argv.get(index))) {
        if view.owner(slot) != shard {
            return Target::Several;
        }
        if slot != first {
            scope = Scope::Slots;
        }
    }
    Target::One(OneShard { shard, scope, slot: first })
}

/// The shard of a command's cursor, or of the slot or key that it names. Shard 0 reports a malformed one.
fn named_shard(spec: &CommandSpec, argv: Argv<'_>, shard_count: u16) -> ShardId {
    let slot = match spec.id {
        CommandId::Scan => {
            return scan_cursor_shard(parse_scan_cursor(argv.get(1)).unwrap_or(0), shard_count);
        }
        _ if argv.len() <= 2 => None,
        CommandId::Debug => Some(key_slot(argv.get(2))),
        _ => parse_i64(argv.get(2)).and_then(|slot| SlotId::new(u16::try_from(slot).ok()?)),
    };
    slot.map_or(ShardId(0), |slot| ShardId::of_slot(slot, shard_count))
}

/// Whether a command uses more than the slots of its keys.
pub(crate) fn uses_all_slots(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    matches!(spec.place_for(argv), Place::AllShards | Place::Slot) || reads_unnamed_keys(spec, argv)
}

/// Whether a command uses keys of the selected database. `slot` is its [`first_slot`].
pub(crate) fn uses_database(spec: &CommandSpec, slot: Option<SlotId>) -> bool {
    use CommandId::{FlushDb, Keys, RandomKey, Scan};
    slot.is_some() && !spec.routes_by_other_than_keys()
        || spec.is_script()
        || matches!(spec.id, Keys | Scan | RandomKey | FlushDb)
}

/// Whether the command is a `SORT` with patterns.
pub(crate) fn reads_unnamed_keys(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    matches!(spec.id, CommandId::Sort | CommandId::SortRo) && looks_up_keys(spec, argv)
}

/// Whether a command may copy a big collection.
pub(crate) fn is_copy(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    match spec.id {
        CommandId::Copy => true,
        CommandId::Rename | CommandId::RenameNx => key_slot(argv.get(1)) != key_slot(argv.get(2)),
        _ => false,
    }
}

fn is_report(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    match spec.id {
        CommandId::Info => true,
        CommandId::Memory => argv.len() > 1 && argv.get(1).eq_ignore_ascii_case(b"STATS"),
        CommandId::Config => argv.len() == 2 && argv.get(1).eq_ignore_ascii_case(b"RESETSTAT"),
        _ => false,
    }
}

fn is_debug_on_all_keys(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    let sub = |name: &str| argv.get(1).eq_ignore_ascii_case(name.as_bytes());
    spec.id == CommandId::Debug
        && match argv.len() {
            2 => sub("DIGEST") || sub("LOADAOF") || sub("RELOAD"),
            3.. if sub("RELOAD") => true,
            3..=5 => sub("POPULATE"),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::resp::Version;
    use carousel_shard::command::User;

    use super::*;

    fn lone() -> View {
        let own_slot = SlotId::new(0).unwrap();
        View { own_slot, shard_count: 2, may_cross_slots: true, relays: false }
    }

    fn planned(line: &str, user: Option<User>, view: View) -> Plan {
        let command =
            OwnedCommand::command(Database::MAIN, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let caller = Caller { user, ..Caller::internal(Database::MAIN, Version::Resp2) };
        plan(command.spec, command.argv(), first_slot(command.spec, command.argv()), caller, None, &view)
    }

    /// The nth key of a shard. No two share a slot.
    fn key(shard: u16, nth: usize) -> String {
        let keys = ('a'..='z').map(String::from);
        keys.filter(|key| lone().owner(key_slot(key.as_bytes())) == ShardId(shard)).nth(nth).unwrap()
    }

    #[test]
    fn commands_go_to_the_shards_of_their_keys() {
        let a = key(1, 0);
        let b = key(1, 1);
        let c = key(0, 0);
        let slot = key_slot(a.as_bytes());
        let one = |scope| Target::One(OneShard { shard: ShardId(1), scope, slot });
        let cross_slot = Plan::Reject(Rejection::CrossSlot);
        for (line, alone, in_a_cluster) in [
            (format!("GET {a}"), Plan::Data(one(Scope::Slot)), None),
            (format!("MGET {a} {{{a}}}x"), Plan::Data(one(Scope::Slot)), None),
            (format!("MGET {a} {b}"), Plan::Data(one(Scope::Slots)), Some(cross_slot)),
            (format!("BLPOP {a} {c} 0"), Plan::Blocking(Target::Several), Some(cross_slot)),
            (format!("RENAME {a} {c}"), Plan::Copy(Target::Several), Some(cross_slot)),
            (format!("SORT_RO {a} BY w*"), Plan::Data(Target::Several), Some(Plan::Data(one(Scope::Slot)))),
            (format!("EVAL x 2 {a} {c}"), Plan::Script(Some(slot)), Some(cross_slot)),
            (format!("EVAL x 0 {a}"), Plan::Script(None), None),
            ("DBSIZE".into(), Plan::Data(Target::All), Some(Plan::EachShard(Target::All))),
            ("FLUSHALL".into(), Plan::Data(Target::All), None),
            ("INFO".into(), Plan::Report, None),
        ] {
            assert_eq!(planned(&line, Some(User::Unlimited), lone()), alone, "{line}");
            let cluster = View { may_cross_slots: false, ..lone() };
            assert_eq!(
                planned(&line, Some(User::Unlimited), cluster),
                in_a_cluster.unwrap_or(alone),
                "{line}"
            );
        }
    }

    #[test]
    fn checks_come_in_the_order_that_clients_expect() {
        assert_eq!(planned("GET", None, lone()), Plan::Reject(Rejection::Arity));
        assert_eq!(planned("CLIENT NOPE", None, lone()), Plan::Reject(Rejection::Subcommand));
        assert_eq!(planned("GET a", None, lone()), Plan::Reject(Rejection::NoAuth));
    }
}
