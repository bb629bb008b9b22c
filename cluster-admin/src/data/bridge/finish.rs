//! `bridge --status` and `bridge --finish`, which run beside the bridge.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use carousel_client::Reply;
use tokio::time::timeout;

use super::BridgeArgs;
use super::control::{OtherVersion, Request, ask};
use super::directory::{Directory, Finished, State};
use super::fitness::{Checker, require_fit};
use super::progress::{LeftOut, Phase, Report};
use crate::Format;
use crate::connect::ask::Target;
use crate::connect::wire::{Wire, info_field, keys_by_database};
use crate::data::standby::{Cluster, Stopper, refused};

const WARNINGS_PATIENCE: Duration = Duration::from_secs(2);
const FORCED: &str =
    "the bridge was ended with --force, so the followers may lack writes, and the cluster was not stopped";

pub async fn status(args: &BridgeArgs) -> Result<Report> {
    let State { source, finished, .. } = State::read(&args.dir)?;
    let Some(finished) = finished else { return ask(&args.dir, &Request::Status).await };
    Ok(Report {
        state: Phase::Finished,
        source,
        replication_id: None,
        followers: Vec::new(),
        problem: finished.stopped_by.is_none().then(|| FORCED.to_owned()),
        warnings: Vec::new(),
        keys_min: None,
        left_out: finished.left_out,
    })
}

/// Stops the source's writes, and ends the bridge when its followers have all of them. It may be repeated.
pub async fn finish(node: &Target, args: &BridgeArgs) -> Result<Report> {
    let mut stopper = prepare(node, args).await.map_err(refused)?;
    let mut warnings = Vec::new();
    if let Some(finished) = State::read(&args.dir)?.finished {
        let confirmed = stopper.confirm(finished.stopped_by.context(FORCED)?).await;
        confirmed.context("the bridge has finished earlier, and its followers may lack later writes")?;
    } else {
        let checker = Checker::new(args);
        // Most failures show here, while the applications can still write.
        warnings = rehearse(args, &checker).await.map_err(refused)?;
        switch(&mut stopper, args, &checker).await.map_err(|error| {
            anyhow!(
                "{error:#}. Do not switch. The cluster may refuse writes now: run this again, or open it with \
                 `cluster-admin --node {} standby --promote`",
                node.node
            )
        })?;
    }
    let report = Report { warnings, ..status(args).await? };
    Format::of(args.json).text(match report.left_out.keys_left_out {
        0 => "safe to switch: the cluster refuses writes, and the followers have all that it took",
        _ => "the cluster refuses writes, and the followers have all but the keys below",
    });
    Ok(report)
}

/// Ends the bridge for good without the source, so that it cannot undo the followers' own writes later.
pub async fn force(args: &BridgeArgs) -> Result<Report> {
    let state = State::read(&args.dir)?;
    ensure!(
        !state.source.is_empty(),
        "no bridge has used {} for a complete copy. Check --dir, or stop a bridge that is still loading",
        args.dir.display()
    );
    if state.finished.is_none() && end_running(args, None).await.is_err() {
        let mut directory = Directory::open(&args.dir).context("stop the bridge, and run this again")?;
        directory.update(|state| {
            state.finished = Some(Finished { stopped_by: None, left_out: LeftOut::default() })
        })?;
    }
    status(args).await
}

async fn prepare(node: &Target, args: &BridgeArgs) -> Result<Stopper> {
    let report = status(args).await?;
    let source = Cluster::connect(node.clone())
        .await
        .map_err(|error| anyhow!("{error:#}. If the cluster is down, use --force"))?;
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

/// Returns the warnings of the checks.
async fn rehearse(args: &BridgeArgs, checker: &Checker<'_>) -> Result<Vec<String>> {
    let report = match catch_up(args).await {
        // The number of keys still changes.
        Ok(report) => Report { keys_min: None, ..report },
        Err(error) => return Err(with_warnings(error, args).await),
    };
    if args.no_check {
        return Ok(Vec::new());
    }
    let mut warnings = check_followers(args, checker, &report).await?;
    match checker.indexes().await {
        Err(error) if error.is::<OtherVersion>() => {
            warnings.push(format!("search indexes were not checked: {error}"))
        }
        findings => warnings.extend(require_fit(&findings?)?),
    }
    Ok(warnings)
}

/// Adds the bridge's warnings. They may say why a follower is missing, as when Sentinel has given it another primary.
async fn with_warnings(error: anyhow::Error, args: &BridgeArgs) -> anyhow::Error {
    match timeout(WARNINGS_PATIENCE, status(args)).await {
        Ok(Ok(Report { warnings, .. })) if !warnings.is_empty() => {
            anyhow!("{error:#}. At the last check, {}", warnings.join(". Also, "))
        }
        _ => error,
    }
}

async fn switch(stopper: &mut Stopper, args: &BridgeArgs, checker: &Checker<'_>) -> Result<()> {
    let stopped_by = stopper.stop().await?;
    let report = catch_up(args).await?;
    stopper.confirm(stopped_by).await?;
    if !args.no_check {
        // The last writes may have filled a follower.
        check_followers(args, checker, &report).await?;
    }
    end_running(args, Some(stopped_by)).await
}

async fn end_running(args: &BridgeArgs, stopped_by: Option<u64>) -> Result<()> {
    let closed = ask::<Report>(&args.dir, &Request::Finish { stopped_by }).await;
    if State::read(&args.dir)?.finished.is_some() { Ok(()) } else { closed.map(drop) }
}

/// The checks that are made both before and after the writes stop. Returns their warnings.
async fn check_followers(args: &BridgeArgs, checker: &Checker<'_>, report: &Report) -> Result<Vec<String>> {
    let infos = replica_infos(args, report).await?;
    // First the limits, because a replica that exceeds one may also fail to execute commands.
    let warnings = require_fit(&checker.limits(report).await)?;
    for (address, info) in infos {
        check_copy(address, &info, report.keys_min.unwrap_or(0))?;
    }
    Ok(warnings)
}

/// Each replica's address and `INFO`.
async fn replica_infos<'a>(args: &BridgeArgs, report: &'a Report) -> Result<Vec<(&'a str, Reply)>> {
    let mut infos = Vec::new();
    if report.replication_id.is_none() {
        return Ok(infos);
    }
    let addresses = report.followers.iter().map(|follower| &follower.address);
    for address in addresses.filter(|address| !args.without.contains(address)) {
        let ask_replica = async {
            let replica =
                args.access.at(&address.parse().map_err(|_| anyhow!("its address is invalid"))?)?;
            let info = Wire::connect(&replica).await?.call(&[b"INFO"]).await?;
            let is_ours = info_field(&info, "master_replid") == report.replication_id.as_deref();
            ensure!(is_ours, "its INFO does not show this bridge as its primary");
            Ok(info)
        };
        let info = ask_replica.await.map_err(|error| {
            anyhow!(
                "cannot check the follower {address}: {error:#}. Give its login with CAROUSEL_TO_PASSWORD and the --to- options. \
                 Or check yourself that its INFO has unexpected_error_replies:0, and use --no-check"
            )
        })?;
        infos.push((address.as_str(), info));
    }
    Ok(infos)
}

/// A replica acknowledges the commands that it cannot execute too, so only its `INFO` shows them.
fn check_copy(address: &str, info: &Reply, keys_min: u64) -> Result<()> {
    let errors = info_field(info, "unexpected_error_replies").unwrap_or("0");
    ensure!(
        errors == "0",
        "the follower {address} has failed to execute commands (unexpected_error_replies:{errors}), and its log names them. \
         Run CONFIG RESETSTAT there, and restart the bridge with the right --with and --databases"
    );
    let keys: u64 = keys_by_database(info).iter().map(|(_, keys)| keys).sum();
    ensure!(
        keys >= keys_min,
        "the follower {address} has only {keys} of {keys_min} keys. Check its maxmemory, and restart the bridge"
    );
    Ok(())
}
