//! The changes that take a change of a stream back. See [`super::inverse`].

use carousel_store::{Consumer, Delivery, Group, Message, Producers, Release, Stream, StreamEntry, StreamId};

use super::{NewEntry, RowsBuf, StreamChange};

type Write<'a> = dyn FnMut(StreamChange<'_>) + 'a;

pub(super) fn invert_stream_change(change: StreamChange<'_>, stream: &Stream, write: &mut Write<'_>) {
    let entries = stream.entries();
    let groups = stream.groups();
    match change {
        StreamChange::Append { entries: new } => {
            // The stream ignores an entry that is not behind its last one.
            let last = entries.last().map(|entry| entry.id);
            let added: RowsBuf<StreamId> =
                new.iter().map(|(id, _)| id).filter(|id| Some(*id) > last).collect();
            if let Some(ids) = added.some() {
                write(StreamChange::Remove { ids });
            }
            write(StreamChange::Header(stream.header));
        }
        StreamChange::Remove { ids } => {
            restore_entries(ids.iter().filter_map(|id| entries.get(id)), write);
            write(StreamChange::Header(stream.header));
        }
        StreamChange::Trim { through } => {
            restore_entries(entries.iter_from(StreamId::ZERO).take_while(|entry| entry.id <= through), write);
        }
        StreamChange::Header(_) => write(StreamChange::Header(stream.header)),
        StreamChange::Group { group, .. } => match groups.get(group) {
            Some(old) => write(StreamChange::Group { group, cursor: old.cursor }),
            None => write(StreamChange::DropGroup { group }),
        },
        StreamChange::DropGroup { group }
        | StreamChange::Consumer { group, .. }
        | StreamChange::DropConsumer { group, .. }
        | StreamChange::Pending { group, .. }
        | StreamChange::Ack { group, .. }
        | StreamChange::Release { group, .. } => {
            if let Some(old) = groups.get(group) {
                OldGroup { group, old }.invert(change, write);
            }
        }
        StreamChange::Idempotence(_)
        | StreamChange::Remember(_)
        | StreamChange::Forget { .. }
        | StreamChange::DropProducers => match stream.producers() {
            Some(old) => invert_for_producers(change, old, write),
            None => write(StreamChange::DropProducers),
        },
    }
}

fn restore_entries<'a>(entries: impl Iterator<Item = StreamEntry<'a>>, write: &mut Write<'_>) {
    let mut rows = RowsBuf::<NewEntry>::default();
    entries.for_each(|entry| rows.push(entry.id, entry.items()));
    if let Some(entries) = rows.some() {
        write(StreamChange::Append { entries });
    }
}

/// A consumer group before a change.
struct OldGroup<'a> {
    group: &'a [u8],
    old: &'a Group,
}

impl OldGroup<'_> {
    fn invert(&self, change: StreamChange<'_>, write: &mut Write<'_>) {
        let Self { group, old } = *self;
        match change {
            StreamChange::DropGroup { .. } => {
                write(StreamChange::Group { group, cursor: old.cursor });
                for (name, consumer) in old.consumers().iter() {
                    self.restore_consumer(name, consumer, write);
                }
                self.restore_pending(old.released_from(StreamId::ZERO).map(|release| release.id), write);
            }
            StreamChange::Consumer { consumer, .. } => self.restore_times(consumer, write),
            StreamChange::DropConsumer { consumer: name, .. } => {
                if let Some(consumer) = old.consumers().get(name) {
                    self.restore_consumer(name, consumer, write);
                }
            }
            StreamChange::Pending { consumer, deliveries, .. } => {
                self.restore_pending(deliveries.iter().map(|delivery| delivery.id), write);
                self.restore_times(consumer, write);
            }
            StreamChange::Ack { ids, .. } => self.restore_pending(ids.iter(), write),
            StreamChange::Release { releases, .. } => {
                self.restore_pending(releases.iter().map(|release| release.id), write);
            }
            _ => unreachable!("it is not about one group"),
        }
    }

    /// Also removes a consumer that is new.
    fn restore_times(&self, consumer: &[u8], write: &mut Write<'_>) {
        let group = self.group;
        match self.old.consumers().get(consumer) {
            Some(old) => write(StreamChange::Consumer { group, consumer, times: old.times, is_new: false }),
            None => write(StreamChange::DropConsumer { group, consumer }),
        }
    }

    fn restore_consumer(&self, name: &[u8], consumer: &Consumer, write: &mut Write<'_>) {
        self.restore_times(name, write);
        let pending: RowsBuf<Delivery> = self.old.pending_of(consumer, StreamId::ZERO).collect();
        if let Some(deliveries) = pending.some() {
            write(StreamChange::Pending { group: self.group, consumer: name, deliveries });
        }
    }

    /// Gives each entry back to the consumer that had it, if it was pending.
    fn restore_pending(&self, ids: impl Iterator<Item = StreamId>, write: &mut Write<'_>) {
        let Self { group, old } = *self;
        let mut acknowledged = RowsBuf::<StreamId>::default();
        let mut released = RowsBuf::<Release>::default();
        for id in ids {
            match old.pending_from(id).next().filter(|(delivery, _)| delivery.id == id) {
                None => acknowledged.push(id),
                Some((delivery, Some(consumer))) => {
                    let deliveries = RowsBuf::<Delivery>::from_iter([delivery]);
                    write(StreamChange::Pending { group, consumer, deliveries: deliveries.rows() });
                }
                Some((Delivery { count, .. }, None)) => {
                    let turn = old.turn_of(id).expect("an entry without a consumer is released");
                    released.push(Release { id, turn, count });
                }
            }
        }
        if let Some(ids) = acknowledged.some() {
            write(StreamChange::Ack { group, ids });
        }
        if let Some(releases) = released.some() {
            write(StreamChange::Release { group, releases });
        }
    }
}

fn invert_for_producers(change: StreamChange<'_>, old: &Producers, write: &mut Write<'_>) {
    let message_of = |id| old.messages_from(id).next().filter(|message| message.id == id);
    write(StreamChange::Idempotence(old.idempotence));
    let forgotten: Vec<Message<'_>> = match change {
        StreamChange::Remember(Message { producer, name, id }) => {
            write(StreamChange::Forget { ids: RowsBuf::<StreamId>::from_iter([id]).rows() });
            let of_same_name = old.by_name().get(producer).and_then(|producer| producer.entry_of(name));
            of_same_name.into_iter().chain([id]).filter_map(message_of).collect()
        }
        StreamChange::Forget { ids } => ids.iter().filter_map(message_of).collect(),
        StreamChange::DropProducers => old.messages_from(StreamId::ZERO).collect(),
        _ => Vec::new(),
    };
    forgotten.into_iter().for_each(|message| write(StreamChange::Remember(message)));
}
