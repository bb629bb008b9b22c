//! Reads what the checks need from each node.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use carousel_client::Reply;
use carousel_protocol::admin::Status;
use futures::future::join_all;

use super::report::{Kind, Report};
use crate::connect::ask::Target;
use crate::connect::wire::{Wire, info_field};
use crate::manage::config::{needs_no_password, pairs_of};

pub const TIMEOUT: Duration = Duration::from_secs(5);

/// What one node has said. It has no `Debug`, because the settings may include passwords.
pub struct Node {
    pub address: String,
    pub weight: u64,
    /// The reply to `INFO`.
    pub info: Reply,
    pub settings: BTreeMap<String, String>,
    /// Whether the user `default` is on and needs no password.
    pub is_open: bool,
    /// What its clock showed when the check began. The width is the round trip of the request.
    pub clock_ms: RangeInclusive<i64>,
}

impl Node {
    /// A number from `INFO`.
    pub fn number(&self, field: &str) -> Option<u64> {
        info_field(&self.info, field)?.parse().ok()
    }

    /// Empty if the node has no such setting.
    pub fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    /// 0 if there is no limit.
    pub fn maxmemory(&self) -> u64 {
        self.number("maxmemory").unwrap_or(0)
    }
}

/// Reads all members at once, or the target if it is in no cluster. Each node that cannot be read is a problem.
pub async fn all(target: &Target, status: &Status, report: &mut Report) -> Vec<Node> {
    let began = Instant::now();
    let results = if status.cluster_id.is_none() {
        vec![(target.node.to_string(), read_in_time(target, began).await)]
    } else {
        let readings = status.nodes.iter().map(|member| async move {
            let reading = async {
                let node = read_in_time(&target.at(member.address.parse()?), began).await?;
                Ok(Node { address: member.address.clone(), weight: member.weight.into(), ..node })
            };
            (member.address.clone(), reading.await)
        });
        join_all(readings).await
    };
    let mut nodes = Vec::new();
    for (address, result) in results {
        match result {
            Ok(node) => {
                report.checked.push(address);
                nodes.push(node);
            }
            Err(error) => report.problem(
                Kind::Unreachable,
                [address.as_str()],
                format!("The node was not checked: {error:#}"),
                "Make sure that it runs, that this machine can reach it, and that it lets this user run INFO, CONFIG GET and ACL GETUSER.",
            ),
        }
    }
    nodes
}

async fn read_in_time(target: &Target, began: Instant) -> Result<Node> {
    let reading = tokio::time::timeout(TIMEOUT, read(target, began)).await;
    reading.ok().with_context(|| format!("no answer within {} s", TIMEOUT.as_secs()))?
}

async fn read(target: &Target, began: Instant) -> Result<Node> {
    let mut wire = Wire::connect_to_node(target).await?;
    let sent_ms = began.elapsed().as_millis() as i64;
    let info = ask(&mut wire, "INFO").await?;
    let received_ms = began.elapsed().as_millis() as i64;
    let time_us: i64 = info_field(&info, "server_time_usec").context("its INFO has no time")?.parse()?;
    Ok(Node {
        address: target.node.to_string(),
        weight: 1,
        info,
        settings: pairs_of(ask(&mut wire, "CONFIG GET *").await?).into_iter().collect(),
        is_open: needs_no_password(&ask(&mut wire, "ACL GETUSER default").await?),
        clock_ms: time_us / 1000 - received_ms..=time_us / 1000 - sent_ms,
    })
}

async fn ask(wire: &mut Wire, request: &str) -> Result<Reply> {
    let words: Vec<_> = request.split(' ').map(str::as_bytes).collect();
    match wire.call(&words).await? {
        Reply::Error(text) => bail!("it refuses {request}: {text}"),
        reply => Ok(reply),
    }
}
