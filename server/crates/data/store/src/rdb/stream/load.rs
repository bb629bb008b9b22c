//! From a payload to the parts of a stream.

use std::collections::BTreeSet;

use carousel_protocol::resp::number::parse_i64;

use super::super::kind;
use super::super::listpack::Listpack;
use super::super::load::LoadError;
use super::super::read::Reader;
use super::{DELETED, SAME_NAMES, UNKNOWN};
use crate::structures::stream::{
    ConsumerTimes, Delivery, GroupCursor, Idempotence, Message, Release, StreamHeader, StreamId, Window,
};

/// Unless it is configured otherwise, Redis puts a second entry only into a node that stays below this size.
const USUAL_NODE_BYTES: usize = 4096;
/// How many times its own bytes a node's shared names may take when they are written out. A usual node has at most 100
/// entries, so it never gets there.
const GROWTH_MAX: usize = 128;
/// The same for names that are longer than a usual node.
const LONG_NAMES_GROWTH_MAX: usize = 4;

/// A part of a stream. Entries come first, by ascending id; then the header; then each group, followed by its consumers,
/// each followed by its pending entries, and by its released entries. Remembered messages and their settings come last.
/// No name or id comes twice, except in messages.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum StreamPart<'a> {
    /// A field of the next entry, and its value.
    Field(&'a [u8], &'a [u8]),
    /// Ends an entry, which has at least one field.
    Entry(StreamId),
    /// The header.
    Header(StreamHeader),
    /// A group.
    Group(&'a [u8], GroupCursor),
    /// A consumer of the last group.
    Consumer(&'a [u8], ConsumerTimes),
    /// A pending entry of the last consumer.
    Pending(Delivery),
    /// A released entry of the last group.
    Released(Release),
    /// A message of an idempotent producer.
    Message(Message<'a>),
    /// The settings and counters of idempotent producers, unless the stream has never had one.
    Idempotence(Idempotence),
}

type Put<'p> = dyn FnMut(StreamPart<'_>) -> Result<(), LoadError> + 'p;

/// Reads a stream of one of the stream kinds. Later kinds only add to earlier ones.
pub(in crate::rdb) fn load(kind: u8, from: &mut Reader<'_>, put: &mut Put<'_>) -> Result<(), LoadError> {
    let mut seen = Seen { len: 0, last_id: StreamId::ZERO };
    for _ in 0..from.count()? {
        let base = from.string()?.as_bytes().try_into().map_err(|_| LoadError::Format)?;
        node(StreamId::from_bytes(base), from.string()?.as_bytes(), &mut seen, put)?;
    }
    let len = from.count()?;
    let mut header = StreamHeader { last_id: id(from)?, max_deleted_id: StreamId::ZERO, entries_added: len };
    if kind >= kind::STREAM_2 {
        // The first id follows from the entries.
        id(from)?;
        (header.max_deleted_id, header.entries_added) = (id(from)?, from.count()?);
    }
    require(len == seen.len && header.last_id >= seen.last_id)?;
    require((len..=i64::MAX as u64).contains(&header.entries_added))?;
    put(StreamPart::Header(header))?;
    let mut names = BTreeSet::new();
    for _ in 0..from.count()? {
        let name = from.string()?;
        require(names.insert(name.as_bytes().to_vec()))?;
        group(kind, name.as_bytes(), from, put)?;
    }
    if kind >= kind::STREAM_4 {
        producers(from, put)?;
    }
    Ok(())
}

fn producers(from: &mut Reader<'_>, put: &mut Put<'_>) -> Result<(), LoadError> {
    let window = Window { duration_s: from.count()?, messages: from.count()? };
    require(window == window.within_bounds())?;
    let count = from.count()?;
    for _ in 0..count {
        let producer = from.string()?;
        for _ in 0..from.count()? {
            let name = from.string()?;
            let message = Message { producer: producer.as_bytes(), name: name.as_bytes(), id: id(from)? };
            put(StreamPart::Message(message))?;
        }
    }
    let idempotence = Idempotence { window, added: from.count()?, duplicates: from.count()? };
    if count > 0 || idempotence != Idempotence::default() {
        put(StreamPart::Idempotence(idempotence))?;
    }
    Ok(())
}

/// The live entries so far.
struct Seen {
    len: u64,
    last_id: StreamId,
}

fn node(base: StreamId, bytes: &[u8], seen: &mut Seen, put: &mut Put<'_>) -> Result<(), LoadError> {
    let mut items = Listpack::new(bytes)?;
    let mut live = count(&mut items)?;
    let mut deleted = count(&mut items)?;
    let name_count = count(&mut items)?;
    let names = items.clone();
    let mut name_bytes = 0;
    for _ in 0..name_count {
        name_bytes += items.required()?.as_bytes().len();
    }
    // The shared names are written out for each entry that has them, so a small node can stand for very many bytes.
    let growth_max = if name_bytes > USUAL_NODE_BYTES { LONG_NAMES_GROWTH_MAX } else { GROWTH_MAX };
    let mut name_bytes_left = bytes.len().saturating_mul(growth_max);
    require(count(&mut items)? == 0)?;
    while live > 0 || deleted > 0 {
        let flags = integer(&mut items)?;
        let ms = base.ms.wrapping_add_signed(integer(&mut items)?);
        let id = StreamId { ms, seq: base.seq.wrapping_add_signed(integer(&mut items)?) };
        let is_live = flags & DELETED == 0;
        let has_same_names = flags & SAME_NAMES != 0;
        let left = if is_live { &mut live } else { &mut deleted };
        *left = left.checked_sub(1).ok_or(LoadError::Format)?;
        let fields = if has_same_names { name_count } else { count(&mut items)? };
        if is_live && has_same_names {
            name_bytes_left = name_bytes_left.checked_sub(name_bytes).ok_or(LoadError::TooLong)?;
        }
        let mut names = names.clone();
        for _ in 0..fields {
            let name = if has_same_names { names.required()? } else { items.required()? };
            let value = items.required()?;
            if is_live {
                put(StreamPart::Field(name.as_bytes(), value.as_bytes()))?;
            }
        }
        require(
            fields > 0 && count(&mut items)? == if has_same_names { fields + 3 } else { 2 * fields + 4 },
        )?;
        if is_live {
            require(id > seen.last_id)?;
            *seen = Seen { len: seen.len + 1, last_id: id };
            put(StreamPart::Entry(id))?;
        }
    }
    require(items.next()?.is_none())
}

fn group(kind: u8, name: &[u8], from: &mut Reader<'_>, put: &mut Put<'_>) -> Result<(), LoadError> {
    let last_id = id(from)?;
    let entries_read = if kind >= kind::STREAM_2 { from.count()? } else { UNKNOWN };
    let entries_read = (entries_read != UNKNOWN).then_some(entries_read);
    require(entries_read.is_none_or(|read| i64::try_from(read).is_ok()))?;
    put(StreamPart::Group(name, GroupCursor { last_id, entries_read }))?;
    let mut pending = PendingEntries::read(from)?;
    let mut names = BTreeSet::new();
    for _ in 0..from.count()? {
        let name = from.string()?;
        require(names.insert(name.as_bytes().to_vec()))?;
        let seen_ms = time(from)?.unwrap_or(0);
        let active_ms = if kind >= kind::STREAM_3 { time(from)? } else { Some(seen_ms) };
        put(StreamPart::Consumer(name.as_bytes(), ConsumerTimes { seen_ms, active_ms }))?;
        pending.assign(from)?.into_iter().try_for_each(|delivery| put(StreamPart::Pending(delivery)))?;
    }
    if kind >= kind::STREAM_5 {
        for (turn, Delivery { id, count, .. }) in (1..).zip(pending.assign(from)?) {
            put(StreamPart::Released(Release { id, turn, count }))?;
        }
    }
    require(pending.0.iter().all(|(_, is_assigned)| *is_assigned))
}

/// A group's pending entries by ascending id, each with whether it has been assigned to a consumer.
struct PendingEntries(Vec<(Delivery, bool)>);

impl PendingEntries {
    fn read(from: &mut Reader<'_>) -> Result<Self, LoadError> {
        let mut pending: Vec<(Delivery, bool)> = Vec::new();
        for _ in 0..from.count()? {
            let id = StreamId::from_bytes(from.array()?);
            require(pending.last().is_none_or(|(last, _)| last.id < id))?;
            pending.push((Delivery { id, at_ms: time(from)?.unwrap_or(0), count: from.count()? }, false));
        }
        Ok(Self(pending))
    }

    /// Reads a list of ids, and returns their entries. Each entry may be in only one such list.
    fn assign(&mut self, from: &mut Reader<'_>) -> Result<Vec<Delivery>, LoadError> {
        let mut deliveries = Vec::new();
        for _ in 0..from.count()? {
            let id = StreamId::from_bytes(from.array()?);
            let at = self.0.binary_search_by_key(&id, |(held, _)| held.id).map_err(|_| LoadError::Format)?;
            let (delivery, is_assigned) = &mut self.0[at];
            require(!std::mem::replace(is_assigned, true))?;
            deliveries.push(*delivery);
        }
        Ok(deliveries)
    }
}

fn require(holds: bool) -> Result<(), LoadError> {
    if holds { Ok(()) } else { Err(LoadError::Format) }
}

fn id(from: &mut Reader<'_>) -> Result<StreamId, LoadError> {
    Ok(StreamId { ms: from.count()?, seq: from.count()? })
}

/// A time; `None` for a negative one, which means never.
fn time(from: &mut Reader<'_>) -> Result<Option<u64>, LoadError> {
    Ok(u64::try_from(i64::from_le_bytes(from.array()?)).ok())
}

fn integer(items: &mut Listpack<'_>) -> Result<i64, LoadError> {
    parse_i64(items.required()?.as_bytes()).ok_or(LoadError::Format)
}

fn count(items: &mut Listpack<'_>) -> Result<u64, LoadError> {
    u64::try_from(integer(items)?).map_err(|_| LoadError::Format)
}
