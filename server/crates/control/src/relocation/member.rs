//! What each node does for the coordinator of a relocation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, Relocation, RelocationStage};
use carousel_node::{MapView, NodeView, ShardSender, ToShard};
use carousel_shard::relocation::Coordination;
use futures::channel::oneshot;
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

const POLL: Duration = Duration::from_millis(1);
/// How long a drain waits for the clients of other databases, which may just have selected those.
const BYSTANDERS_PATIENCE: Duration = Duration::from_millis(50);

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
    let arrived = async {
        while view.map().state.version < question.version {
            sleep(POLL).await;
        }
    };
    timeout(super::ANSWER_TIMEOUT, arrived).await.ok()?;
    match question.task {
        Task::Report => {}
        Task::Drain(patience) => drop(timeout(patience, drain(view, shards)).await),
        Task::Sync if !view.settings().appendonly => {}
        Task::Sync => {
            let sync = |shard: &ShardSender| {
                let (reply, synced) = oneshot::channel();
                shard.send(ToShard::Sync(reply));
                synced
            };
            try_join_all(shards.iter().map(sync)).await.ok()?;
        }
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

/// Waits for the requests that clients have begun before the map that is published now.
async fn drain(view: &NodeView, shards: &[ShardSender]) {
    // A thread answers between two batches, and its next batch sees that map.
    join_all(shards.iter().map(|shard| shard.ask(|_| ()))).await;
    let closed = view.map().state.databases.closed.clone();
    let began = Instant::now();
    for client in view.clients().all() {
        let matters = || {
            view.clients().get(client.id).is_some()
                && (closed.contains(&client.database_number()) || began.elapsed() < BYSTANDERS_PATIENCE)
        };
        for requests in [&client.awaited, &client.relayed] {
            let period = requests.period();
            while period.is_some() && requests.period() == period && matters() {
                sleep(POLL).await;
            }
        }
    }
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
