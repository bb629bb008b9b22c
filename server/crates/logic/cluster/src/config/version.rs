//! The cluster's peer protocol, which makes rolling upgrades possible.
//!
//! A build speaks the protocol of the last release, and its own if that is newer. A cluster uses one of them, and its members send
//! nothing that a later one added. The config group's leader raises the protocol once every member speaks the new one. It never falls.
//!
//! Each check of the new protocol is a named method here. The next release deletes them.

use super::{ClusterState, migrate};

/// The newest peer protocol that this build speaks.
pub const PEER_VERSION: u16 = 12;
/// The oldest one: that of the last release. [`migrate`] brings an older cluster up to it.
pub const PEER_VERSION_MIN: u16 = 11;

impl ClusterState {
    /// The peer protocol that the cluster uses. [`PEER_VERSION_MIN`] on a lone node, which may be about to join a cluster of the
    /// last release.
    pub fn peer_version(&self) -> u16 {
        match self.cluster_id {
            Some(_) => self.raised_peer_version.unwrap_or(migrate::UNSTORED_PROTOCOL),
            None => PEER_VERSION_MIN,
        }
    }

    /// Whether members send a listing of locks as it is, and not in the form of the last release.
    pub fn sends_whole_listings(&self) -> bool {
        self.peer_version() >= 12
    }

    /// Whether calls travel on the connections between lanes. In the last release, each pair of shards has its own.
    pub fn sends_calls_on_lanes(&self) -> bool {
        self.peer_version() >= 12
    }

    pub(super) fn raise_peer_version(&mut self, version: u16) {
        migrate::store_implied_password(self, version);
        self.raised_peer_version = Some(self.peer_version().max(version));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::cluster_of_three;
    use crate::config::{ConfigCommand, apply};

    #[test]
    fn the_protocol_never_falls() {
        let mut state = cluster_of_three(2);
        apply(&mut state, &ConfigCommand::RaisePeerVersion(PEER_VERSION));
        apply(&mut state, &ConfigCommand::RaisePeerVersion(PEER_VERSION - 1));
        assert_eq!(state.peer_version(), PEER_VERSION);
    }
}
