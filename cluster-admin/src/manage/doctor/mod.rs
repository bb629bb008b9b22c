//! `doctor`: finds what will cause trouble later in a running cluster, and says how to cure it.
//!
//! [`observe`] reads each node once. The checks are pure functions of what it has read.

mod compression;
mod databases;
mod differences;
mod observe;
mod replica_sets;
mod report;
mod resources;
mod security;
mod sharding_costs;
#[cfg(test)]
mod tests;
mod zones;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use carousel_protocol::admin::{DatabaseStatus, HealthReport, ReplicaMap};
use carousel_protocol::advice::Severity;
use carousel_protocol::health::Judgement;
use carousel_protocol::prefixes::Rule;

use crate::connect::ask::Target;
use crate::manage::config::SERVER_SCOPE;
use crate::manage::database::prefixes::AllAdvice;
use crate::manage::database_report::WithDatabases;
use crate::manage::status;
use crate::{Format, Verdict};
use observe::{Node, TIMEOUT};
use report::{Kind, Report};

/// For a moment after `create` or a restart, members are still catching up.
const SETTLE_PATIENCE: Duration = Duration::from_secs(3);
const SETTLE_PAUSE: Duration = Duration::from_millis(200);

const NODE_SCOPE: &str = "CONFIG SET, INFO, SLOWLOG, MONITOR and requirepass cover only the node that a client has reached. \
                          To cover all nodes, run 'cluster-admin config set server-scope cluster'";

/// `doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 doctor
  cluster-admin --node 10.0.0.1:6379 doctor --json | jq -r '.problems[].kind'

Checks the memory, disk space, settings, version, zone, clock, certificates and password of every node, and gives a
cure for each problem. It changes nothing, and prints no password.

Exits with 3 if it finds a problem, or cannot check a node. Notes do not change the exit code.")]
pub struct DoctorArgs {
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// `cluster-admin doctor`.
pub async fn run(target: &Target, args: &DoctorArgs) -> Result<Verdict> {
    let all = settled_health(target).await?;
    let health = &all.reply;
    let status = &health.report.status;
    ensure!(
        !status.waits,
        "{} has not found its cluster yet; name another member with --node HOST:PORT",
        target.node
    );
    let mut report = Report::default();
    let nodes = observe::all(target, status, &mut report).await;
    check_health(&status::judge(&all, &target.node), &mut report);
    report.notes.extend(super::stored_moments::lines(health));
    check_nodes(&nodes, &mut report);
    compression::check(target, &nodes, &mut report).await;
    if health.is_standalone
        && nodes.len() > 1
        && nodes.iter().all(|node| node.setting(SERVER_SCOPE) == "node")
    {
        report.notes.push(NODE_SCOPE.into());
    }
    if status.cluster_id.is_some() {
        let map: ReplicaMap = target.carousel(&["SLOTS"], TIMEOUT).await?;
        zones::check(&nodes, &map, status.write_quorum.into(), &mut report);
        // The user may lack the right to list them.
        let listed = crate::manage::database::list(target).await;
        let is_spread = |database: &DatabaseStatus| database.slot.is_none() || database.rule.is_some();
        // The slots of unsharded databases are few, and `status` lists their nodes.
        if listed.as_ref().map_or(!health.is_standalone, |listed| listed.databases.iter().any(is_spread)) {
            replica_sets::check(&map, status.write_quorum.into(), &mut report);
        }
        if let Ok(listed) = listed {
            report.sharding = AllAdvice::ask(target, &listed, |_| true, &Rule::ALL).await.unwrap_or_default();
            databases::check(&nodes, &listed, &mut report);
            sharding_costs::check(&crate::manage::database::costs::ask(target).await, &listed, &mut report);
        }
    }
    let format = Format::of(args.json);
    format.text(report.show());
    format.json(&report)?;
    Ok(if report.ok { Verdict::Good } else { Verdict::Bad })
}

async fn settled_health(target: &Target) -> Result<WithDatabases<HealthReport>> {
    let began = Instant::now();
    loop {
        let health = target.carousel(&["STATUS"], TIMEOUT).await?;
        let is_settled = status::judge(&health, &target.node).severity < Severity::Fault;
        if is_settled || began.elapsed() >= SETTLE_PATIENCE {
            return Ok(health);
        }
        tokio::time::sleep(SETTLE_PAUSE).await;
    }
}

/// Repeats what `status` finds.
fn check_health(judgement: &Judgement, report: &mut Report) {
    for finding in &judgement.findings {
        if finding.severity < Severity::Warning {
            report.notes.push(format!("{}. {}", finding.text.trim_end_matches('.'), status::advice(finding)));
            continue;
        }
        let kind = match &*finding.code {
            "open-peer-port" | "secret-not-enforced" => Kind::Password,
            "slow-disk" => Kind::Disk,
            "memory-full" => Kind::Memory,
            _ => Kind::Health,
        };
        report.problem(kind, [], &finding.text, status::advice(finding));
    }
}

fn check_nodes(nodes: &[Node], report: &mut Report) {
    resources::check(nodes, report);
    differences::check(nodes, report);
    security::check(nodes, report);
}
