//! `manifest.json`, which is written last and so marks a backup as complete. `docs/operate/backup.md` describes the format.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use carousel_protocol::admin::StoredIndex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::human;

/// The manifest's name.
pub const MANIFEST: &str = "manifest.json";
/// The RDB file with the keys and the function libraries.
pub const DATA: &str = "data.rdb";
/// The RDB file with the slots' revisions and the names of the keys that have versions.
pub const COORDINATION: &str = "coordination.rdb";
/// The users, in the format of an ACL file. Not every backup has it.
pub const USERS: &str = "users.acl";
/// The name of the auxiliary fields of [`COORDINATION`]. Their values are a slot, a space and its revision.
pub const REVISION_FIELD: &[u8] = b"carousel-revision";

/// The value of [`Manifest::format`].
pub const FORMAT: &str = "carousel-backup";
/// The version that is written, and the newest that is read.
pub const VERSION: u64 = 1;

/// What a backup says of itself. A later version may add fields without changing [`VERSION`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// [`FORMAT`].
    pub format: String,
    /// See [`VERSION`].
    pub version: u64,
    /// The program and its version.
    pub written_by: String,
    /// The node that was named.
    pub source: String,
    /// Unix time. The backup has every write that was acknowledged before it.
    pub started_at_ms: u64,
    /// Unix time. The backup has no write that was made after it.
    pub finished_at_ms: u64,
    /// Unix time of all slots, if they have a common one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment_ms: Option<u64>,
    /// The cluster-wide settings, if they were read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<BTreeMap<String, String>>,
    /// The numbers of the unsharded databases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsharded_databases: Vec<u16>,
    /// The rules of those that are partly sharded.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rules: BTreeMap<u16, carousel_protocol::prefixes::Rule>,
    /// The definitions of the search indexes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<StoredIndex>,
    /// What the files hold.
    #[serde(flatten)]
    pub contents: Contents,
    /// The other files, by name.
    pub files: BTreeMap<String, Checksum>,
}

/// What a backup or an export holds, and what it leaves out.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Contents {
    /// Keys in all databases.
    pub keys: u64,
    /// The databases that have keys, ascending.
    pub databases: Vec<u16>,
    /// Function libraries.
    pub libraries: u64,
    /// Of `keys`, those that `CO.PUT` had given a version.
    pub versioned_keys: u64,
    /// Locks that were held.
    pub locks_left_out: u64,
    /// Keys that belonged to a session.
    pub ephemeral_keys_left_out: u64,
}

impl Contents {
    /// `1,000 keys in 2 databases and 1 function library`.
    pub fn describe(&self) -> String {
        let keys = human::plural(self.keys, "key");
        let keys = match self.databases.len() {
            0 | 1 => keys,
            count => format!("{keys} in {count} databases"),
        };
        match self.libraries {
            0 => keys,
            1 => format!("{keys} and 1 function library"),
            count => format!("{keys} and {count} function libraries"),
        }
    }

    /// A note on the locks and ephemeral keys, if there were any.
    pub fn left_out(&self) -> Option<String> {
        (self.locks_left_out + self.ephemeral_keys_left_out > 0).then(|| {
            format!(
                "left out {} and {}, which end with their sessions",
                human::plural(self.locks_left_out, "lock"),
                human::plural(self.ephemeral_keys_left_out, "ephemeral key")
            )
        })
    }
}

/// A file's length and digest.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    /// Its length.
    pub bytes: u64,
    /// In lower-case hexadecimal, as `sha256sum` prints it.
    pub sha256: String,
}

/// Computes the [`Checksum`] of what is read through it.
pub struct Summing<R> {
    input: R,
    bytes: u64,
    hash: Sha256,
}

impl<R: Read> Summing<R> {
    /// Before the first byte.
    pub fn new(input: R) -> Self {
        Self { input, bytes: 0, hash: Sha256::new() }
    }

    /// Reads the rest of the input.
    ///
    /// # Errors
    /// Those of the input.
    pub fn finish(mut self) -> io::Result<Checksum> {
        io::copy(&mut io::BufReader::with_capacity(1 << 18, &mut self), &mut io::sink())?;
        Ok(Checksum { bytes: self.bytes, sha256: format!("{:x}", self.hash.finalize()) })
    }
}

impl<R: Read> Read for Summing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.input.read(buffer)?;
        self.hash.update(&buffer[..len]);
        self.bytes += len as u64;
        Ok(len)
    }
}

impl Manifest {
    /// The manifest of the backup in `directory`.
    ///
    /// # Errors
    /// There is none, it is damaged, or a newer program wrote it.
    pub fn read(directory: &Path) -> Result<Self> {
        /// What every version has.
        #[derive(Deserialize)]
        struct Head {
            format: String,
            version: u64,
        }
        if directory.is_file() {
            bail!(
                "{} is a file, but a backup is a directory; to load an RDB file, use `cluster-admin import --rdb`",
                directory.display()
            );
        }
        let path = directory.join(MANIFEST);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound && directory.is_dir() => {
                bail!(
                    "{} has no {MANIFEST}: it is not a backup, or the backup did not finish",
                    directory.display()
                )
            }
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let damaged = || format!("{} is damaged", path.display());
        let head: Head = serde_json::from_slice(&text).with_context(damaged)?;
        if head.format != FORMAT {
            bail!("{} is not the manifest of a Carousel backup", path.display());
        }
        if head.version > VERSION {
            bail!(
                "{} has backup version {}, and this program reads up to version {VERSION}; use a newer cluster-admin",
                path.display(),
                head.version
            );
        }
        serde_json::from_slice(&text).with_context(damaged)
    }
}
