//! The subcommands of `DEBUG` that run on a shard.

use carousel_protocol::resp::Argv;
use carousel_store::Scratch;

use super::exec::{Exec, Outcome};
use super::key;
use crate::error::subcommand_syntax_error;
use crate::keyspace::digest;

/// The subcommands that look at keys.
pub(super) fn on_shard(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let is_object = argv.get(1).eq_ignore_ascii_case(b"OBJECT");
    if argv.len() < 3 || is_object && argv.len() > 3 {
        subcommand_syntax_error(argv, &mut exec.reply);
        return Ok(());
    }
    if is_object { object(exec, argv) } else { digests(exec, argv) }
}

/// `DEBUG DIGEST-VALUE key [key ...]`: the fingerprint of each value, zeros where there is none.
fn digests(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let local = exec.tables.local_slots();
    let is_here = |key| local.has(exec.tables.modes.slot_of(exec.database, key));
    if !argv.iter().skip(2).all(is_here) {
        exec.reply.error("ERR these keys are of several shards: ask for one at a time");
        return Ok(());
    }
    exec.reply.array(argv.len() - 2);
    for index in 2..argv.len() {
        let (at, key) = exec.key_of_any_slot(argv, index);
        let digest = match exec.find(at, key) {
            Some(entry) => digest::of_value(entry.open(&mut Scratch::new()).value(), entry.is_volatile()),
            None => [0; 20],
        };
        exec.reply.simple(&hex::encode(digest));
    }
    Ok(())
}

/// `DEBUG OBJECT key`, in the form that clients parse.
fn object(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.key_of_any_slot(argv, 2);
    let mut scratch = Scratch::new();
    let (encoding, bytes) = match exec.find(at, key).map(|entry| entry.open(&mut scratch)) {
        Some(entry) => (key::encoding(entry.value()), entry.bytes().len()),
        None => {
            exec.reply.error("ERR no such key");
            return Ok(());
        }
    };
    // Addresses say nothing to anybody; idle times are not kept per key.
    let text = format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{bytes} lru:0 lru_seconds_idle:0"
    );
    exec.reply.simple(&text);
    Ok(())
}
