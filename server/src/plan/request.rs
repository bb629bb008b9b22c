//! What the planner reads from the arguments of a request.

use carousel_admin::control_request::NODE_CALL;
use carousel_commands::looks_up_keys;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, KeyOption, Place};
use carousel_protocol::resp::Argv;
use carousel_protocol::{SlotId, key_slot};

/// A request with a known command, before its plan.
#[derive(Clone, Copy)]
pub(crate) struct Incoming<'a> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) argv: Argv<'a>,
    /// See [`first_slot`].
    pub(crate) slot: Option<SlotId>,
}

impl<'a> Incoming<'a> {
    #[inline]
    pub(crate) fn new(spec: &'static CommandSpec, argv: Argv<'a>) -> Self {
        Self { spec, argv, slot: first_slot(spec, argv) }
    }

    /// Whether its command, or else its subcommand, has a flag.
    #[inline]
    pub(crate) fn has_flag(&self, flag: Flags) -> bool {
        self.spec.flags_for(self.argv).contains(flag)
    }

    /// Whether the argument at `index` is this word, in any case.
    pub(super) fn has_word(&self, index: usize, word: &str) -> bool {
        index < self.argv.len() && self.argv.get(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Whether it uses keys of the selected database. `DBSIZE` only counts them.
    pub(super) fn uses_database(&self) -> bool {
        let spec = self.spec;
        self.slot.is_some() && !spec.routes_by_other_than_keys()
            || spec.is_script()
            || spec.flags.contains(Flags::WHOLE_DATABASE) && spec.id != CommandId::DbSize
    }

    /// Whether it has one key, and uses no other.
    #[inline]
    pub(super) fn has_one_key(&self) -> bool {
        self.spec.keys.is_one() && !self.spec.flags.contains(Flags::UNNAMED_KEYS)
    }

    pub(super) fn is_node_call(&self) -> bool {
        self.spec.id == CommandId::Carousel && self.has_word(1, NODE_CALL)
    }

    /// Whether it is one of the `DEBUG` subcommands that use all keys. The command table has no rows for those.
    pub(super) fn is_debug_on_all_keys(&self) -> bool {
        let is = |name| self.has_word(1, name);
        self.spec.id == CommandId::Debug
            && match self.argv.len() {
                2 => is("DIGEST") || is("LOADAOF") || is("RELOAD"),
                3..=5 => is("RELOAD") || is("POPULATE"),
                _ => is("RELOAD"),
            }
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

/// Whether a command uses more than the slots of its keys.
pub(crate) fn uses_all_slots(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    matches!(spec.place_for(argv), Place::AllShards | Place::Slot) || reads_unnamed_keys(spec, argv)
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

/// Whether the command is a `DEBUG` whose further arguments are keys.
#[inline]
pub(crate) fn is_debug_on_keys(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    spec.id == CommandId::Debug && spec.place_for(argv) == Place::Slot
}
