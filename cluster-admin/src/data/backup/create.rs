//! `backup`: writes a backup into a folder or a bucket.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use carousel_client::feed::Link;
use clap::Args;
use serde::Serialize;

use super::manifest::{
    COORDINATION, Contents, DATA, DEFINITIONS, FORMAT, MANIFEST, MARKER, Manifest, Marker, USERS, VERSION,
    is_own_file, sealed_name,
};
use super::repository::Repository;
use super::snapshot::{Form, RdbFile, Reader, Snapshot, SnapshotArgs};
use crate::connect::ask::Target;
use crate::data::loader::unix_ms;
use crate::data::storage::checksum::{Checksum, Summing};
use crate::data::storage::partial::SUFFIX;
use crate::data::storage::seal::{Recipients, Sealer};
use crate::data::storage::{Output, Place};
use crate::signal::unless_stopped;
use crate::{Format, Verdict, human, time};

/// How long the cluster may take to hear of a backup.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// A new or empty directory, or a URL such as s3://bucket/monday. With --keep, the repository
    #[arg(value_name = "DIR|URL")]
    directory: PathBuf,

    /// Add the backup to a repository under a dated name, and delete this cluster's backups that are older, such as 14d
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    keep: Option<Duration>,

    #[command(flatten)]
    recipients: Recipients,

    #[command(flatten)]
    snapshot: SnapshotArgs,
}

#[derive(Serialize)]
struct Report {
    directory: String,
    #[serde(flatten)]
    contents: Contents,
    bytes: u64,
    slots_restarted: u64,
    moment_ms: Option<u64>,
    seconds: f64,
    /// The names of the backups that `--keep` has deleted.
    deleted: Vec<String>,
}

/// Takes the backup.
///
/// # Errors
/// The place is not empty, or the cluster, the disk or the bucket fails. The backup then gets no manifest.
pub async fn run(target: &Target, args: &BackupArgs) -> Result<Verdict> {
    let format = Format::of(args.snapshot.json);
    let started = Instant::now();
    args.recipients.check()?;
    let named = Place::of(&args.directory)?;
    let repository = args.keep.map(|_| Repository::for_adding(&named)).transpose()?;
    let place = repository.as_ref().map_or_else(|| named.clone(), Repository::new_place);
    Repository::check_name(&place)?;
    check_unused(&place)?;
    let started_at_ms = unix_ms();
    let reader = Reader::connect(target, &args.snapshot).await?;
    let sources = Link::new(target.node.clone(), &target.connect_options()).sources().await?;
    let marker = Marker { source: target.node.as_str().into(), source_id: sources.id.clone(), started_at_ms };
    place.make_folder()?;
    // A local file's lock keeps other backups out. In a bucket, the marker does.
    let lock = place.local_path().map(|_| place.join(MANIFEST).create(0)).transpose()?;
    check_unused(&place)?;
    if lock.is_none() || repository.is_some() {
        place.join(MARKER).write_new(&serde_json::to_vec(&marker)?)?;
    }
    let take = async {
        let taken = reader.read(&place.scratch()).await?;
        let manifest = write_files(&taken, &place, &args.recipients, &marker).await?;
        drop(lock);
        manifest.write(&place).map(|()| (taken, manifest))
    };
    let taken = unless_stopped(Box::pin(take)).await;
    let (mut taken, manifest) = taken.with_context(|| format!("no backup was written to {place}"))?;

    let bytes = manifest.bytes();
    format.text(format!(
        "backed up {} to {place}: {} in {}",
        manifest.contents.describe(),
        human::bytes(bytes),
        human::duration(started.elapsed())
    ));
    taken.moment_line().into_iter().for_each(|line| format.text(line));
    format.notes(manifest.contents.left_out().as_slice());
    if taken.moment.definitions.users.is_none() {
        taken.notes.push("the users are not in the backup, because this user may not run ACL LIST".into());
    }
    tell_cluster(target, manifest.time_ms()).await;
    let mut deleted = Vec::new();
    if let Some((repository, keep)) = repository.zip(args.keep)
        && let Err(error) = repository.prune(&sources, keep, &mut deleted)
    {
        taken.notes.push(format!("the backup is complete, but older ones were not deleted: {error:#}"));
    }
    deleted.iter().for_each(|name| format.text(format!("deleted {name}")));
    format.warnings(&taken.notes);
    format.json(&Report {
        directory: place.to_string(),
        contents: manifest.contents,
        bytes,
        slots_restarted: taken.restarts,
        moment_ms: manifest.moment_ms,
        seconds: started.elapsed().as_secs_f64(),
        deleted,
    })?;
    Ok(Verdict::Good)
}

/// Tells any node that answers. If none does, the cluster shows the age of the backup before.
async fn tell_cluster(target: &Target, unix_ms: u64) {
    let words = ["CUT", "BACKED-UP", &unix_ms.to_string()];
    let _ = target.first_that_answers().await.read_json::<serde_json::Value>(&words, REPORT_TIMEOUT).await;
}

/// Writes a snapshot as a backup into an empty folder.
///
/// # Errors
/// The disk fails.
pub async fn write_into(place: &Place, taken: &Snapshot) -> Result<()> {
    let source = taken.moment.source.clone();
    let marker = Marker { source: source.clone(), source_id: source, started_at_ms: taken.moment.unix_ms };
    write_files(taken, place, &Recipients::default(), &marker).await?.write(place)
}

/// A file of a backup that is being written.
type Sealing = Sealer<Summing<Output>>;

/// A complete file that lacks its name.
struct Sealed {
    name: String,
    output: Output,
    checksum: Checksum,
}

/// Makes the files of one backup.
struct Files<'a> {
    folder: &'a Place,
    recipients: &'a Recipients,
    sealed: Vec<Sealed>,
}

impl Files<'_> {
    fn place_of(&self, name: &str) -> Place {
        self.folder.join(&sealed_name(name, self.recipients.encrypts()))
    }

    fn begin(&self, name: &str, expected_bytes: u64) -> Result<Sealing> {
        self.recipients.seal(Summing::new(self.place_of(name).create(expected_bytes)?))
    }

    fn begin_dump(&self, name: &str, expected_bytes: u64) -> Result<RdbFile<Sealing>> {
        RdbFile::for_stream(self.begin(name, expected_bytes)?, self.place_of(name).to_string())
    }

    fn end(&mut self, name: &str, file: Sealing) -> Result<()> {
        let (output, checksum) =
            file.finish().with_context(|| format!("cannot write {}", self.place_of(name)))?.finish();
        self.sealed.push(Sealed { name: sealed_name(name, self.recipients.encrypts()), output, checksum });
        Ok(())
    }

    fn add(&mut self, name: &str, content: &[u8]) -> Result<()> {
        let mut file = self.begin(name, 0)?;
        file.write_all(content).with_context(|| format!("cannot write {}", self.place_of(name)))?;
        self.end(name, file)
    }
}

/// Writes all files but the manifest, and returns that.
async fn write_files(
    taken: &Snapshot,
    folder: &Place,
    recipients: &Recipients,
    marker: &Marker,
) -> Result<Manifest> {
    let mut files = Files { folder, recipients, sealed: Vec::new() };
    let expected_bytes = taken.slots.total_bytes();
    let mut data = files.begin_dump(DATA, expected_bytes)?;
    let mut coordination = files.begin_dump(COORDINATION, 0)?;
    let (contents, _) = taken.write(&mut data, Form::Backup(&mut coordination)).await?;
    files.end(DATA, data.finish_stream()?)?;
    files.end(COORDINATION, coordination.finish_stream()?)?;
    let definitions = &taken.moment.definitions;
    if let Some(users) = &definitions.users {
        files.add(USERS, &users.iter().flat_map(|line| [line, &b"\n"[..]]).collect::<Vec<_>>().concat())?;
    }
    let public = Manifest {
        format: FORMAT.into(),
        version: VERSION,
        written_by: concat!("cluster-admin ", env!("CARGO_PKG_VERSION")).into(),
        source: marker.source.clone(),
        source_id: marker.source_id.clone(),
        started_at_ms: marker.started_at_ms,
        finished_at_ms: unix_ms(),
        moment_ms: taken.moment_ms(),
        contents,
        ..Manifest::default()
    };
    let whole = Manifest {
        settings: taken.moment_ms().map(|_| definitions.settings.clone()),
        unsharded_databases: definitions.homes.keys().copied().collect(),
        rules: definitions
            .rules
            .rules
            .iter()
            .map(|(number, rules)| (*number, rules.narrow().clone()))
            .collect(),
        indexes: definitions.indexes.clone(),
        ..public.clone()
    };
    files.add(DEFINITIONS, &serde_json::to_vec_pretty(&whole)?)?;
    let publish = |Sealed { name, output, checksum }| output.publish().map(|()| (name, checksum));
    Ok(Manifest { files: files.sealed.into_iter().map(publish).collect::<Result<_>>()?, ..public })
}

/// Accepts a folder that is missing, or has only the unfinished files of an interrupted backup.
fn check_unused(place: &Place) -> Result<()> {
    let listing = place.list().with_context(|| format!("cannot use {place} as the backup directory"))?;
    if listing.files.contains_key(MANIFEST) {
        bail!("{place} already holds a backup, which is never overwritten; name a new directory");
    }
    if listing.files.contains_key(MARKER) {
        bail!("another process is writing a backup to {place}, or did not finish it; name a new directory");
    }
    for name in listing.files.keys().chain(&listing.folders) {
        let is_left_over = name.ends_with(SUFFIX) && is_own_file(name);
        // The root of a fresh volume has `lost+found`.
        if !is_left_over && name != "lost+found" {
            bail!(
                "{place} is not empty: it has {name}; name a new or empty directory, or add to a repository with --keep"
            );
        }
    }
    Ok(())
}
