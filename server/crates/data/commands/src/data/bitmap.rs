//! Commands on the bits of strings.
//!
//! Bits are numbered as Redis numbers them: bit 0 is the highest of the first byte. A value has no bits set beyond its
//! end.

use std::ops::Range;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;

use super::bitfield;
use super::exec::{Exec, Outcome, integer, string_len_of};
use crate::effect::{BitOperation, Derivation, ItemsBuf};
use crate::error::CommandError;
use crate::keyspace::tables::derived::Derived;
use crate::{bit_operation, kernels};

/// Runs a bitmap command.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::SetBit => setbit(exec, argv),
        CommandId::GetBit => getbit(exec, argv),
        CommandId::BitCount => bitcount(exec, argv),
        CommandId::BitPos => bitpos(exec, argv),
        CommandId::BitOp => bitop(exec, argv),
        CommandId::BitField => bitfield::bitfield(exec, argv),
        CommandId::BitFieldRo => bitfield::bitfield_ro(exec, argv),
        _ => unreachable!("{} has no handler", spec.name),
    }
}

/// The offset of a bit that a value of so many bytes has.
pub(super) fn bit_offset(text: &[u8], bytes_max: usize) -> Result<usize, CommandError> {
    parse_i64(text)
        .and_then(|offset| usize::try_from(offset).ok())
        .filter(|offset| *offset / 8 < bytes_max)
        .ok_or(CommandError::BitOffset)
}

/// The byte that has a bit, and the bit's place in it.
fn place_of(offset: usize) -> (usize, u8) {
    (offset / 8, 0x80 >> (offset % 8))
}

/// `SETBIT key offset 0|1`: replies with the bit that was there.
fn setbit(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let (byte, bit) = place_of(bit_offset(argv.get(2), exec.value_bytes_max)?);
    let sets = match argv.get(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::Bit),
    };
    exec.tables.prepare_change(at, key);
    let value = exec.find_bytes(at, key)?.unwrap_or_default();
    let len = value.len();
    let old = value.get(byte).copied();
    exec.check_padding(len, byte)?;
    let was_set = old.is_some_and(|old| old & bit != 0);
    // A bit beyond the end makes the value longer, also a clear one.
    if old.is_none() || was_set != sets {
        let others = old.unwrap_or(0) & !bit;
        let new = if sets { others | bit } else { others };
        exec.tables.patch(at, key, byte, &[new], exec.effects);
    }
    exec.reply.integer(was_set.into());
    Ok(())
}

fn getbit(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let (byte, bit) = place_of(bit_offset(argv.get(2), exec.value_bytes_max)?);
    let found = exec.read_bytes(at, key)?.and_then(|value| value.get(byte).copied());
    exec.reply.integer(found.is_some_and(|found| found & bit != 0).into());
    Ok(())
}

/// What the ends of a range count.
#[derive(Clone, Copy)]
enum RangeUnit {
    Byte,
    Bit,
}

impl RangeUnit {
    fn parse(text: &[u8]) -> Result<Self, CommandError> {
        match () {
            () if text.eq_ignore_ascii_case(b"BYTE") => Ok(Self::Byte),
            () if text.eq_ignore_ascii_case(b"BIT") => Ok(Self::Bit),
            () => Err(CommandError::Syntax),
        }
    }

    /// The bits from `start` to `end`, both inclusive and in this unit; negative ones count from the value's end.
    fn bits_of(self, value: &[u8], start: i64, end: i64) -> Range<usize> {
        let bits = match self {
            Self::Byte => 8,
            Self::Bit => 1,
        };
        let len = (value.len() * 8 / bits) as i64;
        let from_end = |index: i64| if index < 0 { (index + len).max(0) } else { index };
        let (start, end) = (from_end(start), from_end(end).min(len - 1));
        if start > end { 0..0 } else { start as usize * bits..(end as usize + 1) * bits }
    }
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
fn bitcount(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    // As in Redis 7.2, a missing key hides impossible arguments.
    let count = match exec.read_bytes(at, key)? {
        Some(value) => count_ones(&value, bits_to_count(&value, argv)?),
        None => 0,
    };
    exec.reply.integer(count as i64);
    Ok(())
}

fn bits_to_count(value: &[u8], argv: Argv<'_>) -> Result<Range<usize>, CommandError> {
    match argv.len() {
        2 => Ok(0..value.len() * 8),
        4 | 5 => {
            let start = integer(argv.get(2))?;
            let end = integer(argv.get(3))?;
            // So in Redis, before it looks at the unit; BITPOS clamps both to the first byte instead.
            if start < 0 && end < 0 && start > end {
                return Ok(0..0);
            }
            let unit = if argv.len() == 5 { RangeUnit::parse(argv.get(4))? } else { RangeUnit::Byte };
            Ok(unit.bits_of(value, start, end))
        }
        _ => Err(CommandError::Syntax),
    }
}

fn count_ones(value: &[u8], bits: Range<usize>) -> u64 {
    if bits.is_empty() {
        return 0;
    }
    let first = bits.start / 8;
    let last = (bits.end - 1) / 8;
    // What the first and the last byte have outside of the range.
    let before = u32::from(value[first]) >> (8 - bits.start % 8);
    let after = u32::from(value[last]) & (0xFF >> ((bits.end - 1) % 8 + 1));
    kernels::count_ones(&value[first..=last]) - u64::from(before.count_ones() + after.count_ones())
}

/// `BITPOS key 0|1 [start [end [BYTE | BIT]]]`
fn bitpos(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let wanted = match integer(argv.get(2))? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::BitArgument),
    };
    let position = match exec.read_bytes(at, key)? {
        Some(value) => position_in(&value, wanted, argv)?,
        // Zeros without an end, whatever the range; this too hides impossible arguments.
        None => (!wanted).then_some(0),
    };
    exec.reply.integer(position.map_or(-1, |position| position as i64));
    Ok(())
}

fn position_in(value: &[u8], wanted: bool, argv: Argv<'_>) -> Result<Option<usize>, CommandError> {
    let bits = match argv.len() {
        3 => 0..value.len() * 8,
        4..=6 => {
            let start = integer(argv.get(3))?;
            let unit = if argv.len() == 6 { RangeUnit::parse(argv.get(5))? } else { RangeUnit::Byte };
            let end = if argv.len() >= 5 { integer(argv.get(4))? } else { -1 };
            unit.bits_of(value, start, end)
        }
        _ => return Err(CommandError::Syntax),
    };
    if bits.is_empty() {
        return Ok(None);
    }
    let found = find_bit(value, wanted, bits);
    // Zeros are imagined after a value whose end the client did not name.
    let is_open = !wanted && argv.len() < 5;
    Ok(found.or_else(|| is_open.then_some(value.len() * 8)))
}

/// The first bit of the (not empty) range that is set, or clear, as `wanted`.
fn find_bit(value: &[u8], wanted: bool, bits: Range<usize>) -> Option<usize> {
    let first = bits.start / 8;
    let value = &value[..bits.end.div_ceil(8)];
    // Looked at through this, the wanted bits are ones.
    let flip = if wanted { 0 } else { u8::MAX };
    let head = (value[first] ^ flip) & (0xFF >> (bits.start % 8));
    let found = if head != 0 {
        Some(first * 8 + head.leading_zeros() as usize)
    } else {
        find_one(&value[first + 1..], flip).map(|position| (first + 1) * 8 + position)
    };
    found.filter(|position| bits.contains(position))
}

/// The first bit that is set in bytes of which `flip` inverts all bits or none.
fn find_one(bytes: &[u8], flip: u8) -> Option<usize> {
    kernels::find_other(bytes, flip).map(|at| at * 8 + (bytes[at] ^ flip).leading_zeros() as usize)
}

/// `BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destination key [key ...]`: replies with the length of the result. An empty one is no value.
fn bitop(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    const FIRST_SOURCE: usize = 3;
    let operation = BitOperation::parse(argv.get(1))?;
    match (operation, argv.len() - FIRST_SOURCE) {
        (BitOperation::Not, 2..) => return Err(CommandError::BitOpNot),
        (BitOperation::Diff, 1) => {
            return Err(CommandError::Argument("BITOP DIFF must be called with at least two source keys."));
        }
        (BitOperation::Diff1, 1) => {
            return Err(CommandError::Argument("BITOP DIFF1 must be called with at least two source keys."));
        }
        (BitOperation::AndOr, 1) => {
            return Err(CommandError::Argument("BITOP ANDOR must be called with at least two source keys."));
        }
        _ => {}
    }
    let places: Vec<_> = (FIRST_SOURCE..argv.len()).map(|index| exec.key_of_any_slot(argv, index)).collect();
    let mut len = 0;
    for (at, key) in &places {
        len = len.max(string_len_of(exec.read(*at, key))?.unwrap_or(0));
    }
    let (at, key) = exec.key_of_any_slot(argv, 2);
    if exec.may_derive(at, places.iter().copied()) {
        let names = ItemsBuf::from_iter(argv.skip(FIRST_SOURCE).iter());
        let derivation = Derivation::Bits(operation);
        let derived = Derived { derivation, database: exec.database, sources: names.items(), bytes: len };
        if derived.is_worth_it() {
            exec.room.reserve(derived.padding())?;
            exec.tables.derive(at, key, &derived, exec.effects);
            exec.reply.integer(len as i64);
            return Ok(());
        }
    }
    let sources = places.into_iter().map(|(at, key)| exec.tables.peek(at, key, exec.now.unix_ms));
    let result = bit_operation::combine(operation, sources);
    if result.is_empty() {
        exec.tables.remove(at, key, exec.effects);
    } else {
        exec.room.reserve(result.len())?;
        exec.set(at, key, &result, None);
    }
    exec.reply.integer(result.len() as i64);
    Ok(())
}
