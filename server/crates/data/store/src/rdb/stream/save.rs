//! From a stream to a payload, in pieces.

use super::super::kind;
use super::super::listpack::ListpackWriter;
use super::super::save::{put_len, put_text};
use super::{RELEASED_CONSUMER, SAME_NAMES, UNKNOWN};
use crate::packed::Item;
use crate::structures::stream::{Block, ConsumerTimes, Group, Producers, Stream, StreamEntry, StreamId};

/// Where the payload of a stream continues. The stream must not change between two pieces.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamSavePosition {
    next: Next,
    /// Chosen with the first piece.
    kind: Option<u8>,
}

/// Groups and consumers are named by their numbers, from which on the next one is looked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Next {
    #[default]
    Start,
    Block(StreamId),
    Header,
    Group(u32),
    GroupPending(u32, StreamId),
    Consumer(u32, u32),
    ConsumerPending(u32, u32, StreamId),
    Producer(u32),
    Message(u32, StreamId),
}

/// Appends about `budget` bytes of a stream's payload, without its end; returns where the next piece begins.
pub fn save_stream_piece(
    stream: &Stream,
    from: StreamSavePosition,
    budget: usize,
    out: &mut Vec<u8>,
) -> Option<StreamSavePosition> {
    let end = out.len().saturating_add(budget);
    let mut next = from.next;
    let kind = from.kind.unwrap_or_else(|| kind_of(stream, kind::STREAM_5));
    loop {
        next = put_next(stream, next, kind, out)?;
        if out.len() >= end {
            return Some(StreamSavePosition { next, kind: Some(kind) });
        }
    }
}

/// Appends a stream's payload, without its end, for a server that reads no kind after `newest_kind`. The producers are
/// left out, and released entries go to [`RELEASED_CONSUMER`].
pub(crate) fn save_for_older(stream: &Stream, newest_kind: u8, out: &mut Vec<u8>) {
    let mut next = Some(Next::Start);
    let kind = kind_of(stream, newest_kind);
    while let Some(from) = next {
        next = put_next(stream, from, kind, out);
    }
}

/// The oldest kind that holds all of the stream, so that the most servers read it.
fn kind_of(stream: &Stream, newest_kind: u8) -> u8 {
    let needed = if stream.has_extras() {
        kind::STREAM_5
    } else if stream.groups().iter().any(|(_, group)| !group.consumers().is_empty()) {
        kind::STREAM_3
    } else {
        kind::STREAM_2
    };
    needed.min(newest_kind)
}

/// Appends one block, pending entry or message, or the head of a group, consumer or producer.
fn put_next(stream: &Stream, next: Next, kind: u8, out: &mut Vec<u8>) -> Option<Next> {
    let entries = stream.entries();
    let groups = stream.groups();
    Some(match next {
        Next::Start => {
            out.push(kind);
            put_len(out, entries.block_count() as u64);
            Next::Block(StreamId::ZERO)
        }
        Next::Block(from) => match entries.blocks_from(from).next() {
            Some(block) => {
                put_block(block, out);
                block.last_id().next().map_or(Next::Header, Next::Block)
            }
            None => Next::Header,
        },
        Next::Header => {
            put_len(out, entries.len() as u64);
            put_id(out, stream.header.last_id);
            put_id(out, entries.first().map_or(StreamId::ZERO, |entry| entry.id));
            put_id(out, stream.header.max_deleted_id);
            put_len(out, stream.header.entries_added.min(i64::MAX as u64));
            put_len(out, groups.len() as u64);
            Next::Group(0)
        }
        Next::Group(from) => {
            let Some((number, name, group)) = groups.next_from(from) else {
                return (kind == kind::STREAM_5).then(|| put_window(stream.producers(), out));
            };
            put_text(out, name);
            put_id(out, group.cursor.last_id);
            put_len(out, group.cursor.entries_read.map_or(UNKNOWN, |read| read.min(i64::MAX as u64)));
            put_len(out, group.pending_len() as u64);
            Next::GroupPending(number, StreamId::ZERO)
        }
        Next::GroupPending(number, from) => {
            let (_, group) = groups.at(number)?;
            let behind = group.pending_from(from).next().and_then(|(delivery, _)| {
                out.extend_from_slice(&delivery.id.to_bytes());
                out.extend_from_slice(&delivery.at_ms.to_le_bytes());
                put_len(out, delivery.count);
                delivery.id.next()
            });
            behind.map(|id| Next::GroupPending(number, id)).unwrap_or_else(|| {
                put_len(out, group.consumers().len() as u64 + u64::from(needs_stand_in(group, kind)));
                Next::Consumer(number, 0)
            })
        }
        Next::Consumer(group, from) => match groups.at(group)?.1.consumers().next_from(from) {
            Some((number, name, consumer)) => {
                let mut released = Vec::new();
                if kind < kind::STREAM_5 && name == RELEASED_CONSUMER.as_bytes() {
                    released = groups.at(group)?.1.released_in_turn();
                }
                put_consumer(name, consumer.times, kind, out);
                put_ids(&released, consumer.pending_len(), out);
                Next::ConsumerPending(group, number, StreamId::ZERO)
            }
            None => {
                put_released(groups.at(group)?.1, kind, out);
                Next::Group(group + 1)
            }
        },
        Next::ConsumerPending(group, number, from) => {
            let (_, consumer) = groups.at(group)?.1.consumers().at(number)?;
            let behind = consumer.pending_from(from).next().and_then(|id| {
                out.extend_from_slice(&id.to_bytes());
                id.next()
            });
            behind.map_or(Next::Consumer(group, number + 1), |id| Next::ConsumerPending(group, number, id))
        }
        Next::Producer(from) => {
            let producers = stream.producers();
            let Some((number, name, producer)) = producers.and_then(|all| all.by_name().next_from(from))
            else {
                let idempotence = producers.map(|all| all.idempotence).unwrap_or_default();
                put_len(out, idempotence.added);
                put_len(out, idempotence.duplicates);
                return None;
            };
            put_text(out, name);
            put_len(out, producer.message_count() as u64);
            Next::Message(number, StreamId::ZERO)
        }
        Next::Message(number, from) => {
            let (_, producer) = stream.producers()?.by_name().at(number)?;
            let behind = producer.messages_from(from).next().and_then(|(name, id)| {
                put_text(out, name);
                put_id(out, id);
                id.next()
            });
            behind.map_or(Next::Producer(number + 1), |id| Next::Message(number, id))
        }
    })
}

/// Appends what precedes the producers.
fn put_window(producers: Option<&Producers>, out: &mut Vec<u8>) -> Next {
    let window = producers.map(|all| all.idempotence.window).unwrap_or_default();
    put_len(out, window.duration_s);
    put_len(out, window.messages);
    put_len(out, producers.map_or(0, |all| all.by_name().len() as u64));
    Next::Producer(0)
}

/// Whether a consumer must be added to hold the group's released entries.
fn needs_stand_in(group: &Group, kind: u8) -> bool {
    kind < kind::STREAM_5
        && group.released_len() > 0
        && group.consumers().get(RELEASED_CONSUMER.as_bytes()).is_none()
}

fn put_released(group: &Group, kind: u8, out: &mut Vec<u8>) {
    if needs_stand_in(group, kind) {
        put_consumer(RELEASED_CONSUMER.as_bytes(), ConsumerTimes::default(), kind, out);
    } else if kind < kind::STREAM_5 {
        return;
    }
    put_ids(&group.released_in_turn(), 0, out);
}

fn put_consumer(name: &[u8], times: ConsumerTimes, kind: u8, out: &mut Vec<u8>) {
    put_text(out, name);
    out.extend_from_slice(&times.seen_ms.to_le_bytes());
    if kind >= kind::STREAM_3 {
        out.extend_from_slice(&times.active_ms.unwrap_or(u64::MAX).to_le_bytes());
    }
}

/// Begins a list of raw ids, of which `more` follow.
fn put_ids(ids: &[StreamId], more: usize, out: &mut Vec<u8>) {
    put_len(out, (ids.len() + more) as u64);
    ids.iter().for_each(|id| out.extend_from_slice(&id.to_bytes()));
}

fn put_block(block: &Block, out: &mut Vec<u8>) {
    let first = block.iter().next().expect("a block has entries");
    let mut pack = ListpackWriter::new();
    for count in [block.len(), 0, names(first).len()] {
        pack.integer(count as i64);
    }
    names(first).for_each(|name| pack.item(name));
    pack.integer(0);
    for entry in block.iter() {
        let fields = names(entry).len() as i64;
        let has_same_names = names(entry).len() == names(first).len()
            && names(entry).zip(names(first)).all(|(own, shared)| own == *shared.as_bytes());
        pack.integer(if has_same_names { SAME_NAMES } else { 0 });
        pack.integer(entry.id.ms.wrapping_sub(first.id.ms) as i64);
        pack.integer(entry.id.seq.wrapping_sub(first.id.seq) as i64);
        if has_same_names {
            entry.items().skip(1).step_by(2).for_each(|value| pack.item(value));
            pack.integer(fields + 3);
        } else {
            pack.integer(fields);
            entry.items().for_each(|item| pack.item(item));
            pack.integer(2 * fields + 4);
        }
    }
    put_text(out, &first.id.to_bytes());
    put_text(out, &pack.finish());
}

fn names(entry: StreamEntry<'_>) -> impl ExactSizeIterator<Item = Item<'_>> {
    entry.items().step_by(2)
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_len(out, id.ms);
    put_len(out, id.seq);
}
