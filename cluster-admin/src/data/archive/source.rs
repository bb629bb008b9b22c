//! An archive that is to be read, of either version.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};

use super::coverage::{Coverage, Span};
use super::directory::{Directory, Kind, has_files};
use super::pieces::{self, Index, PiecePoint, has_pieces};
use super::point::{FilePoint, SLACK_MS};
use crate::data::backup::snapshot::Snapshot;
use crate::data::storage::seal::Identities;
use crate::data::storage::{Listing, Place};
use crate::{human, time};

/// An archive.
pub enum Archive {
    /// Version 1, in this directory.
    Files(PathBuf),
    /// Version 2.
    Pieces(Index),
}

/// One of its moments.
pub enum Point {
    /// Of version 1.
    File(FilePoint),
    /// Of version 2.
    Piece(PiecePoint),
}

impl Archive {
    /// `None` if the folder has no files of an archive.
    ///
    /// # Errors
    /// The place is a copy, in a bucket, of a directory of version 1.
    pub fn of(place: &Place, listing: Listing) -> Result<Option<Self>> {
        Ok(match place.local_path() {
            _ if has_pieces(&listing) => Some(Self::Pieces(Index::of(place, listing))),
            _ if !has_files(&listing) => None,
            Some(path) => Some(Self::Files(path.into())),
            None => bail!(
                "{place} is a copy of an archive's directory. Download it, and name the local directory"
            ),
        })
    }

    /// Reads all files.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn coverage(&self, identities: &Identities) -> Result<Coverage> {
        Ok(match self {
            Self::Files(path) => super::check::coverage(&Directory::read_copy(path)?),
            Self::Pieces(index) => pieces::coverage(index, identities),
        })
    }

    /// The times of its first and its last moment, from few reads. `None` if it has none.
    ///
    /// # Errors
    /// One of those files is bad.
    pub fn span(&self) -> Result<Option<Span>> {
        match self {
            Self::Files(path) => {
                let directory = Directory::read_copy(path)?;
                let Some(first) = directory.first(Kind::Base) else { return Ok(None) };
                Ok(Some(Span {
                    from_ms: directory.time_of(first)?,
                    to_ms: FilePoint::find(path, None)?.unix_ms,
                }))
            }
            Self::Pieces(index) => pieces::span(index),
        }
    }

    /// The last moment that is not after `to`, or the last of all.
    ///
    /// # Errors
    /// The time is outside the archive, or a file that may have a later moment is bad.
    pub fn point(self, to: Option<u64>) -> Result<Point> {
        match self {
            Self::Files(path) => FilePoint::find(&path, to).map(Point::File),
            Self::Pieces(index) => PiecePoint::find(index, to).map(Point::Piece),
        }
    }
}

impl Point {
    /// The time of the moment.
    pub fn unix_ms(&self) -> u64 {
        match self {
            Self::File(point) => point.unix_ms,
            Self::Piece(point) => point.unix_ms(),
        }
    }

    /// Says which moment it is.
    pub fn describe(&self, to: Option<u64>) -> String {
        let gap = to.map(|to| to - self.unix_ms()).filter(|gap| *gap > SLACK_MS).map(|gap| {
            let gap = human::duration(Duration::from_millis(gap));
            format!(", {gap} before the given time: the archive has no moment between them")
        });
        format!("chose the moment {}{}", time::show(self.unix_ms()), gap.unwrap_or_default())
    }

    /// Reads all slots into a temporary file in `temporary`.
    ///
    /// # Errors
    /// A file is bad, no key fits, or the disk is full.
    pub fn read(self, temporary: &Path, identities: &Identities) -> Result<Snapshot> {
        match self {
            Self::File(point) => point.read(temporary),
            Self::Piece(point) => point.read(temporary, identities),
        }
    }
}
