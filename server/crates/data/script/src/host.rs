//! What a running script needs from the server.

use std::ops::ControlFlow;

use carousel_protocol::command_table::{self, CommandSpec};
use carousel_protocol::resp::{Argv, Version};

/// The server's side of a running script.
///
/// A host may switch stacks inside any method, and another engine may run on the thread meanwhile. It must return
/// in the end: Lua's frames cannot be unwound.
pub trait Host {
    /// Runs one command and appends its reply in `version`. `argv` is never empty.
    ///
    /// The host checks the name, arity, flags and keys, and answers a violation with an error reply.
    fn call(&mut self, argv: Argv<'_>, version: Version, out: &mut Vec<u8>);

    /// Called regularly while the script runs, also inside library functions. `Break` kills the script.
    fn poll(&mut self) -> ControlFlow<()>;

    /// Handles `redis.log`. The text is a single line.
    fn log(&mut self, level: LogLevel, text: &str);

    /// Handles `redis.acl_check_cmd`: whether the caller may run this command, which exists and has the right arity.
    fn permits(&mut self, _argv: Argv<'_>) -> bool {
        true
    }

    /// The command that `redis.call` reaches by this name. A host that renames commands overrides it.
    fn lookup(&mut self, name: &[u8]) -> Option<&'static CommandSpec> {
        command_table::lookup(name)
    }
}

/// The first argument of `redis.log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// `redis.LOG_DEBUG`.
    Debug,
    /// `redis.LOG_VERBOSE`.
    Verbose,
    /// `redis.LOG_NOTICE`.
    Notice,
    /// `redis.LOG_WARNING`.
    Warning,
}

/// The host while new code is checked. It kills as soon as its function returns true.
pub(crate) struct Deadline<'a>(pub(crate) &'a mut dyn FnMut() -> bool);

impl Host for Deadline<'_> {
    fn call(&mut self, _: Argv<'_>, _: Version, _: &mut Vec<u8>) {
        unreachable!("the top level of a library has no redis.call");
    }

    fn poll(&mut self) -> ControlFlow<()> {
        if self.0() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// The engines that load the library for use log its messages.
    fn log(&mut self, _: LogLevel, _: &str) {}
}
