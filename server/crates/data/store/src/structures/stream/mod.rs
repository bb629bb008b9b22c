//! Streams: entries in the order of their ids, and the consumer groups that read them.
//!
//! A stream is always a [`Big`] value. Unlike other collections it stays when its last entry goes, because it remembers
//! the last id and its groups.

mod block;
mod entries;
mod group;
mod id;
mod named;
mod producers;
#[cfg(test)]
mod tests;

pub use block::{Block, EntryItems, StreamEntry};
pub use entries::Entries;
pub use group::{Consumer, ConsumerTimes, Delivery, Group, GroupCursor, Release};
pub use id::StreamId;
pub use named::Named;
pub use producers::{Idempotence, Message, Producer, Producers, Window};

use std::ops::ControlFlow;

use super::collection::Big;
use super::table::Table;
use crate::Defrag;
use crate::hash::KeyHasher;
use crate::size_class::class_bytes;

/// What a stream remembers of entries that may be gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamHeader {
    /// New entries must have a greater id.
    pub last_id: StreamId,
    /// The greatest id that was deleted other than by trimming.
    pub max_deleted_id: StreamId,
    /// How many entries were ever added.
    pub entries_added: u64,
}

/// See the module.
#[derive(Default)]
pub struct Stream {
    /// What it remembers.
    pub header: StreamHeader,
    entries: Entries,
    groups: Named<Group>,
    producers: Option<Box<Producers>>,
}

impl Stream {
    /// The entries.
    pub fn entries(&self) -> &Entries {
        &self.entries
    }

    /// The consumer groups.
    pub fn groups(&self) -> &Named<Group> {
        &self.groups
    }

    /// What it remembers of idempotent producers, if it has had one or a setting for them.
    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// [`Self::producers`], to be changed. They are made if they are missing.
    pub fn producers_mut(&mut self) -> &mut Producers {
        self.producers.get_or_insert_default()
    }

    /// Forgets all that [`Self::producers`] has.
    pub fn remove_producers(&mut self) {
        self.producers = None;
    }

    /// Whether it has producers or released entries, which no Redis before 8.6 can hold.
    pub(crate) fn has_extras(&self) -> bool {
        self.producers.is_some() || self.groups.iter().any(|(_, group)| group.released_len() > 0)
    }

    /// Appends an entry of at least one field. Does nothing if the id is not greater than the last entry's.
    pub fn append<'v>(&mut self, id: StreamId, pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone) {
        if self.entries.append(id, pairs) {
            self.header.last_id = self.header.last_id.max(id);
            self.header.entries_added = self.header.entries_added.saturating_add(1);
        }
    }

    /// Puts back an entry that was deleted or trimmed. The header stays.
    pub fn put_back<'v>(&mut self, id: StreamId, pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone) {
        if self.entries.get(id).is_none() {
            self.entries.insert(id, pairs);
        }
    }

    /// Deletes an entry; returns whether it was there.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let was_there = self.entries.remove(id);
        if was_there {
            self.header.max_deleted_id = self.header.max_deleted_id.max(id);
        }
        was_there
    }

    /// Removes the entries up to an id; returns how many.
    pub fn trim(&mut self, through: StreamId) -> usize {
        self.entries.trim(through)
    }

    /// Sets the cursor of a group, which is made if it is new.
    pub fn set_group(&mut self, name: &[u8], cursor: GroupCursor) {
        let number = self.groups.make(name);
        self.groups.change(number, |group| group.cursor = cursor);
    }

    /// Changes a group; `None` if there is none of that name.
    pub fn change_group<R>(&mut self, name: &[u8], change: impl FnOnce(&mut Group) -> R) -> Option<R> {
        self.groups.number_of(name).map(|number| self.groups.change(number, change))
    }

    /// Removes a group.
    pub fn remove_group(&mut self, name: &[u8]) {
        self.groups.remove(name);
    }

    /// Bytes taken from the allocator by a boxed stream.
    pub(super) fn used_bytes(&self) -> usize {
        let producers = self.producers().map_or(0, Producers::used_bytes);
        class_bytes(size_of::<Self>()) + self.entries.heap_bytes() + self.groups.heap_bytes() + producers
    }

    /// One line for each fact; equal for equal streams.
    pub(super) fn content(&self) -> Vec<Vec<u8>> {
        let mut lines = vec![format!("{:?}", self.header)];
        for entry in self.entries.iter_from(StreamId::ZERO) {
            let items: Vec<_> =
                entry.items().map(|item| item.as_bytes().escape_ascii().to_string()).collect();
            lines.push(format!("entry {} {items:?}", entry.id));
        }
        for (name, group) in self.groups.iter() {
            lines.push(format!("group {} {:?}", name.escape_ascii(), group.cursor));
            for (name, consumer) in group.consumers().iter() {
                lines.push(format!("consumer {} {:?}", name.escape_ascii(), consumer.times));
                lines
                    .extend(group.pending_of(consumer, StreamId::ZERO).map(|pending| format!("{pending:?}")));
            }
            lines.extend(group.released_in_turn().iter().map(|released| format!("released {released:?}")));
        }
        if let Some(producers) = self.producers() {
            lines.push(format!("{:?}", producers.idempotence));
            lines.extend(producers.messages_from(StreamId::ZERO).map(|message| format!("{message:?}")));
        }
        lines.into_iter().map(String::into_bytes).collect()
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        step.each(3, |step, part| match (part, &mut self.producers) {
            (0, _) => self.entries.defrag(step),
            (1, _) => self.groups.defrag(step, Group::defrag),
            (_, Some(producers)) => {
                step.boxed(producers);
                producers.defrag(step)
            }
            (_, None) => ControlFlow::Continue(()),
        })
    }
}

impl Table {
    /// Changes the key's stream; `None` if the key is missing or holds another type.
    pub fn change_stream<R>(
        &mut self,
        hash: u64,
        key: &[u8],
        change: impl FnOnce(&mut Stream) -> R,
    ) -> Option<R> {
        let changed = self.change_collection(hash, key, |entry| match entry.big_mut() {
            Some(Big::Stream(stream)) => {
                let result = change(stream);
                let remembers = stream.producers().is_some_and(|producers| producers.message_count() > 0);
                entry.mark_expiring_parts(remembers);
                Some(result)
            }
            _ => None,
        });
        changed.flatten()
    }

    /// Makes the key an empty stream. If the key exists, its expiry stays.
    pub fn make_stream(&mut self, hasher: &KeyHasher, hash: u64, key: &[u8]) {
        if self.get(hash, key).is_none() {
            self.set(hasher, hash, key, b"", None);
        }
        self.change_collection(hash, key, |entry| entry.set_big(Box::new(Big::Stream(Box::default()))));
    }
}
