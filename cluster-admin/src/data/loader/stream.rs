//! The commands that write a large stream. Pure.
//!
//! Only `RESTORE` can set a consumer's idle times, or make a deleted entry pending. So the first command restores a
//! *skeleton*: the stream's groups, consumers, pending entries and producers, without any entry. `XADD` then adds the entries, and
//! `XSETID` sets the counters.
//!
//! Apart from producers and released entries, the skeleton has a bounded size. What does not fit follows as `XGROUP` and `XCLAIM`, which reset the idle times of
//! those consumers. `XCLAIM` needs its entry, so a deleted entry gets a *placeholder*, which is removed afterwards.

use std::collections::BTreeSet;

use carousel_store::rdb::{self, LoadError, Part, StreamPart};
use carousel_store::{ConsumerTimes, Delivery, GroupCursor, Release, Stream, StreamHeader, StreamId, Value};

/// The first byte of a stream's payload for Redis 7.0, which reads no later kind.
const KIND_WITHOUT_ACTIVE_TIMES: u8 = 19;

/// The most that each takes in a payload, apart from its name.
const GROUP_BYTES: usize = 50;
const CONSUMER_BYTES: usize = 30;
const PENDING_BYTES: usize = 49;

/// What a name or a value of an entry counts for, beside its bytes. It bounds their number, because each is held several times.
const ITEM_BYTES: usize = 256;

/// What the target takes.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) skeleton_bytes_max: usize,
    pub(super) entry_bytes_max: usize,
}

type Emit<'a> = dyn FnMut(&[&[u8]]) -> Result<(), LoadError> + 'a;

pub(super) fn is_stream(payload: &[u8]) -> bool {
    let mut is_stream = false;
    // Metadata of the key may precede the kind, so the first part decides.
    let _ = rdb::load(payload, &mut |part| {
        is_stream = matches!(part, Part::Stream(_));
        Err(LoadError::TooLong)
    });
    is_stream
}

/// Emits the commands that replace `key` with the stream in `payload`. A damaged payload fails before the first, and so does one
/// with an entry that is too long for a request.
pub(super) fn write(
    key: &[u8],
    payload: &[u8],
    limits: Limits,
    emit: &mut Emit<'_>,
) -> Result<(), LoadError> {
    let mut outline = Outline::read(payload, limits.entry_bytes_max)?;
    // The skeleton gets the oldest kind that holds it, so a server that reads the payload reads that too.
    let version =
        if payload[0] == KIND_WITHOUT_ACTIVE_TIMES { rdb::VERSION } else { rdb::VERSION_WITH_RELEASES };
    let mut deleted = outline.pending_ids();
    if !deleted.is_empty() {
        each_part(payload, |part| {
            if let StreamPart::Entry(id) = part {
                deleted.remove(&id);
            }
            Ok(())
        })?;
    }
    let skeleton = outline.take_skeleton(&deleted, limits.skeleton_bytes_max);
    let mut skeleton_payload = Vec::new();
    rdb::save_for(version, Value::Stream(&skeleton), &mut skeleton_payload);
    emit(&[b"RESTORE", key, b"0", &skeleton_payload, b"REPLACE"])?;

    let placeholders = &outline.pending_ids() & &deleted;
    add_entries(key, payload, &placeholders, emit)?;
    outline.complete_groups(key, &skeleton, emit)?;
    outline.remove_placeholders(key, &placeholders, emit)?;
    set_header(key, outline.header, emit)
}

/// All of a stream but its entries.
#[derive(Default)]
struct Outline {
    header: StreamHeader,
    first_id: Option<StreamId>,
    groups: Vec<(Vec<u8>, GroupCursor)>,
    consumers: Vec<Consumer>,
    /// Each with an index into `groups`.
    released: Vec<(usize, Release)>,
    /// Has only the producers.
    skeleton: Stream,
}

struct Consumer {
    /// An index into [`Outline::groups`].
    group: usize,
    name: Vec<u8>,
    times: ConsumerTimes,
    pending: Vec<Delivery>,
}

impl Outline {
    fn read(payload: &[u8], entry_bytes_max: usize) -> Result<Self, LoadError> {
        let mut outline = Self::default();
        let mut entry_bytes = 0;
        each_part(payload, |part| {
            match part {
                StreamPart::Field(name, value) => {
                    entry_bytes += name.len() + value.len() + 2 * ITEM_BYTES;
                    if entry_bytes > entry_bytes_max {
                        return Err(LoadError::TooLong);
                    }
                }
                StreamPart::Entry(id) => {
                    entry_bytes = 0;
                    outline.first_id = outline.first_id.or(Some(id));
                }
                // `XSETID` refuses a deleted id above the last id.
                StreamPart::Header(header) => {
                    let max_deleted_id = header.max_deleted_id.min(header.last_id);
                    outline.header = StreamHeader { max_deleted_id, ..header };
                }
                StreamPart::Group(name, cursor) => outline.groups.push((name.to_vec(), cursor)),
                StreamPart::Consumer(name, times) => {
                    let group = outline.groups.len() - 1;
                    outline.consumers.push(Consumer {
                        group,
                        name: name.to_vec(),
                        times,
                        pending: Vec::new(),
                    });
                }
                StreamPart::Pending(delivery) => {
                    outline.consumers.last_mut().expect("its consumer comes first").pending.push(delivery);
                }
                StreamPart::Released(release) => outline.released.push((outline.groups.len() - 1, release)),
                StreamPart::Message(message) => outline.skeleton.producers_mut().remember(message),
                StreamPart::Idempotence(all) => outline.skeleton.producers_mut().idempotence = all,
            }
            Ok(())
        })?;
        Ok(outline)
    }

    fn pending_ids(&self) -> BTreeSet<StreamId> {
        self.consumers.iter().flat_map(|consumer| &consumer.pending).map(|delivery| delivery.id).collect()
    }

    /// Builds the skeleton, and keeps only the consumers that it lacks in whole or in part.
    ///
    /// Pending entries that no other command can write are added beyond `bytes_max`.
    fn take_skeleton(&mut self, deleted: &BTreeSet<StreamId>, bytes_max: usize) -> Stream {
        let mut bytes_left = bytes_max;
        let mut reserve = |bytes| bytes_left.checked_sub(bytes).map(|left| bytes_left = left).is_some();
        let mut skeleton = std::mem::take(&mut self.skeleton);
        // A server may refuse or correct a group that has read more entries than were added.
        skeleton.header.entries_added =
            self.groups.iter().filter_map(|(_, cursor)| cursor.entries_read).max().unwrap_or(0);
        for (name, cursor) in &self.groups {
            if reserve(GROUP_BYTES + name.len()) {
                skeleton.set_group(name, *cursor);
            }
        }
        for (group, release) in std::mem::take(&mut self.released) {
            let (group, cursor) = &self.groups[group];
            skeleton.set_group(group, *cursor);
            skeleton.change_group(group, |group| group.release(release));
        }
        // In this order, the most consumers keep their idle times.
        self.consumers.sort_by_key(|consumer| consumer.pending.len());
        for mut consumer in std::mem::take(&mut self.consumers) {
            let (group, cursor) = &self.groups[consumer.group];
            let fits = skeleton.groups().get(group).is_some()
                && reserve(CONSUMER_BYTES + consumer.name.len() + consumer.pending.len() * PENDING_BYTES);
            let is_restored = |delivery: &mut Delivery| fits || !self.can_claim(*delivery, deleted);
            let restored: Vec<_> = consumer.pending.extract_if(.., is_restored).collect();
            if fits || !restored.is_empty() {
                skeleton.set_group(group, *cursor);
                skeleton.change_group(group, |group| {
                    group.set_consumer(&consumer.name, consumer.times);
                    group.set_pending(&consumer.name, restored.into_iter());
                });
            }
            if !fits {
                self.consumers.push(consumer);
            }
        }
        skeleton
    }

    /// Whether `XCLAIM` can write the pending entry, and a placeholder for it would leave no trace in the header.
    fn can_claim(&self, Delivery { id, count, .. }: Delivery, deleted: &BTreeSet<StreamId>) -> bool {
        let is_removable = self.is_trimmed(id) || id <= self.header.max_deleted_id;
        id != StreamId::ZERO && i64::try_from(count).is_ok() && (is_removable || !deleted.contains(&id))
    }

    fn is_trimmed(&self, id: StreamId) -> bool {
        self.first_id.is_none_or(|first| id < first)
    }

    fn complete_groups(&self, key: &[u8], skeleton: &Stream, emit: &mut Emit<'_>) -> Result<(), LoadError> {
        for (name, cursor) in self.groups.iter().filter(|(name, _)| skeleton.groups().get(name).is_none()) {
            let last = cursor.last_id.to_string();
            let read = cursor.entries_read.map_or("-1".to_owned(), |read| read.to_string());
            emit(&[b"XGROUP", b"CREATE", key, name, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()])?;
        }
        for Consumer { group, name, pending, .. } in &self.consumers {
            let (group, _) = &self.groups[*group];
            emit(&[b"XGROUP", b"CREATECONSUMER", key, group, name])?;
            for delivery in pending {
                claim_command(key, group, name, *delivery, &mut *emit)?;
            }
        }
        Ok(())
    }

    fn remove_placeholders(
        &self,
        key: &[u8],
        placeholders: &BTreeSet<StreamId>,
        emit: &mut Emit<'_>,
    ) -> Result<(), LoadError> {
        if placeholders.first().is_some_and(|id| self.is_trimmed(*id)) {
            match self.first_id {
                Some(first) => emit(&[b"XTRIM", key, b"MINID", first.to_string().as_bytes()])?,
                None => emit(&[b"XTRIM", key, b"MAXLEN", b"0"])?,
            }
        }
        for id in placeholders.iter().filter(|id| !self.is_trimmed(**id)) {
            emit(&[b"XDEL", key, id.to_string().as_bytes()])?;
        }
        Ok(())
    }
}

fn add_entries(
    key: &[u8],
    payload: &[u8],
    placeholders: &BTreeSet<StreamId>,
    emit: &mut Emit<'_>,
) -> Result<(), LoadError> {
    let mut add = |id: StreamId, items: &[Vec<u8>]| {
        let id = id.to_string();
        // If the target evicts the key meanwhile, it stays missing, and `XSETID` reports that.
        let mut args: Vec<&[u8]> = vec![b"XADD", key, b"NOMKSTREAM", id.as_bytes()];
        args.extend(items.iter().map(Vec::as_slice));
        emit(&args)
    };
    let empty_field = [Vec::new(), Vec::new()];
    let mut placeholders = placeholders.iter().copied().peekable();
    let mut items = Vec::new();
    each_part(payload, |part| {
        match part {
            StreamPart::Field(name, value) => items.extend([name.to_vec(), value.to_vec()]),
            StreamPart::Entry(id) => {
                while let Some(earlier) = placeholders.next_if(|placeholder| *placeholder < id) {
                    add(earlier, &empty_field)?;
                }
                add(id, &items)?;
                items.clear();
            }
            _ => {}
        }
        Ok(())
    })?;
    placeholders.try_for_each(|id| add(id, &empty_field))
}

fn set_header(key: &[u8], header: StreamHeader, emit: &mut Emit<'_>) -> Result<(), LoadError> {
    let texts =
        [header.last_id.to_string(), header.entries_added.to_string(), header.max_deleted_id.to_string()];
    let [last, added, deleted] = texts.each_ref().map(String::as_bytes);
    emit(&[b"XSETID", key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted])
}

fn each_part(
    payload: &[u8],
    mut take: impl FnMut(StreamPart<'_>) -> Result<(), LoadError>,
) -> Result<(), LoadError> {
    rdb::load(payload, &mut |part| match part {
        Part::Stream(part) => take(part),
        _ => Err(LoadError::Format),
    })
}

/// Gives `take` the command that makes an entry pending for a consumer, with its delivery time and count.
pub fn claim_command<T>(
    key: &[u8],
    group: &[u8],
    consumer: &[u8],
    delivery: Delivery,
    take: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    let texts = [delivery.id.to_string(), delivery.at_ms.to_string(), delivery.count.to_string()];
    let [id, at, count] = texts.each_ref().map(String::as_bytes);
    take(&[b"XCLAIM", key, group, consumer, b"0", id, b"TIME", at, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"])
}
