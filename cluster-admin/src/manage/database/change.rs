//! Asks for a change of mode, and shows what it takes and how far it is.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use carousel_protocol::admin::{DatabaseStatus, Databases};
use carousel_protocol::mode_change::{ChangeEstimate, ChangeStatus};
use carousel_protocol::prefixes::Rule;
use clap::Args;
use serde::Serialize;

use super::prefixes::{AllAdvice, rule_of};
use super::{TIMEOUT, list};
use crate::connect::ask::Target;
use crate::progress_bar::{ProgressBar, Work};
use crate::{Format, human, note};

/// A change of mode takes as long as its keys need. The node answers earlier if it makes no progress.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
const PROGRESS_POLL: Duration = Duration::from_millis(500);
/// The speed of a change on a small machine with clients.
const KEYS_PER_SECOND: u64 = 100_000;
const BYTES_PER_SECOND: u64 = 20 << 20;
/// What each piece adds there: its entries and syncs, and two walks through the keys.
const PIECE_MS: u64 = 300;
const WALKED_KEYS_PER_MS: u64 = 2000;
/// The exit code after Ctrl-C, as shells report it.
const INTERRUPTED: i32 = 130;

const GOES_ON: &str = "the change goes on in the cluster. Run the same command to wait for it, or `cluster-admin database cancel` to take it back";
const NO_ORDER: &str = "commands on spread keys may overtake each other in a pipeline, as in Redis Cluster. \
                        Where their order matters, write with MULTI and read with MGET";

/// The options of every change of mode.
#[derive(Debug, Default, Args)]
pub struct ChangeArgs {
    /// Only check that the change can begin, and say what it takes and what would suffer
    #[arg(long)]
    pub dry_run: bool,

    /// Let a full cache evict keys to make room for each piece
    #[arg(long)]
    pub evict: bool,

    /// At a terminal, do not ask before a change that affects scripts, or brings keys back to one node
    #[arg(long)]
    pub yes: bool,
}

/// The databases after a change, and the advice before it.
#[derive(Debug, Serialize)]
pub struct Changed {
    #[serde(flatten)]
    pub all: Databases,
    #[serde(flatten)]
    pub advice: AllAdvice,
}

/// Sends `CAROUSEL DATABASE` with `words`, which give the `chosen` databases the rule `goal`. The cluster finishes the change even
/// if this program stops.
pub async fn change(
    target: &Target,
    words: &[String],
    (chosen, goal): (impl Fn(u16) -> bool, &Rule),
    args: &ChangeArgs,
    format: Format,
) -> Result<Changed> {
    let before = list(target).await?;
    let advice = AllAdvice::ask(target, &before, &chosen, goal).await.unwrap_or_else(|error| {
        format.progress(&format!("warning: it is unknown whether scripts would suffer: {error:#}"));
        AllAdvice::default()
    });
    advice.show(format, args.dry_run);
    let words: Vec<_> = ["DATABASE"]
        .into_iter()
        .chain(words.iter().map(String::as_str))
        .chain(args.evict.then_some("EVICT"))
        .collect();
    let changed: Vec<_> =
        before.databases.iter().filter(|one| chosen(one.number) && rule_of(one) != *goal).collect();
    if changed.iter().any(|one| !goal.is_within(&rule_of(one))) {
        format.progress(NO_ORDER);
    }
    let has_keys = before.mode_change.is_none() && changed.iter().any(|one| one.keys > 0);
    let mut returning = None;
    if args.dry_run || has_keys {
        let all: Databases = target.carousel(&[&words[..], &["DRYRUN"]].concat(), CHANGE_TIMEOUT).await?;
        if has_keys {
            announce(&changed, all.estimate, format);
            returning = returning_line(&changed, goal, all.estimate);
        }
        if let Some(line) = &returning {
            format.progress(line);
        }
        if args.dry_run {
            format.text("the change can begin; nothing was changed");
            return Ok(Changed { all, advice });
        }
    }
    if !args.yes && returning.is_some() {
        confirm("Bring these keys back?")?;
    }
    if !args.yes && advice.affects_scripts() {
        confirm("Shard anyway?")?;
    }
    Ok(Changed { all: with_progress(target, format, target.carousel(&words, CHANGE_TIMEOUT)).await?, advice })
}

/// At a terminal, asks whether to go on.
fn confirm(question: &str) -> Result<()> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    write!(std::io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        bail!("nothing was changed");
    }
    Ok(())
}

/// Says how much of these databases the rule `goal` brings back to their homes. `None` if no key returns.
fn returning_line(
    changed: &[&DatabaseStatus],
    goal: &Rule,
    estimate: Option<ChangeEstimate>,
) -> Option<String> {
    let has_returning_keys = |one: &&&DatabaseStatus| one.keys > 0 && !rule_of(one).is_within(goal);
    let returning: Vec<_> = changed.iter().filter(has_returning_keys).collect();
    let place = match returning[..] {
        [] => return None,
        [one] => format!("of database {} would return to one node", one.number),
        _ => format!("of {} databases would return to one node each", returning.len()),
    };
    let size = human::bytes(estimate?.returning_bytes.filter(|bytes| *bytes > 0)?);
    Some(match *goal == Rule::NONE {
        true => format!("{size} {place}"),
        false => {
            format!("warning: {size} {place}, because this command replaces the whole rule with '{goal}'")
        }
    })
}

/// Says how long the change of these databases takes.
fn announce(changed: &[&DatabaseStatus], estimate: Option<ChangeEstimate>, format: Format) {
    let (keys, bytes) =
        changed.iter().fold((0, 0), |(keys, bytes), one| (keys + one.keys, bytes + one.bytes));
    let estimate = estimate.unwrap_or_default();
    let has_prefixes = |moved: &u64| *moved < bytes - bytes / 10;
    let (size, moved) = match estimate.moved_bytes.filter(has_prefixes) {
        Some(moved) => {
            (human::bytes(moved), ((u128::from(keys) * u128::from(moved) / u128::from(bytes)) as u64, moved))
        }
        None => (size_of_keys(keys, bytes), (keys, bytes)),
    };
    let pieces_ms = estimate.pieces * (PIECE_MS + keys / WALKED_KEYS_PER_MS);
    format.text(time_line(&size, seconds_for(moved) + pieces_ms / 1000));
    if estimate.extra_bytes > 0 {
        let pieces = human::plural(estimate.pieces, "piece");
        let bytes = human::bytes(estimate.extra_bytes);
        format.text(format!("{pieces}; a node needs up to {bytes} beside its keys"));
    }
}

/// The line that says how long a change of this size takes in one piece, and what its clients notice.
pub fn expected_time(keys: u64, bytes: u64) -> String {
    time_line(&size_of_keys(keys, bytes), seconds_for((keys, bytes)))
}

fn size_of_keys(keys: u64, bytes: u64) -> String {
    format!("{} ({})", human::plural(keys, "key"), human::bytes(bytes))
}

fn seconds_for((keys, bytes): (u64, u64)) -> u64 {
    1 + (keys / KEYS_PER_SECOND).max(bytes / BYTES_PER_SECOND)
}

fn time_line(size: &str, seconds: u64) -> String {
    format!("{size} to move: that takes about {seconds} s, and reads and writes go on")
}

/// Runs a request that waits for a change of mode, and shows how far that is.
pub async fn with_progress<T>(target: &Target, format: Format, request: impl Future<Output = T>) -> T {
    let bar = ProgressBar::new(Work::Move(format));
    let mut request = Box::pin(request);
    let show = async {
        // When it was first seen, and how far it was then.
        let mut first = None;
        loop {
            tokio::time::sleep(PROGRESS_POLL).await;
            let Ok(Some(change)) =
                target.read_json::<Option<ChangeStatus>>(&["DATABASE", "CHANGE"], TIMEOUT).await
            else {
                continue;
            };
            first.take_if(|(_, done)| change.bytes_total == 0 || change.bytes_done < *done);
            let (since, done_then) = *first.get_or_insert((Instant::now(), change.bytes_done));
            let outlook = match (&change.obstacle, time_left(&change, since.elapsed(), done_then)) {
                (Some(why), _) => format!("; it waits: {why}"),
                (None, Some(left)) => format!(", about {} left", human::duration(left)),
                (None, None) => String::new(),
            };
            let done = human::bytes(change.bytes_done);
            let total = human::bytes(change.bytes_total);
            if change.bytes_total > 0 || change.obstacle.is_some() {
                bar.show(Some(change.percent() as f64 / 100.0), || {
                    format!("{done} of {total} moved{outlook}")
                });
            }
        }
    };
    tokio::select! {
        biased;
        outcome = &mut request => outcome,
        Ok(()) = tokio::signal::ctrl_c() => {
            bar.close();
            note(GOES_ON);
            std::process::exit(INTERRUPTED)
        }
        never = show => never,
    }
}

/// At the rate since `done_then` bytes had moved.
fn time_left(change: &ChangeStatus, elapsed: Duration, done_then: u64) -> Option<Duration> {
    let left = u128::from(change.bytes_total.saturating_sub(change.bytes_done));
    let ms = (left * elapsed.as_millis()).checked_div((change.bytes_done - done_then).into())?;
    Some(Duration::from_secs(ms.div_ceil(1000).max(1) as u64))
}
