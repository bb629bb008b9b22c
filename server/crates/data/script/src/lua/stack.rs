//! The stack of the running native function.
//!
//! Every unsafe block here relies on the same facts. `raw` is the running coroutine. `top` is its stack's height, and
//! `reserve` has made room before a push. Indexes and table types are asserted. `in_lua` is false, so no call fails
//! for lack of memory.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::{ptr, slice};

use mlua_sys as ffi;

use super::session::{Location, Session};
use super::state::Shared;
use super::{Error, Index, Result, Value};
use crate::host::Host;
use crate::limits::{COMPILE_BYTE_WORK, POLL_WORK};

/// Pushing takes `&self` and removing takes `&mut self`, so a borrowed string stays on the stack.
pub(crate) struct Lua<'a> {
    pub(super) raw: *mut ffi::lua_State,
    shared: &'a Shared,
    top: Cell<Index>,
    /// The height up to which the stack is known to have room.
    room: Cell<Index>,
    /// The number of arguments. They are never removed, so they can be borrowed for `'a`.
    arguments: Index,
    /// Nothing at or below this position may be removed.
    floor: Index,
}

/// A value that is kept in Lua's registry.
#[derive(Clone, Copy)]
pub(crate) struct Ref(c_int);

impl<'a> Lua<'a> {
    /// # Safety
    /// `raw` is the running coroutine of the state of `shared` and has `free` free slots. Nothing else uses its
    /// current frame during `'a`.
    #[inline]
    pub(super) unsafe fn new(raw: *mut ffi::lua_State, shared: &'a Shared, free: Index) -> Self {
        // SAFETY: the caller's promise.
        let top = unsafe { ffi::lua_gettop(raw) };
        Self { raw, shared, top: Cell::new(top), room: Cell::new(top + free), arguments: top, floor: top }
    }

    #[inline]
    pub(crate) fn session(&self) -> &'a Session {
        &self.shared.session
    }

    /// `None` if the state was entered without a host.
    #[inline]
    pub(crate) fn with_host<T>(&self, body: impl FnOnce(&mut dyn Host) -> T) -> Option<T> {
        self.shared.with_host(body)
    }

    /// Counts `work`, and polls the host when enough has been done. Every unbounded loop calls this.
    #[inline]
    pub(crate) fn work(&self, work: usize) -> Result<()> {
        self.shared.add_work(work);
        self.shared.check_running()
    }

    /// Whether a table that the running code can reach may be inconsistent. No such table may be used again.
    #[inline]
    pub(crate) fn are_tables_damaged(&self) -> bool {
        self.shared.tables_damaged.get()
    }

    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.shared.heap_bytes.get()
    }

    /// Fails unless `bytes` more would fit in the heap. Buffers on the Rust side are checked with it as they grow.
    #[inline]
    pub(crate) fn check_memory(&self, bytes: usize) -> Result<()> {
        let fits = self.heap_bytes().saturating_add(bytes) <= self.shared.heap_bytes_max.get();
        if fits { Ok(()) } else { Err(Error::Memory) }
    }

    #[inline]
    pub(crate) fn top(&self) -> Index {
        self.top.get()
    }

    #[inline]
    pub(crate) fn argument_count(&self) -> Index {
        self.arguments
    }

    #[inline]
    pub(crate) fn get(&self, index: Index) -> Value<'_> {
        // SAFETY: the value cannot be removed while `self` is borrowed.
        unsafe { self.value(index) }
    }

    /// An argument, or nil if there are fewer.
    #[inline]
    pub(crate) fn argument(&self, index: Index) -> Value<'a> {
        // SAFETY: arguments stay until the function returns.
        if index <= self.arguments { unsafe { self.value(index) } } else { Value::Nil }
    }

    /// # Safety
    /// The value stays on the stack during `'v`.
    #[inline]
    unsafe fn value<'v>(&self, index: Index) -> Value<'v> {
        if index < 1 || index > self.top() {
            return Value::Nil;
        }
        // SAFETY: see the module. Lua never moves or changes a live string.
        unsafe {
            match ffi::lua_type(self.raw, index) {
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let start = ffi::lua_tolstring(self.raw, index, &raw mut len);
                    Value::String(slice::from_raw_parts(start.cast(), len))
                }
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.raw, index)),
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(self.raw, index) != 0),
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TTHREAD => Value::Thread,
                _ => Value::Null,
            }
        }
    }

    /// A number, or a string that Lua converts to one.
    pub(crate) fn to_number(&self, index: Index) -> Option<f64> {
        match self.get(index) {
            Value::Number(number) => Some(number),
            // SAFETY: see the module.
            Value::String(_) => unsafe {
                (ffi::lua_isnumber(self.raw, index) != 0).then(|| ffi::lua_tonumber(self.raw, index))
            },
            _ => None,
        }
    }

    /// A string, or a number, which is replaced by its text.
    pub(crate) fn to_bytes(&self, index: Index) -> Option<&[u8]> {
        if let Value::Number(_) = self.get(index) {
            assert!(index <= self.arguments || index > self.floor, "a key under traversal must not change");
            // SAFETY: see the module.
            unsafe { ffi::lua_tolstring(self.raw, index, ptr::null_mut()) };
        }
        if let Value::String(bytes) = self.get(index) { Some(bytes) } else { None }
    }

    /// Makes room for `slots` more values.
    #[inline]
    pub(super) fn reserve(&self, slots: Index) -> Result<()> {
        if self.top() + slots > self.room.get() {
            // SAFETY: see the module.
            if unsafe { ffi::lua_checkstack(self.raw, slots) } == 0 {
                return Err(Error::message("stack overflow"));
            }
            self.room.set(self.top() + slots);
        }
        Ok(())
    }

    /// Records a change of the stack's height, and returns the new top.
    #[inline]
    pub(super) fn grown(&self, by: Index) -> Index {
        self.top.set(self.top() + by);
        self.top()
    }

    /// Asserts that the top `count` values may be removed.
    #[inline]
    pub(super) fn assert_removable(&self, count: Index) {
        assert!(count >= 0 && self.top() - count >= self.floor, "the values were pushed by this function");
    }

    #[inline]
    fn assert_table(&self, index: Index) {
        assert!(self.get(index) == Value::Table, "raw access needs a table");
    }

    #[inline]
    pub(crate) fn truncate(&mut self, top: Index) {
        self.assert_removable(self.top() - top);
        // SAFETY: see the module.
        unsafe { ffi::lua_settop(self.raw, top) };
        self.top.set(top);
    }

    #[inline]
    pub(crate) fn pop(&mut self) {
        self.truncate(self.top() - 1);
    }

    /// Pushes a nil, boolean, number, string or null.
    #[inline]
    pub(crate) fn push(&self, value: Value<'_>) -> Result<Index> {
        self.reserve(1)?;
        // SAFETY: see the module. Lua copies a string.
        unsafe {
            match value {
                Value::Nil => ffi::lua_pushnil(self.raw),
                Value::Boolean(value) => ffi::lua_pushboolean(self.raw, value.into()),
                Value::Number(value) => ffi::lua_pushnumber(self.raw, value),
                Value::String(bytes) => {
                    self.check_memory(bytes.len())?;
                    ffi::lua_pushlstring(self.raw, bytes.as_ptr().cast(), bytes.len());
                }
                Value::Null => ffi::lua_pushlightuserdata(self.raw, ptr::null_mut()),
                Value::Table | Value::Function | Value::Thread => unreachable!("{value:?} has no contents"),
            }
        }
        Ok(self.grown(1))
    }

    /// Pushes a short constant, even if the heap is full.
    #[inline]
    pub(crate) fn push_name(&self, name: &'static str) -> Result<Index> {
        self.reserve(1)?;
        // SAFETY: see the module.
        unsafe { ffi::lua_pushlstring(self.raw, name.as_ptr().cast(), name.len()) };
        Ok(self.grown(1))
    }

    #[inline]
    pub(crate) fn push_copy(&self, index: Index) -> Result<Index> {
        assert!((1..=self.top()).contains(&index), "the value is on the stack");
        self.reserve(1)?;
        // SAFETY: see the module.
        unsafe { ffi::lua_pushvalue(self.raw, index) };
        Ok(self.grown(1))
    }

    /// Pushes a table with room for `items` array items.
    #[inline]
    pub(crate) fn push_table(&self, items: usize) -> Result<Index> {
        const ITEM_BYTES: usize = 16;
        self.reserve(1)?;
        self.check_memory(items.saturating_mul(ITEM_BYTES))?;
        // SAFETY: see the module. The memory check keeps `items` within a `c_int`.
        unsafe { ffi::lua_createtable(self.raw, items as c_int, 0) };
        Ok(self.grown(1))
    }

    /// The length of a table, as `#` gives it.
    pub(crate) fn length(&self, table: Index) -> usize {
        self.assert_table(table);
        // SAFETY: see the module.
        unsafe { ffi::lua_objlen(self.raw, table) }
    }

    /// Pushes `table[item]`.
    #[inline]
    pub(crate) fn push_item(&self, table: Index, item: i32) -> Result<Index> {
        self.assert_table(table);
        self.reserve(1)?;
        // SAFETY: see the module.
        unsafe { ffi::lua_rawgeti_(self.raw, table, item) };
        Ok(self.grown(1))
    }

    /// Replaces the key on top of the stack with its value in `table`.
    #[inline]
    pub(crate) fn look_up(&mut self, table: Index) -> Index {
        self.assert_table(table);
        self.assert_removable(1);
        // SAFETY: see the module.
        unsafe { ffi::lua_rawget_(self.raw, table) };
        self.top()
    }

    /// Pops a value into `table[item]`.
    #[inline]
    pub(crate) fn set_item(&mut self, table: Index, item: i32) -> Result<()> {
        self.assert_table(table);
        self.assert_removable(1);
        // SAFETY: see the module.
        unsafe { ffi::lua_rawseti_(self.raw, table, item) };
        self.grown(-1);
        self.check_memory(0)
    }

    /// Pops a value and the key below it into `table`.
    #[inline]
    pub(crate) fn set_pair(&mut self, table: Index) -> Result<()> {
        self.assert_table(table);
        self.assert_removable(2);
        match self.get(self.top() - 1) {
            Value::Nil => return Err(Error::Plain("table index is nil".into())),
            Value::Number(key) if key.is_nan() => return Err(Error::Plain("table index is NaN".into())),
            _ => {}
        }
        // SAFETY: see the module. Lua accepts every other key.
        unsafe { ffi::lua_rawset(self.raw, table) };
        self.grown(-2);
        self.check_memory(0)
    }

    /// Pops a value into `table[name]`.
    #[inline]
    pub(crate) fn set_field(&mut self, table: Index, name: &'static str) -> Result<()> {
        self.assert_removable(1);
        self.push_name(name)?;
        // SAFETY: see the module.
        unsafe { ffi::lua_insert(self.raw, -2) };
        self.set_pair(table)
    }

    /// Calls `visit` with the positions of each key and value. It must not change the table.
    pub(crate) fn for_each(
        &mut self,
        table: Index,
        mut visit: impl FnMut(&mut Self, Index, Index) -> Result<()>,
    ) -> Result<()> {
        self.assert_table(table);
        self.reserve(2)?;
        let key = self.push(Value::Nil)?;
        // SAFETY: see the module. The floor protects the key, so it is one that the table has.
        while unsafe { ffi::lua_next(self.raw, table) } != 0 {
            self.grown(1);
            let floor = std::mem::replace(&mut self.floor, key);
            let visited = self.work(crate::limits::STEP_WORK).and_then(|()| visit(self, key, key + 1));
            self.floor = floor;
            visited?;
            self.truncate(key);
        }
        self.grown(-1);
        Ok(())
    }

    /// Pushes the metatable of a value, if it has one.
    #[inline]
    pub(crate) fn push_metatable(&self, index: Index) -> Result<Option<Index>> {
        assert!((1..=self.top()).contains(&index), "the value is on the stack");
        self.reserve(1)?;
        // SAFETY: see the module.
        Ok((unsafe { ffi::lua_getmetatable(self.raw, index) } != 0).then(|| self.grown(1)))
    }

    /// Pops a table and makes it the metatable of `table`.
    pub(crate) fn set_metatable(&mut self, table: Index) {
        self.assert_table(table);
        self.assert_table(self.top());
        self.assert_removable(1);
        // SAFETY: see the module.
        unsafe { ffi::lua_setmetatable(self.raw, table) };
        self.grown(-1);
    }

    /// Pops a table and makes it the globals of all code that is compiled from now on.
    pub(crate) fn set_globals(&mut self) {
        self.assert_table(self.top());
        self.assert_removable(1);
        // SAFETY: see the module.
        unsafe { ffi::lua_replace(self.raw, ffi::LUA_GLOBALSINDEX) };
        self.grown(-1);
    }

    /// Pops a value into the registry.
    pub(crate) fn store(&mut self) -> Result<Ref> {
        self.assert_removable(1);
        self.reserve(1)?;
        self.grown(-1);
        // SAFETY: see the module.
        Ok(Ref(unsafe { ffi::luaL_ref(self.raw, ffi::LUA_REGISTRYINDEX) }))
    }

    #[inline]
    pub(crate) fn push_stored(&self, stored: Ref) -> Result<Index> {
        self.reserve(1)?;
        // SAFETY: see the module.
        unsafe { ffi::lua_rawgeti_(self.raw, ffi::LUA_REGISTRYINDEX, stored.0) };
        Ok(self.grown(1))
    }

    pub(crate) fn release(&self, stored: Ref) {
        if self.reserve(1).is_ok() {
            // SAFETY: see the module.
            unsafe { ffi::luaL_unref(self.raw, ffi::LUA_REGISTRYINDEX, stored.0) };
        }
    }

    /// Keeps a string alive, so that pushing it never allocates.
    pub(crate) fn pin(&mut self, name: &'static str) {
        self.push_name(name).and_then(|_| self.store()).expect("the stack has room for a name");
    }

    /// Compiles source code and pushes it as a function. Bytecode is refused: Lua does not verify it.
    pub(crate) fn compile(&self, source: &[u8], name: &CStr) -> Result<Index> {
        if source.first() == ffi::LUA_SIGNATURE.first() {
            return Err(Error::Plain("loading bytecode is not allowed".into()));
        }
        self.reserve(1)?;
        let mut rest = source;
        // SAFETY: see the module. The compiler protects itself, and leaves the function or an error.
        // `rest` outlives the call.
        let status = self.in_lua(|| unsafe {
            ffi::lua_load(self.raw, read_source, (&raw mut rest).cast(), name.as_ptr())
        });
        self.grown(1);
        self.outcome(status).map(|()| self.top())
    }

    /// Calls the function below the top `arguments` values, and replaces them all with one result or the error.
    #[inline]
    pub(crate) fn call(&mut self, arguments: Index, handler: Option<Index>) -> Result<Index> {
        assert!(arguments >= 0 && handler.is_none_or(|at| at >= 1 && at < self.top() - arguments));
        self.assert_removable(arguments + 1);
        // SAFETY: see the module. The call is protected.
        let status = self.in_lua(|| unsafe { ffi::lua_pcall(self.raw, arguments, 1, handler.unwrap_or(0)) });
        self.grown(-arguments);
        self.outcome(status).map(|()| self.top())
    }

    /// As [`Self::call`], by a function with a buffer of `bytes`. They count as heap meanwhile, so that nested calls
    /// cannot each hold a buffer as large as the limit.
    pub(crate) fn call_holding(&mut self, arguments: Index, bytes: usize) -> Result<Index> {
        self.shared.heap_bytes.set(self.heap_bytes() + bytes);
        let result = self.call(arguments, None);
        self.shared.heap_bytes.set(self.heap_bytes() - bytes);
        result
    }

    #[inline]
    fn in_lua(&self, protected: impl FnOnce() -> c_int) -> c_int {
        self.shared.in_lua.set(true);
        let status = protected();
        self.shared.in_lua.set(false);
        status
    }

    #[inline]
    fn outcome(&self, status: c_int) -> Result<()> {
        self.shared.check_running()?;
        match status {
            ffi::LUA_OK => Ok(()),
            ffi::LUA_ERRMEM => Err(Error::Memory),
            _ => Err(Error::Raised),
        }
    }

    pub(crate) fn collect_garbage(&self) {
        // SAFETY: see the module.
        unsafe { ffi::lua_gc(self.raw, ffi::LUA_GCCOLLECT, 0) };
    }

    /// Undoes what `collectgarbage` can change.
    pub(crate) fn restore_collector(&self) {
        const DEFAULT_PERCENT: c_int = 200;
        // SAFETY: see the module.
        unsafe {
            ffi::lua_gc(self.raw, ffi::LUA_GCSETPAUSE, DEFAULT_PERCENT);
            ffi::lua_gc(self.raw, ffi::LUA_GCSETSTEPMUL, DEFAULT_PERCENT);
            ffi::lua_gc(self.raw, ffi::LUA_GCRESTART, 0);
        }
    }

    /// Records the innermost line of Lua code, from call level `level` outwards, as the place of a failure.
    pub(crate) fn note_location(&self, level: c_int) {
        const CHUNK_NAME_BYTES_MAX: usize = 200;
        // SAFETY: zero is valid for every field. `S` and `l` push nothing, and `source` is a live C string.
        let found = unsafe {
            let mut frame: ffi::lua_Debug = std::mem::zeroed();
            (level..).find_map(|level| {
                if ffi::lua_getstack(self.raw, level, &raw mut frame) == 0 {
                    return Some(None);
                }
                ffi::lua_getinfo(self.raw, c"Sl".as_ptr(), &raw mut frame);
                (frame.currentline > 0).then(|| Some((CStr::from_ptr(frame.source), frame.currentline)))
            })
        };
        if let Some((chunk, line)) = found.flatten() {
            let chunk = &chunk.to_bytes()[..chunk.count_bytes().min(CHUNK_NAME_BYTES_MAX)];
            let location = Location { chunk: String::from_utf8_lossy(chunk).into_owned(), line };
            self.session().failed_at.set(Some(location));
        }
    }
}

/// Hands the compiler its source in pieces and polls the host between them, because some code takes quadratic time to
/// compile. Once the script is stopped, the source ends early, and [`Lua::compile`] discards the result.
unsafe extern "C-unwind" fn read_source(
    raw: *mut ffi::lua_State,
    rest: *mut c_void,
    size: *mut usize,
) -> *const c_char {
    // SAFETY: `Lua::compile` passed a coroutine of a `State` and a pointer to a slice. Lua passes a place for the size.
    let (shared, rest, size) = unsafe { (Shared::of(raw), &mut *rest.cast::<&[u8]>(), &mut *size) };
    let (piece, after) = rest.split_at(rest.len().min(POLL_WORK / COMPILE_BYTE_WORK));
    *rest = after;
    shared.add_work(piece.len() * COMPILE_BYTE_WORK);
    *size = if shared.is_stopped() { 0 } else { piece.len() };
    piece.as_ptr().cast()
}
