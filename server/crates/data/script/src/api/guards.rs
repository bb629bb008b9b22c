//! Checks in front of those functions of Lua's base and table libraries that could break the sandbox.
//!
//! Each guard captures the original function, then the table of proxies, then a value of its own.

use std::ffi::CString;

use super::read_only;
use crate::limits::STEP_WORK;
use crate::lua::{Error, Index, Lua, Native, Result, Return, Value};

const PROXIES: Index = 2;
const OWN: Index = 3;

/// The most values that a C function can have on its stack (`LUAI_MAXCSTACK`).
const RESULTS_MAX: f64 = 8000.0;

pub(super) fn install(lua: &mut Lua<'_>, globals: Index, proxies: Index) -> Result<()> {
    let top = lua.top();
    let guard = |lua: &mut Lua<'_>, table, name, function: Native, own| {
        lua.push_field(table, name)?;
        lua.push_copy(proxies)?;
        lua.push_copy(own)?;
        lua.push_native(function, 3)?;
        lua.set_field(table, name)
    };
    let none = lua.push(Value::Nil)?;
    let plain_next = lua.push_field(globals, "next")?;
    guard(lua, globals, "rawset", write, none)?;
    guard(lua, globals, "setmetatable", write, none)?;
    guard(lua, globals, "rawget", read, none)?;
    guard(lua, globals, "next", read, none)?;
    guard(lua, globals, "unpack", unpack, none)?;
    guard(lua, globals, "collectgarbage", collect_garbage, none)?;

    lua.push_copy(plain_next)?;
    lua.push_copy(proxies)?;
    lua.push_field(globals, "next")?;
    lua.push_native(pairs, 3)?;
    lua.set_field(globals, "pairs")?;

    lua.push_pcall(pcall_failed)?;
    lua.set_field(globals, "pcall")?;
    lua.push_xpcall(false_and_error)?;
    lua.set_field(globals, "xpcall")?;
    lua.set_natives(globals, &[("loadstring", load_string), ("load", load)])?;

    let table = lua.push_field(globals, "table")?;
    lua.push_less_than()?;
    let less = lua.push_native(|lua| count_comparison(lua).map(|()| Return::Original), 1)?;
    guard(lua, table, "insert", insert, none)?;
    guard(lua, table, "remove", remove, none)?;
    guard(lua, table, "sort", sort, less)?;
    guard(lua, table, "foreachi", for_each_item, none)?;
    guard(lua, table, "foreach", traverse, none)?;
    guard(lua, table, "maxn", traverse, none)?;
    lua.truncate(top);
    Ok(())
}

/// If the first argument is a proxy, leaves its real table on top of the stack.
#[inline]
fn push_real_table(lua: &mut Lua<'_>) -> Result<bool> {
    if lua.argument(1) != Value::Table || lua.push_metatable(1)?.is_none() {
        return Ok(false);
    }
    let proxies = lua.push_captured(PROXIES)?;
    lua.push_copy(1)?;
    let real = lua.look_up(proxies);
    Ok(lua.get(real) == Value::Table)
}

fn write(lua: &mut Lua<'_>) -> Result<Return> {
    if push_real_table(lua)? { Err(Error::Plain(read_only::MESSAGE.into())) } else { Ok(Return::Original) }
}

fn read(lua: &mut Lua<'_>) -> Result<Return> {
    Ok(if push_real_table(lua)? { Return::OriginalWith(1) } else { Return::Original })
}

/// Returns the guarded `next` for a proxy, and the faster original for other tables.
fn pairs(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument(1) != Value::Table {
        return Err(lua.type_error(1, "table"));
    }
    let next = if push_real_table(lua)? { OWN } else { 1 };
    lua.push_captured(next)?;
    lua.push_copy(1)?;
    lua.push(Value::Nil)?;
    Ok(Return::Values(3))
}

/// The length of the first argument. The original reports one that is no table.
fn length(lua: &Lua<'_>) -> f64 {
    if lua.argument(1) == Value::Table { lua.length(1) as f64 } else { 0.0 }
}

/// An argument as a position, unless it is missing. The originals would wrap one that does not fit in a C `int`.
fn position(lua: &Lua<'_>, index: Index) -> Result<Option<f64>> {
    match lua.to_number(index).filter(|_| index <= lua.argument_count()) {
        Some(position) if position.abs() < f64::from(i32::MAX) => Ok(Some(position)),
        Some(_) => Err(Error::argument(index, "position out of bounds")),
        None => Ok(None),
    }
}

/// Refuses a loop in C, which cannot be interrupted, over more items than the heap can hold. A sparse table can
/// have a length of billions.
fn check_span(lua: &Lua<'_>, items: f64) -> Result<()> {
    if items > lua.heap_bytes() as f64 / 8.0 {
        return Err(Error::message("position out of bounds"));
    }
    lua.work(items as usize * STEP_WORK)
}

/// The original overflows when it counts a very long range.
fn unpack(lua: &mut Lua<'_>) -> Result<Return> {
    let too_many = || Error::message("too many results to unpack");
    let first = position(lua, 2).map_err(|_| too_many())?.unwrap_or(1.0);
    let last = position(lua, 3).map_err(|_| too_many())?.unwrap_or_else(|| length(lua));
    if last - first > RESULTS_MAX { Err(too_many()) } else { Ok(Return::Original) }
}

fn insert(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument_count() == 3
        && let Some(position) = position(lua, 2)?
    {
        check_span(lua, length(lua) - position)?;
    }
    write(lua)
}

fn remove(lua: &mut Lua<'_>) -> Result<Return> {
    if let Some(position) = position(lua, 2)?.filter(|&position| position >= 1.0) {
        check_span(lua, length(lua) - position)?;
    }
    write(lua)
}

/// The hook runs only in Lua code, so every other comparison gets a wrapper that counts its work.
fn sort(lua: &mut Lua<'_>) -> Result<Return> {
    check_span(lua, length(lua))?;
    write(lua)?;
    if lua.is_c_function(2) {
        lua.push_copy(2)?;
        lua.push_native(compare_with_captured, 1)?;
    } else if lua.argument(1) == Value::Table && lua.argument(2) == Value::Nil {
        lua.push_captured(OWN)?;
    } else {
        return Ok(Return::Original);
    }
    Ok(Return::OriginalWith(2))
}

#[inline]
fn count_comparison(lua: &Lua<'_>) -> Result<()> {
    let bytes = |index| if let Value::String(text) = lua.argument(index) { text.len() } else { 0 };
    lua.work(STEP_WORK + bytes(1) + bytes(2))
}

fn compare_with_captured(lua: &mut Lua<'_>) -> Result<Return> {
    count_comparison(lua)?;
    lua.push_captured(1)?;
    lua.push_copy(1)?;
    lua.push_copy(2)?;
    lua.call(2, None).map(|_| Return::Values(1))
}

/// The original would never return from a damaged table. A script can reach it after a coroutine has run out of memory,
/// before the hook ends the script. A guard, like every native function, fails then.
fn traverse(lua: &mut Lua<'_>) -> Result<Return> {
    lua.work(length(lua) as usize).map(|()| Return::Original)
}

fn for_each_item(lua: &mut Lua<'_>) -> Result<Return> {
    check_span(lua, length(lua)).map(|()| Return::Original)
}

fn collect_garbage(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument(1) != Value::String(b"count") {
        lua.session().settings_changed.set(true);
        lua.work(lua.heap_bytes())?;
    }
    Ok(Return::Original)
}

/// `redis.call` raises a table. Scripts expect its message from `pcall`.
fn pcall_failed(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument(1) == Value::Table {
        lua.push(Value::Boolean(false))?;
        let message = lua.push_field(1, "err")?;
        if let Value::String(_) = lua.get(message) {
            return Ok(Return::Values(2));
        }
    }
    false_and_error(lua)
}

fn false_and_error(lua: &mut Lua<'_>) -> Result<Return> {
    lua.push(Value::Boolean(false))?;
    lua.push_copy(1)?;
    Ok(Return::Values(2))
}

fn load_string(lua: &mut Lua<'_>) -> Result<Return> {
    let source = lua.bytes_argument(1)?;
    compile(lua, source, lua.optional_bytes(2).unwrap_or(source))
}

/// Reads all pieces first: Lua's compiler is not safe against a collection inside the reader.
fn load(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument(1) != Value::Function {
        return Err(lua.type_error(1, "function"));
    }
    let mut source = Vec::new();
    loop {
        lua.push_copy(1)?;
        let piece = match lua.call_holding(0, source.len()) {
            Ok(piece) => piece,
            Err(error) => return failure(lua, error),
        };
        match lua.to_bytes(piece) {
            Some([]) => break,
            Some(piece) => source.extend_from_slice(piece),
            None if lua.get(piece) == Value::Nil => break,
            None => return failure(lua, Error::message("reader function must return a string")),
        }
        lua.pop();
        lua.check_memory(source.len())?;
        lua.work(STEP_WORK)?;
    }
    compile(lua, &source, lua.optional_bytes(2).unwrap_or(b"=(load)"))
}

fn compile(lua: &mut Lua<'_>, source: &[u8], name: &[u8]) -> Result<Return> {
    const NAME_BYTES_MAX: usize = 200;
    let name: Vec<u8> = name.iter().copied().take(NAME_BYTES_MAX).take_while(|&byte| byte != 0).collect();
    match lua.compile(source, &CString::new(name).expect("the name ends before a zero byte")) {
        Ok(_) => Ok(Return::Values(1)),
        Err(error) => failure(lua, error),
    }
}

/// Returns nil and the error's message.
fn failure(lua: &mut Lua<'_>, error: Error) -> Result<Return> {
    if matches!(error, Error::Killed | Error::Memory) {
        return Err(error);
    }
    let message = lua.describe(&error);
    lua.push(Value::Nil)?;
    lua.push(Value::String(&message))?;
    Ok(Return::Values(2))
}
