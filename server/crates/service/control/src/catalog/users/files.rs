//! The files with users: `users` in the data directory, and the operator's `aclfile`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use carousel_acl::file::{self, Definitions};
use carousel_cluster::config::Users;
use carousel_protocol::text;
use carousel_settings::{Settings, SettingsError, checked_file};
use carousel_wal::DiskStorage;
use carousel_wal::storage::replace_file;
use serde::{Deserialize, Serialize};

use crate::catalog::error::StoreError;

const FILE: &str = "users";
/// The users that a node had before it joined a cluster with other ones, in the format of `aclfile`.
pub(super) const NOT_MERGED_FILE: &str = "users-not-merged";

/// The content of the file `users`.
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
}

impl Local {
    /// Empty if there is no file.
    pub(super) fn read(dir: &Path) -> Result<Self, SettingsError> {
        let path = dir.join(FILE);
        let read = checked_file::read(&path).map(Option::unwrap_or_default);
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
        replace(dir.join(FILE), checked_file::encode(self)).await
    }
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
