//! Commands for a change of a stream. No command sets a consumer's idle times, so those differ on a follower. A follower
//! has no idempotent producers, and its released entries have a consumer.

use carousel_commands::StreamChange;
use carousel_store::rdb::RELEASED_CONSUMER;
use carousel_store::{Delivery, Release, Stream, StreamId};

use super::{Emit, Translation, with_items};
use crate::data::loader::claim_command;

pub fn translate(key: &[u8], change: StreamChange<'_>, before: &Stream, emit: &mut Emit<'_>) -> Translation {
    let has_group = |group| before.groups().get(group).is_some();
    match change {
        StreamChange::Append { entries } if entries.iter().all(|(id, _)| id > before.header.last_id) => {
            for (id, pairs) in entries.iter() {
                with_items(&[b"XADD", key, id.to_string().as_bytes()], pairs.iter(), emit);
            }
        }
        StreamChange::Remove { ids } => with_ids(&[b"XDEL", key], ids.iter(), emit),
        StreamChange::Trim { through } => match through.next() {
            Some(first) => emit(&[b"XTRIM", key, b"MINID", first.to_string().as_bytes()]),
            None => emit(&[b"XTRIM", key, b"MAXLEN", b"0"]),
        },
        StreamChange::Group { group, cursor } => {
            let action: &[u8] = if has_group(group) { b"SETID" } else { b"CREATE" };
            let last = cursor.last_id.to_string();
            let read =
                cursor.entries_read.map_or("-1".to_owned(), |read| read.min(i64::MAX as u64).to_string());
            emit(&[b"XGROUP", action, key, group, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()]);
        }
        StreamChange::DropGroup { group } => emit(&[b"XGROUP", b"DESTROY", key, group]),
        StreamChange::Consumer { group, consumer, .. } => {
            if before.groups().get(group).is_some_and(|held| held.consumers().get(consumer).is_none()) {
                emit(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer]);
            }
        }
        StreamChange::DropConsumer { group, consumer } if has_group(group) => {
            emit(&[b"XGROUP", b"DELCONSUMER", key, group, consumer]);
        }
        // `XCLAIM` drops a pending entry that has been deleted from the stream.
        StreamChange::Pending { group, consumer, deliveries }
            if has_group(group)
                && deliveries.iter().all(|delivery| before.entries().get(delivery.id).is_some()) =>
        {
            for delivery in deliveries.iter() {
                let count = delivery.count.min(i64::MAX as u64);
                claim_command(key, group, consumer, Delivery { count, ..delivery }, &mut *emit);
            }
        }
        StreamChange::Release { group, releases }
            if has_group(group)
                && releases.iter().all(|release| before.entries().get(release.id).is_some()) =>
        {
            for Release { id, count, .. } in releases.iter() {
                let delivery = Delivery { id, at_ms: 0, count: count.min(i64::MAX as u64) };
                claim_command(key, group, RELEASED_CONSUMER.as_bytes(), delivery, &mut *emit);
            }
        }
        StreamChange::Idempotence(_)
        | StreamChange::Remember(_)
        | StreamChange::Forget { .. }
        | StreamChange::DropProducers => {}
        StreamChange::Ack { group, ids } => with_ids(&[b"XACK", key, group], ids.iter(), emit),
        StreamChange::Header(header) if header == before.header => {}
        // `XSETID` refuses some headers that a stream can have.
        StreamChange::Header(_)
        | StreamChange::Append { .. }
        | StreamChange::DropConsumer { .. }
        | StreamChange::Release { .. }
        | StreamChange::Pending { .. } => {
            return Translation::NeedsValue;
        }
    }
    Translation::Done
}

fn with_ids(head: &[&[u8]], ids: impl Iterator<Item = StreamId>, emit: &mut Emit<'_>) {
    let texts: Vec<_> = ids.map(|id| id.to_string()).collect();
    with_items(head, texts.iter().map(String::as_bytes), emit);
}
