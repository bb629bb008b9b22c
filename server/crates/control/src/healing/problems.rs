//! Finds what is wrong with this node, and collects what is wrong with all.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_cluster::controller::{Condition, Fault, STALL_NS};
use carousel_node::health::Problem;
use carousel_node::liveness::ShardLiveness;
use carousel_protocol::admin::{HealthReport, NodeProblem};
use carousel_protocol::{NodeId, SlotId};
use carousel_runtime::cadence::next_tick;
use futures::future::join_all;

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;

const INTERVAL: Duration = Duration::from_millis(100);

impl Control {
    fn disk_fault(&self) -> Option<Fault> {
        let syncing_for = self.view.syncing_for().max(self.group.syncing_for());
        let has_long_write = || self.view.liveness.shards().iter().any(ShardLiveness::is_writing);
        if self.view.shards.iter().any(|shard| shard.log_full.get() > 0) {
            Some(Fault::DiskFull)
        } else {
            (syncing_for >= Duration::from_nanos(STALL_NS) && !has_long_write()).then_some(Fault::DiskStalled)
        }
    }

    /// See [`carousel_cluster::controller::LocalNode::condition`].
    pub(crate) fn condition(&self) -> Condition {
        Condition {
            fault: self.disk_fault(),
            lacks_writes: self.view.shards.iter().any(|shard| shard.copies_not_whole.get() > 0),
            is_behind: self.view.shards.iter().any(|shard| shard.copies_behind.get() > 0),
            ..Condition::default()
        }
    }

    /// Publishes this node's problems, and logs when they begin and end.
    pub(crate) async fn watch_problems(self: Arc<Self>) {
        let health = &self.view.health;
        loop {
            let outdated = health.is_map_outdated.load(Ordering::Relaxed).then_some(Fault::MapOutdated);
            let mut now = Vec::from_iter(self.disk_fault().or(outdated).map(Problem::Fault));
            now.extend(self.group.broken_links().into_iter().map(Problem::LinkBroken));
            now.extend(health.is_repairing.load(Ordering::Relaxed).then_some(Problem::Repairing));
            let before = std::mem::replace(&mut *health.problems.lock(), now.clone());
            // The log and the repair write lines of their own.
            let is_logged =
                |problem: &&Problem| !matches!(problem, Problem::Fault(Fault::DiskFull) | Problem::Repairing);
            for problem in now.iter().filter(is_logged).filter(|problem| !before.contains(problem)) {
                tracing::warn!("{}", describe(*problem, &self.view.map().state));
            }
            for problem in before.iter().filter(is_logged).filter(|problem| !now.contains(problem)) {
                tracing::info!("resolved: {}", problem.summary());
            }
            next_tick(INTERVAL).await;
        }
    }

    /// Adds the problems of these nodes, and the slots that lack a copy. The nodes have just published their figures for the report.
    pub(crate) async fn add_problems(
        &self,
        health: &mut HealthReport,
        nodes: Vec<NodeId>,
        timeout: Duration,
    ) {
        let state = self.group.state().borrow().clone();
        let replies =
            join_all(nodes.iter().map(|node| ask(&self.group, *node, &NodeRequest::Problems, timeout))).await;
        let mut lacking = vec![0; nodes.len()];
        for ((node, reply), lacking) in nodes.iter().zip(replies).zip(&mut lacking) {
            let Ok(NodeReply::Problems(problems, slots)) = reply else { continue };
            *lacking = slots;
            let address = if state.members.contains_key(node) {
                state.address_of(*node)
            } else {
                self.view.own_address()
            };
            health.problems.extend(problems.into_iter().map(|problem| {
                let mut shown = NodeProblem::default();
                (shown.node, shown.kind) = (node.to_string(), problem.kind().into());
                shown.text = format!("{address}: {}", describe(problem, &state));
                shown
            }));
        }
        let uncounted =
            state.slots.runs().iter().filter(|run| run.recovering || !nodes.contains(&run.primary()));
        health.slots_lacking_copy =
            uncounted.map(|run| run.len() as u32).chain(lacking).sum::<u32>().min(SlotId::COUNT.into());
    }
}

/// What is wrong, and what to do.
fn describe(problem: Problem, state: &ClusterState) -> String {
    let advice = match problem {
        Problem::Fault(Fault::DiskFull) => "Free space or delete keys",
        Problem::Fault(Fault::DiskStalled) => "Check the disk and its load",
        Problem::Fault(Fault::MapOutdated) => "Check the disk, and the link from the config leader",
        Problem::LinkBroken(other) => {
            &format!("Other nodes reach {}: check the network between the two", state.address_of(other))
        }
        Problem::Repairing if state.cluster_id.is_none() => {
            "Start the other nodes. If it was the only voter, run 'recover-config --accept-data-loss' on another node"
        }
        Problem::Repairing if state.slots.runs().iter().any(|run| run.recovering) => {
            "They are in damaged/ in its data directory. If slots stay down, too few intact copies are left: start the missing \
             nodes, or run 'failover --accept-data-loss' and restore what is missing from a backup"
        }
        Problem::Repairing => {
            "Keep the other nodes running until they have refilled it. If it lacks the space, move the files out of damaged/"
        }
    };
    format!("{}. {advice}", problem.summary())
}
