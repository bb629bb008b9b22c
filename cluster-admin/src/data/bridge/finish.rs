//! `bridge --status` and `bridge --finish`, which run beside the bridge.

use anyhow::{Context as _, Result, anyhow, ensure};

use super::BridgeArgs;
use super::control::{Request, ask};
use super::directory::{Directory, Finished, State};
use super::progress::{LeftOut, Phase, Report};
use crate::Format;
use crate::connect::ask::Target;
use crate::connect::wire::{Wire, info_field, keys_by_database};
use crate::data::standby::{Cluster, Stopper, refused};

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
        keys_min: None,
        left_out: finished.left_out,
    })
}

/// Stops the source's writes, and ends the bridge when its followers have all of them. It may be repeated.
pub async fn finish(node: &Target, args: &BridgeArgs) -> Result<Report> {
    let mut stopper = prepare(node, args).await.map_err(refused)?;
    if let Some(finished) = State::read(&args.dir)?.finished {
        let confirmed = stopper.confirm(finished.stopped_by.context(FORCED)?).await;
        confirmed.context("the bridge has finished earlier, and its followers may lack later writes")?;
    } else {
        // Most failures show here, while the applications can still write.
        rehearse(args).await.map_err(refused)?;
        switch(&mut stopper, args).await.map_err(|error| {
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

async fn rehearse(args: &BridgeArgs) -> Result<()> {
    // The number of keys still changes.
    check_replicas(args, &Report { keys_min: None, ..catch_up(args).await? }).await
}

async fn switch(stopper: &mut Stopper, args: &BridgeArgs) -> Result<()> {
    let stopped_by = stopper.stop().await?;
    let report = catch_up(args).await?;
    stopper.confirm(stopped_by).await?;
    check_replicas(args, &report).await?;
    end_running(args, Some(stopped_by)).await
}

async fn end_running(args: &BridgeArgs, stopped_by: Option<u64>) -> Result<()> {
    let closed = ask(&args.dir, &Request::Finish { stopped_by }).await;
    if State::read(&args.dir)?.finished.is_some() { Ok(()) } else { closed.map(drop) }
}

/// A replica acknowledges the commands that it cannot execute too, so only its `INFO` shows them.
async fn check_replicas(args: &BridgeArgs, report: &Report) -> Result<()> {
    if args.no_check || report.replication_id.is_none() {
        return Ok(());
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
        let errors = info_field(&info, "unexpected_error_replies").unwrap_or("0");
        ensure!(
            errors == "0",
            "the follower {address} has failed to execute commands (unexpected_error_replies:{errors}), and its log names them. \
             Run CONFIG RESETSTAT there, and restart the bridge with the right --with and --databases"
        );
        let keys: u64 = keys_by_database(&info).iter().map(|(_, keys)| keys).sum();
        let keys_min = report.keys_min.unwrap_or(0);
        ensure!(
            keys >= keys_min,
            "the follower {address} has only {keys} of {keys_min} keys. Check its maxmemory, and restart the bridge"
        );
    }
    Ok(())
}
