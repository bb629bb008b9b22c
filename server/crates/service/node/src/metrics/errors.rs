//! Counts error replies by their first word. A script chooses that word freely, so only the server's own codes are trusted.

use std::collections::BTreeMap;

/// The codes with which the server's errors begin, in order.
const CODES: &[&str] = &[
    "ASK",
    "BUSY",
    "BUSYGROUP",
    "BUSYKEY",
    "CLUSTERDOWN",
    "COMPACTED",
    "CROSSSLOT",
    "DENIED",
    "DIVERGED",
    "ERR",
    "EXECABORT",
    "IDONTKNOW",
    "INVALIDOBJ",
    "IOERR",
    "LIMIT",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "MOVED",
    "NOAUTH",
    "NOGROUP",
    "NOINDEX",
    "NOPERM",
    "NOPROTO",
    "NOQUORUM",
    "NOREPLICAS",
    "NOSCRIPT",
    "NOSESSION",
    "NOTBUSY",
    "OOM",
    "READONLY",
    "SPREAD",
    "STALE",
    "SUPERSEDED",
    "TRYAGAIN",
    "UNBLOCKED",
    "UNKILLABLE",
    "WRONGPASS",
    "WRONGTYPE",
];

/// Stands for the words that are not told apart.
const OTHER: &str = "OTHER";
/// A shard counts further words of scripts as [`OTHER`] once it has so many words, as Redis has the same limit.
const WORDS_MAX: usize = 128;
const WORD_BYTES_MAX: usize = 32;

/// The first word of an error, given with or without the `-` of the protocol. It can be a part of a name in `INFO`.
pub(super) fn first_word(error: &[u8]) -> String {
    let text = error.strip_prefix(b"-").unwrap_or(error);
    let word = text.iter().take_while(|byte| !byte.is_ascii_whitespace()).take(WORD_BYTES_MAX);
    word.map(|&byte| if byte.is_ascii_alphanumeric() || byte == b'-' { char::from(byte) } else { '_' })
        .collect()
}

/// Whether the error only tells a client to ask another node, or to wait for this one's start.
pub(super) fn is_deferral(word: &str) -> bool {
    matches!(word, "ASK" | "LOADING" | "MOVED")
}

fn is_code(word: &str) -> bool {
    CODES.binary_search(&word).is_ok()
}

pub(super) fn count(counts: &mut BTreeMap<String, u64>, word: String) {
    let has_own_count = counts.len() < WORDS_MAX || is_code(&word) || counts.contains_key(&word);
    *counts.entry(if has_own_count { word } else { OTHER.into() }).or_default() += 1;
}

/// The counts of the server's codes, and one sum for all other words. These names suit the labels of metrics.
pub fn errors_by_code(counts: &BTreeMap<String, u64>) -> BTreeMap<&str, u64> {
    let mut sums = BTreeMap::new();
    for (word, count) in counts {
        *sums.entry(if is_code(word) { word } else { OTHER }).or_default() += count;
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_scripts_are_bounded_and_displace_no_code() {
        assert!(CODES.is_sorted());
        let mut counts = BTreeMap::new();
        (0..1000).for_each(|number| {
            count(&mut counts, first_word(format!("-order-{number} is locked").as_bytes()))
        });
        count(&mut counts, first_word(b"-OOM command not allowed\r\n"));
        assert_eq!((counts.len(), counts["order-0"], counts["OOM"]), (WORDS_MAX + 2, 1, 1));
        assert_eq!(errors_by_code(&counts), BTreeMap::from([("OOM", 1), (OTHER, 1000)]));
    }

    #[test]
    fn a_word_cannot_break_a_line_of_info() {
        assert_eq!(first_word(b"-a:b=c,#\0\x1b\xff\r\nnext"), "a_b_c_____");
        assert_eq!(first_word(&[b'x'; 1000]).len(), WORD_BYTES_MAX);
    }
}
