//! `add-node` with several nodes, which one plan then serves.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use carousel_client::Address;
use carousel_protocol::admin::{Added, Plan, StatusReport};
use serde::Serialize;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::Verdict;
use crate::connect::ask::Target;
use crate::manage::membership::{AddNodeArgs, check_newcomer, join};
use crate::manage::moves::{Move, MoveOptions, Wording};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The output of `--json` without `--rebalance`.
#[derive(Serialize)]
struct Document {
    added: Vec<Added>,
}

/// Checks all nodes before it adds the first. Those that are members already are left out, so that the command can be repeated.
pub async fn run(target: &Target, args: &AddNodeArgs) -> Result<Verdict> {
    if args.replace.is_some() {
        bail!("--replace takes one new node; replace the members one after the other");
    }
    let format = args.options.format();
    let newcomers = newcomers(target, args).await?;
    if args.rebalance && !newcomers.is_empty() {
        let mut words = vec!["REBALANCE", "WITH"];
        words.extend(newcomers.iter().map(|new| new.as_str()));
        let options = MoveOptions { dry_run: true, ..args.options };
        let planned = Move::<Plan>::request(target, &words, options).await.context("cannot add the nodes")?;
        if args.options.dry_run {
            newcomers.iter().for_each(|new| format.text(format!("{new} would become a member")));
            return planned.conclude(&planned.reply, wording()).await;
        }
    }
    let mut added = Vec::new();
    for new in newcomers {
        let joined = join(target, new).await;
        let joined = joined.with_context(|| {
            format!("added {} of the nodes; repeat the command for the others", added.len())
        })?;
        format.text(format!("{} is a member now", joined.node.address));
        added.push(joined);
    }
    format.notes(added.last().map_or(&[], |last| &last.notes));
    if args.rebalance {
        let started = Move::<Plan>::request(target, &["REBALANCE"], args.options).await;
        let started = started.context("the nodes are members, but cannot get slots; run `rebalance`")?;
        return started.conclude(&started.reply, wording()).await;
    }
    format.text(format!("next: cluster-admin --node {} rebalance --wait", target.node));
    format.json(&Document { added })?;
    Ok(Verdict::Good)
}

/// The named nodes that are not members yet. Each can be reached.
async fn newcomers<'a>(target: &Target, args: &'a AddNodeArgs) -> Result<Vec<&'a Address>> {
    let report: StatusReport = target.carousel(&["STATUS"], TIMEOUT).await?;
    let mut newcomers = Vec::new();
    for (at, new) in args.new.iter().enumerate() {
        if args.new[..at].contains(new) {
            bail!("{new} is named twice; name each node once");
        }
        if report.status.nodes.iter().any(|member| member.address == new.as_str() && member.reachable) {
            args.options.format().text(format!("{new} is a member already"));
        } else {
            check_newcomer(target, new)?;
            probe(target, new).await.with_context(|| format!("cannot connect to {new}"))?;
            newcomers.push(new);
        }
    }
    Ok(newcomers)
}

/// Checks that something listens at `node`. It does not log in: a node gets the cluster's users when it joins.
async fn probe(target: &Target, node: &Address) -> Result<()> {
    timeout(target.connect_timeout, TcpStream::connect(node.as_str())).await??;
    Ok(())
}

fn wording() -> Wording<'static> {
    Wording { if_empty: "no slot has to move".into(), ..Wording::default() }
}
