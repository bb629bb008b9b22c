//! `MEMORY USAGE`.

use carousel_protocol::resp::Argv;
use carousel_store::KeyRef;

use super::exec::{Exec, Outcome, integer};
use crate::error::CommandError;
use crate::keyspace::tables::Tables;

/// `MEMORY USAGE key [SAMPLES count]`: exact, whatever the number of samples.
pub(super) fn usage(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    if !argv.get(1).eq_ignore_ascii_case(b"USAGE") {
        return Err(CommandError::unknown_subcommand("MEMORY", argv.get(1)));
    }
    if argv.len() < 3 {
        return Err(CommandError::WrongArity { command: "memory|usage".into() });
    }
    for at in (3..argv.len()).step_by(2) {
        if !argv.get(at).eq_ignore_ascii_case(b"SAMPLES") || at + 1 == argv.len() {
            return Err(CommandError::Syntax);
        }
        if integer(argv.get(at + 1))? < 0 {
            return Err(CommandError::Syntax);
        }
    }
    let key = argv.get(2);
    let at = exec.at(key);
    match exec.tables.peek(at, key, exec.now.unix_ms) {
        Some(entry) => exec.reply.integer(bytes_of(&entry, exec.tables) as i64),
        None => exec.reply.null(),
    }
    Ok(())
}

fn bytes_of(entry: &KeyRef<'_>, tables: &Tables) -> usize {
    entry.full_bytes() + tables.stamp_bytes()
}
