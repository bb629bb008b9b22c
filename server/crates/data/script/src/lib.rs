//! Runs the Lua 5.1 scripts of `EVAL` and the functions of `FCALL` in a sandbox.
//!
//! [`Script`], [`Library`] and [`Function`] are checked source code that any thread can share. An [`Engine`] belongs
//! to one thread, compiles them on first use and runs them. A running script reaches the outside only through a
//! [`Host`]: this crate has no socket, file, clock or thread.

mod api;
mod confined;
mod engine;
mod flags;
pub mod fuzz;
mod history;
mod host;
mod library;
pub mod limits;
mod lua;
mod mentions;
mod script;
mod shebang;
#[cfg(test)]
mod tests;

pub use engine::{Engine, Options, Outcome};
pub use flags::Flags;
pub use history::RunHistory;
pub use host::{Host, LogLevel};
pub use library::{Declaration, Function, Library};
pub use mentions::Mentions;
pub use script::{Script, Sha, SourceError};
