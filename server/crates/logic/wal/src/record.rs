//! The record: what a log holds and what travels between replicas, in the same bytes.
//!
//! A record is checked as a whole before any of its fields is believed, so that a damaged one can be told from
//! one of a newer version. All integers are little endian.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | `len`: bytes that follow the first eight |
//! | 4 | 4 | CRC-32C of those `len` bytes |
//! | 8 | 1 | version, `RECORD_VERSION` |
//! | 9 | 1 | [`RecordKind`] |
//! | 10 | 2 | slot |
//! | 12 | 8 | epoch |
//! | 20 | 8 | seq |
//! | 28 | | payload |
//!
//! CRC-32C by `crc-fast` takes 7 ns for 100 bytes and 16 ns per KiB (measured with SSE 4.2 and VPCLMULQDQ); a loop
//! over the `crc32` instruction takes 5 ns and 60 ns: the difference for short ones is not worth our own unsafe code.

use carousel_protocol::{Epoch, Seq, SlotId};

/// The version of the record layout that this build writes, and the only one it reads.
pub(crate) const RECORD_VERSION: u8 = 1;
/// Bytes of a record before the part that its length and checksum cover.
pub(crate) const RECORD_PRELUDE_BYTES: usize = 8;
/// Bytes of a record before its payload.
pub const RECORD_HEADER_BYTES: usize = 28;
/// The longest record, header included: room for the longest key with the longest value and for what surrounds them.
/// A longer one is refused by the decoder, so that a damaged length never makes a reader wait for more.
pub const RECORD_BYTES_MAX: usize = 3 << 30;

const _: () = assert!(RECORD_BYTES_MAX < u32::MAX as usize, "its length is 32 bits wide");

/// A place in a log: how many bytes of records, over all its segments, are before it. Orders what was written;
/// says nothing across logs or generations of one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LogPosition(pub u64);

/// What a record is about.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RecordKind {
    /// Encoded effects of one command, script or transaction on one slot.
    Effects = 1,
    /// A new primary's first record in its epoch.
    Barrier = 2,
    /// Slots whose older epochs this node refuses from now on; the epoch is the promised one.
    Promise = 3,
    /// The slot's copy is gone: it moved away.
    Drop = 4,
    /// A transfer into this node began. Payload: transfer id.
    InstallBegin = 5,
    /// Payload: transfer id, then effects on the staged copy.
    InstallPart = 6,
    /// The staged copy becomes the copy, at the header's position. Payload: transfer id, epoch history.
    InstallDone = 7,
    /// A process began to write this log; the epoch is its incarnation.
    Start = 8,
    /// The process of that incarnation, in the epoch, stopped cleanly; nothing follows but the next `Start`.
    CleanStop = 9,
    /// The slot's copy stands at the header's position although no effects led there. Payload: epoch history.
    SetPosition = 10,
    /// The end of one write to a log; only in logs, never sent. Epoch: the log's salt; seq: up to which
    /// position of the log an fdatasync had succeeded. See [`crate::segment`].
    WriteEnd = 11,
    /// A transaction begins; see [`crate::transactions`]. Only in logs, as the next two.
    Begin = 12,
    /// A transaction has run.
    Commit = 13,
    /// What has become of a transaction.
    Settled = 14,
    /// All of the slot has been given; only in checkpoints. Payload: from where on the log goes on.
    CheckpointSlot = 15,
    /// All of the checkpoint has been given. See the module `checkpoint`.
    CheckpointEnd = 16,
    /// As `InstallBegin`, but the transfer's parts change the present copy instead of an empty one. Only in logs.
    RewindBegin = 17,
}

impl RecordKind {
    /// Whether it is the first record of a transfer.
    pub(crate) const fn begins_transfer(self) -> bool {
        matches!(self, Self::InstallBegin | Self::RewindBegin)
    }

    /// Whether it counts only once its transfer has an `InstallDone`.
    pub const fn is_staged(self) -> bool {
        self.begins_transfer() || matches!(self, Self::InstallPart)
    }

    /// The kind of that number.
    pub(crate) const fn from_u8(raw: u8) -> Option<Self> {
        Some(match raw {
            1 => Self::Effects,
            2 => Self::Barrier,
            3 => Self::Promise,
            4 => Self::Drop,
            5 => Self::InstallBegin,
            6 => Self::InstallPart,
            7 => Self::InstallDone,
            8 => Self::Start,
            9 => Self::CleanStop,
            10 => Self::SetPosition,
            11 => Self::WriteEnd,
            12 => Self::Begin,
            13 => Self::Commit,
            14 => Self::Settled,
            15 => Self::CheckpointSlot,
            16 => Self::CheckpointEnd,
            17 => Self::RewindBegin,
            _ => return None,
        })
    }
}

/// A record without its payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// What it is about.
    pub kind: RecordKind,
    /// The slot; slot 0 where the record is about the log or the node.
    pub slot: SlotId,
    /// The epoch it was written in.
    pub epoch: Epoch,
    /// Its place in the slot's order.
    pub seq: Seq,
}

/// Why bytes are not a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The length is one that no record has. `0` is what unwritten space looks like.
    #[error("a record of {len} bytes is impossible")]
    Length {
        /// What the length field says.
        len: u32,
    },
    /// The bytes are not those that were written.
    #[error("checksum {found:08x} where {expected:08x} was written")]
    Checksum {
        /// Of the bytes as they are.
        found: u32,
        /// As the record says.
        expected: u32,
    },
    /// An intact record of another version.
    #[error("record version {0}; this build reads {RECORD_VERSION}")]
    Version(u8),
    /// An intact record of an unknown kind.
    #[error("unknown record kind {0}")]
    Kind(u8),
    /// An intact record of a slot that does not exist.
    #[error("no slot {0}")]
    Slot(u16),
}

impl RecordError {
    /// Whether the bytes are damaged or unwritten, rather than an intact record that this build cannot use.
    pub const fn is_damage(self) -> bool {
        matches!(self, Self::Length { .. } | Self::Checksum { .. })
    }
}

/// The size of a record with that payload, in bytes.
pub const fn record_bytes(payload_bytes: usize) -> usize {
    RECORD_HEADER_BYTES + payload_bytes
}

/// Appends one record to `out`.
///
/// # Panics
///
/// Where the record would be longer than [`RECORD_BYTES_MAX`]: requests are bounded far below it.
#[inline]
pub fn append_record(out: &mut Vec<u8>, header: &RecordHeader, payload: &[u8]) {
    out.reserve(RECORD_HEADER_BYTES + payload.len());
    append_record_with(out, header, |out| out.extend_from_slice(payload));
}

/// As [`append_record`], with a payload that `fill` appends in place, for payloads that have no buffer of their own.
#[inline]
pub fn append_record_with(out: &mut Vec<u8>, header: &RecordHeader, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&header_bytes(header));
    fill(out);
    let bytes = out.len() - start;
    assert!(bytes <= RECORD_BYTES_MAX, "a record of {bytes} bytes");
    finish_prelude(&mut out[start..]);
}

/// As [`append_record`], in the memory of a long payload.
pub fn into_record(header: &RecordHeader, mut payload: Vec<u8>) -> Vec<u8> {
    let payload_bytes = payload.len();
    assert!(RECORD_HEADER_BYTES + payload_bytes <= RECORD_BYTES_MAX, "a payload of {payload_bytes} bytes");
    payload.reserve_exact(RECORD_HEADER_BYTES);
    payload.resize(RECORD_HEADER_BYTES + payload_bytes, 0);
    payload.copy_within(..payload_bytes, RECORD_HEADER_BYTES);
    payload[..RECORD_HEADER_BYTES].copy_from_slice(&header_bytes(header));
    finish_prelude(&mut payload);
    payload
}

/// The record that ends a write to a log: see [`RecordKind::WriteEnd`].
pub(crate) fn write_end_record(salt: u64, synced: u64) -> [u8; RECORD_HEADER_BYTES] {
    let slot = const { SlotId::new(0).unwrap() };
    let mut record = header_bytes(&RecordHeader {
        kind: RecordKind::WriteEnd,
        slot,
        epoch: Epoch(salt),
        seq: Seq(synced),
    });
    finish_prelude(&mut record);
    record
}

fn header_bytes(header: &RecordHeader) -> [u8; RECORD_HEADER_BYTES] {
    let mut bytes = [0; RECORD_HEADER_BYTES];
    bytes[8] = RECORD_VERSION;
    bytes[9] = header.kind as u8;
    bytes[10..12].copy_from_slice(&header.slot.get().to_le_bytes());
    bytes[12..20].copy_from_slice(&header.epoch.0.to_le_bytes());
    bytes[20..28].copy_from_slice(&header.seq.0.to_le_bytes());
    bytes
}

fn finish_prelude(record: &mut [u8]) {
    let (prelude, body) = record.split_at_mut(RECORD_PRELUDE_BYTES);
    prelude[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    prelude[4..].copy_from_slice(&crc_fast::crc32_iscsi(body).to_le_bytes());
}

/// A decoded record: its header, its payload, and its size in bytes.
pub type DecodedRecord<'a> = (RecordHeader, &'a [u8], usize);

/// Reads the record at the beginning of `input`.
///
/// `Ok(None)`: more input is needed. Cannot tell a record that was cut short from one with a damaged length.
pub fn decode_record(input: &[u8]) -> Result<Option<DecodedRecord<'_>>, RecordError> {
    let Some(len) = input.first_chunk::<4>().map(|bytes| u32::from_le_bytes(*bytes)) else { return Ok(None) };
    let bytes = RECORD_PRELUDE_BYTES + len as usize;
    if !(RECORD_HEADER_BYTES..=RECORD_BYTES_MAX).contains(&bytes) {
        return Err(RecordError::Length { len });
    }
    let Some(record) = input.get(..bytes) else { return Ok(None) };
    let body = &record[RECORD_PRELUDE_BYTES..];
    let expected = u32_at(record, 4);
    let found = crc_fast::crc32_iscsi(body);
    if found != expected {
        return Err(RecordError::Checksum { found, expected });
    }
    if record[8] != RECORD_VERSION {
        return Err(RecordError::Version(record[8]));
    }
    let kind = RecordKind::from_u8(record[9]).ok_or(RecordError::Kind(record[9]))?;
    let raw_slot = u16::from_le_bytes([record[10], record[11]]);
    let slot = SlotId::new(raw_slot).ok_or(RecordError::Slot(raw_slot))?;
    let header = RecordHeader { kind, slot, epoch: Epoch(u64_at(record, 12)), seq: Seq(u64_at(record, 20)) };
    Ok(Some((header, &record[RECORD_HEADER_BYTES..], bytes)))
}

/// The slot that a record names, without any check of the record.
#[inline]
pub fn peek_slot(record: &[u8]) -> Option<SlotId> {
    record.first_chunk::<12>().and_then(|header| SlotId::new(u16::from_le_bytes([header[10], header[11]])))
}

/// The effects of a record that [`decode_record`] has accepted before. `None` for other kinds of records.
#[inline]
pub fn effects_of_checked(record: &[u8]) -> Option<&[u8]> {
    (record[9] == RecordKind::Effects as u8).then(|| &record[RECORD_HEADER_BYTES..])
}

/// The number of the records, whole ones, that this process has just made.
#[inline]
pub(super) fn count_records(mut records: &[u8]) -> u64 {
    let mut count = 0;
    while let Some(rest) = records
        .first_chunk::<4>()
        .and_then(|len| records.get(RECORD_PRELUDE_BYTES + u32_at(len, 0) as usize..))
    {
        (records, count) = (rest, count + 1);
    }
    count
}

/// The little-endian number at `offset`, which must be inside.
pub(super) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(*bytes[offset..].first_chunk().expect("inside the buffer"))
}

/// The little-endian number at `offset`, which must be inside.
pub(super) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(*bytes[offset..].first_chunk().expect("inside the buffer"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_header() -> impl Strategy<Value = RecordHeader> {
        (1u8..=17, 0..SlotId::COUNT, any::<u64>(), any::<u64>()).prop_map(|(kind, slot, epoch, seq)| {
            RecordHeader {
                kind: RecordKind::from_u8(kind).unwrap(),
                slot: SlotId::new(slot).unwrap(),
                epoch: Epoch(epoch),
                seq: Seq(seq),
            }
        })
    }

    proptest! {
        #[test]
        fn a_record_reads_back_as_written(
            header in any_header(),
            payload in proptest::collection::vec(any::<u8>(), 0..300),
            before in proptest::collection::vec(any::<u8>(), 0..9),
            after in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let mut bytes = before.clone();
            append_record(&mut bytes, &header, &payload);
            prop_assert_eq!(bytes.len(), before.len() + record_bytes(payload.len()));
            let size = bytes.len() - before.len();
            bytes.extend_from_slice(&after);
            prop_assert_eq!(decode_record(&bytes[before.len()..]), Ok(Some((header, &payload[..], size))));
        }

        #[test]
        fn any_bytes_are_decoded_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_record(&bytes);
        }
    }

    fn sample() -> Vec<u8> {
        let mut bytes = Vec::new();
        let header = crate::tests::effects_header(12182, 3, 77);
        append_record(&mut bytes, &header, b"some effects");
        bytes
    }

    #[test]
    fn a_record_cut_short_is_incomplete_at_every_byte() {
        let bytes = sample();
        for cut in 0..bytes.len() {
            assert_eq!(decode_record(&bytes[..cut]), Ok(None), "cut at {cut}");
        }
    }

    #[test]
    fn a_record_with_any_bit_flipped_is_never_taken_for_one() {
        let bytes = sample();
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(decode_record(&damaged), Ok(Some(_))), "bit {bit}");
        }
    }

    #[test]
    fn the_layout_is_the_documented_one() {
        let bytes = sample();
        assert_eq!(bytes[..4], 32u32.to_le_bytes());
        // The check value of CRC-32C, so that the algorithm is pinned as well.
        assert_eq!(crc_fast::crc32_iscsi(b"123456789"), 0xe306_9283);
        assert_eq!(u32_at(&bytes, 4), crc_fast::crc32_iscsi(&bytes[8..]));
        assert_eq!(bytes[8..12], [1, 1, 0x96, 0x2f]);
        assert_eq!((u64_at(&bytes, 12), u64_at(&bytes, 20)), (3, 77));
        assert_eq!(&bytes[28..], b"some effects");
    }

    #[test]
    fn an_intact_record_of_another_version_kind_or_slot_is_named_as_such() {
        for (offset, value, error) in [
            (8, 9, RecordError::Version(9)),
            (9, 99, RecordError::Kind(99)),
            (11, 0xff, RecordError::Slot(0xff96)),
        ] {
            let mut bytes = sample();
            bytes[offset] = value;
            finish_prelude(&mut bytes);
            assert_eq!(decode_record(&bytes), Err(error));
            assert!(!error.is_damage());
        }
        assert_eq!(decode_record(&[0; 40]), Err(RecordError::Length { len: 0 }));
        assert_eq!(decode_record(&[0xff; 40]), Err(RecordError::Length { len: u32::MAX }));
    }
}
