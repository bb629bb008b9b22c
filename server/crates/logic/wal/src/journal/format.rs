//! The bytes of a journal. Pure. `docs/internals/disk.md` has them as tables.
//!
//! The header and each batch begin on a new block, so a torn write damages no other.

use carousel_protocol::ShardId;

use crate::record::{LogPosition, u32_at, u64_at};
use crate::storage::blocks::{BLOCK_BYTES, Blocks};

/// The salt (8 bytes), the checksum of what follows it (4), and the batch's length (4).
const BATCH_HEADER_BYTES: usize = 16;
/// The kind (2 bytes), the shard (2), the length of the data (4), and two numbers (8 each).
pub(super) const ITEM_HEADER_BYTES: usize = 24;

const MAGIC: &[u8; 8] = b"CAROUJNL";
const KIND_WRITE: u16 = 1;
const KIND_DURABLE: u16 = 2;

/// The first bytes of a journal of that length: the magic, the salt, the length, and their checksum.
pub(super) fn encode_header(salt: u64, file_bytes: u64) -> Vec<u8> {
    let mut header = [*MAGIC, salt.to_le_bytes(), file_bytes.to_le_bytes()].concat();
    let checksum = crc_fast::crc32_iscsi(&header);
    header.extend(checksum.to_le_bytes());
    header
}

/// The salt of a journal, or `None` if its header is damaged or the file was cut.
pub(super) fn salt_of(file: &[u8]) -> Option<u64> {
    let salt = u64_at(file.get(..BLOCK_BYTES)?, MAGIC.len());
    file.starts_with(&encode_header(salt, file.len() as u64)).then_some(salt)
}

/// A part of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Item<'a> {
    /// A copy of one write to a log.
    Write { place: Place, bytes: &'a [u8] },
    /// A log was durable up to this position before the batch was written.
    Durable { shard: ShardId, log_salt: u64, position: LogPosition },
}

/// Where a write to a log begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    pub(crate) shard: ShardId,
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// The items of all intact batches. The salt keeps a client's value from being taken for a batch.
pub(super) fn items(file: &[u8], salt: u64) -> impl Iterator<Item = Item<'_>> {
    let starts = (BLOCK_BYTES..file.len()).step_by(BLOCK_BYTES);
    let batches = starts.filter_map(move |start| body_of_batch(&file[start..], salt));
    batches.flat_map(|mut body| std::iter::from_fn(move || take_item(&mut body)))
}

fn body_of_batch(bytes: &[u8], salt: u64) -> Option<&[u8]> {
    let header = bytes.get(..BATCH_HEADER_BYTES).filter(|header| u64_at(header, 0) == salt)?;
    let end = u32_at(header, 12) as usize;
    let body = bytes.get(BATCH_HEADER_BYTES..end)?;
    (crc_fast::crc32_iscsi(&bytes[12..end]) == u32_at(header, 8)).then_some(body)
}

fn take_item<'a>(body: &mut &'a [u8]) -> Option<Item<'a>> {
    let header = body.split_off(..ITEM_HEADER_BYTES)?;
    let bytes = body.split_off(..u32_at(header, 4) as usize)?;
    let shard = ShardId(u16::from_le_bytes([header[2], header[3]]));
    let first = u64_at(header, 8);
    let second = u64_at(header, 16);
    match u16::from_le_bytes([header[0], header[1]]) {
        KIND_WRITE => Some(Item::Write { place: Place { shard, segment: first, offset: second }, bytes }),
        KIND_DURABLE => Some(Item::Durable { shard, log_salt: first, position: LogPosition(second) }),
        _ => None,
    }
}

/// A batch that is being put together.
#[derive(Debug)]
pub(super) struct Batch {
    blocks: Blocks,
    len: usize,
    /// The blocks are zero from here on, or from `len` if that is greater.
    stale_end: usize,
}

impl Batch {
    pub(super) fn new() -> Self {
        Self { blocks: Blocks::new(BLOCK_BYTES), len: BATCH_HEADER_BYTES, stale_end: 0 }
    }

    /// Its bytes so far, without the padding of the last block.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Removes the items. A buffer of more than `kept_bytes` is freed.
    pub(super) fn clear(&mut self, kept_bytes: usize) {
        if self.blocks.bytes().len() > kept_bytes {
            *self = Self::new();
        }
        self.stale_end = self.stale_end.max(self.len);
        self.len = BATCH_HEADER_BYTES;
    }

    /// Adds an [`Item::Write`] of these parts, which have `bytes` together.
    pub(super) fn add_write<'a>(
        &mut self,
        place: Place,
        bytes: usize,
        parts: impl Iterator<Item = &'a [u8]>,
    ) {
        self.add_header(KIND_WRITE, place.shard, bytes, [place.segment, place.offset]);
        parts.for_each(|part| self.extend(part));
    }

    /// Adds an [`Item::Durable`].
    pub(super) fn add_durable(&mut self, shard: ShardId, log_salt: u64, position: LogPosition) {
        self.add_header(KIND_DURABLE, shard, 0, [log_salt, position.0]);
    }

    fn add_header(&mut self, kind: u16, shard: ShardId, data_bytes: usize, numbers: [u64; 2]) {
        self.reserve(ITEM_HEADER_BYTES + data_bytes);
        self.extend(&kind.to_le_bytes());
        self.extend(&shard.0.to_le_bytes());
        self.extend(&(data_bytes as u32).to_le_bytes());
        numbers.iter().for_each(|number| self.extend(&number.to_le_bytes()));
    }

    fn reserve(&mut self, bytes: usize) {
        if self.len + bytes > self.blocks.bytes().len() {
            let mut larger = Blocks::new((self.len + bytes).next_power_of_two());
            larger.bytes()[..self.len].copy_from_slice(&self.blocks.bytes()[..self.len]);
            self.blocks = larger;
        }
    }

    fn extend(&mut self, bytes: &[u8]) {
        self.blocks.bytes()[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Its whole blocks.
    pub(super) fn blocks(&self) -> &[u8] {
        self.blocks.first(self.len.next_multiple_of(BLOCK_BYTES))
    }

    /// Completes its [blocks](Self::blocks).
    pub(super) fn encode(&mut self, salt: u64) {
        let len = self.len;
        let blocks = self.blocks.bytes();
        blocks[len..self.stale_end.max(len)].fill(0);
        self.stale_end = 0;
        blocks[..8].copy_from_slice(&salt.to_le_bytes());
        blocks[12..16].copy_from_slice(&(len as u32).to_le_bytes());
        let checksum = crc_fast::crc32_iscsi(&blocks[12..len]);
        blocks[8..12].copy_from_slice(&checksum.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: u64 = 0x0123_4567_89ab_cdef;
    const PLACE: Place = Place { shard: ShardId(3), segment: 7, offset: 99 };

    fn journal_with(value: &[u8]) -> Vec<u8> {
        let mut batch = Batch::new();
        batch.add_write(PLACE, value.len(), value.chunks(1000));
        batch.add_durable(ShardId(1), 5, LogPosition(6));
        batch.encode(SALT);
        let blocks = batch.blocks();
        let mut file = encode_header(SALT, (BLOCK_BYTES + blocks.len()) as u64);
        file.resize(BLOCK_BYTES, 0);
        file.extend(blocks);
        file
    }

    #[test]
    fn a_batch_reads_back_whole_or_not_at_all() {
        let value = [9; 5000];
        let mut file = journal_with(&value);
        let durable = Item::Durable { shard: ShardId(1), log_salt: 5, position: LogPosition(6) };
        assert_eq!(
            Vec::from_iter(items(&file, SALT)),
            [Item::Write { place: PLACE, bytes: &value }, durable]
        );
        assert_eq!(items(&file, SALT + 1).count(), 0);
        for at in BLOCK_BYTES..BLOCK_BYTES + BATCH_HEADER_BYTES + 2 * ITEM_HEADER_BYTES + value.len() {
            file[at] ^= 0x10;
            assert_eq!(items(&file, SALT).count(), 0, "byte {at}");
            file[at] ^= 0x10;
        }
    }

    #[test]
    fn a_batch_has_nothing_of_an_earlier_one() {
        let mut batch = Batch::new();
        for bytes in [9000, 10, 5000, 300, 20] {
            batch.add_write(PLACE, bytes, [&[7; 9000][..bytes]].into_iter());
            batch.encode(SALT);
            assert!(batch.blocks()[batch.len()..].iter().all(|byte| *byte == 0), "after {bytes} bytes");
            batch.clear(usize::MAX);
        }
    }

    #[test]
    fn a_damaged_header_and_a_cut_file_have_no_salt() {
        let mut file = journal_with(b"value");
        assert_eq!(salt_of(&file), Some(SALT));
        assert_eq!([salt_of(&file[..BLOCK_BYTES]), salt_of(&[])], [None; 2]);
        file[9] ^= 1;
        assert_eq!(salt_of(&file), None);
    }
}
