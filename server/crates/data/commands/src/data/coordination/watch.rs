//! `CO.WATCH`: reads the history after a cursor.

use carousel_protocol::Database;
use carousel_protocol::resp::{Argv, ReplyWriter};

use super::state::Reader;
use super::{Options, check_prefix, count_of, keys, number_from};
use crate::data::exec::{Exec, Outcome};
use crate::effect::watches::{Event, Reach};
use crate::error::CommandError;

/// Which events a watch wants.
#[derive(Clone, Copy)]
pub(super) struct Filter<'a> {
    pub(super) key: &'a [u8],
    pub(super) is_prefix: bool,
}

impl Filter<'_> {
    pub(super) fn matches(self, database: Database, event: &Event<'_>) -> bool {
        event.database == database
            && if self.is_prefix { event.name.starts_with(self.key) } else { event.name == self.key }
    }
}

/// What a client has read of a key that has no version.
#[derive(Clone, Copy)]
enum Known<'a> {
    Absent,
    Value(&'a [u8]),
}

/// The arguments of a `CO.WATCH`.
pub(super) struct Request<'a> {
    pub(super) filter: Filter<'a>,
    known: Option<Known<'a>>,
    cursor: u64,
    count: usize,
    bytes_max: usize,
    /// 0 means no limit.
    pub(super) block_ms: Option<u64>,
}

impl<'a> Request<'a> {
    pub(super) fn parse(argv: Argv<'a>) -> Result<Self, CommandError> {
        let keywords = ["PREFIX", "IFABSENT", "IFVALUE ", "COUNT ", "MAXBYTES ", "BLOCK "];
        let [prefix, absent, value, count, bytes_max, block] = Options::parse(argv.skip(3), keywords)?.values;
        let filter = Filter { key: argv.get(1), is_prefix: prefix.is_some() };
        let known = match (prefix, absent, value) {
            (_, None, None) => None,
            (None, Some(_), None) => Some(Known::Absent),
            (None, None, Some(value)) => Some(Known::Value(value)),
            _ => return Err(CommandError::Syntax),
        };
        if filter.is_prefix {
            check_prefix(filter.key)?;
        }
        let block_ms = block.map(super::wait::parse_block_ms).transpose()?;
        let cursor = number_from(argv.get(2), 0)?;
        Ok(Self { filter, known, cursor, count: count_of(count)?, bytes_max: count_of(bytes_max)?, block_ms })
    }

    pub(super) fn reach(&self) -> Reach {
        match self.known {
            Some(_) => Reach::AnyWrite,
            None if self.filter.is_prefix => Reach::Prefix,
            None => Reach::Key,
        }
    }

    /// Whether the key is untracked, and differs from what the client has read.
    pub(super) fn has_missed_write(&self, reader: Reader<'_>, now_ms: u64) -> bool {
        let key = self.filter.key;
        let Some(known) = self.known.filter(|_| reader.tracked(key).is_none()) else { return false };
        let entry = reader.tables.peek(reader.tables.key_at(reader.slot, reader.database, key), key, now_ms);
        match known {
            Known::Absent => entry.is_some(),
            Known::Value(value) => entry.and_then(|entry| entry.string()).as_deref() != Some(value),
        }
    }
}

/// `CO.WATCH key cursor [PREFIX | IFABSENT | IFVALUE v] [COUNT n] [MAXBYTES n] [BLOCK ms]`
pub(super) fn watch(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let request = Request::parse(argv)?;
    keys::close_revision(exec);
    let reader = Reader::of(exec);
    if !reader.covers(request.cursor) {
        return Err(CommandError::Compacted);
    }
    let mut events = Vec::new();
    let mut found = 0;
    let mut first = None;
    let mut last = request.cursor;
    let mut next_cursor = reader.cursor();
    let mut out = ReplyWriter::new(&mut events, exec.reply.version);
    reader.events_after(request.cursor, |event| {
        if found >= request.count && event.revision != last {
            next_cursor = last;
            return false;
        }
        if request.filter.matches(reader.database, &event) {
            found += 1;
            first.get_or_insert(event.revision);
            last = event.revision;
            write_event(&mut out, &event);
        }
        out.out.len() <= request.bytes_max
    });
    match first {
        None if request.has_missed_write(reader, exec.now.unix_ms) => return Err(CommandError::Compacted),
        Some(first) if events.len() > request.bytes_max => {
            let cursor = reader.cursor_before(first, request.cursor);
            exec.reply.array(2);
            exec.reply.integer(cursor as i64);
            exec.reply.null();
        }
        _ => {
            reply_start(&mut exec.reply, next_cursor, found);
            exec.reply.out.extend_from_slice(&events);
        }
    }
    Ok(())
}

fn write_event(out: &mut ReplyWriter<'_>, event: &Event<'_>) {
    out.array(4);
    out.integer(event.revision as i64);
    out.bulk(if event.is_deletion { b"del" } else { b"put" });
    out.bulk(event.name);
    match event.value {
        Some(value) => out.bulk(value),
        None => out.null(),
    }
}

/// The arguments of a valid `CO.WATCH`, with another cursor, and with a `MAXBYTES` of at most `bytes_max`.
pub fn watch_arguments(argv: Argv<'_>, cursor: Option<u64>, bytes_max: Option<usize>) -> Vec<Vec<u8>> {
    let text = |number: u64| number.to_string().into_bytes();
    let mut args: Vec<_> = argv.iter().map(<[u8]>::to_vec).collect();
    if let Some(cursor) = cursor {
        args[2] = text(cursor);
    }
    let Some(bytes_max) = bytes_max.map(|bytes| bytes as u64) else { return args };
    let mut at = 3;
    while at < args.len() && !args[at].eq_ignore_ascii_case(b"MAXBYTES") {
        // The value of `IFVALUE` may be any word.
        at += if args[at].eq_ignore_ascii_case(b"IFVALUE") { 2 } else { 1 };
    }
    match args.get_mut(at + 1) {
        Some(own) => *own = text(number_from(own, 1).map_or(bytes_max, |own| own.min(bytes_max))),
        None => args.extend([b"MAXBYTES".to_vec(), text(bytes_max)]),
    }
    args
}

/// The start of an encoded reply to `CO.WATCH`.
pub struct WatchReply {
    /// Where the next call continues.
    pub cursor: u64,
    /// The events take more than `MAXBYTES`.
    pub lacks_events: bool,
}

impl WatchReply {
    /// `None` for an error.
    pub fn parse(reply: &[u8]) -> Option<Self> {
        let rest = reply.strip_prefix(b"*2\r\n:")?;
        let (digits, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'\r')?);
        Some(Self { cursor: number_from(digits, 0).ok()?, lacks_events: !rest.starts_with(b"\r\n*") })
    }
}

/// Writes a reply up to its first event.
pub(super) fn reply_start(reply: &mut ReplyWriter<'_>, cursor: u64, events: usize) {
    reply.array(2);
    reply.integer(cursor as i64);
    reply.array(events);
}
