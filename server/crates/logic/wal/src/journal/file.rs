//! The life of a journal's file: its creation, its replay at the next start, and its removal.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};

use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::ShardId;

use super::format::{self, Item};
use crate::record::LogPosition;
use crate::report::RecoverError;
use crate::segment::{segment_name, shard_dir};
use crate::storage::blocks::{BLOCK_BYTES, Blocks};
use crate::storage::{Storage, StorageFile, publish_file, temporary, write_all_at};
use crate::synced_mark;

/// Its name in the directory of a generation.
const NAME: &str = "journal";
/// A disk needs room for so many journals to get one. On a fuller disk, the logs need the space.
const ROOM_JOURNALS_MIN: u64 = 16;
/// A new journal is filled with writes of this size.
const FILL_BYTES: usize = 256 << 10;

/// A new journal.
pub(super) struct Created<F> {
    pub(super) salt: u64,
    /// One per writer, because the system reports a failed sync only once to each descriptor.
    pub(super) descriptors: Vec<F>,
    /// Their writes pass by the kernel's cache.
    pub(super) is_direct: bool,
}

/// Creates a journal, durably. It is written in full, so that a later write changes nothing that the file system must record.
pub(super) fn create<S: Storage>(
    storage: &S,
    dir: &Path,
    bytes: u64,
    writers: usize,
) -> io::Result<Created<S::File>> {
    if !storage.has_room(dir, ROOM_JOURNALS_MIN * bytes) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = dir.join(NAME);
    let draft = temporary(&path);
    let create = || {
        let file = storage.create_file(&draft)?;
        let descriptors: Vec<_> =
            (0..writers).map(|_| storage.open_file(&draft)).collect::<io::Result<_>>()?;
        // Without direct I/O, a batch goes through the kernel's cache, which only takes longer.
        let is_direct = descriptors.iter().all(|descriptor| descriptor.set_direct(true).is_ok());
        let mut salt = [0; 8];
        storage.random(&mut salt)?;
        let salt = u64::from_le_bytes(salt);
        file.preallocate(bytes)?;
        fill(&descriptors[0], salt, bytes)?;
        publish_file(storage, &file, &draft, &path)?;
        Ok(Created { salt, descriptors, is_direct })
    };
    create().inspect_err(|_| drop(storage.remove_file(&draft)))
}

fn fill(file: &impl StorageFile, salt: u64, bytes: u64) -> io::Result<()> {
    let mut zeros = Blocks::new(FILL_BYTES);
    for offset in (0..bytes).step_by(FILL_BYTES) {
        let len = FILL_BYTES.min((bytes - offset) as usize);
        write_all_at(file, &zeros.bytes()[..len], offset)?;
    }
    let header = format::encode_header(salt, bytes);
    let block = &mut zeros.bytes()[..BLOCK_BYTES];
    block[..header.len()].copy_from_slice(&header);
    write_all_at(file, block, 0)
}

/// Copies the journal of a generation into its logs, syncs those, and removes it. It can be interrupted and repeated.
///
/// A log only grows while its journal exists. So an old batch has the bytes that the log has too, and the order does not matter.
pub(crate) fn replay<S: Storage>(storage: &S, dir: &Path) -> Result<(), RecoverError> {
    let io_error = |error| RecoverError::Io { dir: dir.to_owned(), error };
    let path = dir.join(NAME);
    if let Some(file) = if_found(storage.map(&path)).map_err(io_error)? {
        let salt = format::salt_of(&file).ok_or(RecoverError::DamagedJournal { file: path })?;
        if !is_planted(Bug::JournalNotReplayed) {
            copy_into_logs(storage, dir, format::items(&file, salt)).map_err(io_error)?;
        }
    }
    if is_planted(Bug::JournalOutlivesReplay) {
        return Ok(());
    }
    // If the directory is missing, reading the logs says so.
    if_found(remove(storage, dir)).map(drop).map_err(io_error)
}

fn copy_into_logs<'a, S: Storage>(
    storage: &S,
    dir: &Path,
    items: impl Iterator<Item = Item<'a>>,
) -> io::Result<()> {
    let mut segments: BTreeMap<PathBuf, Option<S::File>> = BTreeMap::new();
    let mut durable: BTreeMap<(ShardId, u64), LogPosition> = BTreeMap::new();
    for item in items {
        match item {
            Item::Write { place, bytes } => {
                let path = shard_dir(dir, place.shard).join(segment_name(place.segment));
                let segment = match segments.entry(path) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let opened = if_found(storage.open_file(new.key()))?;
                        new.insert(opened)
                    }
                };
                // A missing segment was removed by a checkpoint, or its name was never synced and nothing in it has counted.
                if let Some(segment) = segment {
                    write_all_at(segment, bytes, place.offset)?;
                }
            }
            Item::Durable { shard, log_salt, position } => {
                let highest = durable.entry((shard, log_salt)).or_default();
                *highest = position.max(*highest);
            }
        }
    }
    segments.values().flatten().try_for_each(StorageFile::sync_data)?;
    // If a batch is damaged and its log lacks that write too, the log now ends before its mark, and counts as damaged.
    for ((shard, log_salt), position) in durable {
        if_found(synced_mark::raise(storage, &shard_dir(dir, shard), log_salt, position))?;
    }
    Ok(())
}

/// Removes the journal of a generation whose logs are synced, durably.
pub(crate) fn remove<S: Storage>(storage: &S, dir: &Path) -> io::Result<()> {
    let path = dir.join(NAME);
    if_found(storage.remove_file(&temporary(&path)))?;
    if_found(storage.remove_file(&path))?;
    // Also if there was none: the last process may have died between the removal and this sync.
    storage.sync_dir(dir)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
