//! Guesses from a script's text what it does that other requests may depend on. A proxy orders a pipeline by that.

use std::collections::BTreeMap;

use carousel_protocol::command_table::{CommandId, Place, lookup};

/// What a text names. A script that puts a command's name together, or changes `KEYS`, can mislead it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Mentions {
    /// A command that adds to a list, stream or sorted set.
    pub pushes: bool,
    /// `PUBLISH` or `SPUBLISH`.
    pub publishes: bool,
    /// A key that is not plainly one of `KEYS`.
    pub other_keys: bool,
    /// `SELECT`, `MOVE` or `COPY ... DB`.
    pub database: bool,
    /// An `FT.*` command.
    pub searches: bool,
}

impl Mentions {
    /// Those of a script or library.
    pub(crate) fn of(source: &[u8]) -> Self {
        let is_read = source.len() <= SOURCE_BYTES_READ;
        let tokens = if is_read { tokens(source) } else { Vec::new() };
        let other_keys = !is_read || !uses_only_declared_keys(&tokens);
        let searches = tokens.windows(3).any(|three| matches!(three, [b"'" | b"\"", b"FT" | b"ft", b"."]));
        Self { other_keys, database: names_database(&tokens), searches, ..Self::default() }.with(source)
    }

    /// Adds the commands that a text names, in any case.
    pub fn with(self, text: &[u8]) -> Self {
        let has =
            |name: &str| text.windows(name.len()).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        Self {
            pushes: self.pushes || ["lpush", "rpush", "xadd", "zadd"].into_iter().any(has),
            publishes: self.publishes || has("publish"),
            ..self
        }
    }
}

/// A longer source is taken to use any key.
pub(crate) const SOURCE_BYTES_READ: usize = 64 << 10;

pub(crate) type Tokens<'a> = &'a [&'a [u8]];

pub(crate) fn is_in_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

/// Words and single signs. Comments and strings count as code, which can only raise a false alarm.
pub(crate) fn tokens(source: &[u8]) -> Vec<&[u8]> {
    source
        .chunk_by(|one, next| is_in_word(one) && is_in_word(next))
        .filter(|token| !token[0].is_ascii_whitespace())
        .collect()
}

/// Whether a call [names a database](Mentions::database). Any call whose first argument is such a name counts, because scripts
/// rename `redis.call`.
fn names_database(tokens: Tokens<'_>) -> bool {
    let is = |token: &[u8], word: &str| token.eq_ignore_ascii_case(word.as_bytes());
    let has_db_option =
        tokens.windows(3).any(|three| matches!(three, [b"'" | b"\"", word, b"'" | b"\""] if is(word, "db")));
    let is_about_databases =
        |name| is(name, "select") || is(name, "move") || is(name, "copy") && has_db_option;
    tokens
        .windows(5)
        .any(|five| matches!(five, [b"(", b"'" | b"\"", name, _, b","] if is_about_databases(name)))
}

/// What follows `KEYS[n]`. Functions get their keys as `keys`.
fn after_declared(tokens: Tokens<'_>) -> Option<Tokens<'_>> {
    if let [b"KEYS" | b"keys", b"[", _, b"]", rest @ ..] = tokens { Some(rest) } else { None }
}

/// Whether each `redis.call` has a literal command, and for each key `KEYS[n]` or a variable that only ever gets one.
fn uses_only_declared_keys(all: Tokens<'_>) -> bool {
    let mut variables = BTreeMap::new();
    let tails = (0..all.len()).map(|at| &all[at..]);
    for tail in tails.clone() {
        match tail {
            [before, name, b"=", value @ ..] if !matches!(value, [b"=", ..]) => {
                let is_key = *before != b","
                    && after_declared(value)
                        .is_some_and(|rest| !matches!(rest, [b"." | b":" | b"or" | b"and", ..]));
                *variables.entry(*name).or_insert(true) &= is_key;
            }
            // Parameters and loop variables may be anything.
            [b"function" | b"for", rest @ ..] => variables.extend(
                rest.iter()
                    .take(32)
                    .take_while(|it| !matches!(**it, b")" | b"in" | b"="))
                    .map(|name| (*name, false)),
            ),
            _ => {}
        }
    }
    let after_key = |tokens| {
        after_declared(tokens).or_else(|| {
            tokens.split_first().filter(|(name, _)| variables.get(*name) == Some(&true)).map(|(_, rest)| rest)
        })
    };
    tails
        .filter(|tail| matches!(tail, [b".", b"call" | b"pcall", ..] | [b"redis" | b"server", b"[", ..]))
        .all(|tail| {
            let [_, _, b"(", b"'" | b"\"", name, b"'" | b"\"", rest @ ..] = tail else { return false };
            let Some(spec) =
                lookup(name).filter(|spec| !matches!(spec.id, CommandId::Sort | CommandId::SortRo))
            else {
                return false;
            };
            let (mut rest, has_one_key) = (rest, spec.keys.is_one() && spec.keys.first == 1);
            while let [b",", argument @ ..] = rest
                && let Some(after @ [b"," | b")", ..]) = after_key(argument)
            {
                if has_one_key {
                    return true;
                }
                rest = after;
            }
            spec.place == Place::Connection || matches!(rest, [b")", ..])
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_selects_moves_or_copies_names_a_database() {
        for (source, names_database) in [
            ("redis.call('SELECT', ARGV[1]) return redis.call('INCR', 'a')", true),
            ("redis.call('SET', 'a', 'move') return select('#', redis.call('COPY', 'a', 'b'))", false),
            ("redis.call('INCR', 'a') redis.pcall(\"select\", 1)", true),
            ("for _, key in ipairs(KEYS) do redis.call('MOVE', key, 1) end", true),
            ("local run = redis.call run('DEL', 'b') run('COPY', 'a', 'b', 'DB', 1)", true),
        ] {
            assert_eq!(Mentions::of(source.as_bytes()).database, names_database, "{source}");
        }
    }

    #[test]
    fn only_plain_uses_of_declared_keys_are_trusted() {
        for (source, other_keys) in [
            ("local n = redis.call('incr', KEYS[1]) redis.call(\"EXPIRE\", KEYS[1], 60) return n", false),
            ("local key = KEYS[1] redis.call('TIME') return redis.pcall('DEL', key, KEYS[2])", false),
            ("return redis.call('PUBLISH', ARGV[1], redis.call('GET', keys[i]))", false),
            ("return redis.call('GET', 'other')", true),
            ("return redis.call('GET', KEYS[1] .. ':more')", true),
            ("return redis.call('DEL', KEYS[1], ARGV[1])", true),
            ("return redis.call(unpack(ARGV))", true),
            ("local run = redis.call return run('GET', KEYS[1])", true),
            ("local key = KEYS[1] key = key .. 'x' return redis.call('GET', key)", true),
            ("local key = KEYS[1] for _, key in ipairs(ARGV) do redis.call('GET', key) end", true),
        ] {
            assert_eq!(Mentions::of(source.as_bytes()).other_keys, other_keys, "{source}");
        }
    }
}
