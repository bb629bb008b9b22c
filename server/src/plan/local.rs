//! What a command needs of this node, as if no other node existed.

use carousel_commands::{
    batch_keys, cluster_scan_has_slot, home_of, may_block, parse_scan_cursor, scan_cursor_shard,
    slots_of_keys, spans_slots,
};
use carousel_protocol::command_table::{CommandId, Flags, Group, Place};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::{Database, ShardId, SlotId, key_slot};
use carousel_shard::command::{OwnedCommand, Scope};

use super::{Incoming, is_copy, is_debug_on_keys, reads_unnamed_keys};

/// The node's shards, as one client may use them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View {
    /// Any slot of the planning shard, which answers malformed commands that have no key.
    pub(crate) own_slot: SlotId,
    pub(crate) shard_count: u16,
    /// One command may use keys of several slots.
    pub(crate) may_cross_slots: bool,
    /// Commands on the whole keyspace cover only this shard.
    pub(crate) only_shard: Option<ShardId>,
}

/// How this node executes a command. It is the whole plan of a command in a script, or in an `EXEC` on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LocalPlan {
    /// The command uses several slots, and may not.
    CrossSlot,
    /// A command on keys.
    Data(Target),
    /// As `Data`, for a command that may wait for its keys.
    Blocking(Target),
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
    /// A command on a search index.
    Search,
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

impl LocalPlan {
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

    /// Whether the command covers whole shards.
    pub(super) fn uses_all_keys(self) -> bool {
        matches!(
            self,
            Self::EachShard(_) | Self::Data(Target::All | Target::One(OneShard { scope: Scope::Shard, .. }))
        )
    }

    /// The slot by which a cluster client routes the command, unless its keys are on several shards.
    pub(super) fn routing_slot(self) -> Option<SlotId> {
        match self {
            Self::Data(target) | Self::Blocking(target) | Self::Copy(target) => match target {
                Target::One(OneShard { scope: Scope::Slot | Scope::Slots, slot, .. }) => Some(slot),
                _ => None,
            },
            Self::Script(slot) => slot,
            Self::AnySlot(slot) => Some(slot),
            _ => None,
        }
    }
}

impl View {
    /// Plans a command that has passed its [checks](super::check).
    #[inline]
    pub(crate) fn plan(&self, request: &Incoming<'_>, database: Database) -> LocalPlan {
        if database.is_sharded() {
            return self.plan_sharded(request);
        }
        self.plan_in_home(request, database).unwrap_or_else(|| self.plan_mixed(request, database))
    }

    /// As [`Self::plan`], for a command that has been queued or made up.
    pub(crate) fn plan_owned(&self, command: &OwnedCommand) -> LocalPlan {
        self.plan(&Incoming::new(command.spec, command.argv()), command.database)
    }

    /// The plan of a command that uses only its database's home, the slot of all unsharded keys. That is a request on one slot, even if
    /// the command names no key.
    #[inline]
    fn plan_in_home(&self, request: &Incoming<'_>, database: Database) -> Option<LocalPlan> {
        let Incoming { spec, argv, .. } = *request;
        let home = home_of(spec, argv, database)?;
        let target = self.target_of(home);
        match spec.place_for(argv) {
            _ if spec.is_script() => Some(LocalPlan::Script(Some(home))),
            _ if spec.id == CommandId::ClusterScan => None,
            Place::Blocking if may_block(spec, argv) => Some(LocalPlan::Blocking(target)),
            Place::Key | Place::Blocking => Some(LocalPlan::Data(target)),
            _ if spec.flags.contains(Flags::WHOLE_DATABASE) || is_debug_on_keys(spec, argv) => {
                Some(LocalPlan::Data(target))
            }
            _ => None,
        }
    }

    /// Adapts the plan for a sharded database to a mixed or partly sharded one, whose home holds the keys of many slots.
    #[inline(never)]
    fn plan_mixed(&self, request: &Incoming<'_>, database: Database) -> LocalPlan {
        let Incoming { spec, argv, .. } = *request;
        let plan = self.plan_sharded(request);
        if database.home().is_some() || spec.id == CommandId::ClusterScan {
            return plan;
        }
        let mut slots = slots_of_keys(spec, argv, database);
        let Some(slot) = slots.next() else { return plan };
        if spec.id == CommandId::CoExec && database.rules().is_some() {
            // A rule parts keys of one hash tag, so a batch needs no `ANYSLOT` to use several slots.
            return match batch_keys(argv).iter().all(|key| database.slot_of(key) == slot) {
                true => LocalPlan::Data(self.target_of(slot)),
                false => LocalPlan::AnySlot(slot),
            };
        }
        let is_one_slot = slots.all(|other| other == slot) && !reads_unnamed_keys(spec, argv);
        let target = if is_one_slot { self.target_of(slot) } else { Target::Several };
        match plan {
            LocalPlan::Data(_) | LocalPlan::Copy(_) => LocalPlan::Data(target),
            LocalPlan::Blocking(_) => LocalPlan::Blocking(target),
            LocalPlan::Script(_) => LocalPlan::Script(Some(slot)),
            LocalPlan::AnySlot(_) => LocalPlan::AnySlot(slot),
            other => other,
        }
    }

    #[inline]
    fn plan_sharded(&self, request: &Incoming<'_>) -> LocalPlan {
        let place = request.spec.place_for(request.argv);
        match request.slot {
            // Most requests end here.
            Some(slot) if place == Place::Key && request.has_one_key() => {
                LocalPlan::Data(self.target_of(slot))
            }
            _ => self.plan_by_place(request, place),
        }
    }

    fn plan_by_place(&self, request: &Incoming<'_>, place: Place) -> LocalPlan {
        let Incoming { spec, argv, .. } = *request;
        let is_spread = self.shard_count > 1;
        match place {
            Place::Connection if request.is_debug_on_all_keys() => LocalPlan::Debug,
            Place::Connection if request.has_flag(Flags::COUNTERS) => LocalPlan::Report,
            Place::Connection => LocalPlan::Session,
            Place::Control if spec.group_id() == Group::Search => LocalPlan::Search,
            Place::Control => LocalPlan::Control,
            Place::Transaction => LocalPlan::Transaction,
            Place::Slot | Place::AllShards
                if let Some(shard) = self.only_shard
                    && !is_debug_on_keys(spec, argv) =>
            {
                LocalPlan::Data(Target::One(self.whole(shard)))
            }
            Place::Slot => {
                let target = Target::One(self.whole(self.named_shard(request)));
                if is_spread && spec.id == CommandId::Scan {
                    LocalPlan::EachShard(target)
                } else {
                    LocalPlan::Data(target)
                }
            }
            Place::AllShards => {
                // Where commands can span shards, a read must not see half of one.
                let is_atomic = spec.is_write() || self.may_cross_slots;
                if is_spread && !is_atomic {
                    LocalPlan::EachShard(Target::All)
                } else {
                    LocalPlan::Data(Target::All)
                }
            }
            Place::Key if spec.id == CommandId::CoExec && spans_slots(argv) => {
                LocalPlan::AnySlot(key_slot(argv.get(1)))
            }
            Place::Key if spec.id == CommandId::ClusterScan && !cluster_scan_has_slot(argv) => {
                LocalPlan::ClusterScanStart
            }
            Place::Key | Place::Blocking | Place::Remote => self.plan_on_keys(request, place),
        }
    }

    fn plan_on_keys(&self, request: &Incoming<'_>, place: Place) -> LocalPlan {
        let Incoming { spec, argv, slot } = *request;
        let target = match self.target_of_keys(request) {
            Target::One(OneShard { scope: Scope::Slots, .. }) | Target::Several if !self.may_cross_slots => {
                return LocalPlan::CrossSlot;
            }
            _ if self.shard_count > 1 && self.may_cross_slots && reads_unnamed_keys(spec, argv) => {
                Target::Several
            }
            target => target,
        };
        match place {
            Place::Blocking if may_block(spec, argv) => LocalPlan::Blocking(target),
            Place::Remote => LocalPlan::Migrate,
            _ if spec.is_script() => LocalPlan::Script(slot),
            _ if self.may_cross_slots && is_copy(spec, argv) => LocalPlan::Copy(target),
            _ => LocalPlan::Data(target),
        }
    }

    /// Where the named keys would be in a sharded database.
    pub(super) fn target_of_keys(&self, request: &Incoming<'_>) -> Target {
        let Incoming { spec, argv, slot } = *request;
        let first = slot.unwrap_or(self.own_slot);
        let shard = self.owner(first);
        let mut scope = Scope::Slot;
        for slot in spec.key_indices(argv).map(|index| key_slot(argv.get(index))) {
            if self.owner(slot) != shard {
                return Target::Several;
            }
            if slot != first {
                scope = Scope::Slots;
            }
        }
        Target::One(OneShard { shard, scope, slot: first })
    }

    /// The shard of a command's cursor, or of the slot or key that it names. Shard 0 reports a malformed one.
    fn named_shard(&self, request: &Incoming<'_>) -> ShardId {
        let argv = request.argv;
        let slot = match request.spec.id {
            CommandId::Scan => {
                return scan_cursor_shard(parse_scan_cursor(argv.get(1)).unwrap_or(0), self.shard_count);
            }
            _ if argv.len() <= 2 => None,
            CommandId::Debug => Some(key_slot(argv.get(2))),
            _ => parse_i64(argv.get(2)).and_then(|slot| SlotId::new(u16::try_from(slot).ok()?)),
        };
        slot.map_or(ShardId(0), |slot| self.owner(slot))
    }

    /// All slots of a shard.
    pub(super) fn whole(&self, shard: ShardId) -> OneShard {
        OneShard { shard, scope: Scope::Shard, slot: self.own_slot }
    }

    /// The target of a command on one slot.
    #[inline]
    fn target_of(&self, slot: SlotId) -> Target {
        Target::One(OneShard::slot(self.owner(slot), slot))
    }

    #[inline]
    pub(super) fn owner(&self, slot: SlotId) -> ShardId {
        if self.shard_count == 1 { ShardId(0) } else { ShardId::of_slot(slot, self.shard_count) }
    }
}
