//! `restore`: loads a backup into a lone node or a cluster of any size.

mod definitions;
mod source;
mod verify;

use std::cell::Cell;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use carousel_protocol::SlotId;
use carousel_store::rdb::file::Record;
use clap::Args;
use serde::Serialize;

use self::definitions::{restore_modes, restore_settings, restore_users};
use self::source::Source;
use self::verify::{Backup, BackupFile, check_digests};
use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::data::backup::create::write_into;
use crate::data::backup::manifest::Manifest;
use crate::data::loader::{Batch, Destination, Outcome, Pipeline, REPLACE_HELP, Sink, Tally, Value};
use crate::data::storage::seal::{Identities, IdentityArgs};
use crate::data::storage::{Place, temporary_directory};
use crate::progress_bar::{ProgressBar, Work};
use crate::signal::unless_stopped;
use crate::{Format, Verdict, human, time};

const PROGRESS_PAUSE: Duration = Duration::from_millis(100);
/// Refused keys that the text report names.
const REFUSALS_SHOWN: usize = 20;

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// What `backup` or `archive` has written. For a repository, add /latest or a backup's name, or give --to
    #[arg(value_name = "DIR|URL")]
    directory: PathBuf,

    #[command(flatten)]
    identity: IdentityArgs,

    #[arg(long, help = REPLACE_HELP)]
    replace: bool,

    /// Restore the last moment of an archive or a repository before this time, such as 2026-03-01T14:05:00Z, '2026-03-01 15:05' or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = time::parse_time)]
    to: Option<u64>,

    /// Restore only the keys and indexes of this database, which must be empty. The others may have keys
    #[arg(long, value_name = "N", conflicts_with_all = ["replace", "users", "settings", "check"])]
    database: Option<u16>,
    /// Also restore the ACL users. Other users of the target stay
    #[arg(long)]
    users: bool,

    /// Also restore the cluster-wide settings, and which databases are unsharded
    #[arg(long)]
    settings: bool,

    /// Only check the files, and list the times and the flushes of an archive; no node is contacted
    #[arg(long, conflicts_with_all = ["replace", "users", "settings"])]
    check: bool,

    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

impl RestoreArgs {
    fn includes(&self, database: u64) -> bool {
        self.database.is_none_or(|only| u64::from(only) == database)
    }

    /// As [`Destination::check_empty`], for what is to be restored.
    async fn check_empty(&self, destination: &Destination) -> Result<bool> {
        let Some(only) = self.database else { return destination.check_empty(self.replace).await };
        match destination.databases().await?.get(&only.into()) {
            Some(&keys @ 1..) => bail!(
                "database {only} of the target has {}. Nothing was written. To replace them, first restore into an \
                 empty node and check the result. Then empty this database with FLUSHDB",
                human::plural(keys, "key")
            ),
            _ => Ok(true),
        }
    }
}

#[derive(Serialize)]
struct Report<'a> {
    directory: String,
    /// Missing after `--check`.
    #[serde(flatten)]
    tally: Option<&'a Tally>,
    seconds: f64,
    backup: &'a Manifest,
}

/// Checks the backup, and then loads it. The verdict is bad if the target has refused or evicted keys.
///
/// # Errors
/// The backup is bad, or the target is not empty or fails. The error says what was already written.
pub async fn run(target: &Target, args: &RestoreArgs) -> Result<Verdict> {
    let format = Format::of(args.json);
    let started = Instant::now();
    let identities = Arc::new(args.identity.read()?);
    let source = Source::find(&args.directory, args.to).map_err(nothing_written)?;
    if !args.check && matches!(source, Source::Archive(_) | Source::Moment(_)) {
        args.check_empty(&Destination::connect(target).await?).await?;
    }
    let point = match source {
        Source::Backup(place) => return restore(target, args, &place, &identities, started).await,
        Source::ChosenBackup(place) => {
            let unix_ms = Manifest::read(&place).map_err(nothing_written)?.time_ms();
            format.progress(&format!("chose the backup {place}, of {}", time::show(unix_ms)));
            return restore(target, args, &place, &identities, started).await;
        }
        Source::Archive(archive) if args.check && args.to.is_none() => {
            return archive.coverage(&identities)?.report(format);
        }
        Source::Archive(archive) => archive.point(args.to).map_err(nothing_written)?,
        Source::Moment(point) => point,
    };
    format.progress(&point.describe(args.to));
    let temporary = temporary_directory()?;
    let snapshot = point.read(temporary.path(), &identities).map_err(nothing_written)?;
    format.warnings(&snapshot.notes);
    let place = Place::Local(temporary.path().into());
    unless_stopped(Box::pin(write_into(&place, &snapshot))).await.map_err(nothing_written)?;
    drop(snapshot);
    restore(target, args, &place, &identities, started).await
}

/// `place` has a backup.
async fn restore(
    target: &Target,
    args: &RestoreArgs,
    place: &Place,
    identities: &Arc<Identities>,
    started: Instant,
) -> Result<Verdict> {
    let format = Format::of(args.json);
    let shown = args.directory.display();
    let report = |backup, tally| Report {
        directory: shown.to_string(),
        tally,
        seconds: started.elapsed().as_secs_f64(),
        backup,
    };
    if args.check {
        let manifest = Manifest::read(place)?;
        let manifest = if manifest.is_encrypted() && identities.is_empty() {
            format.warnings(&[
                "it is encrypted, so only its digests are checked. With --identity, the check also reads it"
                    .into(),
            ]);
            check_digests(place, &manifest).map(|()| manifest)?
        } else {
            Backup::verify(place, manifest, identities)?.manifest
        };
        format.text(format!("{shown} is a complete backup of {}", manifest.contents.describe()));
        manifest
            .moment_ms
            .into_iter()
            .for_each(|unix_ms| format.text(format!("it holds the moment {}", time::show(unix_ms))));
        format.json(&report(&manifest, None))?;
        return Ok(Verdict::Good);
    }
    // The quick checks come first, because reading a big backup takes minutes.
    let public = Manifest::read(place).map_err(nothing_written)?;
    let destination = Destination::connect(target).await?.overfilling();
    args.check_empty(&destination).await?;
    let Backup { manifest, data, coordination, revisions, users, last_database } =
        Backup::verify(place, public, identities).map_err(nothing_written)?;
    for (is_wanted, is_there, what) in
        [(args.users, users.is_some(), "users"), (args.settings, manifest.settings.is_some(), "settings")]
    {
        if is_wanted && !is_there {
            bail!("{shown} has no {what}, so leave out --{what}. Nothing was written");
        }
    }
    check_databases(&destination, args.database.map_or(last_database, u64::from))
        .await
        .map_err(nothing_written)?;
    let is_empty = args.check_empty(&destination).await?;
    if args.settings
        && !manifest.unsharded_databases.is_empty()
        && destination.modes().await?.mode_change.is_some()
    {
        bail!(
            "--settings sets the modes of the databases, but a database of the target is changing its mode. Nothing was written. Wait \
             for the end, run `cluster-admin database cancel`, or leave out --settings"
        );
    }
    if !is_empty {
        check_restorable(&destination, &manifest, args).await?;
    }

    let evicted_before = destination.evicted_keys().await?;
    let run_id = destination.lone_run_id().await?;
    let is_cleared = Cell::new(false);
    let mode_error = Cell::new(None);

    let write = async {
        let mut notes = Vec::new();
        // First, because it needs the most rights. A flush keeps the revisions.
        raise_revisions(&destination, &revisions).await.context("cannot raise the slots' revisions")?;
        // Before the deletion, because the target may refuse a setting.
        let settings = manifest.settings.as_ref().filter(|_| args.settings);
        if let Some(settings) = settings {
            notes.extend(restore_settings(target, settings).await?);
        }
        if !is_empty {
            is_cleared.set(true);
            destination.clear(|line| format.progress(line)).await.context("cannot empty the target")?;
        } else if args.replace
            // A target without keys may still have sessions. It may also have FLUSHALL disabled.
            && let Err(error) = destination.flush_with_sessions().await
            && Code::behind(&error) != Code::UnknownCommand
        {
            return Err(error.context("cannot end the target's sessions"));
        }
        if settings.is_some() {
            match restore_modes(target, &destination, &manifest).await {
                // The old keys are gone, so the new ones must come in any case.
                Err(error) if !is_empty => mode_error.set(Some(error)),
                result => result?,
            }
        }
        let is_loaded =
            |number: &u16| args.includes((*number).into()) && manifest.contents.databases.contains(number);
        notes.extend(
            definitions::lost_modes(
                &destination,
                manifest.unsharded_databases.iter().copied().filter(is_loaded).collect(),
                &manifest.rules,
            )
            .await?,
        );
        let indexes: Vec<_> =
            manifest.indexes.iter().filter(|index| args.includes(index.database.into())).cloned().collect();
        destination.set_indexes(&indexes, !args.replace).await?;
        load_keys(&destination, data, manifest.contents.keys, args.database).await?;
        notes.extend(
            give_versions(&destination, &coordination, args)
                .await
                .context("cannot give the keys their versions")?,
        );
        if destination.lone_run_id().await? != run_id {
            bail!("the target restarted, and may have lost keys");
        }
        Ok(notes)
    };
    let mut notes = unless_stopped(Box::pin(write)).await.map_err(|error| {
        let deleted = if is_cleared.get() { "the target's earlier keys may be deleted, and " } else { "" };
        anyhow!(
            "{error:#}. The restore is incomplete: {deleted}{}. Run it again {}",
            destination.tally().statement(),
            if args.database.is_some() { "after a FLUSHDB" } else { "with --replace" }
        )
    })?;

    let tally = destination.tally();
    let libraries = match tally.libraries {
        0 => String::new(),
        1 => " and 1 function library".into(),
        count => format!(" and {count} function libraries"),
    };
    let keys = human::plural(tally.written, "key");
    let time = human::duration(started.elapsed());
    format.text(format!("restored {keys}{libraries} from {shown} in {time}"));
    if tally.expired > 0 {
        format.notes(&[format!("left out {} that had expired", human::plural(tally.expired, "key"))]);
    }
    if tally.refused > 0 {
        format
            .text(format!("NOT restored: {}, which the target refused", human::plural(tally.refused, "key")));
        tally.refusals.iter().take(REFUSALS_SHOWN).for_each(|refusal| format.text(format!("  {refusal}")));
    }
    if tally.overfilled > 0 {
        notes.push(format!(
            "the target has reached its memory limit, and took {} beyond it. It may refuse writes until you raise maxmemory",
            human::plural(tally.overfilled, "key")
        ));
    }
    let evicted = destination.evicted_keys().await?.saturating_sub(evicted_before);
    if evicted > 0 {
        format.progress(&format!(
            "INCOMPLETE: the target evicted {}: raise its maxmemory",
            human::plural(evicted, "key")
        ));
    }
    // Last, because the command's own login may end with it.
    if let Some(users) = users.filter(|_| args.users) {
        notes
            .extend(restore_users(target, &users).await.context("the keys are restored, but not all users")?);
    }
    if let Some(only) = args.database.filter(|only| !manifest.contents.databases.contains(only)) {
        notes.push(format!("{shown} has no keys in database {only}"));
    }
    format.warnings(&notes);
    if let Some(error) = mode_error.take() {
        return Err(error.context("the keys are restored, but not the modes of their databases"));
    }
    format.json(&report(&manifest, Some(&tally)))?;
    Ok(if tally.refused == 0 && evicted == 0 { Verdict::Good } else { Verdict::Bad })
}

fn nothing_written(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}. Nothing was written")
}

/// Fails if the target would refuse a part of this backup after its own keys are deleted.
async fn check_restorable(destination: &Destination, manifest: &Manifest, args: &RestoreArgs) -> Result<()> {
    let sets_modes = args.settings && !manifest.unsharded_databases.is_empty();
    let requests = [
        (manifest.contents.libraries > 0, "FUNCTION LOAD code"),
        (manifest.contents.versioned_keys > 0, "CO.PUT key"),
        (!manifest.indexes.is_empty(), "CAROUSEL SETINDEXES definitions"),
        (sets_modes, "CAROUSEL DATABASE"),
        (args.users, "ACL SETUSER name"),
    ];
    let needed: Vec<_> =
        requests.iter().filter(|(is_needed, _)| *is_needed).map(|(_, request)| *request).collect();
    destination.check_allowed(&needed).await?;
    if sets_modes
        && let Some(sources) = destination.sources().await
        && manifest.unsharded_databases.iter().any(|number| !sources.homes.contains_key(number))
        && let Some(error) = destination.member_infos(b"server").await.into_iter().find_map(Result::err)
    {
        return Err(nothing_written(
            error.context("--settings makes databases unsharded, which needs all nodes"),
        ));
    }
    Ok(())
}

/// Fails if a node lacks a database that the backup uses.
async fn check_databases(destination: &Destination, last: u64) -> Result<()> {
    if last > 0 {
        let selected = destination.on_each_primary(&[b"SELECT", last.to_string().as_bytes()]).await;
        if selected.as_ref().is_err_and(|error| Code::behind(error) == Code::Unsharded) {
            return Ok(());
        }
        selected.with_context(|| {
            format!(
                "the backup has keys in database {last}, so every node needs `databases {}` or more",
                last + 1
            )
        })?;
    }
    Ok(())
}

/// Makes new fencing tokens and versions higher than any that the backup's slots had given out, whatever the clocks say.
async fn raise_revisions(destination: &Destination, revisions: &[(SlotId, u64)]) -> Result<()> {
    let mut pipeline = Pipeline::new(destination);
    for some in revisions.chunks(1024) {
        let mut batch = Batch::default();
        for (slot, revision) in some {
            let (slot_text, revision) = (slot.to_string(), revision.to_string());
            batch.push_to_slot(
                0,
                *slot,
                &[b"CAROUSEL", b"REVISION", slot_text.as_bytes(), revision.as_bytes()],
            );
        }
        if let Some(text) = pipeline.send(&batch).await?.iter().find_map(Outcome::error) {
            bail!("the target refuses CAROUSEL REVISION: {text}");
        }
    }
    Ok(())
}

async fn load_keys(destination: &Destination, data: BackupFile, keys: u64, only: Option<u16>) -> Result<()> {
    let mut load = pin!(destination.load(move |sink| feed(&data, only, sink)));
    let bar = ProgressBar::new(Work::Copy);
    let mut ticks = tokio::time::interval(PROGRESS_PAUSE);
    loop {
        tokio::select! {
            result = &mut load => return result,
            _ = ticks.tick() => {
                let Tally { written, expired, refused, .. } = destination.tally();
                bar.show_count(written + expired + refused, keys, || format!("{} written", human::plural(written, "key")));
            }
        }
    }
}

fn feed(data: &BackupFile, only: Option<u16>, sink: &mut Sink) -> Result<()> {
    let mut records = data.records()?;
    let mut payload = Vec::new();
    while let Some(record) = records.next_record()? {
        match record {
            Record::Library(_) if only.is_some() => {}
            Record::Key(entry) if only.is_some_and(|only| entry.database != u64::from(only)) => {}
            Record::Library(source) => sink.library(source)?,
            Record::Key(entry) => {
                let value = match entry.string() {
                    Some(bytes) => Value::String(bytes),
                    None => {
                        payload.clear();
                        entry.payload(&mut payload);
                        Value::Payload(&payload)
                    }
                };
                sink.put(entry.database, entry.key, entry.expires_at_ms, value)?;
            }
            Record::Aux { .. } => {}
            Record::Unsupported { .. } => bail!("the backup has changed since it was checked"),
        }
    }
    Ok(())
}

/// Makes the keys tracked that were. Otherwise prefix reads and watches would miss them.
async fn give_versions(
    destination: &Destination,
    coordination: &BackupFile,
    args: &RestoreArgs,
) -> Result<Option<String>> {
    let mut pipeline = Pipeline::new(destination);
    let mut records = coordination.records()?;
    let mut batch = Batch::default();
    let mut is_at_end = false;
    let mut spread = 0;
    while !is_at_end {
        match records.next_record()? {
            Some(Record::Key(entry)) if args.includes(entry.database) => {
                batch.push(entry.database, entry.key, &[b"CO.PUT", entry.key])
            }
            Some(_) => {}
            None => is_at_end = true,
        }
        if batch.is_full() || is_at_end && !batch.is_empty() {
            for outcome in pipeline.send(&std::mem::take(&mut batch)).await? {
                match outcome.error() {
                    // A key that is missing has expired or was refused.
                    None | Some("ERR no such key") => {}
                    Some(text) if text.starts_with("SPREAD ") => spread += 1,
                    Some(text) => bail!("the target refuses CO.PUT: {text}"),
                }
            }
        }
    }
    let keys = crate::human::plural(spread, "tracked key");
    Ok((spread > 0)
        .then(|| format!("the target's rule spreads {keys}: they have their values, but no versions")))
}
