//! A stream as the changes that make it, in pieces: entries, header, then each group with its consumers and their pending
//! entries and its released ones, then the producers.

use carousel_store::{Delivery, Release, Stream, StreamId};
use serde::{Deserialize, Serialize};

use crate::effect::{NewEntry, RowsBuf, StreamChange};

/// What finding a row costs beside its bytes, as a budget counts.
const ROW_COST: usize = 32;

/// Where a walk through a stream stands. Groups and consumers are walked in the order of their numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamPosition {
    /// At the entries from this id on.
    Entries(#[serde(with = "EncodedId")] StreamId),
    /// At the groups from this number on.
    Groups(u32),
    /// In a group, at the consumers from the second number on.
    Consumers(u32, u32),
    /// In a group and a consumer, at the pending entries from this id on.
    Pending(u32, u32, #[serde(with = "EncodedId")] StreamId),
    /// In a group, at the released entries from this id on.
    Released(u32, #[serde(with = "EncodedId")] StreamId),
    /// At the remembered messages from this id on.
    Messages(#[serde(with = "EncodedId")] StreamId),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "StreamId")]
struct EncodedId {
    ms: u64,
    seq: u64,
}

impl StreamPosition {
    /// Before everything.
    pub const START: Self = Self::Entries(StreamId::ZERO);

    /// What a copy that has the stream up to here must apply of a change.
    ///
    /// That is all but new entries ahead of the walk. A change to a group ahead of the walk leaves the copy with a true
    /// part of that group, and the walk gives the whole group later.
    pub fn passed(self, change: StreamChange<'_>) -> Option<StreamChange<'_>> {
        match (self, change) {
            (Self::Entries(next), StreamChange::Append { entries }) => {
                entries.before(next).map(|entries| StreamChange::Append { entries })
            }
            _ => Some(change),
        }
    }
}

/// Gives `write` the changes from a position on until they cost `budget`. Each change also costs `key_bytes`. Returns the
/// cost and the next position.
pub(super) fn next_changes(
    stream: &Stream,
    from: StreamPosition,
    budget: usize,
    key_bytes: usize,
    write: &mut dyn FnMut(StreamChange<'_>),
) -> (usize, Option<StreamPosition>) {
    let mut cost = 0;
    let mut next = Some(from);
    while let Some(from) = next.filter(|_| cost < budget.max(1)) {
        let left = budget - cost;
        cost += ROW_COST + key_bytes;
        next = step(stream, from, left, &mut cost, write);
    }
    (cost, next)
}

fn step(
    stream: &Stream,
    from: StreamPosition,
    budget: usize,
    cost: &mut usize,
    write: &mut dyn FnMut(StreamChange<'_>),
) -> Option<StreamPosition> {
    let groups = stream.groups();
    Some(match from {
        StreamPosition::Entries(id) => {
            let mut rows = RowsBuf::<NewEntry>::default();
            let mut count = 0;
            let mut entries = stream.entries().iter_from(id);
            for entry in entries.by_ref() {
                rows.push(entry.id, entry.items());
                count += 1;
                if rows.len_bytes() + count * ROW_COST >= budget {
                    break;
                }
            }
            *cost += rows.len_bytes() + count * ROW_COST;
            rows.some().into_iter().for_each(|entries| write(StreamChange::Append { entries }));
            match entries.next() {
                Some(entry) => StreamPosition::Entries(entry.id),
                None => {
                    write(StreamChange::Header(stream.header));
                    StreamPosition::Groups(0)
                }
            }
        }
        StreamPosition::Groups(from) => {
            let Some((number, group, held)) = groups.next_from(from) else {
                write(StreamChange::Idempotence(stream.producers()?.idempotence));
                return Some(StreamPosition::Messages(StreamId::ZERO));
            };
            *cost += group.len();
            write(StreamChange::Group { group, cursor: held.cursor });
            StreamPosition::Consumers(number, 0)
        }
        StreamPosition::Consumers(at, from) => {
            let found =
                groups.at(at).and_then(|(group, held)| Some((group, held.consumers().next_from(from)?)));
            let Some((group, (number, consumer, held))) = found else {
                return Some(match groups.at(at).is_some_and(|(_, held)| held.released_len() > 0) {
                    true => StreamPosition::Released(at, StreamId::ZERO),
                    false => StreamPosition::Groups(at + 1),
                });
            };
            *cost += group.len() + consumer.len();
            write(StreamChange::Consumer { group, consumer, times: held.times, is_new: false });
            StreamPosition::Pending(at, number, StreamId::ZERO)
        }
        StreamPosition::Pending(at, number, id) => {
            let behind = StreamPosition::Consumers(at, number + 1);
            let Some((group, held)) = groups.at(at) else { return Some(behind) };
            let Some((consumer, owner)) = held.consumers().at(number) else { return Some(behind) };
            let names = group.len() + consumer.len();
            let count = budget.max(names) / (2 * ROW_COST) + 1;
            let mut pending = held.pending_of(owner, id);
            let rows: RowsBuf<Delivery> =
                pending.by_ref().take(count).inspect(|_| *cost += 2 * ROW_COST).collect();
            if let Some(deliveries) = rows.some() {
                *cost += names;
                write(StreamChange::Pending { group, consumer, deliveries });
            }
            pending.next().map_or(behind, |next| StreamPosition::Pending(at, number, next.id))
        }
        StreamPosition::Released(at, id) => {
            let behind = StreamPosition::Groups(at + 1);
            let Some((group, held)) = groups.at(at) else { return Some(behind) };
            let count = budget.max(group.len()) / (2 * ROW_COST) + 1;
            let mut released = held.released_from(id);
            let rows: RowsBuf<Release> =
                released.by_ref().take(count).inspect(|_| *cost += 2 * ROW_COST).collect();
            if let Some(releases) = rows.some() {
                *cost += group.len();
                write(StreamChange::Release { group, releases });
            }
            released.next().map_or(behind, |next| StreamPosition::Released(at, next.id))
        }
        StreamPosition::Messages(id) => {
            let message = stream.producers()?.messages_from(id).next()?;
            *cost += message.producer.len() + message.name.len();
            write(StreamChange::Remember(message));
            StreamPosition::Messages(message.id.next()?)
        }
    })
}
