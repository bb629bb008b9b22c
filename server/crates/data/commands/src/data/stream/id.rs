//! Ids as commands write them.

use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::resp::number::write_u64;
use carousel_store::StreamId;

use crate::error::CommandError;

const INVALID: CommandError =
    CommandError::Argument("Invalid stream ID specified as stream command argument");

/// Longest text of an id.
const TEXT_BYTES_MAX: usize = 127;

/// `ms-seq`, or `ms` for sequence number 0.
pub(super) fn parse_id(text: &[u8]) -> Result<StreamId, CommandError> {
    parse_with(text, 0)
}

/// As [`parse_id`], or `-` and `+` for the smallest and the greatest id.
pub(super) fn parse_id_or_end(text: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => parse_with(text, missing_seq),
    }
}

/// The first id of a range; `(` excludes the id that follows it.
pub(super) fn parse_start(text: &[u8]) -> Result<StreamId, CommandError> {
    match text.strip_prefix(b"(") {
        Some(rest) => {
            parse_with(rest, 0)?.next().ok_or(CommandError::Argument("invalid start ID for the interval"))
        }
        None => parse_id_or_end(text, 0),
    }
}

/// The last id of a range; `(` excludes the id that follows it.
pub(super) fn parse_end(text: &[u8]) -> Result<StreamId, CommandError> {
    match text.strip_prefix(b"(") {
        Some(rest) => parse_with(rest, u64::MAX)?
            .previous()
            .ok_or(CommandError::Argument("invalid end ID for the interval")),
        None => parse_id_or_end(text, u64::MAX),
    }
}

/// The id that XADD is asked to give.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`
    Any,
    /// `ms-*`
    Within(u64),
    Exactly(StreamId),
}

impl NewId {
    pub(super) fn parse(text: &[u8]) -> Result<Self, CommandError> {
        match text.strip_suffix(b"-*") {
            _ if text == b"*" => Ok(Self::Any),
            Some(ms) => number(ms).map(Self::Within),
            None => parse_id(text).map(Self::Exactly),
        }
    }

    /// The id of the entry that follows `last`. It is greater whatever the clock shows.
    pub(super) fn after(self, last: StreamId, now_ms: u64) -> Result<StreamId, CommandError> {
        let next = last.next().ok_or(CommandError::Argument(
            "The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let id = match self {
            Self::Any => next.max(StreamId { ms: now_ms, seq: 0 }),
            Self::Within(ms) if ms == next.ms => next,
            Self::Within(ms) => StreamId { ms, seq: 0 },
            Self::Exactly(id) => id,
        };
        (id > last).then_some(id).ok_or(CommandError::Argument(
            "The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

/// Writes an id as a bulk string.
#[inline]
pub(super) fn reply_id(reply: &mut ReplyWriter<'_>, id: StreamId) {
    let digits = |number: u64| u64::from(number.checked_ilog10().unwrap_or(0)) + 1;
    let out = &mut *reply.out;
    out.push(b'$');
    write_u64(out, digits(id.ms) + 1 + digits(id.seq));
    out.extend_from_slice(b"\r\n");
    write_u64(out, id.ms);
    out.push(b'-');
    write_u64(out, id.seq);
    out.extend_from_slice(b"\r\n");
}

fn parse_with(text: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(INVALID);
    }
    Ok(match text.iter().position(|byte| *byte == b'-') {
        Some(at) => StreamId { ms: number(&text[..at])?, seq: number(&text[at + 1..])? },
        None => StreamId { ms: number(text)?, seq: missing_seq },
    })
}

/// Like Redis, it takes leading blanks, a plus sign and leading zeros.
fn number(text: &[u8]) -> Result<u64, CommandError> {
    str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse().ok()).ok_or(INVALID)
}
