//! Commands that wait for elements, as they are while there are some: their waiting is the connection's.
//!
//! Where there are none they answer nil, which inside MULTI is what the client gets, and elsewhere makes it wait.

use std::ops::Range;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_protocol::{Database, SlotId};
use carousel_store::{Stream, StreamId, Type};

use super::double::read_c_double;
use super::exec::{Exec, Outcome};
use super::list::{self, End};
use super::stream::{ReadRequest, Start};
use super::{coordination, sorted_set};
use crate::error::CommandError;
use crate::keyspace::tables::{KeyAt, Tables};

/// Whether it is XREAD or XREADGROUP.
pub fn is_stream_read(spec: &CommandSpec) -> bool {
    matches!(spec.id, CommandId::XRead | CommandId::XReadGroup)
}

/// Whether a request of a blocking command waits if it finds nothing. Stream reads and coordination commands do so only
/// with `BLOCK`.
pub fn may_block(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    if spec.is_coordination() {
        return coordination::block_ms(spec, argv).is_ok_and(|ms| ms.is_some());
    }
    !is_stream_read(spec) || ReadRequest::parse(spec, argv).is_ok_and(|request| request.block_ms.is_some())
}

/// How long a blocking command may wait, in milliseconds; `None` is for ever.
///
/// # Errors
/// It says no such time, or the arguments before it are wrong.
pub fn block_timeout_ms(spec: &CommandSpec, argv: Argv<'_>) -> Result<Option<u64>, CommandError> {
    if is_stream_read(spec) || spec.is_coordination() {
        let block_ms = match spec.is_coordination() {
            true => coordination::block_ms(spec, argv)?,
            false => ReadRequest::parse(spec, argv)?.block_ms,
        };
        return Ok(match block_ms {
            None => Some(0),
            Some(0) => None,
            Some(ms) => Some(ms),
        });
    }
    // Where a request has several faults, the one is named that Redis names.
    let at = match spec.id {
        CommandId::BLMPop => list::LmPop::parse(argv, 2).map(|_| 1)?,
        CommandId::BZMPop => sorted_set::ZmPop::parse(argv, 2).map(|_| 1)?,
        CommandId::BLMove => list::ends_of_move(argv).map(|_| argv.len() - 1)?,
        _ => argv.len() - 1,
    };
    let text = argv.get(at);
    if let [digit @ b'0'..=b'9'] = *text {
        return Ok((digit > b'0').then(|| u64::from(digit - b'0') * 1000));
    }
    // C stops reading at a NUL, and Redis finds that the text is longer.
    let read = read_c_double(text)
        .filter(|_| !text.contains(&0) && !text.is_empty() && !text[0].is_ascii_whitespace());
    let (seconds, is_in_range) = read.ok_or(CommandError::TimeoutNotAFloat)?;
    if seconds.is_nan() {
        return Err(CommandError::TimeoutNotAFloat);
    }
    if seconds < 0.0 {
        return Err(CommandError::NegativeTimeout);
    }
    // Redis reads a long double: what is too little for ours is still more than nothing, which means for ever.
    let least = if is_in_range { 0.0 } else { 1.0 };
    let ms = (seconds * 1000.0).ceil().max(least);
    if ms > i64::MAX as f64 / 2.0 {
        return Err(CommandError::TimeoutRange);
    }
    Ok((ms > 0.0).then_some(ms as u64))
}

/// How often a blocked `XREADGROUP ... CLAIM` is repeated, in milliseconds. No write marks the moment when an entry has become idle.
pub fn repeat_interval_ms(spec: &CommandSpec, argv: Argv<'_>) -> Option<u64> {
    let request = (spec.id == CommandId::XReadGroup).then(|| ReadRequest::parse(spec, argv))?.ok()?;
    Some((request.claim_ms? / 10).clamp(100, 1000))
}

/// The type of the values that a blocking command waits for, and how many of its first keys it waits on: all of them, but
/// for the destination of a move.
fn awaited(spec: &CommandSpec) -> (Type, usize) {
    match spec.id {
        CommandId::BLMove | CommandId::BRPopLPush => (Type::List, 1),
        CommandId::BLPop | CommandId::BRPop | CommandId::BLMPop => (Type::List, usize::MAX),
        CommandId::XRead | CommandId::XReadGroup => (Type::Stream, usize::MAX),
        _ => (Type::SortedSet, usize::MAX),
    }
}

/// The type of the values that a blocking command waits for.
pub fn awaited_type(spec: &CommandSpec) -> Type {
    awaited(spec).0
}

/// Whether a blocking command has a destination for what it waits for.
pub fn is_move(spec: &CommandSpec) -> bool {
    awaited(spec).1 == 1
}

/// The slots of the keys that may be lists behind a command and were none before: somebody may wait for the elements. What changes all keys
/// of the node is not among them, and neither is what needs a list that is there.
pub fn filled_slots(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    database: Database,
) -> impl Iterator<Item = SlotId> {
    some_keys(spec, argv, lists_filled(spec)).map(move |index| database.slot_of(argv.get(index)))
}

/// The indices of the keys that may be lists or sorted sets behind a command and were none before.
#[inline]
pub fn filled_keys(spec: &'static CommandSpec, argv: Argv<'_>) -> impl Iterator<Item = usize> {
    let keys = match spec.id {
        CommandId::ZAdd
        | CommandId::ZIncrBy
        | CommandId::ZRangeStore
        | CommandId::ZUnionStore
        | CommandId::ZInterStore
        | CommandId::ZDiffStore => 0..1,
        _ => lists_filled(spec),
    };
    some_keys(spec, argv, keys)
}

fn some_keys(spec: &'static CommandSpec, argv: Argv<'_>, keys: Range<usize>) -> impl Iterator<Item = usize> {
    spec.key_indices(argv).skip(keys.start).take(keys.len())
}

/// Which of the keys that a command names.
fn lists_filled(spec: &CommandSpec) -> Range<usize> {
    match spec.id {
        CommandId::LPush
        | CommandId::RPush
        | CommandId::Restore
        | CommandId::RestoreAsking
        | CommandId::Move => 0..1,
        // All keys of a batch are in the slot of this one.
        CommandId::CoExec => 0..1,
        CommandId::LMove
        | CommandId::RPopLPush
        | CommandId::BLMove
        | CommandId::BRPopLPush
        | CommandId::Rename
        | CommandId::RenameNx
        | CommandId::Copy => 1..2,
        CommandId::Sort => 0..usize::MAX,
        _ => 0..0,
    }
}

/// The indices of the keys that a blocking command waits on.
pub fn awaited_keys(spec: &'static CommandSpec, argv: Argv<'_>) -> impl Iterator<Item = usize> {
    spec.key_indices(argv).take(awaited(spec).1)
}

/// The arguments of a blocking command without the awaited keys that are not `kept`.
pub fn with_awaited_keys(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    kept: impl Fn(&[u8]) -> bool,
) -> Vec<Vec<u8>> {
    let awaited: Vec<_> = awaited_keys(spec, argv).collect();
    let kept: Vec<_> = awaited.iter().copied().filter(|index| kept(argv.get(*index))).collect();
    with_keys_at(spec, argv, &awaited, &kept)
}

/// As [`with_awaited_keys`], given the indices of all `awaited` keys and of the `kept` ones. Its cost does not depend on the others.
pub fn with_keys_at(spec: &CommandSpec, argv: Argv<'_>, awaited: &[usize], kept: &[usize]) -> Vec<Vec<u8>> {
    let first = awaited.first().copied().unwrap_or(argv.len());
    // The ids of a stream read follow its keys, in the same order.
    let lists = if is_stream_read(spec) { 2 } else { 1 };
    let own = (0..lists).flat_map(|list| kept.iter().map(move |index| index + list * awaited.len()));
    let count_at = usize::from(spec.keys.count_at);
    let argument = |index| match index {
        _ if index == count_at && count_at > 0 && !is_stream_read(spec) => {
            kept.len().to_string().into_bytes()
        }
        _ => argv.get(index).to_vec(),
    };
    (0..first).chain(own).chain(first + lists * awaited.len()..argv.len()).map(argument).collect()
}

/// The arguments of an XREAD that has found nothing, with the present last id of each stream in the place of `$` and `+`.
/// `None` if the request has neither. All its keys are in these tables.
pub fn with_fixed_ids(
    spec: &CommandSpec,
    argv: Argv<'_>,
    tables: &Tables,
    database: Database,
) -> Option<Vec<Vec<u8>>> {
    let request = is_stream_read(spec).then(|| ReadRequest::parse(spec, argv))?.ok()?;
    let mut fixed: Option<Vec<Vec<u8>>> = None;
    for index in request.keys.clone() {
        if let Ok(Start::End | Start::LastEntry) = request.start(index) {
            let key = argv.get(index);
            let entry = tables.peek(tables.key_at(database.slot_of(key), database, key), key, 0);
            let stream = entry.and_then(|entry| entry.view::<&Stream>());
            let last_id = stream.map_or(StreamId::ZERO, |stream| stream.header.last_id);
            let args = fixed.get_or_insert_with(|| argv.iter().map(<[u8]>::to_vec).collect());
            args[request.id_index(index)] = last_id.to_string().into_bytes();
        }
    }
    fixed
}

/// What a blocked client waits for in one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Awaited {
    /// A value of that type.
    Value(Type),
    /// A stream with an entry after that id.
    EntryAfter(StreamId),
    /// An entry that the group of that name has not read. With the idle time of `CLAIM`, also a released entry. The loss of
    /// the key or the group ends the wait too: the command then fails.
    Group(Box<[u8]>, Option<u64>),
}

impl Awaited {
    /// For each of the [`awaited_keys`] of a request whose ids are [fixed](with_fixed_ids).
    pub fn of(spec: &'static CommandSpec, argv: Argv<'_>) -> Vec<Self> {
        let request = is_stream_read(spec).then(|| ReadRequest::parse(spec, argv).ok()).flatten();
        let of_key = |index| match request.as_ref().map(|request| (request.reader, request.start(index))) {
            Some((Some((group, _)), _)) => {
                Self::Group(group.into(), request.as_ref().and_then(|read| read.claim_ms))
            }
            Some((None, Ok(Start::After(id)))) => Self::EntryAfter(id),
            Some((None, _)) => Self::EntryAfter(StreamId::MAX),
            None => Self::Value(awaited(spec).0),
        };
        awaited_keys(spec, argv).map(of_key).collect()
    }

    /// The most entries that a group's reader takes from one stream.
    pub fn entries_taken(spec: &'static CommandSpec, argv: Argv<'_>) -> usize {
        ReadRequest::parse(spec, argv).map_or(usize::MAX, |request| request.count)
    }

    /// Whether the key, at that place, has more than so many entries that the group has not read.
    pub fn has_more_unread(
        &self,
        tables: &Tables,
        at: KeyAt,
        key: &[u8],
        now_ms: u64,
        entries: usize,
    ) -> bool {
        let Self::Group(name, _) = self else { return false };
        let Some(stream) = tables.peek(at, key, now_ms).and_then(|entry| entry.view::<&Stream>()) else {
            return false;
        };
        stream.groups().get(name).is_some_and(|group| {
            let last_id = group.cursor.last_id;
            stream.entries().iter_from(last_id).filter(|entry| entry.id > last_id).nth(entries).is_some()
        })
    }

    /// Whether the key, at that place, ends the wait.
    pub fn is_there(&self, tables: &Tables, at: KeyAt, key: &[u8], now_ms: u64) -> bool {
        let has_after = |stream: &Stream, id| stream.entries().last().is_some_and(|last| last.id > id);
        let entry = tables.peek(at, key, now_ms);
        match (self, entry.and_then(|entry| entry.view::<&Stream>())) {
            (Self::Value(kind), _) => entry.is_some_and(|entry| entry.type_of() == *kind),
            (Self::EntryAfter(id), Some(stream)) => has_after(stream, *id),
            (Self::EntryAfter(_), _) => false,
            (Self::Group(name, claim_ms), Some(stream)) => stream.groups().get(name).is_none_or(|group| {
                let mut released = group.released_from(StreamId::ZERO);
                has_after(stream, group.cursor.last_id)
                    || claim_ms.is_some_and(|ms| ms <= now_ms)
                        && released.any(|one| stream.entries().get(one.id).is_some())
            }),
            (Self::Group(..), _) => true,
        }
    }
}

/// The nil of a blocking command that has found nothing.
pub fn reply_nothing(spec: &CommandSpec, reply: &mut ReplyWriter<'_>) {
    match spec.id {
        CommandId::BLMove | CommandId::BRPopLPush => reply.null(),
        _ => reply.null_array(),
    }
}

/// Whether a blocking command's reply says that the call has to wait.
pub fn must_wait(spec: &CommandSpec, reply: &[u8], version: Version) -> bool {
    if spec.is_coordination() {
        return coordination::is_waiting_reply(spec, reply);
    }
    reply
        == match version {
            Version::Resp3 => &b"_\r\n"[..],
            Version::Resp2 if is_move(spec) => b"$-1\r\n",
            Version::Resp2 => b"*-1\r\n",
        }
}

/// Any of the blocking commands.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    block_timeout_ms(spec, argv)?;
    match spec.id {
        CommandId::BLPop => list::pop_first(exec, argv, End::Head),
        CommandId::BRPop => list::pop_first(exec, argv, End::Tail),
        CommandId::BLMove => list::lmove(exec, argv),
        CommandId::BRPopLPush => list::rpoplpush(exec, argv),
        CommandId::BLMPop => list::lmpop(exec, argv, 2),
        CommandId::BZPopMin => sorted_set::pop_first(exec, argv, sorted_set::End::Min),
        CommandId::BZPopMax => sorted_set::pop_first(exec, argv, sorted_set::End::Max),
        CommandId::BZMPop => sorted_set::zmpop(exec, argv, 2),
        other => unreachable!("{other:?} does not block"),
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::lookup;

    use super::*;

    fn timeout(text: &str) -> Result<Option<u64>, String> {
        let (buffer, ranges) = crate::data::tests::joined(&[b"BLPOP", b"k", text.as_bytes()]);
        let argv = Argv::new(&buffer, &ranges);
        block_timeout_ms(lookup(b"BLPOP").unwrap(), argv).map_err(|error| error.to_string())
    }

    #[test]
    fn timeouts_are_seconds_with_fractions() {
        let cases = [
            ("0", None),
            ("0.0", None),
            ("1", Some(1000)),
            ("0.0001", Some(1)),
            ("1.5", Some(1500)),
            ("1e-400", Some(1)),
        ];
        for (text, expected) in cases {
            assert_eq!(timeout(text), Ok(expected), "{text}");
        }
        for text in ["", " 1", "x", "1x", "nan"] {
            assert_eq!(timeout(text), Err("ERR timeout is not a float or out of range".into()), "{text}");
        }
        for text in ["-1", "-1e400"] {
            assert_eq!(timeout(text), Err("ERR timeout is negative".into()), "{text}");
        }
        for text in ["1e300", "1e400", "inf"] {
            assert_eq!(timeout(text), Err("ERR timeout is out of range".into()), "{text}");
        }
    }
}
