//! Giving pending entries to another consumer.

use std::collections::BTreeMap;

use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_store::{Delivery, GroupCursor, StreamEntry, StreamId};

use super::group::consumer_change;
use super::id::{parse_id, parse_start, reply_id};
use super::{
    LateCount, StreamError, StreamOutcome, change_all, find_stream, group_of, is, one_more, reply_entry,
    shown,
};
use crate::data::exec::Exec;
use crate::effect::{RowsBuf, StreamChange};
use crate::error::CommandError;

/// XAUTOCLAIM looks at no more than this many pending entries for each that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;
const AUTOCLAIM_COUNT_DEFAULT: usize = 100;

/// The options of XCLAIM.
#[derive(Default)]
struct Options {
    /// The new time of delivery, Unix ms.
    delivered_ms: Option<i64>,
    deliveries: Option<u64>,
    is_forced: bool,
    is_just_id: bool,
    last_id: StreamId,
}

impl Options {
    fn parse(options: Argv<'_>, now_ms: u64) -> Result<Self, StreamError> {
        let (mut parsed, mut options) = (Self::default(), options.iter());
        while let Some(option) = options.next() {
            let unknown = || StreamError::Option { command: "XCLAIM", option: shown(option) };
            let mut value = || options.next().ok_or_else(unknown);
            if is(option, "FORCE") {
                parsed.is_forced = true;
            } else if is(option, "JUSTID") {
                parsed.is_just_id = true;
            } else if is(option, "IDLE") {
                let idle_ms = number(value()?, "Invalid IDLE option argument for XCLAIM")?;
                parsed.delivered_ms = Some((now_ms as i64).saturating_sub(idle_ms));
            } else if is(option, "TIME") {
                parsed.delivered_ms = Some(number(value()?, "Invalid TIME option argument for XCLAIM")?);
            } else if is(option, "RETRYCOUNT") {
                let count = number(value()?, "Invalid RETRYCOUNT option argument for XCLAIM")?;
                parsed.deliveries = u64::try_from(count).ok();
            } else if is(option, "LASTID") {
                parsed.last_id = parse_id(value()?)?;
            } else {
                return Err(unknown());
            }
        }
        Ok(parsed)
    }
}

/// `XCLAIM key group consumer min-idle-ms id [id ...] [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
/// [LASTID id]`
pub(super) fn xclaim(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let group = argv.get(2);
    let consumer = argv.get(3);
    let now_ms = exec.now.unix_ms;
    let (stream, held) = group_of(find_stream!(exec, at, key)?, key, group, "")?;
    let idle_ms_min = number(argv.get(4), "Invalid min-idle-time argument for XCLAIM")?.max(0) as u64;
    let ids: Vec<_> = argv.skip(5).iter().map_while(|text| parse_id(text).ok()).collect();
    let options = Options::parse(argv.skip(5 + ids.len()), now_ms)?;
    let at_ms =
        options.delivered_ms.and_then(|ms| u64::try_from(ms).ok()).map_or(now_ms, |ms| ms.min(now_ms));
    let mut claimed = BTreeMap::new();
    let mut deleted = RowsBuf::<StreamId>::default();
    let head = LateCount::array(&mut exec.reply);
    let mut count = 0;
    for id in ids {
        let pending = claimed.get(&id).copied().or_else(|| held.pending(id));
        let Some(entry) = stream.entries().get(id) else {
            pending.into_iter().for_each(|_| deleted.push(id));
            continue;
        };
        let before = match pending {
            Some(pending) if now_ms.saturating_sub(pending.at_ms) >= idle_ms_min => pending.count,
            None if options.is_forced => 1,
            Some(_) | None => continue,
        };
        let deliveries =
            options.deliveries.unwrap_or(if options.is_just_id { before } else { one_more(before) });
        claimed.insert(id, Delivery { id, at_ms, count: deliveries });
        reply_claimed(&mut exec.reply, entry, options.is_just_id);
        count += 1;
    }
    head.set(&mut exec.reply, count);
    let claimed: RowsBuf<Delivery> = claimed.into_values().collect();
    let cursor = GroupCursor { last_id: options.last_id, ..held.cursor };
    let changes = [
        consumer_change(held, (group, consumer), now_ms, count > 0),
        (cursor.last_id > held.cursor.last_id).then_some(StreamChange::Group { group, cursor }),
        deleted.some().map(|ids| StreamChange::Ack { group, ids }),
        claimed.some().map(|deliveries| StreamChange::Pending { group, consumer, deliveries }),
    ];
    change_all(exec, (at, key), changes.into_iter().flatten(), &mut 0)?;
    Ok(())
}

/// `XAUTOCLAIM key group consumer min-idle-ms start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let idle_ms_min = number(argv.get(4), "Invalid min-idle-time argument for XAUTOCLAIM")?.max(0) as u64;
    let start = parse_start(argv.get(5))?;
    let mut count_max = AUTOCLAIM_COUNT_DEFAULT;
    let mut is_just_id = false;
    let mut options = argv.skip(6).iter();
    while let Some(option) = options.next() {
        if is(option, "JUSTID") {
            is_just_id = true;
        } else if let Some(text) = options.next().filter(|_| is(option, "COUNT")) {
            let count = parse_i64(text).filter(|count| (1..=i64::MAX / 16).contains(count));
            count_max = count.ok_or(CommandError::Argument("COUNT must be > 0"))? as usize;
        } else {
            return Err(CommandError::Syntax.into());
        }
    }
    let (at, key) = exec.first_key(argv);
    let group = argv.get(2);
    let consumer = argv.get(3);
    let now_ms = exec.now.unix_ms;
    let (stream, held) = group_of(find_stream!(exec, at, key)?, key, group, "")?;
    let mut entries = Vec::new();
    let mut claimed = RowsBuf::<Delivery>::default();
    let mut deleted = Vec::new();
    let mut pending = held.pending_from(start).map(|(delivery, _)| delivery);
    for delivery in pending.by_ref().take(count_max * ATTEMPTS_PER_CLAIM) {
        match stream.entries().get(delivery.id) {
            None => deleted.push(delivery.id),
            Some(entry) if now_ms.saturating_sub(delivery.at_ms) >= idle_ms_min => {
                let count = if is_just_id { delivery.count } else { one_more(delivery.count) };
                claimed.push(Delivery { id: delivery.id, at_ms: now_ms, count });
                entries.push(entry);
            }
            Some(_) => {}
        }
        if entries.len() + deleted.len() == count_max {
            break;
        }
    }
    let reply = &mut exec.reply;
    reply.array(3);
    reply_id(reply, pending.next().map_or(StreamId::ZERO, |next| next.id));
    drop(pending);
    reply.array(entries.len());
    entries.iter().for_each(|entry| reply_claimed(reply, *entry, is_just_id));
    reply.array(deleted.len());
    deleted.iter().for_each(|id| reply_id(reply, *id));
    let deleted: RowsBuf<StreamId> = deleted.into_iter().collect();
    let changes = [
        consumer_change(held, (group, consumer), now_ms, !entries.is_empty()),
        deleted.some().map(|ids| StreamChange::Ack { group, ids }),
        claimed.some().map(|deliveries| StreamChange::Pending { group, consumer, deliveries }),
    ];
    change_all(exec, (at, key), changes.into_iter().flatten(), &mut 0)?;
    Ok(())
}

fn reply_claimed(reply: &mut ReplyWriter<'_>, entry: StreamEntry<'_>, is_just_id: bool) {
    if is_just_id { reply_id(reply, entry.id) } else { reply_entry(reply, entry) }
}

fn number(text: &[u8], words: &'static str) -> Result<i64, CommandError> {
    parse_i64(text).ok_or(CommandError::Argument(words))
}
