//! Decides how long `SCAN` covers the slots that this node has given up. See [`carousel_node::scans`].

use std::sync::Arc;
use std::time::Duration;

use carousel_node::NodeView;
use carousel_runtime::clock;

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const MAP_PATIENCE: Duration = Duration::from_millis(500);
const MAP_POLL_PAUSE: Duration = Duration::from_millis(2);
/// Between two questions to the members. It is well below the pause that a scan may make.
const PAUSE: Duration = Duration::from_secs(5);
/// In a cluster that is scanned all the time, the slots are covered for this long after the last was given up.
const COVERED_MAX: Duration = Duration::from_secs(3600);

/// Whether a scan may be running that has reached this node before its map of this `version`. Until then, the node does not list the
/// slots that it gets, so the answer waits for the map.
pub(crate) async fn is_scanned_here(view: &NodeView, version: u64) -> bool {
    let until = clock::now() + MAP_PATIENCE;
    while view.map().state.version < version && clock::now() < until {
        tokio::time::sleep(MAP_POLL_PAUSE).await;
    }
    view.scans.is_scanned() || view.map().state.version < version
}

impl Control {
    pub(crate) async fn watch_scans(self: Arc<Self>) {
        let scans = &self.view.scans;
        loop {
            let Some(since) = scans.given_up_since() else {
                scans.has_given_up().await;
                continue;
            };
            if clock::now() < since + COVERED_MAX && self.is_cluster_scanned().await {
                tokio::time::sleep(PAUSE).await;
            } else {
                scans.forget_given_up(since);
            }
        }
    }

    async fn is_cluster_scanned(&self) -> bool {
        if self.view.scans.is_scanned() {
            return true;
        }
        let request = &NodeRequest::IsScanned(self.view.map().state.version);
        let is_scanned = |node| async move {
            matches!(ask(&self.group, node, request, CALL_TIMEOUT).await, Ok(NodeReply::IsScanned(true)))
        };
        join_all(self.reachable_others().into_keys().map(is_scanned)).await.contains(&true)
    }
}
