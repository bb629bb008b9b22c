//! Facts about the node that must outlast the process: one line of text per file in the data directory.
//!
//! They have no checksum, so that an operator can read and delete them.

use std::path::{Path, PathBuf};

use carousel_wal::DiskStorage;
use carousel_wal::storage::replace_file;

/// One such file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Note {
    /// A cluster has called this lone node as one of its members. Holds that member's id.
    WrongIdentity,
    /// The node has been removed from its cluster. Holds the node's id.
    Removed,
    /// The cluster knows this member by an address of this machine. Holds the address.
    LocalAddress,
    /// No other node has a copy of the config database. Holds the node's id.
    OnlyMember,
    /// The node has deleted its logs, and has not caught up since. Holds the bytes of its data at that time.
    LastRefill,
    /// The cluster is standalone. Holds the node's id.
    Standalone,
    /// The next start must load the data compressed. Holds `yes`.
    Compression,
    /// The next start must load lists compressed. Holds the depth.
    ListDepth,
    /// The node has compressed at some time, so its logs may have data that fits only compressed. Holds `yes`.
    HasCompressed,
    /// The moments of the last backup and of the archive. Holds them as JSON.
    StoredMoments,
}

impl Note {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::WrongIdentity => "wrong-identity",
            Self::Removed => "removed",
            Self::LocalAddress => "local-address",
            Self::OnlyMember => "only-member",
            Self::LastRefill => "last-refill",
            Self::Standalone => "standalone",
            Self::Compression => "compress-values",
            Self::ListDepth => "list-compress-depth",
            Self::HasCompressed => "has-compressed",
            Self::StoredMoments => "stored-moments",
        }
    }

    fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.name())
    }

    /// `None` if there is no such file. A file that cannot be read counts as empty.
    pub(crate) fn read(self, dir: &Path) -> Option<String> {
        let path = self.path(dir);
        path.exists().then(|| std::fs::read_to_string(&path).unwrap_or_default().trim().into())
    }

    /// A failure is only logged: this process acts on the fact anyway, and the next one can learn it again.
    pub(crate) fn write(self, dir: &Path, line: &str) {
        if let Err(error) = replace_file(&DiskStorage, &self.path(dir), format!("{line}\n").as_bytes()) {
            tracing::warn!("cannot write {}: {error}", self.path(dir).display());
        }
    }

    /// Writes the note, or removes it if `line` is `None`. It leaves the file alone if that is right already.
    pub(crate) fn update(self, dir: &Path, line: Option<&str>) {
        match line {
            _ if self.read(dir).as_deref() == line => {}
            Some(line) => self.write(dir, line),
            None => self.remove(dir),
        }
    }

    pub(crate) fn remove(self, dir: &Path) {
        match std::fs::remove_file(self.path(dir)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!("cannot delete {}: {error}", self.path(dir).display());
            }
            _ => {}
        }
    }
}
