//! Adding entries and reading ranges of them.

use carousel_protocol::resp::Argv;
use carousel_store::{StreamHeader, StreamId};

use super::id::{NewId, parse_end, parse_id, parse_start, reply_id};
use super::producers::Sender;
use super::trim::TrimOptions;
use super::{StreamOutcome, change_all, find_stream, is, read_stream, reply_entries};
use crate::data::exec::{Exec, integer};
use crate::effect::{Effect, NewEntry, RowsBuf, StreamChange};
use crate::error::CommandError;

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [MAXLEN | MINID [= | ~] threshold [LIMIT count]]
/// [IDMP producer message | IDMPAUTO producer] id field value ...`
pub(super) fn xadd(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let mut options = TrimOptions::default();
    let mut makes_stream = true;
    let mut new_id = NewId::Any;
    let mut next = 2;
    let mut sender = None;
    while next < argv.len() {
        if is(argv.get(next), "NOMKSTREAM") {
            makes_stream = false;
            next += 1;
        } else if !options.take(argv, &mut next)? && !Sender::take(&mut sender, argv, &mut next)? {
            new_id = NewId::parse(argv.get(next))?;
            if sender.is_some() && new_id != NewId::Any {
                let text = "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs";
                return Err(CommandError::Argument(text).into());
            }
            break;
        }
    }
    let trim = options.finish()?;
    let items = argv.skip(next + 1);
    if items.is_empty() || !items.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity { command: "XADD".into() }.into());
    }
    if new_id == NewId::Exactly(StreamId::ZERO) {
        return Err(CommandError::Argument("The ID specified in XADD must be greater than 0-0").into());
    }
    let (at, key) = exec.first_key(argv);
    let last_id = find_stream!(exec, at, key)?.map(|stream| stream.header.last_id);
    if last_id.is_none() && !makes_stream {
        exec.reply.null();
        return Ok(());
    }
    let sent = sender.map(|sender| sender.sends(items));
    if let Some(sent) = &sent
        && let Some(id) = sent.recognise(exec, (at, key))?
    {
        reply_id(&mut exec.reply, id);
        return Ok(());
    }
    let id = new_id.after(last_id.unwrap_or(StreamId::ZERO), exec.now.unix_ms)?;
    let mut rows = RowsBuf::<NewEntry>::default();
    rows.push(id, (0..items.len()).map(|index| items.get(index)));
    let change = StreamChange::Append { entries: rows.rows() };
    let mut reserved = 0;
    match sent {
        Some(sent) => sent.add(exec, (at, key), (change, id), &mut reserved)?,
        None => _ = exec.change(at, Effect::Stream { key, change }),
    }
    if let Some(trim) = trim {
        // The entry is added. If the log has no room for the trimming, a later command does it.
        let _ = trim.run(exec, (at, key), &mut reserved);
    }
    reply_id(&mut exec.reply, id);
    Ok(())
}

/// `XLEN key`
pub(super) fn xlen(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let len = read_stream!(exec, at, key)?.map_or(0, |stream| stream.entries().len());
    exec.reply.integer(len as i64);
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forwards,
    Backwards,
}

/// - `XRANGE key start end [COUNT count]`
/// - `XREVRANGE key end start [COUNT count]`
pub(super) fn range(exec: &mut Exec<'_>, argv: Argv<'_>, direction: Direction) -> StreamOutcome {
    let (start_at, end_at) = if direction == Direction::Forwards { (2, 3) } else { (3, 2) };
    let start = parse_start(argv.get(start_at))?;
    let end = parse_end(argv.get(end_at))?;
    let mut count = usize::MAX;
    for next in (4..argv.len()).step_by(2) {
        if !is(argv.get(next), "COUNT") || next + 1 == argv.len() {
            return Err(CommandError::Syntax.into());
        }
        count = usize::try_from(integer(argv.get(next + 1))?).unwrap_or(0);
    }
    let (at, key) = exec.first_key(argv);
    match (read_stream!(exec, at, key)?.map(|stream| stream.entries()), direction) {
        (None, _) => exec.reply.array(0),
        (Some(_), _) if count == 0 => exec.reply.null_array(),
        (Some(entries), Direction::Forwards) => {
            reply_entries(
                &mut exec.reply,
                entries.iter_from(start).take_while(|entry| entry.id <= end).take(count),
            );
        }
        (Some(entries), Direction::Backwards) => {
            let found = entries.iter_back_from(end).take_while(|entry| entry.id >= start);
            reply_entries(&mut exec.reply, found.take(count));
        }
    }
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let refuse = |text| Err(CommandError::Argument(text).into());
    let last_id = parse_id(argv.get(2))?;
    let mut entries_added = None;
    let mut max_deleted_id = StreamId::ZERO;
    for next in (3..argv.len()).step_by(2) {
        let option = argv.get(next);
        let has_value = next + 1 < argv.len();
        if is(option, "ENTRIESADDED") && has_value {
            let Ok(count) = u64::try_from(integer(argv.get(next + 1))?) else {
                return refuse("entries_added must be positive");
            };
            entries_added = Some(count);
        } else if is(option, "MAXDELETEDID") && has_value {
            max_deleted_id = parse_id(argv.get(next + 1))?;
            if last_id < max_deleted_id {
                return refuse(
                    "The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                );
            }
        } else {
            return Err(CommandError::Syntax.into());
        }
    }
    let (at, key) = exec.first_key(argv);
    let stream = find_stream!(exec, at, key)?.ok_or(CommandError::NoSuchKey)?;
    if last_id < stream.header.max_deleted_id {
        return refuse("The ID specified in XSETID is smaller than current max_deleted_entry_id");
    }
    if stream.entries().last().is_some_and(|last| last_id < last.id) {
        return refuse("The ID specified in XSETID is smaller than the target stream top item");
    }
    if entries_added.is_some_and(|count| count < stream.entries().len() as u64) {
        return refuse("The entries_added specified in XSETID is smaller than the target stream length");
    }
    let header = StreamHeader {
        last_id,
        max_deleted_id: if max_deleted_id == StreamId::ZERO {
            stream.header.max_deleted_id
        } else {
            max_deleted_id
        },
        entries_added: entries_added.unwrap_or(stream.header.entries_added),
    };
    change_all(exec, (at, key), [StreamChange::Header(header)], &mut 0)?;
    exec.reply.ok();
    Ok(())
}
