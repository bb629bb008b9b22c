//! Which commands go into the audit log, and which of their words. None of those is a password, a value or a function's code.

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::text::printable;

/// A line shows so many words of a command, and so many bytes of each.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 256;

/// A quick test, which is false for nearly all requests.
#[inline]
pub fn may_be_audited(spec: &CommandSpec) -> bool {
    use CommandId::{Acl, Carousel, Cluster, CoClose, Config, FlushAll, FlushDb, Function, SwapDb};
    matches!(spec.id, Acl | Carousel | Cluster | CoClose | Config | FlushAll | FlushDb | Function | SwapDb)
}

/// Which arguments may be shown.
enum Shown {
    All,
    First(usize),
    /// All before this index, and then the names of the pairs.
    NamesFrom(usize),
}

fn shown_of(spec: &CommandSpec, argv: Argv<'_>) -> Option<Shown> {
    let is = |index: usize, names: &str| {
        index < argv.len()
            && names.split(' ').any(|name| argv.get(index).eq_ignore_ascii_case(name.as_bytes()))
    };
    Some(match spec.id {
        CommandId::FlushAll | CommandId::FlushDb | CommandId::SwapDb => Shown::All,
        CommandId::CoClose if is(3, "AFTERTTL") => Shown::All,
        CommandId::Acl if is(1, "SETUSER") => Shown::First(3),
        CommandId::Acl if is(1, "DELUSER LOAD") => Shown::All,
        CommandId::Config if is(1, "SET") => Shown::NamesFrom(2),
        CommandId::Config if is(1, "REWRITE") => Shown::First(2),
        CommandId::Function if is(1, "LOAD RESTORE") => Shown::First(2),
        CommandId::Function if is(1, "DELETE FLUSH") => Shown::All,
        CommandId::Cluster if is(1, "MEET FORGET RESET REPLICATE FAILOVER SETSLOT MIGRATESLOTS") => {
            Shown::All
        }
        CommandId::Carousel if is(argv.len() - 1, "DRYRUN") => return None,
        CommandId::Carousel if is(1, "SETTINGS") && is(2, "SET") => Shown::NamesFrom(3),
        CommandId::Carousel if is(1, "SETTINGS") && is(2, "UNSET") => Shown::All,
        CommandId::Carousel if is(1, "QUORUM BANDWIDTH") && argv.len() > 2 => Shown::All,
        CommandId::Carousel if is(1, "DATABASE") && is(2, "STANDALONE SHARDED SHARD UNSHARD CANCEL") => {
            Shown::All
        }
        CommandId::Carousel if is(1, "CREATE ADDNODE REMOVENODE SETWEIGHT MIGRATE REBALANCE FAILOVER") => {
            Shown::All
        }
        CommandId::Carousel if is(1, "RECOVERCONFIG ROTATESECRET") => Shown::All,
        _ => return None,
    })
}

/// The command as the audit log shows it. `None` if it is not logged.
pub fn command_text(spec: &CommandSpec, argv: Argv<'_>) -> Option<String> {
    let shown = shown_of(spec, argv)?;
    let is_shown = |index: usize| match shown {
        Shown::All => true,
        Shown::First(count) => index < count,
        // If the pairs are incomplete, a value may stand in the place of a name.
        Shown::NamesFrom(first) => {
            index < first || (index - first).is_multiple_of(2) && (argv.len() - first).is_multiple_of(2)
        }
    };
    let word = |index| printable(&argv.get(index)[..argv.get(index).len().min(WORD_BYTES_MAX)]);
    let words: Vec<_> = (0..argv.len()).filter(|index| is_shown(*index)).take(WORDS_MAX).map(word).collect();
    Some(words.join(" "))
}

/// `OK`, or the code of an error. The rest of an error may quote an argument.
pub fn outcome_of(reply: &[u8]) -> String {
    let Some(error) = reply.strip_prefix(b"-") else { return "OK".into() };
    printable(error.split(u8::is_ascii_whitespace).next().unwrap_or_default())
}
