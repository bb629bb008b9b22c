//! The hand-over of a member's slots, and of the config group's leadership, before a planned stop.
//!
//! The agreed state calls a node drained both while it stops and after `failover`, which leaves it running. Only the node can tell which.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, MemberStatus};
use carousel_cluster::controller::incarnation_of;
use carousel_protocol::{Incarnation, NodeId, SlotRun};
use tokio::time::timeout;

use super::failover::{has_successor, led_by};
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::report::service_manager::hold_up_the_stop;
use crate::report::status::{has_write_quorum, slots_in};
use crate::run::Control;
use crate::tasks::join_all;

/// How long a stopping node tries to hand over its slots.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// After the hand-over, the node redirects clients for this long, so that they have left when its connections close.
const LINGER: Duration = Duration::from_millis(500);
/// A drained node that takes longer to say whether it stays is not counted on.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a stopping node cannot hand a slot over.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Obstacle {
    OnlyCopy,
    NoMajority,
    Recovering,
    NoWriteQuorum,
    NoSuccessor,
}

impl Obstacle {
    fn text(self) -> &'static str {
        match self {
            Self::OnlyCopy => "they have no other copy",
            Self::NoMajority => "most voters of the config group are unreachable",
            Self::Recovering => "their failover has already begun",
            Self::NoWriteQuorum => "too few of their copies are reachable for the write quorum",
            Self::NoSuccessor => "the nodes with their other copies are down, stopping or drained",
        }
    }
}

/// The cluster as this node sees it at one moment.
struct Outlook {
    state: Arc<ClusterState>,
    unreachable: BTreeSet<NodeId>,
    voters: Vec<NodeId>,
}

impl Outlook {
    fn obstacle(&self, run: &SlotRun) -> Option<Obstacle> {
        if run.replicas.len() == 1 {
            Some(Obstacle::OnlyCopy)
        } else if !self.most_voters(|node| !self.unreachable.contains(&node)) {
            Some(Obstacle::NoMajority)
        } else if run.recovering {
            Some(Obstacle::Recovering)
        } else if !has_write_quorum(&self.state, run, &self.unreachable) {
            Some(Obstacle::NoWriteQuorum)
        } else if !has_successor(&self.state, &self.unreachable, run) {
            Some(Obstacle::NoSuccessor)
        } else {
            None
        }
    }

    /// Whether `node` leads a slot that it can hand over.
    fn can_hand_over(&self, node: NodeId) -> bool {
        led_by(&self.state, node).any(|run| self.obstacle(run).is_none())
    }

    fn is_drained(&self, node: NodeId) -> bool {
        self.state.health_of(node).status == MemberStatus::Draining
    }

    /// Whether `holds` is true of a majority of the voters.
    fn most_voters(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        2 * self.voters.iter().filter(|node| holds(**node)).count() > self.voters.len()
    }
}

impl Control {
    /// Hands over the slots that another copy can take, and logs why the others stay.
    pub(crate) async fn hand_over_for_stop(&self) {
        let before = self.outlook().state;
        let Some(incarnation) = incarnation_of(&before, self.me, self.process) else { return };
        let slots_before = slots_in(led_by(&before, self.me));
        if slots_before == 0 || before.members.len() == 1 {
            return;
        }
        let handing_over = timeout(STOP_TIMEOUT, self.hand_over_slots(incarnation));
        // The slots that are left say whether the time was enough.
        let _ = hold_up_the_stop("handing over slots before the stop", handing_over).await;
        let after = self.outlook();
        self.log_slots_left(&after);
        if slots_in(led_by(&after.state, self.me)) < slots_before && self.others_keep_majority().await {
            tokio::time::sleep(LINGER).await;
        }
    }

    /// Passes on the config group's leadership. This process never leads again, so it must be certain to stop.
    pub(crate) async fn resign_for_stop(&self) {
        if self.others_keep_majority().await {
            self.group.resign().await;
        }
    }

    fn outlook(&self) -> Outlook {
        Outlook {
            state: self.group.state().borrow().clone(),
            unreachable: self.group.unreachable().borrow().clone(),
            voters: self.group.voters().into_iter().collect(),
        }
    }

    /// Returns once this node leads no slot that it can hand over.
    async fn hand_over_slots(&self, incarnation: Incarnation) {
        self.undrain_successors().await;
        let mut states = self.group.state();
        let mut unreachable = self.group.unreachable();
        if !self.outlook().can_hand_over(self.me) {
            return;
        }
        let drain = async {
            let _ = self.commit(ConfigCommand::Drain { node: self.me, incarnation }).await;
            std::future::pending().await
        };
        let done = async {
            while self.outlook().can_hand_over(self.me) {
                tokio::select! {
                    Ok(()) = states.changed() => {}
                    Ok(()) = unreachable.changed() => {}
                    else => return,
                }
            }
        };
        tokio::select! { () = drain => {}, () = done => {} }
    }

    /// Makes a drained node that stays active again, for each slot that has no other successor.
    async fn undrain_successors(&self) {
        let outlook = self.outlook();
        let lacks_successor = |run: &&SlotRun| outlook.obstacle(run) == Some(Obstacle::NoSuccessor);
        let stuck: Vec<_> = led_by(&outlook.state, self.me).filter(lacks_successor).collect();
        if stuck.is_empty() {
            return;
        }
        let staying = self.drained_nodes_that_stay(&outlook).await;
        let first_that_stays =
            |run: &SlotRun| run.replicas.iter().copied().find(|node| staying.contains(node));
        let needed: BTreeSet<_> = stuck.into_iter().filter_map(first_that_stays).collect();
        for node in needed {
            let incarnation = outlook.state.members[&node].incarnation;
            if self.commit(ConfigCommand::Undrain { node, incarnation }).await.is_ok() {
                let is_undrained =
                    |state: &ClusterState| state.health_of(node).status != MemberStatus::Draining;
                let _ = self.state_with(is_undrained).await;
            }
        }
    }

    /// The other members that are drained, and say that they are not stopping.
    async fn drained_nodes_that_stay(&self, outlook: &Outlook) -> BTreeSet<NodeId> {
        let is_asked = |node: &NodeId| {
            *node != self.me && outlook.is_drained(*node) && !outlook.unreachable.contains(node)
        };
        let answers = outlook.state.members.keys().copied().filter(is_asked).map(|node| async move {
            let answer = ask(&self.group, node, &NodeRequest::IsStopping, ANSWER_TIMEOUT).await;
            matches!(answer, Ok(NodeReply::IsStopping(false))).then_some(node)
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Whether the config group can go on without this node.
    async fn others_keep_majority(&self) -> bool {
        let outlook = self.outlook();
        let is_up = |node| node != self.me && !outlook.unreachable.contains(&node);
        if outlook.most_voters(|node| is_up(node) && !outlook.is_drained(node)) {
            return true;
        }
        let staying = self.drained_nodes_that_stay(&outlook).await;
        outlook.most_voters(|node| is_up(node) && (!outlook.is_drained(node) || staying.contains(&node)))
    }

    fn log_slots_left(&self, outlook: &Outlook) {
        let mut left: BTreeMap<Option<Obstacle>, u32> = BTreeMap::new();
        for run in led_by(&outlook.state, self.me) {
            *left.entry(outlook.obstacle(run)).or_default() += slots_in([run]);
        }
        for (obstacle, slots) in left {
            match obstacle {
                Some(obstacle) => tracing::warn!(
                    "{slots} slots are not handed over before the stop, because {}",
                    obstacle.text()
                ),
                None => tracing::warn!(
                    "{slots} slots could not be handed over in time, for example because no other copy has caught up. They will fail \
                     over after the stop"
                ),
            }
        }
    }
}
