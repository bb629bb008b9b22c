//! A log's next segment, made on another thread before it is needed.
//!
//! To allocate a file, a file system may have to read its maps of free blocks, and those reads queue behind all that is being written
//! to the disk: a shard that does it stands still for 10 ms and more. Nothing depends on the other thread, though. A log that needs its
//! segment before that has begun, or after it has failed, makes it itself, and so is the only one to deal with a full disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::segment::segment_name;
use crate::storage::{Storage, StorageFile};

/// A disk with room for fewer segments than this, beside the next checkpoint, has none before it is needed.
const ROOM_SEGMENTS_MIN: u64 = 16;

/// Whether the disk has plenty of room for segments of so many bytes beyond `leave_free` bytes.
pub(super) fn has_plenty<S: Storage>(storage: &S, dir: &Path, bytes: u64, leave_free: u64) -> bool {
    storage.room(dir).is_ok_and(|room| room.saturating_sub(leave_free) >= ROOM_SEGMENTS_MIN * bytes)
}

/// Makes a segment of so many bytes, all zeros; after an error there is none.
pub(super) fn allocate<S: Storage>(storage: &S, dir: &Path, number: u64, bytes: u64) -> io::Result<S::File> {
    let path = dir.join(segment_name(number));
    let made = storage.create_file(&path).and_then(|file| file.preallocate(bytes).map(|()| file));
    if made.is_err() {
        // Whatever space it took would be missed by others. An empty file is harmless if this fails too.
        let _ = storage.remove_file(&path);
    }
    made
}

#[derive(Debug)]
enum State<F> {
    Wanted,
    Made(F),
    /// The file of that name is the log's business again, and may hold records.
    Withdrawn,
}

/// Locked for as long as a job touches the disk.
type Shared<F> = Arc<Mutex<State<F>>>;

fn lock<F>(state: &Shared<F>) -> MutexGuard<'_, State<F>> {
    state.lock().expect("nothing panics while a segment is made")
}

/// A log's hold on a [`SpareJob`], which does nothing any more once this is collected or dropped.
#[derive(Debug)]
pub(super) struct SpareOrder<F>(Shared<F>);

impl<F> SpareOrder<F> {
    /// The segment, if it was made. Waits for a job that is at it.
    pub(super) fn collect(self) -> Option<F> {
        match std::mem::replace(&mut *lock(&self.0), State::Withdrawn) {
            State::Made(file) => Some(file),
            State::Wanted | State::Withdrawn => None,
        }
    }
}

impl<F> Drop for SpareOrder<F> {
    fn drop(&mut self) {
        *lock(&self.0) = State::Withdrawn;
    }
}

/// Makes a log's next segment. It may be run at any time, on any thread, or never.
#[derive(Debug)]
pub struct SpareJob<S: Storage> {
    storage: S,
    dir: PathBuf,
    number: u64,
    bytes: u64,
    state: Shared<S::File>,
}

impl<S: Storage> SpareJob<S> {
    pub(super) fn new(storage: S, dir: PathBuf, number: u64, bytes: u64) -> (Self, SpareOrder<S::File>) {
        let state = Arc::new(Mutex::new(State::Wanted));
        (Self { storage, dir, number, bytes, state: state.clone() }, SpareOrder(state))
    }

    /// Makes it, if it is still wanted and the disk has plenty of room beyond `leave_free` bytes. Blocks.
    pub fn run(self, leave_free: u64) {
        let mut state = lock(&self.state);
        if matches!(*state, State::Wanted)
            && has_plenty(&self.storage, &self.dir, self.bytes, leave_free)
            && self.storage.has_room(&self.dir, leave_free + ROOM_SEGMENTS_MIN * self.bytes)
            && let Ok(file) = allocate(&self.storage, &self.dir, self.number, self.bytes)
        {
            *state = State::Made(file);
        }
    }
}
