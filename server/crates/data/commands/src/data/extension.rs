//! Runs the commands of the types in `carousel_extensions`.

use std::borrow::Cow;

use carousel_extensions::{Call, Held, ValueType, Write};
use carousel_protocol::command_table::{CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_store::Extension;

use super::exec::{Exec, Outcome};
use crate::effect::Effect;
use crate::error::CommandError;
use crate::limits::{RECORD_OVERHEAD_BYTES, working_bytes};

/// A value leaves this much of the longest request for the rest of its `RESTORE`.
const PAYLOAD_OVERHEAD_BYTES: usize = 1024;

const EXPANDS_TOO_MUCH: &str =
    "OOM the command would expand too many compressed documents at once. Name fewer keys";

pub(super) fn execute(
    of_type: &dyn ValueType,
    spec: &CommandSpec,
    exec: &mut Exec<'_>,
    argv: Argv<'_>,
) -> Outcome {
    let kind = of_type.names().kind;
    let writes = spec.flags.contains(Flags::WRITE);
    let first_key = spec.key_indices(argv).next().map(|index| argv.get(index));
    if let Some(key) = first_key.filter(|_| writes) {
        exec.tables.prepare_change(exec.at(key), key);
    }
    for key in spec.key_indices(argv).map(|index| argv.get(index)) {
        let at = exec.at(key);
        _ = if writes { exec.find(at, key) } else { exec.read(at, key) };
    }
    let tables = &*exec.tables;
    let database = exec.database;
    let now_ms = exec.now.unix_ms;
    let look_up = |key: &[u8]| {
        let at = tables.key_at(tables.modes.slot_of(database, key), database, key);
        let Some(entry) = tables.peek(at, key, now_ms) else { return Held::Nothing };
        match entry.extension(kind) {
            Some(Cow::Borrowed(value)) => Held::Value(value),
            Some(Cow::Owned(value)) => Held::Expanded(value),
            None => Held::Other,
        }
    };
    // The first key's value is expanded once, and lent for the whole command.
    let first = first_key.map(look_up);
    let keys = |key: &[u8]| match &first {
        Some(first) if Some(key) == first_key => first.borrowed(),
        _ => look_up(key),
    };
    let bytes_max = (exec.value_bytes_max - PAYLOAD_OVERHEAD_BYTES).min(tables.bytes_max());
    let mut call = Call { spec, argv, reply: &mut exec.reply, keys: &keys, bytes_max, writes: Vec::new() };
    of_type.execute(spec.id, &mut call).map_err(|error| CommandError::Extension(error.0))?;
    // A command on several shards keeps all documents that it edits expanded until it ends.
    let mut expanded_bytes = 0;
    for (index, write) in &call.writes {
        let held = keys(argv.get(*index));
        if let (Held::Expanded(document), Write::Edit(_)) = (&held, write) {
            expanded_bytes += document.len();
            if expanded_bytes > working_bytes(tables.bytes_max()) {
                return Err(CommandError::NoRoom { text: EXPANDS_TOO_MUCH });
            }
        }
        let old = held.into_value().map_or(0, |old| old.len());
        let new = match write {
            Write::Store(bytes) => Some(bytes.len()),
            Write::Edit(edits) => edits.edits().len_after(old),
            Write::Delete => None,
        };
        if let Some(new) = new.filter(|new| *new > old) {
            call.fitting(Some(new as u64)).map_err(|error| CommandError::Extension(error.0))?;
        }
    }
    let changes = call.writes;
    if !changes.is_empty() {
        let size = |(key, write): &(usize, Write)| {
            argv.get(*key).len()
                + RECORD_OVERHEAD_BYTES
                + match write {
                    Write::Store(bytes) => bytes.len(),
                    Write::Edit(edits) => edits.edits().bytes().len(),
                    Write::Delete => 0,
                }
        };
        exec.room.reserve(changes.iter().map(size).sum())?;
    }
    for (index, write) in changes {
        let (at, key) = exec.key_of_any_slot(argv, index);
        match write {
            Write::Store(bytes) => {
                let expire_at_ms = exec.tables.peek(at, key, now_ms).and_then(|entry| entry.expire_at_ms());
                let packed = Extension { kind, bytes: &bytes }.packed();
                drop(bytes);
                exec.change(at, Effect::Store { key, packed: &packed, expire_at_ms });
            }
            Write::Edit(edits) => _ = exec.change(at, Effect::Edit { key, kind, edits: edits.edits() }),
            Write::Delete => _ = exec.tables.remove(at, key, exec.effects),
        }
    }
    Ok(())
}
