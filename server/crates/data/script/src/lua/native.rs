//! Calls from Lua to Rust.
//!
//! A native function is a C closure. Its first upvalue is the Rust function, and the others are the values that it
//! captured.

use std::ffi::{c_int, c_void};

use mlua_sys as ffi;

use super::stack::Lua;
use super::state::Shared;
use super::{Error, Index, Result, Value};

pub(crate) type Native = fn(&mut Lua<'_>) -> Result<Return>;

/// How a native function ends.
#[derive(Clone, Copy)]
pub(crate) enum Return {
    /// It returns this many values from the top of the stack.
    Values(Index),
    /// It hands its arguments to its first captured value, a function of Lua's standard library that has no upvalues.
    /// That function runs in the same frame, so its error messages do not change.
    Original,
    /// As `Original`, but the top of the stack replaces or follows the arguments at this position.
    OriginalWith(Index),
}

/// What is left to do once no Rust value needs to be dropped.
#[derive(Clone, Copy)]
enum Exit {
    Return(c_int),
    Original,
    Raise,
    RaiseArgument(Index),
    RaiseWithoutHandler,
}

impl Lua<'_> {
    /// Pushes `function`, which captures the top `captured` values.
    pub(crate) fn push_native(&mut self, function: Native, captured: Index) -> Result<Index> {
        self.push_closure(trampoline, function, captured)
    }

    /// Pushes a `pcall`. After an error it returns what `failed` makes of that error.
    pub(crate) fn push_pcall(&mut self, failed: Native) -> Result<Index> {
        self.push_closure(pcall, failed, 0)
    }

    /// As [`Self::push_pcall`], for `xpcall`.
    pub(crate) fn push_xpcall(&mut self, failed: Native) -> Result<Index> {
        self.push_closure(xpcall, failed, 0)
    }

    fn push_closure(
        &mut self,
        entry: ffi::lua_CFunction,
        function: Native,
        captured: Index,
    ) -> Result<Index> {
        self.assert_removable(captured);
        self.reserve(1)?;
        // SAFETY: the stack has the values and a free slot, and the allocator refuses nothing here.
        unsafe {
            ffi::lua_pushlightuserdata(self.raw, function as *mut c_void);
            ffi::lua_insert(self.raw, -captured - 1);
            ffi::lua_pushcclosure(self.raw, entry, captured + 1);
        }
        let closure = self.grown(1 - captured);
        self.check_memory(0).map(|()| closure)
    }

    /// Pushes a value that the running native function captured, counted from 1.
    #[inline]
    pub(crate) fn push_captured(&self, position: Index) -> Result<Index> {
        self.reserve(1)?;
        // SAFETY: there is a free slot, and only native functions call this. An upvalue that is missing reads as nil.
        unsafe { ffi::lua_pushvalue(self.raw, ffi::lua_upvalueindex(position + 1)) };
        Ok(self.grown(1))
    }

    /// Pushes a function of a table and a key that indexes the table, with its metamethods.
    pub(crate) fn push_indexer(&self) -> Result<Index> {
        unsafe extern "C-unwind" fn index(raw: *mut ffi::lua_State) -> c_int {
            // SAFETY: the stack holds two values, and this frame owns nothing if Lua raises.
            unsafe {
                ffi::lua_settop(raw, 2);
                ffi::lua_gettable_(raw, 1);
            }
            1
        }
        self.push_c_function(index)
    }

    /// Pushes a function of two values that compares them with `<`.
    pub(crate) fn push_less_than(&self) -> Result<Index> {
        unsafe extern "C-unwind" fn less_than(raw: *mut ffi::lua_State) -> c_int {
            // SAFETY: the stack holds two values and has room for a third. This frame owns nothing if Lua raises.
            unsafe {
                ffi::lua_settop(raw, 2);
                ffi::lua_pushboolean(raw, ffi::lua_lessthan(raw, 1, 2));
            }
            1
        }
        self.push_c_function(less_than)
    }

    /// Whether an argument is a function that is not written in Lua.
    pub(crate) fn is_c_function(&self, index: Index) -> bool {
        // SAFETY: the argument is on the stack.
        self.argument(index) == Value::Function && unsafe { ffi::lua_iscfunction(self.raw, index) } != 0
    }

    /// Opens Lua's base, coroutine, table, string and math libraries, and pushes the table of globals.
    pub(crate) fn open_standard_libraries(&mut self) -> Result<Index> {
        for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math] {
            self.push_c_function(open)?;
            self.call(0, None)?;
            self.pop();
        }
        // SAFETY: the loop has used this slot.
        unsafe { ffi::lua_pushvalue(self.raw, ffi::LUA_GLOBALSINDEX) };
        Ok(self.grown(1))
    }

    fn push_c_function(&self, function: ffi::lua_CFunction) -> Result<Index> {
        self.reserve(1)?;
        // SAFETY: there is a free slot, and the allocator refuses nothing here.
        unsafe { ffi::lua_pushcfunction(self.raw, function) };
        Ok(self.grown(1))
    }
}

unsafe extern "C-unwind" fn trampoline(raw: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls a closure of `push_closure`, and gives it `LUA_MINSTACK` free slots.
    unsafe { enter(raw, ffi::LUA_MINSTACK) }
}

/// Lua's own `pcall` and `xpcall` push their status after the results, where the stack may have no room. These push it
/// first.
unsafe extern "C-unwind" fn pcall(raw: *mut ffi::lua_State) -> c_int {
    // SAFETY: as in `trampoline`. After an error the stack holds two values. This frame owns nothing.
    unsafe {
        ffi::luaL_checkany(raw, 1);
        ffi::lua_pushboolean(raw, 1);
        ffi::lua_insert(raw, 1);
        if ffi::lua_pcall(raw, ffi::lua_gettop(raw) - 2, ffi::LUA_MULTRET, 0) == ffi::LUA_OK {
            return ffi::lua_gettop(raw);
        }
        ffi::lua_remove(raw, 1);
        enter(raw, 0)
    }
}

unsafe extern "C-unwind" fn xpcall(raw: *mut ffi::lua_State) -> c_int {
    // SAFETY: as in `pcall`.
    unsafe {
        ffi::luaL_checkany(raw, 2);
        ffi::lua_settop(raw, 2);
        ffi::lua_pushboolean(raw, 1);
        ffi::lua_pushvalue(raw, 1);
        if ffi::lua_pcall(raw, 0, ffi::LUA_MULTRET, 2) == ffi::LUA_OK {
            return ffi::lua_gettop(raw) - 2;
        }
        ffi::lua_replace(raw, 1);
        ffi::lua_settop(raw, 1);
        enter(raw, 0)
    }
}

/// # Safety
/// `raw` runs a closure of `push_closure` and has `free` free slots.
#[inline]
unsafe fn enter(raw: *mut ffi::lua_State, free: Index) -> c_int {
    // SAFETY: the caller's promise. `run` has prepared the stack for each exit, and this frame owns nothing.
    unsafe {
        let shared = Shared::of(raw);
        shared.in_lua.set(false);
        let exit = run(raw, shared, free);
        shared.in_lua.set(true);
        match exit {
            Exit::Return(count) => count,
            Exit::Original => {
                ffi::lua_tocfunction(raw, ffi::lua_upvalueindex(2)).expect("a C function was captured")(raw)
            }
            Exit::Raise => ffi::lua_error(raw),
            Exit::RaiseArgument(index) => ffi::luaL_argerror(raw, index, ffi::lua_tostring(raw, -1)),
            Exit::RaiseWithoutHandler => shared.raise_without_handler(raw),
        }
    }
}

/// Runs the Rust function. Never raises.
///
/// # Safety
/// As for [`enter`].
#[inline]
unsafe fn run(raw: *mut ffi::lua_State, shared: &Shared, free: Index) -> Exit {
    // SAFETY: `push_closure` stored a `Native` in the first upvalue. Nothing borrows from the stack once the function
    // has returned, and an emptied stack has `LUA_MINSTACK` free slots.
    unsafe {
        let function: Native = std::mem::transmute(ffi::lua_touserdata(raw, ffi::lua_upvalueindex(1)));
        let mut lua = Lua::new(raw, shared, free);
        let result = shared.check_running().and_then(|()| function(&mut lua));
        let arguments = lua.argument_count();
        let push = |text: &str| ffi::lua_pushlstring(raw, text.as_ptr().cast(), text.len());
        match result {
            Ok(Return::Values(count)) => {
                assert!((0..=lua.top()).contains(&count), "the results are on the stack");
                Exit::Return(count)
            }
            Ok(Return::Original) => {
                lua.truncate(arguments);
                Exit::Original
            }
            Ok(Return::OriginalWith(index)) => {
                assert!(lua.top() > arguments && (1..=arguments + 1).contains(&index));
                if index < lua.top() {
                    ffi::lua_replace(raw, index);
                }
                ffi::lua_settop(raw, arguments.max(index));
                Exit::Original
            }
            Err(Error::Raised) => {
                assert!(lua.top() > 0, "the error is on the stack");
                Exit::Raise
            }
            Err(Error::Message(text)) => {
                ffi::lua_settop(raw, 0);
                ffi::luaL_where(raw, 1);
                push(&text);
                ffi::lua_concat(raw, 2);
                Exit::Raise
            }
            Err(Error::Plain(text)) => {
                ffi::lua_settop(raw, 0);
                push(&text);
                Exit::Raise
            }
            Err(Error::Argument(index, text)) => {
                ffi::lua_settop(raw, 0);
                push(&text);
                Exit::RaiseArgument(index)
            }
            Err(Error::Memory | Error::Killed) => {
                ffi::lua_settop(raw, 0);
                Exit::RaiseWithoutHandler
            }
        }
    }
}
