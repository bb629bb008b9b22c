//! The directory `damaged/`, where a member keeps damaged files while the other nodes refill it.
//!
//! Each repair has a numbered directory. Its name ends in `.repairing` until the member has caught up, which may take several starts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::storage::Storage;
use crate::storage::disk::DiskStorage;

const DIR: &str = "damaged";
const UNFINISHED: &str = "repairing";

fn repairs(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let dir = data_dir.join(DIR);
    match DiskStorage.list(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => Ok(names?.iter().map(|name| dir.join(name)).collect()),
    }
}

/// Makes the directory of a new repair, durably.
pub fn begin_repair(data_dir: &Path) -> io::Result<PathBuf> {
    let numbers =
        repairs(data_dir)?.into_iter().filter_map(|repair| repair.file_stem()?.to_str()?.parse::<u32>().ok());
    let repair =
        data_dir.join(format!("{DIR}/{}.{UNFINISHED}", numbers.max().map_or(1, |last| u64::from(last) + 1)));
    DiskStorage.create_dir(&repair)?;
    DiskStorage.sync_dir(&data_dir.join(DIR))?;
    DiskStorage.sync_dir(data_dir)?;
    Ok(repair)
}

/// The directories of the repairs that have not ended.
pub fn unfinished_repairs(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = repairs(data_dir)?;
    all.retain(|repair| repair.extension().is_some_and(|extension| extension == UNFINISHED));
    Ok(all)
}

/// Ends a repair and keeps its files. Returns where they are.
pub fn keep(repair: &Path) -> io::Result<PathBuf> {
    let kept = repair.with_extension("");
    fs::rename(repair, &kept).map(|()| kept)
}
