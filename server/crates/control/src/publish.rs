//! Passing the agreed state, and which members are reachable, to the shards and to INFO and CLUSTER; and beginning
//! this process' part in the cluster when the state names it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::config::{ClusterEvent, ClusterState, events_between};
use carousel_cluster::controller::incarnation_of;
use carousel_node::{MapView, NodeView, ShardSender, ToShard};
use carousel_protocol::NodeId;
use carousel_raft::ConfigGroup;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use super::activate::FoundOnDisk;
use super::functions::FunctionStore;
use super::users::UserStore;

/// How often it is looked whether all copies have caught up, after a start that lost some.
const WHOLE_INTERVAL: Duration = Duration::from_secs(1);

/// How often it is tried to note that a log has failed, on a disk that does not take the note either.
const FAILURE_INTERVAL: Duration = Duration::from_secs(5);

/// What publishing needs.
pub(super) struct Publisher {
    pub(super) group: ConfigGroup,
    pub(super) me: NodeId,
    pub(super) process: u64,
    pub(super) shards: Vec<ShardSender>,
    pub(super) view: Arc<NodeView>,
    /// The process started as a member.
    pub(super) was_member: bool,
    pub(super) functions: Arc<FunctionStore>,
    pub(super) users: Arc<UserStore>,
    /// Told when a shard's log has failed for good.
    pub(super) log_failed: Arc<Notify>,
}

impl Publisher {
    /// Publishes every new state until the config group stops; then gives back the data directory, to be closed.
    ///
    /// # Errors
    /// One line: the process' part could not begin, so it must stop.
    pub(super) async fn run(self, found: &mut FoundOnDisk) -> Result<(), String> {
        let (mut states, mut reach) = (self.group.state(), self.group.unreachable());
        self.view.cluster_stats.set_started_as_member(self.was_member);
        let mut begun = false;
        // The state whose events have been logged. A restart does not log again what happened before it.
        let mut logged: Option<Arc<ClusterState>> = (!self.was_member).then(Arc::default);
        let mut noted_whole = false;
        // That a log has failed could not be noted.
        let mut is_unnoted = false;
        let mut failure_ticks = tokio::time::interval(FAILURE_INTERVAL);
        failure_ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            let state = states.borrow_and_update().clone();
            // Before the map, so that a node that serves keys has the users and the functions too.
            self.users.publish();
            self.functions.publish();
            let unreachable = Arc::new(reach.borrow_and_update().clone());
            for shard in &self.shards {
                shard.send(ToShard::Unreachable(unreachable.clone()));
            }
            if state.members.contains_key(&self.me) || state.removed.contains(&self.me) {
                let incarnation = incarnation_of(&state, self.me, self.process);
                if let Some(incarnation) = incarnation.filter(|_| !begun) {
                    self.group.has_caught_up().await.map_err(|error| error.to_string())?;
                    noted_whole = found.begin(&self.shards, incarnation, self.was_member).await?;
                    begun = true;
                    self.view.catches_up.store(!noted_whole, Ordering::Relaxed);
                }
                // First the shards: a client that sees the new map must not be sent back by an old one.
                for shard in &self.shards {
                    shard.send(ToShard::Map { state: state.clone(), incarnation });
                }
                if begun && let Some(before) = logged.replace(state.clone()) {
                    log_events(&self.view, &before, &state);
                }
                let unreachable = std::collections::BTreeSet::clone(&unreachable);
                let view = MapView::new(state, self.me, unreachable);
                let view = view.with_registered(incarnation.is_some());
                super::pubsub::publish_map(&self.view, &self.group, self.process, view);
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return Ok(()) },
                changed = reach.changed() => if changed.is_err() { return Ok(()) },
                () = self.log_failed.notified() => is_unnoted = !found.note_sync_failure(),
                _ = failure_ticks.tick(), if is_unnoted => is_unnoted = !found.note_sync_failure(),
                () = tokio::time::sleep(WHOLE_INTERVAL), if begun && !noted_whole => {
                    if self.view.totals().copies_not_whole == 0 {
                        found.note_whole();
                        tracing::info!("this node has caught up: its copies have everything that was acknowledged");
                        noted_whole = true;
                        self.view.catches_up.store(false, Ordering::Relaxed);
                    }
                }
            }
        }
    }
}

fn log_events(view: &NodeView, before: &ClusterState, state: &ClusterState) {
    if before.version == state.version {
        return;
    }
    let events = events_between(before, state);
    view.cluster_stats.note_change(before, state, &events, super::accept::now().unix_ms);
    for event in events {
        match event {
            ClusterEvent::Notice(line) => tracing::info!("{line}"),
            ClusterEvent::Warning(line) => tracing::warn!("{line}"),
            ClusterEvent::Loss(line) => tracing::error!("{line}"),
        }
    }
}
