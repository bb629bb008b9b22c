//! Tells other nodes of the published messages that this node has dropped for them.
//!
//! A loss often means that the link to that node is broken. So other members learn of it too, and tell the node in turn.

use std::sync::Arc;
use std::time::Duration;

use carousel_node::NodeView;
use carousel_node::clients::pubsub::{Loss, Missed};
use carousel_protocol::NodeId;
use carousel_runtime::clock;
use serde::{Deserialize, Serialize};

use crate::node_rpc::{NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two rounds of notices.
const PAUSE: Duration = Duration::from_millis(100);
/// How many other members are asked to pass a notice on.
const HELPERS: usize = 2;

/// A loss, as nodes tell it to each other. They have no common clock, and a delay only makes the loss seem later.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Notice {
    /// The node that has missed something.
    node: NodeId,
    missed: Missed,
    /// How long ago.
    age_ns: u64,
}

pub(crate) fn take_notice(view: &NodeView, Notice { node, missed, age_ns }: Notice) {
    // The sender's clock may be a tenth faster. Its loss must not seem older than a subscription that it concerns.
    let age_ns = age_ns - age_ns / 10;
    // A loss from before the start of this process concerns none of its subscribers.
    let loss = Loss { missed, at_ns: clock::now_ns().saturating_sub(age_ns), is_passed_on: true };
    if node != view.map().me {
        return view.pubsub.add_loss(node, loss);
    }
    if let subscribers @ 1.. = view.pubsub.disconnect_after(loss) {
        tracing::warn!(
            subscribers,
            "disconnecting subscribers, because another node could not deliver messages here"
        );
    }
}

impl Control {
    pub(crate) async fn tell_of_lost_messages(self: Arc<Self>) {
        loop {
            let losses = self.view.pubsub.take_losses().await;
            join_all(losses.into_iter().map(|(node, loss)| self.tell_of_loss(node, loss))).await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn tell_of_loss(&self, node: NodeId, mut loss: Loss) {
        let map = self.view.map();
        let is_reachable = |member: &NodeId| !map.unreachable.contains(member);
        if map.member(node).is_none() || is_reachable(&node) && self.send_notice(node, node, loss).await {
            return;
        }
        if !loss.is_passed_on {
            let others = map.state.members.keys().copied().filter(|member| ![self.me, node].contains(member));
            let told =
                others.filter(is_reachable).take(HELPERS).map(|helper| self.send_notice(helper, node, loss));
            loss.is_passed_on = join_all(told).await.contains(&true);
        }
        self.view.pubsub.add_loss(node, loss);
    }

    /// Returns whether `receiver` has answered.
    async fn send_notice(&self, receiver: NodeId, node: NodeId, loss: Loss) -> bool {
        let notice = Notice { node, missed: loss.missed, age_ns: clock::now_ns().saturating_sub(loss.at_ns) };
        ask(&self.group, receiver, &NodeRequest::LostMessages(notice), CALL_TIMEOUT).await.is_ok()
    }
}
