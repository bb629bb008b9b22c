//! Values that prove what they are: each carries its key, who wrote it, its version and a checksum.
//!
//! ```text
//! 0     2  magic "CV"
//! 2     2  length of the key, little endian
//! 4     8  run: names the process that wrote, little endian
//! 12    4  version: counts the run's writes of this key from 1, little endian
//! 16    k  the key
//! 16+k  p  padding, pseudo-random by run and version, so that values do not compress to nothing
//! end-4 4  CRC-32C of everything before, little endian
//! ```

use crc_fast::crc32_iscsi;
use fastrand::Rng;

const MAGIC: &[u8; 2] = b"CV";
const HEADER_BYTES: usize = 16;
const CRC_BYTES: usize = 4;

/// Who wrote a value, and which of its writes of that key it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The writing process.
    pub run: u64,
    /// From 1.
    pub version: u32,
}

/// What is wrong with a value's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ValueFault {
    /// The bytes are not those of any value ever written.
    #[error("corrupt value")]
    Corrupt,
    /// A sound value, but of another key.
    #[error("value of another key")]
    Foreign,
}

/// The least size of a value of a key of that length.
pub const fn bytes_min(key_bytes: usize) -> usize {
    HEADER_BYTES + key_bytes + CRC_BYTES
}

/// Appends the value of `key` with `stamp` to `out`, `size` bytes in all, at least [`bytes_min`].
pub fn append(out: &mut Vec<u8>, key: &[u8], stamp: Stamp, size: usize) {
    assert!(size >= bytes_min(key.len()), "the options were checked");
    let start = out.len();
    out.reserve(size);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&(key.len() as u16).to_le_bytes());
    out.extend_from_slice(&stamp.run.to_le_bytes());
    out.extend_from_slice(&stamp.version.to_le_bytes());
    out.extend_from_slice(key);
    let mut random = Rng::with_seed(stamp.run ^ u64::from(stamp.version));
    append_padding(out, &mut random, size - bytes_min(key.len()));
    out.extend_from_slice(&crc32_iscsi(&out[start..]).to_le_bytes());
}

/// Appends that many pseudo-random bytes.
pub fn append_padding(out: &mut Vec<u8>, random: &mut Rng, bytes: usize) {
    let start = out.len();
    out.resize(start + bytes, 0);
    random.fill(&mut out[start..]);
}

/// Reads what `key` holds.
pub fn decode(value: &[u8], key: &[u8]) -> Result<Stamp, ValueFault> {
    let (body, crc) = value.split_last_chunk::<CRC_BYTES>().ok_or(ValueFault::Corrupt)?;
    if body.len() < HEADER_BYTES || !body.starts_with(MAGIC) || crc32_iscsi(body) != u32::from_le_bytes(*crc)
    {
        return Err(ValueFault::Corrupt);
    }
    let field = |range: std::ops::Range<usize>| &body[range];
    let key_bytes = u16::from_le_bytes(field(2..4).try_into().expect("two bytes")) as usize;
    if body.get(HEADER_BYTES..HEADER_BYTES + key_bytes) != Some(key) {
        return Err(ValueFault::Foreign);
    }
    Ok(Stamp {
        run: u64::from_le_bytes(field(4..12).try_into().expect("eight bytes")),
        version: u32::from_le_bytes(field(12..16).try_into().expect("four bytes")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp { run: 0x0123_4567_89ab_cdef, version: 77 };

    fn value(key: &[u8], size: usize) -> Vec<u8> {
        // What stands before it is not its own.
        let mut out = b"old".to_vec();
        append(&mut out, key, STAMP, size);
        out.split_off(3)
    }

    #[test]
    fn a_value_of_any_size_is_read_back() {
        for size in [bytes_min(5), bytes_min(5) + 1, 100, 101, 4096] {
            let value = value(b"key:1", size);
            assert_eq!(value.len(), size);
            assert_eq!(decode(&value, b"key:1"), Ok(STAMP));
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let sound = value(b"key:1", 60);
        for bit in 0..sound.len() * 8 {
            let mut broken = sound.clone();
            broken[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&broken, b"key:1"), Err(ValueFault::Corrupt), "bit {bit}");
        }
        for len in 0..sound.len() {
            assert_eq!(decode(&sound[..len], b"key:1"), Err(ValueFault::Corrupt), "cut at {len}");
        }
    }

    #[test]
    fn the_value_of_another_key_is_foreign() {
        let value = value(b"key:1", 60);
        for key in [&b"key:2"[..], b"key:", b"key:11", b""] {
            assert_eq!(decode(&value, key), Err(ValueFault::Foreign));
        }
    }
}
