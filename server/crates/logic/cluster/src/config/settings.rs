//! The settings that are stored once for all nodes. The proposer has checked their names and values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ClusterState;

/// The stored value of a setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredSetting {
    /// As `CONFIG GET` shows it.
    pub value: String,
    /// The version of the state that stored it. Storing the same value again makes the nodes apply it again.
    pub version: u64,
}

/// New values by name. `None` removes a stored value.
pub type SettingEdits = BTreeMap<String, Option<String>>;

impl ClusterState {
    pub(super) fn change_settings(&mut self, edits: &SettingEdits) {
        for (name, value) in edits {
            match value.clone() {
                Some(value) => {
                    self.settings.insert(name.clone(), StoredSetting { value, version: self.version })
                }
                None => self.settings.remove(name),
            };
        }
    }
}
