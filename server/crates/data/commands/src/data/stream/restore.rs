//! The parts of a stream's payload as the effects that make it.

use carousel_store::rdb::StreamPart;
use carousel_store::{Delivery, Release};

use crate::effect::{Effect, ItemsBuf, NewEntry, RowsBuf, StreamChange};

/// Collects entries and pending entries into effects of about a given size.
#[derive(Default)]
pub(in crate::data) struct StreamEffects {
    /// Of the entry that is being read.
    items: ItemsBuf,
    entries: RowsBuf<NewEntry>,
    group: Vec<u8>,
    consumer: Vec<u8>,
    deliveries: RowsBuf<Delivery>,
    releases: RowsBuf<Release>,
}

impl StreamEffects {
    /// Takes the next part, and appends to `out` the effects on `key` that are complete.
    pub(in crate::data) fn take(
        &mut self,
        part: StreamPart<'_>,
        key: &[u8],
        piece_bytes: usize,
        out: &mut Vec<u8>,
    ) {
        let change = match part {
            StreamPart::Field(name, value) => {
                self.items.push(name);
                self.items.push(value);
                None
            }
            StreamPart::Entry(id) => {
                self.entries.push(id, self.items.items().iter());
                self.items.clear();
                None
            }
            StreamPart::Pending(delivery) => {
                self.deliveries.push(delivery);
                None
            }
            StreamPart::Released(release) => {
                self.releases.push(release);
                None
            }
            StreamPart::Message(message) => Some(StreamChange::Remember(message)),
            StreamPart::Idempotence(idempotence) => Some(StreamChange::Idempotence(idempotence)),
            StreamPart::Header(header) => {
                self.flush(key, out);
                Some(StreamChange::Header(header))
            }
            StreamPart::Group(group, cursor) => {
                self.flush(key, out);
                self.group = group.to_vec();
                Some(StreamChange::Group { group, cursor })
            }
            StreamPart::Consumer(consumer, times) => {
                self.flush(key, out);
                self.consumer = consumer.to_vec();
                Some(StreamChange::Consumer { group: &self.group, consumer, times, is_new: false })
            }
        };
        if let Some(change) = change {
            Effect::Stream { key, change }.encode(out);
        } else if self.entries.len_bytes() + self.deliveries.len_bytes() + self.releases.len_bytes()
            >= piece_bytes
        {
            self.flush(key, out);
        }
    }

    /// Bytes that are not in an effect yet.
    pub(in crate::data) fn len_bytes(&self) -> usize {
        self.items.len_bytes()
            + self.entries.len_bytes()
            + self.deliveries.len_bytes()
            + self.releases.len_bytes()
    }

    /// Appends the effects of what was collected.
    pub(in crate::data) fn flush(&mut self, key: &[u8], out: &mut Vec<u8>) {
        let group = &self.group[..];
        let consumer = &self.consumer[..];
        let changes = [
            self.entries.some().map(|entries| StreamChange::Append { entries }),
            self.deliveries.some().map(|deliveries| StreamChange::Pending { group, consumer, deliveries }),
            self.releases.some().map(|releases| StreamChange::Release { group, releases }),
        ];
        changes.into_iter().flatten().for_each(|change| Effect::Stream { key, change }.encode(out));
        self.entries.clear();
        self.deliveries.clear();
        self.releases.clear();
    }
}
