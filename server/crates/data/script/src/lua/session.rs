//! The Rust-side state that native functions share with the engine.

use std::cell::{Cell, RefCell};

use carousel_protocol::resp::{ArgRange, Version};

use crate::limits::BUFFER_BYTES_KEPT;

#[derive(Default)]
pub(crate) struct Session {
    /// The version in which the script sees the replies of commands; see `redis.setresp`.
    pub(crate) version: Cell<Version>,
    pub(crate) buffers: RefCell<Buffers>,
    /// The size limit of the script's reply and of each command that it calls.
    pub(crate) reply_bytes_max: Cell<usize>,
    /// Where the script was when it failed.
    pub(crate) failed_at: Cell<Option<Location>>,
    /// The script may have changed settings of `cjson` or of the collector, which the engine must restore.
    pub(crate) settings_changed: Cell<bool>,
    /// See [`Options::clock`](crate::Options::clock).
    pub(crate) clock: Cell<Option<fn() -> f64>>,
    /// The state of `math.random`.
    pub(crate) random: Cell<u64>,
    /// That state before the script's first `math.randomseed`. The engine restores it.
    pub(crate) random_before_seed: Cell<Option<u64>>,
}

/// The command that `redis.call` is running, and its reply.
#[derive(Default)]
pub(crate) struct Buffers {
    pub(crate) arguments: Vec<u8>,
    pub(crate) ranges: Vec<ArgRange>,
    pub(crate) reply: Vec<u8>,
}

impl Buffers {
    pub(crate) fn release_large(&mut self) {
        if self.arguments.capacity().max(self.reply.capacity()) > BUFFER_BYTES_KEPT {
            *self = Self::default();
        }
    }
}

/// A line of Lua code.
pub(crate) struct Location {
    pub(crate) chunk: String,
    pub(crate) line: i32,
}
