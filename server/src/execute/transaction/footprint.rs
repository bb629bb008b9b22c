//! What a transaction needs before its first command runs: slots, log space and memory.

use carousel_commands::{filled_keys, is_flush};
use carousel_node::limits;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId, key_slot};
use carousel_shard::command::OwnedCommand;
use carousel_shard::{LockRequest, Refusal};

use crate::execute::script::may_write_by_flags;
use crate::plan::uses_all_slots;
use crate::worker::{ShardGuard, ShardHandle};

/// Log space that every write reserves for results that are longer than its arguments. Longer results reserve their own.
pub(super) const RESULT_BYTES_RESERVED: usize = 4096;

const TOO_LONG_TOGETHER: &str = "ERR the commands of this transaction are too long for the log together";

/// Slots, grouped by shard. The shards and each shard's slots are sorted and distinct.
#[derive(Clone, Default)]
pub(crate) struct SlotSet(Vec<(ShardId, LockRequest)>);

impl SlotSet {
    pub(crate) fn of(handle: &ShardHandle, slots: impl IntoIterator<Item = SlotId>) -> Self {
        let mut set = Self::default();
        set.extend(handle, slots);
        set
    }

    /// All slots of the node.
    pub(crate) fn all(handle: &ShardHandle) -> Self {
        Self(handle.shards().map(|shard| (shard, LockRequest::All)).collect())
    }

    /// The slots that a command uses.
    pub(crate) fn of_command(handle: &ShardHandle, spec: &CommandSpec, argv: Argv<'_>) -> Self {
        if uses_all_slots(spec, argv) { Self::all(handle) } else { Self::of(handle, key_slots(spec, argv)) }
    }

    pub(crate) fn extend(&mut self, handle: &ShardHandle, slots: impl IntoIterator<Item = SlotId>) {
        for slot in slots {
            if let LockRequest::Slots(slots) = self.entry(handle.owner(slot)) {
                slots.push(slot);
            }
        }
        for (_, request) in &mut self.0 {
            if let LockRequest::Slots(slots) = request {
                slots.sort_unstable();
                slots.dedup();
            }
        }
    }

    /// Adds slots of one shard.
    pub(crate) fn add(&mut self, shard: ShardId, more: &LockRequest) {
        match (self.entry(shard), more) {
            (LockRequest::Slots(slots), LockRequest::Slots(more)) => {
                for slot in more {
                    slots.binary_search(slot).err().into_iter().for_each(|at| slots.insert(at, *slot));
                }
            }
            (request, _) => *request = LockRequest::All,
        }
    }

    fn entry(&mut self, shard: ShardId) -> &mut LockRequest {
        let at = self.0.binary_search_by_key(&shard, |(known, _)| *known).unwrap_or_else(|at| {
            self.0.insert(at, (shard, LockRequest::Slots(Vec::with_capacity(16))));
            at
        });
        &mut self.0[at].1
    }

    /// The slots of one shard.
    pub(crate) fn on(&self, shard: ShardId) -> Option<&LockRequest> {
        self.0.binary_search_by_key(&shard, |(known, _)| *known).ok().map(|at| &self.0[at].1)
    }

    pub(crate) fn contains(&self, shard: ShardId, slot: SlotId) -> bool {
        self.on(shard).is_some_and(|request| match request {
            LockRequest::Slots(slots) => slots.binary_search(&slot).is_ok(),
            LockRequest::All => true,
        })
    }

    pub(crate) fn parts(&self) -> &[(ShardId, LockRequest)] {
        &self.0
    }

    pub(super) fn into_parts(self) -> Vec<(ShardId, LockRequest)> {
        self.0
    }
}

/// The slots of a command's keys.
pub(crate) fn key_slots(spec: &CommandSpec, argv: Argv<'_>) -> impl Iterator<Item = SlotId> {
    spec.key_indices(argv).map(move |index| key_slot(argv.get(index)))
}

/// The space that writes need on each of their shards.
#[derive(Clone, Copy, Default)]
pub(crate) struct Need {
    /// Bytes of records.
    pub(crate) log_bytes: usize,
    /// They may increase memory use.
    pub(crate) grows: bool,
    /// One of them is a `FLUSHALL` or `FLUSHDB`.
    pub(crate) flushes: bool,
}

impl Need {
    /// Adds a write.
    pub(crate) fn add(&mut self, handle: &ShardHandle, spec: &CommandSpec, argv: Argv<'_>) {
        // A command with keys changes at most one slot per argument.
        let slots =
            if spec.keys.first == 0 { usize::from(SlotId::COUNT.div_ceil(handle.shard_count)) } else { 0 };
        self.log_bytes += argv.parts().0.len() + (2 * argv.len() + slots) * limits::RECORD_OVERHEAD_BYTES;
        self.grows |= spec.flags_for(argv).contains(Flags::DENYOOM);
        self.flushes |= is_flush(spec);
    }

    /// Checks that the writes fit into one record.
    pub(super) fn check_length(self) -> Result<(), Refusal> {
        let fits = self.log_bytes <= limits::WRITE_ARGUMENTS_BYTES_MAX;
        if fits { Ok(()) } else { Err(Refusal::of_log(TOO_LONG_TOGETHER)) }
    }

    /// Checks that a shard has the log space. A transaction that `has_begun` may use the log's reserve, because a part of it
    /// would be worse than all.
    pub(crate) fn reserve(self, shard: &mut ShardGuard<'_>, has_begun: bool) -> Result<(), Refusal> {
        let handle = shard.handle;
        let (core, log) = shard.core_and_log();
        if self.flushes {
            core.admit_flush(handle.now(), &handle.node.map().state.databases)?;
            core.control().pause_hand_overs(handle.now());
        }
        let bytes = core.turn_log_bytes() + self.log_bytes + RESULT_BYTES_RESERVED;
        match has_begun {
            true => log.reserve_within(bytes),
            false => log.reserve(bytes + core.config.log_bytes_left(self.grows)),
        }
        .map_err(Refusal::of_log)
    }
}

/// The slots and the space that a transaction needs.
#[derive(Clone, Default)]
pub(crate) struct Footprint {
    pub(crate) slots: SlotSet,
    /// If it takes all slots: those of its keys, which this node must serve.
    pub(crate) named: Vec<SlotId>,
    pub(crate) need: Need,
    pub(crate) writes: bool,
    /// It may give elements to clients that are blocked in a move.
    pub(crate) fills: bool,
    /// Whether the request counts or lists the keys of all slots that are led here.
    pub(crate) lists: bool,
    pub(super) has_scripts: bool,
    /// Its script adds no slots, so it needs no script lock.
    pub(crate) is_confined: bool,
    /// Bytes of the arguments of its scripts.
    pub(super) script_bytes: usize,
    /// It takes locks even on one shard, because it will wait or block a client.
    pub(super) needs_locks: bool,
    /// It is that of one command, which may borrow all of `slots`.
    pub(super) is_one_command: bool,
    /// The destinations of blocked moves that were added to `slots`.
    pub(super) destinations: Vec<SlotId>,
    /// The shard where the last attempt to lock its slots has failed.
    pub(super) obstacle: ShardId,
    /// It waits for its slots until this monotonic time at most.
    pub(crate) until_ns: Option<u64>,
}

impl Footprint {
    /// The footprint of these commands and of the slots of watched keys.
    pub(crate) fn of<'a>(
        handle: &ShardHandle,
        commands: impl Iterator<Item = (&'static CommandSpec, Argv<'a>)> + Clone,
        watched: impl IntoIterator<Item = SlotId>,
    ) -> Self {
        let mut this = Self::of_needs(handle, commands.clone());
        let is_all = commands.clone().any(|(spec, argv)| uses_all_slots(spec, argv));
        let named = commands.flat_map(|(spec, argv)| key_slots(spec, argv)).chain(watched);
        if is_all {
            this.slots = SlotSet::all(handle);
            this.named = named.collect();
        } else {
            this.slots = SlotSet::of(handle, named);
        }
        this
    }

    /// The footprint of commands that are known to use only this slot.
    pub(crate) fn in_slot(handle: &ShardHandle, commands: &[OwnedCommand], slot: SlotId) -> Self {
        let needs = Self::of_needs(handle, commands.iter().map(|command| (command.spec, command.argv())));
        Self { slots: SlotSet::of(handle, [slot]), ..needs }
    }

    /// Everything but the slots.
    fn of_needs<'a>(
        handle: &ShardHandle,
        commands: impl Iterator<Item = (&'static CommandSpec, Argv<'a>)>,
    ) -> Self {
        let mut this = Self::default();
        for (spec, argv) in commands {
            if spec.is_script() {
                this.has_scripts = true;
                this.script_bytes += argv.parts().0.len();
            }
            this.lists |= matches!(spec.id, CommandId::DbSize | CommandId::Keys | CommandId::RandomKey);
            this.writes |= may_write_by_flags(handle, spec, argv);
            if spec.is_write() {
                this.need.add(handle, spec, argv);
                this.fills |= filled_keys(spec, argv).next().is_some();
            }
        }
        this
    }

    /// The footprint of one command.
    pub(crate) fn of_command(handle: &ShardHandle, spec: &'static CommandSpec, argv: Argv<'_>) -> Self {
        Self { is_one_command: true, ..Self::of(handle, std::iter::once((spec, argv)), []) }
    }

    /// The footprint of a read of all slots of these shards.
    pub(crate) fn of_shards(shards: impl Iterator<Item = ShardId>) -> Self {
        Self { slots: SlotSet(shards.map(|shard| (shard, LockRequest::All)).collect()), ..Self::default() }
    }

    /// Sets [`Self::needs_locks`].
    pub(crate) fn with_locks(self) -> Self {
        Self { needs_locks: true, ..self }
    }

    /// The shard of all its slots, if there is one. Without slots, that is this thread's shard.
    pub(crate) fn only_shard(&self, handle: &ShardHandle) -> Option<ShardId> {
        match self.slots.parts() {
            [] => Some(handle.id),
            [(shard, _)] => Some(*shard),
            _ => None,
        }
    }

    /// The slots of its keys on a shard.
    pub(super) fn named_on(&self, shard: ShardId) -> &[SlotId] {
        match self.slots.on(shard) {
            Some(LockRequest::Slots(slots)) => slots,
            Some(LockRequest::All) | None => &self.named,
        }
    }

    /// The slots of its keys.
    pub(super) fn all_named(&self) -> impl Iterator<Item = SlotId> {
        let of_shards = self.slots.parts().iter().filter_map(|(_, request)| match request {
            LockRequest::Slots(slots) => Some(slots),
            LockRequest::All => None,
        });
        of_shards.flatten().chain(&self.named).copied()
    }
}
