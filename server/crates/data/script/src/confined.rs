//! Recognises short scripts that can use only their declared keys, as rate limiters and locks do. Those may run in parallel.
//!
//! Unlike [`crate::Mentions`], this must not be wrong. So it lists the few places where a script may name `redis`, `KEYS` or a variable
//! with a key, and rejects any other use of those names.

use carousel_protocol::command_table::{CommandId, Place, lookup};

use crate::mentions::{SOURCE_BYTES_READ, Tokens, is_in_word, tokens};

/// Words that make a loop, or reach `redis` and `KEYS` in another way.
const FORBIDDEN: [&str; 14] = [
    "for",
    "while",
    "repeat",
    "function",
    "redis",
    "server",
    "KEYS",
    "_G",
    "getfenv",
    "setfenv",
    "getmetatable",
    "load",
    "loadstring",
    "debug",
];
const VARIABLES_MAX: usize = 16;

pub(crate) fn is_confined(source: &[u8]) -> bool {
    let Some(all) = code_of(source) else { return false };
    let mut rest = &all[..];
    let mut variables = Vec::new();
    while let [word, after_word @ ..] = rest {
        let next = match rest {
            [b"redis" | b"server", b".", b"call" | b"pcall", call @ ..] => after_keys(call, &variables),
            [b"redis" | b"server", b".", name, after @ ..] if is_in_word(&name[0]) => Some(after),
            [b"local", name, b"=", b"KEYS", b"[", _, b"]", after @ ..]
                if begins_statement(after) && is_new(name, &all, rest) =>
            {
                variables.push(*name);
                Some(after).filter(|_| variables.len() <= VARIABLES_MAX)
            }
            // A key as a value. Before a comma, it could be the target of an assignment.
            [b"KEYS", b"[", index, b"]", b")", after @ ..] if index[0].is_ascii_digit() => Some(after),
            _ if variables.contains(word) || is_forbidden(word) => None,
            _ => Some(after_word),
        };
        let Some(next) = next else { return false };
        rest = next;
    }
    true
}

fn is_forbidden(word: &[u8]) -> bool {
    FORBIDDEN.iter().any(|forbidden| forbidden.as_bytes() == word)
}

/// The tokens outside comments. `None` if a string or a comment might hide code, or be taken for code.
fn code_of(source: &[u8]) -> Option<Vec<&[u8]>> {
    let has_long_bracket = || source.windows(2).any(|pair| matches!(pair, b"[[" | b"[="));
    if source.len() > SOURCE_BYTES_READ || source.contains(&b'\\') || has_long_bracket() {
        return None;
    }
    let mut rest = source;
    let mut all = Vec::new();
    loop {
        let plain = (0..rest.len()).find(|at| matches!(rest[*at..], [b'\'' | b'"', ..] | [b'-', b'-', ..]));
        all.extend(tokens(rest.split_off(..plain.unwrap_or(rest.len()))?));
        match rest {
            [] => return Some(all),
            [b'-', ..] => {
                rest =
                    &rest[rest.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(rest.len())..]
            }
            // A string is one token, with its quotes.
            [quote, text @ ..] => {
                all.push(rest.split_off(..text.iter().position(|byte| byte == quote)? + 2)?)
            }
        }
    }
}

/// Whether these tokens cannot continue the expression before them.
fn begins_statement(tokens: Tokens<'_>) -> bool {
    tokens
        .first()
        .is_none_or(|next| *next == b";" || is_in_word(&next[0]) && !matches!(*next, b"and" | b"or"))
}

/// Whether a name means nothing before `rest`. Otherwise it would mean that again outside the new variable's block.
fn is_new(name: &[u8], all: Tokens<'_>, rest: Tokens<'_>) -> bool {
    name != b"_VERSION" && !is_forbidden(name) && !all[..all.len() - rest.len()].contains(&name)
}

/// For the arguments of a `redis.call`: what follows the keys, if the command is literal and all its keys are declared.
fn after_keys<'a>(call: Tokens<'a>, variables: &[&[u8]]) -> Option<Tokens<'a>> {
    let [b"(", [b'\'' | b'"', name @ .., _], arguments @ ..] = call else { return None };
    let spec = lookup(name)?;
    let mut rest = arguments;
    if spec.id == CommandId::Time {
        return Some(rest).filter(|rest| matches!(rest, [b")", ..]));
    }
    if spec.place != Place::Key
        || spec.keys.first != 1
        || spec.keys.are_movable()
        || spec.routes_by_other_than_keys()
        || spec.id == CommandId::SortRo
    {
        return None;
    }
    loop {
        rest = match rest {
            [b",", b"KEYS", b"[", _, b"]", after @ ..] => after,
            [b",", name, after @ ..] if variables.contains(name) => after,
            _ => return None,
        };
        if matches!(rest, [b")", ..]) || spec.keys.is_one() && matches!(rest, [b",", ..]) {
            return Some(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_confined;

    #[test]
    fn limiters_and_locks_are_confined() {
        for source in [
            "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end return n",
            "if redis.call(\"get\", KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1], KEYS[2]) end",
            "local key = KEYS[1] -- the key for it's owner\nreturn server.pcall('set', key, redis.call('time')[1])",
            "redis.call('zadd', KEYS[2], 1, KEYS[1])",
            "return redis.error_reply('wait for a while')",
        ] {
            assert!(is_confined(source.as_bytes()), "{source}");
        }
    }

    #[test]
    fn a_script_that_could_reach_another_key_is_not() {
        for source in [
            "redis.call('get', 'other')",
            "redis.call('get', KEYS[1] .. ':x')",
            "redis.call('del', KEYS[1], ARGV[1])",
            "redis.call('set', KEYS[1], redis.call('get', ARGV[1]))",
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call('get' .. 'del', KEYS[1])",
            "redis.call('sort', KEYS[1], 'by', 'w*')",
            "redis.call('sort_ro', KEYS[1], 'by', 'w*')",
            "redis.call('zunionstore', KEYS[1], 1, 'other')",
            "redis.call('keys', KEYS[1])",
            "redis.call('flushall')",
            "local call = redis.call call('get', 'other')",
            "local r = redis r.call('get', 'other')",
            "_G['redis'].call('get', 'other')",
            "KEYS[1] = 'other' redis.call('get', KEYS[1])",
            "KEYS[1], n = 'other', 1 redis.call('get', KEYS[1])",
            "redis.call('get', string.upper(KEYS[1]))",
            "table.insert(KEYS, 1, 'other') redis.call('get', KEYS[1])",
            "local k = KEYS[1] -- \n .. 'x' redis.call('get', k)",
            "local k = KEYS[9] or 'other' redis.call('get', k)",
            "local k = KEYS[1] k, n = 'other', 1 redis.call('get', k)",
            "local k = 'other' do local k = KEYS[1] end redis.call('get', k)",
            "local s = '--' redis.call('get', 'other')",
            "--[[ ]] redis.call('get', 'other')",
            "-- \r redis.call('get', 'other')",
            "while true do end",
        ] {
            assert!(!is_confined(source.as_bytes()), "{source}");
        }
    }
}
