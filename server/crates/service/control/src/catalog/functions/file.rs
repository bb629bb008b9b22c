//! The file with a lone node's libraries. It is a payload of `FUNCTION DUMP`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use carousel_cluster::config::{Libraries, LibraryChange};
use carousel_settings::SettingsError;
use carousel_store::rdb;
use carousel_wal::DiskStorage;
use carousel_wal::storage::replace_file;

use super::check;
use crate::error::without_code;

const FILE: &str = "functions";
/// The same file after a merge that left some libraries out.
const NOT_MERGED_FILE: &str = "functions-not-merged";

/// The stored libraries; none if there is no file.
pub(super) async fn read(dir: &Path) -> Result<Libraries, SettingsError> {
    let path = dir.join(FILE);
    let mut libraries = Libraries::default();
    let loaded = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(libraries),
        Err(error) => Err(error.to_string()),
        // These libraries have ended in time before, and they run the same way every time.
        Ok(payload) => check::payload(payload, None).await.map_err(|error| error.to_string()),
    };
    loaded.and_then(|loaded| libraries.apply(&LibraryChange::ReplaceAll(loaded))).map_err(|why| {
        let reason = format!(
            "cannot read the function libraries: {}. Restore the file from a backup, or remove it and load the libraries \
             again",
            without_code(&why)
        );
        SettingsError { place: path.display().to_string(), reason }
    })?;
    Ok(libraries)
}

pub(super) fn payload(libraries: &Libraries) -> Vec<u8> {
    rdb::functions::save(libraries.iter().map(|library| &library.source[..]))
}

/// Replaces the file atomically and durably.
pub(super) fn write(dir: &Path, payload: &[u8]) -> io::Result<()> {
    replace_file(&DiskStorage, &dir.join(FILE), payload)
}

/// Needs no sync: if the file is back after a crash, the cluster ignores the second merge.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(dir.join(FILE)))
}

/// Renames the file, and returns its new path.
pub(super) fn set_aside(dir: &Path) -> io::Result<PathBuf> {
    let path = dir.join(NOT_MERGED_FILE);
    ignore_missing(fs::rename(dir.join(FILE), &path)).map(|()| path)
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
