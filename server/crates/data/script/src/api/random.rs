//! `math.random` with the generator of POSIX `lrand48`, so that a seed gives the same numbers as in Redis.
//!
//! Lua's own uses the C library's generator, which all threads share.

use crate::lua::{Error, Index, Lua, Result, Return, Value};

pub(super) fn install(lua: &mut Lua<'_>, math: Index) -> Result<()> {
    lua.set_natives(math, &[("random", random), ("randomseed", seed)])
}

fn seed(lua: &mut Lua<'_>) -> Result<Return> {
    let seed = lua.number_argument(1)? as i64 as u32;
    let session = lua.session();
    let before = session.random.replace(u64::from(seed) << 16 | 0x330e);
    session.random_before_seed.set(session.random_before_seed.get().or(Some(before)));
    session.settings_changed.set(true);
    Ok(Return::Values(0))
}

fn random(lua: &mut Lua<'_>) -> Result<Return> {
    const RANGE: u64 = i32::MAX as u64;
    let state = &lua.session().random;
    state.set(state.get().wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1));
    let fraction = ((state.get() >> 17) % RANGE) as f64 / RANGE as f64;
    let (low, high) = match lua.argument_count() {
        0 => return lua.result(Value::Number(fraction)),
        1 => (1.0, lua.number_argument(1)?.trunc()),
        2 => (lua.number_argument(1)?.trunc(), lua.number_argument(2)?.trunc()),
        _ => return Err(Error::message("wrong number of arguments")),
    };
    if low > high {
        return Err(Error::argument(lua.argument_count(), "interval is empty"));
    }
    lua.result(Value::Number((fraction * (high - low + 1.0)).floor() + low))
}
