//! `CAROUSEL STATUS`: the members, the slots that are down and why, and what else the operator should know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_cluster::quorum::effective;
use carousel_node::metrics::MoveFigures;
use carousel_protocol::admin::{
    DownRange, HealthReport, MovePace, Moves, NodeStatus, Progress, ReplicaLag, Status, StatusReport, Stopped,
};
use carousel_protocol::note::Note;
use carousel_protocol::{NodeId, SlotId, SlotRun};
use carousel_shard::replication::progress::Lag;

use crate::catalog::databases::change_note;
use crate::node_rpc::{NodeReply, NodeRequest, NodeStats, ask, stats_here};
use crate::report::databases::WithDatabases;
use crate::report::memory::{self, FillingNode};
use crate::report::notes::of_state;
use crate::run::Control;
use crate::tasks::join_all;

/// How long the other members may take to say how much they hold.
const STATS_TIMEOUT: Duration = Duration::from_millis(500);

/// A report that still lacks its notes, because those on memory need the sizes of the databases.
struct Draft {
    health: HealthReport,
    notes: Vec<Note>,
    /// The nodes that have answered.
    answering: Vec<NodeId>,
    filling: Vec<FillingNode>,
}

impl Control {
    pub(crate) async fn status(&self) -> WithDatabases<HealthReport> {
        let state = self.group.state().borrow().clone();
        let (draft, failed_logs, move_pace, figures, disks, presences, stored) = tokio::join!(
            self.report(),
            self.failed_logs(),
            self.move_pace(),
            self.database_figures(&state),
            self.disk_reports(&state),
            Box::pin(self.presences(&state)),
            Box::pin(self.exchange_stored_moments())
        );
        let Draft { mut health, mut notes, answering, filling } = draft;
        notes.extend(memory::notes(&state, &filling, figures.usage()));
        notes.extend(presences.notes(|node| self.address_of(node)));
        for note in notes {
            health.add_note(note);
        }
        health.failed_logs = failed_logs.iter().map(NodeId::to_string).collect();
        health.move_pace = move_pace;
        health.last_backup = stored.backup();
        health.last_archived = stored.archive();
        health.is_standalone = state.databases.is_standalone;
        health.mode_change = state.databases.change.as_ref().map(|change| change.status());
        health.consoles = presences.consoles(&state);
        self.add_problems(&mut health, answering, &presences.starting(&state), STATS_TIMEOUT).await;
        self.add_durability(&mut health, &state, &disks);
        health.not_ready = self.view.unready().map(|reason| reason.summary().into());
        figures.with_health(health, &state)
    }

    /// The client address of a member, or of this node if it is in no cluster.
    pub(crate) fn address_of(&self, node: NodeId) -> String {
        let state = &self.view.map().state;
        if node == self.me && !state.members.contains_key(&node) {
            return self.view.own_address();
        }
        state.address_of(node)
    }

    async fn move_pace(&self) -> Option<MovePace> {
        let state = self.group.state().borrow().clone();
        state.plan.as_ref()?;
        let asked = state.members.keys().map(|&node| async move {
            match ask(&self.group, node, &NodeRequest::MoveFigures, STATS_TIMEOUT).await {
                Ok(NodeReply::MoveFigures(figures)) => figures,
                _ => MoveFigures::default(),
            }
        });
        let figures: MoveFigures = join_all(asked).await.into_iter().sum();
        let mut pace = MovePace::default();
        pace.bytes_per_second = figures.bytes_per_second as u64;
        pace.limited_by = figures.limit().name().into();
        pace.parked_requests = figures.parked_requests;
        pace.parked_ms = figures.parked_ns / 1_000_000;
        Some(pace)
    }

    /// The nodes that answer in time, and say that a log has failed.
    async fn failed_logs(&self) -> Vec<NodeId> {
        let state = self.group.state().borrow().clone();
        let asked = state.members.keys().filter(|node| **node != self.me).map(|&node| async move {
            let reply = ask(&self.group, node, &NodeRequest::LogFailure, STATS_TIMEOUT).await;
            matches!(reply, Ok(NodeReply::LogFailure(true))).then_some(node)
        });
        join_all(asked)
            .await
            .into_iter()
            .flatten()
            .chain(self.view.has_failed_log().then_some(self.me))
            .collect()
    }

    async fn report(&self) -> Draft {
        let state = self.group.state().borrow().clone();
        let (mut stats, upgrade) = tokio::join!(self.stats(&state), self.upgrade_note(&state));
        if state.members.is_empty() {
            let bytes_max = self.view.limit_for_keys(false).map_or(0, |limit| limit.max(1));
            stats.insert(self.me, NodeStats { bytes_max, ..stats_here(&self.view, &self.shards).await });
        }
        let filling = self.filling_nodes(&stats).await;
        let unreachable = self.group.unreachable().borrow().clone();
        let starting: BTreeSet<_> =
            stats.iter().filter(|(_, stats)| !stats.has_begun).map(|(id, _)| *id).collect();
        let slots_down = slots_down(&state, &unreachable, &starting);
        let down: u32 = slots_down.iter().map(|range| u32::from(range.last - range.first) + 1).sum();
        let rebalance = state.plan.as_ref().map(|plan| Progress {
            plan: plan.id,
            slots_total: plan.slots_total,
            slots_done: plan.slots_total - slots_in(plan.targets.runs()),
            keys_sent: stats.values().map(|stats| stats.keys_sent).sum(),
            bytes_sent: stats.values().map(|stats| stats.bytes_sent).sum(),
        });
        let status = Status {
            cluster_id: state.cluster_id.map(|id| id.to_string()),
            answered_by: self.me.to_string(),
            config_version: state.version,
            config_leader: self.group.leader().map(|id| id.to_string()),
            replicas: state.replicas,
            write_quorum: state.write_quorum,
            nodes: self.node_statuses(&state, &stats),
            slots_served: u32::from(SlotId::COUNT) - down,
            slots_down,
            rebalance,
            notes: Vec::new(),
            waits: self.was_member && state.cluster_id.is_none(),
        };
        let read_quorum = state.read_quorum_of(state.copies_wanted()) as u8;
        // A removed node must keep running until its vote has moved.
        let voters = self.group.voters();
        let moves = Moves {
            max_bandwidth: state.max_bandwidth,
            leaving: state
                .leaving
                .iter()
                .chain(state.removed.intersection(&voters))
                .map(NodeId::to_string)
                .collect(),
            stopped: state.stopped.clone().map(|plan| Stopped { plan: plan.id, reason: plan.reason }),
        };
        let answering = stats.keys().copied().filter(|node| *node != self.me).chain([self.me]).collect();
        let report = StatusReport { status, read_quorum, replica_lag: replica_lag(&stats), moves };
        let mut health = HealthReport::from(report);
        health.full_bytes =
            stats.iter().filter_map(|(node, stats)| Some((node.to_string(), stats.full_bytes?))).collect();
        health.compression_pending_keys = stats.values().filter_map(|stats| stats.keys_to_compress).sum();
        health.local_reads =
            stats.iter().filter_map(|(node, stats)| Some((node.to_string(), stats.local_reads?))).collect();
        health.uncounted =
            state.members.keys().filter(|node| !stats.contains_key(node)).map(NodeId::to_string).collect();
        let mut notes = of_state(&state);
        notes.extend(self.warnings(&state, &stats));
        notes.extend(change_note(&state));
        notes.extend(upgrade);
        Draft { health, notes, answering, filling }
    }

    pub(crate) fn node_statuses(
        &self,
        state: &ClusterState,
        stats: &BTreeMap<NodeId, NodeStats>,
    ) -> Vec<NodeStatus> {
        let unreachable = self.group.unreachable().borrow().clone();
        let voters = self.group.voters();
        let count = |holds: &dyn Fn(&[NodeId]) -> bool| {
            state.slots.runs().iter().filter(|run| holds(&run.replicas)).map(|run| run.len() as u32).sum()
        };
        let mut nodes: Vec<_> = state
            .members
            .iter()
            .map(|(id, member)| NodeStatus {
                id: id.to_string(),
                address: state.address_of(*id),
                voter: voters.contains(id),
                reachable: !unreachable.contains(id),
                shards: member.spec.shards,
                weight: state.weight_of(*id),
                incarnation: member.incarnation.0,
                primaries: count(&|set| set[0] == *id),
                slots: count(&|set| set.contains(id)),
                keys: stats.get(id).map_or(0, |stats| stats.keys_led),
                bytes: stats.get(id).map_or(0, |stats| stats.bytes),
                catching_up: stats.get(id).is_some_and(|stats| stats.catching_up),
            })
            .collect();
        nodes.sort_by(|a, b| a.address.cmp(&b.address));
        nodes
    }

    /// What every member that answers in time holds.
    pub(crate) async fn stats(&self, state: &ClusterState) -> BTreeMap<NodeId, NodeStats> {
        let asked = state.members.keys().map(|&node| async move {
            if node == self.me {
                return Some((node, stats_here(&self.view, &self.shards).await));
            }
            match ask(&self.group, node, &NodeRequest::Stats, STATS_TIMEOUT).await {
                Ok(NodeReply::Stats(stats)) => Some((node, stats)),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// The number of slots in some runs.
pub(crate) fn slots_in<'a>(runs: impl IntoIterator<Item = &'a SlotRun>) -> u32 {
    runs.into_iter().map(|run| run.len() as u32).sum()
}

/// The number of the run's copies, the primary's included, that are on reachable nodes.
fn reachable_copies(run: &SlotRun, unreachable: &BTreeSet<NodeId>) -> usize {
    run.replicas.iter().filter(|node| !unreachable.contains(node)).count()
}

/// Whether enough of the run's copies are reachable to commit a write.
pub fn has_write_quorum(state: &ClusterState, run: &SlotRun, unreachable: &BTreeSet<NodeId>) -> bool {
    reachable_copies(run, unreachable) >= effective(state.write_quorum, run.replicas.len())
}

/// Whether enough of the run's copies are reachable for an automatic failover.
pub(crate) fn can_fail_over(state: &ClusterState, run: &SlotRun, unreachable: &BTreeSet<NodeId>) -> bool {
    run.slots()
        .all(|slot| reachable_copies(run, unreachable) >= state.copies_for_failover(slot, run.replicas.len()))
}

/// Each member's lag, summed over the primaries that report it.
fn replica_lag(stats: &BTreeMap<NodeId, NodeStats>) -> Vec<ReplicaLag> {
    let mut sums: BTreeMap<NodeId, Lag> = BTreeMap::new();
    for (node, lag) in stats.values().flat_map(|stats| &stats.replica_lag) {
        sums.entry(*node).or_default().add(*lag);
    }
    let report = |(id, Lag { records, ms, slots_out_of_sync }): (NodeId, Lag)| ReplicaLag {
        id: id.to_string(),
        records,
        ms,
        slots_out_of_sync,
    };
    sums.into_iter().map(report).collect()
}

/// Slots that nobody serves; `starting` are nodes whose processes are not registered.
fn slots_down(
    state: &ClusterState,
    unreachable: &BTreeSet<NodeId>,
    starting: &BTreeSet<NodeId>,
) -> Vec<DownRange> {
    let mut ranges: Vec<DownRange> = Vec::new();
    for run in state.slots.runs() {
        let primary = state.address_of(run.primary());
        let copies = reachable_copies(run, unreachable);
        let needed = effective(state.write_quorum, run.replicas.len());
        let missing = || {
            let nodes = run.replicas.iter().filter(|node| unreachable.contains(node));
            let mut addresses: Vec<_> = nodes.map(|node| state.address_of(*node)).collect();
            // So the runs that lack the same nodes have the same reason.
            addresses.sort();
            addresses.join(", ")
        };
        let reason = if run.recovering {
            format!("being recovered after the loss of its primary {primary}")
        } else if unreachable.contains(&run.primary()) {
            format!(
                "its primary {primary} is down. If a different node answers there, check the mount of its data directory"
            )
        } else if starting.contains(&run.primary()) {
            format!(
                "its primary {primary} has started and is not registered yet: more than half of the voters must run"
            )
        } else if copies < needed {
            format!("a write needs {needed} copies, and only {copies} can be reached (down: {})", missing())
        } else {
            continue;
        };
        let first = run.first.get();
        let last = run.last.get();
        match ranges.last_mut() {
            Some(range) if range.last + 1 == first && range.reason == reason => range.last = last,
            _ => ranges.push(DownRange { first, last, reason }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use carousel_cluster::config::{ConfigCommand, MemberSpec};

    use super::*;

    #[test]
    fn slots_of_a_dead_primary_are_reported_as_few_ranges_with_the_reason() {
        let node = |n: u8| NodeId([n; 20]);
        let spec = |n: u8| MemberSpec {
            id: node(n),
            host: "127.0.0.1".into(),
            port: 7000 + u16::from(n),
            peer_port: 17_000 + u16::from(n),
            shards: 1,
            weight: 1,
            zone: String::new(),
            process: 1,
        };
        let run = |first, last, replicas: &[u8]| carousel_protocol::SlotRun {
            first: SlotId::new(first).unwrap(),
            last: SlotId::new(last).unwrap(),
            replicas: replicas.iter().map(|n| node(*n)).collect(),
            epoch: carousel_protocol::Epoch(0),
            recovering: false,
        };
        let mut state = ClusterState::default();
        carousel_cluster::config::apply(
            &mut state,
            &ConfigCommand::Create {
                cluster_id: node(9),
                members: vec![spec(1), spec(2)],
                slots: vec![run(0, 99, &[1, 2]), run(100, 199, &[1]), run(200, 16383, &[2, 1])],
                replicas: 2,
                write_quorum: 1,
            },
        );
        assert!(slots_down(&state, &BTreeSet::new(), &BTreeSet::new()).is_empty());
        let down = slots_down(&state, &BTreeSet::from([node(1)]), &BTreeSet::new());
        assert_eq!((down[0].first, down[0].last, down.len()), (0, 199, 1));
        assert!(down[0].reason.contains("127.0.0.1:7001 is down"), "{}", down[0].reason);
        // A node that has just started leads nothing yet, whatever the state that it had on disk says.
        let down = slots_down(&state, &BTreeSet::new(), &BTreeSet::from([node(2)]));
        assert_eq!((down[0].first, down[0].last, down.len()), (200, 16383, 1));
        assert!(down[0].reason.contains("127.0.0.1:7002 has started"), "{}", down[0].reason);
    }
}
