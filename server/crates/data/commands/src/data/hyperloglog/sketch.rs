//! The bytes of a HyperLogLog.
//!
//! | offset | content |
//! |---|---|
//! | 0 | `HYLL` |
//! | 4 | the encoding: 0 for dense, 1 for sparse |
//! | 5 | three unused bytes |
//! | 8 | the cached count, 64 bits little-endian; its top bit is set while it is out of date |
//! | 16 | 16,384 registers |
//!
//! Dense registers have 6 bits each, packed from the least significant bit of each byte. `sparse` has the other encoding.

use std::borrow::Cow;

use super::{estimate, sparse};
use crate::error::CommandError;
use crate::kernels;

/// Bits of an element's hash that choose its register.
const INDEX_BITS: u32 = 14;
pub(super) const REGISTER_COUNT: usize = 1 << INDEX_BITS;
/// The highest value that a register can reach: all other bits of the hash are zero.
pub(super) const RANK_MAX: u8 = (u64::BITS - INDEX_BITS + 1) as u8;
pub(super) const COUNT_OFFSET: usize = 8;

const MAGIC: &[u8] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
pub(super) const DENSE_BYTES: usize = HEADER_BYTES + REGISTER_COUNT * 6 / 8;
/// A sparse value that would grow beyond this becomes dense: the default of Redis' `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;

/// A register and a value for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Register {
    pub(super) index: usize,
    /// The position of the lowest set bit in the rest of the hash, from 1.
    pub(super) rank: u8,
}

impl Register {
    pub(super) fn of(element: &[u8]) -> Self {
        let hash = murmur64a(element);
        let rank = ((hash >> INDEX_BITS).trailing_zeros() as u8 + 1).min(RANK_MAX);
        Self { index: hash as usize % REGISTER_COUNT, rank }
    }
}

/// A HyperLogLog whose structure has been checked. It borrows the stored string until it is changed.
pub(super) struct Sketch<'a>(Cow<'a, [u8]>);

impl<'a> Sketch<'a> {
    pub(super) fn empty() -> Self {
        let mut bytes = MAGIC.to_vec();
        bytes.resize(HEADER_BYTES, 0);
        bytes[ENCODING_OFFSET] = SPARSE;
        bytes.extend(sparse::EMPTY);
        Self(bytes.into())
    }

    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, CommandError> {
        if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
            return Err(CommandError::NotAHyperLogLog);
        }
        match bytes[ENCODING_OFFSET] {
            DENSE if bytes.len() == DENSE_BYTES => Ok(Self(bytes.into())),
            SPARSE if sparse::is_valid(&bytes[HEADER_BYTES..]) => Ok(Self(bytes.into())),
            SPARSE => Err(CommandError::DamagedHyperLogLog),
            _ => Err(CommandError::NotAHyperLogLog),
        }
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0.into_owned()
    }

    pub(super) fn is_dense(&self) -> bool {
        self.0[ENCODING_OFFSET] == DENSE
    }

    pub(super) fn cached_count(&self) -> Option<i64> {
        cached_count(&self.0)
    }

    /// Computes the count. Fails as [`Registers::include`] does.
    pub(super) fn estimate(&self) -> Result<i64, CommandError> {
        if self.is_dense() {
            let mut registers = Registers::new();
            return registers.include(self).map(|()| registers.estimate());
        }
        let mut histogram = [0; RANK_MAX as usize + 1];
        sparse::for_each_used(&self.0[HEADER_BYTES..], |register| histogram[usize::from(register.rank)] += 1);
        histogram[0] = REGISTER_COUNT as u32 - histogram.iter().sum::<u32>();
        Ok(estimate::cardinality(&histogram))
    }

    pub(super) fn forget_count(&mut self) {
        self.0.to_mut()[HEADER_BYTES - 1] |= 0x80;
    }

    /// Raises a register to that rank unless it is as high already; returns whether it changed.
    pub(super) fn raise(&mut self, register: Register) -> bool {
        self.raise_from(register, &mut sparse::Cursor::default())
    }

    /// Raises all registers to those of a union that includes this sketch.
    pub(super) fn raise_to(&mut self, union: &Registers) {
        let mut cursor = sparse::Cursor::default();
        let mut used = union.used();
        while !self.is_dense() {
            let Some(register) = used.next() else { return };
            self.raise_from(register, &mut cursor);
        }
        kernels::pack(&union.0, &mut self.0.to_mut()[HEADER_BYTES..]);
    }

    fn raise_from(&mut self, register: Register, cursor: &mut sparse::Cursor) -> bool {
        if !self.is_dense() {
            let Some(edit) = sparse::Edit::find(&self.0[HEADER_BYTES..], register, cursor) else {
                return false;
            };
            if edit.fits(SPARSE_BYTES_MAX.saturating_sub(self.0.len())) {
                edit.apply(self.0.to_mut(), HEADER_BYTES);
                return true;
            }
            self.make_dense();
        }
        let is_higher = register.rank > unpack(&self.0[group_of(register.index)])[register.index % 4];
        if is_higher {
            set_dense(self.0.to_mut(), register);
        }
        is_higher
    }

    pub(super) fn make_dense(&mut self) {
        if self.is_dense() {
            return;
        }
        let mut dense = self.0[..HEADER_BYTES].to_vec();
        dense[ENCODING_OFFSET] = DENSE;
        dense.resize(DENSE_BYTES, 0);
        sparse::for_each_used(&self.0[HEADER_BYTES..], |register| set_dense(&mut dense, register));
        self.0 = dense.into();
    }
}

/// The count in the header of a value that may be no HyperLogLog.
pub(super) fn cached_count(value: &[u8]) -> Option<i64> {
    let count = i64::from_le_bytes(*value.get(COUNT_OFFSET..)?.first_chunk()?);
    (count >= 0).then_some(count)
}

/// The three bytes of a dense value that hold a register and three of its neighbours.
fn group_of(index: usize) -> std::ops::Range<usize> {
    let start = HEADER_BYTES + index / 4 * 3;
    start..start + 3
}

fn unpack(group: &[u8]) -> [u8; 4] {
    let bits = u32::from_le_bytes([group[0], group[1], group[2], 0]);
    [0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 0x3F)
}

fn set_dense(value: &mut [u8], Register { index, rank }: Register) {
    let group = &mut value[group_of(index)];
    let bits = u32::from_le_bytes([group[0], group[1], group[2], 0]);
    let shift = index % 4 * 6;
    let bits = bits & !(0x3F << shift) | u32::from(rank) << shift;
    group.copy_from_slice(&bits.to_le_bytes()[..3]);
}

/// All registers with a byte each, for unions and counting.
#[derive(PartialEq, Eq)]
pub(super) struct Registers(Vec<u8>);

impl Registers {
    pub(super) fn new() -> Self {
        Self(vec![0; REGISTER_COUNT])
    }

    /// As [`Sketch::raise`].
    pub(super) fn raise(&mut self, Register { index, rank }: Register) -> bool {
        let is_higher = rank > self.0[index];
        self.0[index] = self.0[index].max(rank);
        is_higher
    }

    /// Adds all that a sketch has seen. Fails if one of its registers has a value that no element can cause.
    pub(super) fn include(&mut self, sketch: &Sketch<'_>) -> Result<(), CommandError> {
        let encoded = &sketch.0[HEADER_BYTES..];
        if !sketch.is_dense() {
            sparse::for_each_used(encoded, |register| _ = self.raise(register));
            return Ok(());
        }
        let highest = kernels::raise_to_packed(&mut self.0, encoded);
        if highest > RANK_MAX { Err(CommandError::DamagedHyperLogLog) } else { Ok(()) }
    }

    /// The registers that are not zero, in order.
    fn used(&self) -> impl Iterator<Item = Register> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let index = next + kernels::find_other(&self.0[next..], 0)?;
            next = index + 1;
            Some(Register { index, rank: self.0[index] })
        })
    }

    pub(super) fn estimate(&self) -> i64 {
        estimate::cardinality(&kernels::histogram(&self.0))
    }
}

/// Austin Appleby's MurmurHash64A, with the seed that is part of the format.
fn murmur64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xADC8_3B19;
    const MULTIPLIER: u64 = 0xC6A4_A793_5BD1_E995;
    let scale = |word: u64| word.wrapping_mul(MULTIPLIER);
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks::<8>();
    let mut hash = SEED ^ scale(bytes.len() as u64);
    for word in words {
        hash = scale(hash ^ scale(fold(scale(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = scale(hash ^ tail.iter().rfold(0, |word, &byte| word << 8 | u64::from(byte)));
    }
    fold(scale(fold(hash)))
}
