//! Other members remember how far this node's logs may have been acknowledged, because a disk that loses writes cannot be asked about them.
//!
//! They keep that in memory. A start whose logs end earlier, or whose last run reported a failed log, does not count as whole.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_node::NodeView;
use carousel_protocol::{Incarnation, NodeId};
use carousel_raft::ConfigGroup;
use carousel_runtime::cadence::next_tick;
use serde::{Deserialize, Serialize};

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::tasks::join_all;

const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_millis(300);
/// How many members get each report.
const WITNESSES: usize = 2;

/// One process's report of its logs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LogEnds {
    incarnation: Incarnation,
    /// See [`NodeView::log_ends`].
    acknowledged: BTreeMap<u64, u64>,
    has_failed: bool,
}

impl LogEnds {
    /// Whether the logs that `last_run` has left lack some of its writes. Logs that were rewritten since have other salts.
    fn show_loss(&self, last_run: Incarnation, found: &BTreeMap<u64, u64>) -> bool {
        let is_short = |(salt, end): (&u64, &u64)| {
            self.acknowledged.get(salt).is_some_and(|acknowledged| end < acknowledged)
        };
        self.incarnation == last_run && (self.has_failed || found.iter().any(is_short))
    }
}

/// The last report of each member.
#[derive(Default)]
pub(crate) struct Witness(Mutex<BTreeMap<NodeId, LogEnds>>);

impl Witness {
    pub(crate) fn note(&self, state: &ClusterState, node: NodeId, ends: LogEnds) {
        let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reports.insert(node, ends);
        reports.retain(|node, _| state.members.contains_key(node));
    }

    pub(crate) fn last_of(&self, node: NodeId) -> Option<LogEnds> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }
}

/// The other reachable members, starting after this one, so that each is a witness for equally many.
fn candidates(group: &ConfigGroup, me: NodeId) -> Vec<NodeId> {
    let state = group.state().borrow().clone();
    let unreachable = group.unreachable().borrow().clone();
    let members = state.members.range(me..).chain(state.members.range(..me)).map(|(node, _)| *node);
    members.filter(|node| *node != me && !unreachable.contains(node)).collect()
}

/// Reports every change of the logs, as long as the control thread runs.
pub(crate) async fn report(group: ConfigGroup, view: Arc<NodeView>, me: NodeId, incarnation: Incarnation) {
    let mut reported = None;
    loop {
        next_tick(INTERVAL).await;
        let ends = LogEnds { incarnation, acknowledged: view.log_ends(), has_failed: view.has_failed_log() };
        // A failure is repeated for the members that restart.
        if reported.as_ref() == Some(&ends) && !ends.has_failed {
            continue;
        }
        let request = NodeRequest::NoteLogEnds(ends.clone());
        let witnesses = candidates(&group, me).into_iter().take(WITNESSES);
        let replies = join_all(witnesses.map(|node| ask(&group, node, &request, TIMEOUT))).await;
        if replies.iter().any(Result::is_ok) {
            reported = Some(ends);
        }
    }
}

/// Asks the other members whether the logs lack writes of the last run. Call it before this process writes to them.
pub(crate) async fn know_of_loss(
    group: &ConfigGroup,
    view: &NodeView,
    me: NodeId,
    last_run: Incarnation,
) -> bool {
    let found = view.log_ends();
    let questions =
        candidates(group, me).into_iter().map(|node| ask(group, node, &NodeRequest::LastLogEnds, TIMEOUT));
    join_all(questions).await.into_iter().any(
        |reply| matches!(reply, Ok(NodeReply::LastLogEnds(Some(ends))) if ends.show_loss(last_run, &found)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shorter_or_failed_log_of_the_last_run_is_a_loss() {
        for (last_run, salt, end, has_failed, is_loss) in [
            (3, 7, 100, false, false),
            (3, 7, 150, false, false),
            (3, 7, 99, false, true),
            (3, 7, 100, true, true),
            (3, 8, 0, false, false),
            (4, 7, 99, true, false),
        ] {
            let report = LogEnds { incarnation: Incarnation(3), acknowledged: [(7, 100)].into(), has_failed };
            assert_eq!(report.show_loss(Incarnation(last_run), &[(salt, end)].into()), is_loss);
        }
    }
}
