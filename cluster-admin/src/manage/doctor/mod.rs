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
use carousel_client::Address;
use carousel_protocol::admin::{DatabaseStatus, HealthReport, ReplicaMap};
use carousel_protocol::note::NoteCode;
use carousel_protocol::prefixes::Rule;

use crate::connect::ask::Target;
use crate::manage::config::SERVER_SCOPE;
use crate::manage::database::prefixes::AllAdvice;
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
    let health = settled_health(target).await?;
    let status = &health.report.status;
    ensure!(
        !status.waits,
        "{} has not found its cluster yet; name another member with --node HOST:PORT",
        target.node
    );
    let mut report = Report::default();
    let nodes = observe::all(target, status, &mut report).await;
    check_health(&health, &target.node, &mut report);
    report.notes.extend(super::stored_moments::lines(&health));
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

async fn settled_health(target: &Target) -> Result<HealthReport> {
    let began = Instant::now();
    loop {
        let health = target.carousel(&["STATUS"], TIMEOUT).await?;
        if faults(&health, &target.node).is_empty() || began.elapsed() >= SETTLE_PATIENCE {
            return Ok(health);
        }
        tokio::time::sleep(SETTLE_PAUSE).await;
    }
}

fn faults(health: &HealthReport, asked: &Address) -> Vec<String> {
    let is_member = health.report.status.cluster_id.is_some();
    let outages = if is_member { status::outages(&health.report) } else { Vec::new() };
    outages.into_iter().chain(status::node_faults(health, asked)).collect()
}

/// Repeats what `status` finds.
fn check_health(health: &HealthReport, asked: &Address, report: &mut Report) {
    for line in faults(health, asked) {
        report.problem(
            Kind::Health,
            [],
            line,
            "See 'cluster-admin status', and the page Alarms of the manual.",
        );
    }
    check_notes(&health.report.status.notes, &health.note_codes, report);
}

/// Some notes of `status` are problems.
fn check_notes(notes: &[String], codes: &[NoteCode], report: &mut Report) {
    if codes.len() < notes.len() {
        let message =
            "The notes of 'status' were not checked: the node that answers is too old to give their codes.";
        report.problem(Kind::Health, [], message, "Ask a node that has the version of this program.");
    }
    for (index, note) in notes.iter().enumerate() {
        match codes.get(index) {
            Some(NoteCode::OpenPeerPort | NoteCode::SecretNotEnforced) => {
                let cure =
                    "Give all nodes a file with the same random secret, and restart them one at a time.";
                report.problem(Kind::Password, [], note, cure);
            }
            Some(NoteCode::MissingCopies) => {
                let cure =
                    "Start or remove the nodes that are down, and run 'cluster-admin rebalance --wait'.";
                report.problem(Kind::Health, [], note, cure);
            }
            Some(NoteCode::SlowDisk) => {
                let cure = "Move other programs off that disk, raise its limits, or replace it.";
                report.problem(Kind::Disk, [], note, cure);
            }
            _ => report.notes.push(note.clone()),
        }
    }
}

fn check_nodes(nodes: &[Node], report: &mut Report) {
    resources::check(nodes, report);
    differences::check(nodes, report);
    security::check(nodes, report);
}
