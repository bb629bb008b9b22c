//! The `cmsgpack` library: MessagePack without its extension types.

use crate::limits::{DEPTH_MAX, STEP_WORK};
use crate::lua::{Error, Index, Lua, Result, Return, Value};

/// A table below this many others is packed as nil. That also ends a cycle.
const PACK_DEPTH_MAX: usize = 16;

const NIL: u8 = 0xc0;

pub(super) fn push_library(lua: &mut Lua<'_>) -> Result<Index> {
    let library = lua.push_record("_NAME", Value::String(b"cmsgpack"))?;
    lua.set_natives(
        library,
        &[
            ("pack", pack),
            ("unpack", |lua| unpack(lua, 0, 0)),
            ("unpack_one", |lua| unpack(lua, 1, lua.integer_argument_or(2, 0)?)),
            ("unpack_limit", |lua| {
                unpack(lua, lua.number_argument(2)? as i64, lua.integer_argument_or(3, 0)?)
            }),
        ],
    )?;
    Ok(library)
}

fn pack(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument_count() == 0 {
        return Err(Error::argument(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::with_capacity(128);
    for index in 1..=lua.argument_count() {
        pack_value(lua, index, 0, &mut out)?;
    }
    lua.result(Value::String(&out))
}

fn pack_value(lua: &mut Lua<'_>, index: Index, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    lua.work(STEP_WORK)?;
    lua.check_memory(out.len())?;
    match lua.get(index) {
        Value::Boolean(value) => out.push(0xc2 + u8::from(value)),
        Value::Number(number) => pack_number(number, out),
        Value::String(text) => {
            lua.check_memory(out.len() + text.len())?;
            lua.work(text.len())?;
            match text.len() {
                length @ ..32 => out.push(0xa0 | length as u8),
                length @ ..256 => out.extend_from_slice(&[0xd9, length as u8]),
                length => pack_wide_length(0xda, length, out),
            }
            out.extend_from_slice(text);
        }
        Value::Table if depth < PACK_DEPTH_MAX => pack_table(lua, index, depth + 1, out)?,
        Value::Nil | Value::Null | Value::Table | Value::Function | Value::Thread => out.push(NIL),
    }
    Ok(())
}

/// Appends `tag` and 16 bits, or the next tag and 32 bits.
fn pack_wide_length(tag: u8, length: usize, out: &mut Vec<u8>) {
    match u16::try_from(length) {
        Ok(_) => pack_tagged(tag, length as u64, 2, out),
        Err(_) => pack_tagged(tag + 1, length as u64, 4, out),
    }
}

fn pack_tagged(tag: u8, bits: u64, bytes: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&bits.to_be_bytes()[8 - bytes..]);
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    let integer = number as i64;
    if integer as f64 != number || integer == i64::MAX {
        let single = number as f32;
        return if f64::from(single) == number {
            pack_tagged(0xca, single.to_bits().into(), 4, out)
        } else {
            pack_tagged(0xcb, number.to_bits(), 8, out)
        };
    }
    let (tag, bytes) = match integer {
        -32..0x80 => return out.push(integer as u8),
        0x80..0x100 => (0xcc, 1),
        0x100..0x1_0000 => (0xcd, 2),
        0x1_0000..0x1_0000_0000 => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        ..-0x8000_0000 => (0xd3, 8),
    };
    pack_tagged(tag, integer.cast_unsigned(), bytes, out);
}

/// A table whose keys are exactly 1 to n is an array. Any other is a map.
fn pack_table(lua: &mut Lua<'_>, table: Index, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let mut count = 0;
    let mut largest = 0.0f64;
    lua.for_each(table, |lua, key, _| {
        count += 1;
        largest = match lua.get(key) {
            Value::Number(key) if key >= 1.0 && key.fract() == 0.0 => largest.max(key),
            _ => f64::INFINITY,
        };
        Ok(())
    })?;
    if largest != count as f64 {
        return pack_map(lua, table, depth, out);
    }
    pack_count(0x90, 0xdc, count, out);
    for item in 1..=count {
        let value = lua.push_item(table, item as i32)?;
        pack_value(lua, value, depth, out)?;
        lua.pop();
    }
    Ok(())
}

/// Counts the pairs as it packs them, because a weak table can lose entries between two passes.
fn pack_map(lua: &mut Lua<'_>, table: Index, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let start = out.len();
    let mut count = 0;
    lua.for_each(table, |lua, key, value| {
        count += 1;
        pack_value(lua, key, depth, out)?;
        pack_value(lua, value, depth, out)
    })?;
    let pairs_bytes = out.len() - start;
    pack_count(0x80, 0xde, count, out);
    out[start..].rotate_left(pairs_bytes);
    lua.work(pairs_bytes)
}

fn pack_count(short_tag: u8, wide_tag: u8, count: usize, out: &mut Vec<u8>) {
    if count < 16 { out.push(short_tag | count as u8) } else { pack_wide_length(wide_tag, count, out) }
}

/// Returns up to `limit` values from `offset` on, preceded by the next offset, which is -1 at the end. If both are 0,
/// it returns all values and no offset.
fn unpack(lua: &mut Lua<'_>, limit: i64, offset: i64) -> Result<Return> {
    let input = lua.bytes_argument(1)?;
    let length = input.len();
    if limit < 0 || offset < 0 {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(Error::message(text));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(Error::message(format!("Start offset {offset} greater than input length {length}.")));
    };
    let mut unpacker = Unpacker { rest };
    let whole = limit == 0 && offset == 0;
    let first = lua.top() + 1;
    let mut count = 0;
    while !unpacker.rest.is_empty() && (whole || i64::from(count) < limit) {
        unpacker.push_value(lua, 0)?;
        count += 1;
    }
    if whole {
        return Ok(Return::Values(count));
    }
    let next = if unpacker.rest.is_empty() { -1.0 } else { (length - unpacker.rest.len()) as f64 };
    lua.push(Value::Number(next))?;
    for value in first..first + count {
        lua.push_copy(value)?;
    }
    Ok(Return::Values(count + 1))
}

struct Unpacker<'a> {
    rest: &'a [u8],
}

fn missing_bytes() -> Error {
    Error::message("Missing bytes in input.")
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, bytes: u64) -> Result<&'a [u8]> {
        self.rest.split_off(..bytes as usize).ok_or_else(missing_bytes)
    }

    fn unsigned(&mut self, bytes: u64) -> Result<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    fn push_value(&mut self, lua: &mut Lua<'_>, depth: usize) -> Result<Index> {
        lua.work(STEP_WORK)?;
        if depth > DEPTH_MAX {
            return Err(Error::message("Too many nested data structures in input."));
        }
        let tag = self.take(1)?[0];
        let value = match tag {
            0x00..=0x7f | 0xe0..=0xff => Value::Number(tag.cast_signed().into()),
            0x80..=0x8f => return self.push_map(lua, u64::from(tag & 15), depth),
            0x90..=0x9f => return self.push_array(lua, u64::from(tag & 15), depth),
            0xa0..=0xbf => Value::String(self.take(u64::from(tag & 31))?),
            NIL => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(tag == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (tag - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let bytes = 1 << (tag - 0xd0);
                let unused = 64 - 8 * bytes;
                Value::Number(((self.unsigned(bytes)? << unused).cast_signed() >> unused) as f64)
            }
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (tag - 0xd9))?;
                Value::String(self.take(length)?)
            }
            0xdc | 0xdd => {
                return self.unsigned(2 << (tag - 0xdc)).and_then(|n| self.push_array(lua, n, depth));
            }
            0xde | 0xdf => {
                return self.unsigned(2 << (tag - 0xde)).and_then(|n| self.push_map(lua, n, depth));
            }
            0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => return Err(Error::message("Bad data format in input.")),
        };
        if let Value::String(text) = value {
            lua.work(text.len())?;
        }
        lua.push(value)
    }

    /// The table grows as items are set. With nil items, that gives `#` the same result as in Redis.
    fn push_array(&mut self, lua: &mut Lua<'_>, length: u64, depth: usize) -> Result<Index> {
        let array = lua.push_table(0)?;
        for item in 1..=length {
            self.push_value(lua, depth + 1)?;
            lua.set_item(array, item as i32)?;
        }
        Ok(array)
    }

    fn push_map(&mut self, lua: &mut Lua<'_>, length: u64, depth: usize) -> Result<Index> {
        let map = lua.push_table(0)?;
        for _ in 0..length {
            self.push_value(lua, depth + 1)?;
            self.push_value(lua, depth + 1)?;
            lua.set_pair(map)?;
        }
        Ok(map)
    }
}
