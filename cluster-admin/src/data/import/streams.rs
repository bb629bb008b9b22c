//! Translates what Redis replicates of idempotent producers, and reports the streams that have some.
//!
//! Redis sends such an `XADD` with the id that it has chosen, which no client may do. It also has its own names for the
//! messages of `IDMPAUTO`. So the target cannot recognise every message that the source remembers.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use carousel_store::rdb;

use crate::data::loader::Refusal;

const NAMED_MAX: usize = 10;

/// A command that needs translation.
#[derive(Debug, PartialEq)]
pub(super) enum Newer<'a> {
    /// An `XADD` of an idempotent producer, without that option.
    Add(Vec<&'a [u8]>),
    /// It changes only which messages the source remembers.
    Producers,
}

impl<'a> Newer<'a> {
    /// `None` for any other command.
    pub(super) fn parse(args: &[&'a [u8]]) -> Option<Self> {
        let [name, _key, ..] = args else { return None };
        if name.eq_ignore_ascii_case(b"XADD") {
            Self::parse_add(args)
        } else {
            name.eq_ignore_ascii_case(b"XIDMPRECORD").then_some(Self::Producers)
        }
    }

    fn parse_add(args: &[&'a [u8]]) -> Option<Self> {
        let mut producer = None;
        let mut at = 2;
        while args.get(at)?.first()?.is_ascii_alphabetic() {
            at += match &args[at].to_ascii_uppercase()[..] {
                b"IDMP" => producer.insert(at..at + 3).len(),
                b"IDMPAUTO" => producer.insert(at..at + 2).len(),
                b"MAXLEN" | b"MINID" if matches!(*args.get(at + 1)?, b"=" | b"~") => 3,
                b"MAXLEN" | b"MINID" | b"LIMIT" => 2,
                _ => 1,
            };
        }
        let producer = producer?;
        // Redis sends the id that it has chosen. It has chosen none for a duplicate, which adds no entry.
        if args[at] == b"*" {
            return Some(Self::Producers);
        }
        Some(Self::Add([&args[..producer.start], &args[producer.end..]].concat()))
    }
}

/// The first few streams with idempotent producers, and one more if there are others.
#[derive(Default)]
pub(super) struct AdaptedStreams(Mutex<BTreeSet<String>>);

impl AdaptedStreams {
    /// Looks at a value of any type that is copied whole.
    pub(super) fn add_value(&self, database: u64, key: &[u8], payload: &[u8]) {
        if rdb::has_producers(payload) {
            self.add(database, key);
        }
    }

    pub(super) fn add(&self, database: u64, key: &[u8]) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() <= NAMED_MAX {
            names.insert(format!("\"{}\" (database {database})", Refusal::new(database, key, "").key));
        }
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let shown = names.iter().take(NAMED_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
        let rest = if names.len() > NAMED_MAX { " and other streams" } else { "" };
        let note = format!(
            "the import does not keep all ids of idempotent producers (IDMP, IDMPAUTO), so repeating an earlier XADD may \
             add a second entry to {shown}{rest}"
        );
        (!names.is_empty()).then_some(note).into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn only_the_option_of_a_producer_is_removed() {
        let add = |line| Some(Newer::Add(words(line)));
        for (line, expected) in [
            ("XADD s IDMP p m 1-0 a 1", add("XADD s 1-0 a 1")),
            ("xadd s KEEPREF idmpauto 7 MAXLEN = 2 1-0 a 1", add("xadd s KEEPREF MAXLEN = 2 1-0 a 1")),
            ("XADD s MINID 5 IDMP * * 9-0 a 1", add("XADD s MINID 5 9-0 a 1")),
            ("XADD s IDMP p m * a 1", Some(Newer::Producers)),
            ("XADD IDMP 1-0 IDMP p m 1", None),
            ("XADD s IDMP p", None),
        ] {
            assert_eq!(Newer::parse(&words(line)), expected, "{line}");
        }
    }
}
