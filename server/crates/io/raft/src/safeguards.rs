//! Two protections of the config database that redb does not give.
//!
//! - After a crash, redb takes a damaged last commit for a torn one and silently goes back to the one before. The file `commits` reveals
//!   that. It is written after each commit and not synced, so it is never ahead of an intact database.
//! - A commit that finds no space has to wait. So the database has space allocated beyond its end, and a member with a full disk
//!   still learns where its slots have gone.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use crate::platform;

const COMMITS_FILE: &str = "commits";
const SPARE_BYTES: u64 = 1 << 20;

pub(super) struct Safeguards {
    commits: File,
    database: File,
    /// The database's length when space was last allocated.
    len: u64,
}

impl Safeguards {
    pub(super) fn open(database: &Path) -> io::Result<Self> {
        let open =
            |path: &Path| OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path);
        Ok(Self { commits: open(&database.with_file_name(COMMITS_FILE))?, database: open(database)?, len: 0 })
    }

    /// The database works without either protection, so failures are ignored.
    pub(super) fn note_commit(&mut self, count: u64) {
        let _ = self.commits.write_all_at([count, !count].map(u64::to_le_bytes).as_flattened(), 0);
        let len = self.database.metadata().map_or(self.len, |file| file.len());
        if std::mem::replace(&mut self.len, len) != len {
            platform::reserve(&self.database, len + SPARE_BYTES);
        }
    }
}

/// A number of commits that the database has had. `None` if the file is missing or damaged.
pub(super) fn commits_reached(database: &Path) -> Option<u64> {
    let bytes = std::fs::read(database.with_file_name(COMMITS_FILE)).ok()?;
    let (&[count, inverted], []) = bytes.as_chunks() else { return None };
    Some(u64::from_le_bytes(count)).filter(|count| !count == u64::from_le_bytes(inverted))
}
