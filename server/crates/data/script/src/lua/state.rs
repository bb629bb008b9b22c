//! Owns a Lua state: its allocator, its instruction hook and its link to the host.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::c_void;
use std::ptr::{self, NonNull};
use std::rc::Rc;

use mlua_sys as ffi;

use super::Error;
use super::session::Session;
use super::stack::Lua;
use crate::host::Host;
use crate::limits::{MEMORY_BYTES_MAX, POLL_INSTRUCTIONS, POLL_WORK};

/// The alignment of Lua's `L_Umaxalign`: a double, a pointer or a long.
const ALIGN: usize = 8;

/// Lua creates these strings outside a protected call, where a refused allocation would end the process. It finds
/// them without allocating as long as they are alive.
const PINNED: [&str; 3] =
    ["error in error handling", "C stack overflow", "cannot resume non-suspended coroutine"];

pub(crate) struct State {
    raw: *mut ffi::lua_State,
    /// Lua holds a pointer to it, which moving a `Box` would invalidate.
    shared: Rc<Shared>,
}

/// What the allocator, the hook and native functions reach from any coroutine of a state.
pub(super) struct Shared {
    pub(super) heap_bytes: Cell<usize>,
    pub(super) heap_bytes_max: Cell<usize>,
    /// Lua's own code is running inside a protected call, so the allocator may refuse.
    pub(super) in_lua: Cell<bool>,
    /// Once it is set, Lua code gets no memory, native functions fail and the hook raises an error.
    stop: Cell<Option<Stop>>,
    /// The next refusal is the one that [`Self::raise_without_handler`] asks for.
    raising: Cell<bool>,
    /// An allocation was refused. If Lua was resizing a table, traversing that table may never end.
    pub(super) tables_damaged: Cell<bool>,
    /// Work since the last poll.
    work: Cell<usize>,
    /// Valid during [`State::enter`]; taken out while it is in use.
    host: Cell<Option<NonNull<dyn Host>>>,
    pub(super) session: Session,
}

/// Why a script must end, whatever errors it catches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Killed,
    OutOfMemory,
}

impl State {
    /// A state without any library.
    pub(crate) fn new(heap_bytes_max: usize) -> Self {
        let shared = Rc::new(Shared {
            heap_bytes: Cell::new(0),
            heap_bytes_max: Cell::new(heap_bytes_max.min(MEMORY_BYTES_MAX)),
            in_lua: Cell::new(false),
            stop: Cell::new(None),
            raising: Cell::new(false),
            tables_damaged: Cell::new(false),
            work: Cell::new(0),
            host: Cell::new(None),
            session: Session::default(),
        });
        // SAFETY: `shared` outlives the state, which `drop` closes first.
        let raw = unsafe { ffi::lua_newstate(allocate, Rc::as_ptr(&shared).cast_mut().cast()) };
        assert!(!raw.is_null(), "the allocator refuses nothing outside Lua code");
        // SAFETY: `raw` is a live state. Its coroutines inherit the hook.
        unsafe { ffi::lua_sethook(raw, Some(hook), ffi::LUA_MASKCOUNT, POLL_INSTRUCTIONS) };
        let mut state = Self { raw, shared };
        state.enter(None, |lua| PINNED.iter().for_each(|text| lua.pin(text)));
        state
    }

    #[inline]
    pub(crate) fn set_limits(&mut self, heap_bytes_max: usize, reply_bytes_max: usize) {
        self.shared.heap_bytes_max.set(heap_bytes_max.min(MEMORY_BYTES_MAX));
        self.shared.session.reply_bytes_max.set(reply_bytes_max.min(MEMORY_BYTES_MAX));
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.shared.heap_bytes.get()
    }

    /// Runs `body` with an empty stack. Without a host, nothing is polled.
    pub(crate) fn enter<T>(
        &mut self,
        host: Option<&mut dyn Host>,
        body: impl FnOnce(&mut Lua<'_>) -> T,
    ) -> T {
        struct Detach<'a>(&'a Shared);
        impl Drop for Detach<'_> {
            fn drop(&mut self) {
                self.0.host.set(None);
            }
        }

        let shared = &*self.shared;
        let _detach = Detach(shared);
        // SAFETY: only the lifetime changes, and `_detach` removes the pointer before the borrow ends.
        shared.host.set(host.map(|host| unsafe {
            std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host + 'static>>(NonNull::from(host))
        }));
        shared.stop.set(None);
        shared.tables_damaged.set(false);
        shared.work.set(0);
        // SAFETY: `&mut self` shows that no code of this state runs. Its base frame has `LUA_MINSTACK` slots.
        let mut lua = unsafe {
            ffi::lua_settop(self.raw, 0);
            Lua::new(self.raw, shared, ffi::LUA_MINSTACK)
        };
        let result = body(&mut lua);
        lua.truncate(0);
        result
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // SAFETY: the state is live and idle, and has no finalizers.
        unsafe { ffi::lua_close(self.raw) };
    }
}

impl Shared {
    /// # Safety
    /// `raw` is a coroutine of a [`State`] that outlives `'a`.
    #[inline]
    pub(super) unsafe fn of<'a>(raw: *mut ffi::lua_State) -> &'a Self {
        let mut shared = ptr::null_mut();
        // SAFETY: `State::new` made the allocator's argument a `Shared`.
        unsafe {
            ffi::lua_getallocf(raw, &raw mut shared);
            &*shared.cast()
        }
    }

    #[inline]
    pub(super) fn with_host<T>(&self, body: impl FnOnce(&mut dyn Host) -> T) -> Option<T> {
        let mut host = self.host.take()?;
        // SAFETY: `State::enter` holds the exclusive borrow, and the pointer is out of its cell while it is in use.
        let result = body(unsafe { host.as_mut() });
        self.host.set(Some(host));
        Some(result)
    }

    #[inline]
    pub(super) fn add_work(&self, work: usize) {
        self.work.set(self.work.get().saturating_add(work));
        if self.work.get() >= POLL_WORK {
            self.poll();
        }
    }

    #[cold]
    fn poll(&self) {
        self.work.set(0);
        let is_killed = self.stop.get() == Some(Stop::Killed);
        if !is_killed && self.with_host(|host| host.poll().is_break()) == Some(true) {
            self.stop.set(Some(Stop::Killed));
        }
    }

    #[inline]
    pub(super) fn is_stopped(&self) -> bool {
        self.stop.get().is_some()
    }

    /// Fails once the script has been killed or has run out of memory.
    #[inline]
    pub(super) fn check_running(&self) -> Result<(), Error> {
        match self.stop.get() {
            None => Ok(()),
            Some(Stop::Killed) => Err(Error::Killed),
            Some(Stop::OutOfMemory) => Err(Error::Memory),
        }
    }

    /// Stops the script, and returns the allocator's answer.
    #[cold]
    fn refuse(&self) -> *mut c_void {
        self.stop.set(self.stop.get().or(Some(Stop::OutOfMemory)));
        if !self.raising.take() {
            self.tables_damaged.set(true);
        }
        ptr::null_mut()
    }

    /// Raises a memory error, the only kind for which Lua runs no error handler. That matters in the hook: a
    /// handler would run there with hooks turned off, and could loop for ever.
    ///
    /// # Safety
    /// `raw` is the running coroutine and has a free slot. No Rust frame up to the protected call owns anything.
    pub(super) unsafe fn raise_without_handler(&self, raw: *mut ffi::lua_State) -> ! {
        self.in_lua.set(true);
        self.raising.set(true);
        // SAFETY: the caller's promise. The allocator refuses the request, so Lua jumps.
        unsafe { ffi::lua_newuserdata(raw, self.heap_bytes_max.get() + 1) };
        unreachable!("an allocation above the limit is refused");
    }
}

/// Lua's allocator. It also polls the host, because Lua's C functions run no instructions and so no hook.
unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: `State::new` passed a `Shared` that outlives the state.
    let shared = unsafe { &*shared.cast::<Shared>() };
    let heap_bytes = (shared.heap_bytes.get() - old).saturating_add(new);
    shared.add_work(old.abs_diff(new));
    if new > old && shared.in_lua.get() && (heap_bytes > shared.heap_bytes_max.get() || shared.is_stopped()) {
        return shared.refuse();
    }
    shared.heap_bytes.set(heap_bytes);
    let layout = |size| Layout::from_size_align(size, ALIGN).expect("a block fits in memory");
    // SAFETY: Lua passes a block of `old` bytes from this function, or null and 0. No size passed on is 0.
    let block = unsafe {
        match (old, new) {
            (0, 0) => return ptr::null_mut(),
            (_, 0) => {
                alloc::dealloc(block.cast(), layout(old));
                return ptr::null_mut();
            }
            (0, _) => alloc::alloc(layout(new)),
            (_, _) => alloc::realloc(block.cast(), layout(old), layout(new).size()),
        }
    };
    if block.is_null() && !shared.in_lua.get() {
        alloc::handle_alloc_error(layout(new));
    }
    if block.is_null() {
        shared.heap_bytes.set(heap_bytes - new + old);
        return shared.refuse();
    }
    block.cast()
}

unsafe extern "C-unwind" fn hook(raw: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua passes the running coroutine, with `LUA_MINSTACK` free slots. This frame owns nothing when it raises.
    unsafe {
        let shared = Shared::of(raw);
        shared.poll();
        if shared.is_stopped() {
            Lua::new(raw, shared, 0).note_location(0);
            // Whatever catches the error fails again at its next instruction.
            ffi::lua_sethook(raw, Some(hook), ffi::LUA_MASKCOUNT, 1);
            shared.raise_without_handler(raw);
        }
        if ffi::lua_gethookcount(raw) != POLL_INSTRUCTIONS {
            ffi::lua_sethook(raw, Some(hook), ffi::LUA_MASKCOUNT, POLL_INSTRUCTIONS);
        }
    }
}
