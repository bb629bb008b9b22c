//! Runs the top level of a library, which calls `redis.register_function`.
//!
//! Registrations are collected in a Lua table. It maps each lower-case name to a record, and lists the same records
//! in order.

use super::Sandbox;
use super::redis::raise;
use crate::flags::Flags;
use crate::library::{Declaration, INVALID_NAME, valid_name};
use crate::lua::{Index, Lua, Ref, Result, Return, Value};

/// Calls the compiled library on top of the stack, and pushes its registrations.
pub(crate) fn run_library(lua: &mut Lua<'_>, sandbox: &Sandbox) -> Result<Index> {
    let library = lua.top();
    let registrations = lua.push_table(0)?;
    let result = switch(lua, sandbox, sandbox.load_globals, Some(registrations))
        .and_then(|()| lua.push_copy(library))
        .and_then(|_| lua.call(0, None));
    // An error's value stays on top of the stack.
    let top = lua.top();
    let restored = switch(lua, sandbox, sandbox.globals, None);
    lua.truncate(top);
    result.and(restored)?;
    lua.push_copy(registrations)
}

/// Changes the globals and the list of registrations. Both slots exist, so both change even if the heap is full.
fn switch(lua: &mut Lua<'_>, sandbox: &Sandbox, globals: Ref, registrations: Option<Index>) -> Result<()> {
    let metatable = lua.push_stored(sandbox.globals_metatable)?;
    lua.push_stored(globals)?;
    let switched = lua.set_field(metatable, "__index");
    let holder = lua.push_stored(sandbox.registrations)?;
    registrations.map_or_else(|| lua.push(Value::Nil), |list| lua.push_copy(list))?;
    lua.set_item(holder, 1).and(switched)
}

/// The bytes that [`declarations`] would copy. In Lua, many functions can share one long description.
pub(crate) fn declared_bytes(lua: &mut Lua<'_>, registrations: Index) -> Result<usize> {
    let mut bytes = 0;
    for item in 1..=lua.length(registrations) as i32 {
        let record = lua.push_item(registrations, item)?;
        for field in ["name", "description"] {
            let text = lua.push_field(record, field)?;
            bytes += lua.to_bytes(text).map_or(0, <[u8]>::len);
        }
        lua.truncate(record - 1);
    }
    Ok(bytes)
}

/// Reads the declarations of `registrations`.
pub(crate) fn declarations(lua: &mut Lua<'_>, registrations: Index) -> Result<Vec<Declaration>> {
    (1..=lua.length(registrations) as i32)
        .map(|item| {
            let record = lua.push_item(registrations, item)?;
            let name = lua.push_field(record, "name")?;
            let description = lua.push_field(record, "description")?;
            let flags = lua.push_field(record, "flags")?;
            let declaration = Declaration {
                name: lua.to_bytes(name).and_then(valid_name).expect("the name was checked"),
                description: lua.to_bytes(description).map(<[u8]>::to_vec),
                flags: Flags::from_bits(lua.to_number(flags).expect("the flags were stored") as u8),
            };
            lua.truncate(record - 1);
            Ok(declaration)
        })
        .collect()
}

/// Pushes the callback that was registered as `name`, or nil.
pub(crate) fn push_callback(lua: &mut Lua<'_>, registrations: Index, name: &str) -> Result<Index> {
    lua.push(Value::String(name.to_ascii_lowercase().as_bytes()))?;
    let record = lua.look_up(registrations);
    if lua.get(record) == Value::Table { lua.push_field(record, "callback") } else { Ok(record) }
}

pub(super) fn register_function(lua: &mut Lua<'_>) -> Result<Return> {
    let holder = lua.push_captured(1)?;
    let registrations = lua.push_item(holder, 1)?;
    if lua.get(registrations) != Value::Table {
        return Err(raise(lua, "redis.register_function can only be called on FUNCTION LOAD command"));
    }
    let record = lua.push_record("flags", Value::Number(0.0))?;
    match lua.argument_count() {
        1 => read_named_arguments(lua, record)?,
        2 => read_positional_arguments(lua, record)?,
        _ => return Err(raise(lua, "wrong number of arguments to redis.register_function")),
    }
    let name = lua.push_field(record, "name")?;
    let Some(name) = lua.to_bytes(name).map(valid_name) else {
        return Err(raise(lua, "redis.register_function must get a function name argument"));
    };
    let callback = lua.push_field(record, "callback")?;
    if lua.get(callback) != Value::Function {
        return Err(raise(lua, "redis.register_function must get a callback argument"));
    }
    let name = name.ok_or_else(|| raise(lua, INVALID_NAME))?;
    let earlier = push_callback(lua, registrations, &name)?;
    if lua.get(earlier) != Value::Nil {
        return Err(raise(lua, "Function already exists in the library"));
    }
    lua.push(Value::String(name.to_ascii_lowercase().as_bytes()))?;
    lua.push_copy(record)?;
    lua.set_pair(registrations)?;
    lua.push_copy(record)?;
    lua.set_item(registrations, lua.length(registrations) as i32 + 1)?;
    Ok(Return::Values(0))
}

fn read_positional_arguments(lua: &mut Lua<'_>, record: Index) -> Result<()> {
    let Some(name) = lua.optional_bytes(1) else {
        return Err(raise(lua, "first argument to redis.register_function must be a string"));
    };
    if lua.argument(2) != Value::Function {
        return Err(raise(lua, "second argument to redis.register_function must be a function"));
    }
    lua.set_value(record, "name", Value::String(name))?;
    lua.push_copy(2)?;
    lua.set_field(record, "callback")
}

fn read_named_arguments(lua: &mut Lua<'_>, record: Index) -> Result<()> {
    if lua.argument(1) != Value::Table {
        let text = "calling redis.register_function with a single argument is only applicable to Lua table \
                    (representing named arguments).";
        return Err(raise(lua, text));
    }
    lua.for_each(1, |lua, key, value| {
        let is = |name: &str| matches!(lua.get(key), Value::String(key) if key.eq_ignore_ascii_case(name.as_bytes()));
        let (field, argument, expected) = if is("function_name") {
            ("name", "function_name", "string")
        } else if is("description") {
            ("description", "description", "string")
        } else if is("callback") {
            ("callback", "callback", "function")
        } else if is("flags") {
            let flags = read_flags(lua, value)?;
            return lua.set_value(record, "flags", Value::Number(flags.bits().into()));
        } else {
            return Err(raise(lua, "unknown argument given to redis.register_function"));
        };
        // A number counts as a string.
        lua.to_bytes(value);
        if lua.get(value).type_name() != expected {
            let text = format!("{argument} argument given to redis.register_function must be a {expected}");
            return Err(raise(lua, &text));
        }
        lua.set_field(record, field)
    })
}

fn read_flags(lua: &mut Lua<'_>, list: Index) -> Result<Flags> {
    if lua.get(list) != Value::Table {
        let text = "flags argument to redis.register_function must be a table representing function flags";
        return Err(raise(lua, text));
    }
    let mut flags = Flags::NONE;
    lua.for_each(list, |lua, _, name| {
        let flag = lua.to_bytes(name).and_then(Flags::named);
        flags = flags | flag.ok_or_else(|| raise(lua, "unknown flag given"))?;
        Ok(())
    })?;
    Ok(flags)
}
