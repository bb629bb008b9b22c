//! Decides what the argument of `restore` names.

use std::path::Path;

use anyhow::{Result, bail};

use crate::data::archive::{Archive, Point};
use crate::data::backup::manifest::{MANIFEST, Manifest};
use crate::data::backup::repository::{LATEST, Repository};
use crate::data::catalogue::{Choice, choose};
use crate::data::storage::Place;

/// What is to be restored or checked.
pub(super) enum Source {
    /// It may be missing or unfinished.
    Backup(Place),
    /// The backup that a repository has for the time.
    ChosenBackup(Place),
    /// An archive, whose moment is yet to be found.
    Archive(Archive),
    /// The moment that a repository's archive has for the time.
    Moment(Point),
}

impl Source {
    pub(super) fn find(named: &Path, to: Option<u64>) -> Result<Self> {
        let place = Place::of(named)?;
        if place.local_path().is_some_and(Path::is_file) {
            bail!(
                "{place} is a file, but a backup is a directory; to load an RDB file, use `cluster-admin import --rdb`"
            );
        }
        let listing = place.list()?;
        let is_missing = listing.files.is_empty() && listing.folders.is_empty();
        if let Some(parent) = place.strip_name(LATEST).filter(|_| is_missing) {
            return Self::in_repository(&parent, &Repository::of(&parent, &parent.list()?), to);
        }
        let repository = Repository::of(&place, &listing);
        let has_manifest = listing.files.contains_key(MANIFEST);
        if let Some(archive) = Archive::of(&place, listing)? {
            return Ok(Self::Archive(archive));
        }
        let is_repository = !has_manifest && !repository.is_empty();
        match to {
            Some(_) if is_repository => Self::in_repository(&place, &repository, to),
            None if is_repository => bail!(
                "{place} is a repository. Name {}, one of the backups that `cluster-admin backups {place}` lists, or a time with --to",
                place.join(LATEST)
            ),
            Some(_) => {
                Manifest::read(&place)?;
                bail!("{place} is a backup, which has one moment. --to needs the directory of an archive")
            }
            None => Ok(Self::Backup(place)),
        }
    }

    fn in_repository(place: &Place, repository: &Repository, to: Option<u64>) -> Result<Self> {
        Ok(match choose(place, repository, to)? {
            Choice::Backup(backup) => Self::ChosenBackup(backup),
            Choice::Moment(point) => Self::Moment(*point),
        })
    }
}
