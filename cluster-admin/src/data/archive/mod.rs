//! `archive`: records a cluster's changes, so that `restore --to` finds every second. See `docs/operate/backup.md`.
//!
//! In a directory it appends to files, which is version 1. In a bucket, or with encryption, it writes [`pieces`].

mod base;
mod check;
mod clock;
mod coverage;
mod directory;
mod file;
mod leave_out;
mod pieces;
mod point;
mod shorten;
mod source;
mod store;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use carousel_client::feed::FeedError;
use carousel_client::feed::Link;
use carousel_protocol::feed::{Positions, Sources};
use clap::Args;
use tokio::time::Instant;

pub use self::coverage::Span;
use self::directory::{Directory, has_files};
use self::leave_out::{Crossing, Without};
use self::pieces::{Index, Recorder, has_pieces};
pub use self::source::{Archive, Point};
use self::store::Store;
use crate::connect::ask::Target;
use crate::data::capture::Loss;
use crate::data::capture::{Capture, INTERVAL, Purpose};
use crate::data::storage::partial::SUFFIX;
use crate::data::storage::seal::Recipients;
use crate::data::storage::{Place, lock_directory};
use crate::note;
use crate::signal::until_stopped;
use crate::{Verdict, say, time};

/// `archive`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 archive /var/lib/carousel-archive --keep 14d
  cluster-admin --node 10.0.0.1:6379 archive s3://bucket/shop/archive --encrypt-to age1ql3z... --leave-out 1
  cluster-admin restore --check /var/lib/carousel-archive                          the times that it covers
  cluster-admin --node 10.0.1.1:6379 restore /var/lib/carousel-archive --to '10m ago'

It copies all keys once, and then stores the changes and one moment a second. It goes on through failovers and
outages, and continues where it was when it is started again.")]
pub struct ArchiveArgs {
    /// A new or empty directory, a URL such as s3://bucket/shop/archive, or an archive of this cluster
    #[arg(value_name = "DIR|URL")]
    directory: PathBuf,

    /// Keep at least this much history, such as 12h or 30d
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = time::parse_duration)]
    keep: Duration,

    /// Do not store these databases, such as a cache
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(..16384))]
    leave_out: Vec<u16>,

    /// In a bucket or with --encrypt-to, store the changes this often
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time::parse_interval)]
    interval: Duration,

    #[command(flatten)]
    recipients: Recipients,
}

impl ArchiveArgs {
    fn other_source(&self, target: &Target) -> anyhow::Error {
        anyhow!(
            "{shown} is the archive of another cluster than that of {node}, which may have come back with an empty data directory. Nothing was \
             written, and the archive keeps its moments. To bring the data back, run `cluster-admin --node {node} restore {shown}`. To archive \
             that cluster, run `cluster-admin --node {node} archive NEW_DIRECTORY`",
            shown = self.directory.display(),
            node = target.node
        )
    }

    /// `cause` is a [`Loss`] or a [`Crossing`].
    fn new_base_note(&self, cause: &anyhow::Error, last_ms: u64) -> String {
        let note = format!("{cause}. The archive starts a new base, and keeps its earlier moments");
        if !cause.is::<Loss>() {
            return note;
        }
        format!(
            "{note}. To get those writes back, run `cluster-admin restore {} --to {}` on an empty node, and copy them from there",
            self.directory.display(),
            time::show(last_ms)
        )
    }
}

/// Runs until SIGINT or SIGTERM.
///
/// # Errors
/// The place has something else, the cluster refuses the user, or the disk or the bucket fails.
pub async fn run(target: &Target, args: &ArchiveArgs) -> Result<Verdict> {
    args.recipients.check()?;
    let place = Place::of(&args.directory)?;
    // Its errors say what to try.
    target.connect().await?;
    let sources = Link::new(target.node.clone(), &target.connect_options()).sources().await?;
    place.make_folder()?;
    let _lock = place.local_path().map(lock).transpose()?;
    let listing = place.list()?;
    let is_foreign = |name: &&String| *name != "lost+found" && !name.ends_with(SUFFIX);
    if let Some(name) = listing.files.keys().chain(&listing.folders).find(is_foreign)
        && !has_files(&listing)
        && !has_pieces(&listing)
    {
        bail!("{place} is not an archive and not empty: it has {name}. Name a new or empty directory");
    }
    let stopped = match place.local_path() {
        Some(path) if !args.recipients.encrypts() && !has_pieces(&listing) => {
            Box::pin(append_to_files(target, args, path, &sources)).await?
        }
        _ if has_files(&listing) => {
            bail!("{place} has an archive without encryption. Name a new or empty directory")
        }
        _ => {
            let mut recorder =
                Box::pin(Recorder::open(target, args, Index::of(&place, listing), &sources)).await?;
            let stopped = until_stopped(Box::pin(recorder.run())).await;
            stopped.and(Box::pin(recorder.finish()).await)
        }
    };
    let explain = |error: anyhow::Error| match error.root_cause().downcast_ref().map(std::io::Error::kind) {
        Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            anyhow!("{error:#}. Free some space, or start it with a lower --keep")
        }
        _ if matches!(error.downcast_ref(), Some(FeedError::OtherSource(_))) => args.other_source(target),
        _ => error,
    };
    stopped
        .map_err(explain)
        .context("the archive has stopped, and keeps the moments that it has")
        .map(|()| Verdict::Good)
}

/// When to take the moment after the one that was due at this time.
fn next_due(due: Instant) -> Instant {
    (due + INTERVAL).max(Instant::now() + INTERVAL / 2)
}

/// Whether a capture has failed in a way that a new copy of all keys mends.
fn needs_new_base(error: &anyhow::Error) -> bool {
    error.is::<Loss>() || error.is::<Crossing>()
}

/// Keeps other writers out of a directory.
fn lock(path: &Path) -> Result<File> {
    let lock = lock_directory(path).with_context(|| format!("cannot open {}", path.display()))?;
    lock.with_context(|| format!("another process is writing the archive {}", path.display()))
}

/// Writes version 1. The outer error is from before the first change.
async fn append_to_files(
    target: &Target,
    args: &ArchiveArgs,
    path: &Path,
    sources: &Sources,
) -> Result<Result<()>> {
    let shown = path.display();
    let mut directory = Directory::read(path)?;
    let id = directory.source.get_or_insert_with(|| sources.id.clone()).clone();
    let id = directory.head.as_ref().and_then(|head| head.grown_into.clone()).unwrap_or(id);
    if !sources.continues(&id) {
        return Err(args.other_source(target));
    }
    let after = directory
        .head
        .as_ref()
        .and_then(|head| Positions::from_text(&head.positions))
        .filter(Positions::has_all);
    let mut capture = Capture::open(target, Purpose::Archive, after.map(|after| (id, after)), 0).await?;
    capture.note_stored(directory.head.as_ref().map_or(0, |head| head.unix_ms));
    let record = async {
        let mut store = Store::open(directory, args.keep)?;
        store.leave_out(&args.leave_out)?;
        let mut due = Instant::now();
        let mut restarts = None;
        let mut clock = clock::ClockWatch::default();
        let began = Instant::now();
        loop {
            if store.needs_copy()? {
                capture.start_over();
                say(format!("copying all keys to {shown}"));
                restarts = None;
            }
            let mut sink = Without { databases: &args.leave_out, sink: store.sink() };
            let mut moment = match capture.next_moment(&mut sink, due, |_, _| {}).await {
                Err(error) if needs_new_base(&error) => {
                    note(args.new_base_note(&error, store.last_ms()));
                    capture.held = None;
                    store.break_off()?;
                    continue;
                }
                moment => moment?,
            };
            clock.warn_of_error(moment.unix_ms, began.elapsed());
            store.doubts_clock = clock.is_in_doubt(began.elapsed(), args.keep);
            due = next_due(due);
            store.commit(&mut moment)?;
            capture.note_stored(moment.unix_ms);
            match restarts.replace(capture.restarts).map(|before| capture.restarts - before) {
                None => say(format!("archiving to {shown} from {} on", time::show(moment.unix_ms))),
                Some(0) => {}
                Some(count) => say(format!(
                    "copied {} again after a gap in the feed",
                    crate::human::plural(count, "slot")
                )),
            }
        }
    };
    Ok(until_stopped(Box::pin(record)).await)
}
