//! `top`: the busiest and largest keys and slots.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use carousel_protocol::balance::{KeyPlace, TOP_COUNT_MAX, Top};
use clap::Args;
use comfy_table::{CellAlignment, Table, presets};

use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::{Format, Verdict, human, show};

const TIMEOUT: Duration = Duration::from_secs(15);
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a single report waits for the search for the largest keys.
const SEARCH_PATIENCE: Duration = Duration::from_secs(30);
/// Characters of a name on a live screen. A single report has the whole name.
const LIVE_KEY_CHARACTERS: usize = 48;

/// `top`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 top                     live; Ctrl-C ends it
  cluster-admin --node 10.0.0.1:6379 top --once --count 20
  cluster-admin --node 10.0.0.1:6379 top --json | jq -r '.busiest_keys[0].key'

Rates are averages of the last few seconds. Those of keys are estimated from a sample. Sizes are those of one copy, without compression.
Bytes of a name that are not printable are shown as \\xNN. Exits with 3 if a node does not answer.")]
pub struct TopArgs {
    /// Entries of each list, up to 100 [default: 5 live, otherwise 10]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=TOP_COUNT_MAX as i64))]
    count: Option<u16>,

    /// Print one report and exit; the default if the output is not a terminal
    #[arg(long)]
    once: bool,

    /// Print one report as JSON
    #[arg(long)]
    json: bool,
}

/// `cluster-admin top`.
pub async fn run(target: &Target, args: &TopArgs) -> Result<Verdict> {
    if !args.once && !args.json && std::io::stdout().is_terminal() {
        return live(target, args.count.unwrap_or(5).into()).await;
    }
    let top = report(target, args.count.unwrap_or(10).into()).await?;
    let format = Format::of(args.json);
    format.text(describe(&top, usize::MAX));
    format.json(&top)?;
    Ok(if top.missing.is_empty() { Verdict::Good } else { Verdict::Bad })
}

async fn ask(target: &Target, count: usize) -> Result<Top> {
    target
        .carousel(&["TOP", &count.to_string()], TIMEOUT)
        .await
        .context("cannot find the busiest and largest keys")
}

/// One report. It waits a limited time for the nodes to find their largest keys.
pub async fn report(target: &Target, count: usize) -> Result<Top> {
    let began = Instant::now();
    loop {
        let top = ask(target, count).await?;
        if !top.is_searching || began.elapsed() >= SEARCH_PATIENCE {
            return Ok(top);
        }
    }
}

async fn live(target: &Target, count: usize) -> Result<Verdict> {
    let mut screen = describe(&ask(target, count).await?, LIVE_KEY_CHARACTERS);
    // Home, then each line over the old one, then erase the rest. Clearing first would flicker.
    while show(format!("\x1b[H{}\x1b[K\n\x1b[J", screen.replace('\n', "\x1b[K\n")).as_bytes()).is_ok() {
        tokio::time::sleep(INTERVAL).await;
        screen = match ask(target, count).await {
            Ok(top) => describe(&top, LIVE_KEY_CHARACTERS),
            Err(error) if Code::behind(&error).is_refused_login() => return Err(error),
            Err(error) => format!("{error:#}; trying again"),
        };
    }
    Ok(Verdict::Good)
}

/// Requests per second, with a decimal only where it matters.
pub fn rate(per_s: f64) -> String {
    if per_s < 9.95 { format!("{per_s:.1}") } else { human::count(per_s.round() as u64) }
}

/// A share from 0 to 1.
pub fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share.clamp(0.0, 1.0))
}

/// The name with `...` for its middle, if it has more characters than `most`.
fn shortened(name: &str, most: usize) -> String {
    let count = name.chars().count();
    if count <= most {
        return name.to_owned();
    }
    let start: String = name.chars().take(most / 2).collect();
    let end: String = name.chars().skip(count - most / 2).collect();
    format!("{start}...{end}")
}

fn describe(top: &Top, key_characters: usize) -> String {
    let busy = |per_s: f64| [rate(per_s), percent(per_s / top.requests_per_s)];
    let large = |bytes: u64| [human::bytes(bytes), percent(bytes as f64 / top.bytes as f64)];
    let key_row = |place: &KeyPlace, [amount, share]: [String; 2]| {
        let name = shortened(&place.key, key_characters);
        vec![name, amount, share, place.database.to_string(), place.slot.to_string(), place.node.clone()]
    };
    let slot_row = |slot: &carousel_protocol::balance::SlotFigures, [amount, share]: [String; 2]| {
        vec![slot.slot.to_string(), amount, share, human::count(slot.keys), slot.node.clone()]
    };
    let mut parts = vec![
        format!(
            "{} requests/s, {} of keys at their full size",
            rate(top.requests_per_s),
            human::bytes(top.bytes)
        ),
        table(
            &["busiest keys", "sampled requests/s", "share", "db", "slot", "node"],
            top.busiest_keys.iter().map(|key| key_row(&key.place, busy(key.requests_per_s))),
        ),
        table(
            &["busiest slots", "requests/s", "share", "keys", "node"],
            top.busiest_slots.iter().map(|slot| slot_row(slot, busy(slot.requests_per_s))),
        ),
        table(
            &["largest keys", "size", "share", "db", "slot", "node", "type"],
            top.largest_keys
                .iter()
                .map(|key| [key_row(&key.place, large(key.bytes)), vec![key.value_type.clone()]].concat()),
        ),
        table(
            &["largest slots", "size", "share", "keys", "node"],
            top.largest_slots.iter().map(|slot| slot_row(slot, large(slot.bytes))),
        ),
    ];
    parts.extend(
        top.is_searching.then(|| "note: the search for the largest keys is still running".to_owned()),
    );
    parts.extend(
        top.missing
            .iter()
            .map(|node| format!("note: {node} did not answer in time, so its figures are missing")),
    );
    parts.join("\n\n")
}

fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(header).add_rows(rows);
    if table.is_empty() {
        return format!("{}: none stands out", header[0]);
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if index > 0 && !["node", "type"].contains(&header[index]) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}
