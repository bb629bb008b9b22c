//! The `redis` table, also called `server`.

use carousel_protocol::resp::number::write_i64;
use carousel_protocol::resp::{ArgRange, Argv, Version, double_text};

use super::from_resp;
use crate::host::LogLevel;
use crate::lua::{Buffers, Error, Index, Lua, Result, Return, Value};
use crate::script::Sha;

/// The version of Redis whose API scripts get.
const VERSION: (u32, u32, u32) = (7, 4, 0);

const LOG_LEVELS: [(&str, LogLevel); 4] = [
    ("LOG_DEBUG", LogLevel::Debug),
    ("LOG_VERBOSE", LogLevel::Verbose),
    ("LOG_NOTICE", LogLevel::Notice),
    ("LOG_WARNING", LogLevel::Warning),
];

const REPLICATION_MODES: [(&str, f64); 5] =
    [("REPL_NONE", 0.0), ("REPL_AOF", 1.0), ("REPL_SLAVE", 2.0), ("REPL_REPLICA", 2.0), ("REPL_ALL", 3.0)];

/// `redis.log` cuts its message to this length.
const LOG_BYTES_MAX: usize = 1024;

/// Pushes a table with the members that a library also has while it loads.
pub(super) fn push_common(lua: &mut Lua<'_>) -> Result<Index> {
    let library = lua.push_table(0)?;
    lua.set_natives(library, &[("log", log)])?;
    for (number, (name, _)) in LOG_LEVELS.into_iter().enumerate() {
        lua.set_value(library, name, Value::Number(number as f64))?;
    }
    let (major, minor, patch) = VERSION;
    lua.set_value(library, "REDIS_VERSION", Value::String(format!("{major}.{minor}.{patch}").as_bytes()))?;
    lua.set_value(library, "REDIS_VERSION_NUM", Value::Number((major << 16 | minor << 8 | patch).into()))?;
    Ok(library)
}

pub(super) fn push_library(lua: &mut Lua<'_>) -> Result<Index> {
    let library = push_common(lua)?;
    lua.set_natives(
        library,
        &[
            ("call", |lua| if run_command(lua)? { Ok(Return::Values(1)) } else { Err(Error::Raised) }),
            ("pcall", |lua| run_command(lua).map(|_| Return::Values(1))),
            ("setresp", set_version),
            ("sha1hex", sha1_hex),
            ("error_reply", error_reply),
            ("status_reply", status_reply),
            ("set_repl", set_replication),
            ("acl_check_cmd", check_permission),
            // Scripts are always replicated by their effects, and there is no debugger.
            ("replicate_commands", |lua| lua.result(Value::Boolean(true))),
            ("breakpoint", |lua| lua.result(Value::Boolean(false))),
            ("debug", |_| Ok(Return::Values(0))),
        ],
    )?;
    for (name, mode) in REPLICATION_MODES {
        lua.set_value(library, name, Value::Number(mode))?;
    }
    Ok(library)
}

/// An error in the form of the `redis` table's functions: a table with the field `err`.
pub(super) fn raise(lua: &mut Lua<'_>, text: &str) -> Error {
    push_error(lua, text).err().unwrap_or(Error::Raised)
}

fn push_error(lua: &mut Lua<'_>, text: &str) -> Result<Index> {
    lua.push_record("err", Value::String(format!("ERR {text}").as_bytes()))
}

/// Runs the arguments as a command and pushes its reply. Returns false if that is an error.
fn run_command(lua: &mut Lua<'_>) -> Result<bool> {
    let session = lua.session();
    let buffers = &mut *session.buffers.borrow_mut();
    if let Err(text) = collect_command(lua, buffers) {
        return push_error(lua, text).map(|_| false);
    }
    let Buffers { arguments, ranges, reply } = buffers;
    reply.clear();
    lua.with_host(|host| host.call(Argv::new(arguments, ranges), session.version.get(), reply));
    from_resp::push_reply(lua, reply)?;
    lua.work(arguments.len() + reply.len())?;
    Ok(reply.first() != Some(&b'-'))
}

fn collect_command(lua: &Lua<'_>, buffers: &mut Buffers) -> std::result::Result<(), &'static str> {
    /// Up to here, `double_text` writes all digits of a whole number.
    const WHOLE_MAX: f64 = (1u64 << 62) as f64;
    let Buffers { arguments, ranges, .. } = buffers;
    arguments.clear();
    ranges.clear();
    if lua.argument_count() == 0 {
        return Err("Please specify at least one argument for this redis lib call");
    }
    for index in 1..=lua.argument_count() {
        let start = arguments.len();
        match lua.argument(index) {
            Value::String(bytes) if start + bytes.len() > lua.session().reply_bytes_max.get() => {
                return Err("The command that the script called is too long");
            }
            Value::String(bytes) => arguments.extend_from_slice(bytes),
            Value::Number(number) if number.abs() <= WHOLE_MAX && (number as i64) as f64 == number => {
                write_i64(arguments, number as i64);
            }
            Value::Number(number) => arguments.extend_from_slice(double_text(number).as_bytes()),
            _ => return Err("Lua redis lib command arguments must be strings or integers"),
        }
        ranges.push(ArgRange { start: start as u32, end: arguments.len() as u32 });
    }
    Ok(())
}

fn check_permission(lua: &mut Lua<'_>) -> Result<Return> {
    let buffers = &mut *lua.session().buffers.borrow_mut();
    collect_command(lua, buffers).map_err(|text| raise(lua, text))?;
    let argv = Argv::new(&buffers.arguments, &buffers.ranges);
    match lua.with_host(|host| host.lookup(argv.get(0))).flatten() {
        None => Err(raise(lua, "Invalid command passed to redis.acl_check_cmd()")),
        Some(command) if !command.arity_ok(argv.len()) => {
            Err(raise(lua, "Wrong number of args for redis.acl_check_cmd()"))
        }
        Some(_) => lua.result(Value::Boolean(lua.with_host(|host| host.permits(argv)) == Some(true))),
    }
}

fn set_version(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument_count() != 1 {
        return Err(raise(lua, "redis.setresp() requires one argument."));
    }
    lua.session().version.set(match lua.to_number(1).map(|number| number as i64) {
        Some(2) => Version::Resp2,
        Some(3) => Version::Resp3,
        _ => return Err(raise(lua, "RESP version must be 2 or 3.")),
    });
    Ok(Return::Values(0))
}

/// Checks the mode and ignores it: a write that reached only some copies would make them differ.
fn set_replication(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument_count() != 1 {
        return Err(raise(lua, "redis.set_repl() requires one argument."));
    }
    if !(0.0..4.0).contains(&lua.to_number(1).unwrap_or(0.0)) {
        return Err(raise(
            lua,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(Return::Values(0))
}

fn sha1_hex(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument_count() != 1 {
        return Err(raise(lua, "wrong number of arguments"));
    }
    let bytes = lua.optional_bytes(1).unwrap_or_default();
    lua.work(bytes.len())?;
    lua.result(Value::String(Sha::of(bytes).to_string().as_bytes()))
}

fn error_reply(lua: &mut Lua<'_>) -> Result<Return> {
    reply_table(lua, |lua, text| {
        let text = text.strip_prefix(b"-").unwrap_or(text);
        let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1);
        // The first of several words is the error's code.
        let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
        lua.push_record("err", Value::String(&[code, &text[..end]].concat()))
    })
}

fn status_reply(lua: &mut Lua<'_>) -> Result<Return> {
    reply_table(lua, |lua, text| lua.push_record("ok", Value::String(text)))
}

fn reply_table(lua: &mut Lua<'_>, push: fn(&mut Lua<'_>, &[u8]) -> Result<Index>) -> Result<Return> {
    match (lua.argument_count(), lua.argument(1)) {
        (1, Value::String(text)) => lua.work(text.len()).and_then(|()| push(lua, text))?,
        _ => push_error(lua, "wrong number or type of arguments")?,
    };
    Ok(Return::Values(1))
}

fn log(lua: &mut Lua<'_>) -> Result<Return> {
    if lua.argument_count() < 2 {
        return Err(raise(lua, "redis.log() requires two arguments or more."));
    }
    let Some(level) = lua.to_number(1) else {
        return Err(raise(lua, "First argument must be a number (log level)."));
    };
    let Some(&(_, level)) = LOG_LEVELS.get(level as usize).filter(|_| level >= 0.0) else {
        return Err(raise(lua, "Invalid log level."));
    };
    let words = (2..=lua.argument_count()).filter_map(|index| lua.optional_bytes(index));
    let line: Vec<u8> = words
        .flat_map(|word| b" ".iter().chain(word))
        .skip(1)
        .take(LOG_BYTES_MAX)
        .map(|&byte| if byte.is_ascii_control() { b' ' } else { byte })
        .collect();
    lua.with_host(|host| host.log(level, &String::from_utf8_lossy(&line)));
    Ok(Return::Values(0))
}
