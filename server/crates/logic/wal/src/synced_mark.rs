//! The file `synced` beside a log: a position that the log has reached on disk.
//!
//! A log that has lost its last records, or its last segment, looks like a shorter log. This mark shows the difference. It is written
//! after a sync and is not synced itself, so it may be behind the log, but never ahead. A missing or damaged mark says nothing.

use std::io;
use std::path::Path;

use crate::facts::Facts;
use crate::record::LogPosition;
use crate::storage::{Storage, StorageFile, is_full, replace_file, write_all_at};

const FILE: &str = "synced";

/// The mark of an open log.
pub(super) struct SyncedMark<F> {
    file: F,
    salt: u64,
}

impl<F: StorageFile> SyncedMark<F> {
    pub(super) fn create(
        storage: &impl Storage<File = F>,
        dir: &Path,
        salt: u64,
        synced: LogPosition,
    ) -> io::Result<Self> {
        let mark = Self { file: storage.create_file(&dir.join(FILE))?, salt };
        mark.set(synced);
        Ok(mark)
    }

    pub(super) fn set(&self, synced: LogPosition) {
        // The position only grows, so the new text covers the old one.
        let text = encode(self.salt, synced);
        // The log works without its mark.
        let _ = write_all_at(&self.file, text.as_bytes(), 0);
    }
}

fn encode(salt: u64, position: LogPosition) -> String {
    Facts::default().with("salt", salt).with("position", position.0).encode()
}

/// Makes the mark of a log that is not open say at least `position`, durably. On a full disk the log does without.
pub(super) fn raise<S: Storage>(storage: &S, dir: &Path, salt: u64, position: LogPosition) -> io::Result<()> {
    let position = read(storage, dir, salt).unwrap_or_default().max(position);
    match replace_file(storage, &dir.join(FILE), encode(salt, position).as_bytes()) {
        Err(error) if is_full(&error) => Ok(()),
        written => written,
    }
}

/// The position that the log with this salt is known to have reached.
pub(super) fn read<S: Storage>(storage: &S, dir: &Path, salt: u64) -> Option<LogPosition> {
    let facts = Facts::decode(&storage.map(&dir.join(FILE)).ok()?)?;
    facts.parse("position").map(LogPosition).filter(|_| facts.parse("salt") == Some(salt))
}

/// Removes the mark of a log that an operator has cut.
pub(super) fn remove<S: Storage>(storage: &S, dir: &Path) -> io::Result<()> {
    storage.remove_file(&dir.join(FILE))
}
