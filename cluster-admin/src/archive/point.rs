//! Finds and reads the moment that `restore --to` asks for.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};

use super::directory::{Directory, Kind};
use super::file::{Discard, Fault};
use crate::backup::snapshot::Snapshot;
use crate::capture::Collected;
use crate::{human, time};

/// A moment stands for the times up to this much later.
const SLACK_MS: u64 = 2000;

/// A moment of an archive.
pub struct Point {
    directory: Directory,
    segment: u64,
    unix_ms: u64,
    notes: Vec<String>,
}

impl Point {
    /// The last moment that is not after `to`, or the last of all.
    ///
    /// # Errors
    /// The time is outside the archive, or a file that may have a later moment is bad.
    pub fn find(path: &Path, to: Option<u64>) -> Result<Self> {
        let (directory, wanted) = (Directory::read(path)?, to.unwrap_or(u64::MAX));
        let begins_in_time = |number: &u64| directory.time_of(*number).is_ok_and(|unix_ms| unix_ms <= wanted);
        let Some(segment) = directory.numbers(Kind::Segment).rfind(begins_in_time) else {
            let first =
                directory.head.as_ref().map(|head| head.first).or(directory.numbers(Kind::Base).next());
            bail!(
                "{} begins at {}, after that time",
                path.display(),
                time::show(directory.time_of(first.unwrap_or(1))?)
            );
        };
        let (mut reader, mut unix_ms) = (directory.open(segment, Kind::Segment)?, 0);
        let unknown = loop {
            match reader.next(&mut Discard) {
                Ok(Some(next)) if next <= wanted => unix_ms = next,
                Ok(Some(_)) => break None,
                Ok(None) if segment < directory.last() => break directory.time_of(segment + 1).err(),
                Ok(None) => break to.map(|_| anyhow!("{} ends before that time", path.display())),
                Err(fault) => break Some(fault),
            }
        };
        let notes = match unknown {
            Some(why) if wanted - unix_ms > SLACK_MS => {
                bail!("{why}. The last moment before is {}", time::show(unix_ms))
            }
            unknown => unknown.filter(anyhow::Error::is::<Fault>).iter().map(ToString::to_string).collect(),
        };
        Ok(Self { directory, segment, unix_ms, notes })
    }

    /// Says which moment it is.
    pub fn describe(&self, to: Option<u64>) -> String {
        let gap = to.map(|to| to - self.unix_ms).filter(|gap| *gap > SLACK_MS).map(|gap| {
            let gap = human::duration(Duration::from_millis(gap));
            format!(", {gap} before the given time: the archive has no moment between them")
        });
        format!("chose the moment {}{}", time::show(self.unix_ms), gap.unwrap_or_default())
    }

    /// Reads all slots into a temporary file in `temporary`.
    ///
    /// # Errors
    /// A file is bad, and no earlier base helps. Or the disk is full.
    pub fn read(mut self, temporary: &Path) -> Result<Snapshot> {
        let mut faults = Vec::new();
        for base in self.directory.numbers(Kind::Base).rev().filter(|base| *base <= self.segment) {
            let mut slots = Collected::new(temporary);
            match self.directory.replay(base, self.unix_ms, &mut slots) {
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
        let first = self
            .directory
            .head
            .as_ref()
            .map(|head| head.first)
            .or(self.directory.numbers(Kind::Segment).next());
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
