//! Turns the result of a script into a reply.
//!
//! Tables are read without their metamethods, so no Lua code runs here.

use carousel_protocol::resp::number::write_u64;
use carousel_protocol::resp::{ReplyWriter, Version};

use crate::limits::{DEPTH_MAX, STEP_WORK};
use crate::lua::{Error, Index, Lua, Result, Value};

/// Error and status texts are cut to this length.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Appends the value at `index`. After an error, the caller removes what was appended.
pub(super) fn write(lua: &mut Lua<'_>, index: Index, version: Version, out: &mut Vec<u8>) -> Result<()> {
    let end_max = out.len().saturating_add(lua.session().reply_bytes_max.get());
    Writer { reply: ReplyWriter::new(out, version), end_max }.value(lua, index, 0)
}

/// The part of `text` that an error or status reply shows. It ends at a zero byte, as in Redis.
pub(super) fn line(text: &[u8]) -> &[u8] {
    let text = &text[..text.len().min(LINE_BYTES_MAX)];
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// A line end in a script's text would start a reply of its own.
fn without_line_ends(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte })
}

struct Writer<'a> {
    reply: ReplyWriter<'a>,
    end_max: usize,
}

impl Writer<'_> {
    fn make_room(&self, lua: &Lua<'_>, bytes: usize) -> Result<()> {
        if self.reply.out.len() + bytes > self.end_max {
            return Err(Error::message("the reply of the script is too long"));
        }
        lua.work(STEP_WORK + bytes)
    }

    fn value(&mut self, lua: &mut Lua<'_>, index: Index, depth: usize) -> Result<()> {
        let value = lua.get(index);
        self.make_room(lua, if let Value::String(text) = value { text.len() } else { 0 })?;
        match value {
            Value::String(text) => self.reply.bulk(text),
            // Redis gives the smallest integer for every number that is out of range.
            Value::Number(number) if number < i64::MAX as f64 => self.reply.integer(number as i64),
            Value::Number(_) => self.reply.integer(i64::MIN),
            Value::Boolean(value) => match (lua.session().version.get(), self.reply.version) {
                (Version::Resp2, _) if !value => self.reply.null(),
                (Version::Resp2, _) | (_, Version::Resp2) => self.reply.integer(value.into()),
                (Version::Resp3, Version::Resp3) => self.line(b'#', if value { b"t" } else { b"f" }),
            },
            Value::Table if depth >= DEPTH_MAX => {
                return Err(Error::message("the reply of the script is cyclic or nested too deeply"));
            }
            Value::Table => {
                let top = lua.top();
                if !self.typed_table(lua, index, depth + 1)? {
                    lua.truncate(top);
                    self.array(lua, index, depth + 1)?;
                }
                lua.truncate(top);
            }
            Value::Nil | Value::Null | Value::Function | Value::Thread => self.reply.null(),
        }
        Ok(())
    }

    /// Writes a table that stands for another type of reply, such as `{ok = 'OK'}`. Returns false for other tables.
    fn typed_table(&mut self, lua: &mut Lua<'_>, table: Index, depth: usize) -> Result<bool> {
        for name in ["err", "ok", "double", "big_number", "verbatim_string", "map", "set"] {
            let field = lua.push_field(table, name)?;
            match (lua.get(field), name) {
                (Value::String(text), "err" | "ok") => {
                    self.make_room(lua, line(text).len())?;
                    self.line(if name == "ok" { b'+' } else { b'-' }, line(text));
                }
                (Value::Number(number), "double") => self.reply.double(number),
                (Value::String(digits), "big_number") => {
                    self.make_room(lua, digits.len())?;
                    match self.reply.version {
                        Version::Resp2 => self.reply.bulk(&without_line_ends(digits).collect::<Vec<u8>>()),
                        Version::Resp3 => self.line(b'(', digits),
                    }
                }
                (Value::Table, "verbatim_string") => {
                    let (format, text) = (lua.push_field(field, "format")?, lua.push_field(field, "string")?);
                    let (Value::String(format), Value::String(text)) = (lua.get(format), lua.get(text))
                    else {
                        lua.truncate(field - 1);
                        continue;
                    };
                    self.make_room(lua, text.len())?;
                    self.verbatim(format, text);
                }
                (Value::Table, "map" | "set") => self.collection(lua, field, name == "map", depth)?,
                _ => {
                    lua.pop();
                    continue;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// An array ends at its first nil.
    fn array(&mut self, lua: &mut Lua<'_>, table: Index, depth: usize) -> Result<()> {
        let mut length = 0;
        loop {
            let is_end = lua.get(lua.push_item(table, length + 1)?) == Value::Nil;
            lua.pop();
            if is_end {
                break;
            }
            lua.work(STEP_WORK)?;
            length += 1;
        }
        self.reply.array(length as usize);
        for item in 1..=length {
            let value = lua.push_item(table, item)?;
            self.value(lua, value, depth)?;
            lua.pop();
        }
        Ok(())
    }

    /// Writes the keys of `table` as a set, or with their values as a map.
    ///
    /// The collector can remove entries of a weak table meanwhile, so the length is known only at the end.
    fn collection(&mut self, lua: &mut Lua<'_>, table: Index, with_values: bool, depth: usize) -> Result<()> {
        let start = self.reply.out.len();
        let mut length = 0;
        lua.for_each(table, |lua, key, value| {
            length += 1;
            self.value(lua, key, depth)?;
            if with_values { self.value(lua, value, depth) } else { Ok(()) }
        })?;
        let items_bytes = self.reply.out.len() - start;
        if with_values {
            self.reply.map(length)
        } else {
            self.reply.set(length)
        }
        self.reply.out[start..].rotate_left(items_bytes);
        lua.work(items_bytes)
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) {
        if self.reply.version == Version::Resp2 {
            return self.reply.bulk(text);
        }
        let out = &mut *self.reply.out;
        out.push(b'=');
        write_u64(out, text.len() as u64 + 4);
        out.extend_from_slice(b"\r\n");
        out.extend(format.iter().chain(b"   ").take(3));
        out.push(b':');
        out.extend_from_slice(text);
        out.extend_from_slice(b"\r\n");
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.reply.out.push(kind);
        self.reply.out.extend(without_line_ends(text));
        self.reply.out.extend_from_slice(b"\r\n");
    }
}
