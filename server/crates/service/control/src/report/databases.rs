//! The field `databases` of `CAROUSEL STATUS` and of plans: where each database is, where it moves, its size and its load.
//!
//! A sharded cluster whose databases are all sharded has no such field, because its slots say all of this.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_cluster::copysets::Choice;
use carousel_protocol::admin::{HealthReport, Status};
use carousel_protocol::databases::DatabaseReport;
use carousel_protocol::{Database, NodeId, SlotId, SlotRun};
use serde::Serialize;

use crate::catalog::databases::Usage;
use crate::membership::grouping::GroupingReport;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::report::usage::{Answer, Question};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_millis(500);

/// The fields of a reply and the databases, in one JSON object.
#[derive(Debug, Serialize)]
pub(crate) struct WithDatabases<T> {
    #[serde(flatten)]
    pub(crate) reply: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    databases: Vec<DatabaseReport>,
    /// The mode, for a plan. A status has this field of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_standalone: Option<bool>,
    /// For a plan of a cluster that is large enough.
    #[serde(skip_serializing_if = "Option::is_none")]
    grouping: Option<GroupingReport>,
}

impl<T> From<T> for WithDatabases<T> {
    fn from(reply: T) -> Self {
        Self { reply, databases: Vec::new(), is_standalone: None, grouping: None }
    }
}

/// What the members have reported of the databases.
#[derive(Default)]
pub(crate) struct DatabaseFigures {
    /// The number of databases to report.
    count: u16,
    usage: Usage,
    rates: BTreeMap<u16, f64>,
    /// The nodes whose keys are in `usage`.
    counted: BTreeSet<NodeId>,
    /// The nodes whose requests are in `rates`.
    rated: BTreeSet<NodeId>,
    /// The nodes whose copies may lack writes.
    behind: BTreeSet<NodeId>,
}

/// What is known of the slots of a database.
#[derive(Clone, Copy)]
struct Coverage {
    /// The fewest current copies that a slot has.
    copies: usize,
    /// All primaries have reported their keys.
    is_counted: bool,
    /// All primaries have reported their requests.
    is_rated: bool,
    /// No copy of some slot has answered, so it may have keys.
    is_unknown: bool,
}

impl Control {
    /// Asks the members that are up.
    pub(crate) async fn database_figures(&self, state: &ClusterState) -> DatabaseFigures {
        let mut figures = DatabaseFigures::default();
        if state.databases.is_default() && !state.databases.is_standalone {
            return figures;
        }
        figures.count = self.view.settings().databases;
        figures.behind = self.group.unreachable().borrow().clone();
        let mut asked = Vec::new();
        for &node in state.members.keys() {
            if figures.behind.contains(&node) {
                continue;
            }
            for request in [NodeRequest::DatabaseUsage(0), NodeRequest::Usage(Question::DatabaseRates)] {
                // A call to this node itself has no timeout of its own.
                asked.push(async move {
                    (node, tokio::time::timeout(TIMEOUT, ask(&self.group, node, &request, TIMEOUT)).await)
                });
            }
        }
        for (node, reply) in join_all(asked).await {
            match reply {
                Ok(Ok(NodeReply::DatabaseUsage(Some(usage)))) => {
                    figures.counted.insert(node);
                    for (number, part) in usage {
                        *figures.usage.entry(number).or_default() += part;
                    }
                }
                Ok(Ok(NodeReply::Usage(Answer::DatabaseRates(rates)))) => {
                    figures.rated.insert(node);
                    for (number, rate) in rates {
                        *figures.rates.entry(number).or_default() += f64::from(rate);
                    }
                }
                _ => {}
            }
        }
        figures
    }
}

impl DatabaseFigures {
    /// The keys and sizes that the primaries have reported.
    pub(super) fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Adds the databases to the reply that describes a plan with these `targets`.
    pub(crate) fn with_plan<T>(
        &self,
        reply: T,
        state: &ClusterState,
        targets: &[SlotRun],
    ) -> WithDatabases<T> {
        let is_standalone = Some(state.databases.is_standalone);
        WithDatabases { reply, databases: self.reports(state, targets), is_standalone, grouping: None }
    }

    /// The same, and adds what the plan does to the replica sets.
    pub(crate) fn with_choice<T>(&self, reply: T, state: &ClusterState, choice: &Choice) -> WithDatabases<T> {
        let grouping = GroupingReport::of(state, choice);
        WithDatabases { grouping, ..self.with_plan(reply, state, &choice.plan.targets) }
    }

    /// Adds the databases to a status.
    pub(super) fn with_health(
        mut self,
        health: HealthReport,
        state: &ClusterState,
    ) -> WithDatabases<HealthReport> {
        let status = &health.report.status;
        for node in state.members.keys() {
            let id = node.to_string();
            if health.failed_logs.contains(&id)
                || health.slots_lacking_copy > 0 && health.problems.iter().any(|problem| problem.node == id)
                || status
                    .nodes
                    .iter()
                    .any(|member| member.id == id && (member.catching_up || !member.reachable))
            {
                self.behind.insert(*node);
            }
        }
        let mut databases =
            self.reports(state, state.plan.as_ref().map_or(&[][..], |plan| plan.targets.runs()));
        for database in &mut databases {
            let only_slot = database.slot.filter(|_| database.rule.is_none());
            if let Some(state) = outage(status, only_slot) {
                database.state = state.into();
            }
        }
        WithDatabases { reply: health, databases, is_standalone: None, grouping: None }
    }

    fn reports(&self, state: &ClusterState, targets: &[SlotRun]) -> Vec<DatabaseReport> {
        if self.count == 0 {
            return Vec::new();
        }
        let holders = state.members.keys().filter(|node| state.weight_of(**node) > 0).count();
        let copies_wanted = holders.min(state.replicas.into());
        let all_slots = self.coverage(state.slots.runs());
        let addresses = |run: Option<&SlotRun>| {
            run.into_iter().flat_map(|run| run.replicas.iter()).map(|node| state.address_of(*node)).collect()
        };
        let report = |number: u16| {
            let home = state.databases.homes.get(&number).copied();
            let run = home.and_then(|slot| state.slots.run_of(slot));
            let target =
                home.and_then(|slot| targets.iter().find(|run| (run.first..=run.last).contains(&slot)));
            let rule = Some(state.databases.rule_of(number)).filter(|rule| !rule.prefixes().is_empty());
            let is_spread = state.databases.route(Database::new(number).unwrap_or_default()).home().is_none();
            let coverage =
                run.filter(|_| !is_spread).map_or(all_slots, |run| self.coverage(std::slice::from_ref(run)));
            let usage = self.usage.get(&number).copied().unwrap_or_default();
            let rate = self.rates.get(&number).copied();
            let database_state = if state.databases.split_of(number).is_some() {
                "changing-mode"
            } else if target.is_some() || is_spread && !targets.is_empty() {
                "moving"
            } else if coverage.copies < copies_wanted {
                "lacks-a-copy"
            } else {
                "served"
            };
            DatabaseReport {
                number,
                slot: home.map(SlotId::get),
                rule: rule.cloned(),
                is_used: usage.is_used || rate.is_some() || home.is_some() && coverage.is_unknown,
                state: database_state.into(),
                nodes: addresses(run),
                moves_to: addresses(target),
                copies: coverage.copies,
                copies_wanted,
                keys: coverage.is_counted.then_some(usage.keys),
                bytes: coverage.is_counted.then_some(usage.bytes),
                requests_per_s: coverage.is_rated.then(|| (rate.unwrap_or(0.0) * 10.0).round() / 10.0),
            }
        };
        (0..self.count).map(report).collect()
    }

    fn coverage(&self, runs: &[SlotRun]) -> Coverage {
        let current = |run: &SlotRun| run.replicas.iter().filter(|node| !self.behind.contains(node)).count();
        Coverage {
            copies: runs.iter().map(current).min().unwrap_or(0),
            is_counted: runs.iter().all(|run| !run.recovering && self.counted.contains(&run.primary())),
            is_rated: runs.iter().all(|run| self.rated.contains(&run.primary())),
            is_unknown: runs.iter().any(|run| !run.replicas.iter().any(|node| self.counted.contains(node))),
        }
    }
}

/// How the slots that are down affect the database in the slot `home`, or a sharded one.
fn outage(status: &Status, home: Option<u16>) -> Option<&'static str> {
    match home {
        Some(slot) => {
            status.slots_down.iter().any(|range| (range.first..=range.last).contains(&slot)).then_some("down")
        }
        None if status.slots_down.is_empty() => None,
        None if status.slots_served == 0 => Some("down"),
        None => Some("partly-down"),
    }
}
