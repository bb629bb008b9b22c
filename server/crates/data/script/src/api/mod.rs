//! Everything that a script can reach.

mod bit;
mod from_resp;
mod guards;
mod json;
mod msgpack;
mod pattern;
mod random;
mod read_only;
mod redis;
pub(crate) mod register;
mod strings;
mod structs;

use crate::lua::{Index, Lua, Ref, Result, Value};

/// The globals of Lua's base library that scripts do not get. `newproxy` would give them finalizers.
const REMOVED: [&str; 6] = ["dofile", "loadfile", "print", "getfenv", "setfenv", "newproxy"];

/// Names that are pushed for most scripts.
const PINNED: [&str; 9] =
    ["KEYS", "ARGV", "err", "ok", "double", "big_number", "verbatim_string", "map", "set"];

/// The parts of the sandbox that the engine changes between scripts. Scripts cannot reach these tables.
#[derive(Clone, Copy)]
pub(crate) struct Sandbox {
    /// The table behind the read-only globals.
    pub(crate) globals: Ref,
    /// The metatable of the read-only globals.
    globals_metatable: Ref,
    /// The table behind the globals while a library loads.
    load_globals: Ref,
    /// A table whose first item is the list that `redis.register_function` fills.
    registrations: Ref,
    json_settings: Ref,
}

impl Sandbox {
    /// Fills a new state.
    pub(crate) fn build(lua: &mut Lua<'_>) -> Result<Self> {
        PINNED.into_iter().for_each(|name| lua.pin(name));
        let globals = lua.open_standard_libraries()?;
        for name in REMOVED {
            lua.set_value(globals, name, Value::Nil)?;
        }
        let proxies = lua.push_table(0)?;
        guards::install(lua, globals, proxies)?;
        let string = lua.push_field(globals, "string")?;
        strings::install(lua, string)?;
        let math = lua.push_field(globals, "math")?;
        random::install(lua, math)?;

        let json_settings = lua.push_table(0)?;
        json::push_library(lua, json_settings)?;
        lua.set_field(globals, "cjson")?;
        msgpack::push_library(lua)?;
        lua.set_field(globals, "cmsgpack")?;
        structs::push_library(lua)?;
        lua.set_field(globals, "struct")?;
        bit::push_library(lua)?;
        lua.set_field(globals, "bit")?;
        let os = lua.push_table(0)?;
        lua.set_natives(
            os,
            &[("clock", |lua| {
                lua.result(Value::Number(lua.session().clock.get().map_or(0.0, |clock| clock())))
            })],
        )?;
        lua.set_field(globals, "os")?;
        redis::push_library(lua)?;
        lua.set_field(globals, "redis")?;
        for name in
            ["string", "table", "math", "coroutine", "cjson", "cmsgpack", "struct", "bit", "os", "redis"]
        {
            let library = lua.push_field(globals, name)?;
            read_only::push_proxy(lua, library, proxies)?;
            lua.set_field(globals, name)?;
            lua.pop();
        }
        lua.push_field(globals, "redis")?;
        lua.set_field(globals, "server")?;
        read_only::protect_string_metatable(lua, globals, proxies)?;

        let registrations = lua.push_table(1)?;
        let load_globals = push_load_globals(lua, registrations, proxies)?;

        read_only::refuse_missing_names(lua, globals)?;
        let proxy = read_only::push_proxy(lua, globals, proxies)?;
        lua.push_copy(proxy)?;
        lua.set_field(globals, "_G")?;
        lua.push_copy(proxy)?;
        lua.set_globals();
        let globals_metatable = lua.push_metatable(proxy)?.expect("a proxy has a metatable");

        let mut store = |index| lua.push_copy(index).and_then(|_| lua.store());
        Ok(Self {
            globals: store(globals)?,
            globals_metatable: store(globals_metatable)?,
            load_globals: store(load_globals)?,
            registrations: store(registrations)?,
            json_settings: store(json_settings)?,
        })
    }

    /// Undoes a script's changes to settings, so that no script depends on what its shard ran before.
    pub(crate) fn restore_settings(&self, lua: &mut Lua<'_>) -> Result<()> {
        lua.restore_collector();
        if let Some(state) = lua.session().random_before_seed.take() {
            lua.session().random.set(state);
        }
        let settings = lua.push_stored(self.json_settings)?;
        json::reset(lua, settings)
    }
}

/// Pushes the globals of a library's top level. They give it no way to act differently on two nodes.
fn push_load_globals(lua: &mut Lua<'_>, registrations: Index, proxies: Index) -> Result<Index> {
    let globals = lua.push_table(0)?;
    read_only::refuse_missing_names(lua, globals)?;
    let api = redis::push_common(lua)?;
    lua.push_copy(registrations)?;
    lua.push_native(register::register_function, 1)?;
    lua.set_field(api, "register_function")?;
    read_only::refuse_missing_names(lua, api)?;
    let proxy = read_only::push_proxy(lua, api, proxies)?;
    for name in ["redis", "server"] {
        lua.push_copy(proxy)?;
        lua.set_field(globals, name)?;
    }
    Ok(globals)
}
