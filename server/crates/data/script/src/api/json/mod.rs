//! The `cjson` library.
//!
//! Each function captures the settings table of its instance. A setting that is nil has its default.

mod decode;
mod encode;

use crate::limits::DEPTH_MAX;
use crate::lua::{Error, Index, Lua, Native, Result, Return, Value};

/// A metatable with this field marks a table as an array, even an empty one.
const ARRAY_MARK: &str = "__is_cjson_array";

/// A setting, and its position in the settings table.
#[derive(Clone, Copy)]
enum Setting {
    SparseConvert = 1,
    SparseRatio,
    SparseSafe,
    EncodeDepth,
    DecodeDepth,
    Precision,
    KeepBuffer,
    EncodeInvalid,
    DecodeInvalid,
    MarkArrays,
}

const OFF: i32 = 0;
const ON: i32 = 1;
/// The third value of `encode_invalid_numbers`.
const AS_NULL: i32 = 2;

impl Setting {
    const LAST: Self = Self::MarkArrays;

    fn default(self) -> i32 {
        match self {
            Self::SparseConvert | Self::EncodeInvalid | Self::MarkArrays => OFF,
            Self::KeepBuffer | Self::DecodeInvalid => ON,
            Self::SparseRatio => 2,
            Self::SparseSafe => 10,
            Self::EncodeDepth | Self::DecodeDepth => DEPTH_MAX as i32,
            Self::Precision => 14,
        }
    }

    /// The range of a numeric setting, or `None` for a switch.
    fn range(self) -> Option<(i32, i32)> {
        match self {
            Self::SparseRatio | Self::SparseSafe => Some((0, i32::MAX)),
            Self::EncodeDepth | Self::DecodeDepth => Some((1, i32::MAX)),
            Self::Precision => Some((1, 14)),
            Self::SparseConvert
            | Self::KeepBuffer
            | Self::EncodeInvalid
            | Self::DecodeInvalid
            | Self::MarkArrays => None,
        }
    }

    fn get(self, lua: &mut Lua<'_>) -> Result<i32> {
        let settings = lua.push_captured(1)?;
        let value = lua.to_number(lua.push_item(settings, self as i32)?);
        lua.truncate(settings - 1);
        Ok(value.map_or(self.default(), |value| value as i32))
    }

    /// The value that argument `index` asks for.
    fn parse(self, lua: &Lua<'_>, index: Index) -> Result<i32> {
        if let Some((low, high)) = self.range() {
            let value = lua.number_argument(index)?.trunc();
            if !(f64::from(low)..=f64::from(high)).contains(&value) {
                return Err(Error::argument(index, format!("expected integer between {low} and {high}")));
            }
            return Ok(value as i32);
        }
        if let Value::Boolean(on) = lua.argument(index) {
            return Ok(on.into());
        }
        match lua.bytes_argument(index)? {
            b"off" => Ok(OFF),
            b"on" => Ok(ON),
            b"null" if matches!(self, Self::EncodeInvalid) => Ok(AS_NULL),
            other => {
                let shown = String::from_utf8_lossy(&other[..other.len().min(100)]);
                Err(Error::argument(index, format!("invalid option '{shown}'")))
            }
        }
    }
}

/// Pushes an instance of the library that keeps its settings in the table `settings`.
pub(super) fn push_library(lua: &mut Lua<'_>, settings: Index) -> Result<Index> {
    use Setting::*;
    let functions: [(&str, Native); 11] = [
        ("encode", encode::encode),
        ("decode", decode::decode),
        ("new", |lua| push_library(lua, lua.push_table(0)?).map(|_| Return::Values(1))),
        ("encode_sparse_array", |lua| configure(lua, &[SparseConvert, SparseRatio, SparseSafe])),
        ("encode_max_depth", |lua| configure(lua, &[EncodeDepth])),
        ("decode_max_depth", |lua| configure(lua, &[DecodeDepth])),
        ("encode_number_precision", |lua| configure(lua, &[Precision])),
        ("encode_keep_buffer", |lua| configure(lua, &[KeepBuffer])),
        ("encode_invalid_numbers", |lua| configure(lua, &[EncodeInvalid])),
        ("decode_invalid_numbers", |lua| configure(lua, &[DecodeInvalid])),
        ("decode_array_with_array_mt", |lua| configure(lua, &[MarkArrays])),
    ];
    let library = lua.push_record("null", Value::Null)?;
    lua.set_value(library, "_NAME", Value::String(b"cjson"))?;
    lua.set_value(library, "_VERSION", Value::String(b"2.1.0"))?;
    for (name, function) in functions {
        lua.push_copy(settings)?;
        lua.push_native(function, 1)?;
        lua.set_field(library, name)?;
    }
    Ok(library)
}

/// Restores the defaults.
pub(super) fn reset(lua: &mut Lua<'_>, settings: Index) -> Result<()> {
    (1..=Setting::LAST as i32).try_for_each(|item| {
        lua.push(Value::Nil)?;
        lua.set_item(settings, item)
    })
}

/// Changes each of `settings` whose argument is not nil, and returns them all.
fn configure(lua: &mut Lua<'_>, settings: &[Setting]) -> Result<Return> {
    let count = settings.len() as Index;
    if lua.argument_count() > count {
        return Err(Error::argument(count + 1, "found too many arguments"));
    }
    let table = lua.push_captured(1)?;
    for (index, &setting) in (1..).zip(settings) {
        if lua.argument(index) != Value::Nil {
            lua.session().settings_changed.set(true);
            lua.push(Value::Number(setting.parse(lua, index)?.into()))?;
            lua.set_item(table, setting as i32)?;
        }
        let value = match (setting.range(), setting.get(lua)?) {
            (Some(_), number) => Value::Number(number.into()),
            (None, AS_NULL) => Value::String(b"null"),
            (None, switch) => Value::Boolean(switch == ON),
        };
        lua.push(value)?;
    }
    Ok(Return::Values(count))
}

fn check_one_argument(lua: &Lua<'_>) -> Result<()> {
    if lua.argument_count() == 1 { Ok(()) } else { Err(Error::argument(1, "expected 1 argument")) }
}
