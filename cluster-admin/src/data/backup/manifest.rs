//! `manifest.json`, which is written last and so marks a backup as complete. `docs/reference/backups.md` describes the format.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use carousel_protocol::admin::StoredIndex;
use serde::{Deserialize, Serialize};

use crate::data::storage::Place;
use crate::data::storage::checksum::Checksum;
use crate::data::storage::partial::SUFFIX;
use crate::human;

/// The manifest's name.
pub const MANIFEST: &str = "manifest.json";
/// The RDB file with the keys and the function libraries.
pub const DATA: &str = "data.rdb";
/// The RDB file with the slots' revisions and the names of the keys that have versions.
pub const COORDINATION: &str = "coordination.rdb";
/// The users, in the format of an ACL file. Not every backup has it.
pub const USERS: &str = "users.acl";
/// The manifest with the settings, rules and indexes, which may say something of the data. Version 1 has them in the manifest itself.
pub const DEFINITIONS: &str = "definitions.json";
/// The [`Marker`].
pub const MARKER: &str = "started.json";
/// The name of the auxiliary fields of [`COORDINATION`]. Their values are a slot, a space and its revision.
pub const REVISION_FIELD: &[u8] = b"carousel-revision";

/// The value of [`Manifest::format`].
pub const FORMAT: &str = "carousel-backup";
/// The version that is written, and the newest that is read.
pub const VERSION: u64 = 2;

/// The name under which a file is stored, since version 2.
pub fn sealed_name(name: &str, is_encrypted: bool) -> String {
    format!("{name}.zst{}", if is_encrypted { ".age" } else { "" })
}

/// Whether a backup may have written a file of this name.
pub fn is_own_file(name: &str) -> bool {
    let name = name.strip_suffix(SUFFIX).unwrap_or(name).trim_end_matches(".age").trim_end_matches(".zst");
    [DATA, COORDINATION, USERS, DEFINITIONS, MANIFEST, MARKER].contains(&name)
}

/// Says whose backup a folder is to hold. It is written first, in a bucket or a repository.
#[derive(Serialize, Deserialize)]
pub struct Marker {
    /// See [`Manifest::source`].
    pub source: String,
    /// See [`Manifest::source_id`].
    pub source_id: String,
    /// See [`Manifest::started_at_ms`].
    pub started_at_ms: u64,
}

/// What a backup says of itself. A later version may add fields without changing [`VERSION`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// [`FORMAT`].
    pub format: String,
    /// See [`VERSION`].
    pub version: u64,
    /// The program and its version.
    pub written_by: String,
    /// The node that was named.
    pub source: String,
    /// The id of the cluster or lone node. Version 1 has none.
    #[serde(default)]
    pub source_id: String,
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

impl Manifest {
    /// The manifest of a backup.
    ///
    /// # Errors
    /// There is none, it is damaged, or a newer program wrote it.
    pub fn read(backup: &Place) -> Result<Self> {
        match (Self::find(backup)?, backup.local_path()) {
            (Some(manifest), _) => Ok(manifest),
            (None, Some(path)) if !path.exists() => bail!("cannot read {backup}: No such file or directory"),
            (None, _) => {
                bail!("{backup} has no {MANIFEST}: it is not a backup, or the backup did not finish")
            }
        }
    }

    /// As [`Self::read`], but `None` if there is none.
    pub(super) fn find(backup: &Place) -> Result<Option<Self>> {
        /// What every version has.
        #[derive(Deserialize)]
        struct Head {
            format: String,
            version: u64,
        }
        let place = backup.join(MANIFEST);
        let Some(text) = place.read()? else { return Ok(None) };
        let damaged = || format!("{place} is damaged");
        let head: Head = serde_json::from_slice(&text).with_context(damaged)?;
        if head.format != FORMAT {
            bail!("{place} is not the manifest of a Carousel backup");
        }
        if head.version > VERSION {
            bail!(
                "{place} has backup version {}, and this program reads up to version {VERSION}; use a newer cluster-admin",
                head.version
            );
        }
        serde_json::from_slice(&text).with_context(damaged)
    }

    /// Makes a backup complete.
    pub(super) fn write(&self, backup: &Place) -> Result<()> {
        backup.join(MANIFEST).write_new((serde_json::to_string_pretty(self)? + "\n").as_bytes())
    }

    /// The backup has every write that was acknowledged before this time.
    pub fn time_ms(&self) -> u64 {
        self.moment_ms.unwrap_or(self.started_at_ms)
    }

    /// The size of the other files.
    pub fn bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes).sum()
    }

    /// Whether a restore needs a secret key.
    pub fn is_encrypted(&self) -> bool {
        self.files.contains_key(&sealed_name(DATA, true))
    }
}
