//! The files with users: `users` in the data directory, and the operator's `aclfile`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use carousel_acl::file::{self, Definitions};
use carousel_cluster::config::Users;
use carousel_protocol::text;
use carousel_settings::{Settings, SettingsError};
use carousel_wal::DiskStorage;
use carousel_wal::storage::replace_file;
use serde::{Deserialize, Serialize};

use crate::catalog::error::StoreError;

const FILE: &str = "users";
/// The users that a node had before it joined a cluster with other ones, in the format of `aclfile`.
pub(super) const NOT_MERGED_FILE: &str = "users-not-merged";

/// The content of the file `users`: MessagePack with field names, then its CRC-32C.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Local {
    pub(super) users: Users,
    /// `users` is a copy of the cluster's. It protects the node from its start until it has the cluster's state.
    pub(super) is_copy: bool,
    /// What the `user` lines or `aclfile` said when they were last applied.
    pub(super) declared: Definitions,
    /// The users whose definitions the cluster did not take when this node joined.
    pub(super) not_added: BTreeSet<String>,
    /// The cluster has `server-scope cluster`, so `users` overrides `requirepass`.
    pub(super) has_cluster_scope: bool,
}

impl Local {
    /// Empty if there is no file.
    pub(super) fn read(dir: &Path) -> Result<Self, SettingsError> {
        let path = dir.join(FILE);
        let read = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => Err(error.to_string()),
            Ok(bytes) => match bytes.split_last_chunk() {
                Some((body, sum)) if checksum(body) == *sum => {
                    rmp_serde::from_slice(body).map_err(|error| error.to_string())
                }
                _ => Err("the file is damaged".into()),
            },
        };
        read.map_err(|why| SettingsError {
            place: path.display().to_string(),
            reason: format!(
                "cannot read the users: {why}. Restore the file from a backup. If you remove it, set requirepass first: \
                 the node starts without users, until a member gets those of its cluster. A member then applies all its \
                 `user` lines again"
            ),
        })
    }

    pub(super) async fn write(&self, dir: &Path) -> Result<(), StoreError> {
        let mut bytes = rmp_serde::to_vec_named(self).expect("users can be encoded");
        bytes.extend(checksum(&bytes));
        replace(dir.join(FILE), bytes).await
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32).to_le_bytes()
}

/// The users of `aclfile` if that is set, and otherwise those of the `user` lines.
pub(crate) fn declared(settings: &Settings) -> Result<Definitions, SettingsError> {
    if settings.aclfile.is_empty() {
        return settings
            .declared_users()
            .map_err(|reason| SettingsError { place: "settings".into(), reason });
    }
    let place = &settings.aclfile;
    let fail = |reason| SettingsError { place: place.clone(), reason };
    let bytes = fs::read(place).map_err(|error| fail(format!("cannot read aclfile: {error}")))?;
    let text = text::decode(&bytes);
    let (users, warnings) = file::parse(&text, settings.new_users_have_all_channels())
        .map_err(|(line, reason)| SettingsError { place: format!("{place}:{line}"), reason })?;
    for (line, warning) in warnings {
        tracing::warn!("{place}:{line}: {warning}");
    }
    Ok(users)
}

/// Replaces a file atomically and durably. Only its owner can read it.
pub(super) async fn replace(path: PathBuf, content: Vec<u8>) -> Result<(), StoreError> {
    let shown = path.display().to_string();
    let write = move || replace_file(&DiskStorage, &path, &content);
    let written: io::Result<()> =
        tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into()));
    written.map_err(|error| StoreError::UserFile { shown, error })
}
