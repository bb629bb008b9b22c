//! A *repository*: a folder with backups under dated names, and perhaps an archive. `docs/operate/backup.md` describes it.

use std::time::Duration;

use anyhow::{Result, bail};
use carousel_protocol::feed::Sources;
use jiff::Timestamp;
use jiff::civil::DateTime;

use super::manifest::{MANIFEST, MARKER, Manifest, Marker, is_own_file};
use crate::data::loader::unix_ms;
use crate::data::storage::{Listing, Place, read_each};

/// The folder of a repository's archive.
pub const ARCHIVE: &str = "archive";
/// In a repository, this name stands for its latest state.
pub const LATEST: &str = "latest";
/// A backup's name is its start, in UTC.
const NAME_FORMAT: &str = "%Y-%m-%dT%H%M%SZ";
/// An unfinished backup is deleted when none of its files has been written for this long.
const ABANDONED_MS: u64 = 86_400_000;

/// A repository, as it was when it was listed.
pub struct Repository {
    place: Place,
    /// The names of the backups, oldest first.
    names: Vec<String>,
    has_archive: bool,
}

/// One backup of a repository.
pub struct Entry {
    /// The name of its folder.
    pub name: String,
    /// `None` if it is unfinished.
    pub manifest: Result<Option<Manifest>>,
}

impl Repository {
    /// The repository that a folder is. A folder without backups and without an archive is an empty one.
    pub fn of(place: &Place, listing: &Listing) -> Self {
        let names = listing.folders.iter().filter(|name| DateTime::strptime(NAME_FORMAT, name).is_ok());
        Self {
            place: place.clone(),
            names: names.cloned().collect(),
            has_archive: listing.folders.contains(ARCHIVE),
        }
    }

    /// # Errors
    /// The place cannot be read, or is a backup itself.
    pub fn for_adding(place: &Place) -> Result<Self> {
        let listing = place.list()?;
        if listing.files.contains_key(MANIFEST) {
            bail!("{place} is a backup. With --keep, name the folder that is to hold all backups");
        }
        Ok(Self::of(place, &listing))
    }

    /// # Errors
    /// A backup in this place would hide the latest state of a repository.
    pub fn check_name(backup: &Place) -> Result<()> {
        let Some(parent) = backup.strip_name(LATEST) else { return Ok(()) };
        // A user who may write only this backup cannot list the others.
        let listing = parent.list().unwrap_or_default();
        if !Self::of(&parent, &listing).names.is_empty() {
            bail!(
                "{parent} is a repository, where `{LATEST}` stands for its latest state. Add a backup with --keep"
            );
        }
        Ok(())
    }

    /// Whether it has neither a backup nor an archive.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && !self.has_archive
    }

    /// Where its archive is, if it has one. `archive` may also have been given the repository itself.
    pub fn place_of_archive(&self) -> Place {
        if self.has_archive { self.place.join(ARCHIVE) } else { self.place.clone() }
    }

    /// The place of a backup that begins now.
    pub fn new_place(&self) -> Place {
        let times = (Timestamp::now().as_second()..).filter_map(|second| Timestamp::from_second(second).ok());
        let mut names = times.map(|time| time.strftime(NAME_FORMAT).to_string());
        self.place.join(&names.find(|name| !self.names.contains(name)).expect("few names are taken"))
    }

    /// Its backups, oldest first.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        read_each(&self.names, |name| Entry {
            name: name.clone(),
            manifest: Manifest::find(&self.place.join(name)),
        })
    }

    /// Deletes the listed backups of this source that are older than `keep`, and its abandoned ones. Adds their names to `deleted`.
    ///
    /// Call it only once a later backup is complete. That one is not listed, so it stays whatever the clock says.
    ///
    /// # Errors
    /// A file cannot be deleted.
    pub fn prune(&self, source: &Sources, keep: Duration, deleted: &mut Vec<String>) -> Result<()> {
        let oldest_ms = unix_ms().saturating_sub(keep.as_millis() as u64);
        for Entry { name, manifest } in self.entries() {
            let place = self.place.join(&name);
            let is_due = match manifest {
                Ok(Some(manifest)) => {
                    source.continues(&manifest.source_id) && manifest.finished_at_ms < oldest_ms
                }
                Ok(None) => is_abandoned(&place, source)?,
                // Nothing says whose it is.
                Err(_) => false,
            };
            if is_due {
                delete_backup(&place)?;
                deleted.push(name);
            }
        }
        Ok(())
    }
}

fn is_abandoned(place: &Place, source: &Sources) -> Result<bool> {
    let marker = place.join(MARKER).read()?.and_then(|text| serde_json::from_slice::<Marker>(&text).ok());
    let is_idle = place.list()?.files.values().all(|file| file.written_ms + ABANDONED_MS < unix_ms());
    Ok(is_idle && marker.is_some_and(|marker| source.continues(&marker.source_id)))
}

/// The manifest goes first, so that the rest never looks complete. The marker goes last, so that the next run finds the rest.
fn delete_backup(place: &Place) -> Result<()> {
    let mut names: Vec<_> = place.list()?.files.into_keys().filter(|name| is_own_file(name)).collect();
    names.sort_by_key(|name| (name != MANIFEST, name == MARKER));
    names.iter().try_for_each(|name| place.join(name).delete())?;
    if place.local_path().is_some() {
        // It stays if it has other files.
        let _ = place.delete();
    }
    Ok(())
}
