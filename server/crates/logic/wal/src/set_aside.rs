//! Files for copies that a lossy recovery has replaced: `set-aside/shard-NNN.resp` in the data directory.
//!
//! A file is a sequence of `SELECT` and `RESTORE` commands. The server only appends to it, and never reads or removes it.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use carousel_protocol::ShardId;

use crate::private;

pub(super) const DIR: &str = "set-aside";

/// Appends commands to the shard's file, durably. Returns the file's path.
///
/// # Errors
/// Those of the file system.
pub fn append(data_dir: &Path, shard: ShardId, commands: &[u8]) -> io::Result<PathBuf> {
    let dir = data_dir.join(DIR);
    let path = dir.join(format!("shard-{:03}.resp", shard.0));
    private::create_dir(&dir)?;
    let mut file = private::options().create(true).append(true).open(&path)?;
    let before = file.metadata()?.len();
    if let Err(error) = file.write_all(commands).and_then(|()| file.sync_data()) {
        // Half a command would spoil whatever is appended later.
        let _ = file.set_len(before);
        return Err(error);
    }
    if before == 0 {
        File::open(&dir)?.sync_all()?;
        File::open(data_dir)?.sync_all()?;
    }
    Ok(path)
}
