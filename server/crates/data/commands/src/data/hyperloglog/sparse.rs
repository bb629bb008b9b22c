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

/// Where a run begins.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Cursor {
    register: usize,
    offset: usize,
}

impl Cursor {
    fn after(self, registers: usize, bytes: usize) -> Self {
        Self { register: self.register + registers, offset: self.offset + bytes }
    }

    /// Skips the runs that end before a register. Returns the last of them, or else this cursor, and the next one.
    fn seek(self, encoded: &[u8], register: usize) -> (Self, Self) {
        let mut previous = self;
        let mut at = self;
        loop {
            let rest = &encoded[at.offset..];
            if let Some((total, last)) = rest.first_chunk().and_then(short_runs)
                && at.register + total <= register
            {
                (previous, at) = (at.after(total - last, 7), at.after(total, 8));
            } else if let Some((run, size)) = Run::decode(rest)
                && at.register + run.len <= register
            {
                (previous, at) = (at, at.after(run.len, size));
            } else {
                return (previous, at);
            }
        }
    }
}

/// The total length of eight runs of one byte each, and the length of the last. `None` if one has two bytes.
#[inline]
fn short_runs(bytes: &[u8; 8]) -> Option<(usize, usize)> {
    const EACH_BYTE: u64 = u64::MAX / 0xFF;
    const EACH_PAIR: u64 = u64::MAX / 0xFFFF;
    let word = u64::from_le_bytes(*bytes);
    let has_rank = word >> 7 & EACH_BYTE;
    if word >> 6 & EACH_BYTE & !has_rank != 0 {
        return None;
    }
    let lens = (word & (0x3F * EACH_BYTE - 0x3C * has_rank)) + EACH_BYTE;
    let pairs = (lens + (lens >> 8)) & (0xFF * EACH_PAIR);
    Some(((pairs.wrapping_mul(EACH_PAIR) >> 48) as usize, (lens >> 56) as usize))
}

/// Whether the runs cover exactly all registers, with no bytes left over.
pub(super) fn is_valid(encoded: &[u8]) -> bool {
    Cursor::default().seek(encoded, REGISTER_COUNT).1
        == Cursor { register: REGISTER_COUNT, offset: encoded.len() }
}

/// Visits the registers that are not zero, in order.
pub(super) fn for_each_used(encoded: &[u8], mut visit: impl FnMut(Register)) {
    let mut at = Cursor::default();
    while let Some((Run { rank, len }, size)) = Run::decode(&encoded[at.offset..]) {
        if rank > 0 {
            (at.register..at.register + len).for_each(|index| visit(Register { index, rank }));
        }
        at = at.after(len, size);
    }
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
    ///
    /// The search begins at `cursor`, and leaves it at a run that the edit does not move. So ascending edits take one pass.
    pub(super) fn find(
        encoded: &[u8],
        Register { index, rank }: Register,
        cursor: &mut Cursor,
    ) -> Option<Self> {
        let (mut previous, mut at) = cursor.seek(encoded, index);
        if previous == at {
            // The run before it lies before the cursor, if there is one.
            (previous, at) = Cursor::default().seek(encoded, index);
        }
        *cursor = previous;
        let (run, size) = Run::decode(&encoded[at.offset..]).expect("valid runs cover all registers");
        let before = Run { len: index - at.register, ..run };
        let after = Run { len: run.len - before.len - 1, ..run };
        (rank > run.rank).then_some(Self {
            replaced: at.offset..at.offset + size,
            parts: [before, Run { rank, len: 1 }, after],
            previous_offset: previous.offset,
        })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::dice::Dice;

    #[test]
    fn eight_runs_at_once_agree_with_one_at_a_time() {
        let mut dice = Dice::new(1);
        for bytes in (0..20_000).map(|_| dice.roll().to_le_bytes()).chain([[0x3F; 8], [0xFF; 8]]) {
            let lens: Option<Vec<_>> = bytes.iter().map(|byte| Some(Run::decode(&[*byte])?.0.len)).collect();
            assert_eq!(short_runs(&bytes), lens.map(|lens| (lens.iter().sum(), lens[7])));
        }
    }

    #[test]
    fn a_kept_cursor_gives_the_same_bytes_as_a_search_from_the_start() {
        let mut dice = Dice::new(2);
        for gap_max in [1, 2, 3, 10, 150] {
            let mut kept = EMPTY.to_vec();
            let mut fresh = EMPTY.to_vec();
            for pass in 0..20 {
                let mut cursor = Cursor::default();
                let mut index = 0;
                for _ in 0..100 {
                    let register = Register { index, rank: 1 + pass / 2 + dice.roll() as u8 % 2 };
                    for (value, cursor) in [(&mut kept, &mut cursor), (&mut fresh, &mut Cursor::default())] {
                        if let Some(edit) = Edit::find(value, register, cursor) {
                            edit.apply(value, 0);
                        }
                    }
                    assert!(kept == fresh && is_valid(&kept));
                    index += 1 + dice.roll() as usize % gap_max;
                }
            }
        }
    }
}
