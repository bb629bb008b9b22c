//! Finds what is wrong with this node, and collects what is wrong with all.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_cluster::controller::{Acks, Condition, Fault, STALL_NS};
use carousel_cluster::quorum::effective;
use carousel_node::health::Problem;
use carousel_node::liveness::ShardLiveness;
use carousel_protocol::admin::{DownRange, HealthReport, NodeProblem, Status};
use carousel_protocol::{NodeId, SlotId};
use carousel_runtime::cadence::next_tick;
use carousel_runtime::clock;

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::{join_all, spawn};

const INTERVAL: Duration = Duration::from_millis(100);
/// A sync or an event-loop iteration of this length makes the node [slow](Acks::is_slow), for so long after its end.
const SLOW: Duration = Duration::from_millis(500);
const SLOW_FOR: Duration = Duration::from_secs(1);
/// How often the node checks that its data directory is still there.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(1);

impl Control {
    fn disk_fault(&self) -> Option<Fault> {
        let syncing_for = self.view.syncing_for().max(self.group.syncing_for());
        let has_long_write = || self.view.liveness.shards().iter().any(ShardLiveness::is_writing);
        if self.view.shards.iter().any(|shard| shard.log_full.get() > 0) || self.group.lacks_space() {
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
            acks: Acks {
                stalled: self.view.health.stalled_replicas(),
                is_slow: self.view.health.is_slow.load(Ordering::Relaxed),
            },
            ..Condition::default()
        }
    }

    fn is_slow(&self) -> bool {
        self.view.syncing_for() >= SLOW
            || self
                .view
                .liveness
                .shards()
                .iter()
                .any(|shard| shard.stalled_for() >= SLOW || shard.is_writing())
    }

    /// The reachable members whose missing acknowledgements keep this node below the write quorum of one of its replica sets.
    fn awaited_replicas(&self) -> BTreeSet<NodeId> {
        let map = self.view.map();
        let stalled = self.view.health.stalled_replicas();
        if stalled.is_subset(&map.unreachable) {
            return BTreeSet::new();
        }
        let misses_quorum = |set: &&Vec<NodeId>| {
            let copies = set.iter().filter(|node| !stalled.contains(node)).count();
            set.contains(&self.me) && copies < effective(map.state.write_quorum, set.len())
        };
        let members = map.state.slots.runs().iter().map(|run| &run.replicas).filter(misses_quorum).flatten();
        members.copied().filter(|node| stalled.contains(node) && !map.unreachable.contains(node)).collect()
    }

    /// Notices when the data directory has been emptied, removed or unmounted. The logs then go to files that no start will find.
    async fn watch_directory(self: Arc<Self>, is_gone: Arc<AtomicBool>) {
        loop {
            next_tick(DIRECTORY_INTERVAL).await;
            let files = ["node-id", "layout"].map(|name| self.view.settings().dir.join(name));
            let was_logged = self.checkpoints.is_logged();
            let check = move || was_logged && files.iter().any(|file| !file.exists());
            is_gone.store(tokio::task::spawn_blocking(check).await.unwrap_or(false), Ordering::Relaxed);
        }
    }

    /// Publishes this node's problems, and logs when they begin and end.
    pub(crate) async fn watch_problems(self: Arc<Self>) {
        let health = &self.view.health;
        let mut slow_until = Duration::ZERO;
        let is_directory_gone = Arc::new(AtomicBool::new(false));
        spawn(self.clone().watch_directory(is_directory_gone.clone()));
        loop {
            let time = clock::now();
            if self.view.map().registered && self.view.cluster_stats.started_as_member() == Some(true) {
                health.rejoined_at.get_or_init(|| time);
            }
            if self.is_slow() {
                slow_until = time + SLOW_FOR;
            }
            health.is_slow.store(time < slow_until, Ordering::Relaxed);
            let outdated = health.is_map_outdated.load(Ordering::Relaxed).then_some(Fault::MapOutdated);
            let mut now = Vec::from_iter(self.disk_fault().or(outdated).map(Problem::Fault));
            now.extend(self.group.broken_links().into_iter().map(Problem::LinkBroken));
            now.extend(health.is_repairing.load(Ordering::Relaxed).then_some(Problem::Repairing));
            now.extend(self.awaited_replicas().into_iter().map(Problem::NoCommits));
            if self.checkpoints.is_logged()
                && (is_directory_gone.load(Ordering::Relaxed)
                    || health.has_lost_files.load(Ordering::Relaxed))
            {
                now.push(Problem::FilesLost);
            }
            let before = std::mem::replace(&mut *health.problems.lock(), now.clone());
            // The log and the repair write lines of their own.
            let is_logged =
                |problem: &&Problem| !matches!(problem, Problem::Fault(Fault::DiskFull) | Problem::Repairing);
            for problem in now.iter().filter(is_logged).filter(|problem| !before.contains(problem)) {
                tracing::warn!("{}. {}", problem.summary(), remedy(*problem, &self.view.map().state));
            }
            for problem in before.iter().filter(is_logged).filter(|problem| !now.contains(problem)) {
                tracing::info!("resolved: {}", problem.summary());
            }
            next_tick(INTERVAL).await;
        }
    }

    /// Adds the problems of these nodes, and the slots that lack a copy. The nodes have just published their figures for the report.
    ///
    /// The links of a node that is `starting` have been silent because it was down, which says nothing about the network.
    pub(crate) async fn add_problems(
        &self,
        health: &mut HealthReport,
        nodes: Vec<NodeId>,
        starting: &BTreeSet<NodeId>,
        timeout: Duration,
    ) {
        let state = self.group.state().borrow().clone();
        let replies =
            join_all(nodes.iter().map(|node| ask(&self.group, *node, &NodeRequest::Problems, timeout))).await;
        let mut lacking = Vec::new();
        let mut reported = Vec::new();
        for (&node, reply) in nodes.iter().zip(replies) {
            let Ok(NodeReply::Problems(problems, slots)) = reply else { continue };
            lacking.push(slots);
            add_slots_without_commits(&mut health.report.status, &state, node, &problems, &nodes);
            reported.extend(problems.into_iter().map(|problem| (node, problem)));
        }
        let is_explained = |node: NodeId| {
            starting.contains(&node)
                || health.failed_logs.contains(&node.to_string())
                || reported
                    .iter()
                    .any(|(of, problem)| *of == node && !matches!(problem, Problem::LinkStalled(_)))
        };
        for &(reporter, problem) in &reported {
            let (node, problem) = match problem {
                Problem::LinkStalled(to)
                    if !nodes.contains(&to) || is_explained(to) || is_explained(reporter) =>
                {
                    continue;
                }
                Problem::NoCommits(to) | Problem::LinkBroken(to)
                    if starting.contains(&to) && nodes.contains(&to) =>
                {
                    continue;
                }
                Problem::LinkStalled(to) => (to, Problem::LinkStalled(reporter)),
                _ => (reporter, problem),
            };
            let mut shown = NodeProblem::default();
            shown.node = node.to_string();
            shown.kind = problem.kind().into();
            shown.text = format!("{}: {}.", self.address_of(node), problem.summary());
            shown.remedy = format!("{}.", remedy(problem, &state));
            if let Problem::LinkBroken(other) = problem {
                shown.unreached = Some(other.to_string());
            }
            health.problems.push(shown);
        }
        let uncounted =
            state.slots.runs().iter().filter(|run| run.recovering || !nodes.contains(&run.primary()));
        health.slots_lacking_copy =
            uncounted.map(|run| run.len() as u32).chain(lacking).sum::<u32>().min(SlotId::COUNT.into());
    }
}

/// Counts the slots of `primary` as down if too few of the `answering` nodes acknowledge their writes.
fn add_slots_without_commits(
    status: &mut Status,
    state: &ClusterState,
    primary: NodeId,
    problems: &[Problem],
    answering: &[NodeId],
) {
    let is_awaited = |node: &NodeId| problems.contains(&Problem::NoCommits(*node));
    for run in state
        .slots
        .runs()
        .iter()
        .filter(|run| run.primary() == primary && run.replicas.iter().any(is_awaited))
    {
        let first = run.first.get();
        let last = run.last.get();
        let copies = run.replicas.iter().filter(|node| answering.contains(node) && !is_awaited(node)).count();
        let is_listed = status.slots_down.iter().any(|down| down.first <= last && first <= down.last);
        if copies < effective(state.write_quorum, run.replicas.len()) && !is_listed {
            let reason = format!(
                "too few replicas acknowledge the writes of its primary {}",
                state.address_of(primary)
            );
            match status.slots_down.last_mut() {
                Some(range) if range.last + 1 == first && range.reason == reason => range.last = last,
                _ => status.slots_down.push(DownRange { first, last, reason }),
            }
            status.slots_served -= run.len() as u32;
        }
    }
    status.slots_down.sort_by_key(|range| range.first);
}

/// What to do.
fn remedy(problem: Problem, state: &ClusterState) -> String {
    let advice = match problem {
        Problem::Fault(Fault::DiskFull) => "Free space or delete keys",
        Problem::Fault(Fault::DiskStalled) => "Check the disk and its load",
        Problem::Fault(Fault::MapOutdated) => "Check the disk, and the link from the config leader",
        Problem::LinkBroken(other) => {
            &format!("Other nodes reach {}: check the network between the two", state.address_of(other))
        }
        Problem::NoCommits(other) => &format!(
            "{} runs but acknowledges nothing: check its disk, and that long packets pass between the two (MTU)",
            state.address_of(other)
        ),
        Problem::LinkStalled(primary) => &format!(
            "It acknowledges no records of {}. If that lasts, check that long packets pass between the two (MTU)",
            state.address_of(primary)
        ),
        Problem::FilesLost => {
            "The data directory is damaged or gone, and a restart would lose what only this node has. Take a backup first"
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
    advice.to_owned()
}
