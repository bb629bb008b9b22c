//! `--max-bandwidth`: the limit on what each node sends for slot moves.

use std::time::Duration;

use anyhow::{Context as _, Result};
use carousel_protocol::admin::{Bandwidth, StatusReport};
use carousel_protocol::size::parse_memory;

use crate::connect::ask::Target;
use crate::human;
use crate::manage::follow::Follower;

/// The config group may have to elect a leader first.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The lowest limit that nodes accept, in bytes per second.
const RATE_MIN: u64 = 1_000;

/// Bytes per second; 0 is no limit, as in requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate(pub u64);

impl Rate {
    fn is_below(self, other: Self) -> bool {
        self.0 != 0 && (other.0 == 0 || self.0 < other.0)
    }
}

impl std::str::FromStr for Rate {
    type Err = String;

    /// The units are those of `maxmemory`.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.to_ascii_lowercase();
        if text == "unlimited" {
            return Ok(Self(0));
        }
        let text = text.strip_suffix("/s").unwrap_or(&text);
        parse_memory(text).filter(|bytes| *bytes >= RATE_MIN).map(Self).ok_or_else(|| {
            "expected bytes per second, 1k or more, such as 500kb or 50mb, or 'unlimited'".into()
        })
    }
}

impl std::fmt::Display for Rate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            0 => f.write_str("unlimited"),
            bytes => write!(f, "{}/s per sending node", human::bytes(bytes)),
        }
    }
}

/// Sets the limit.
///
/// # Errors
/// As [`Target::carousel`].
pub async fn set(target: &Target, limit: Rate) -> Result<Bandwidth> {
    target.carousel(&["BANDWIDTH", &limit.0.to_string()], TIMEOUT).await
}

/// Runs `request`, which starts a move, and sets `limit` if it succeeds.
///
/// The limit and the plan are separate entries of the config group. A lower limit must be in force before the first slot
/// moves, so it is set provisionally first, unless it would slow down somebody else's move.
///
/// # Errors
/// Of `request`, after which the limit is as it was; or the limit could not be set.
pub async fn with_limit<T>(
    target: &Target,
    limit: Option<Rate>,
    request: impl AsyncFnOnce() -> Result<T>,
) -> Result<T> {
    let Some(limit) = limit else { return request().await };
    let before: StatusReport = target.carousel(&["STATUS"], TIMEOUT).await?;
    let old = Rate(before.moves.max_bandwidth);
    // One byte more tells it from the same limit of another operator, whose request was accepted and who keeps it.
    let provisional = Rate(limit.0.saturating_add(1));
    let is_provisional = before.status.rebalance.is_none() && limit.is_below(old);
    if is_provisional {
        replace(target, old, provisional).await?;
    }
    match request().await {
        Ok(reply) => {
            // The request may have removed the node that was asked.
            let mut follower = Follower::new(target);
            follower.learn(before.status.nodes.iter().map(|node| node.address.as_str()));
            let done = follower.ask::<Bandwidth>(&["BANDWIDTH", &limit.0.to_string()]).await;
            done.context(
                "the request was accepted, but the limit is not set; use `rebalance --max-bandwidth`",
            )?;
            Ok(reply)
        }
        Err(error) if is_provisional && replace(target, provisional, old).await.is_err() => {
            Err(error.context(format!("the bandwidth limit was {old} and could not be restored")))
        }
        Err(error) => Err(error),
    }
}

/// Sets the limit, unless another operator has changed it from `expected`.
async fn replace(target: &Target, expected: Rate, limit: Rate) -> Result<Bandwidth> {
    let words = ["BANDWIDTH", &limit.0.to_string(), "IFEQ", &expected.0.to_string()];
    target.carousel(&words, TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manage::follow::tests::{answer, node, report, status};
    use carousel_client::mock::MockServer;
    use carousel_protocol::admin::Progress;

    #[test]
    fn rates_have_the_units_of_maxmemory() {
        for (text, bytes) in
            [("1000", 1000), ("2k", 2000), ("50MB", 50 << 20), ("1gb/s", 1 << 30), ("Unlimited", 0)]
        {
            assert_eq!(text.parse(), Ok(Rate(bytes)), "{text}");
        }
        for text in ["", "0", "999", "-1mb", "1,5mb", "mb", "5tb", "99999999999gb"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }

    /// The limit while `request` runs and afterwards, in a cluster that has the limit `old`.
    async fn limits(
        old: u64,
        is_moving: bool,
        new: u64,
        request: impl AsyncFnOnce(&Target) -> bool,
    ) -> [u64; 2] {
        let progress = Progress { plan: 1, slots_total: 2, slots_done: 1, keys_sent: 0, bytes_sent: 0 };
        let mut report = report(status(vec![node("", 0, 0)], is_moving.then_some(progress)));
        report.moves.max_bandwidth = old;
        let server = MockServer::start(move |seen| {
            if let Some(words) = seen.words.strip_prefix("CAROUSEL BANDWIDTH ") {
                let present = report.moves.max_bandwidth.to_string();
                let (limit, expected) = words.split_once(" IFEQ ").unwrap_or((words, &present));
                if expected == present {
                    report.moves.max_bandwidth = limit.parse().unwrap();
                }
            }
            answer(&report)
        })
        .await;
        let target = Target::new(server.address().clone(), None);
        let now = async || target.carousel::<Bandwidth>(&["BANDWIDTH"], TIMEOUT).await.unwrap().max_bandwidth;
        let mut during = 0;
        let _ = with_limit(&target, Some(Rate(new)), async || {
            during = now().await;
            request(&target).await.then_some(()).context("refused")
        })
        .await;
        [during, now().await]
    }

    #[tokio::test]
    async fn a_lower_limit_comes_before_the_move_and_a_higher_one_after_it() {
        assert_eq!(limits(0, false, 5000, async |_| true).await, [5001, 5000]);
        assert_eq!(limits(2000, false, 5000, async |_| true).await, [2000, 5000]);
        assert_eq!(limits(2000, false, 0, async |_| true).await, [2000, 0]);
    }

    #[tokio::test]
    async fn a_refused_request_leaves_the_limit_as_it_was() {
        assert_eq!(limits(9000, false, 5000, async |_| false).await, [5001, 9000]);
        assert_eq!(limits(9000, true, 5000, async |_| false).await, [9000, 9000]);
        let other_operator_wins = async |target: &Target| set(target, Rate(5000)).await.is_err();
        assert_eq!(limits(9000, false, 5000, other_operator_wins).await, [5001, 5000]);
    }
}
