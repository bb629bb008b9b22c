//! The sparse encoding of a HyperLogLog's registers: runs of equal values.
//!
//! | bits | run |
//! |---|---|
//! | `00llllll` | `l + 1` zeros |
//! | `01llllll llllllll` | `l + 1` zeros |
//! | `1rrrrrll` | `l + 1` registers of rank `r + 1` |
//!
//! The same registers have many encodings. An edit splits and joins runs exactly where Redis does, so that the same
//! commands give the same bytes.

use std::ops::Range;

use super::sketch::{REGISTER_COUNT, Register};

/// All registers are zero.
pub(super) const EMPTY: [u8; 2] = [0x7F, 0xFF];

const RANK_MAX: u8 = 32;
const RANK_RUN_MAX: usize = 4;
const SHORT_ZERO_RUN_MAX: usize = 64;
/// How many steps an edit takes to join equal runs, starting one run before the changed one.
const JOIN_STEPS: usize = 5;

#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    len: usize,
}

impl Run {
    /// The run at the start of `bytes` and the length of its encoding; `None` at the end, or if it is cut off.
    fn decode(bytes: &[u8]) -> Option<(Self, usize)> {
        let first = *bytes.first()?;
        let low_bits = usize::from(first & 0x3F);
        Some(match first >> 6 {
            0 => (Self { rank: 0, len: low_bits + 1 }, 1),
            1 => (Self { rank: 0, len: (low_bits << 8 | usize::from(*bytes.get(1)?)) + 1 }, 2),
            _ => (Self { rank: (first >> 2 & 0x1F) + 1, len: usize::from(first & 3) + 1 }, 1),
        })
    }

    /// Its encoding: nothing for an empty run.
    fn encode(self) -> impl Iterator<Item = u8> {
        let [high, low] = (self.len.saturating_sub(1) as u16).to_be_bytes();
        let (bytes, count) = match self {
            Self { len: 0, .. } => ([0, 0], 0),
            Self { rank: 0, len: ..=SHORT_ZERO_RUN_MAX } => ([low, 0], 1),
            Self { rank: 0, .. } => ([0x40 | high, low], 2),
            Self { rank, .. } => ([0x80 | (rank - 1) << 2 | low, 0], 1),
        };
        bytes.into_iter().take(count)
    }
}

/// A run and where it is.
struct PlacedRun {
    rank: u8,
    registers: Range<usize>,
    bytes: Range<usize>,
}

fn runs(encoded: &[u8]) -> impl Iterator<Item = PlacedRun> {
    let (mut index, mut offset) = (0, 0);
    std::iter::from_fn(move || {
        let (run, size) = Run::decode(&encoded[offset..])?;
        let placed =
            PlacedRun { rank: run.rank, registers: index..index + run.len, bytes: offset..offset + size };
        (index, offset) = (placed.registers.end, placed.bytes.end);
        Some(placed)
    })
}

/// Whether the runs cover exactly all registers, with no bytes left over.
pub(super) fn is_valid(encoded: &[u8]) -> bool {
    runs(encoded)
        .find(|run| run.registers.end >= REGISTER_COUNT)
        .is_some_and(|last| last.registers.end == REGISTER_COUNT && last.bytes.end == encoded.len())
}

/// The registers that are not zero, in order.
pub(super) fn used(encoded: &[u8]) -> impl Iterator<Item = Register> {
    let used = runs(encoded).filter(|run| run.rank > 0);
    used.flat_map(|PlacedRun { rank, registers, .. }| registers.map(move |index| Register { index, rank }))
}

/// How to raise one register: its run is replaced by up to three.
pub(super) struct Edit {
    replaced: Range<usize>,
    /// The registers before it, the register, and those after it.
    parts: [Run; 3],
    /// Where the run before the replaced one begins.
    previous_offset: usize,
}

impl Edit {
    /// `None` if the register is high enough already. `encoded` must be valid.
    pub(super) fn find(encoded: &[u8], Register { index, rank }: Register) -> Option<Self> {
        let mut previous_offset = 0;
        for run in runs(encoded) {
            if run.registers.contains(&index) {
                let before = Run { rank: run.rank, len: index - run.registers.start };
                let after = Run { rank: run.rank, len: run.registers.end - index - 1 };
                let parts = [before, Run { rank, len: 1 }, after];
                return (rank > run.rank).then_some(Self { replaced: run.bytes, parts, previous_offset });
            }
            previous_offset = run.bytes.start;
        }
        unreachable!("valid runs cover register {index}")
    }

    /// Whether this encoding can express the result, and grows by at most `spare_bytes`.
    pub(super) fn fits(&self, spare_bytes: usize) -> bool {
        self.parts[1].rank <= RANK_MAX && self.encode().count() <= self.replaced.len() + spare_bytes
    }

    /// Makes the edit, which must fit, in a value whose runs begin at `start`.
    pub(super) fn apply(&self, value: &mut Vec<u8>, start: usize) {
        value.splice(start + self.replaced.start..start + self.replaced.end, self.encode());
        let mut offset = start + self.previous_offset;
        for _ in 0..JOIN_STEPS {
            let Some((run, size)) = Run::decode(&value[offset..]) else { break };
            match Run::decode(&value[offset + size..]) {
                Some((next, _))
                    if run.rank > 0 && next.rank == run.rank && run.len + next.len <= RANK_RUN_MAX =>
                {
                    value.splice(offset..offset + 2, Run { len: run.len + next.len, ..run }.encode());
                }
                _ => offset += size,
            }
        }
    }

    fn encode(&self) -> impl Iterator<Item = u8> + use<> {
        self.parts.into_iter().flat_map(Run::encode)
    }
}
