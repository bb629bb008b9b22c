//! Managing consumer groups and their pending entries.

use carousel_protocol::resp::Argv;
use carousel_store::{ConsumerTimes, Delivery, Group, GroupCursor, StreamHeader, StreamId};

use super::id::{parse_end, parse_id, parse_id_or_end, parse_start, reply_id};
use super::{
    LateCount, StreamError, StreamOutcome, change_all, check_arity, find_stream, group_of, is, read_stream,
    shown, signed,
};
use crate::data::exec::{Exec, integer};
use crate::effect::{RowsBuf, StreamChange};
use crate::error::CommandError;

/// A consumer that got nothing is recorded as seen at most this often, so that polling does not fill the log.
const SEEN_PRECISION_MS: u64 = 100;

const NO_KEY: CommandError = CommandError::Argument(
    "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to \
     create an empty stream automatically.",
);

/// The change that records an attempt of a consumer to read or claim. It makes a consumer that is new.
pub(super) fn consumer_change<'a>(
    held: &Group,
    (group, consumer): (&'a [u8], &'a [u8]),
    now_ms: u64,
    is_active: bool,
) -> Option<StreamChange<'a>> {
    let before = held.consumers().get(consumer).map(|consumer| consumer.times);
    let active_ms = if is_active { Some(now_ms) } else { before.and_then(|times| times.active_ms) };
    let is_recent = |times: ConsumerTimes| {
        times.active_ms == active_ms && times.seen_ms.abs_diff(now_ms) < SEEN_PRECISION_MS
    };
    let times = ConsumerTimes { seen_ms: now_ms, active_ms };
    (!before.is_some_and(is_recent)).then_some(StreamChange::Consumer {
        group,
        consumer,
        times,
        is_new: before.is_none(),
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Subcommand {
    Create,
    SetId,
    Destroy,
    CreateConsumer,
    DelConsumer,
}

/// `XGROUP CREATE key group id [MKSTREAM] [ENTRIESREAD count]`, `XGROUP SETID key group id [ENTRIESREAD count]`,
/// `XGROUP DESTROY key group`, `XGROUP CREATECONSUMER | DELCONSUMER key group consumer`
pub(super) fn xgroup(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (subcommand, fits) = match argv.get(1) {
        name if is(name, "CREATE") => (Subcommand::Create, argv.len() >= 5),
        name if is(name, "SETID") => (Subcommand::SetId, argv.len() >= 5),
        name if is(name, "DESTROY") => (Subcommand::Destroy, argv.len() == 4),
        name if is(name, "CREATECONSUMER") => (Subcommand::CreateConsumer, argv.len() == 5),
        name if is(name, "DELCONSUMER") => (Subcommand::DelConsumer, argv.len() == 5),
        name => return Err(CommandError::unknown_subcommand("XGROUP", name).into()),
    };
    check_arity(argv, fits)?;
    let (makes_stream, entries_read) = parse_options(argv, subcommand)?;
    let (at, key) = exec.key_of_any_slot(argv, 2);
    let group = argv.get(3);
    let stream = find_stream!(exec, at, key)?;
    if stream.is_none() && !makes_stream {
        return Err(NO_KEY.into());
    }
    let header = stream.map_or(StreamHeader::default(), |stream| stream.header);
    let held = stream.and_then(|stream| stream.groups().get(group));
    let existing = || held.ok_or_else(|| StreamError::NoGroup { key: shown(key), group: shown(group) });
    let cursor = |parse: fn(&[u8]) -> Result<StreamId, CommandError>| {
        let last_id = if argv.get(4) == b"$" { header.last_id } else { parse(argv.get(4))? };
        Ok::<_, CommandError>(GroupCursor {
            last_id,
            entries_read: entries_read.map(|read| read.min(header.entries_added)),
        })
    };
    let change = match subcommand {
        Subcommand::Create => {
            let cursor = cursor(parse_id)?;
            if held.is_some() {
                return Err(StreamError::BusyGroup);
            }
            exec.reply.ok();
            Some(StreamChange::Group { group, cursor })
        }
        Subcommand::SetId => {
            existing()?;
            exec.reply.ok();
            Some(StreamChange::Group { group, cursor: cursor(|text| parse_id_or_end(text, 0))? })
        }
        Subcommand::Destroy => {
            exec.reply.integer(held.is_some().into());
            held.map(|_| StreamChange::DropGroup { group })
        }
        Subcommand::CreateConsumer => {
            let held = existing()?;
            let consumer = argv.get(4);
            let is_new = held.consumers().get(consumer).is_none();
            exec.reply.integer(is_new.into());
            consumer_change(held, (group, consumer), exec.now.unix_ms, false).filter(|_| is_new)
        }
        Subcommand::DelConsumer => {
            let consumer = argv.get(4);
            let pending = existing()?.consumers().get(consumer).map(|consumer| consumer.pending_len());
            exec.reply.integer(pending.unwrap_or(0) as i64);
            pending.map(|_| StreamChange::DropConsumer { group, consumer })
        }
    };
    let made = stream.is_none().then_some(StreamChange::Header(header));
    change_all(exec, (at, key), made.into_iter().chain(change), &mut 0)?;
    Ok(())
}

/// Whether `MKSTREAM` is given, and the count of `ENTRIESREAD`.
fn parse_options(argv: Argv<'_>, subcommand: Subcommand) -> Result<(bool, Option<u64>), StreamError> {
    let syntax = || StreamError::SubcommandSyntax { command: "XGROUP", subcommand: shown(argv.get(1)) };
    let mut makes_stream = false;
    let mut entries_read = None;
    let mut next = 5;
    while next < argv.len() {
        if subcommand == Subcommand::Create && is(argv.get(next), "MKSTREAM") {
            makes_stream = true;
        } else if is(argv.get(next), "ENTRIESREAD") && next + 1 < argv.len() {
            next += 1;
            entries_read = match integer(argv.get(next))? {
                ..-1 => {
                    return Err(CommandError::Argument("value for ENTRIESREAD must be positive or -1").into());
                }
                count => u64::try_from(count).ok(),
            };
        } else {
            return Err(syntax());
        }
        next += 1;
    }
    if argv.len() > 8 { Err(syntax()) } else { Ok((makes_stream, entries_read)) }
}

/// `XACK key group id [id ...]`
pub(super) fn xack(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let group = argv.get(2);
    let mut found = RowsBuf::<StreamId>::default();
    if let Some(held) = find_stream!(exec, at, key)?.and_then(|stream| stream.groups().get(group)) {
        for text in argv.skip(3) {
            held.pending(parse_id(text)?).into_iter().for_each(|delivery| found.push(delivery.id));
        }
    }
    let acknowledged =
        change_all(exec, (at, key), found.some().map(|ids| StreamChange::Ack { group, ids }), &mut 0)?;
    exec.reply.integer(acknowledged as i64);
    Ok(())
}

/// `XPENDING key group [[IDLE ms] start end count [consumer]]`
pub(super) fn xpending(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    if argv.len() == 3 {
        return pending_summary(exec, argv);
    }
    if !(6..=9).contains(&argv.len()) {
        return Err(CommandError::Syntax.into());
    }
    let (idle_ms_min, range) = match is(argv.get(3), "IDLE") {
        true => (u64::try_from(integer(argv.get(4))?).unwrap_or(0), argv.skip(5)),
        false => (0, argv.skip(3)),
    };
    if range.len() < 3 {
        return Err(CommandError::Syntax.into());
    }
    let count_max = usize::try_from(integer(range.get(2))?).unwrap_or(0);
    let start = parse_start(range.get(0))?;
    let end = parse_end(range.get(1))?;
    let (at, key) = exec.first_key(argv);
    let (_, group) = group_of(read_stream!(exec, at, key)?, key, argv.get(2), "")?;
    let pending: Box<dyn Iterator<Item = (Delivery, Option<&[u8]>)>> = match range.iter().nth(3) {
        Some(name) => {
            let own = group.consumers().get(name).into_iter().flat_map(|own| group.pending_of(own, start));
            Box::new(own.map(move |delivery| (delivery, Some(name))))
        }
        None => Box::new(group.pending_from(start)),
    };
    let reply = &mut exec.reply;
    let now_ms = exec.now.unix_ms;
    let idle_ms = |delivery: &Delivery| now_ms.saturating_sub(delivery.at_ms);
    let within = pending.take_while(|(delivery, _)| delivery.id <= end);
    let head = LateCount::array(reply);
    let mut count = 0;
    for (delivery, consumer) in
        within.filter(|(delivery, _)| idle_ms(delivery) >= idle_ms_min).take(count_max)
    {
        reply.array(4);
        reply_id(reply, delivery.id);
        reply.bulk(consumer.unwrap_or_default());
        reply.integer(consumer.map_or(-1, |_| signed(idle_ms(&delivery))));
        reply.integer(signed(delivery.count));
        count += 1;
    }
    head.set(reply, count);
    Ok(())
}

fn pending_summary(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let (_, group) = group_of(read_stream!(exec, at, key)?, key, argv.get(2), "")?;
    let reply = &mut exec.reply;
    reply.array(4);
    reply.integer(group.pending_len() as i64);
    let Some(((first, _), last)) = group.pending_from(StreamId::ZERO).next().zip(group.last_pending_id())
    else {
        reply.null();
        reply.null();
        reply.null_array();
        return Ok(());
    };
    reply_id(reply, first.id);
    reply_id(reply, last);
    let busy = || group.consumers().iter().filter(|(_, consumer)| consumer.pending_len() > 0);
    reply.array(busy().count());
    for (name, consumer) in busy() {
        reply.array(2);
        reply.bulk(name);
        reply.bulk_integer(consumer.pending_len() as i64);
    }
    Ok(())
}
