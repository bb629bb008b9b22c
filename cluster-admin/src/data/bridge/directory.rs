//! The bridge's directory: what it must know after a restart.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use super::progress::LeftOut;
use crate::data::storage::partial::Partial;
use crate::data::storage::{lock_directory, make_private_directory};

const STATE_FILE: &str = "bridge.json";
const VERSION: u32 = 1;

/// The content of the state file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    version: u32,
    /// The id of the cluster. Empty before the first moment.
    pub source: String,
    /// The latest moment that a follower may have, as the text of its positions.
    pub positions: String,
    /// The addresses of all replicas that have followed.
    pub replicas: BTreeSet<String>,
    /// The `run_id` of each primary that `--to` writes to.
    pub target_ids: BTreeSet<String>,
    pub finished: Option<Finished>,
}

/// The result of a switch.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Finished {
    /// The standby batch that has stopped the source. `None` after `--force`.
    pub stopped_by: Option<u64>,
    #[serde(flatten)]
    pub left_out: LeftOut,
}

impl State {
    /// Reads the state of a bridge, which may be running.
    pub fn read(directory: &Path) -> Result<Self> {
        let path = directory.join(STATE_FILE);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self { version: VERSION, ..Self::default() });
            }
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let state: Self =
            serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display()))?;
        ensure!(state.version == VERSION, "{} needs a newer cluster-admin", path.display());
        Ok(state)
    }
}

/// A directory that no other bridge uses.
pub struct Directory {
    path: PathBuf,
    state: State,
    _lock: File,
}

impl Directory {
    /// Creates the directory if it is missing, and locks it.
    pub fn open(path: &Path) -> Result<Self> {
        let failed = || {
            format!("cannot use {} for the bridge's state; name another directory with --dir", path.display())
        };
        make_private_directory(path).with_context(failed)?;
        let lock = lock_directory(path).with_context(failed)?;
        let lock = lock.with_context(|| {
            format!("another bridge uses {}. Give this one its own --dir", path.display())
        })?;
        Ok(Self { path: path.to_owned(), state: State::read(path)?, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Changes the state, and returns when that is on disk.
    pub fn update(&mut self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut state = self.state.clone();
        change(&mut state);
        if state != self.state {
            let partial = Partial::create(&self.path.join(STATE_FILE))?;
            partial.file().write_all(&serde_json::to_vec(&state)?).with_context(|| partial.cannot_write())?;
            partial.publish()?;
            self.state = state;
        }
        Ok(())
    }
}
