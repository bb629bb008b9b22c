//! Reads the several dumps of one import before anything is written, and checks that they fit together.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use carousel_protocol::text::printable;
use carousel_store::rdb::file::Record;

use super::aof::PART_ALONE;
use super::duplicates::{DuplicateFinder, Duplicates, Fingerprint, RUN_RECORDS};
use super::file::{DumpFile, check_end};
use super::source::library_name;
use crate::data::loader::{Refusal, unix_ms};
use crate::human;

/// What the dumps hold together.
pub(super) struct Survey {
    /// A key that had expired at this time does not count, so another dump may hold it too.
    pub(super) began_ms: u64,
    pub(super) database_max: u64,
    /// By name. Every shard of a cluster has the same libraries.
    libraries: BTreeMap<Vec<u8>, Library>,
    /// The ways in which the copy is bound to be incomplete.
    pub(super) problems: Vec<String>,
}

struct Library {
    source: Vec<u8>,
    /// The name of the first dump that has the library.
    dump_name: String,
}

impl Survey {
    /// Fails if a dump is damaged, or if two dumps hold the same key. This blocks.
    pub(super) fn of(files: &[DumpFile]) -> Result<Self> {
        let mut survey =
            Self { began_ms: unix_ms(), database_max: 0, libraries: BTreeMap::new(), problems: Vec::new() };
        let mut finder = DuplicateFinder::new(RUN_RECORDS);
        for (dump, file) in files.iter().enumerate() {
            survey.read(file, dump, &mut finder).with_context(|| file.name())?;
        }
        if let Some(duplicates) = finder.finish().with_context(temporary_file_failed)? {
            bail!(describe(&duplicates, files)?);
        }
        Ok(survey)
    }

    /// The source code of each function library.
    pub(super) fn library_sources(&self) -> Vec<Vec<u8>> {
        self.libraries.values().map(|library| library.source.clone()).collect()
    }

    fn read(&mut self, file: &DumpFile, dump: usize, finder: &mut DuplicateFinder) -> Result<()> {
        let mut reader = file.open()?;
        while let Some(record) = reader.next_record()? {
            let fingerprint = match record {
                Record::Key(entry) if entry.expires_at_ms.is_some_and(|at_ms| at_ms < self.began_ms) => {
                    continue;
                }
                Record::Key(entry) => {
                    self.database_max = self.database_max.max(entry.database);
                    Fingerprint::of(entry.database, entry.key)
                }
                Record::Unsupported { database, key, .. } => Fingerprint::of(database, key),
                Record::Library(source) => {
                    self.add_library(source, file);
                    continue;
                }
                Record::Aux { name: b"aof-base", value: b"1" } => bail!(PART_ALONE),
                Record::Aux { .. } => continue,
            };
            finder.add(fingerprint, dump).with_context(temporary_file_failed)?;
        }
        check_end(reader)
    }

    fn add_library(&mut self, source: &[u8], file: &DumpFile) {
        let name = library_name(source).unwrap_or_default();
        let Some(first) = self.libraries.get(&name) else {
            self.libraries.insert(name, Library { source: source.to_vec(), dump_name: file.name() });
            return;
        };
        if first.source != source {
            self.problems.push(format!(
                "the function library \"{}\" of {} was left out, because {} has other code under that name",
                printable(&name),
                file.name(),
                first.dump_name
            ));
        }
    }
}

fn temporary_file_failed() -> String {
    format!("cannot use a temporary file in {} (TMPDIR) to compare the keys", std::env::temp_dir().display())
}

fn describe(duplicates: &Duplicates, files: &[DumpFile]) -> Result<String> {
    let [first, second] = duplicates.dumps.map(|dump| &files[dump]);
    let key = find_key(first, duplicates.example).with_context(|| first.name())?;
    let total = match duplicates.count {
        1 => String::new(),
        count => format!(", and {} keys in all are in several dumps", human::count(count)),
    };
    Ok(format!(
        "both {} and {} hold the key \"{}\" in database {}{total}. Name one dump for each shard, taken while no slots \
         were migrating",
        first.name(),
        second.name(),
        key.key,
        key.database
    ))
}

/// Reads a dump again to name the key that has this fingerprint.
fn find_key(file: &DumpFile, wanted: Fingerprint) -> Result<Refusal> {
    let mut reader = file.open()?;
    while let Some(record) = reader.next_record()? {
        let (database, key) = match record {
            Record::Key(entry) => (entry.database, entry.key),
            Record::Unsupported { database, key, .. } => (database, key),
            Record::Library(_) | Record::Aux { .. } => continue,
        };
        if Fingerprint::of(database, key) == wanted {
            return Ok(Refusal::new(database, key, ""));
        }
    }
    bail!("the file has changed while it was read")
}
