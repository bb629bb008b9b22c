//! Writes what replicas get: the stream of commands, and snapshots.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use carousel_protocol::Database;
use carousel_protocol::resp::encode_request;
use carousel_store::rdb::file::FileWriter;
use carousel_store::{EntryRef, rdb};

use super::backlog::Backlog;
use crate::data::bridge::definitions::{Command, index_changes};
use crate::data::bridge::mirror::{Mirror, Output, Subject};
use crate::data::bridge::translate::time_text;
use crate::data::flavour::Abilities;
use crate::say;

/// A replica holds a transaction in memory until its end, so a larger moment goes without `MULTI`.
const ATOMIC_BYTES_MAX: usize = 64 << 20;

/// The writing end of the replication stream.
pub struct Stream {
    backlog: Arc<Backlog>,
    abilities: Abilities,
    /// Commands of the current moment.
    buffer: Vec<u8>,
    /// A part of the current moment is in the backlog already.
    is_split: bool,
    /// `None` at the start of each moment, because a new replica may begin there.
    selected: Option<Database>,
}

impl Stream {
    pub fn new(directory: &Path, backlog_bytes: u64, abilities: Abilities) -> Result<Self> {
        let backlog = Arc::new(Backlog::new(directory, backlog_bytes)?);
        Ok(Self { backlog, abilities, buffer: Vec::new(), is_split: false, selected: None })
    }

    pub fn backlog(&self) -> Arc<Backlog> {
        self.backlog.clone()
    }

    /// Publishes the moment. Returns the offset that a replica acknowledges when it has all of it.
    pub fn end_moment(&mut self, definitions: &[Command]) -> Result<u64> {
        if std::mem::take(&mut self.is_split) {
            say(
                "note: one moment has more than 64 MiB of changes, so readers of the followers may see a part of it",
            );
        } else if !self.buffer.is_empty() {
            self.backlog.append(b"*1\r\n$5\r\nMULTI\r\n")?;
            encode_request(&mut self.buffer, &[b"EXEC"]);
        }
        let offset = self.flush_with(definitions)?;
        // This also keeps idle links open, and gives each moment its own offset.
        encode_request(&mut self.buffer, &[b"REPLCONF", b"GETACK", b"*"]);
        self.flush_with(&[])?;
        self.backlog.publish();
        Ok(offset)
    }

    /// Returns the offset at which the stream goes on after a snapshot of the mirror.
    ///
    /// A snapshot has no search indexes, so the stream creates them after that offset. The other replicas drop theirs before it.
    pub fn begin_snapshot(&mut self, mirror: &Mirror, is_for_replica: bool) -> Result<u64> {
        let indexes = if is_for_replica { &mirror.definitions().indexes[..] } else { &[] };
        let offset = self.flush_with(&index_changes(indexes, &[], self.abilities))?;
        self.flush_with(&index_changes(&[], indexes, self.abilities))?;
        self.backlog.publish();
        Ok(offset)
    }

    fn flush_with(&mut self, definitions: &[Command]) -> Result<u64> {
        definitions.iter().for_each(|command| self.push(Database::MAIN, &command.args()));
        self.selected = None;
        self.backlog.append(&std::mem::take(&mut self.buffer))
    }

    fn push(&mut self, database: Database, args: &[&[u8]]) {
        if self.selected.replace(database) != Some(database) {
            encode_request(&mut self.buffer, &[b"SELECT", database.get().to_string().as_bytes()]);
        }
        encode_request(&mut self.buffer, args);
    }
}

impl Output for Stream {
    /// A replica expires nothing by itself, so every command stays valid.
    fn command(&mut self, subject: Subject<'_>, args: &[&[u8]]) {
        self.push(subject.database, args);
    }

    fn value(&mut self, database: Database, entry: EntryRef<'_>) {
        let mut payload = Vec::new();
        rdb::save_for(self.abilities.flavour.rdb_version(), entry.value(), &mut payload);
        let at = entry.expire_at_ms().map_or("0".to_owned(), time_text);
        self.push(database, &[b"RESTORE", entry.key(), at.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
    }

    fn can_rename(&self) -> bool {
        true
    }

    fn flush_if_full(&mut self) -> Result<()> {
        if self.buffer.len() > ATOMIC_BYTES_MAX {
            self.is_split = true;
            self.flush_with(&[])?;
        }
        Ok(())
    }
}

/// A dump of the mirror, in a temporary file.
pub struct Snapshot {
    pub file: File,
    /// Where the stream goes on.
    pub offset: u64,
}

impl Snapshot {
    pub fn write(mirror: &Mirror, directory: &Path, offset: u64) -> Result<Self> {
        let libraries = rdb::functions::load(&mirror.definitions().libraries)
            .context("cannot read the function libraries")?;
        let version = mirror.abilities().flavour.rdb_version();
        let write = || -> io::Result<File> {
            let mut writer = FileWriter::with_version(tempfile::tempfile_in(directory)?, version)?;
            libraries.iter().try_for_each(|code| writer.library(code))?;
            let mut payload = Vec::new();
            for (database, entry) in mirror.keys() {
                payload.clear();
                rdb::save_for(version, entry.value(), &mut payload);
                writer.key(database.get().into(), entry.key(), entry.expire_at_ms(), &payload)?;
            }
            let (mut file, _) = writer.finish()?;
            file.rewind().map(|()| file)
        };
        Ok(Self {
            file: write().with_context(|| format!("cannot write a snapshot in {}", directory.display()))?,
            offset,
        })
    }
}
