//! `bridge --status` and `bridge --finish`, which run beside the bridge.

use anyhow::{Context as _, Result, anyhow, ensure};
use carousel_client::Reply;

use super::BridgeArgs;
use super::control::{Request, ask};
use super::directory::State;
use super::progress::{Phase, Report};
use crate::Format;
use crate::connect::ask::Target;
use crate::connect::wire::{Wire, info_field};
use crate::data::standby::{Cluster, Stopper, refused};

pub async fn status(args: &BridgeArgs) -> Result<Report> {
    let State { source, finished, .. } = State::read(&args.dir)?;
    let Some(finished) = finished else { return ask(&args.dir, &Request::Status).await };
    Ok(Report {
        state: Phase::Finished,
        source,
        replication_id: None,
        followers: Vec::new(),
        problem: None,
        left_out: finished.left_out,
    })
}

/// Stops the source's writes, and ends the bridge when its followers have all of them. It may be repeated.
pub async fn finish(node: &Target, args: &BridgeArgs) -> Result<Report> {
    let mut stopper = prepare(node, args).await.map_err(refused)?;
    if let Some(finished) = State::read(&args.dir)?.finished {
        let confirmed = stopper.confirm(finished.stopped_by).await;
        confirmed.context("the bridge has finished earlier, and its followers may lack later writes")?;
    } else {
        // Most failures show here, while the applications can still write.
        let replicas = rehearse(args).await.map_err(refused)?;
        switch(&mut stopper, args, &replicas).await.map_err(|error| {
            anyhow!(
                "{error:#}. Do not switch. The cluster may refuse writes now: run this again, or open it with \
                 `cluster-admin --node {} standby --promote`",
                node.node
            )
        })?;
    }
    let report = status(args).await?;
    Format::of(args.json).text(match report.left_out.keys_left_out {
        0 => "safe to switch: the cluster refuses writes, and the followers have all that it took",
        _ => "the cluster refuses writes, and the followers have all but the keys below",
    });
    Ok(report)
}

async fn prepare(node: &Target, args: &BridgeArgs) -> Result<Stopper> {
    let report = status(args).await?;
    let source = Cluster::connect(node.clone()).await?;
    ensure!(
        source.sources.continues(&report.source),
        "{} is not the cluster that this bridge copies",
        node.node
    );
    Stopper::prepare(&source).await
}

async fn catch_up(args: &BridgeArgs) -> Result<Report> {
    ask(&args.dir, &Request::CatchUp { patience: args.timeout, without: args.without.clone() }).await
}

/// Waits for the followers and checks them. Returns the replicas that this command can ask.
async fn rehearse(args: &BridgeArgs) -> Result<Vec<String>> {
    let report = catch_up(args).await?;
    let mut replicas = Vec::new();
    if report.replication_id.is_none() {
        return Ok(replicas);
    }
    for follower in report.followers.iter().filter(|follower| !args.without.contains(&follower.address)) {
        let address = &follower.address;
        match replica_info(args, address, &report).await {
            Ok(info) => {
                check_no_errors(address, &info)?;
                replicas.push(address.clone());
            }
            Err(error) => Format::of(args.json).warnings(&[format!(
                "check that `INFO stats` of {address} shows unexpected_error_replies:0. This command could not: {error:#}"
            )]),
        }
    }
    Ok(replicas)
}

async fn switch(stopper: &mut Stopper, args: &BridgeArgs, replicas: &[String]) -> Result<()> {
    let stopped_by = stopper.stop().await?;
    let report = catch_up(args).await?;
    stopper.confirm(stopped_by).await?;
    for address in replicas {
        check_no_errors(address, &replica_info(args, address, &report).await?)?;
    }
    let closed = ask(&args.dir, &Request::Finish { stopped_by }).await;
    if State::read(&args.dir)?.finished.is_some() { Ok(()) } else { closed.map(drop) }
}

async fn replica_info(args: &BridgeArgs, address: &str, report: &Report) -> Result<Reply> {
    let replica = args.access.at(&address.parse().map_err(|_| anyhow!("it has announced no port"))?)?;
    let info = Wire::connect(&replica).await?.call(&[b"INFO"]).await?;
    ensure!(
        info_field(&info, "master_replid") == report.replication_id.as_deref(),
        "{address} does not show that it follows this bridge"
    );
    Ok(info)
}

/// A replica acknowledges the commands that it cannot execute too, so only its counter shows them.
fn check_no_errors(address: &str, info: &Reply) -> Result<()> {
    let errors = info_field(info, "unexpected_error_replies").unwrap_or("0");
    ensure!(
        errors == "0",
        "the follower {address} has failed to execute commands (unexpected_error_replies:{errors}), and its log names them. \
         Run CONFIG RESETSTAT there, and restart the bridge with the right --with and --databases"
    );
    Ok(())
}
