//! A safe interface to Lua's stack. All unsafe code of the crate is in this module.
//!
//! Lua reports errors with `longjmp`, which must not cross a Rust frame that owns anything. The high-level API of
//! mlua prevents that with a protected call around each operation that allocates, which costs more than a short
//! script does. This module makes the operations infallible for Lua instead:
//!
//! - The allocator refuses memory only while Lua's own code runs. While Rust code runs it grants every request, and
//!   the operation returns [`Error::Memory`] if the heap is then over its limit.
//! - A refused allocation can leave a table inconsistent, so it stops the script as a kill does.
//! - Table access is raw, and nothing has a finalizer, so no operation runs Lua code by surprise.
//! - Lua code runs only through [`Lua::call`], which is protected.
//! - A [`Native`] function returns its error. The trampoline raises it after every Rust value has been dropped.

mod arguments;
mod native;
mod session;
mod stack;
mod state;

use std::borrow::Cow;

pub(crate) use native::{Native, Return};
pub(crate) use session::{Buffers, Location};
pub(crate) use stack::{Lua, Ref};
pub(crate) use state::State;

/// A position on the stack of the running function, from 1.
pub(crate) type Index = i32;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error on its way to Lua, or from it.
#[derive(Debug)]
pub(crate) enum Error {
    /// A string, prefixed with the position of the caller.
    Message(Cow<'static, str>),
    /// A string without a position.
    Plain(Cow<'static, str>),
    /// Lua's "bad argument" message.
    Argument(Index, Cow<'static, str>),
    /// The value on top of the stack.
    Raised,
    /// The heap is over its limit.
    Memory,
    /// The host has killed the script.
    Killed,
}

impl Error {
    pub(crate) fn message(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Message(text.into())
    }

    pub(crate) fn argument(index: Index, text: impl Into<Cow<'static, str>>) -> Self {
        Self::Argument(index, text.into())
    }
}

/// A value on the stack.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    /// Also what lies above the top of the stack.
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    Thread,
    /// `cjson.null`, the only userdata that a script can get.
    Null,
}

impl Value<'_> {
    /// The result of Lua's `type`.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Thread => "thread",
            Self::Null => "userdata",
        }
    }

    pub(crate) fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }
}
