//! Runs scripts and functions, one at a time.

mod compiled;
mod load;
mod to_resp;

use std::fmt::Display;

use carousel_protocol::resp::{ReplyWriter, Version};

use self::compiled::Compiled;
use crate::api::Sandbox;
use crate::host::Host;
use crate::library::Function;
use crate::limits::{GARBAGE_BYTES_MAX, MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MAX, REPLY_BYTES_DEFAULT};
use crate::lua::{Error, Index, Location, Lua, Ref, Result, Return, State, Value};
use crate::script::Script;

/// A Lua state with the sandbox, and the code that it has compiled.
///
/// It keeps nothing in thread-local storage, so several engines can take turns on one thread. A script can use up to
/// 4 MiB of the caller's stack.
pub struct Engine {
    state: State,
    options: Options,
    sandbox: Sandbox,
    /// The error handler, which notes where a script failed.
    handler: Ref,
    compiled: Compiled,
    /// The size of the heap after the last full collection.
    collected_bytes: usize,
}

/// The settings of an [`Engine`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The size limit of the Lua heap. It is kept between 1 MiB and [`MEMORY_BYTES_MAX`].
    pub memory_bytes_max: usize,
    /// The size limit of a script's reply, and of each command that it calls.
    pub reply_bytes_max: usize,
    /// The first state of `math.random`. Engines with equal seeds draw equal numbers.
    pub seed: u64,
    /// The seconds of processor time for `os.clock`. Without it, time stands still.
    pub clock: Option<fn() -> f64>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            memory_bytes_max: MEMORY_BYTES_DEFAULT,
            reply_bytes_max: REPLY_BYTES_DEFAULT,
            seed: 0,
            clock: None,
        }
    }
}

/// How a script ended. It has appended exactly one reply in each case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It returned a value, which may be an error reply.
    Returned,
    /// It raised an error or exceeded a limit.
    Failed,
    /// [`Host::poll`] stopped it.
    Killed,
}

impl Engine {
    /// Creates a Lua state and its sandbox.
    pub fn new(mut options: Options) -> Self {
        options.memory_bytes_max = options.memory_bytes_max.clamp(1 << 20, MEMORY_BYTES_MAX);
        let mut state = State::new(options.memory_bytes_max);
        let built = state.enter(None, |lua| {
            // Arguments are addressed with 32 bits.
            lua.session().reply_bytes_max.set(options.reply_bytes_max.min(MEMORY_BYTES_MAX));
            lua.session().random.set(options.seed);
            lua.session().clock.set(options.clock);
            let sandbox = Sandbox::build(lua)?;
            lua.push_native(note_failure, 0)?;
            Ok::<_, Error>((sandbox, lua.store()?))
        });
        let (sandbox, handler) = built.expect("the sandbox fits in the smallest heap");
        let collected_bytes = state.heap_bytes();
        Self { state, options, sandbox, handler, compiled: Compiled::default(), collected_bytes }
    }

    /// Limits the replies and commands of the next scripts to `bytes`. The heap also holds garbage, so it may grow by twice that.
    /// The limits of [`Options`] still apply.
    #[inline]
    pub fn set_working_bytes(&mut self, bytes: usize) {
        let heap_bytes = bytes.saturating_mul(2).saturating_add(self.state.heap_bytes());
        self.state.set_limits(
            heap_bytes.min(self.options.memory_bytes_max),
            bytes.min(self.options.reply_bytes_max),
        );
    }

    /// Runs `script` with `KEYS` and `ARGV`, and appends its reply in `version` to `out`.
    pub fn eval<'a>(
        &mut self,
        script: &Script,
        keys: impl IntoIterator<Item = &'a [u8], IntoIter: ExactSizeIterator>,
        args: impl IntoIterator<Item = &'a [u8], IntoIter: ExactSizeIterator>,
        version: Version,
        host: &mut dyn Host,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.run(&script.sha(), version, host, out, |lua, sandbox, compiled, handler| {
            let globals = lua.push_stored(sandbox.globals)?;
            let result = (|| {
                lua.push_name("KEYS")?;
                push_strings(lua, keys.into_iter())?;
                lua.set_pair(globals)?;
                lua.push_name("ARGV")?;
                push_strings(lua, args.into_iter())?;
                lua.set_pair(globals)?;
                compiled.push_script(lua, script)?;
                lua.call(0, Some(handler))
            })();
            // Functions must not see them. They are removed even if the heap is full, which is the only error here.
            for name in ["KEYS", "ARGV"] {
                let _ = lua.set_value(globals, name, Value::Nil);
            }
            result
        })
    }

    /// Calls `function` with a table of keys and a table of arguments, and appends its reply in `version` to `out`.
    pub fn fcall<'a>(
        &mut self,
        function: &Function,
        keys: impl IntoIterator<Item = &'a [u8], IntoIter: ExactSizeIterator>,
        args: impl IntoIterator<Item = &'a [u8], IntoIter: ExactSizeIterator>,
        version: Version,
        host: &mut dyn Host,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.run(&function.name(), version, host, out, |lua, sandbox, compiled, handler| {
            compiled.push_function(lua, sandbox, function)?;
            push_strings(lua, keys.into_iter())?;
            push_strings(lua, args.into_iter())?;
            let result = lua.call(2, Some(handler));
            // The only tables that Lua code can change and that outlive the call are those of this library.
            if lua.are_tables_damaged() {
                compiled.release_library(lua, function.library());
            }
            result
        })
    }

    /// Sets the state of `math.random`.
    pub fn seed(&mut self, seed: u64) {
        self.state.enter(None, |lua| lua.session().random.set(seed));
    }

    /// The size of the Lua heap.
    pub fn memory_bytes(&self) -> usize {
        self.state.heap_bytes()
    }

    /// Runs `call`, which leaves a result on top of the stack, and writes the reply.
    fn run(
        &mut self,
        name: &dyn Display,
        version: Version,
        host: &mut dyn Host,
        out: &mut Vec<u8>,
        call: impl FnOnce(&mut Lua<'_>, &Sandbox, &mut Compiled, Index) -> Result<Index>,
    ) -> Outcome {
        let garbage_from =
            (2 * self.collected_bytes + GARBAGE_BYTES_MAX).min(self.options.memory_bytes_max / 2);
        let outcome = self.state.enter(Some(host), |lua| {
            let session = lua.session();
            session.version.set(Version::Resp2);
            let start = out.len();
            let result = lua
                .push_stored(self.handler)
                .and_then(|handler| call(lua, &self.sandbox, &mut self.compiled, handler))
                .and_then(|result| to_resp::write(lua, result, version, out));
            let location = session.failed_at.take();
            let outcome = match result {
                Ok(()) => Outcome::Returned,
                Err(error) => {
                    out.truncate(start);
                    let text = failure_text(lua, &error, name, location);
                    ReplyWriter::new(out, version).error_bytes(&text);
                    if matches!(error, Error::Killed) { Outcome::Killed } else { Outcome::Failed }
                }
            };

            session.buffers.borrow_mut().release_large();
            // The host is still attached, because freeing a large heap takes long enough to need polls.
            if lua.heap_bytes() > garbage_from {
                lua.truncate(0);
                self.compiled.release_unused(lua);
                lua.collect_garbage();
                self.collected_bytes = lua.heap_bytes();
            }
            if session.settings_changed.take() {
                lua.truncate(0);
                // It fails only in a full heap, and that is replaced below.
                let _ = self.sandbox.restore_settings(lua);
            }
            outcome
        });
        // Compiled code, or the variables of a library, would leave too little for the next script.
        if self.collected_bytes > self.options.memory_bytes_max / 2 {
            self.state.enter(Some(host), |lua| {
                self.compiled.release_all(lua);
                lua.collect_garbage();
                let _ = self.sandbox.restore_settings(lua);
            });
            self.collected_bytes = self.memory_bytes();
        }
        outcome
    }
}

fn push_strings<'a>(lua: &mut Lua<'_>, strings: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<()> {
    let table = lua.push_table(strings.len())?;
    for (item, string) in (1..).zip(strings) {
        lua.push(Value::String(string))?;
        lua.set_item(table, item)?;
    }
    Ok(())
}

fn note_failure(lua: &mut Lua<'_>) -> Result<Return> {
    lua.note_location(1);
    Ok(Return::Values(lua.top()))
}

/// The text of an error reply: the field `err` of a raised table, or `ERR` and the error's message.
fn error_text(lua: &mut Lua<'_>, error: &Error) -> Vec<u8> {
    let raised = lua.top();
    if matches!(error, Error::Raised)
        && lua.get(raised) == Value::Table
        && let Ok(field) = lua.push_field(raised, "err")
    {
        if let Value::String(text) = lua.get(field) {
            return to_resp::line(text).to_vec();
        }
        lua.pop();
    }
    [b"ERR ", to_resp::line(&lua.describe(error))].concat()
}

fn failure_text(lua: &mut Lua<'_>, error: &Error, name: &dyn Display, location: Option<Location>) -> Vec<u8> {
    let mut text = error_text(lua, error);
    let suffix = match location {
        Some(Location { chunk, line }) => format!(" script: {name}, on {chunk}:{line}."),
        None => format!(" script: {name}"),
    };
    text.extend_from_slice(suffix.as_bytes());
    text
}
