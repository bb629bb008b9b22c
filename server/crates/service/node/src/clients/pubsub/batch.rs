//! The bytes in which messages travel between nodes. They are part of the peer protocol.
//!
//! A *batch* is a sequence of entries, and is sent in [`Chunk`]s. Numbers are little endian.
//!
//! | bytes | field of an entry |
//! |---|---|
//! | 1 | 0 for `PUBLISH`, 1 for `SPUBLISH`, 2 for a keyspace event, 3 for a request |
//! | 4 | length of the channel |
//! | 4 | length of the payload |
//! | | channel, then payload |
//!
//! A request's payload has the entries of its messages. Its channel is empty, or a [`PublicationId`]: origin (8 bytes), slot (2) and
//! number (8).

use carousel_protocol::SlotId;
use carousel_shard::distributed::Blob;
use serde::{Deserialize, Serialize};

use super::{Message, PublicationId};
use crate::limits;

const HEADER_BYTES: usize = 9;
const EVENT: u8 = 2;
const REQUEST: u8 = 3;

/// The longest batch that a node takes: a full outbox, and the longest message.
const BATCH_BYTES_MAX: usize =
    super::outbox::FULL_BYTES + 2 * HEADER_BYTES + 2 * limits::BULK_BYTES_MAX as usize;

/// An entry of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry<'a> {
    Message(Message<'a>),
    Event(Message<'a>),
    /// The encoded messages of a request that waits for their delivery.
    Request(Option<PublicationId>, &'a [u8]),
}

fn put_header(out: &mut Vec<u8>, kind: u8, lengths: [usize; 2]) {
    out.reserve(HEADER_BYTES + lengths[0] + lengths[1]);
    out.push(kind);
    for length in lengths {
        out.extend(u32::try_from(length).expect("a request is shorter than 4 GiB").to_le_bytes());
    }
}

pub(super) fn put_message(out: &mut Vec<u8>, message: Message<'_>, is_event: bool) {
    let kind = if is_event { EVENT } else { message.is_sharded.into() };
    put_header(out, kind, [message.channel.len(), message.payload.len()]);
    out.extend_from_slice(message.channel);
    out.extend_from_slice(message.payload);
}

pub(super) fn put_request<'a>(
    out: &mut Vec<u8>,
    id: Option<PublicationId>,
    messages: impl Iterator<Item = Message<'a>> + Clone,
) {
    let bytes =
        messages.clone().map(|message| HEADER_BYTES + message.channel.len() + message.payload.len()).sum();
    put_header(out, REQUEST, [if id.is_some() { 18 } else { 0 }, bytes]);
    if let Some(PublicationId { origin, slot, number }) = id {
        out.extend(
            origin.to_le_bytes().into_iter().chain(slot.get().to_le_bytes()).chain(number.to_le_bytes()),
        );
    }
    messages.for_each(|message| put_message(out, message, false));
}

fn read_id(bytes: &[u8]) -> Option<PublicationId> {
    let (origin, rest) = bytes.split_first_chunk()?;
    let (slot, number) = rest.split_first_chunk()?;
    Some(PublicationId {
        origin: u64::from_le_bytes(*origin),
        slot: SlotId::new(u16::from_le_bytes(*slot))?,
        number: u64::from_le_bytes(number.try_into().ok()?),
    })
}

/// The entries of a batch, up to the first one that is malformed.
pub fn decode_batch(mut batch: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        let (&kind, rest) = batch.split_first().filter(|(kind, _)| **kind <= REQUEST)?;
        let (channel_bytes, rest) = rest.split_first_chunk()?;
        let (payload_bytes, rest) = rest.split_first_chunk()?;
        let (channel, rest) = rest.split_at_checked(u32::from_le_bytes(*channel_bytes) as usize)?;
        let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*payload_bytes) as usize)?;
        batch = rest;
        let message = Message { is_sharded: kind == 1, channel, payload };
        Some(match kind {
            REQUEST => Entry::Request(read_id(channel), payload),
            EVENT => Entry::Event(message),
            _ => Entry::Message(message),
        })
    })
}

/// A part of a batch of messages.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The random number of its outbox.
    pub(super) process: u64,
    /// The number of the batch, counted from 1 by each outbox.
    pub(super) batch: u64,
    /// Where in the batch `bytes` belong.
    pub(super) offset: u64,
    pub(super) is_last: bool,
    pub(super) bytes: Blob,
}

impl Chunk {
    /// Whether it ends its batch.
    pub fn is_last(&self) -> bool {
        self.is_last
    }
}

/// The latest batch of one sender.
#[derive(Default)]
pub struct Assembly {
    process: u64,
    batch: u64,
    /// Bytes of the batch that have arrived.
    received: u64,
    /// Those bytes, until the batch is complete.
    bytes: Vec<u8>,
}

/// What has become of a chunk.
#[derive(PartialEq, Eq, Debug)]
pub enum Added {
    Complete(Vec<u8>),
    /// More chunks must follow, or this one had arrived before.
    Accepted,
    /// An earlier chunk is missing, or the batch is too long.
    Refused,
}

impl Assembly {
    /// Takes a chunk. One that has arrived before is ignored, so a message is delivered at most once.
    pub fn add(&mut self, chunk: Chunk) -> Added {
        if chunk.process != self.process || chunk.batch > self.batch {
            *self = Self { process: chunk.process, batch: chunk.batch, ..Self::default() };
        }
        if chunk.batch < self.batch || chunk.offset < self.received {
            return Added::Accepted;
        }
        if chunk.offset != self.bytes.len() as u64 || self.bytes.len() + chunk.bytes.len() > BATCH_BYTES_MAX {
            return Added::Refused;
        }
        self.received += chunk.bytes.len() as u64;
        match self.bytes.is_empty() {
            true => self.bytes = chunk.bytes.0,
            false => self.bytes.extend_from_slice(&chunk.bytes),
        }
        if chunk.is_last { Added::Complete(std::mem::take(&mut self.bytes)) } else { Added::Accepted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_chunks(process: u64, number: u64) -> (Vec<u8>, [Chunk; 2]) {
        let chunk = |offset: u8| {
            let (offset, is_last, bytes) = (offset.into(), offset == 1, Blob(vec![offset]));
            Chunk { process, batch: number, offset, is_last, bytes }
        };
        (vec![0, 1], [chunk(0), chunk(1)])
    }

    #[test]
    fn a_batch_decodes_to_its_entries_and_a_truncated_one_to_fewer() {
        let first = Message { is_sharded: false, channel: b"", payload: b"one" };
        let second = Message { is_sharded: true, channel: b"news", payload: b"" };
        let id = Some(PublicationId { origin: 1, slot: SlotId::new(2).unwrap(), number: 3 });
        let mut batch = Vec::new();
        put_message(&mut batch, first, true);
        put_request(&mut batch, id, [first, second].into_iter());
        let [event, Entry::Request(own, messages)] = decode_batch(&batch).collect::<Vec<_>>()[..] else {
            panic!()
        };
        assert_eq!((event, own), (Entry::Event(first), id));
        assert!(decode_batch(messages).eq([first, second].map(Entry::Message)));
        for len in 0..batch.len() {
            assert_eq!(decode_batch(&batch[..len]).count(), usize::from(len >= HEADER_BYTES + 3), "{len}");
        }
    }

    #[test]
    fn a_batch_is_delivered_once_although_its_chunks_are_repeated() {
        let mut assembly = Assembly::default();
        let (batch, [first, last]) = two_chunks(7, 1);
        assert_eq!(assembly.add(first.clone()), Added::Accepted);
        assert_eq!(assembly.add(first.clone()), Added::Accepted);
        assert_eq!(assembly.add(last.clone()), Added::Complete(batch));
        assert_eq!([first, last].map(|chunk| assembly.add(chunk)), [Added::Accepted, Added::Accepted]);
    }

    #[test]
    fn a_late_chunk_of_a_dropped_batch_is_ignored() {
        let mut assembly = Assembly::default();
        let (_, [old_first, old_last]) = two_chunks(7, 1);
        let (batch, [first, last]) = two_chunks(7, 2);
        for chunk in [old_first, first, old_last] {
            assert_eq!(assembly.add(chunk), Added::Accepted);
        }
        assert_eq!(assembly.add(last), Added::Complete(batch));
    }

    #[test]
    fn either_side_may_restart() {
        let mut assembly = Assembly::default();
        let (_, [_, last]) = two_chunks(7, 9);
        assert_eq!(assembly.add(last), Added::Refused, "the receiver has lost the first chunk");
        let (batch, [first, last]) = two_chunks(8, 1);
        assert_eq!([first, last].map(|chunk| assembly.add(chunk)), [Added::Accepted, Added::Complete(batch)]);
    }
}
