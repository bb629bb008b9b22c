//! The `bit` library: operations on signed 32-bit integers.

use crate::lua::{Index, Lua, Result, Return, Value};

pub(super) fn push_library(lua: &mut Lua<'_>) -> Result<Index> {
    let library = lua.push_table(0)?;
    lua.set_natives(
        library,
        &[
            ("tobit", |lua| unary(lua, |bits| bits)),
            ("bnot", |lua| unary(lua, |bits| !bits)),
            ("bswap", |lua| unary(lua, u32::swap_bytes)),
            ("band", |lua| fold(lua, |a, b| a & b)),
            ("bor", |lua| fold(lua, |a, b| a | b)),
            ("bxor", |lua| fold(lua, |a, b| a ^ b)),
            ("lshift", |lua| shift(lua, |bits, by| bits << by)),
            ("rshift", |lua| shift(lua, |bits, by| bits >> by)),
            ("arshift", |lua| shift(lua, |bits, by| (bits.cast_signed() >> by).cast_unsigned())),
            ("rol", |lua| shift(lua, u32::rotate_left)),
            ("ror", |lua| shift(lua, u32::rotate_right)),
            ("tohex", to_hex),
        ],
    )?;
    Ok(library)
}

/// An argument, rounded to the nearest integer, modulo 2^32.
fn bits(lua: &Lua<'_>, index: Index) -> Result<u32> {
    // The sum has no bits for a fraction, so the integer is at the low end of its mantissa.
    const SHIFT: f64 = (3u64 << 51) as f64;
    Ok((lua.number_argument(index)? + SHIFT).to_bits() as u32)
}

fn result(lua: &Lua<'_>, bits: u32) -> Result<Return> {
    lua.result(Value::Number(bits.cast_signed().into()))
}

fn unary(lua: &Lua<'_>, operation: fn(u32) -> u32) -> Result<Return> {
    result(lua, operation(bits(lua, 1)?))
}

fn fold(lua: &Lua<'_>, operation: fn(u32, u32) -> u32) -> Result<Return> {
    let mut all = bits(lua, 1)?;
    for index in 2..=lua.argument_count() {
        all = operation(all, bits(lua, index)?);
    }
    result(lua, all)
}

fn shift(lua: &Lua<'_>, operation: fn(u32, u32) -> u32) -> Result<Return> {
    result(lua, operation(bits(lua, 1)?, bits(lua, 2)? % 32))
}

/// A negative width asks for upper case.
fn to_hex(lua: &mut Lua<'_>) -> Result<Return> {
    let value = bits(lua, 1)?;
    let width = if lua.argument_count() < 2 { 8 } else { bits(lua, 2)?.cast_signed() };
    let text = if width < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    lua.result(Value::String(&text.as_bytes()[8 - width.unsigned_abs().min(8) as usize..]))
}
