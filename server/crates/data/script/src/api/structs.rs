//! The `struct` library: converts between Lua values and C structures.

use super::pattern::until_zero;
use crate::limits::STEP_WORK;
use crate::lua::{Error, Index, Lua, Result, Return, Value};

const INTEGER_BYTES_MAX: usize = 32;
/// The alignment that `!` selects without a number.
const NATIVE_ALIGNMENT: usize = 8;

pub(super) fn push_library(lua: &mut Lua<'_>) -> Result<Index> {
    let library = lua.push_table(0)?;
    lua.set_natives(library, &[("pack", pack), ("unpack", unpack), ("size", size)])?;
    Ok(library)
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    /// `x`.
    Padding,
    /// `c`. A size of 0 means the whole string when packing, and the previous value when unpacking.
    Bytes,
    /// `s`.
    ZeroTerminated,
}

/// Reads a format string.
struct Format<'a> {
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(lua: &Lua<'a>) -> Result<Self> {
        let format = lua.bytes_argument(1)?;
        lua.work(format.len())?;
        Ok(Self { rest: until_zero(format), big_endian: cfg!(target_endian = "big"), alignment: 1 })
    }

    /// The kind and size of the next field.
    fn next(&mut self, lua: &Lua<'_>) -> Result<Option<(Kind, usize)>> {
        while let Some(&option) = self.rest.split_off_first() {
            lua.work(STEP_WORK)?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            match option {
                b' ' => {}
                b'<' | b'>' => self.big_endian = option == b'>',
                b'!' => {
                    self.alignment = self.number_or(NATIVE_ALIGNMENT)?;
                    if !self.alignment.is_power_of_two() {
                        return Err(Error::message(format!(
                            "alignment {} is not a power of 2",
                            self.alignment
                        )));
                    }
                }
                b'b' | b'B' => return Ok(Some((integer, 1))),
                b'h' | b'H' => return Ok(Some((integer, 2))),
                b'l' | b'L' | b'T' => return Ok(Some((integer, 8))),
                b'i' | b'I' => {
                    let size = self.number_or(4)?;
                    if size > INTEGER_BYTES_MAX {
                        let text =
                            format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}");
                        return Err(Error::message(text));
                    }
                    return Ok(Some((integer, size)));
                }
                b'f' => return Ok(Some((Kind::Float, 4))),
                b'd' => return Ok(Some((Kind::Float, 8))),
                b'x' => return Ok(Some((Kind::Padding, 1))),
                b'c' => return Ok(Some((Kind::Bytes, self.number_or(1)?))),
                b's' => return Ok(Some((Kind::ZeroTerminated, 0))),
                _ => {
                    return Err(Error::argument(
                        1,
                        format!("invalid format option '{}'", option.escape_ascii()),
                    ));
                }
            }
        }
        Ok(None)
    }

    fn number_or(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) =
            self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = digits
            .iter()
            .try_fold(0i32, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()));
        number.map(|number| number as usize).ok_or_else(|| Error::message("integral size overflow"))
    }

    /// The padding before a field at `offset`.
    fn padding(&self, offset: usize, kind: Kind, size: usize) -> usize {
        if size == 0 || kind == Kind::Bytes {
            return 0;
        }
        let alignment = size.min(self.alignment);
        (alignment - (offset & (alignment - 1))) & (alignment - 1)
    }

    /// Appends the low `size` bytes of `bits`, extended with zeros.
    fn write(&self, bits: u64, size: usize, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(size));
        if self.big_endian {
            out[start..].reverse();
        }
    }

    /// The low 64 bits of a field.
    fn read(&self, field: &[u8]) -> u64 {
        let add = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
        if self.big_endian { field.iter().fold(0, add) } else { field.iter().rev().fold(0, add) }
    }
}

fn pack(lua: &mut Lua<'_>) -> Result<Return> {
    let mut format = Format::new(lua)?;
    let mut out = Vec::new();
    let mut index = 1;
    while let Some((kind, size)) = format.next(lua)? {
        out.resize(out.len() + format.padding(out.len(), kind, size), 0);
        index += Index::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => out.push(0),
            Kind::Signed | Kind::Unsigned => {
                let number = lua.number_argument(index)?;
                let bits = if number < 0.0 { (number as i64).cast_unsigned() } else { number as u64 };
                format.write(bits, size, &mut out);
            }
            Kind::Float => {
                let number = lua.number_argument(index)?;
                let bits = if size == 4 { (number as f32).to_bits().into() } else { number.to_bits() };
                format.write(bits, size, &mut out);
            }
            Kind::Bytes | Kind::ZeroTerminated => {
                let text = lua.bytes_argument(index)?;
                let field = if size == 0 { Some(text) } else { text.get(..size) };
                let field = field.ok_or_else(|| Error::argument(index, "string too short"))?;
                lua.check_memory(out.len() + field.len())?;
                lua.work(field.len())?;
                out.extend_from_slice(field);
                out.extend((kind == Kind::ZeroTerminated).then_some(0));
            }
        }
    }
    lua.result(Value::String(&out))
}

/// Returns the fields, then the position after them.
fn unpack(lua: &mut Lua<'_>) -> Result<Return> {
    let mut format = Format::new(lua)?;
    let data = lua.bytes_argument(2)?;
    let mut at = match lua.integer_argument_or(3, 1)? {
        ..1 => return Err(Error::argument(3, "offset must be 1 or greater")),
        position => position as usize - 1,
    };
    let base = lua.top();
    while let Some((kind, mut size)) = format.next(lua)? {
        at += format.padding(at, kind, size);
        let too_short = || Error::argument(2, "data string too short");
        let rest = data.get(at..).ok_or_else(too_short)?;
        if kind == Kind::ZeroTerminated {
            size = 1 + memchr::memchr(0, rest).ok_or_else(|| Error::message("unfinished string in data"))?;
        } else if kind == Kind::Bytes && size == 0 {
            let previous = lua.to_number(lua.top()).filter(|_| lua.top() > base);
            let previous = previous.ok_or_else(|| Error::message("format 'c0' needs a previous size"))?;
            size = if previous >= 0.0 { previous as usize } else { usize::MAX };
            lua.pop();
        }
        let field = rest.get(..size).ok_or_else(too_short)?;
        lua.work(size)?;
        at += size;
        lua.push(match kind {
            Kind::Padding => continue,
            Kind::Unsigned => Value::Number(format.read(field) as f64),
            Kind::Signed => {
                let unused = 64 - 8 * size.clamp(1, 8);
                Value::Number(((format.read(field) << unused).cast_signed() >> unused) as f64)
            }
            Kind::Float if size == 4 => Value::Number(f32::from_bits(format.read(field) as u32).into()),
            Kind::Float => Value::Number(f64::from_bits(format.read(field))),
            Kind::Bytes => Value::String(field),
            Kind::ZeroTerminated => Value::String(&field[..size - 1]),
        })?;
    }
    let top = lua.push(Value::Number((at + 1) as f64))?;
    Ok(Return::Values(top - base))
}

fn size(lua: &mut Lua<'_>) -> Result<Return> {
    let mut format = Format::new(lua)?;
    let mut total = 0;
    while let Some((kind, size)) = format.next(lua)? {
        match (kind, size) {
            (Kind::ZeroTerminated, _) => return Err(Error::argument(1, "option 's' has no fixed size")),
            (Kind::Bytes, 0) => return Err(Error::argument(1, "option 'c0' has no fixed size")),
            _ => total += format.padding(total, kind, size) + size,
        }
    }
    lua.result(Value::Number(total as f64))
}
