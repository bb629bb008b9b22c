//! The function libraries in the form that engines run.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_cluster::config::{Libraries, StoredFunction, StoredLibrary};
use carousel_script::{Declaration, Flags, Function, Library};

/// All libraries at one moment.
#[derive(Default)]
pub struct Functions {
    /// Sorted by name.
    libraries: Vec<(Arc<StoredLibrary>, Library)>,
    /// By lower-case name.
    functions: BTreeMap<Vec<u8>, Function>,
}

impl Functions {
    pub fn libraries(&self) -> impl Iterator<Item = &Library> + Clone {
        self.libraries.iter().map(|(_, library)| library)
    }

    pub(super) fn function(&self, lower_case_name: &[u8]) -> Option<&Function> {
        self.functions.get(lower_case_name)
    }

    pub fn library_count(&self) -> usize {
        self.libraries.len()
    }

    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// The table for `libraries`, or `None` if it is this one. Engines keep the libraries that have not changed.
    pub(super) fn changed_to(&self, libraries: &Libraries) -> Option<Self> {
        if libraries.iter().eq(self.libraries.iter().map(|(stored, _)| stored)) {
            return None;
        }
        let entry = |stored: &Arc<StoredLibrary>| {
            let position = self.libraries.binary_search_by(|(old, _)| old.name.cmp(&stored.name));
            let unchanged = position.ok().map(|at| &self.libraries[at]).filter(|(old, _)| old == stored);
            (stored.clone(), unchanged.map_or_else(|| runnable(stored), |(_, library)| library.clone()))
        };
        let libraries: Vec<_> = libraries.iter().map(entry).collect();
        let functions = libraries
            .iter()
            .flat_map(|(_, library)| library.functions())
            .map(|function| (function.name().to_ascii_lowercase().into_bytes(), function))
            .collect();
        Some(Self { libraries, functions })
    }
}

fn runnable(stored: &StoredLibrary) -> Library {
    let declarations = stored.functions.iter().cloned().map(|StoredFunction { name, description, flags }| {
        Declaration { name, description, flags: Flags::from_bits(flags) }
    });
    Library::from_parts(stored.name.clone(), &stored.source, declarations.collect())
}

/// The form in which a library is stored.
pub fn stored(library: &Library) -> Arc<StoredLibrary> {
    let functions = library.declarations().iter().cloned().map(|Declaration { name, description, flags }| {
        StoredFunction { name, description, flags: flags.bits() }
    });
    let name = library.name().to_owned();
    let source = library.source().to_vec();
    Arc::new(StoredLibrary { name, source, functions: functions.collect() })
}
