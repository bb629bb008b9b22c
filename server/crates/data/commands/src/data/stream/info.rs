//! XINFO.

use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_store::{Consumer, Group, Idempotence, Stream, StreamId};

use super::id::reply_id;
use super::lag::Counts;
use super::{
    StreamError, StreamOutcome, check_arity, is, read_stream, reply_entries, reply_entry, shown, signed,
};
use crate::data::exec::{Exec, integer};
use crate::error::CommandError;

/// Entries and pending entries that `XINFO STREAM ... FULL` lists unless `COUNT` says otherwise.
const FULL_COUNT_DEFAULT: usize = 10;

/// `XINFO STREAM key [FULL [COUNT count]]`, `XINFO GROUPS key`, `XINFO CONSUMERS key group`
pub(super) fn xinfo(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let subcommand = argv.get(1);
    let fits = match subcommand {
        name if is(name, "STREAM") => argv.len() >= 3,
        name if is(name, "GROUPS") => argv.len() == 3,
        name if is(name, "CONSUMERS") => argv.len() == 4,
        name => return Err(CommandError::unknown_subcommand("XINFO", name).into()),
    };
    check_arity(argv, fits)?;
    let (at, key) = exec.key_of_any_slot(argv, 2);
    let stream = read_stream!(exec, at, key)?.ok_or(CommandError::NoSuchKey)?;
    let reply = &mut exec.reply;
    if is(subcommand, "GROUPS") {
        groups(reply, stream);
    } else if is(subcommand, "CONSUMERS") {
        let name = argv.get(3);
        let group = stream
            .groups()
            .get(name)
            .ok_or_else(|| StreamError::NoGroup { key: shown(key), group: shown(name) })?;
        consumers(reply, group, exec.now.unix_ms);
    } else {
        match argv.len() {
            3 => summary(reply, stream),
            4 if is(argv.get(3), "FULL") => full(reply, stream, FULL_COUNT_DEFAULT),
            6 if is(argv.get(3), "FULL") && is(argv.get(4), "COUNT") => {
                let count = usize::try_from(integer(argv.get(5))?).unwrap_or(FULL_COUNT_DEFAULT);
                full(reply, stream, if count == 0 { usize::MAX } else { count });
            }
            _ => {
                return Err(StreamError::SubcommandSyntax {
                    command: "XINFO",
                    subcommand: shown(subcommand),
                });
            }
        }
    }
    Ok(())
}

/// Begins a map with the fields that both forms of `XINFO STREAM` have; `more` fields follow.
fn header(reply: &mut ReplyWriter<'_>, stream: &Stream, more: usize) {
    let entries = stream.entries();
    // Some clients for Redis 7 fail on a field that they do not know, so only a stream with producers has their fields.
    reply.map(7 + stream.producers().map_or(0, |_| 6) + more);
    count(reply, "length", entries.len());
    // There is no radix tree: both fields count blocks.
    count(reply, "radix-tree-keys", entries.block_count());
    count(reply, "radix-tree-nodes", entries.block_count() + 1);
    id(reply, "last-generated-id", stream.header.last_id);
    id(reply, "max-deleted-entry-id", stream.header.max_deleted_id);
    number(reply, "entries-added", Some(signed(stream.header.entries_added)));
    id(reply, "recorded-first-entry-id", entries.first().map_or(StreamId::ZERO, |entry| entry.id));
    if let Some(producers) = stream.producers() {
        let Idempotence { window, added, duplicates } = producers.idempotence;
        number(reply, "idmp-duration", Some(signed(window.duration_s)));
        number(reply, "idmp-maxsize", Some(signed(window.messages)));
        count(reply, "pids-tracked", producers.by_name().len());
        count(reply, "iids-tracked", producers.message_count());
        number(reply, "iids-added", Some(signed(added)));
        number(reply, "iids-duplicates", Some(signed(duplicates)));
    }
}

fn summary(reply: &mut ReplyWriter<'_>, stream: &Stream) {
    header(reply, stream, 3);
    count(reply, "groups", stream.groups().len());
    for (name, entry) in [("first-entry", stream.entries().first()), ("last-entry", stream.entries().last())]
    {
        reply.bulk(name.as_bytes());
        match entry {
            Some(entry) => reply_entry(reply, entry),
            None => reply.null(),
        }
    }
}

fn full(reply: &mut ReplyWriter<'_>, stream: &Stream, count_max: usize) {
    header(reply, stream, 2);
    reply.bulk(b"entries");
    reply_entries(reply, stream.entries().iter_from(StreamId::ZERO).take(count_max));
    list(reply, "groups", stream.groups().len());
    for (name, group) in stream.groups().iter() {
        let has_released = group.released_len() > 0;
        named(reply, name, 6 + usize::from(has_released));
        progress(reply, stream, group);
        count(reply, "pel-count", group.pending_len());
        if has_released {
            count(reply, "nacked-count", group.released_len());
        }
        list(reply, "pending", group.pending_len().min(count_max));
        for (delivery, consumer) in group.pending_from(StreamId::ZERO).take(count_max) {
            reply.array(4);
            reply_id(reply, delivery.id);
            reply.bulk(consumer.unwrap_or_default());
            reply.integer(signed(delivery.at_ms));
            reply.integer(signed(delivery.count));
        }
        list(reply, "consumers", group.consumers().len());
        for (name, consumer) in group.consumers().iter() {
            named(reply, name, 4);
            full_consumer(reply, group, consumer, count_max);
        }
    }
}

fn full_consumer(reply: &mut ReplyWriter<'_>, group: &Group, consumer: &Consumer, count_max: usize) {
    number(reply, "seen-time", Some(signed(consumer.times.seen_ms)));
    number(reply, "active-time", Some(consumer.times.active_ms.map_or(-1, signed)));
    count(reply, "pel-count", consumer.pending_len());
    list(reply, "pending", consumer.pending_len().min(count_max));
    for delivery in group.pending_of(consumer, StreamId::ZERO).take(count_max) {
        reply.array(3);
        reply_id(reply, delivery.id);
        reply.integer(signed(delivery.at_ms));
        reply.integer(signed(delivery.count));
    }
}

fn groups(reply: &mut ReplyWriter<'_>, stream: &Stream) {
    reply.array(stream.groups().len());
    for (name, group) in stream.groups().iter() {
        named(reply, name, 5);
        count(reply, "consumers", group.consumers().len());
        count(reply, "pending", group.pending_len());
        progress(reply, stream, group);
    }
}

fn consumers(reply: &mut ReplyWriter<'_>, group: &Group, now_ms: u64) {
    let since = |at_ms: u64| signed(now_ms.saturating_sub(at_ms));
    reply.array(group.consumers().len());
    for (name, consumer) in group.consumers().iter() {
        named(reply, name, 3);
        count(reply, "pending", consumer.pending_len());
        number(reply, "idle", Some(since(consumer.times.seen_ms)));
        number(reply, "inactive", Some(consumer.times.active_ms.map_or(-1, since)));
    }
}

/// Three fields that say how far a group has read.
fn progress(reply: &mut ReplyWriter<'_>, stream: &Stream, group: &Group) {
    id(reply, "last-delivered-id", group.cursor.last_id);
    number(reply, "entries-read", group.cursor.entries_read.map(signed));
    number(reply, "lag", Counts::of(stream).lag(group.cursor));
}

/// Begins a map with a name; `more` fields follow.
fn named(reply: &mut ReplyWriter<'_>, name: &[u8], more: usize) {
    reply.map(1 + more);
    reply.bulk(b"name");
    reply.bulk(name);
}

fn list(reply: &mut ReplyWriter<'_>, field: &str, len: usize) {
    reply.bulk(field.as_bytes());
    reply.array(len);
}

fn id(reply: &mut ReplyWriter<'_>, field: &str, id: StreamId) {
    reply.bulk(field.as_bytes());
    reply_id(reply, id);
}

fn count(reply: &mut ReplyWriter<'_>, field: &str, count: usize) {
    number(reply, field, Some(count as i64));
}

fn number(reply: &mut ReplyWriter<'_>, field: &str, number: Option<i64>) {
    reply.bulk(field.as_bytes());
    match number {
        Some(number) => reply.integer(number),
        None => reply.null(),
    }
}
