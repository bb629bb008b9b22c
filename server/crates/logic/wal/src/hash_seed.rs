//! The file that keeps the hash seed over restarts, so that scan cursors stay valid.

use std::io;
use std::path::Path;

use crate::DiskStorage;
use crate::facts::Facts;
use crate::storage::replace_file;

pub(super) const FILE: &str = "hash-seed";

/// The seed in the data directory. `None` if the file is missing or damaged, which loses no data.
pub fn read(dir: &Path) -> Option<u64> {
    Facts::decode(&std::fs::read(dir.join(FILE)).ok()?)?.parse("seed")
}

/// Stores the seed for the next start.
pub fn write(dir: &Path, seed: u64) -> io::Result<()> {
    replace_file(&DiskStorage, &dir.join(FILE), Facts::default().with("seed", seed).encode().as_bytes())
}
