//! Asks the wanted nodes who they are, and one of them for the state of the cluster. Changes nothing.

use std::time::Duration;

use anyhow::Result;
use carousel_client::Address;
use carousel_protocol::admin::{HealthReport, StatusReport};
use futures::future::join_all;
use serde::Deserialize;

use crate::connect::ask::Target;
use crate::manage::node_name::members_at;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// What one round has found.
#[derive(Debug, Clone)]
pub struct Observed {
    /// The wanted nodes.
    pub nodes: Vec<Wanted>,
    /// `None` if no member has given its status.
    pub cluster: Option<Cluster>,
}

/// A wanted address.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// As the user gave it.
    pub address: Address,
    /// Who answers there, or why nobody does.
    pub answer: Result<Probe, String>,
    /// Ids of the members that the cluster lists at this address. There are two during a replacement.
    pub listed: Vec<String>,
}

/// The part of the reply to `CAROUSEL PROBE` that is needed here.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Probe {
    /// The node's id.
    pub id: String,
    /// Its cluster, if it knows one.
    pub cluster_id: Option<String>,
    /// The keys that it holds.
    pub keys: u64,
    /// Its data directory is a member's, even if it does not know of which cluster.
    pub was_member: bool,
    /// A cluster has called it as one of its members, which it is not.
    pub has_wrong_identity: bool,
    /// It has been removed from its cluster.
    pub is_removed: bool,
}

/// The status of the cluster.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The member that gave it.
    pub asked: Address,
    /// Its reply.
    pub report: StatusReport,
    /// Whether the cluster is standalone rather than sharded.
    pub is_standalone: bool,
}

/// Looks at the nodes and their cluster.
pub async fn observe(target: &Target, addresses: &[Address]) -> Observed {
    let ask = async |address: &Address| Wanted {
        address: address.clone(),
        answer: probe(target, address).await.map_err(|error| format!("{error:#}")),
        listed: Vec::new(),
    };
    let mut nodes = join_all(addresses.iter().map(ask)).await;
    let cluster = status(target, &nodes).await;
    if let Some(cluster) = &cluster {
        for node in &mut nodes {
            let members = members_at(&node.address, &cluster.report.status.nodes).await;
            node.listed = members.into_iter().map(|member| member.id.clone()).collect();
        }
    }
    Observed { nodes, cluster }
}

/// Asks a node who it is.
pub async fn probe(target: &Target, address: &Address) -> Result<Probe> {
    target.at(address.clone()).read_json(&["PROBE"], ANSWER_TIMEOUT).await
}

/// The status from the config leader if that is a wanted node, because no other is more recent. Otherwise from a member that knows
/// a leader, or else from any member.
async fn status(target: &Target, nodes: &[Wanted]) -> Option<Cluster> {
    let members = nodes.iter().filter_map(|node| Some((node, node.answer.as_ref().ok()?)));
    let members: Vec<_> = members.filter(|(_, it)| it.cluster_id.is_some() && !it.is_removed).collect();
    let ask = async |node: &Wanted| {
        let HealthReport { report, is_standalone, .. } = target
            .at(node.address.clone())
            .read_json::<HealthReport>(&["STATUS"], ANSWER_TIMEOUT)
            .await
            .ok()?;
        // Another node may have taken the address since the probe.
        report.status.cluster_id.is_some().then(|| Cluster {
            asked: node.address.clone(),
            report,
            is_standalone,
        })
    };
    let mut without_leader = None;
    for (node, own) in &members {
        let Some(cluster) = ask(node).await else { continue };
        let Some(leader) = &cluster.report.status.config_leader else {
            without_leader = Some(cluster);
            continue;
        };
        return match members.iter().find(|(_, other)| other.id == *leader && other.id != own.id) {
            Some((leader, _)) => ask(leader).await.or(Some(cluster)),
            None => Some(cluster),
        };
    }
    without_leader
}
