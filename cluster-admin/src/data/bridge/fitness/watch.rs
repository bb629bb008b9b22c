//! Repeats the checks while the bridge runs, and warns once of each finding.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{Checker, Finding, UNREACHABLE, has_copy};
use crate::data::bridge::progress::Report;
use crate::data::bridge::{Bridge, BridgeArgs};
use crate::say;

const PAUSE: Duration = Duration::from_secs(5);
/// How long a checker, and so its search for the longest value, is used.
const CHECKER_LIFETIME: Duration = Duration::from_secs(600);

/// The last findings of each kind of check.
#[derive(Default)]
struct Known {
    limits: Vec<Finding>,
    indexes: Vec<Finding>,
}

/// Keeps the bridge's warnings up to date.
pub(in crate::data::bridge) async fn watch(args: &BridgeArgs, bridge: &Bridge) -> Infallible {
    let known = RefCell::new(Known::default());
    let update = |list: fn(&mut Known) -> &mut Vec<Finding>, found| {
        let mut known = known.borrow_mut();
        let report = bridge.progress.borrow().report();
        replace(list(&mut known), found, &report);
        bridge
            .warnings
            .send_replace(known.limits.iter().chain(&known.indexes).map(Finding::to_string).collect());
    };
    let limits = repeat(args, bridge, async |checker, report| {
        update(|known| &mut known.limits, checker.limits(report).await);
    });
    // This waits for the followers, which must not delay a warning of Sentinel.
    let indexes = repeat(args, bridge, async |checker, _| {
        // `--status` reports a follower that lags, and the other check one that does not answer.
        if let Ok(mut found) = checker.indexes().await {
            found.retain(|finding| finding.topic != UNREACHABLE);
            update(|known| &mut known.indexes, found);
        }
    });
    tokio::select! {
        never = Box::pin(limits) => never,
        never = Box::pin(indexes) => never,
    }
}

/// Runs `check` after each pause, and at once when a follower has connected or has got its copy.
async fn repeat(
    args: &BridgeArgs,
    bridge: &Bridge,
    check: impl AsyncFn(&Checker<'_>, &Report),
) -> Infallible {
    let states = |report: &Report| -> Vec<_> {
        report.followers.iter().map(|one| (one.address.clone(), one.is_connected, has_copy(one))).collect()
    };
    let mut progress = bridge.progress.subscribe();
    loop {
        let checker = Checker::new(args);
        let began = Instant::now();
        while began.elapsed() < CHECKER_LIFETIME {
            let report = progress.borrow().report();
            check(&checker, &report).await;
            let _ = timeout(PAUSE, progress.wait_for(|now| states(&now.report()) != states(&report))).await;
        }
    }
}

/// Prints what is new. A missing follower keeps its findings, because they may say why it has gone.
fn replace(known: &mut Vec<Finding>, found: Vec<Finding>, report: &Report) {
    for finding in found.iter().filter(|finding| !finding.is_among(known)) {
        say(format!("warning: {finding}"));
    }
    let is_missing =
        |address: &str| report.followers.iter().any(|one| one.address == address && !one.is_connected);
    known.retain(|finding| is_missing(&finding.follower) && !finding.is_among(&found));
    known.extend(found);
}
