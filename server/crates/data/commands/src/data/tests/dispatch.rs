//! The command table and the handlers agree.

use carousel_protocol::command_table::{Arity, Place, all};

use super::TestShard;

/// Handlers are picked by a row's group, so the compiler cannot check this. A row without a handler panics.
#[test]
fn every_row_that_runs_on_a_shard_has_a_handler() {
    let mut shard = TestShard::new();
    let mut count = 0;
    let mut run = |names: &[&str], arity: Arity, place: Place| {
        if matches!(place, Place::Key | Place::Slot | Place::AllShards | Place::Blocking) {
            let mut args: Vec<_> = names.iter().map(|name| name.as_bytes()).collect();
            args.resize(arity.signed().unsigned_abs() as usize, b"1");
            shard.reply(&args);
            count += 1;
        }
    };
    for spec in all() {
        if spec.subcommands.is_empty() {
            run(&[spec.name], spec.arity, spec.place);
        }
        spec.subcommands.iter().for_each(|sub| run(&[spec.name, sub.name], sub.arity, sub.place));
    }
    assert!(count > 200, "{count}");
}
