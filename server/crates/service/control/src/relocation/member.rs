//! What each node does for the coordinator of a relocation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, Relocation, RelocationStage};
use carousel_node::{MapView, NodeView, ShardSender};
use carousel_shard::relocation::Coordination;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::mode_change::member::{await_version, drain, sync_logs};

/// A task, to be done once the node has this version of the state. The answer is its [`Coordination`] afterwards.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Question {
    pub(super) version: u64,
    pub(super) task: Task,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Task {
    /// Only answer.
    Report,
    /// Wait, for at most so long, until the requests that began with an earlier state have ended.
    Drain(Duration),
    /// Sync the logs.
    Sync,
}

/// `None` if the state has not arrived in time, or a log has failed.
pub(crate) async fn answer(
    view: &NodeView,
    shards: &[ShardSender],
    question: Question,
) -> Option<Coordination> {
    await_version(view, question.version).await?;
    match question.task {
        Task::Report => {}
        Task::Drain(patience) => drop(timeout(patience, drain(view, shards)).await),
        Task::Sync => sync_logs(view, shards).await?,
    }
    coordination_here(shards).await
}

pub(super) async fn coordination_here(shards: &[ShardSender]) -> Option<Coordination> {
    let mut all = Coordination::default();
    for shard in shards {
        all.merge(shard.ask(|core| Coordination::of(&core.tables)).await.ok()?);
    }
    Some(all)
}

/// Holds back all requests on keys of a lone node, until it has a cluster's map or this is dropped. A request that began on
/// a lone node could otherwise end on a member, which refuses keys of several slots.
pub(crate) struct HeldRequests<'a>(&'a NodeView);

impl<'a> HeldRequests<'a> {
    pub(crate) async fn begin(view: &'a NodeView, shards: &[ShardSender], numbers: &BTreeSet<u16>) -> Self {
        let map = view.map();
        if !map.joined() {
            let mut state = ClusterState::default();
            state.databases.closed.clone_from(numbers);
            state.databases.relocation = Some(Relocation::new(map.me, RelocationStage::Switching));
            view.map.publish(MapView::new(Arc::new(state), map.me, BTreeSet::new()));
            let _ = timeout(super::READS_PATIENCE, drain(view, shards)).await;
        }
        Self(view)
    }
}

impl Drop for HeldRequests<'_> {
    fn drop(&mut self) {
        let map = self.0.map();
        if !map.joined() {
            self.0.map.publish(MapView::lone(map.me));
        }
    }
}
