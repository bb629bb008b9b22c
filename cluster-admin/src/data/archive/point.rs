//! Finds and reads the moment that `restore --to` asks for, in an archive of version 1.

use std::path::Path;

use anyhow::{Result, anyhow, bail};

use super::coverage::GAP_MS;
use super::directory::{Directory, Kind};
use super::file::{Discard, Fault};
use super::leave_out;
use crate::data::backup::snapshot::Snapshot;
use crate::data::capture::Collected;
use crate::time;

/// A moment stands for the times up to this much later.
pub(super) const SLACK_MS: u64 = 2000;

pub(super) const AMBIGUOUS: &str = "the source's clock has been wrong, so this moment may really be earlier or later. `restore --check` lists all times in their real order";

/// A moment of an archive.
pub struct FilePoint {
    directory: Directory,
    segment: u64,
    pub(super) unix_ms: u64,
    notes: Vec<String>,
}

/// The best moment of one segment.
struct Found {
    segment: u64,
    unix_ms: u64,
    /// The length of the run of moments without a jump that it is part of.
    even_ms: u64,
    /// Why there may have been a later one.
    unknown: Option<anyhow::Error>,
}

impl Found {
    fn in_segment(directory: &Directory, segment: u64, to: Option<u64>) -> Result<Self> {
        let mut reader = directory.open(segment, Kind::Segment)?;
        let mut times = Vec::new();
        let end = loop {
            match reader.next(&mut Discard) {
                // It begins the next stretch.
                Ok(Some(next)) if times.last().is_some_and(|last| next < *last) => break None,
                Ok(Some(next)) => times.push(next),
                Ok(None) if segment < directory.last() => break directory.time_of(segment + 1).err(),
                Ok(None) if let Some(early) = &directory.early_end => break to.map(|_| early.clone().into()),
                Ok(None) => break to.map(|_| anyhow!("{} ends before that time", directory.path.display())),
                Err(fault) => break Some(fault),
            }
        };
        let unix_ms = times.iter().copied().rfind(|time| to.is_none_or(|to| *time <= to)).unwrap_or(0);
        let run = times.chunk_by(|one, next| next - one <= GAP_MS).find(|run| run.contains(&unix_ms));
        let even_ms = run.map_or(0, |run| run[run.len() - 1] - run[0]);
        Ok(Self {
            segment,
            unix_ms,
            even_ms,
            unknown: end.filter(|_| times.last().is_none_or(|last| *last == unix_ms)),
        })
    }
}

impl FilePoint {
    /// The last moment that is not after `to`, or the last of all.
    ///
    /// If a clock has gone back, several stretches of the archive may cover the time. A wrong clock is usually soon corrected, so it takes the
    /// one that has run evenly for the longest.
    ///
    /// # Errors
    /// The time is outside the archive, or a file that may have a later moment is bad.
    pub fn find(path: &Path, to: Option<u64>) -> Result<Self> {
        let directory = Directory::read_copy(path)?;
        let wanted = to.unwrap_or(u64::MAX);
        let begins_in_time = |number: &u64| directory.time_of(*number).is_ok_and(|unix_ms| unix_ms <= wanted);
        let stretches = directory.stretches();
        let has_gone_back = stretches.len() > 1;
        let segments = stretches.into_iter().filter_map(|numbers| numbers.into_iter().rfind(begins_in_time));
        let mut found =
            segments.map(|segment| Found::in_segment(&directory, segment, to)).collect::<Result<Vec<_>>>()?;
        let covers = |one: &Found| wanted - one.unix_ms <= SLACK_MS;
        let is_ambiguous =
            to.is_some() && has_gone_back && found.iter().filter(|one| covers(one)).count() != 1;
        if to.is_some() {
            found.sort_by_key(|one| (covers(one).then_some(one.even_ms), one.unknown.is_some(), one.unix_ms));
        }
        let Some(Found { segment, unix_ms, unknown, .. }) = found.pop() else {
            let first = directory.first(Kind::Base);
            bail!(
                "{} begins at {}, after that time",
                path.display(),
                time::show(directory.time_of(first.unwrap_or(1))?)
            );
        };
        let mut notes: Vec<_> = match unknown {
            Some(why) if wanted - unix_ms > SLACK_MS => {
                bail!("{why}. The last moment before is {}", time::show(unix_ms))
            }
            unknown => unknown.filter(anyhow::Error::is::<Fault>).iter().map(ToString::to_string).collect(),
        };
        notes.extend(directory.early_end.as_ref().filter(|_| to.is_none()).map(Fault::to_string));
        if let Some(head) = &directory.head {
            notes.extend(leave_out::notes(&head.left_out));
        }
        notes.extend(is_ambiguous.then(|| AMBIGUOUS.into()));
        Ok(Self { directory, segment, unix_ms, notes })
    }

    /// Reads all slots into a temporary file in `temporary`.
    ///
    /// # Errors
    /// A file is bad, and no earlier base helps. Or the disk is full.
    pub fn read(mut self, temporary: &Path) -> Result<Snapshot> {
        let mut faults = Vec::new();
        for base in self.directory.numbers(Kind::Base).rev().filter(|base| *base <= self.segment) {
            let mut slots = Collected::new(temporary);
            match self
                .directory
                .replay(base, (self.segment, self.unix_ms), &mut slots)
                .map(|reader| reader.moment)
            {
                Ok(moment) => {
                    self.notes
                        .extend(faults.iter().map(|fault| format!("{fault}, so an earlier base is used")));
                    return Ok(Snapshot {
                        slots,
                        moment,
                        is_one_moment: true,
                        restarts: 0,
                        notes: self.notes,
                    });
                }
                Err(error) => faults.push(error.downcast::<Fault>()?),
            }
            if faults.last().is_some_and(|fault| fault.path != self.directory.file(base, Kind::Base)) {
                break;
            }
        }
        let first = self.directory.first(Kind::Segment);
        let missing = || Fault {
            path: self.directory.file(first.unwrap_or(1), Kind::Base),
            problem: "is missing".into(),
        };
        bail!(
            "{}. `restore --check` lists the times that can be restored",
            faults.into_iter().next().unwrap_or_else(missing)
        )
    }
}
