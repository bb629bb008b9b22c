//! `cjson.encode`.

use carousel_protocol::resp::number::write_i64;

use super::{ARRAY_MARK, AS_NULL, OFF, ON, Setting, check_one_argument};
use crate::limits::{DEPTH_MAX, STEP_WORK};
use crate::lua::{Error, Index, Lua, Result, Return, Value};

struct Encoder {
    out: Vec<u8>,
    depth_max: usize,
    precision: usize,
    invalid_numbers: i32,
}

pub(super) fn encode(lua: &mut Lua<'_>) -> Result<Return> {
    check_one_argument(lua)?;
    let mut encoder = Encoder {
        out: Vec::with_capacity(128),
        depth_max: DEPTH_MAX.min(Setting::EncodeDepth.get(lua)? as usize),
        precision: Setting::Precision.get(lua)? as usize,
        invalid_numbers: Setting::EncodeInvalid.get(lua)?,
    };
    encoder.value(lua, 1, 0)?;
    lua.result(Value::String(&encoder.out))
}

fn cannot(value: Value<'_>, reason: &str) -> Error {
    Error::message(format!("Cannot serialise {}: {reason}", value.type_name()))
}

impl Encoder {
    fn value(&mut self, lua: &mut Lua<'_>, index: Index, depth: usize) -> Result<()> {
        lua.work(STEP_WORK)?;
        lua.check_memory(self.out.len())?;
        match lua.get(index) {
            Value::Nil | Value::Null => self.out.extend_from_slice(b"null"),
            Value::Boolean(value) => self.out.extend_from_slice(if value { b"true" } else { b"false" }),
            Value::Number(number) => self.number(number)?,
            Value::String(text) => self.string(lua, text)?,
            Value::Table => self.table(lua, index, depth + 1)?,
            other @ (Value::Function | Value::Thread) => return Err(cannot(other, "type not supported")),
        }
        Ok(())
    }

    fn table(&mut self, lua: &mut Lua<'_>, table: Index, depth: usize) -> Result<()> {
        if depth > self.depth_max {
            return Err(Error::message(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(length) = array_length(lua, table)? {
            self.out.push(b'[');
            for item in 1..=length {
                if item > 1 {
                    self.out.push(b',');
                }
                let value = lua.push_item(table, item)?;
                self.value(lua, value, depth)?;
                lua.pop();
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let start = self.out.len();
        lua.for_each(table, |lua, key, value| {
            if self.out.len() > start {
                self.out.push(b',');
            }
            match lua.get(key) {
                Value::String(text) => self.string(lua, text)?,
                Value::Number(number) => {
                    self.out.push(b'"');
                    self.number(number)?;
                    self.out.push(b'"');
                }
                other => return Err(cannot(other, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(lua, value, depth)
        })?;
        self.out.push(b'}');
        Ok(())
    }

    fn string(&mut self, lua: &Lua<'_>, text: &[u8]) -> Result<()> {
        const HEX: &[u8; 16] = b"0123456789abcdef";
        self.out.push(b'"');
        for piece in text.chunks(4096) {
            lua.check_memory(self.out.len())?;
            lua.work(piece.len())?;
            for &byte in piece {
                let escape = match byte {
                    b'"' | b'\\' | b'/' => byte,
                    0x08 => b'b',
                    b'\t' => b't',
                    b'\n' => b'n',
                    0x0c => b'f',
                    b'\r' => b'r',
                    ..0x20 | 0x7f => {
                        let high = HEX[usize::from(byte >> 4)];
                        let low = HEX[usize::from(byte & 15)];
                        self.out.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
                        continue;
                    }
                    _ => {
                        self.out.push(byte);
                        continue;
                    }
                };
                self.out.extend_from_slice(&[b'\\', escape]);
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if number.is_finite() {
            write_general(&mut self.out, number, self.precision);
            return Ok(());
        }
        self.out.extend_from_slice(match self.invalid_numbers {
            OFF => return Err(cannot(Value::Number(number), "must not be NaN or Inf")),
            AS_NULL => b"null",
            _ if number.is_nan() => b"nan",
            _ if number > 0.0 => b"inf",
            _ => b"-inf",
        });
        Ok(())
    }
}

/// The length of a table that is written as an array: one that is marked, or whose keys are all positive integers.
fn array_length(lua: &mut Lua<'_>, table: Index) -> Result<Option<i32>> {
    if let Some(metatable) = lua.push_metatable(table)? {
        let mark = lua.push_field(metatable, ARRAY_MARK)?;
        let is_marked = lua.get(mark).is_true();
        lua.truncate(metatable - 1);
        if is_marked {
            return Ok(Some(lua.length(table) as i32));
        }
    }
    let mut length = 0;
    let mut items = 0i64;
    let mut is_array = true;
    lua.for_each(table, |lua, key, _| {
        match lua.get(key) {
            Value::Number(key) if key >= 1.0 && f64::from(key as i32) == key => {
                length = length.max(key as i32)
            }
            _ => is_array = false,
        }
        items += 1;
        Ok(())
    })?;
    if !is_array || items == 0 {
        return Ok(None);
    }
    if i64::from(length) > items {
        let ratio = i64::from(Setting::SparseRatio.get(lua)?);
        if ratio > 0 && i64::from(length) > items * ratio && length > Setting::SparseSafe.get(lua)? {
            let converts = Setting::SparseConvert.get(lua)? == ON;
            return if converts { Ok(None) } else { Err(cannot(Value::Table, "excessively sparse array")) };
        }
    }
    Ok(Some(length))
}

/// Appends a finite number as C's `%.*g` does.
fn write_general(out: &mut Vec<u8>, number: f64, precision: usize) {
    let whole = number as i64;
    if whole != 0 && whole as f64 == number && whole.unsigned_abs() < 10u64.pow(precision as u32) {
        return write_i64(out, whole);
    }
    // Up to 15 digits survive a double. So if the shortest digits fit the precision, rounding gives the same, but slowly.
    if precision <= f64::DIGITS as usize && number.fract() != 0.0 && number.abs() >= 1e-4 {
        let mut buffer = ryu::Buffer::new();
        let shortest = buffer.format_finite(number);
        if shortest.trim_start_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit).count()
            <= precision
        {
            return out.extend_from_slice(shortest.as_bytes());
        }
    }
    fn trimmed(digits: &str) -> &str {
        if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
    }
    let scientific = format!("{number:.*e}", precision - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    if (-4..precision as i32).contains(&exponent) {
        let decimals = (precision as i32 - 1 - exponent) as usize;
        out.extend_from_slice(trimmed(&format!("{number:.decimals$}")).as_bytes());
    } else {
        out.extend_from_slice(format!("{}e{exponent:+03}", trimmed(mantissa)).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::write_general;

    #[test]
    fn fractions_are_rounded_to_the_precision() {
        for (number, precision, text) in [
            (640.5, 14, "640.5"),
            (640.5, 3, "640"),
            (640.5, 2, "6.4e+02"),
            (-0.000_125, 3, "-0.000125"),
            (0.000_012_5, 14, "1.25e-05"),
            (0.1 + 0.2, 14, "0.3"),
            (1.000_000_000_000_1, 14, "1.0000000000001"),
            (1.000_000_000_000_01, 14, "1"),
        ] {
            let mut out = Vec::new();
            write_general(&mut out, number, precision);
            assert_eq!(str::from_utf8(&out), Ok(text));
        }
    }
}
