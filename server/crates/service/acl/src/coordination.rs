//! What the `CO.*` commands need beyond their first key.

use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::Argv;

/// Whether a command reaches every key that starts with its first argument.
pub(super) fn uses_prefix(id: CommandId, argv: Argv<'_>) -> bool {
    let mut words = argv.iter().skip(2);
    match id {
        CommandId::CoGet | CommandId::CoWatch => words.any(|word| word.eq_ignore_ascii_case(b"PREFIX")),
        CommandId::CoPut => {
            while let Some(word) = words.next() {
                if word.eq_ignore_ascii_case(b"SEQUENTIAL") {
                    return true;
                }
                if word.eq_ignore_ascii_case(b"VALUE") {
                    words.next();
                }
            }
            false
        }
        _ => false,
    }
}

/// Whether a glob pattern ends in a wildcard `*`. If it matches a key, it then matches all keys that start with that one.
pub(super) fn has_open_end(pattern: &[u8]) -> bool {
    let mut rest = pattern;
    let mut is_in_class = false;
    loop {
        rest = match rest {
            [] => return false,
            [b'*'] => return !is_in_class,
            [b'\\', _, after @ ..] => after,
            [b'[', b'^', after @ ..] | [b'[', after @ ..] if !is_in_class => {
                is_in_class = true;
                after
            }
            [b']', after @ ..] => {
                is_in_class = false;
                after
            }
            // A range may end in `]`.
            [_, b'-', _, after @ ..] if is_in_class => after,
            [_, after @ ..] => after,
        };
    }
}

#[cfg(test)]
mod tests {
    use carousel_commands::{Case, glob_match};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_wildcard_is_an_open_end() {
        assert!(["*", "a*", "[ab]*", "a\\\\*"].iter().all(|pattern| has_open_end(pattern.as_bytes())));
        assert!(
            !["", "a", "*a", "a\\*", "[a*", "[a-]*"].iter().any(|pattern| has_open_end(pattern.as_bytes()))
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn a_pattern_with_an_open_end_matches_every_longer_key(pattern in r"[a\[\]\\^*-]{0,5}\*", key in r"[a\]*^]{1,2}") {
            let matches = |key: &str| glob_match(pattern.as_bytes(), key.as_bytes(), Case::Sensitive);
            let longer = key.clone() + "zz";
            prop_assert!(!has_open_end(pattern.as_bytes()) || !matches(&key) || matches(&longer));
        }
    }
}
