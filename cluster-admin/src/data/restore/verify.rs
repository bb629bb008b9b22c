//! Checks a backup directory completely, so that a restore writes nothing from a bad one.

use std::fs::File;
use std::io::{BufReader, Read, Seek as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use carousel_commands::REVISION_FLOOR_MAX;
use carousel_protocol::SlotId;
use carousel_protocol::text::printable;
use carousel_store::rdb::file::{FileReader, Record};

use crate::data::backup::manifest::{COORDINATION, DATA, MANIFEST, Manifest, REVISION_FIELD, Summing, USERS};
use crate::progress_bar::{ProgressBar, Work};

const READ_BUFFER_BYTES: usize = 256 << 10;
/// Progress is updated after this many records.
const RECORDS_PER_UPDATE: u64 = 256;

/// A backup whose files match its manifest.
pub struct Backup {
    /// Its manifest.
    pub manifest: Manifest,
    /// Keys and libraries.
    pub data: BackupFile,
    /// The names of the versioned keys.
    pub coordination: BackupFile,
    /// The revision of each slot that had one.
    pub revisions: Vec<(SlotId, u64)>,
    /// The lines of `ACL LIST`, if the backup has them.
    pub users: Option<Vec<u8>>,
    /// The highest database that has a key.
    pub last_database: u64,
}

/// An RDB file of a backup. It stays open, so that what is loaded is what was checked.
pub struct BackupFile {
    file: File,
    path: PathBuf,
}

impl Backup {
    /// Reads and checks all files in `directory`.
    ///
    /// # Errors
    /// The first fault, with its file and, where it is known, its offset.
    pub fn verify(directory: &Path) -> Result<Self> {
        let manifest = Manifest::read(directory)?;
        let mut keys = 0;
        let mut libraries = 0;
        let mut last_database = 0;
        let data = BackupFile::verify(directory, DATA, &manifest, |record| {
            match record {
                Record::Key(entry) => (keys, last_database) = (keys + 1, entry.database.max(last_database)),
                Record::Library(_) => libraries += 1,
                Record::Aux { .. } | Record::Unsupported { .. } => {}
            }
            Ok(())
        })?;
        let mut versioned_keys = 0;
        let mut revisions = Vec::new();
        let coordination = BackupFile::verify(directory, COORDINATION, &manifest, |record| {
            match record {
                Record::Key(_) => versioned_keys += 1,
                Record::Aux { name: REVISION_FIELD, value } => {
                    revisions.push(parse_revision(value).context("a slot's revision is damaged")?);
                }
                Record::Aux { .. } | Record::Library(_) | Record::Unsupported { .. } => {}
            }
            Ok(())
        })?;
        let listed = &manifest.contents;
        for (what, listed, found) in [
            ("keys", listed.keys, keys),
            ("function libraries", listed.libraries, libraries),
            ("versioned keys", listed.versioned_keys, versioned_keys),
        ] {
            ensure!(
                listed == found,
                "{} is damaged: it lists {listed} {what}, but the backup has {found}",
                directory.join(MANIFEST).display()
            );
        }
        let read_users = |listed| {
            let path = directory.join(USERS);
            let users = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            ensure!(
                &Summing::new(&users[..]).finish()? == listed,
                "{} is damaged or from another backup",
                path.display()
            );
            Ok(users)
        };
        let users = manifest.files.get(USERS).map(read_users).transpose()?;
        Ok(Self { manifest, data, coordination, revisions, users, last_database })
    }
}

fn parse_revision(value: &[u8]) -> Option<(SlotId, u64)> {
    let (slot, revision) = str::from_utf8(value).ok()?.split_once(' ')?;
    let revision = revision.parse().ok().filter(|revision| *revision <= REVISION_FLOOR_MAX)?;
    Some((SlotId::new(slot.parse().ok()?)?, revision))
}

impl BackupFile {
    fn verify(
        directory: &Path,
        name: &str,
        manifest: &Manifest,
        mut visit: impl FnMut(Record<'_>) -> Result<()>,
    ) -> Result<Self> {
        let path = directory.join(name);
        let shown = path.display();
        let Some(listed) = manifest.files.get(name) else {
            bail!("{} is damaged: it does not list {name}", directory.join(MANIFEST).display());
        };
        let unreadable = || format!("cannot read {shown}");
        let file = File::open(&path).with_context(unreadable)?;
        let bytes = file.metadata().with_context(unreadable)?.len();
        if bytes < listed.bytes {
            bail!("{shown} is truncated: it ends at offset {bytes}, and should have {} bytes", listed.bytes);
        }
        if bytes > listed.bytes {
            bail!("{shown} is damaged: it should end at offset {}, and has {bytes} bytes", listed.bytes);
        }
        let mut summing = Summing::new(&file);
        let bar = ProgressBar::new(Work::Copy);
        let mut records = Records::new(&mut summing, &path)?;
        let mut count = 0_u64;
        while let Some(record) = records.next_record()? {
            if let Record::Unsupported { key, type_name, .. } = record {
                let key = printable(key);
                bail!("{shown}: key '{key}' has the type {type_name}, which this version does not support");
            }
            visit(record).with_context(|| shown.to_string())?;
            count += 1;
            if count.is_multiple_of(RECORDS_PER_UPDATE) {
                bar.show_count(records.reader.offset(), bytes, || format!("checking {name}"));
            }
        }
        drop(records);
        let found = summing.finish().with_context(unreadable)?;
        ensure!(
            found == *listed,
            "{shown} is damaged or from another backup: its SHA-256 is {}, and the manifest says {}",
            found.sha256,
            listed.sha256
        );
        Ok(Self { file, path })
    }

    /// Reads it again from the start.
    ///
    /// # Errors
    /// It has changed, or cannot be read.
    pub fn records(&self) -> Result<Records<'_, &File>> {
        let mut file = &self.file;
        file.rewind().with_context(|| format!("cannot read {}", self.path.display()))?;
        Records::new(file, &self.path)
    }
}

/// A reader of an RDB file whose errors name it.
pub struct Records<'a, R> {
    reader: FileReader<BufReader<R>>,
    path: &'a Path,
}

impl<'a, R: Read> Records<'a, R> {
    fn new(input: R, path: &'a Path) -> Result<Self> {
        let reader = FileReader::new(BufReader::with_capacity(READ_BUFFER_BYTES, input));
        Ok(Self { reader: reader.with_context(|| path.display().to_string())?, path })
    }

    /// The next record; `None` at the end of an intact file.
    ///
    /// # Errors
    /// The file is damaged or cannot be read.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>> {
        self.reader.next_record().with_context(|| self.path.display().to_string())
    }
}
