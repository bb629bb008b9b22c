//! `backup`: writes a backup directory.

use std::fs::DirBuilder;
use std::io::{ErrorKind, Seek as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use carousel_wal::storage::parent_of;
use clap::Args;
use serde::Serialize;

use super::manifest::{
    COORDINATION, Checksum, Contents, DATA, FORMAT, MANIFEST, Manifest, Summing, USERS, VERSION,
};
use super::partial::{Partial, SUFFIX, sync_directory};
use super::snapshot::{Form, Reader, Snapshot, SnapshotArgs};
use crate::connect::ask::Target;
use crate::data::loader::unix_ms;
use crate::signal::unless_stopped;
use crate::{Format, Verdict, human};

/// Arguments of `backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// A new or empty directory on this machine
    #[arg(value_name = "DIR")]
    directory: PathBuf,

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
}

/// Takes the backup.
///
/// # Errors
/// The directory is not empty, or the cluster or the disk fails. The directory then gets no manifest.
pub async fn run(target: &Target, args: &BackupArgs) -> Result<Verdict> {
    let format = Format::of(args.snapshot.json);
    let directory = &args.directory;
    let started = Instant::now();
    let started_at_ms = unix_ms();
    check_unused(directory)?;
    let reader = Reader::connect(target, &args.snapshot).await?;
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.with_context(|| format!("cannot create {}", directory.display()))?;
    let data = Partial::create(&directory.join(DATA))?;
    // Another backup may have finished meanwhile. From here on, the lock on `data` keeps others out.
    check_unused(directory)?;
    let take = async {
        let taken = reader.read(directory).await?;
        write_files(&taken, data, target.node.as_str(), started_at_ms).await.map(|manifest| (taken, manifest))
    };
    let taken = unless_stopped(Box::pin(take)).await;
    let (mut taken, manifest) =
        taken.with_context(|| format!("no backup was written to {}", directory.display()))?;
    // The parent of a directory that existed before may not be readable.
    let _ = sync_directory(parent_of(directory));

    let bytes = manifest.files.values().map(|file| file.bytes).sum();
    format.text(format!(
        "backed up {} to {}: {} in {}",
        manifest.contents.describe(),
        directory.display(),
        human::bytes(bytes),
        human::duration(started.elapsed())
    ));
    taken.moment_line().into_iter().for_each(|line| format.text(line));
    format.notes(manifest.contents.left_out().as_slice());
    if taken.moment.definitions.users.is_none() {
        taken.notes.push("the users are not in the backup, because this user may not run ACL LIST".into());
    }
    format.warnings(&taken.notes);
    format.json(&Report {
        directory: directory.display().to_string(),
        contents: manifest.contents,
        bytes,
        slots_restarted: taken.restarts,
        moment_ms: manifest.moment_ms,
        seconds: started.elapsed().as_secs_f64(),
    })?;
    Ok(Verdict::Good)
}

/// Writes a snapshot as a backup into an empty directory.
///
/// # Errors
/// The disk fails.
pub async fn write_into(directory: &Path, taken: &Snapshot) -> Result<()> {
    let data = Partial::create(&directory.join(DATA))?;
    write_files(taken, data, &taken.moment.source, taken.moment.unix_ms).await.map(drop)
}

/// Writes `data` and the other files beside it, the manifest last.
async fn write_files(taken: &Snapshot, data: Partial, source: &str, started_at_ms: u64) -> Result<Manifest> {
    let directory = data.directory().to_owned();
    let with = |name: &str, content: &[u8]| {
        let file = Partial::create(&directory.join(name))?;
        file.file().write_all(content).with_context(|| file.cannot_write()).map(|()| file)
    };
    let coordination = with(COORDINATION, b"")?;
    let (contents, ..) = taken.write(&data, Form::Backup(&coordination)).await?;
    let definitions = &taken.moment.definitions;
    let mut files = vec![(DATA, data), (COORDINATION, coordination)];
    if let Some(users) = &definitions.users {
        files.push((
            USERS,
            with(USERS, &users.iter().flat_map(|line| [line, &b"\n"[..]]).collect::<Vec<_>>().concat())?,
        ));
    }
    let has_settings = taken.moment_ms().is_some();
    let manifest = Manifest {
        format: FORMAT.into(),
        version: VERSION,
        written_by: concat!("cluster-admin ", env!("CARGO_PKG_VERSION")).into(),
        source: source.into(),
        started_at_ms,
        finished_at_ms: unix_ms(),
        moment_ms: taken.moment_ms(),
        settings: has_settings.then(|| definitions.settings.clone()),
        unsharded_databases: definitions.homes.keys().copied().collect(),
        rules: definitions
            .rules
            .rules
            .iter()
            .map(|(number, rules)| (*number, rules.narrow().clone()))
            .collect(),
        indexes: definitions.indexes.clone(),
        contents,
        files: files
            .iter()
            .map(|(name, file)| Ok(((*name).into(), checksum(file)?)))
            .collect::<Result<_>>()?,
    };
    files.push((MANIFEST, with(MANIFEST, (serde_json::to_string_pretty(&manifest)? + "\n").as_bytes())?));
    files.into_iter().try_for_each(|(_, file)| file.publish())?;
    Ok(manifest)
}

/// Accepts a directory that is missing, or has only what an interrupted backup leaves.
fn check_unused(directory: &Path) -> Result<()> {
    let failed = || format!("cannot use {} as the backup directory", directory.display());
    let entries = match directory.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(failed)?,
    };
    if directory.join(MANIFEST).exists() {
        bail!(
            "{} already holds a backup, which is never overwritten; name a new directory",
            directory.display()
        );
    }
    for entry in entries {
        let name = entry.with_context(failed)?.file_name();
        let name = name.to_string_lossy();
        let is_left_over = name
            .strip_suffix(SUFFIX)
            .is_some_and(|name| [DATA, COORDINATION, USERS, MANIFEST].contains(&name));
        // The root of a fresh volume has `lost+found`.
        if !is_left_over && name != "lost+found" {
            bail!("{} is not empty: it has {name}; name a new or empty directory", directory.display());
        }
    }
    Ok(())
}

fn checksum(partial: &Partial) -> Result<Checksum> {
    let mut file = partial.file();
    file.rewind().and_then(|()| Summing::new(file).finish()).with_context(|| partial.cannot_write())
}
