//! Notices a member that a change of mode must not wait for. It may still answer pings: see decision 60.

use std::time::Duration;

use carousel_cluster::config::MemberStatus;
use carousel_node::health::Problem;
use carousel_protocol::NodeId;
use tokio::time::{Instant, sleep};

use super::RETRY_PAUSE;
use super::member::ANSWER_TIMEOUT;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;

/// A shorter trouble may be the load of the change itself, such as one long sync.
pub(crate) const TROUBLE_PATIENCE: Duration = Duration::from_secs(3);

/// Completes when the member is down, or has been in trouble for [`TROUBLE_PATIENCE`].
pub(crate) async fn until_sick(control: &Control, node: NodeId) {
    let mut unreachable = control.group.unreachable();
    let mut well_at = Instant::now();
    // A new member counts as unreachable until its first answer.
    sleep(RETRY_PAUSE).await;
    let stays_in_trouble = async {
        loop {
            if is_well(control, node).await {
                well_at = Instant::now();
            } else if well_at.elapsed() >= TROUBLE_PATIENCE {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        () = async { drop(unreachable.wait_for(|nodes| nodes.contains(&node)).await) } => {}
        () = stays_in_trouble => {}
    }
}

/// The config leader puts a sick primary on standby. A member without primary slots has only its own report.
async fn is_well(control: &Control, node: NodeId) -> bool {
    let state = control.group.state().borrow().clone();
    if !state.members.contains_key(&node) || state.health_of(node).status == MemberStatus::Standby {
        return false;
    }
    let stops_work = |problem: &Problem| {
        matches!(problem, Problem::Fault(_) | Problem::LinkBroken(_) | Problem::NoCommits(_))
    };
    match ask(&control.group, node, &NodeRequest::Problems, ANSWER_TIMEOUT).await {
        Ok(NodeReply::Problems(problems, _)) => !problems.iter().any(stops_work),
        _ => false,
    }
}
