//! Checks a backup completely, so that a restore writes nothing from a bad one.

use std::fs::File;
use std::io::{BufReader, Read, Seek as _};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use carousel_commands::REVISION_FLOOR_MAX;
use carousel_protocol::SlotId;
use carousel_protocol::text::printable;
use carousel_store::rdb::file::{FileReader, Record};

use crate::data::backup::manifest::{
    COORDINATION, DATA, DEFINITIONS, MANIFEST, Manifest, REVISION_FIELD, USERS, sealed_name,
};
use crate::data::storage::Place;
use crate::data::storage::seal::Identities;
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

/// A file of a backup. It stays open, so that what is loaded is what was checked.
pub struct BackupFile {
    file: File,
    name: String,
    form: Form,
    identities: Arc<Identities>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// Version 1.
    Plain,
    Compressed,
    Encrypted,
}

/// Checks that each file has the length and the digest that the manifest gives.
pub fn check_digests(backup: &Place, manifest: &Manifest) -> Result<()> {
    manifest.files.iter().try_for_each(|(name, listed)| listed.open(&backup.join(name)).map(drop))
}

impl Backup {
    /// Reads and checks all files that the backup's `public` manifest lists.
    ///
    /// # Errors
    /// The first fault, with its file and, where it is known, its offset.
    pub fn verify(backup: &Place, public: Manifest, identities: &Arc<Identities>) -> Result<Self> {
        let find = |name| BackupFile::open(backup, name, &public, identities);
        let unlisted = |name| format!("{} is damaged: it does not list {name}", backup.join(MANIFEST));
        let open = |name| find(name)?.with_context(|| unlisted(name));
        // First, because it is short and shows whether a key fits.
        let manifest = match public.version {
            1 => public.clone(),
            _ => {
                let whole: Manifest =
                    serde_json::from_slice(&open(DEFINITIONS)?.read_all()?).context(DEFINITIONS)?;
                Manifest { files: public.files.clone(), contents: public.contents.clone(), ..whole }
            }
        };
        let mut keys = 0;
        let mut libraries = 0;
        let mut last_database = 0;
        let data = open(DATA)?;
        data.verify(manifest.contents.keys, |record| {
            match record {
                Record::Key(entry) => (keys, last_database) = (keys + 1, entry.database.max(last_database)),
                Record::Library(_) => libraries += 1,
                Record::Aux { .. } | Record::Unsupported { .. } => {}
            }
            Ok(())
        })?;
        let mut versioned_keys = 0;
        let mut revisions = Vec::new();
        let coordination = open(COORDINATION)?;
        coordination.verify(manifest.contents.versioned_keys, |record| {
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
                backup.join(MANIFEST)
            );
        }
        let users = find(USERS)?.map(|file| file.read_all()).transpose()?;
        Ok(Self { manifest, data, coordination, revisions, users, last_database })
    }
}

fn parse_revision(value: &[u8]) -> Option<(SlotId, u64)> {
    let (slot, revision) = str::from_utf8(value).ok()?.split_once(' ')?;
    let revision = revision.parse().ok().filter(|revision| *revision <= REVISION_FLOOR_MAX)?;
    Some((SlotId::new(slot.parse().ok()?)?, revision))
}

impl BackupFile {
    /// Checks its digest. `None` if the manifest does not list it.
    fn open(
        backup: &Place,
        name: &str,
        manifest: &Manifest,
        identities: &Arc<Identities>,
    ) -> Result<Option<Self>> {
        let forms = [
            (Form::Plain, name.into()),
            (Form::Compressed, sealed_name(name, false)),
            (Form::Encrypted, sealed_name(name, true)),
        ];
        let Some((form, name)) = forms.into_iter().find(|(_, name)| manifest.files.contains_key(name)) else {
            return Ok(None);
        };
        let place = backup.join(&name);
        let file = manifest.files[&name].open(&place)?;
        Ok(Some(Self { file, name: place.to_string(), form, identities: identities.clone() }))
    }

    /// Its content, from the start.
    fn content(&self) -> Result<Box<dyn Read + Send>> {
        let file = self.file.try_clone().and_then(|mut file| file.rewind().map(|()| file));
        let file = file.with_context(|| format!("cannot read {}", self.name))?;
        match self.form {
            Form::Plain => Ok(Box::new(file)),
            sealed => self.identities.unseal(file, sealed == Form::Encrypted, &self.name),
        }
    }

    fn read_all(&self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.content()?.read_to_end(&mut bytes).with_context(|| format!("cannot read {}", self.name))?;
        Ok(bytes)
    }

    /// Reads all records of an RDB file, which should have about so many.
    fn verify(&self, expected: u64, mut visit: impl FnMut(Record<'_>) -> Result<()>) -> Result<()> {
        let name = &self.name;
        let bar = ProgressBar::new(Work::Copy);
        let mut records = self.records()?;
        let mut count = 0_u64;
        while let Some(record) = records.next_record()? {
            if let Record::Unsupported { key, type_name, .. } = record {
                let key = printable(key);
                bail!("{name}: key '{key}' has the type {type_name}, which this version does not support");
            }
            visit(record).with_context(|| name.clone())?;
            count += 1;
            if count.is_multiple_of(RECORDS_PER_UPDATE) {
                bar.show_count(count, expected.max(count), || "checking the backup".into());
            }
        }
        Ok(())
    }

    /// Reads an RDB file from the start.
    ///
    /// # Errors
    /// It has changed, or cannot be read.
    pub fn records(&self) -> Result<Records<'_>> {
        let reader = FileReader::new(BufReader::with_capacity(READ_BUFFER_BYTES, self.content()?));
        Ok(Records { reader: reader.with_context(|| self.name.clone())?, name: &self.name })
    }
}

/// A reader of an RDB file whose errors name it.
pub struct Records<'a> {
    reader: FileReader<BufReader<Box<dyn Read + Send>>>,
    name: &'a str,
}

impl Records<'_> {
    /// The next record; `None` at the end of an intact file.
    ///
    /// # Errors
    /// The file is damaged or cannot be read.
    pub fn next_record(&mut self) -> Result<Option<Record<'_>>> {
        self.reader.next_record().with_context(|| self.name.to_owned())
    }
}
