//! Changes to streams, and their encoding.
//!
//! A kind byte, then fields. Numbers are varints; `maybe` is 0, or 1 and a number; `id` and rows are described in `rows`.
//!
//! ```text
//! 1 append         len entries
//! 2 remove         len ids
//! 3 trim           id
//! 4 header         last id  greatest deleted id  entries added
//! 5 group          len group  last id  maybe entries read
//! 6 drop group     len group
//! 7 consumer       len group  len consumer  seen ms  maybe active ms
//! 8 new consumer   as 7
//! 9 drop consumer  len group  len consumer
//! 10 pending       len group  len consumer  len deliveries
//! 11 ack           len group  len ids
//! 12 release       len group  len releases
//! 13 idempotence   seconds  messages  added  duplicates
//! 14 remember      len producer  len message  id
//! 15 forget        len ids
//! 16 no producers
//! ```

use carousel_protocol::varint::{VARINT_BYTES_MAX, put_varint};
use carousel_store::{
    ConsumerTimes, Delivery, GroupCursor, Idempotence, KeyHasher, Message, Release, Stream, StreamHeader,
    StreamId, Table, Window,
};

use super::codec::{EffectError, EffectIter, put_bytes};
use super::rows::{NewEntry, Row, Rows, put_id};

const APPEND: u8 = 1;
const REMOVE: u8 = 2;
const TRIM: u8 = 3;
const HEADER: u8 = 4;
const GROUP: u8 = 5;
const DROP_GROUP: u8 = 6;
const CONSUMER: u8 = 7;
const NEW_CONSUMER: u8 = 8;
const DROP_CONSUMER: u8 = 9;
const PENDING: u8 = 10;
const ACK: u8 = 11;
const RELEASE: u8 = 12;
const IDEMPOTENCE: u8 = 13;
const REMEMBER: u8 = 14;
const FORGET: u8 = 15;
const DROP_PRODUCERS: u8 = 16;

/// One change to a stream.
///
/// Only [`Self::Append`] and [`Self::Header`] make a missing stream; any other change to a missing stream or group does
/// nothing. A copy that has only a part of a stream can therefore apply every change but an append beyond that part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamChange<'a> {
    /// Entries were added at the end. The header follows.
    Append {
        /// The entries, by ascending id.
        entries: Rows<'a, NewEntry>,
    },
    /// Entries were deleted. The header's greatest deleted id follows.
    Remove {
        /// Their ids.
        ids: Rows<'a, StreamId>,
    },
    /// The first entries are gone.
    Trim {
        /// The last id that is gone.
        through: StreamId,
    },
    /// The stream has this header now.
    Header(StreamHeader),
    /// A group exists and has read this far.
    Group {
        /// Its name.
        group: &'a [u8],
        /// How far it has read.
        cursor: GroupCursor,
    },
    /// A group is gone.
    DropGroup {
        /// Its name.
        group: &'a [u8],
    },
    /// A consumer exists and has these times.
    Consumer {
        /// The name of its group.
        group: &'a [u8],
        /// Its name.
        consumer: &'a [u8],
        /// When it was last used.
        times: ConsumerTimes,
        /// Whether the command made it. Only notifications depend on this.
        is_new: bool,
    },
    /// A consumer is gone, with its pending entries.
    DropConsumer {
        /// The name of its group.
        group: &'a [u8],
        /// Its name.
        consumer: &'a [u8],
    },
    /// Entries are pending for a consumer, whoever had them before.
    Pending {
        /// The name of its group.
        group: &'a [u8],
        /// Its name.
        consumer: &'a [u8],
        /// The entries.
        deliveries: Rows<'a, Delivery>,
    },
    /// Entries are no longer pending in a group.
    Ack {
        /// Its name.
        group: &'a [u8],
        /// The entries.
        ids: Rows<'a, StreamId>,
    },
    /// Entries are pending without a consumer, whoever had them before.
    Release {
        /// The name of their group.
        group: &'a [u8],
        /// The entries.
        releases: Rows<'a, Release>,
    },
    /// The stream has these settings and counters for idempotent producers.
    Idempotence(Idempotence),
    /// A message is remembered, in place of any with the same name or entry.
    Remember(Message<'a>),
    /// Messages are forgotten.
    Forget {
        /// Their entries.
        ids: Rows<'a, StreamId>,
    },
    /// All messages are forgotten, with the settings and counters.
    DropProducers,
}

impl<'a> StreamChange<'a> {
    /// Whether it changes only consumer groups or producers. As in Redis, that is no change of the key for `WATCH` and client
    /// caches.
    pub(crate) fn is_bookkeeping(&self) -> bool {
        !matches!(self, Self::Append { .. } | Self::Remove { .. } | Self::Trim { .. } | Self::Header(_))
    }

    /// Whether it can end the wait of a blocked reader.
    pub(super) fn may_wake(&self) -> bool {
        matches!(
            self,
            Self::Append { .. }
                | Self::Header(_)
                | Self::Group { .. }
                | Self::DropGroup { .. }
                | Self::Release { .. }
        )
    }

    /// An upper bound on the bytes of its effect on a key.
    pub(crate) fn bytes_max(&self, key: &[u8]) -> usize {
        let named = match self {
            Self::Append { entries } => entries.0.len(),
            Self::Remove { ids } | Self::Forget { ids } => ids.0.len(),
            Self::Trim { .. } | Self::Header(_) | Self::Idempotence(_) | Self::DropProducers => 0,
            Self::Release { group, releases } => group.len() + releases.0.len(),
            Self::Remember(message) => message.producer.len() + message.name.len(),
            Self::Group { group, .. } | Self::DropGroup { group } => group.len(),
            Self::Consumer { group, consumer, .. } | Self::DropConsumer { group, consumer } => {
                group.len() + consumer.len()
            }
            Self::Pending { group, consumer, deliveries } => {
                group.len() + consumer.len() + deliveries.0.len()
            }
            Self::Ack { group, ids } => group.len() + ids.0.len(),
        };
        key.len() + named + 7 * VARINT_BYTES_MAX
    }

    /// Applies the change to a key of the table; returns how many entries are gone or acknowledged.
    pub(super) fn apply(&self, table: &mut Table, hasher: &KeyHasher, hash: u64, key: &[u8]) -> usize {
        table.change_stream(hash, key, |stream| self.apply_to(stream)).unwrap_or_else(|| {
            if matches!(self, Self::Append { .. } | Self::Header(_)) {
                table.make_stream(hasher, hash, key);
                table.change_stream(hash, key, |stream| self.apply_to(stream));
            }
            0
        })
    }

    fn apply_to(&self, stream: &mut Stream) -> usize {
        match *self {
            Self::Append { entries } => {
                entries.iter().for_each(|(id, items)| stream.append(id, items.pairs()))
            }
            Self::Remove { ids } => return ids.iter().filter(|id| stream.remove(*id)).count(),
            Self::Trim { through } => return stream.trim(through),
            Self::Header(header) => stream.header = header,
            Self::Group { group, cursor } => stream.set_group(group, cursor),
            Self::DropGroup { group } => stream.remove_group(group),
            Self::Consumer { group, consumer, times, .. } => {
                stream.change_group(group, |group| group.set_consumer(consumer, times));
            }
            Self::DropConsumer { group, consumer } => {
                stream.change_group(group, |group| group.remove_consumer(consumer));
            }
            Self::Pending { group, consumer, deliveries } => {
                stream.change_group(group, |group| group.set_pending(consumer, deliveries.iter()));
            }
            Self::Ack { group, ids } => {
                let acknowledged = stream
                    .change_group(group, |group| ids.iter().filter(|id| group.acknowledge(*id)).count());
                return acknowledged.unwrap_or(0);
            }
            Self::Release { group, releases } => {
                stream
                    .change_group(group, |group| releases.iter().for_each(|release| group.release(release)));
            }
            Self::Idempotence(idempotence) => stream.producers_mut().idempotence = idempotence,
            Self::Remember(message) => stream.producers_mut().remember(message),
            Self::Forget { .. } if stream.producers().is_none() => {}
            Self::Forget { ids } => ids.iter().for_each(|id| stream.producers_mut().forget(id)),
            Self::DropProducers => stream.remove_producers(),
        }
        0
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut begin = |kind: u8, parts: &[&[u8]]| {
            out.push(kind);
            parts.iter().for_each(|part| put_bytes(out, part));
        };
        match *self {
            Self::Append { entries } => begin(APPEND, &[entries.0]),
            Self::Remove { ids } => begin(REMOVE, &[ids.0]),
            Self::Trim { through } => {
                begin(TRIM, &[]);
                put_id(out, through);
            }
            Self::Header(header) => {
                begin(HEADER, &[]);
                put_id(out, header.last_id);
                put_id(out, header.max_deleted_id);
                put_varint(out, header.entries_added);
            }
            Self::Group { group, cursor } => {
                begin(GROUP, &[group]);
                put_id(out, cursor.last_id);
                put_maybe(out, cursor.entries_read);
            }
            Self::DropGroup { group } => begin(DROP_GROUP, &[group]),
            Self::Consumer { group, consumer, times, is_new } => {
                begin(if is_new { NEW_CONSUMER } else { CONSUMER }, &[group, consumer]);
                put_varint(out, times.seen_ms);
                put_maybe(out, times.active_ms);
            }
            Self::DropConsumer { group, consumer } => begin(DROP_CONSUMER, &[group, consumer]),
            Self::Pending { group, consumer, deliveries } => begin(PENDING, &[group, consumer, deliveries.0]),
            Self::Ack { group, ids } => begin(ACK, &[group, ids.0]),
            Self::Release { group, releases } => begin(RELEASE, &[group, releases.0]),
            Self::Idempotence(Idempotence { window, added, duplicates }) => {
                begin(IDEMPOTENCE, &[]);
                for number in [window.duration_s, window.messages, added, duplicates] {
                    put_varint(out, number);
                }
            }
            Self::Remember(Message { producer, name, id }) => {
                begin(REMEMBER, &[producer, name]);
                put_id(out, id);
            }
            Self::Forget { ids } => begin(FORGET, &[ids.0]),
            Self::DropProducers => begin(DROP_PRODUCERS, &[]),
        }
    }

    pub(super) fn decode(from: &mut EffectIter<'a>) -> Result<Self, EffectError> {
        Ok(match from.byte()? {
            APPEND => {
                let entries = rows::<NewEntry>(from)?;
                for (_, items) in entries.iter() {
                    let count = items.checked_count().ok_or(EffectError::Items)?;
                    if count == 0 || !count.is_multiple_of(2) {
                        return Err(EffectError::Items);
                    }
                }
                Self::Append { entries }
            }
            REMOVE => Self::Remove { ids: rows(from)? },
            TRIM => Self::Trim { through: id(from)? },
            HEADER => Self::Header(StreamHeader {
                last_id: id(from)?,
                max_deleted_id: id(from)?,
                entries_added: from.varint()?,
            }),
            GROUP => Self::Group {
                group: from.bytes()?,
                cursor: GroupCursor { last_id: id(from)?, entries_read: maybe(from)? },
            },
            DROP_GROUP => Self::DropGroup { group: from.bytes()? },
            kind @ (CONSUMER | NEW_CONSUMER) => Self::Consumer {
                group: from.bytes()?,
                consumer: from.bytes()?,
                times: ConsumerTimes { seen_ms: from.varint()?, active_ms: maybe(from)? },
                is_new: kind == NEW_CONSUMER,
            },
            DROP_CONSUMER => Self::DropConsumer { group: from.bytes()?, consumer: from.bytes()? },
            PENDING => {
                Self::Pending { group: from.bytes()?, consumer: from.bytes()?, deliveries: rows(from)? }
            }
            ACK => Self::Ack { group: from.bytes()?, ids: rows(from)? },
            RELEASE => Self::Release { group: from.bytes()?, releases: rows(from)? },
            IDEMPOTENCE => Self::Idempotence(Idempotence {
                window: Window { duration_s: from.varint()?, messages: from.varint()? },
                added: from.varint()?,
                duplicates: from.varint()?,
            }),
            REMEMBER => {
                Self::Remember(Message { producer: from.bytes()?, name: from.bytes()?, id: id(from)? })
            }
            FORGET => Self::Forget { ids: rows(from)? },
            DROP_PRODUCERS => Self::DropProducers,
            other => return Err(EffectError::UnknownKind(other)),
        })
    }
}

fn put_maybe(out: &mut Vec<u8>, number: Option<u64>) {
    out.push(number.is_some().into());
    if let Some(number) = number {
        put_varint(out, number);
    }
}

fn maybe(from: &mut EffectIter<'_>) -> Result<Option<u64>, EffectError> {
    match from.byte()? {
        0 => Ok(None),
        1 => from.varint().map(Some),
        _ => Err(EffectError::Items),
    }
}

fn id(from: &mut EffectIter<'_>) -> Result<StreamId, EffectError> {
    Ok(StreamId { ms: from.varint()?, seq: from.varint()? })
}

fn rows<'a, T: Row>(from: &mut EffectIter<'a>) -> Result<Rows<'a, T>, EffectError> {
    Rows::checked(from.bytes()?).ok_or(EffectError::Items)
}
