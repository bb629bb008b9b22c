//! The files from which a process has read its settings.
//!
//! A node that restarts itself reads these copies. The files may have changed since, and a pipe can be read only once.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// What has been read so far. Nothing is read twice.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Inputs {
    contents: BTreeMap<OsString, Vec<u8>>,
    /// The files that each `include` has matched.
    matches: BTreeMap<OsString, Vec<OsString>>,
}

impl Inputs {
    pub(crate) fn content(
        &mut self,
        path: &Path,
        read: impl FnOnce() -> io::Result<Vec<u8>>,
    ) -> io::Result<Vec<u8>> {
        remembered(&mut self.contents, path, read)
    }

    pub(crate) fn matches(
        &mut self,
        pattern: &Path,
        find: impl FnOnce() -> Result<Vec<PathBuf>, String>,
    ) -> Result<Vec<OsString>, String> {
        remembered(&mut self.matches, pattern, || Ok(find()?.into_iter().map(OsString::from).collect()))
    }
}

fn remembered<T: Clone, E>(
    known: &mut BTreeMap<OsString, T>,
    path: &Path,
    make: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    if !known.contains_key(path.as_os_str()) {
        known.insert(path.into(), make()?);
    }
    Ok(known[path.as_os_str()].clone())
}

/// It shows only the names, because the files have passwords.
impl fmt::Debug for Inputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.contents.keys()).finish()
    }
}
