//! What a shard can tell an operator who wants to shard a database: the sizes of its prefixes, and how their keys are used together.

mod pace;
mod requests;
mod sizes;
mod uses;
mod watch;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;

pub use self::pace::Pace;
pub use self::requests::ScriptRun;
pub use self::sizes::{PrefixSample, PrefixSize};
pub use self::uses::{Known, Watched};
pub use self::watch::PrefixWatch;

/// A longer part of a name is no prefix.
const PART_BYTES_MAX: usize = 48;

/// The length of a name's first part, with its separator. A part with several digits is an id, and ends before those.
fn part_len(name: &[u8]) -> (usize, bool) {
    let head = &name[..name.len().min(PART_BYTES_MAX)];
    let end_at =
        |separators: &[u8]| Some(2 + head.iter().skip(1).position(|byte| separators.contains(byte))?);
    let end = end_at(b":/|#").or_else(|| end_at(b".")).or_else(|| end_at(b"_-"));
    let part = &head[..end.unwrap_or(head.len())];
    let mut digits = (0..part.len()).filter(|at| part[*at].is_ascii_digit());
    match (digits.next(), digits.next()) {
        (Some(first), second) if second.is_some() || end.is_none() => (first, false),
        _ if end.is_none() && name.len() > PART_BYTES_MAX => (0, false),
        _ => (part.len(), end.is_some()),
    }
}

/// The first part of a key's name, and the second if a separator ends that. It is empty for a name that is not text.
pub fn prefix_of(key: &[u8]) -> &str {
    let (first, has_separator) = part_len(key);
    let second = Some(part_len(&key[first..])).filter(|(_, is_complete)| has_separator && *is_complete);
    let text = |len| str::from_utf8(&key[..len]).ok();
    text(first + second.map_or(0, |(len, _)| len)).or(text(first)).unwrap_or_default()
}

/// The first part of what [`prefix_of`] returns.
pub fn first_part_of(prefix: &str) -> &str {
    prefix.get(..part_len(prefix.as_bytes()).0).unwrap_or(prefix)
}

/// What all keys begin with that a command on all keys can return. Only `KEYS` and `SCAN` may say.
pub(crate) fn start_of_listed_keys<'a>(spec: &CommandSpec, argv: Argv<'a>) -> &'a [u8] {
    let pattern = match spec.id {
        CommandId::Keys => Some(argv.get(1)),
        CommandId::Scan => {
            let options = (2..argv.len() - 1).step_by(2);
            options.rev().find(|at| argv.get(*at).eq_ignore_ascii_case(b"MATCH")).map(|at| argv.get(at + 1))
        }
        _ => None,
    };
    start_of_pattern(pattern.unwrap_or_default())
}

/// What all keys begin with that match a glob pattern.
pub fn start_of_pattern(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

/// Whether a command's key only says in which slot its session is.
#[inline]
pub(crate) fn names_session(spec: &CommandSpec) -> bool {
    matches!(spec.id, CommandId::CoOpen | CommandId::CoPing | CommandId::CoClose | CommandId::CoExec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_has_up_to_two_parts_and_no_id() {
        for (key, first, prefix) in [
            (&b"cache:123"[..], "cache:", "cache:"),
            (b"user:123:cart", "user:", "user:"),
            (b"bull:mail:wait", "bull:", "bull:mail:"),
            (b"dramatiq:default.msgs", "dramatiq:", "dramatiq:default."),
            (b":1:views.page.9", ":1:", ":1:views."),
            (b"{user42}:cart", "{user", "{user"),
            (b"sess_ab12cd", "sess_", "sess_"),
            (b"waiting", "waiting", "waiting"),
            (b"user7", "user", "user"),
            (b"12345", "", ""),
            (b"\xff\xfe:a", "", ""),
            (&[b'x'; 100], "", ""),
            (b"", "", ""),
        ] {
            assert_eq!(
                (first_part_of(prefix_of(key)), prefix_of(key)),
                (first, prefix),
                "{}",
                key.escape_ascii()
            );
        }
    }
}
