//! The messages that a stream remembers of idempotent producers, by which it recognises a repeated `XADD`.

use std::ops::{ControlFlow, RangeInclusive};

use super::super::sorted::{At, Sorted};
use super::id::StreamId;
use super::named::{HeapBytes, Named};
use crate::Defrag;
use crate::size_class::class_bytes;

/// For how long a stream remembers messages, and how many of each producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    /// Seconds, counted from the time in the id of the message's entry.
    pub duration_s: u64,
    /// Messages of one producer.
    pub messages: u64,
}

impl Window {
    /// The durations that Redis allows.
    pub const DURATIONS_S: RangeInclusive<u64> = 1..=86_400;
    /// The numbers of messages that Redis allows.
    pub const MESSAGES: RangeInclusive<u64> = 1..=10_000;

    /// The nearest window that is allowed.
    #[must_use]
    pub fn within_bounds(self) -> Self {
        let within = |number: u64, range: RangeInclusive<u64>| number.clamp(*range.start(), *range.end());
        Self {
            duration_s: within(self.duration_s, Self::DURATIONS_S),
            messages: within(self.messages, Self::MESSAGES),
        }
    }

    /// When the message of this entry is forgotten, in Unix milliseconds.
    pub fn due_ms(self, id: StreamId) -> u64 {
        id.ms.saturating_add(self.duration_s.saturating_mul(1_000))
    }
}

impl Default for Window {
    /// Redis' defaults.
    fn default() -> Self {
        Self { duration_s: 100, messages: 100 }
    }
}

/// The settings and counters of a stream that has idempotent producers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Idempotence {
    /// What it remembers.
    pub window: Window,
    /// Messages that were added.
    pub added: u64,
    /// Messages that were recognised as repeated.
    pub duplicates: u64,
}

/// A message that a stream remembers. Its entry may be gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    /// The name of its producer.
    pub producer: &'a [u8],
    /// The name that the producer has given it.
    pub name: &'a [u8],
    /// Its entry.
    pub id: StreamId,
}

/// See the module. No two messages have the same entry.
#[derive(Default)]
pub struct Producers {
    /// Settings and counters.
    pub idempotence: Idempotence,
    /// Each with the number of its producer.
    ids: Sorted<(StreamId, u32)>,
    /// Each has a message.
    by_name: Named<Producer>,
}

/// The messages of one producer.
#[derive(Default)]
pub struct Producer {
    /// Each with the number of its message.
    ids: Sorted<(StreamId, u32)>,
    messages: Named<StreamId>,
}

impl Producers {
    /// The producers.
    pub fn by_name(&self) -> &Named<Producer> {
        &self.by_name
    }

    /// The number of messages of all producers.
    pub fn message_count(&self) -> usize {
        self.ids.len()
    }

    /// The messages from an id on.
    pub fn messages_from(&self, id: StreamId) -> impl Iterator<Item = Message<'_>> {
        self.ids.iter_from(seek(&self.ids, id)).map(|&(id, number)| {
            let (producer, held) = self.by_name.at(number).expect("a message has a producer");
            let (name, id) = held.messages_from(id).next().expect("the producer has it too");
            Message { producer, name, id }
        })
    }

    /// The entries of the messages whose time has passed.
    pub fn due_ids(&self, now_ms: u64) -> impl Iterator<Item = StreamId> {
        let ids = self.ids.iter_from(At::START).map(|(id, _)| *id);
        ids.take_while(move |id| self.idempotence.window.due_ms(*id) <= now_ms)
    }

    /// When the first message is due.
    pub fn earliest_ms(&self) -> Option<u64> {
        self.ids.first().map(|(id, _)| self.idempotence.window.due_ms(*id))
    }

    /// Remembers a message, in place of any with the same name or entry.
    pub fn remember(&mut self, Message { producer, name, id }: Message<'_>) {
        let earlier = self.by_name.get(producer).and_then(|held| held.entry_of(name));
        earlier.into_iter().chain([id]).for_each(|id| self.forget(id));
        let number = self.by_name.make(producer);
        self.ids.insert(seek(&self.ids, id), (id, number));
        self.by_name.change(number, |held| {
            let message = held.messages.make(name);
            held.messages.change(message, |entry| *entry = id);
            held.ids.insert(seek(&held.ids, id), (id, message));
        });
    }

    /// Forgets the message of an entry, if there is one.
    pub fn forget(&mut self, id: StreamId) {
        let at = seek(&self.ids, id);
        if self.ids.get(at).is_none_or(|(held, _)| *held != id) {
            return;
        }
        let (_, number) = self.ids.remove(at);
        let is_last = self.by_name.change(number, |held| {
            let (_, message) = held.ids.remove(seek(&held.ids, id));
            held.messages.remove_at(message);
            held.messages.is_empty()
        });
        if is_last {
            self.by_name.remove_at(number);
        }
    }

    /// Bytes taken from the allocator when it is boxed.
    pub(super) fn used_bytes(&self) -> usize {
        class_bytes(size_of::<Self>()) + self.ids.heap_bytes() + self.by_name.heap_bytes()
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        step.each(2, |step, part| match part {
            0 => self.ids.defrag(step, |_, _| {}),
            _ => self.by_name.defrag(step, Producer::defrag),
        })
    }
}

impl Producer {
    /// The number of its messages.
    pub fn message_count(&self) -> usize {
        self.ids.len()
    }

    /// The entry of its message of that name.
    pub fn entry_of(&self, name: &[u8]) -> Option<StreamId> {
        self.messages.get(name).copied()
    }

    /// The names and entries of its messages, from an id on.
    pub fn messages_from(&self, id: StreamId) -> impl Iterator<Item = (&[u8], StreamId)> {
        let name = |number| self.messages.at(number).expect("an id has a message").0;
        self.ids.iter_from(seek(&self.ids, id)).map(move |&(id, number)| (name(number), id))
    }

    fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        step.each(2, |step, part| match part {
            0 => self.ids.defrag(step, |_, _| {}),
            _ => self.messages.defrag(step, |_, _| ControlFlow::Continue(())),
        })
    }
}

fn seek(ids: &Sorted<(StreamId, u32)>, id: StreamId) -> At {
    ids.seek(|(held, _)| *held < id)
}

impl HeapBytes for Producer {
    fn heap_bytes(&self) -> usize {
        self.ids.heap_bytes() + self.messages.heap_bytes()
    }
}

impl HeapBytes for StreamId {
    fn heap_bytes(&self) -> usize {
        0
    }
}
