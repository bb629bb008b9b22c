//! `changes`: prints the change feed as JSON lines. See `docs/develop/changes.md`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use carousel_client::changes::FeedError;
use carousel_client::changes::{Change, Cursor, Event};
use clap::Args;
use serde::Serialize;

use crate::connect::ask::Target;
use crate::data::stall::Stall;
use crate::data::storage::partial::Partial;
use crate::signal::until_stopped;
use crate::{Verdict, show};

const CURSOR_INTERVAL: Duration = Duration::from_secs(1);

/// `changes`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin changes --match 'order:*'
  cluster-admin changes --match 'order:*' --cursor-file orders.cursor >> orders.jsonl

Each line is a change, a gap or a cursor. A change arrives at least once, and in order for its key. A gap names slots
whose changes are missing. A cursor continues after the lines before it; it is not printed on a terminal.
A consumer behind a pipe stores each cursor that it has reached, and restarts the command with --cursor.")]
pub struct ChangesArgs {
    /// Only keys that match this pattern, as in KEYS
    #[arg(long = "match", visible_alias = "pattern", value_name = "PATTERN", default_value = "*")]
    pattern: OsString,

    /// Only this database [default: all]
    #[arg(long, value_name = "N")]
    database: Option<u16>,

    /// Continue after this cursor [default: begin now]
    #[arg(long, value_name = "CURSOR", conflicts_with = "cursor_file")]
    cursor: Option<String>,

    /// Continue after the cursor in this file if it exists, and keep the file up to date instead of printing cursors. Not with a pipe
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line<'a> {
    Change {
        database: u16,
        key: Option<Text<'a>>,
        operation: &'a str,
        arguments: Vec<Text<'a>>,
        slot: u16,
        epoch: u64,
        seq: u64,
    },
    Gap {
        slots: Vec<u16>,
    },
    Cursor {
        cursor: String,
    },
}

#[derive(Serialize)]
#[serde(untagged)]
enum Text<'a> {
    Utf8(&'a str),
    Other { base64: String },
}

impl<'a> Text<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        str::from_utf8(bytes).map_or_else(|_| Self::Other { base64: STANDARD.encode(bytes) }, Self::Utf8)
    }
}

/// Prints until SIGINT or SIGTERM, or until the reader has gone.
///
/// # Errors
/// The cursor is bad or of another cluster, its file is used with a pipe, or the cluster refuses the user.
pub async fn run(target: &Target, args: &ChangesArgs) -> Result<Verdict> {
    if args.cursor_file.is_some() {
        refuse_pipe()?;
    }
    let cursor = args.read_cursor()?;
    let mut feed = target
        .cluster_client(0)
        .await?
        .changes(args.pattern.as_encoded_bytes(), cursor)
        .await
        .map_err(explain)?;
    if let Some(database) = args.database {
        feed.ignore_modes_except(database);
    }
    let mut is_read = args.store(&feed.cursor())?;
    let mut is_stored = true;
    let follow = async {
        let mut stored_at = Instant::now();
        let mut reached_at = Instant::now();
        let mut stall = Stall::default();
        while is_read {
            if let Some(why) = feed.outage() {
                stall.report("no progress in some slots", reached_at.elapsed(), why);
            } else {
                stall.end("all slots are read again");
                reached_at = Instant::now();
            }
            if let Ok(events) = tokio::time::timeout(CURSOR_INTERVAL, feed.next()).await {
                is_read = print(events.map_err(explain)?.iter().filter_map(|event| args.line_of(event)))?;
                is_stored = false;
            }
            if is_read && !is_stored && stored_at.elapsed() >= CURSOR_INTERVAL {
                is_read = args.store(&feed.cursor())?;
                is_stored = true;
                stored_at = Instant::now();
            }
        }
        Ok(())
    };
    until_stopped(Box::pin(follow)).await?;
    if is_read && !is_stored {
        args.store(&feed.cursor())?;
    }
    Ok(Verdict::Good)
}

fn standard_output() -> std::io::Result<File> {
    std::io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Lines in a pipe are lost when their reader stops, and nothing tells which of them it has handled.
fn refuse_pipe() -> Result<()> {
    let kind = standard_output()?.metadata()?.file_type();
    if kind.is_fifo() || kind.is_socket() {
        bail!(
            "--cursor-file cannot be used with a pipe or socket, whose reader may stop before it has handled its lines. Append to \
             a file with >>, or let the reader store the printed cursors and pass the last one to --cursor"
        );
    }
    Ok(())
}

/// Makes the printed lines durable, so that no stored cursor is ahead of them after a power loss.
fn sync_output() -> std::io::Result<()> {
    let output = standard_output()?;
    if output.metadata()?.is_file() { output.sync_data() } else { Ok(()) }
}

fn explain(error: FeedError) -> anyhow::Error {
    match error {
        FeedError::OtherSource(_) => anyhow::anyhow!(
            "{error}. The cursor is kept. Repeat the command when the old data is back. Or start without the cursor, and read all keys again"
        ),
        _ => error.into(),
    }
}

impl ChangesArgs {
    fn read_cursor(&self) -> Result<Option<Cursor>> {
        let (text, place) = match (&self.cursor, &self.cursor_file) {
            (Some(text), _) => (text.clone(), "--cursor".into()),
            (None, Some(path)) => match std::fs::read_to_string(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                text => (
                    text.with_context(|| format!("cannot read {}", path.display()))?,
                    path.display().to_string(),
                ),
            },
            (None, None) => return Ok(None),
        };
        text.trim_start_matches('\u{feff}')
            .trim()
            .parse()
            .map(Some)
            .with_context(|| format!("cannot use {place}"))
    }

    /// Returns whether standard output still has a reader.
    fn store(&self, cursor: &Cursor) -> Result<bool> {
        let Some(path) = &self.cursor_file else {
            return print(
                (!std::io::stdout().is_terminal())
                    .then(|| Line::Cursor { cursor: cursor.to_string() })
                    .into_iter(),
            );
        };
        sync_output().context("cannot write the changes to the disk")?;
        let file = Partial::create(path)?;
        file.file().write_all(format!("{cursor}\n").as_bytes()).with_context(|| file.cannot_write())?;
        file.publish().map(|()| true)
    }

    fn line_of<'a>(&self, event: &'a Event) -> Option<Line<'a>> {
        match event {
            Event::Change(Change { database, key, operation, arguments, slot, position, .. }) => {
                // These two also change the database in their first argument.
                let is_second = |wanted: u16| {
                    ["swap", "rename"].contains(&&operation[..])
                        && arguments[0] == wanted.to_string().as_bytes()
                };
                self.database.is_none_or(|wanted| wanted == *database || is_second(wanted)).then(|| {
                    Line::Change {
                        database: *database,
                        key: key.as_deref().map(Text::of),
                        operation,
                        arguments: arguments.iter().map(|argument| Text::of(argument)).collect(),
                        slot: slot.get(),
                        epoch: position.epoch.0,
                        seq: position.seq.0,
                    }
                })
            }
            Event::Gap(slots) => Some(Line::Gap { slots: slots.iter().map(|slot| slot.get()).collect() }),
            _ => None,
        }
    }
}

/// Returns whether the lines were written.
fn print<'a>(lines: impl Iterator<Item = Line<'a>>) -> Result<bool> {
    let mut text = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut text, &line)?;
        text.push(b'\n');
    }
    Ok(show(&text).is_ok())
}
