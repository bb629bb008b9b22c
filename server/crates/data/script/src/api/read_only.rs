//! Read-only tables.
//!
//! Lua 5.1 has none, so scripts get an empty proxy whose protected metatable leads to the real table. The table
//! `proxies` maps each proxy to its real table. With it, the guards make raw access treat a proxy as read-only too.

use crate::lua::{Error, Index, Lua, Result, Return, Value};

pub(super) const MESSAGE: &str = "Attempt to modify a readonly table";

/// Pushes a read-only view of `table`.
pub(super) fn push_proxy(lua: &mut Lua<'_>, table: Index, proxies: Index) -> Result<Index> {
    let proxy = lua.push_table(0)?;
    let metatable = lua.push_table(0)?;
    lua.push_copy(table)?;
    lua.set_field(metatable, "__index")?;
    lua.set_natives(metatable, &[("__newindex", |_| Err(Error::message(MESSAGE)))])?;
    // What `getmetatable` returns must be read-only as well. The proxy itself is.
    lua.push_copy(proxy)?;
    lua.set_field(metatable, "__metatable")?;
    lua.set_metatable(proxy);
    lua.push_copy(proxy)?;
    lua.push_copy(table)?;
    lua.set_pair(proxies)?;
    Ok(proxy)
}

/// Makes reading a missing field of `table` an error.
pub(super) fn refuse_missing_names(lua: &mut Lua<'_>, table: Index) -> Result<()> {
    fn missing(lua: &mut Lua<'_>) -> Result<Return> {
        const NAME_BYTES_MAX: usize = 200;
        let name = lua.bytes_argument(2)?;
        let name = String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]);
        Err(Error::message(format!("Script attempted to access nonexistent global variable '{name}'")))
    }
    let metatable = lua.push_table(0)?;
    lua.set_natives(metatable, &[("__index", missing)])?;
    lua.set_metatable(table);
    Ok(())
}

/// Hides the metatable of strings, which leads to the real `string` table.
pub(super) fn protect_string_metatable(lua: &mut Lua<'_>, globals: Index, proxies: Index) -> Result<()> {
    let string = lua.push(Value::String(b""))?;
    let metatable = lua.push_metatable(string)?.expect("the string library is open");
    let shown = lua.push_table(0)?;
    lua.push_field(globals, "string")?;
    lua.set_field(shown, "__index")?;
    push_proxy(lua, shown, proxies)?;
    lua.set_field(metatable, "__metatable")?;
    lua.truncate(string - 1);
    Ok(())
}
