//! Rolling upgrades: raises the cluster's peer protocol once every member speaks the new one, and checks newcomers against it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, PEER_VERSION};
use carousel_protocol::NodeId;
use carousel_protocol::note::{Note, NoteCode};

use crate::membership::error::JoinError;
use crate::membership::probe::Probe;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

/// Pause between surveys of the members.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

impl Control {
    /// Runs until the cluster uses this build's newest protocol.
    pub(crate) async fn raise_peer_version(self: Arc<Self>) {
        let mut states = self.group.state();
        if states.wait_for(|state| state.cluster_id.is_some()).await.is_err() {
            return;
        }
        loop {
            let state = states.borrow().clone();
            if state.peer_version() >= PEER_VERSION {
                return;
            }
            if self.group.leader() == Some(self.me) {
                let versions = self.peer_versions(&state).await;
                // A member that joined during the survey has not been asked.
                let is_complete = states.borrow().members.keys().all(|node| versions.contains_key(node));
                if let Some(Some(common)) = versions.into_values().min()
                    && is_complete
                    && common > state.peer_version()
                {
                    // The next round repeats a proposal that fails.
                    let _ = self.propose(ConfigCommand::RaisePeerVersion(common)).await;
                }
            }
            tokio::time::sleep(SURVEY_INTERVAL).await;
        }
    }

    /// The newest protocol of each node that gets the config group's log; `None` if it does not answer.
    async fn peer_versions(&self, state: &ClusterState) -> BTreeMap<NodeId, Option<u16>> {
        // A removed node remains a voter until its vote has moved.
        let mut nodes = self.group.voters();
        nodes.extend(state.members.keys());
        let asked = nodes.into_iter().map(|node| async move {
            if node == self.me {
                return (node, Some(PEER_VERSION));
            }
            match ask(&self.group, node, &NodeRequest::PeerVersion, ANSWER_TIMEOUT).await {
                Ok(NodeReply::PeerVersion(version)) => (node, Some(version)),
                Ok(_) | Err(_) => (node, None),
            }
        });
        join_all(asked).await.into_iter().collect()
    }

    /// The note of `status` while an upgrade is unfinished.
    pub(crate) async fn upgrade_note(&self, state: &ClusterState) -> Option<Note> {
        let current = state.peer_version();
        if state.cluster_id.is_none() || current >= PEER_VERSION {
            return None;
        }
        let versions = self.peer_versions(state).await;
        let remaining = versions.into_iter().filter_map(|(node, version)| match version {
            Some(version) if version >= PEER_VERSION => None,
            Some(_) => Some(format!("{} (older version)", state.address_of(node))),
            None => Some(format!("{} (no answer)", state.address_of(node))),
        });
        let remaining = remaining.collect::<Vec<_>>().join(", ");
        let reason = match remaining.is_empty() {
            true => "All nodes are upgraded, and the config group has yet to confirm it".into(),
            false => format!("Upgrade or remove these nodes: {remaining}"),
        };
        Some(NoteCode::UpgradeUnfinished.saying(format!("The cluster still uses peer protocol {current}, so the features of protocol {PEER_VERSION} are off. {reason}.")))
    }
}

/// Checks that a node speaks the protocol of the cluster that it is to join. A new cluster uses the newest one.
pub(crate) fn check_newcomer(state: &ClusterState, address: &str, probe: &Probe) -> Result<(), JoinError> {
    let needed = if state.cluster_id.is_some() { state.peer_version() } else { PEER_VERSION };
    let oldest = probe.peer_protocol;
    let newest = probe.peer_protocol_max;
    if newest < needed {
        return Err(JoinError::TooOld { address: address.into(), newest, needed });
    }
    if oldest > needed {
        return Err(JoinError::TooNew { address: address.into(), oldest, needed });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_must_speak_the_protocol_of_the_cluster() {
        let cluster = |version| ClusterState {
            cluster_id: Some(NodeId([1; 20])),
            raised_peer_version: version,
            ..ClusterState::default()
        };
        let check = |state: &ClusterState, peer_protocol, peer_protocol_max| {
            check_newcomer(state, "a:1", &Probe { peer_protocol, peer_protocol_max, ..Probe::default() })
                .map_err(|error| error.to_string())
        };
        assert_eq!(check(&cluster(Some(11)), 10, 11), Ok(()));
        assert_eq!(check(&cluster(Some(11)), 11, 12), Ok(()));
        assert!(check(&cluster(Some(11)), 12, 13).unwrap_err().ends_with("Upgrade the cluster first"));
        assert!(check(&cluster(Some(12)), 10, 11).unwrap_err().ends_with("Upgrade that node first"));
        assert!(check(&ClusterState::default(), 10, 11).is_err(), "a new cluster uses the newest protocol");
    }
}
