//! `database list`, `unshard` and `shard`.

use std::time::Duration;

use anyhow::Result;
use carousel_protocol::admin::{DatabaseStatus, Databases};
use clap::{Args, Subcommand};
use comfy_table::Table;

use crate::connect::ask::Target;
use crate::{Format, Verdict, human};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A change of mode takes as long as its keys need.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The speed of a change on a small machine.
const KEYS_PER_SECOND: u64 = 200_000;
const BYTES_PER_SECOND: u64 = 40 << 20;

/// `database`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin database list
  cluster-admin database unshard 0

An unsharded database keeps all its keys in one slot. On the proxy port it behaves as one Redis, and it must fit into one node.
A sharded database, the default, spreads its keys over all nodes. A change keeps the keys, and needs all nodes. Reads go on
meanwhile, and writes wait.")]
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
}

#[derive(Debug, Args)]
struct Numbers {
    /// The databases, as SELECT takes them
    #[arg(value_name = "N", required = true)]
    numbers: Vec<u16>,

    /// Only check that the change can begin, and say for about how long writes would wait
    #[arg(long)]
    dry_run: bool,
}

/// `cluster-admin database`.
pub async fn run(target: &Target, args: &DatabaseArgs) -> Result<Verdict> {
    let format = Format::of(args.json);
    let (all, numbers) = match &args.action {
        Action::List => {
            let all = list(target).await?;
            format.text(table(&all.databases).to_string());
            (all, &[][..])
        }
        Action::Unshard(chosen) | Action::Shard(chosen) => {
            let unshards = matches!(args.action, Action::Unshard(_));
            let words = words(if unshards { "UNSHARD" } else { "SHARD" }, &chosen.numbers);
            let changes =
                |one: &DatabaseStatus| chosen.numbers.contains(&one.number) && one.slot.is_some() != unshards;
            announce_wait(&list(target).await?, changes, format);
            (change(target, &words, chosen.dry_run, format).await?, &chosen.numbers[..])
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
    let databases = target.carousel(&all, CHANGE_TIMEOUT).await?;
    if dry_run {
        format.text("the change can begin; nothing was changed");
    }
    Ok(databases)
}

/// Says how long the writes to the databases that change will wait, if those have keys.
pub fn announce_wait(all: &Databases, changes: impl Fn(&DatabaseStatus) -> bool, format: Format) {
    let changed: Vec<_> = all.databases.iter().filter(|one| changes(one)).collect();
    let keys = changed.iter().map(|one| one.keys).sum();
    if keys > 0 {
        format.text(expected_wait(keys, changed.iter().map(|one| one.bytes).sum()));
    }
}

/// The line that says how long a change of this size takes.
pub fn expected_wait(keys: u64, bytes: u64) -> String {
    let seconds = 1 + (keys / KEYS_PER_SECOND).max(bytes / BYTES_PER_SECOND);
    format!(
        "{} ({}) to move: writes will wait for about {seconds} s, and reads go on",
        human::plural(keys, "key"),
        human::bytes(bytes)
    )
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
