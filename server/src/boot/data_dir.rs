//! Chooses the node's data directory, and opens it.
//!
//! Test fixtures start several `redis-server`s in one folder, tell them to save nothing, and give them no `dir`. A node always needs a
//! directory, because a client may later save keys or make the node a member of a cluster. So such a server takes the first of these:
//!
//! 1. its *side directory* `carousel-data/side/ADDRESS`, if an earlier run has stored something there;
//! 2. `carousel-data` itself, as any other node does, unless a server at another address has locked it;
//! 3. a new side directory.
//!
//! A server closes its port before it releases its directory. So a server that finds its own address on a locked directory waits for it.
//!
//! Fixtures often use random ports and end their servers with `SIGKILL`. So each such start removes the side directories that are not in
//! use and store nothing.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use carousel_settings::Settings;
use carousel_wal::{DataDir, DataDirError, DiskStorage, LogOptions};

/// The folder of the side directories, within the default data directory.
const SIDE_FOLDER: &str = "side";
/// The name of a side directory during its removal. An interrupted removal then leaves no damaged directory under an address.
const REMOVING: &str = "removing";
/// In the default data directory: the address of the last server that has taken it and might have taken a side directory.
const HOLDER_FILE: &str = "holder";
/// How long a server waits for the end of the previous one at its address, and how often it looks.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(10);
const PREDECESSOR_POLL: Duration = Duration::from_millis(10);
const LOCK_FILE: &str = "carousel.lock";
const LAYOUT_FILE: &str = "layout";
/// What every start creates. Any other name, such as that of a log or of a member's registration, protects a directory from removal.
const FILES_OF_ANY_START: [&str; 10] = [
    LOCK_FILE,
    LAYOUT_FILE,
    "VERSION",
    "node-id",
    "run",
    "hash-seed",
    "starts",
    "config",
    "compress-values",
    "list-compress-depth",
];

/// Which data directories a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DirChoice {
    /// Only the one that the setting `dir` names.
    Fixed,
    /// That one, or a directory within it that is named after the node's address.
    SideBySide,
}

/// Whether a node has started in a directory before.
pub(crate) fn was_used(dir: &Path) -> bool {
    dir.join(LAYOUT_FILE).exists()
}

/// Opens and locks a data directory, and sets `settings.dir` to it.
pub(crate) fn open(settings: &mut Settings, choice: DirChoice) -> anyhow::Result<DataDir<DiskStorage>> {
    let options = LogOptions::of_process(settings.appendonly);
    let dir = match choice {
        DirChoice::Fixed => DataDir::open(DiskStorage, &settings.dir, options)?,
        DirChoice::SideBySide => open_side_by_side(settings, options)?,
    };
    settings.dir = dir.path().to_owned();
    Ok(dir)
}

fn open_side_by_side(settings: &Settings, options: LogOptions) -> anyhow::Result<DataDir<DiskStorage>> {
    let folder = settings.dir.join(SIDE_FOLDER);
    let address = side_name(settings);
    let side_dir = folder.join(&address);
    if folder.is_dir() {
        let _folder_lock = lock_folder(&folder)?;
        if let Err(error) = remove_leftovers(&folder) {
            tracing::warn!(%error, "cannot remove the unused directories in {}", folder.display());
        }
        if side_dir.exists() {
            return Ok(open_after_predecessor(&side_dir, options, || true)?);
        }
    }
    let holder_file = settings.dir.join(HOLDER_FILE);
    let is_held_here = || fs::read(&holder_file).is_ok_and(|holder| holder == address.as_bytes());
    match open_after_predecessor(&settings.dir, options, is_held_here) {
        Ok(dir) => {
            fs::write(&holder_file, &address)
                .with_context(|| format!("cannot write {}", holder_file.display()))?;
            return Ok(dir);
        }
        Err(DataDirError::InUse { .. }) if !is_held_here() => {}
        Err(error) => return Err(error.into()),
    }
    tracing::warn!(
        "another server uses {}, so this one starts empty in {}",
        settings.dir.display(),
        side_dir.display()
    );
    let _folder_lock = lock_folder(&folder)?;
    Ok(DataDir::open(DiskStorage, &side_dir, options)?)
}

/// Opens a directory. While it is locked and `is_held_here`, which means by a server at this address, waits for that server's end.
fn open_after_predecessor(
    path: &Path,
    options: LogOptions,
    is_held_here: impl Fn() -> bool,
) -> Result<DataDir<DiskStorage>, DataDirError> {
    let deadline = Instant::now() + PREDECESSOR_TIMEOUT;
    loop {
        match DataDir::open(DiskStorage, path, options) {
            Err(DataDirError::InUse { .. }) if is_held_here() && Instant::now() < deadline => {
                std::thread::sleep(PREDECESSOR_POLL);
            }
            opened => return opened,
        }
    }
}

/// A file name that differs between servers that can listen at the same time.
fn side_name(settings: &Settings) -> String {
    let address = match settings.client_port() {
        0 => settings.unixsocket.clone(),
        port => {
            let host = settings.bind.first().map_or("", |host| host.trim_start_matches('-'));
            format!("{host}-{port}")
        }
    };
    address.replace(['/', ':', '*'], "_")
}

/// Creates the folder and waits for its lock, which keeps a server from removing a side directory that another is opening.
fn lock_folder(folder: &Path) -> anyhow::Result<File> {
    let lock = || -> io::Result<File> {
        fs::create_dir_all(folder)?;
        let file = File::open(folder)?;
        file.lock()?;
        Ok(file)
    };
    lock().with_context(|| format!("cannot use {}; give this server a --dir", folder.display()))
}

/// Removes the side directories that are not in use and store nothing. The caller holds the folder's lock.
fn remove_leftovers(folder: &Path) -> io::Result<()> {
    let removing = folder.join(REMOVING);
    if removing.exists() {
        fs::remove_dir_all(&removing)?;
    }
    for entry in fs::read_dir(folder)? {
        let dir = entry?.path();
        // A directory that cannot be examined stays.
        if is_leftover(&dir).unwrap_or(false) {
            fs::rename(&dir, &removing)?;
            fs::remove_dir_all(&removing)?;
        }
    }
    Ok(())
}

fn is_leftover(dir: &Path) -> io::Result<bool> {
    let lock = File::open(dir.join(LOCK_FILE))?;
    if lock.try_lock().is_err() {
        return Ok(false);
    }
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if !FILES_OF_ANY_START.iter().any(|known| name == *known) {
            return Ok(false);
        }
    }
    // A `node-id` without a layout is the identity of a member, which an operator has put there.
    dir.join(LAYOUT_FILE).try_exists()
}
