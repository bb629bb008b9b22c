//! The password of a cluster from before 0.7.0.
//!
//! Under `server-scope cluster`, those versions kept the password in the user `default`, and ignored the nodes' `requirepass`. A node's
//! file may therefore have a password that was replaced long ago. An empty stored `requirepass` keeps that line out of force.

use crate::config::{ClusterState, StoredSetting};

/// From this protocol on, the password does not depend on `server-scope`.
const STORED_PASSWORD_PROTOCOL: u16 = 11;

/// The setting that an older state stands for. It decides who may log in while a node waits for the migration.
pub(in crate::config) fn implied_password(state: &ClusterState) -> Option<(&'static str, StoredSetting)> {
    if state.peer_version() >= STORED_PASSWORD_PROTOCOL {
        return None;
    }
    let scope = state.settings.get("server-scope").filter(|scope| scope.value == "cluster")?;
    Some(("requirepass", StoredSetting { value: String::new(), version: scope.version }))
}

/// Stores that setting, if the state is about to rise to a protocol that no longer implies it.
pub(in crate::config) fn store_implied_password(state: &mut ClusterState, new_protocol: u16) {
    if new_protocol >= STORED_PASSWORD_PROTOCOL
        && let Some((name, setting)) = implied_password(state)
    {
        state.settings.insert(name.into(), setting);
    }
}
