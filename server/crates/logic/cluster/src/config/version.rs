//! The cluster's peer protocol version, which makes rolling upgrades possible.
//!
//! A build speaks a range of versions. A cluster uses one of them, and its members send nothing that a later version added.
//! The config group's leader raises the version once every member speaks the new one. It never falls.

pub use carousel_protocol::feature::{Feature, NeedsUpgrade};

use super::{ChangeEntry, ClusterState, ConfigCommand, DatabaseChange};

/// The newest peer protocol that this build speaks.
pub const PEER_VERSION: u16 = 10;
/// The oldest one. A cluster that has stored no version uses it.
pub const PEER_VERSION_MIN: u16 = 2;

impl ClusterState {
    /// The peer protocol that the cluster uses. [`PEER_VERSION_MIN`] on a lone node, which may be about to join an older cluster.
    pub fn peer_version(&self) -> u16 {
        self.raised_peer_version.unwrap_or(PEER_VERSION_MIN)
    }

    /// Whether all members understand the feature. True on a lone node.
    pub fn supports(&self, feature: Feature) -> bool {
        self.cluster_id.is_none() || self.peer_version() >= feature.since()
    }

    /// [`Self::supports`], with the error for the client.
    ///
    /// # Errors
    /// Some member may run an older build.
    pub fn require(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        match self.supports(feature) {
            true => Ok(()),
            false => Err(NeedsUpgrade { feature, current: self.peer_version() }),
        }
    }

    pub(super) fn raise_peer_version(&mut self, version: u16) {
        self.raised_peer_version = Some(self.peer_version().max(version));
    }
}

impl ConfigCommand {
    /// The feature that the cluster must support before this command may enter its log.
    pub fn feature(&self) -> Option<Feature> {
        match self {
            // Peer protocol 2.
            Self::Create { .. }
            | Self::AddMember(_)
            | Self::Register { .. }
            | Self::TakeEpoch
            | Self::ChangeSlots { .. }
            | Self::SetPlan { .. }
            | Self::Announce { .. }
            | Self::Suspect { .. }
            | Self::Drain { .. }
            | Self::Resume { .. }
            | Self::ResetFailures { .. }
            | Self::Recover { .. }
            | Self::ForceRecovery { .. }
            | Self::SetQuorums { .. }
            | Self::ConfirmQuorum { .. }
            | Self::Reregister { .. }
            | Self::SetHostname { .. }
            | Self::ChangeMembers { .. }
            | Self::CancelPlan { .. }
            | Self::SetBandwidth(_)
            | Self::CreateSeeded { .. }
            | Self::SetHashSeed(_)
            | Self::ChangeLibraries(_) => None,
            Self::ChangeUsers(_) => Some(Feature::Users),
            Self::SetTlsPort { .. } => Some(Feature::TlsPorts),
            Self::SetShardPorts { .. } => Some(Feature::ShardPorts),
            Self::ReplaceBandwidth { .. } => Some(Feature::ConditionalBandwidth),
            Self::ChangeSettings(_) => Some(Feature::Settings),
            Self::ChangeDatabases(DatabaseChange::Begin(..) | DatabaseChange::Advance(..)) => {
                Some(Feature::Relocation)
            }
            Self::ChangeDatabases(DatabaseChange::Online(
                ChangeEntry::BeginWithRules(..) | ChangeEntry::FollowWithRules { .. },
            )) => Some(Feature::Prefixes),
            Self::ChangeDatabases(DatabaseChange::Online(ChangeEntry::BeginCourse { .. })) => {
                Some(Feature::Courses)
            }
            Self::ChangeDatabases(DatabaseChange::Online(_)) => Some(Feature::OnlineModeChange),
            Self::ChangeDatabases(_) => Some(Feature::Unsharded),
            Self::ChangeIndexes(_) => Some(Feature::Search),
            Self::SetStandIns { .. } => Some(Feature::Balance),
            Self::SetServicePorts(..) => Some(Feature::Sentinel),
            Self::Undrain { .. } => Some(Feature::Undrain),
            Self::AddWideScripts(_) => Some(Feature::GuardedScripts),
            // Their proposer has asked every member for its version.
            Self::CreateVersioned { .. }
            | Self::CreateRelocating { .. }
            | Self::CreateStandalone { .. }
            | Self::RaisePeerVersion(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::apply;
    use crate::config::testing::cluster_of_three;

    #[test]
    fn a_feature_is_refused_until_the_version_is_raised_and_the_version_never_falls() {
        assert!(ClusterState::default().supports(Feature::Users), "a lone node has every feature");
        let mut state = cluster_of_three(2);
        let error = state.require(Feature::Users).unwrap_err().to_string();
        assert!(
            error.starts_with("ACL users need peer protocol 3, but this cluster still uses 2."),
            "{error}"
        );
        apply(&mut state, &ConfigCommand::RaisePeerVersion(3));
        apply(&mut state, &ConfigCommand::RaisePeerVersion(2));
        assert_eq!((state.peer_version(), state.require(Feature::Users)), (3, Ok(())));
    }

    #[test]
    fn commands_of_protocol_2_keep_their_positions() {
        assert_eq!(postcard::to_stdvec(&ConfigCommand::SetHashSeed(7)).unwrap(), [21, 7]);
        assert_eq!(postcard::to_stdvec(&ConfigCommand::RaisePeerVersion(3)).unwrap(), [24, 3]);
    }
}
