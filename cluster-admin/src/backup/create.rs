//! `backup`: writes a backup directory.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::{ErrorKind, Seek as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use serde::Serialize;

use super::manifest::{COORDINATION, Checksum, Contents, DATA, FORMAT, MANIFEST, Manifest, Summing, VERSION};
use super::partial::{Partial, SUFFIX, parent_of, sync_directory};
use super::snapshot::{self, SnapshotArgs};
use crate::ask::Target;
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
    seconds: f64,
}

/// Takes the backup.
///
/// # Errors
/// The directory is not empty, or the cluster or the disk fails. The directory then gets no manifest.
pub async fn run(target: &Target, args: &BackupArgs) -> Result<Verdict> {
    let (format, directory) = (Format::of(args.snapshot.json), &args.directory);
    let (started, started_at_ms) = (Instant::now(), unix_ms());
    check_unused(directory)?;
    let client = snapshot::connect(target, &args.snapshot).await?;
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.with_context(|| format!("cannot create {}", directory.display()))?;
    let data = Partial::create(&directory.join(DATA))?;
    // Another backup may have finished meanwhile. From here on, the lock on `data` keeps others out.
    check_unused(directory)?;
    let coordination = Partial::create(&directory.join(COORDINATION))?;

    let taken = snapshot::take(client, &args.snapshot, &data, Some(&coordination)).await;
    let taken = taken.with_context(|| format!("no backup was written to {}", directory.display()))?;
    let manifest = Manifest {
        format: FORMAT.into(),
        version: VERSION,
        written_by: concat!("cluster-admin ", env!("CARGO_PKG_VERSION")).into(),
        source: target.node.as_str().into(),
        started_at_ms,
        finished_at_ms: unix_ms(),
        contents: taken.contents.clone(),
        files: BTreeMap::from([
            (DATA.into(), checksum(&data)?),
            (COORDINATION.into(), checksum(&coordination)?),
        ]),
    };
    let last = Partial::create(&directory.join(MANIFEST))?;
    let text = serde_json::to_string_pretty(&manifest)? + "\n";
    last.file().write_all(text.as_bytes()).with_context(|| last.cannot_write())?;
    [data, coordination, last].into_iter().try_for_each(Partial::publish)?;
    // The parent of a directory that existed before may not be readable.
    let _ = sync_directory(parent_of(directory));

    let bytes = manifest.files.values().map(|file| file.bytes).sum();
    format.text(format!(
        "backed up {} to {}: {} in {}",
        taken.contents.describe(),
        directory.display(),
        human::bytes(bytes),
        human::duration(started.elapsed())
    ));
    format.notes(taken.contents.left_out().as_slice());
    format.json(&Report {
        directory: directory.display().to_string(),
        contents: taken.contents,
        bytes,
        slots_restarted: taken.restarts,
        seconds: started.elapsed().as_secs_f64(),
    })?;
    Ok(Verdict::Good)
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
        let is_left_over =
            name.strip_suffix(SUFFIX).is_some_and(|name| [DATA, COORDINATION, MANIFEST].contains(&name));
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

fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}
