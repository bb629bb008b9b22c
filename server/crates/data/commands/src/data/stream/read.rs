//! XREAD and XREADGROUP as they run once. They reply nil if there is nothing; waiting is the connection's job.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_store::{Delivery, StreamId};

use super::group::consumer_change;
use super::id::reply_id;
use super::lag::Counts;
use super::read_request::{ReadRequest, Start};
use super::{
    LateCount, StreamError, StreamOutcome, change_all, find_stream, group_of, one_more, read_stream,
    reply_entries, reply_entry,
};
use crate::data::exec::Exec;
use crate::effect::{RowsBuf, StreamChange};
use crate::error::CommandError;
use crate::keyspace::tables::KeyAt;

/// Ends XREADGROUP's error for a missing group.
pub(super) const NO_GROUP_CONTEXT: &str = " in XREADGROUP with GROUP option";

/// XREAD and XREADGROUP; see [`ReadRequest`].
pub(super) fn read(spec: &CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let request = ReadRequest::parse(spec, argv)?;
    if let Some((group, _)) = request.reader.filter(|_| request.keys.len() > 1) {
        // Nothing is delivered if any of the streams would fail.
        for index in request.keys.clone() {
            let (at, key) = exec.key_of_any_slot(argv, index);
            group_of(find_stream!(exec, at, key)?, key, group, NO_GROUP_CONTEXT)?;
            request.start(index)?;
        }
    }
    let start = exec.reply.out.len();
    let head = LateCount::map_or_array(&mut exec.reply);
    let mut streams = 0;
    let mut reserved = 0;
    for index in request.keys.clone() {
        let place = exec.key_of_any_slot(argv, index);
        let before = exec.reply.out.len();
        let served = match request.reader {
            None => read_entries(exec, place, &request, index),
            Some(reader) => read_as_group(exec, place, reader, (&request, index), &mut reserved),
        };
        match served {
            Ok(true) => streams += 1,
            Ok(false) => exec.reply.out.truncate(before),
            // What was delivered from other streams must reach the client.
            Err(StreamError::Command(CommandError::NoRoom { .. } | CommandError::ResultTooLong { .. }))
                if streams > 0 =>
            {
                exec.reply.out.truncate(before);
                break;
            }
            Err(error) => return Err(error),
        }
    }
    head.set(&mut exec.reply, streams);
    if streams == 0 {
        exec.reply.out.truncate(start);
        exec.reply.null_array();
    }
    Ok(())
}

/// Writes the key that a stream's entries follow.
fn reply_key(reply: &mut ReplyWriter<'_>, key: &[u8]) {
    if reply.version == Version::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// XREAD of one stream; returns whether the stream is part of the reply.
fn read_entries(
    exec: &mut Exec<'_>,
    (at, key): (KeyAt, &[u8]),
    request: &ReadRequest<'_>,
    index: usize,
) -> Result<bool, StreamError> {
    let stream = read_stream!(exec, at, key)?;
    let start = request.start(index)?;
    let Some(entries) = stream.map(|stream| stream.entries()) else { return Ok(false) };
    let Some(last) = entries.last() else { return Ok(false) };
    let first = match start {
        Start::After(id) => id.next().filter(|first| *first <= last.id),
        Start::LastEntry => Some(last.id),
        Start::End | Start::Undelivered => None,
    };
    let Some(first) = first else { return Ok(false) };
    reply_key(&mut exec.reply, key);
    reply_entries(&mut exec.reply, entries.iter_from(first).take(request.count));
    Ok(true)
}

/// XREADGROUP of one stream; returns whether the stream is part of the reply.
fn read_as_group(
    exec: &mut Exec<'_>,
    (at, key): (KeyAt, &[u8]),
    (group, consumer): (&[u8], &[u8]),
    (request, index): (&ReadRequest<'_>, usize),
    reserved: &mut usize,
) -> Result<bool, StreamError> {
    let now_ms = exec.now.unix_ms;
    let (stream, held) = group_of(find_stream!(exec, at, key)?, key, group, NO_GROUP_CONTEXT)?;
    let start = request.start(index)?;
    let entries = stream.entries();
    let reply = &mut exec.reply;
    let mut cursor = held.cursor;
    let mut deliveries = RowsBuf::<Delivery>::default();
    reply_key(reply, key);
    if let Start::After(id) = start {
        let head = LateCount::array(reply);
        let mut count = 0;
        let own = held.consumers().get(consumer).zip(id.next());
        for pending in
            own.into_iter().flat_map(|(own, first)| held.pending_of(own, first)).take(request.count)
        {
            count += 1;
            match entries.get(pending.id) {
                Some(entry) => {
                    reply_entry(reply, entry);
                    deliveries.push(Delivery { at_ms: now_ms, count: one_more(pending.count), ..pending });
                }
                None => reply_deleted(reply, pending.id),
            }
        }
        head.set(reply, count);
    } else {
        let head = LateCount::array(reply);
        let mut count = 0;
        let counts = Counts::of(stream);
        let mut idle = BinaryHeap::new();
        if let Some(until_ms) = request.claim_ms.and_then(|ms| now_ms.checked_sub(ms)) {
            let pending = held.pending_from(StreamId::ZERO).filter(|(one, _)| one.at_ms <= until_ms);
            idle.extend(
                pending.map(|(one, _)| Reverse((one.at_ms, held.turn_of(one.id), one.id, one.count))),
            );
        }
        let claimed = std::iter::from_fn(|| idle.pop()).filter_map(|Reverse((at_ms, _, id, count))| {
            Some((entries.get(id)?, Some((now_ms - at_ms, count))))
        });
        let first =
            cursor.last_id.next().filter(|first| entries.last().is_some_and(|last| *first <= last.id));
        let new = first.into_iter().flat_map(|first| entries.iter_from(first)).map(|entry| (entry, None));
        for (entry, before) in claimed.chain(new).take(request.count) {
            let (idle_ms, delivered) = before.unwrap_or_default();
            if before.is_none() {
                cursor = counts.advance(cursor, entry.id);
            }
            if before.is_some() || request.expects_ack {
                deliveries.push(Delivery { id: entry.id, at_ms: now_ms, count: one_more(delivered) });
            }
            if request.claim_ms.is_some() {
                reply.array(4);
                super::reply_id_and_fields(reply, entry);
                reply.integer(idle_ms as i64);
                reply.integer(super::signed(delivered));
            } else {
                reply_entry(reply, entry);
            }
            count += 1;
            if reply.is_over() {
                break;
            }
        }
        head.set(reply, count);
    }
    let has_delivered = start == Start::Undelivered && deliveries.some().is_some();
    let has_advanced = cursor != held.cursor;
    let changes = [
        consumer_change(held, (group, consumer), now_ms, has_delivered),
        has_advanced.then_some(StreamChange::Group { group, cursor }),
        deliveries.some().map(|deliveries| StreamChange::Pending { group, consumer, deliveries }),
    ];
    change_all(exec, (at, key), changes.into_iter().flatten(), reserved)?;
    Ok(has_advanced || has_delivered || start != Start::Undelivered)
}

/// Writes a pending entry that is no longer in the stream.
fn reply_deleted(reply: &mut ReplyWriter<'_>, id: StreamId) {
    reply.array(2);
    reply_id(reply, id);
    reply.null_array();
}
