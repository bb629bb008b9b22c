//! `database list`, `unshard`, `shard` and `cancel`.

use std::time::Duration;

use anyhow::Result;
use carousel_protocol::admin::{DatabaseStatus, Databases};
use carousel_protocol::mode_change::ChangeStatus;
use clap::{Args, Subcommand};
use comfy_table::Table;

use crate::connect::ask::Target;
use crate::progress_bar::{ProgressBar, Work};
use crate::{Format, Verdict, human};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A change of mode takes as long as its keys need. The node answers earlier if it makes no progress.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
const PROGRESS_POLL: Duration = Duration::from_millis(500);
/// The speed of a change on a small machine with clients.
const KEYS_PER_SECOND: u64 = 100_000;
const BYTES_PER_SECOND: u64 = 20 << 20;

/// `database`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin database list
  cluster-admin database shard 0 --dry-run
  cluster-admin database unshard 0

An unsharded database keeps all its keys in one slot, so it must fit into one node. It behaves as one Redis in a standalone cluster and on the proxy port.
A sharded database, the default, spreads its keys over all nodes. A change moves the keys piece by piece while they serve, and
needs all nodes. It goes on if this command stops; run the command again to wait for it.")]
pub struct DatabaseArgs {
    #[command(subcommand)]
    action: Action,

    /// One JSON document, for programs
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show each database's mode, primary, keys and size
    List,
    /// Keep all keys of databases in one slot each
    Unshard(Numbers),
    /// Spread the keys of databases over all slots
    Shard(Numbers),
    /// Take the databases of the running change back to the mode that they had
    Cancel,
}

#[derive(Debug, Args)]
struct Numbers {
    /// The databases, as SELECT takes them
    #[arg(value_name = "N", required = true)]
    numbers: Vec<u16>,

    /// Only check that the change can begin, and say how much memory and time it takes
    #[arg(long)]
    dry_run: bool,

    /// Let a full cache evict keys to make room for each piece
    #[arg(long)]
    evict: bool,
}

/// `cluster-admin database`.
pub async fn run(target: &Target, args: &DatabaseArgs) -> Result<Verdict> {
    let format = Format::of(args.json);
    let (all, numbers) = match &args.action {
        Action::List => {
            let all = list(target).await?;
            format.text(table(&all.databases).to_string());
            (all, Vec::new())
        }
        Action::Cancel => {
            let running = list(target).await?.mode_change.map(|change| change.databases).unwrap_or_default();
            let all = with_progress(target, format, target.carousel(&["DATABASE", "CANCEL"], CHANGE_TIMEOUT))
                .await?;
            (all, running)
        }
        Action::Unshard(chosen) | Action::Shard(chosen) => {
            let unshards = matches!(args.action, Action::Unshard(_));
            let mut words = words(if unshards { "UNSHARD" } else { "SHARD" }, &chosen.numbers);
            words.extend(chosen.evict.then(|| "EVICT".into()));
            let changes =
                |one: &DatabaseStatus| chosen.numbers.contains(&one.number) && one.slot.is_some() != unshards;
            announce(&list(target).await?, changes, format);
            (change(target, &words, chosen.dry_run, format).await?, chosen.numbers.clone())
        }
    };
    for DatabaseStatus { number, mode, primary, .. } in
        all.databases.iter().filter(|one| numbers.contains(&one.number))
    {
        let place = primary.as_ref().map(|primary| format!("; its primary is {primary}")).unwrap_or_default();
        format.text(format!("database {number} is {mode}{place}"));
    }
    format.notes(&all.notes);
    format.json(&all)?;
    Ok(Verdict::Good)
}

/// Makes every database unsharded. Returns the notes for the operator.
pub async fn unshard_all(target: &Target) -> Result<Vec<String>> {
    let numbers: Vec<_> = list(target).await?.databases.iter().map(|one| one.number).collect();
    Ok(change(target, &words("UNSHARD", &numbers), false, Format::of(false)).await?.notes)
}

/// The databases and their modes.
pub async fn list(target: &Target) -> Result<Databases> {
    target.carousel(&["DATABASE"], TIMEOUT).await
}

fn words(mode: &str, numbers: &[u16]) -> Vec<String> {
    [mode.into()].into_iter().chain(numbers.iter().map(u16::to_string)).collect()
}

/// Sends `CAROUSEL DATABASE` with these words. The cluster finishes the change even if this program stops.
pub async fn change(target: &Target, words: &[String], dry_run: bool, format: Format) -> Result<Databases> {
    let mut all = vec!["DATABASE"];
    all.extend(words.iter().map(String::as_str));
    if dry_run {
        all.push("DRYRUN");
    }
    let databases: Databases = with_progress(target, format, target.carousel(&all, CHANGE_TIMEOUT)).await?;
    if let Some(estimate) = databases.estimate.filter(|estimate| estimate.extra_bytes > 0) {
        let (pieces, bytes) = (human::plural(estimate.pieces, "piece"), human::bytes(estimate.extra_bytes));
        format.text(format!("{pieces}; a node needs up to {bytes} beside its keys"));
    }
    if dry_run {
        format.text("the change can begin; nothing was changed");
    }
    Ok(databases)
}

/// Runs a request that waits for a change of mode, and shows how far that is.
pub async fn with_progress<T>(target: &Target, format: Format, request: impl Future<Output = T>) -> T {
    let bar = ProgressBar::new(Work::Move(format));
    let mut request = Box::pin(request);
    let show = async {
        loop {
            tokio::time::sleep(PROGRESS_POLL).await;
            // Nodes of version 0.3.0 do not say.
            let Ok(Some(change)) =
                target.read_json::<Option<ChangeStatus>>(&["DATABASE", "CHANGE"], TIMEOUT).await
            else {
                continue;
            };
            let (done, total) = (human::bytes(change.bytes_done), human::bytes(change.bytes_total));
            let obstacle =
                change.obstacle.as_ref().map(|why| format!("; it waits: {why}")).unwrap_or_default();
            bar.show(Some(change.percent() as f64 / 100.0), || format!("{done} of {total} moved{obstacle}"));
        }
    };
    tokio::select! {
        biased;
        outcome = &mut request => outcome,
        never = show => never,
    }
}

/// Says how long the change of these databases takes, if they have keys.
pub fn announce(all: &Databases, changes: impl Fn(&DatabaseStatus) -> bool, format: Format) {
    let changed: Vec<_> = all.databases.iter().filter(|one| changes(one)).collect();
    let keys = changed.iter().map(|one| one.keys).sum();
    if keys > 0 && all.mode_change.is_none() {
        format.text(expected_time(keys, changed.iter().map(|one| one.bytes).sum(), all.changes_online));
    }
}

/// The line that says how long a change of this size takes, and what its clients notice.
pub fn expected_time(keys: u64, bytes: u64, is_online: bool) -> String {
    let seconds = 1 + (keys / KEYS_PER_SECOND).max(bytes / BYTES_PER_SECOND);
    let size = format!("{} ({}) to move", human::plural(keys, "key"), human::bytes(bytes));
    match is_online {
        true => format!("{size}: that takes about {seconds} s, and reads and writes go on"),
        false => format!("{size}: writes will wait for about {} s, and reads go on", seconds.div_ceil(2)),
    }
}

fn table(databases: &[DatabaseStatus]) -> Table {
    let mut table = human::table(&["database", "mode", "primary", "slot", "keys", "size"], 3);
    for one in databases {
        table.add_row([
            one.number.to_string(),
            one.mode.clone(),
            one.primary.clone().unwrap_or_else(|| "all nodes".into()),
            one.slot.map(|slot| slot.to_string()).unwrap_or_default(),
            human::count(one.keys),
            human::bytes(one.bytes),
        ]);
    }
    table
}
