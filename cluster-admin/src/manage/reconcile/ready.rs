//! `ready`: whether a node that has started may count as available.
//!
//! `/readyz` succeeds as soon as a replacement has joined, because the node serves from then on. Its slots still lack a copy until
//! the replacement is done, so a rolling update or an eviction must wait for longer.

use std::time::Duration;

use anyhow::Result;
use carousel_protocol::admin::{HealthReport, NodeProblem, Status};
use clap::Args;

use crate::connect::ask::Target;
use crate::{Verdict, say};

const TIMEOUT: Duration = Duration::from_secs(5);

/// `ready`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.2:6379 ready && echo 'the next node may be stopped'

Exits with 3 while the node is not a member, is catching up, or is receiving the copies of the node that it
replaces at its address. It also does while its disk or one of its links is faulty.
It does not check the other nodes; `status` does.")]
pub struct ReadyArgs {}

/// `cluster-admin ready`.
pub async fn run(target: &Target, _: &ReadyArgs) -> Result<Verdict> {
    let health: HealthReport = target.carousel(&["STATUS"], TIMEOUT).await?;
    let status = &health.report.status;
    // Missing acknowledgements may be the fault of other nodes.
    let counts = |problem: &&NodeProblem| problem.kind != "no-commits" || health.not_ready.is_some();
    if let Some(problem) =
        health.problems.iter().filter(counts).find(|problem| problem.node == status.answered_by)
    {
        say(&problem.text);
        return Ok(Verdict::Bad);
    }
    let obstacle = obstacle(status)
        .or(health.failed_logs.contains(&status.answered_by).then_some("has a log that has failed"));
    let not_ready = health.not_ready.as_ref().map(|why| format!("is not ready: {why}"));
    let obstacle = obstacle.or(not_ready.as_deref());
    say(format!("{} {}", target.node, obstacle.unwrap_or("is ready")));
    Ok(if obstacle.is_none() { Verdict::Good } else { Verdict::Bad })
}

fn obstacle(status: &Status) -> Option<&'static str> {
    let own = status.nodes.iter().find(|node| node.id == status.answered_by);
    let Some(own) = own.filter(|_| status.cluster_id.is_some()) else {
        return Some("is not a member of a cluster");
    };
    if status.nodes.iter().any(|other| other.id != own.id && other.address == own.address) {
        return Some("is receiving the copies of the node that it replaces");
    }
    own.catching_up.then_some("is catching up")
}

#[cfg(test)]
mod tests {
    use carousel_protocol::admin::NodeStatus;

    use super::*;
    use crate::manage::follow::tests::{node, status};

    #[test]
    fn a_replacement_is_ready_only_when_the_former_node_has_left() {
        let other = |address| NodeStatus { id: "other".into(), reachable: false, ..node(address, 0, 0) };
        assert_eq!(obstacle(&status(vec![node("h:1", 0, 0), other("h:2")], None)), None);
        assert!(obstacle(&status(vec![node("h:1", 0, 0), other("h:1")], None)).unwrap().contains("replaces"));
    }

    #[test]
    fn a_lone_or_removed_node_or_one_that_catches_up_is_not_ready() {
        let member = status(vec![node("h:1", 0, 0)], None);
        let behind = status(vec![NodeStatus { catching_up: true, ..node("h:1", 0, 0) }], None);
        let lone = Status { cluster_id: None, ..member.clone() };
        for status in [behind, lone, Status { answered_by: "removed".into(), ..member }] {
            assert!(obstacle(&status).is_some(), "{status:?}");
        }
    }
}
