//! The scripts and libraries that an engine has compiled.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::api::{Sandbox, register};
use crate::library::{Function, Library};
use crate::lua::{Index, Lua, Ref, Result};
use crate::script::Script;
use crate::shebang;

/// Entries are keyed by the address of their [`Script`] or [`Library`], so a library that is loaded again starts with
/// new variables.
#[derive(Default)]
pub(super) struct Compiled {
    entries: BTreeMap<usize, Entry>,
    /// The number of entries after the last search for unused ones.
    entries_kept: usize,
}

struct Entry {
    /// Keeps the address from being reused, and tells whether the source is still held.
    source: Weak<dyn Send + Sync>,
    /// A script's function, or the list of a library's callbacks.
    value: Ref,
}

impl Compiled {
    #[inline]
    pub(super) fn push_script(&mut self, lua: &mut Lua<'_>, script: &Script) -> Result<Index> {
        self.push(lua, &script.0, |lua| lua.compile(shebang::body(script.source()), Script::CHUNK_NAME))
    }

    pub(super) fn push_function(
        &mut self,
        lua: &mut Lua<'_>,
        sandbox: &Sandbox,
        function: &Function,
    ) -> Result<Index> {
        let library = function.library();
        let callbacks = self.push(lua, &library.0, |lua| {
            lua.compile(shebang::body(library.source()), Library::CHUNK_NAME)?;
            let registrations = register::run_library(lua, sandbox)?;
            let callbacks = lua.push_table(library.declarations().len())?;
            for (item, declaration) in (1..).zip(library.declarations()) {
                register::push_callback(lua, registrations, &declaration.name)?;
                lua.set_item(callbacks, item)?;
                lua.truncate(callbacks);
            }
            Ok(callbacks)
        })?;
        lua.push_item(callbacks, function.index() as i32 + 1)
    }

    /// Pushes the value for `source`. If there is none yet, `build` pushes it.
    #[inline]
    fn push<T: Send + Sync + 'static>(
        &mut self,
        lua: &mut Lua<'_>,
        source: &Arc<T>,
        build: impl FnOnce(&mut Lua<'_>) -> Result<Index>,
    ) -> Result<Index> {
        let address = Arc::as_ptr(source).addr();
        if let Some(entry) = self.entries.get(&address) {
            return lua.push_stored(entry.value);
        }
        if self.entries.len() > 2 * self.entries_kept + 16 {
            self.release_unused(lua);
        }
        let built = build(lua)?;
        lua.push_copy(built)?;
        let source: Weak<T> = Arc::downgrade(source);
        self.entries.insert(address, Entry { source, value: lua.store()? });
        Ok(built)
    }

    pub(super) fn release_unused(&mut self, lua: &Lua<'_>) {
        for (_, unused) in self.entries.extract_if(.., |_, entry| entry.source.strong_count() == 0) {
            lua.release(unused.value);
        }
        self.entries_kept = self.entries.len();
    }

    /// The library's top level runs again at its next use.
    pub(super) fn release_library(&mut self, lua: &Lua<'_>, library: &Library) {
        if let Some(entry) = self.entries.remove(&Arc::as_ptr(&library.0).addr()) {
            lua.release(entry.value);
        }
    }

    pub(super) fn release_all(&mut self, lua: &Lua<'_>) {
        std::mem::take(self).entries.into_values().for_each(|entry| lua.release(entry.value));
    }
}
