//! The requests of the table: each command and subcommand, and the forms whose arguments change the plan.

use carousel_protocol::Database;
use carousel_protocol::command_table::{self, Arity, CommandSpec};
use carousel_shard::command::OwnedCommand;

/// In the keys of these, `e` and `f` are on one shard, and `c` is on another.
const FORMS: &[&str] = &[
    "GET",
    "CLIENT NOPE",
    "GET c",
    "MGET e {e}x",
    "MGET e f",
    "BLPOP e f 0",
    "RENAME e {e}x",
    "COPY e {e}x",
    "COPY e {e}x DB 2",
    "SORT e BY w*",
    "SORT_RO e BY w*",
    "SORT_RO e BY c*",
    "XREAD STREAMS e 0",
    "XREAD BLOCK 0 STREAMS e 0",
    "XREAD BLOCK 0 STREAMS e c 0 0",
    "XREADGROUP GROUP g n BLOCK 0 STREAMS e >",
    "EVAL x 0",
    "EVAL_RO x 0",
    "MIGRATE host 1  0 1 KEYS e c",
    "SCAN 0",
    "SCAN 0 MATCH e*",
    "KEYS e*",
    "CLUSTERSCAN 0-{e}-0",
    "CO.EXEC e DO 2 GET {e}x",
    "CO.EXEC e DO 2 GET c",
    "CO.EXEC e ONCE 1 1 ANYSLOT DO 2 GET c",
    "CO.LOCK e 1 1 BLOCK 0",
    "CO.WATCH e 1 BLOCK 0",
    "DEBUG OBJECT e",
    "DEBUG DIGEST-VALUE e c",
    "DEBUG DIGEST",
    "DEBUG RELOAD NOSAVE",
    "DEBUG POPULATE 1",
    "SUBSCRIBE __keyspace@0__:e",
    "CLIENT TRACKING ON",
    "CONFIG SET e 1 b",
    "CLUSTER FORGET myself",
    "CLUSTER FORGET shard",
    "CLUSTER SETSLOT 1 STABLE",
    "CAROUSEL READSLOT 99999 0",
    "CAROUSEL NODECALL x",
];

pub(super) struct Sample {
    pub(super) label: String,
    pub(super) command: OwnedCommand,
}

fn command_of(words: &[&str]) -> OwnedCommand {
    OwnedCommand::command(Database::MAIN, &Vec::from_iter(words.iter().map(|word| word.as_bytes())))
}

/// The shortest request with these names that has exactly these keys. Its other arguments are all 1 or all 2, which fits a count of keys.
fn with_keys(spec: &CommandSpec, names: &[&str], arity: Arity, keys: &[&str]) -> Option<OwnedCommand> {
    let lengths = (names.len()..10).filter(|len| arity.fits(*len) && spec.arity_ok(*len));
    lengths.flat_map(|len| [(len, "1"), (len, "2")]).find_map(|(len, count)| {
        let mut words = names.to_vec();
        words.resize(len, count);
        let indices = Vec::from_iter(spec.key_indices(command_of(&words).argv()));
        if indices.len() != keys.len() {
            return None;
        }
        for (index, key) in indices.into_iter().zip(keys) {
            words[index] = key;
        }
        Some(command_of(&words))
    })
}

/// The requests with these names: one on a single key or none, and one with keys of two shards.
fn samples_of(spec: &CommandSpec, names: &[&str], arity: Arity) -> Vec<Sample> {
    let name = names.join(" ");
    let one = [&["e"][..], &["e", "e"], &[]].into_iter().find_map(|keys| with_keys(spec, names, arity, keys));
    let one = one.map(|command| Sample { label: name.clone(), command });
    let two = with_keys(spec, names, arity, &["e", "c"]);
    let two = two.map(|command| Sample { label: format!("{name} e c"), command });
    let samples = Vec::from_iter(one.into_iter().chain(two));
    assert!(!samples.is_empty(), "{name} has no request in the table");
    samples
}

pub(super) fn all() -> Vec<Sample> {
    let mut samples = Vec::new();
    for spec in command_table::all() {
        if !spec.is_container() {
            samples.extend(samples_of(spec, &[spec.name], spec.arity));
        }
        for sub in spec.subcommands {
            samples.extend(samples_of(spec, &[spec.name, sub.name], sub.arity));
        }
    }
    for form in FORMS {
        let command = command_of(&Vec::from_iter(form.split(' ')));
        samples.push(Sample { label: format!("\"{form}\""), command });
    }
    samples
}
