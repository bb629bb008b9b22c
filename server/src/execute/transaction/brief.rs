//! Which commands may run under the mutex of another thread's shard. The others borrow their tables.

use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, Place};
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;

use crate::worker::ShardGuard;

/// A command on keys of at most this size is brief.
const BRIEF_BYTES: usize = 32 * 1024;
/// The same while the shard's own thread has no gathered connections to serve.
const BRIEF_BYTES_IF_IDLE: usize = 1 << 20;
/// A command with more arguments, or on a longer range of a big key, is not.
const BRIEF_ITEMS: usize = 256;

/// Whether a command on one shard takes so little time that another thread may hold that shard's mutex for it. Commands that
/// need more of a shard than its tables count as brief too.
#[inline]
pub(crate) fn is_brief(
    shard: &ShardGuard<'_>,
    database: Database,
    spec: &CommandSpec,
    argv: Argv<'_>,
) -> bool {
    let is_small = |index| {
        let bytes_max = if shard.handle.serves_all() { BRIEF_BYTES_IF_IDLE } else { BRIEF_BYTES };
        let key = argv.get(index);
        let tables = &shard.core.tables;
        let entry = tables.table(database.slot_of(key), database).get(tables.hasher().hash(key), key);
        entry.is_none_or(|entry| entry.full_bytes() <= bytes_max)
    };
    spec.flags.contains(Flags::FAST)
        || is_brief_on_any_key(spec, argv)
        || spec.is_coordination()
        || spec.is_script()
        || spec.place_for(argv) != Place::Key
        || argv.len() <= BRIEF_ITEMS && spec.key_indices(argv).all(is_small)
}

fn is_brief_on_any_key(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    match spec.id {
        // Redis does not flag `SET` as fast because it may free a big value. Carousel frees those in the background.
        CommandId::Set | CommandId::SetEx | CommandId::PSetEx => true,
        CommandId::Object | CommandId::Memory | CommandId::ClusterScan => true,
        CommandId::LMove | CommandId::RPopLPush => true,
        CommandId::LRange | CommandId::ZRange | CommandId::ZRevRange => {
            let is_by_rank = !argv.iter().skip(4).any(|option| option.eq_ignore_ascii_case(b"BYSCORE"));
            // Both ranks must count from the same end.
            let range = parse_i64(argv.get(2)).zip(parse_i64(argv.get(3)));
            is_by_rank
                && range.is_some_and(|(from, to)| (from < 0) == (to < 0) && to - from < BRIEF_ITEMS as i64)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use carousel_shard::testing::request;

    use super::*;

    #[test]
    fn a_range_is_brief_if_its_ranks_bound_it() {
        for (line, expected) in [
            ("ZREVRANGE k 0 9 WITHSCORES", true),
            ("LRANGE k -10 -1", true),
            ("LRANGE k 0 -1", false),
            ("ZRANGE k 0 100000", false),
            ("ZRANGE k 0 9 BYSCORE", false),
        ] {
            let command = request(line);
            assert_eq!(is_brief_on_any_key(command.spec, command.argv()), expected, "{line}");
        }
    }
}
