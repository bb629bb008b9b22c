//! Turns the reply of a command into a Lua value.

use carousel_protocol::resp::number::parse_i64;

use crate::limits::DEPTH_MAX;
use crate::lua::{Error, Index, Lua, Result, Value};

/// Pushes the value of the first reply in `reply`.
pub(super) fn push_reply(lua: &mut Lua<'_>, mut reply: &[u8]) -> Result<Index> {
    push_next(lua, &mut reply, 0)
}

/// A host cuts a reply short if it exceeds an output limit.
fn incomplete() -> Error {
    Error::message("the reply of the command is incomplete or too long")
}

fn push_next(lua: &mut Lua<'_>, rest: &mut &[u8], depth: usize) -> Result<Index> {
    let end =
        rest.iter().position(|&byte| byte == b'\r').filter(|_| depth < DEPTH_MAX).ok_or_else(incomplete)?;
    let (&kind, line) = rest[..end].split_first().ok_or_else(incomplete)?;
    *rest = rest.get(end + 2..).ok_or_else(incomplete)?;
    // Each item takes at least a byte, which bounds what a length can allocate.
    let length = |rest: &[u8]| {
        let length = parse_i64(line).and_then(|length| usize::try_from(length).ok());
        length.filter(|&length| length <= rest.len()).ok_or_else(incomplete)
    };
    match kind {
        b'$' | b'*' if line == b"-1" => lua.push(Value::Boolean(false)),
        b'$' | b'=' => {
            let (bytes, after) = rest.split_at(length(rest)?);
            *rest = after.get(2..).ok_or_else(incomplete)?;
            if kind == b'$' { lua.push(Value::String(bytes)) } else { push_verbatim(lua, bytes) }
        }
        b':' => lua.push(Value::Number(parse_i64(line).ok_or_else(incomplete)? as f64)),
        b'+' => lua.push_record("ok", Value::String(line)),
        b'-' => lua.push_record("err", Value::String(line)),
        b'*' => {
            let length = length(rest)?;
            let array = lua.push_table(length)?;
            for item in 1..=length {
                push_next(lua, rest, depth + 1)?;
                lua.set_item(array, item as i32)?;
            }
            Ok(array)
        }
        b'%' | b'~' => {
            let record = lua.push_table(0)?;
            let pairs = lua.push_table(0)?;
            for _ in 0..length(rest)? {
                push_next(lua, rest, depth + 1)?;
                if kind == b'%' { push_next(lua, rest, depth + 1) } else { lua.push(Value::Boolean(true)) }?;
                lua.set_pair(pairs)?;
            }
            lua.set_field(record, if kind == b'%' { "map" } else { "set" })?;
            Ok(record)
        }
        b'_' => lua.push(Value::Nil),
        b'#' => lua.push(Value::Boolean(line == b"t")),
        b',' => {
            let number = str::from_utf8(line).ok().and_then(|text| text.parse().ok());
            lua.push_record("double", Value::Number(number.ok_or_else(incomplete)?))
        }
        b'(' => lua.push_record("big_number", Value::String(line)),
        _ => Err(incomplete()),
    }
}

fn push_verbatim(lua: &mut Lua<'_>, bytes: &[u8]) -> Result<Index> {
    let (format, text) = bytes.split_at_checked(4).ok_or_else(incomplete)?;
    let record = lua.push_table(0)?;
    let fields = lua.push_record("format", Value::String(&format[..3]))?;
    lua.set_value(fields, "string", Value::String(text))?;
    lua.set_field(record, "verbatim_string")?;
    Ok(record)
}
