//! Limits of the sandbox.

/// The longest script or library.
pub const SOURCE_BYTES_MAX: usize = 16 << 20;

/// The default size limit of one engine's Lua heap, which includes garbage that has not been collected yet.
pub(crate) const MEMORY_BYTES_DEFAULT: usize = 512 << 20;

/// The largest heap that an engine can be given. No table in it reaches Lua's own size limit.
pub const MEMORY_BYTES_MAX: usize = 2 << 30;

/// The default size limit of a script's reply, and of one command that it calls.
pub(crate) const REPLY_BYTES_DEFAULT: usize = 512 << 20;

/// The size limit of the heap in which a new library is checked.
pub(crate) const LOAD_MEMORY_BYTES_MAX: usize = 4 * SOURCE_BYTES_MAX;

/// The names and descriptions of a library's functions. A node stores no more than this for all libraries together.
pub const DECLARATIONS_BYTES_MAX: usize = 2 << 20;

/// The deepest nesting of a reply, a JSON text, a MessagePack input or a pattern match.
pub const DEPTH_MAX: usize = 1000;

/// The number of Lua instructions between two calls of `Host::poll`.
pub(crate) const POLL_INSTRUCTIONS: i32 = 500;

/// The work that library functions do between two calls of `Host::poll`. One unit is one byte allocated, freed or
/// scanned.
pub(crate) const POLL_WORK: usize = 256 << 10;

/// The work of one step of a library function, such as encoding one value.
pub(crate) const STEP_WORK: usize = 32;

/// The work of compiling one byte of source. It is high because the compiler's time per byte can grow with the source.
pub(crate) const COMPILE_BYTE_WORK: usize = 256;

/// An engine collects all garbage after a script if its heap is this far above twice its last collected size.
pub(crate) const GARBAGE_BYTES_MAX: usize = 4 << 20;

/// The capacity that an engine's buffers keep between scripts.
pub(crate) const BUFFER_BYTES_KEPT: usize = 64 << 10;

const _: () = assert!(MEMORY_BYTES_DEFAULT <= MEMORY_BYTES_MAX && LOAD_MEMORY_BYTES_MAX <= MEMORY_BYTES_MAX);
