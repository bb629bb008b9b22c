//! The settings that are stored once for all nodes. The proposer has checked their names and values.
//!
//! A command stores a value unconditionally. An edited line of a node's file is usually one of many, because operators edit all files
//! and restart the nodes in turn. Only the first of them may count, or a late restart would undo a newer change.

use std::collections::BTreeMap;

use carousel_protocol::NodeId;
use serde::{Deserialize, Serialize};

use super::{ClusterState, migrate};

/// How many edits of each setting are remembered.
const TAKEN_LINES_MAX: usize = 16;

/// The stored value of a setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredSetting {
    /// As `CONFIG GET` shows it. Of a password, its digest.
    pub value: String,
    /// The version of the state that stored it. Storing the same value again makes the nodes apply it again.
    pub version: u64,
}

/// New values by name. `None` removes a stored value.
pub type SettingEdits = BTreeMap<String, Option<String>>;

/// A line that has changed in a node's file or flags.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LineEdit {
    /// The setting.
    pub name: String,
    /// Its new value.
    pub value: String,
    /// The version of the last taken edit that the node's file had before, or 0.
    pub since: u64,
}

/// An edit that has counted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TakenLine {
    /// The value.
    pub value: String,
    /// The version of the state that stored it.
    pub version: u64,
    /// The node whose file had it first.
    pub node: NodeId,
}

impl ClusterState {
    /// The stored settings, by name.
    pub fn stored_settings(&self) -> impl Iterator<Item = (&str, StoredSetting)> {
        let stored = self.settings.iter().map(|(name, stored)| (name.as_str(), stored.clone()));
        stored.chain(migrate::implied_password(self))
    }

    /// The last edit that has given a setting this value.
    pub fn last_taken_line(&self, name: &str, value: &str) -> Option<&TakenLine> {
        self.taken_lines.get(name)?.iter().rfind(|taken| taken.value == value)
    }

    /// Whether the cluster has taken the same edit already.
    pub fn has_taken(&self, edit: &LineEdit) -> bool {
        self.last_taken_line(&edit.name, &edit.value).is_some_and(|taken| taken.version > edit.since)
    }

    pub(super) fn change_settings(&mut self, edits: &SettingEdits) {
        for (name, value) in edits {
            match value {
                Some(value) => self.store_setting(name, value),
                None => drop(self.settings.remove(name)),
            }
        }
    }

    pub(super) fn take_lines(&mut self, node: NodeId, edits: &[LineEdit]) {
        for edit in edits {
            if self.has_taken(edit) {
                continue;
            }
            self.store_setting(&edit.name, &edit.value);
            let taken = self.taken_lines.entry(edit.name.clone()).or_default();
            if taken.len() == TAKEN_LINES_MAX {
                taken.remove(0);
            }
            taken.push(TakenLine { value: edit.value.clone(), version: self.version, node });
        }
    }

    fn store_setting(&mut self, name: &str, value: &str) {
        self.settings.insert(name.into(), StoredSetting { value: value.into(), version: self.version });
    }
}
