//! From a stream to a payload, in pieces.

use super::super::kind;
use super::super::listpack::ListpackWriter;
use super::super::save::{put_len, put_text};
use super::{SAME_NAMES, UNKNOWN};
use crate::packed::Item;
use crate::structures::stream::{Block, Stream, StreamEntry, StreamId};

/// Where the payload of a stream continues. The stream must not change between two pieces.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamSavePosition(Next);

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
}

/// Appends about `budget` bytes of a stream's payload, without its end; returns where the next piece begins.
pub fn save_stream_piece(
    stream: &Stream,
    from: StreamSavePosition,
    budget: usize,
    out: &mut Vec<u8>,
) -> Option<StreamSavePosition> {
    let end = out.len().saturating_add(budget);
    let mut next = from.0;
    loop {
        next = put_next(stream, next, kind::STREAM_3, out)?;
        if out.len() >= end {
            return Some(StreamSavePosition(next));
        }
    }
}

/// Appends a stream's payload for Redis 7.0, without its end.
pub fn save_without_active_times(stream: &Stream, out: &mut Vec<u8>) {
    let mut next = Some(Next::Start);
    while let Some(from) = next {
        next = put_next(stream, from, kind::STREAM_2, out);
    }
}

/// Appends one block, pending entry or head of a group or consumer.
fn put_next(stream: &Stream, next: Next, newest_kind: u8, out: &mut Vec<u8>) -> Option<Next> {
    let (entries, groups) = (stream.entries(), stream.groups());
    Some(match next {
        Next::Start => {
            // Redis 7.0 reads the older kind, which lacks only a time of each consumer.
            let has_consumers = groups.iter().any(|(_, group)| !group.consumers().is_empty());
            out.push(if has_consumers { newest_kind } else { kind::STREAM_2 });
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
            let (number, name, group) = groups.next_from(from)?;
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
                put_len(out, group.consumers().len() as u64);
                Next::Consumer(number, 0)
            })
        }
        Next::Consumer(group, from) => match groups.at(group)?.1.consumers().next_from(from) {
            Some((number, name, consumer)) => {
                put_text(out, name);
                out.extend_from_slice(&consumer.times.seen_ms.to_le_bytes());
                if newest_kind == kind::STREAM_3 {
                    out.extend_from_slice(&consumer.times.active_ms.unwrap_or(u64::MAX).to_le_bytes());
                }
                put_len(out, consumer.pending_len() as u64);
                Next::ConsumerPending(group, number, StreamId::ZERO)
            }
            None => Next::Group(group + 1),
        },
        Next::ConsumerPending(group, number, from) => {
            let (_, consumer) = groups.at(group)?.1.consumers().at(number)?;
            let behind = consumer.pending_from(from).next().and_then(|id| {
                out.extend_from_slice(&id.to_bytes());
                id.next()
            });
            behind.map_or(Next::Consumer(group, number + 1), |id| Next::ConsumerPending(group, number, id))
        }
    })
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
