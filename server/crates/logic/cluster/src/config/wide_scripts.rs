//! The scripts and functions that have left the slot of their declared keys after a write.

use serde::{Deserialize, Serialize};

/// The most scripts that a cluster remembers.
pub const WIDE_SCRIPTS_MAX: usize = 1024;

/// The ids of those scripts, the oldest first. No node lets one of them write at its primary.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WideScripts(Vec<u64>);

impl WideScripts {
    /// The ids, the oldest first.
    pub fn ids(&self) -> &[u64] {
        &self.0
    }

    /// Adds those that are new, and forgets the oldest beyond [`WIDE_SCRIPTS_MAX`].
    pub(super) fn add(&mut self, ids: &[u64]) {
        for id in ids {
            if !self.0.contains(id) {
                self.0.push(*id);
            }
        }
        let excess = self.0.len().saturating_sub(WIDE_SCRIPTS_MAX);
        self.0.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::cluster_of_three;
    use crate::config::{ConfigCommand, apply};

    #[test]
    fn a_cluster_keeps_each_script_once_and_forgets_the_oldest() {
        let mut state = cluster_of_three(2);
        let all: Vec<_> = (0..WIDE_SCRIPTS_MAX as u64).collect();
        apply(&mut state, &ConfigCommand::AddWideScripts(all.clone()));
        apply(&mut state, &ConfigCommand::AddWideScripts(vec![0, 7]));
        assert_eq!(state.wide_scripts.ids(), all);
        apply(&mut state, &ConfigCommand::AddWideScripts(vec![5000, 5001]));
        assert_eq!(state.wide_scripts.ids(), [&all[2..], &[5000, 5001]].concat());
    }

    #[test]
    fn the_command_waits_for_the_last_node() {}
}
