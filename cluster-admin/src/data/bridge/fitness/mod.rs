//! Checks that the followers can work as primaries.
//!
//! The running bridge repeats the checks and warns ([`mod@watch`]). `--finish` makes them in its own process, which may have
//! the only login for the replicas, and refuses. Both use a [`Checker`], which asks the bridge for what only the bridge
//! knows ([`facts`]). The rules are in [`limits`] and [`indexes`].

mod facts;
mod indexes;
mod limits;
mod watch;

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

pub use self::facts::{Facts, LongestValue};
use self::indexes::IndexSize;
pub use self::indexes::arguments_with_scan;
use self::limits::{Role, Server};
pub(super) use self::watch::watch;
use super::BridgeArgs;
use super::control::{OtherVersion, Request, ask};
use super::progress::{FollowerReport, Report};
use crate::connect::ask::Target;

/// How long a follower or the cluster may take to answer the requests of one check.
const PATIENCE: Duration = Duration::from_secs(10);
/// The sizes of an index are not read at one moment, so only a fault that shows in so many comparisons counts.
const COMPARISONS: usize = 5;
const POLL: Duration = Duration::from_millis(100);
/// The topic of a follower that could not be asked.
const UNREACHABLE: &str = "unreachable";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Severity {
    /// A risk, or a check that the server does not allow.
    Warning,
    /// `--finish` refuses.
    Obstacle,
}

/// What a check has found at one follower.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    severity: Severity,
    /// Names the rule. Unlike the text, it has no figure that changes.
    topic: String,
    /// Continues "the follower HOST:PORT".
    text: String,
    follower: String,
}

impl Finding {
    fn warning(topic: &str, text: impl Into<String>) -> Self {
        Self {
            severity: Severity::Warning,
            topic: topic.to_owned(),
            text: text.into(),
            follower: String::new(),
        }
    }

    fn obstacle(topic: &str, text: impl Into<String>) -> Self {
        Self { severity: Severity::Obstacle, ..Self::warning(topic, text) }
    }

    fn is_obstacle(&self) -> bool {
        self.severity == Severity::Obstacle
    }

    fn is_among(&self, others: &[Self]) -> bool {
        others.iter().any(|other| {
            other.severity == self.severity && other.topic == self.topic && other.follower == self.follower
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the follower {} {}", self.follower, self.text)
    }
}

/// Fails with all obstacles, or returns the warnings.
pub fn require_fit(findings: &[Finding]) -> Result<Vec<String>> {
    let obstacles: Vec<_> = findings.iter().filter(|one| one.is_obstacle()).map(Finding::to_string).collect();
    if !obstacles.is_empty() {
        bail!("{}. --no-check skips these checks", obstacles.join(". Also, "));
    }
    Ok(findings.iter().map(Finding::to_string).collect())
}

/// What to check at a follower.
#[derive(Clone, Serialize, Deserialize)]
pub enum Check {
    Limits,
    /// It must have these indexes, with at least these sizes.
    Indexes(Vec<IndexSize>),
}

/// Checks the followers of the bridge that runs in `--dir`.
pub struct Checker<'a> {
    args: &'a BridgeArgs,
    /// The search for it reads all data, so a checker asks once, and only if a follower has a low limit.
    longest: OnceCell<LongestValue>,
}

impl<'a> Checker<'a> {
    pub fn new(args: &'a BridgeArgs) -> Self {
        Self { args, longest: OnceCell::new() }
    }

    /// Looks for Sentinels, and for limits that would stop a primary.
    pub async fn limits(&self, report: &Report) -> Vec<Finding> {
        self.check_each(report, |_| true, &Check::Limits).await
    }

    /// Compares the search indexes with the cluster's. Takes some seconds if one differs.
    pub async fn indexes(&self) -> Result<Vec<Finding>> {
        let mut findings = self.compare_indexes().await?;
        for _ in 1..COMPARISONS {
            if !findings.iter().any(Finding::is_obstacle) {
                break;
            }
            let earlier = std::mem::replace(&mut findings, self.compare_indexes().await?);
            findings.retain(|finding| !finding.is_obstacle() || finding.is_among(&earlier));
        }
        Ok(findings)
    }

    /// Reads the cluster's sizes before and after the moment that the followers have.
    async fn compare_indexes(&self) -> Result<Vec<Finding>> {
        let before: Vec<IndexSize> = ask(&self.args.dir, &Request::IndexSizes).await?;
        if before.is_empty() {
            return Ok(Vec::new());
        }
        let began = Instant::now();
        let report = loop {
            let waited = began.elapsed();
            let report: Report = ask(&self.args.dir, &Request::Status).await?;
            let lags = |one: &&FollowerReport| one.lag_seconds.is_some_and(|lag| lag > waited.as_secs_f64());
            let Some(late) = self.followers(&report).find(lags) else { break report };
            if waited > self.args.timeout {
                bail!("the follower {} is too far behind for a check of its indexes", late.address);
            }
            sleep(POLL).await;
        };
        let after = ask(&self.args.dir, &Request::IndexSizes).await?;
        let check = Check::Indexes(indexes::least_sizes(&before, after, report.left_out.keys_left_out));
        Ok(self.check_each(&report, has_copy, &check).await)
    }

    fn followers<'r>(&self, report: &'r Report) -> impl Iterator<Item = &'r FollowerReport> {
        report.followers.iter().filter(|one| one.is_connected && !self.args.without.contains(&one.address))
    }

    async fn check_each(
        &self,
        report: &Report,
        is_due: fn(&FollowerReport) -> bool,
        check: &Check,
    ) -> Vec<Finding> {
        let checks = self.followers(report).filter(|one| is_due(one)).map(|follower| async move {
            let result = match report.replication_id {
                Some(_) => self.check_replica(follower, check).await.map_err(|error| {
                    anyhow!("{error:#}. If it needs a login, use CAROUSEL_TO_PASSWORD and the --to- options")
                }),
                None => ask(&self.args.dir, &Request::CheckTarget(check.clone())).await,
            };
            let findings = result.unwrap_or_else(|error| {
                // A replica may refuse requests until it has loaded its snapshot.
                if !has_copy(follower) && !self.args.finish {
                    return Vec::new();
                }
                let finding = if error.is::<OtherVersion>() { Finding::warning } else { Finding::obstacle };
                vec![finding(UNREACHABLE, format!("cannot be checked: {error:#}"))]
            });
            findings.into_iter().map(|finding| Finding { follower: follower.address.clone(), ..finding })
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn check_replica(&self, follower: &FollowerReport, check: &Check) -> Result<Vec<Finding>> {
        let replica =
            self.args.access.at(&follower.address.parse().ok().context("its address is invalid")?)?;
        if let Check::Indexes(sizes) = check {
            return in_time(indexes::check(&[replica], sizes)).await;
        }
        let server = in_time(Server::read(&replica, Role::Replica)).await?;
        let mut findings = server.findings();
        if server.limits_values() && has_copy(follower) {
            let request = Request::LongestValue { patience: self.args.timeout };
            match self.longest.get_or_try_init(|| ask(&self.args.dir, &request)).await {
                Ok(longest) => findings.extend(server.findings_for(longest)),
                Err(error) => findings.push(Finding::warning(
                    "values",
                    format!("was not checked for values above its proto-max-bulk-len: {error:#}"),
                )),
            }
        }
        Ok(findings)
    }
}

fn has_copy(follower: &FollowerReport) -> bool {
    follower.lag_seconds.is_some()
}

/// Checks the primaries of the target of `--to`.
async fn check_target(primaries: &[Target], check: &Check) -> Result<Vec<Finding>> {
    if let Check::Indexes(sizes) = check {
        return indexes::check(primaries, sizes).await;
    }
    let servers = join_all(primaries.iter().map(|primary| Server::read(primary, Role::Primary))).await;
    let mut findings = Vec::new();
    for (primary, server) in primaries.iter().zip(servers) {
        for mut finding in server?.findings() {
            if primaries.len() > 1 {
                finding.text = format!("has the node {}, which {}", primary.node, finding.text);
            }
            findings.push(finding);
        }
    }
    Ok(findings)
}

async fn in_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = timeout(PATIENCE, Box::pin(work)).await;
    result.unwrap_or_else(|_| Err(anyhow!("no answer within {} s", PATIENCE.as_secs())))
}
