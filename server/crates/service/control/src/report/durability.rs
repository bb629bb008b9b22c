//! What `status` says of the disks: what an acknowledged write survives, and whose disk is slow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_cluster::quorum::effective;
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_protocol::admin::{Durability, HealthReport, NodeProblem};
use carousel_protocol::note::NoteCode;
use carousel_runtime::cadence::next_tick;
use carousel_settings::AppendFsync;
use serde::{Deserialize, Serialize};

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_millis(500);
/// A disk is slow if its median sync takes this long.
const SLOW: Duration = Duration::from_millis(100);
/// From this median on, a disk is also slow if it takes so many times as long as the median node's.
const SLOW_BESIDE_OTHERS: Duration = Duration::from_millis(15);
const TIMES_OTHERS: u32 = 8;

/// When a node's log gets to its disk, from the weakest to the strictest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
enum Logging {
    Off,
    Unsynced,
    EverySecond,
    Always,
}

/// A node's answer to [`NodeRequest::Disk`].
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct DiskReport {
    logging: Logging,
    /// See [`carousel_node::metrics::SyncTimes::recent_median`].
    median_sync: Option<Duration>,
}

impl DiskReport {
    pub(crate) fn of(view: &NodeView) -> Self {
        let settings = view.settings();
        let logging = match settings.appendfsync {
            _ if !settings.appendonly => Logging::Off,
            AppendFsync::No => Logging::Unsynced,
            AppendFsync::EverySec => Logging::EverySecond,
            AppendFsync::Always => Logging::Always,
        };
        Self { logging, median_sync: view.sync_times.recent_median() }
    }
}

/// Runs as long as the control thread.
pub(crate) async fn sample_sync_times(view: Arc<NodeView>) {
    loop {
        view.sync_times.sample();
        next_tick(Duration::from_secs(1)).await;
    }
}

impl Control {
    /// The reports of this node, and of the members that answer.
    pub(super) async fn disk_reports(&self, state: &ClusterState) -> BTreeMap<NodeId, DiskReport> {
        let others = state.members.keys().filter(|node| **node != self.me);
        let asked = others.map(|&node| async move {
            match ask(&self.group, node, &NodeRequest::Disk, TIMEOUT).await {
                Ok(NodeReply::Disk(report)) => Some((node, report)),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().chain([(self.me, DiskReport::of(&self.view))]).collect()
    }

    /// Adds what the reports show.
    pub(super) fn add_durability(
        &self,
        health: &mut HealthReport,
        state: &ClusterState,
        reports: &BTreeMap<NodeId, DiskReport>,
    ) {
        for (node, report) in reports {
            health.sync_us.extend(report.median_sync.map(|time| (node.to_string(), time.as_micros() as u64)));
        }
        let policies = || reports.values().map(|report| report.logging);
        let copies =
            state.slots.runs().iter().map(|run| effective(state.write_quorum, run.replicas.len())).min();
        health.durability = policies().min().map(|weakest| promise(weakest, copies.unwrap_or(1)));
        let has_durable_member = policies().any(|logging| logging == Logging::Always);
        for (node, _) in
            reports.iter().filter(|(_, report)| has_durable_member && report.logging == Logging::Off)
        {
            let mut problem = NodeProblem::default();
            problem.node = node.to_string();
            problem.kind = "no-log".into();
            problem.text = format!(
                "{}: it keeps no log, but its copies count towards the write quorum.",
                self.address_of(*node)
            );
            problem.remedy = "Restart it with appendonly yes.".into();
            health.problems.push(problem);
        }
        for (node, median) in slow_disks(reports) {
            health.add_note(NoteCode::SlowDisk.saying(format!(
                "The disk of {} is slow: half of its syncs take {} ms or more. Writes wait for it whenever they need its copy.",
                self.address_of(node),
                median.as_millis()
            )));
        }
    }
}

/// What a write survives that so many nodes have logged like this.
fn promise(logging: Logging, copies: usize) -> Durability {
    let nodes = match copies {
        1 => "1 node".into(),
        _ => format!("{copies} nodes"),
    };
    let mut promise = Durability::default();
    promise.copies = copies as u8;
    promise.survives_power_loss = logging == Logging::Always;
    promise.text = match logging {
        Logging::Always => format!(
            "an acknowledged write is on disk at {nodes}, and survives a power loss of all nodes (appendfsync always)"
        ),
        Logging::EverySecond => format!(
            "an acknowledged write survives crashes, but a power loss of {nodes} can take the last second (appendfsync everysec)"
        ),
        Logging::Unsynced => format!(
            "an acknowledged write survives crashes, but a power loss of {nodes} can take what the kernel has not written (appendfsync no)"
        ),
        Logging::Off => format!(
            "an acknowledged write may be only in memory, and a crash of {nodes} can take it (appendonly no)"
        ),
    };
    promise
}

/// The nodes with slow disks, each with its median.
fn slow_disks(reports: &BTreeMap<NodeId, DiskReport>) -> Vec<(NodeId, Duration)> {
    let medians: Vec<_> =
        reports.iter().filter_map(|(node, report)| Some((*node, report.median_sync?))).collect();
    let mut sorted: Vec<_> = medians.iter().map(|(_, median)| *median).collect();
    sorted.sort_unstable();
    let typical = sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default();
    let limit = (typical * TIMES_OTHERS).clamp(SLOW_BESIDE_OTHERS, SLOW);
    medians.into_iter().filter(|(_, median)| *median >= limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow_ones(medians_ms: &[Option<u64>]) -> Vec<u8> {
        let report = |ms: &Option<u64>| DiskReport {
            logging: Logging::Always,
            median_sync: ms.map(Duration::from_millis),
        };
        let reports = (0..).map(|n| NodeId([n; 20])).zip(medians_ms.iter().map(report)).collect();
        slow_disks(&reports).into_iter().map(|(node, _)| node.0[0]).collect()
    }

    #[test]
    fn a_disk_is_slow_by_itself_or_beside_the_others() {
        assert_eq!(slow_ones(&[Some(1), Some(20), Some(1)]), [1]);
        assert_eq!(slow_ones(&[Some(20), None, Some(1)]), [0]);
        assert_eq!(slow_ones(&[Some(300); 2]), [0, 1]);
        for usual in [&[Some(20); 3][..], &[Some(0), Some(10), Some(0)], &[Some(20)], &[None]] {
            assert_eq!(slow_ones(usual), [0; 0], "{usual:?}");
        }
    }
}
