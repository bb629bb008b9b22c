//! Which commands go into the audit log, and which of their words. None of those is a password, a value or a function's code.

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::text::printable;
use carousel_settings::{foreign, table};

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
    /// The command, its subcommand and the name of a user.
    UserName,
    /// All before this index, and then the names of the pairs, if they are those of settings.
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
        CommandId::Acl if is(1, "SETUSER") => Shown::UserName,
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
        Shown::UserName => index < 2 || index == 2 && !may_have_password(argv.get(index)),
        // In a mistyped command, a value may stand in the place of a name.
        Shown::NamesFrom(first) => {
            let are_pairs_whole = argv.len().saturating_sub(first).is_multiple_of(2);
            index < first
                || are_pairs_whole && (index - first).is_multiple_of(2) && is_setting(argv.get(index))
        }
    };
    let word = |index| printable(&argv.get(index)[..argv.get(index).len().min(WORD_BYTES_MAX)]);
    let mut indices = (0..argv.len()).filter(|index| is_shown(*index));
    let mut words: Vec<_> = indices.by_ref().take(WORDS_MAX).map(word).collect();
    let left_out = indices.count();
    if left_out > 0 {
        words.push(format!("(and {left_out} more)"));
    }
    Some(words.join(" "))
}

/// Whether the word in the place of a user's name is a rule on passwords, or a whole line of rules.
fn may_have_password(word: &[u8]) -> bool {
    matches!(word.first(), Some(b'>' | b'<' | b'#' | b'!')) || word.contains(&b' ')
}

fn is_setting(word: &[u8]) -> bool {
    str::from_utf8(word).is_ok_and(|name| table::find(name).is_some() || foreign::find(name).is_some())
}

/// `OK`, or the code of an error. The rest of an error may quote an argument.
pub fn outcome_of(reply: &[u8]) -> String {
    let Some(error) = reply.strip_prefix(b"-") else { return "OK".into() };
    printable(error.split(u8::is_ascii_whitespace).next().unwrap_or_default())
}
