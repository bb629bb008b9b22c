//! Translates the stream commands of Redis 8 that Carousel lacks, and reports which streams were adapted.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use carousel_client::Reply;
use carousel_protocol::resp::number::parse_i64;
use carousel_store::rdb::{self, RELEASED_CONSUMER};

use crate::data::loader::Refusal;

const NAMED_MAX: usize = 10;

/// A command that needs translation.
#[derive(Debug, PartialEq)]
pub(super) enum Newer<'a> {
    /// An `XADD` of an idempotent producer, without that option.
    Add(Vec<&'a [u8]>),
    /// It changes only what the source knows of a stream's producers.
    Producers,
    Release(Release<'a>),
}

/// An `XNACK`. Each entry is claimed by [`RELEASED_CONSUMER`] instead.
#[derive(Debug, PartialEq)]
pub(super) struct Release<'a> {
    key: &'a [u8],
    group: &'a [u8],
    pub(super) ids: Vec<&'a [u8]>,
    count: DeliveryCount,
    is_forced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum DeliveryCount {
    Kept,
    Decremented,
    Set(i64),
}

impl<'a> Newer<'a> {
    /// `None` for any other command.
    pub(super) fn parse(args: &[&'a [u8]]) -> Option<Self> {
        let [name, _key, ..] = args else { return None };
        if name.eq_ignore_ascii_case(b"XADD") {
            Self::parse_add(args)
        } else if name.eq_ignore_ascii_case(b"XNACK") {
            Release::parse(args).map(Self::Release)
        } else {
            (name.eq_ignore_ascii_case(b"XCFGSET") || name.eq_ignore_ascii_case(b"XIDMPRECORD"))
                .then_some(Self::Producers)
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

impl<'a> Release<'a> {
    fn parse(args: &[&'a [u8]]) -> Option<Self> {
        let [_, key, group, mode, options @ ..] = args else { return None };
        let count = match &mode.to_ascii_uppercase()[..] {
            b"SILENT" => DeliveryCount::Decremented,
            b"FAIL" => DeliveryCount::Kept,
            b"FATAL" => DeliveryCount::Set(i64::MAX),
            _ => return None,
        };
        let mut release = Self { key, group, ids: Vec::new(), count, is_forced: false };
        let mut words = options.iter().copied();
        while let Some(option) = words.next() {
            match &option.to_ascii_uppercase()[..] {
                b"IDS" => {
                    let count = usize::try_from(parse_i64(words.next()?)?).ok()?;
                    release.ids.extend(words.by_ref().take(count));
                }
                b"RETRYCOUNT" => release.count = DeliveryCount::Set(parse_i64(words.next()?)?),
                b"FORCE" => release.is_forced = true,
                _ => return None,
            }
        }
        Some(release)
    }

    /// The request for an entry's delivery count, if [`Self::claim`] needs its reply.
    pub(super) fn inquiry(&self, id: &'a [u8]) -> Option<[&'a [u8]; 6]> {
        let is_needed =
            self.count == DeliveryCount::Decremented || self.count == DeliveryCount::Kept && self.is_forced;
        is_needed.then_some([b"XPENDING", self.key, self.group, id, id, b"1"])
    }

    /// The command that releases one entry. `pending` is the reply to [`Self::inquiry`].
    pub(super) fn claim(&self, id: &[u8], pending: Option<&Reply>) -> Vec<Vec<u8>> {
        let count_in = |reply: &Reply| reply.as_array()?.first()?.as_array()?.get(3)?.as_integer();
        let before = pending.map(|reply| count_in(reply).unwrap_or(0));
        let count = match self.count {
            DeliveryCount::Kept => before,
            DeliveryCount::Decremented => before.map(|count| (count - 1).max(0)),
            DeliveryCount::Set(count) => Some(count),
        };
        let words: [&[u8]; 9] = [
            b"XCLAIM",
            self.key,
            self.group,
            RELEASED_CONSUMER.as_bytes(),
            b"0",
            id,
            b"TIME",
            b"0",
            b"JUSTID",
        ];
        let mut command = Vec::from(words.map(Vec::from));
        if let Some(count) = count {
            command.extend([b"RETRYCOUNT".to_vec(), count.to_string().into_bytes()]);
        }
        if self.is_forced {
            command.push(b"FORCE".to_vec());
        }
        command
    }
}

/// The streams that differ from the source's, because Carousel lacks one of their features.
#[derive(Default)]
pub(super) struct AdaptedStreams {
    with_producers: Names,
    with_released: Names,
}

impl AdaptedStreams {
    /// Looks at a value of any type that is copied whole.
    pub(super) fn add_value(&self, database: u64, key: &[u8], payload: &[u8]) {
        let extras = rdb::stream_extras(payload);
        if extras.has_producers {
            self.with_producers.add(database, key);
        }
        if extras.has_released {
            self.with_released.add(database, key);
        }
    }

    pub(super) fn add_command(&self, database: u64, key: &[u8], command: &Newer<'_>) {
        match command {
            Newer::Add(_) | Newer::Producers => self.with_producers.add(database, key),
            Newer::Release(_) => self.with_released.add(database, key),
        }
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let producers = self.with_producers.list().map(|names| {
            format!(
                "Carousel has no XADD with IDMP, so the ids of idempotent producers were dropped from {names}"
            )
        });
        let released = self.with_released.list().map(|names| {
            format!("Carousel has no XNACK, so released entries were given to the consumer {RELEASED_CONSUMER} in {names}")
        });
        producers.into_iter().chain(released)
    }
}

/// The first few keys, and one more if there are others.
#[derive(Default)]
struct Names(Mutex<BTreeSet<String>>);

impl Names {
    fn add(&self, database: u64, key: &[u8]) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() <= NAMED_MAX {
            names.insert(format!("\"{}\" (database {database})", Refusal::new(database, key, "").key));
        }
    }

    fn list(&self) -> Option<String> {
        let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let shown: Vec<_> = names.iter().take(NAMED_MAX).map(String::as_str).collect();
        let rest = if names.len() > NAMED_MAX { " and other streams" } else { "" };
        (!shown.is_empty()).then(|| shown.join(", ") + rest)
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
