//! Commands whose keys cannot be determined, such as `LMPOP 5 a LEFT`. They have no slot, so any node reports their error.

use carousel_commands::{EffectSink, Exec, LogRoom, Now, Tables, execute};
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{Database, key_slot};
use carousel_shard::command::Caller;
use carousel_store::KeyHasher;

/// Whether a data command has a wrong key count or an unbalanced list of streams.
#[inline]
pub(crate) fn has_no_keys(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    spec.keys.are_movable() && spec.key_indices(argv).next().is_none()
}

/// Appends the error that the command's handler gives. It runs on empty tables, because the node may lead no slot.
#[cold]
pub(crate) fn reply(caller: Caller, now: Now, spec: &'static CommandSpec, argv: Argv<'_>, out: &mut Vec<u8>) {
    let mut exec = Exec {
        now,
        tables: &mut Tables::for_copies(KeyHasher::new(0)),
        effects: &mut EffectSink::new(),
        reply: ReplyWriter::new(out, caller.version),
        slot: key_slot(b""),
        database: Database::MAIN,
        database_count: 1,
        value_bytes_max: 0,
        owned: &|_| true,
        room: LogRoom::new(&|_| Ok(())),
        is_alone: true,
        looks_beyond_slot: false,
    };
    execute(spec, &mut exec, argv);
}
