//! Consumer groups and their pending entries.

use std::ops::ControlFlow;

use super::super::sorted::{At, Sorted};
use super::id::StreamId;
use super::named::{HeapBytes, Named};
use crate::Defrag;

/// How far a group has read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GroupCursor {
    /// The last id that was delivered.
    pub last_id: StreamId,
    /// How many of all entries ever added are up to that id, if that is known.
    pub entries_read: Option<u64>,
}

/// When a consumer was last used, in Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ConsumerTimes {
    /// Its last attempt to read or claim.
    pub seen_ms: u64,
    /// Its last attempt that got an entry.
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// The entry, which may have been deleted since.
    pub id: StreamId,
    /// The last delivery, in Unix milliseconds.
    pub at_ms: u64,
    /// How often it was delivered.
    pub count: u64,
}

/// A pending entry that `XNACK` has taken from its consumer. Its time of delivery is 0, so any consumer can claim it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    /// The entry, which may have been deleted since.
    pub id: StreamId,
    /// Released entries are delivered again in this order.
    pub turn: u64,
    /// How often it was delivered.
    pub count: u64,
}

/// In place of a consumer's number: the entry is released.
const NO_CONSUMER: u32 = u32::MAX;

/// A consumer group.
#[derive(Default)]
pub struct Group {
    /// How far it has read.
    pub cursor: GroupCursor,
    /// Each with the number of its consumer, whose own list has the id too.
    pending: Sorted<(Delivery, u32)>,
    consumers: Named<Consumer>,
    /// The pending entries that have no consumer, each with its turn.
    released: Sorted<(StreamId, u64)>,
    last_turn: u64,
}

/// A consumer of a group.
#[derive(Default)]
pub struct Consumer {
    /// When it was last used.
    pub times: ConsumerTimes,
    pending: Sorted<StreamId>,
}

impl Group {
    /// The consumers.
    pub fn consumers(&self) -> &Named<Consumer> {
        &self.consumers
    }

    /// The number of pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The pending entry of that id.
    pub fn pending(&self, id: StreamId) -> Option<Delivery> {
        self.pending.get(self.seek(id)).map(|(delivery, _)| *delivery).filter(|delivery| delivery.id == id)
    }

    /// The greatest pending id.
    pub fn last_pending_id(&self) -> Option<StreamId> {
        self.pending.last().map(|(delivery, _)| delivery.id)
    }

    /// The pending entries from an id on, each with the name of its consumer unless it is released.
    pub fn pending_from(&self, id: StreamId) -> impl Iterator<Item = (Delivery, Option<&[u8]>)> {
        let name = |number| self.consumers.at(number).map(|(name, _)| name);
        self.pending.iter_from(self.seek(id)).map(move |(delivery, number)| (*delivery, name(*number)))
    }

    /// The number of released entries.
    pub fn released_len(&self) -> usize {
        self.released.len()
    }

    /// The released entries from an id on.
    pub fn released_from(&self, id: StreamId) -> impl Iterator<Item = Release> {
        self.released.iter_from(self.seek_released(id)).map(|&(id, turn)| Release {
            id,
            turn,
            count: self.pending(id).expect("a released entry is pending").count,
        })
    }

    /// The released entries in the order in which they are delivered again.
    pub(crate) fn released_in_turn(&self) -> Vec<StreamId> {
        let mut released: Vec<_> = self.released.iter_from(At::START).map(|&(id, turn)| (turn, id)).collect();
        released.sort_unstable();
        released.into_iter().map(|(_, id)| id).collect()
    }

    /// The turn of an entry, if it is released.
    pub fn turn_of(&self, id: StreamId) -> Option<u64> {
        self.released.get(self.seek_released(id)).filter(|(held, _)| *held == id).map(|(_, turn)| *turn)
    }

    /// No released entry has a later turn.
    pub fn last_turn(&self) -> u64 {
        self.last_turn
    }

    /// The pending entries of one of the group's consumers, from an id on.
    pub fn pending_of<'a>(
        &'a self,
        consumer: &'a Consumer,
        id: StreamId,
    ) -> impl Iterator<Item = Delivery> + 'a {
        consumer.pending_from(id).map(|id| self.pending(id).expect("the group has its consumers' entries"))
    }

    /// Sets the times of a consumer, which is made if it is new.
    pub fn set_consumer(&mut self, name: &[u8], times: ConsumerTimes) {
        let number = self.consumers.make(name);
        self.consumers.change(number, |consumer| consumer.times = times);
    }

    /// Removes a consumer and its pending entries.
    pub fn remove_consumer(&mut self, name: &[u8]) {
        let Some(consumer) = self.consumers.remove(name) else { return };
        if consumer.pending.len() == self.pending.len() {
            self.pending = Sorted::default();
            return;
        }
        for id in consumer.pending.iter_from(At::START) {
            self.pending.remove(self.seek(*id));
        }
    }

    /// Makes entries pending for a consumer, whoever had them before. The consumer is made if it is new.
    pub fn set_pending(&mut self, consumer: &[u8], deliveries: impl Iterator<Item = Delivery>) {
        let number = self.consumers.make(consumer);
        for delivery in deliveries {
            let id = delivery.id;
            let at = self.seek(delivery.id);
            match self.pending.get_mut(at).filter(|(held, _)| held.id == id) {
                Some(held) => {
                    let (_, previous) = std::mem::replace(held, (delivery, number));
                    if previous == number {
                        continue;
                    }
                    self.disown(previous, id);
                }
                None => self.pending.insert(at, (delivery, number)),
            }
            self.consumers.change(number, |consumer| consumer.pending.insert(consumer.seek(id), id));
        }
    }

    /// Removes a pending entry; returns whether it was there.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let at = self.seek(id);
        if self.pending.get(at).is_none_or(|(held, _)| held.id != id) {
            return false;
        }
        let (_, number) = self.pending.remove(at);
        self.disown(number, id);
        true
    }

    /// Makes an entry pending without a consumer, whoever had it before.
    pub fn release(&mut self, Release { id, turn, count }: Release) {
        self.acknowledge(id);
        self.pending.insert(self.seek(id), (Delivery { id, at_ms: 0, count }, NO_CONSUMER));
        self.released.insert(self.seek_released(id), (id, turn));
        self.last_turn = self.last_turn.max(turn);
    }

    /// Removes an id from the list of the consumer of that number.
    fn disown(&mut self, number: u32, id: StreamId) {
        if number == NO_CONSUMER {
            self.released.remove(self.seek_released(id));
        } else {
            self.consumers.change(number, |consumer| consumer.pending.remove(consumer.seek(id)));
        }
    }

    fn seek_released(&self, id: StreamId) -> At {
        self.released.seek(|(held, _)| *held < id)
    }

    fn seek(&self, id: StreamId) -> At {
        self.pending.seek(|(held, _)| held.id < id)
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        step.each(3, |step, part| match part {
            0 => self.pending.defrag(step, |_, _| {}),
            1 => self.released.defrag(step, |_, _| {}),
            _ => self.consumers.defrag(step, |consumer, step| consumer.pending.defrag(step, |_, _| {})),
        })
    }
}

impl Consumer {
    /// The number of its pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The ids of its pending entries from one on.
    pub fn pending_from(&self, id: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.iter_from(self.seek(id)).copied()
    }

    fn seek(&self, id: StreamId) -> At {
        self.pending.seek(|held| *held < id)
    }
}

impl HeapBytes for Group {
    fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes() + self.consumers.heap_bytes() + self.released.heap_bytes()
    }
}

impl HeapBytes for Consumer {
    fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
    }
}
