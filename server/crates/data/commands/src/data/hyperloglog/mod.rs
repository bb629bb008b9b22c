//! PFADD, PFCOUNT and PFMERGE.
//!
//! A HyperLogLog is a string with the same bytes as in Redis, so GET, SET, DUMP and MIGRATE carry it between the two.
//! A command edits a copy of the string and records only the parts that differ.

mod estimate;
mod sketch;
mod sparse;

use std::ops::Range;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;

use self::sketch::{Register, Registers, Sketch};
use super::exec::{Exec, Outcome};
use crate::error::CommandError;
use crate::keyspace::estimates::Estimate;
use crate::keyspace::tables::KeyAt;
use crate::limits;

/// Runs a HyperLogLog command.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::PfAdd => pfadd(exec, argv),
        CommandId::PfCount => pfcount(exec, argv),
        CommandId::PfMerge => pfmerge(exec, argv),
        _ => unreachable!("{} has no handler", spec.name),
    }
}

/// `PFADD key [element ...]`
fn pfadd(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let old = exec.find_bytes(at, key)?;
    let mut sketch = old.as_deref().map_or_else(|| Ok(Sketch::empty()), Sketch::parse)?;
    let mut has_changed = old.is_none();
    for element in argv.skip(2) {
        has_changed |= sketch.raise(Register::of(element));
    }
    if has_changed {
        sketch.forget_count();
        let new = sketch.into_bytes();
        write(exec, at, key, &new)?;
    }
    exec.reply.integer(has_changed.into());
    Ok(())
}

/// `PFCOUNT key [key ...]`
fn pfcount(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let count =
        if argv.len() == 2 { count_one(exec, argv)? } else { union(exec, argv)?.registers.estimate() };
    exec.reply.integer(count);
    Ok(())
}

fn count_one(exec: &mut Exec<'_>, argv: Argv<'_>) -> Result<i64, CommandError> {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let key_hash = hasher.hash(key);
    let remembered = exec.tables.estimates.get(key_hash);
    let Some(value) = exec.read_bytes(at, key)? else { return Ok(0) };
    let value = &*value;
    let is_in_header = sketch::cached_count(value).is_some();
    // Hashing would take longer than these do.
    if value.len() > sketch::DENSE_BYTES || is_in_header && value.len() == sketch::DENSE_BYTES {
        return count_of(value);
    }
    let value_hash = hasher.hash(value);
    let count = match remembered {
        Some(estimate) if estimate.value_hash == value_hash => estimate.count,
        _ => count_of(value)?,
    };
    exec.tables.estimates.set(key_hash, Estimate { value_hash, count });
    // In a cluster, updating the header would make this read wait for a write quorum, and a replica cannot do it.
    if exec.is_alone
        && !is_in_header
        && !exec.tables.is_standby(at.slot)
        && exec.room.reserve(key.len() + limits::RECORD_OVERHEAD_BYTES).is_ok()
    {
        exec.tables.patch(at, key, sketch::COUNT_OFFSET, &count.to_le_bytes(), exec.effects);
    }
    Ok(count)
}

fn count_of(value: &[u8]) -> Result<i64, CommandError> {
    let sketch = Sketch::parse(value)?;
    sketch.cached_count().map_or_else(|| sketch.estimate(), Ok)
}

/// `PFMERGE destination [source ...]`
fn pfmerge(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let union = union(exec, argv)?;
    let (at, key) = exec.first_key(argv);
    let old = exec.find_bytes(at, key)?;
    let mut sketch = old.as_deref().map_or_else(|| Ok(Sketch::empty()), Sketch::parse)?;
    if union.has_dense_input {
        sketch.make_dense();
    }
    sketch.raise_to(&union.registers);
    sketch.forget_count();
    let new = sketch.into_bytes();
    write(exec, at, key, &new)?;
    exec.reply.ok();
    Ok(())
}

struct Union {
    registers: Registers,
    has_dense_input: bool,
}

/// The union of all keys of a request.
fn union(exec: &mut Exec<'_>, argv: Argv<'_>) -> Result<Union, CommandError> {
    let mut union = Union { registers: Registers::new(), has_dense_input: false };
    for index in 1..argv.len() {
        let (at, key) = exec.key_of_any_slot(argv, index);
        if let Some(value) = exec.read_bytes(at, key)? {
            let sketch = Sketch::parse(&value)?;
            union.has_dense_input |= sketch.is_dense();
            union.registers.include(&sketch)?;
        }
    }
    Ok(union)
}

/// Gives the key this value and keeps its expiry. There is always an effect, so that WATCH sees a write.
fn write(exec: &mut Exec<'_>, at: KeyAt, key: &[u8], new: &[u8]) -> Outcome {
    let effect_bytes = key.len() + limits::RECORD_OVERHEAD_BYTES;
    let entry = exec.tables.peek(at, key, exec.now.unix_ms);
    let expire_at_ms = entry.as_ref().and_then(|entry| entry.expire_at_ms());
    match entry.and_then(|entry| entry.string()).filter(|old| old.len() <= new.len()) {
        Some(old) => {
            let mut patches = differences(&old, new, effect_bytes);
            if patches.is_empty() {
                patches.push(0..0);
            }
            exec.room.reserve(patches.iter().map(|patch| effect_bytes + patch.len()).sum())?;
            for patch in patches {
                exec.tables.patch(at, key, patch.start, &new[patch], exec.effects);
            }
        }
        None => {
            exec.room.reserve(effect_bytes + new.len())?;
            exec.set(at, key, new, expire_at_ms);
        }
    }
    Ok(())
}

/// The parts of `new` that differ from `old` or lie beyond it. Parts at most `gap_bytes` apart become one.
fn differences(old: &[u8], new: &[u8], gap_bytes: usize) -> Vec<Range<usize>> {
    const BLOCK_BYTES: usize = 16;
    let old_blocks = old.as_chunks::<BLOCK_BYTES>().0;
    let new_blocks = new.as_chunks::<BLOCK_BYTES>().0;
    let changed = old_blocks.iter().zip(new_blocks).enumerate().filter(|(_, (old, new))| old != new);
    let blocks = changed.map(|(block, _)| block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES);
    let tail_start = old_blocks.len() * BLOCK_BYTES;
    let tail = (old[tail_start..] != new[tail_start..]).then_some(tail_start..new.len());
    let mut parts: Vec<Range<usize>> = Vec::new();
    for part in blocks.chain(tail) {
        match parts.last_mut() {
            Some(last) if part.start - last.end <= gap_bytes => last.end = part.end,
            _ => parts.push(part),
        }
    }
    parts
}

/// For fuzzing: treats `value` as a HyperLogLog, and if it is one, counts it, adds to it and converts it.
///
/// # Panics
/// Only on a bug: if a step turns a valid value into an invalid one, or changes the wrong register.
pub fn exercise_hyperloglog(value: &[u8]) {
    let registers_of = |sketch: &Sketch<'_>| {
        let mut registers = Registers::new();
        registers.include(sketch).map(|()| registers)
    };
    let Ok(mut sketch) = Sketch::parse(value) else { return };
    let Ok(mut expected) = registers_of(&sketch) else { return };
    assert!(expected.estimate() >= 0 && sketch.cached_count().is_none_or(|count| count >= 0));
    assert_eq!(sketch.estimate().ok(), Some(expected.estimate()));
    for element in value.chunks(2).take(64) {
        let register = Register::of(element);
        assert_eq!(sketch.raise(register), expected.raise(register));
    }
    let bytes = sketch.into_bytes();
    let mut sketch = Sketch::parse(&bytes).expect("adding keeps a value valid");
    assert!(registers_of(&sketch).is_ok_and(|found| found == expected));
    sketch.make_dense();
    assert!(registers_of(&sketch).is_ok_and(|found| found == expected));
}
