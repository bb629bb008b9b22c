//! Checks a new library by running its top level in an engine of its own.

use super::{Engine, Options, error_text};
use crate::api::register;
use crate::host::Deadline;
use crate::library::{Library, name_in_shebang};
use crate::limits::{DECLARATIONS_BYTES_MAX, LOAD_MEMORY_BYTES_MAX};
use crate::lua::Error;
use crate::script::SourceError;
use crate::shebang;

impl Library {
    /// Runs the top level of `source` to learn its functions. It gives up as soon as `is_late` returns true.
    ///
    /// # Errors
    /// If the shebang is wrong, or the code does not compile, fails, takes too long, or registers nothing or too much.
    pub fn load(source: &[u8], is_late: &mut dyn FnMut() -> bool) -> Result<Self, SourceError> {
        SourceError::check_length(source)?;
        let name = name_in_shebang(source)?;
        let mut engine =
            Engine::new(Options { memory_bytes_max: LOAD_MEMORY_BYTES_MAX, ..Options::default() });
        let declarations = engine.state.enter(Some(&mut Deadline(is_late)), |lua| {
            let timeout = || SourceError::new("Error registering functions: ERR FUNCTION LOAD timeout");
            lua.compile(shebang::body(source), Self::CHUNK_NAME).map_err(|error| match error {
                Error::Killed => timeout(),
                _ => SourceError::quoting("Error compiling function: ", &lua.describe(&error)),
            })?;
            register::run_library(lua, &engine.sandbox)
                .and_then(|registrations| {
                    let fits = register::declared_bytes(lua, registrations)? <= DECLARATIONS_BYTES_MAX;
                    fits.then(|| register::declarations(lua, registrations)).transpose()
                })
                .map_err(|error| match error {
                    Error::Killed => timeout(),
                    _ => SourceError::quoting("Error registering functions: ", &error_text(lua, &error)),
                })
        })?;
        let declarations = declarations.ok_or_else(|| {
            SourceError::new(format!(
                "all function libraries together may take at most {DECLARATIONS_BYTES_MAX} bytes"
            ))
        })?;
        if declarations.is_empty() {
            return Err(SourceError::new("No functions registered"));
        }
        Ok(Self::from_parts(name, source, declarations))
    }
}
