//! What a repository can restore: `backups` lists it, and `restore` chooses from it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use clap::Args;
use serde::Serialize;

use super::archive::{Archive, Point, Span};
use super::backup::manifest::Manifest;
use super::backup::repository::{ARCHIVE, Entry, Repository};
use super::storage::Place;
use crate::{Format, Verdict, human, time};

/// Arguments of `backups`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin backups s3://bucket/shop

It contacts no node, and needs no secret key. `restore --check` reads all files of one backup or of the archive.
Exits with 3 if a manifest or the archive cannot be read.")]
pub struct BackupsArgs {
    /// The repository, as for `backup --keep`
    #[arg(value_name = "DIR|URL")]
    repository: PathBuf,

    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Default, Serialize)]
struct Report {
    backups: Vec<Listed>,
    unfinished: Vec<String>,
    archive: Option<Span>,
    faults: Vec<String>,
}

#[derive(Serialize)]
struct Listed {
    name: String,
    source_id: String,
    moment_ms: u64,
    keys: u64,
    bytes: u64,
    is_encrypted: bool,
}

/// What a repository has for a time.
pub enum Choice {
    /// One of its backups.
    Backup(Place),
    /// A moment of its archive.
    Moment(Box<Point>),
}

fn archive_of(repository: &Repository) -> Result<Option<Archive>> {
    let place = repository.place_of_archive();
    Archive::of(&place, place.list()?)
}

/// `cluster-admin backups`.
///
/// # Errors
/// The repository cannot be listed, or is empty.
pub fn run(args: &BackupsArgs) -> Result<Verdict> {
    let place = Place::of(&args.repository)?;
    let repository = Repository::of(&place, &place.list()?);
    if repository.is_empty() {
        bail!("{place} has no backups under dated names, and no folder {ARCHIVE}. `backup --keep` adds one");
    }
    let mut report = Report::default();
    for Entry { name, manifest } in repository.entries() {
        match manifest {
            Ok(Some(manifest)) => report.backups.push(Listed::of(name, manifest)),
            Ok(None) => report.unfinished.push(name),
            Err(error) => report.faults.push(format!("{error:#}")),
        }
    }
    match archive_of(&repository).and_then(|archive| archive.map_or(Ok(None), |archive| archive.span())) {
        Ok(span) => report.archive = span,
        Err(error) => report.faults.push(format!("{error:#}")),
    }
    let format = Format::of(args.json);
    report.lines().iter().for_each(|line| format.text(line));
    format.json(&report)?;
    Ok(if report.faults.is_empty() { Verdict::Good } else { Verdict::Bad })
}

impl Listed {
    fn of(name: String, manifest: Manifest) -> Self {
        Self {
            name,
            moment_ms: manifest.time_ms(),
            keys: manifest.contents.keys,
            bytes: manifest.bytes(),
            is_encrypted: manifest.is_encrypted(),
            source_id: manifest.source_id,
        }
    }
}

impl Report {
    fn lines(&self) -> Vec<String> {
        let mut table = human::table(&["name", "moment", "encrypted", "keys", "size"], 3);
        for Listed { name, moment_ms, keys, bytes, is_encrypted, .. } in &self.backups {
            let encrypted = if *is_encrypted { "yes" } else { "no" }.into();
            table.add_row([
                name.clone(),
                time::show(*moment_ms),
                encrypted,
                human::count(*keys),
                human::bytes(*bytes),
            ]);
        }
        let mut lines = Vec::from_iter((!self.backups.is_empty()).then(|| table.to_string()));
        lines.extend(self.unfinished.iter().map(|name| format!("{name} is not finished")));
        if let Some(Span { from_ms, to_ms }) = self.archive {
            lines.push(format!("the archive reaches from {} to {}", time::show(from_ms), time::show(to_ms)));
        }
        lines.extend(self.faults.iter().map(|fault| format!("DAMAGED: {fault}")));
        lines
    }
}

/// The latest state that is not after `to`, or the latest of all.
///
/// # Errors
/// There is none, several clusters have backups up to that time, or something that may be later cannot be read.
pub fn choose(place: &Place, repository: &Repository, to: Option<u64>) -> Result<Choice> {
    let wanted_ms = to.unwrap_or(u64::MAX);
    let mut backup = Ok(None);
    let mut last_of_source = BTreeMap::new();
    for Entry { name, manifest } in repository.entries() {
        match manifest {
            Ok(Some(manifest)) if manifest.time_ms() <= wanted_ms => {
                let keys = human::plural(manifest.contents.keys, "key");
                last_of_source.insert(manifest.source_id.clone(), format!("{name} with {keys}"));
                backup = Ok(Some((manifest.time_ms(), name)))
            }
            // All further backups are later.
            Ok(Some(_)) => break,
            Ok(None) => {}
            Err(error) => backup = Err(error),
        }
    }
    let backup = backup?;
    // The newest may be of an empty cluster, whose timer has fired before the restore.
    ensure!(
        last_of_source.len() <= 1,
        "{place} has backups of several clusters. Name one, or the folder {ARCHIVE}. The last of each cluster is: {}",
        Vec::from_iter(last_of_source.into_values()).join(", ")
    );
    if let Some(archive) = archive_of(repository)?
        && let Some(Span { from_ms, to_ms }) = archive.span()?
        && from_ms <= wanted_ms
        && backup.as_ref().is_none_or(|(unix_ms, _)| *unix_ms <= to_ms)
    {
        let point = archive.point(to)?;
        if backup.as_ref().is_none_or(|(unix_ms, _)| *unix_ms < point.unix_ms()) {
            return Ok(Choice::Moment(Box::new(point)));
        }
    }
    match (backup, to) {
        (Some((_, name)), _) => Ok(Choice::Backup(place.join(&name))),
        (None, Some(_)) => bail!(
            "{place} has nothing from before that time. `cluster-admin backups {place}` lists what it has"
        ),
        (None, None) => bail!("{place} has no complete backup"),
    }
}
