//! Tells the other members of this node's subscriptions, with one task for each.

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_node::NodeView;
use carousel_node::clients::pubsub::Progress;
use carousel_protocol::NodeId;
use carousel_raft::ConfigGroup;

use crate::node_rpc::{NodeReply, NodeRequest, ask};

/// Subscribers stop waiting for a node that has not answered within this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often a node with subscribers checks that the other one still knows them. A restart of that node also causes a check.
const CHECK_PAUSE: Duration = Duration::from_secs(5);

/// Whether some port stands for the whole cluster.
pub(super) fn is_needed(state: &ClusterState) -> bool {
    let relays = |node: &NodeId| {
        [false, true].into_iter().any(|is_tls| state.service_ports_of(*node, is_tls).proxy != 0)
    };
    state.members.keys().any(relays)
}

/// Updates one member.
pub(super) struct Exporter {
    pub(super) view: Arc<NodeView>,
    pub(super) group: ConfigGroup,
    pub(super) process: u64,
    pub(super) node: NodeId,
    pub(super) progress: Arc<Progress>,
}

impl Exporter {
    pub(super) async fn run(self) {
        let pubsub = &self.view.pubsub;
        while self.is_member() && !is_needed(&self.view.map().state) {
            self.progress.wake.notified().await;
        }
        let mut number = 1;
        while self.is_member()
            && let Some((update, version)) = pubsub.next_update(self.node, self.process, number)
        {
            number += 1;
            if !self.send(&NodeRequest::Subscriptions(update)).await {
                pubsub.start_over(self.node);
            } else if version.is_some() {
                self.progress.confirmed.send_replace(version);
                self.until_due().await;
            }
        }
    }

    fn is_member(&self) -> bool {
        self.view.pubsub.is_exported_by(self.node, &self.progress)
    }

    async fn until_due(&self) {
        let woken = self.progress.wake.notified();
        if self.view.pubsub.client_count() == 0 {
            woken.await;
        } else {
            let _ = tokio::time::timeout(CHECK_PAUSE, woken).await;
        }
    }

    /// Repeats an update until the node answers. Returns whether the node has accepted it.
    async fn send(&self, request: &NodeRequest) -> bool {
        while self.is_member() {
            if let Ok(NodeReply::Published(is_accepted)) =
                ask(&self.group, self.node, request, CALL_TIMEOUT).await
            {
                return is_accepted;
            }
            self.progress.confirmed.send_replace(None);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        false
    }
}
