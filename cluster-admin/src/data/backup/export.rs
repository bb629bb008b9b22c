//! `export`: all keys and function libraries in one RDB file, for Redis or Valkey.

use std::fs::File;
use std::io::{self, IsTerminal as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use carousel_protocol::admin::StoredIndex;
use carousel_store::rdb;
use clap::Args;
use serde::Serialize;

use super::manifest::Contents;
use super::snapshot::{Form, RdbFile, Reader, Snapshot, SnapshotArgs};
use crate::connect::ask::Target;
use crate::data::flavour::{Abilities, DATABASES_DEFAULT, Flavour, Module};
use crate::data::loader::{Refusal, Tally};
use crate::data::storage::partial::Partial;
use crate::data::storage::{Place, temporary_file};
use crate::signal::unless_stopped;
use crate::{Format, Verdict, human};

/// Arguments of `export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The file or URL to write; - is standard output. An existing one is replaced when the export is complete
    #[arg(long, value_name = "FILE|URL")]
    rdb: PathBuf,

    /// The server that will load the file. Keys that it cannot hold are left out and named
    #[arg(long = "for", value_name = "SERVER")]
    flavour: Option<Flavour>,

    /// The modules that this server has. Search indexes are never exported
    #[arg(long, value_name = "MODULES", value_delimiter = ',', requires = "flavour")]
    with: Vec<Module>,

    #[command(flatten)]
    snapshot: SnapshotArgs,
}

#[derive(Serialize)]
struct Report {
    file: String,
    #[serde(flatten)]
    contents: Contents,
    bytes: u64,
    rdb_version: u16,
    slots_restarted: u64,
    moment_ms: Option<u64>,
    seconds: f64,
    keys_left_out: u64,
    left_out: Vec<Refusal>,
    indexes_left_out: Vec<StoredIndex>,
}

struct Exported {
    taken: Snapshot,
    contents: Contents,
    left_out: Tally,
    rdb_version: u16,
    bytes: u64,
}

/// Writes the file. The verdict is bad if it lacks keys that Redis could not load.
///
/// # Errors
/// The cluster or the disk fails. An earlier file of that name is then unchanged.
pub async fn run(target: &Target, args: &ExportArgs) -> Result<Verdict> {
    let format = Format::of(args.snapshot.json);
    let started = Instant::now();
    let destination = Destination::of(&args.rdb)?;
    let reader = Reader::connect(target, &args.snapshot).await?;
    let take = async {
        let dump = destination.begin()?;
        let taken = reader.read(&dump.scratch()).await?;
        let abilities = args.flavour.map(|flavour| Abilities::new(flavour, &args.with));
        let version_min = args.flavour.map_or(rdb::VERSION, Flavour::rdb_version);
        let mut file = RdbFile::with_version(dump.file(), dump.name(), version_min)?;
        let (contents, left_out) = taken.write(&mut file, Form::Export(abilities)).await?;
        let rdb_version = file.finish()?;
        let bytes = dump.file().metadata()?.len();
        dump.publish(bytes).map(|()| Exported { taken, contents, left_out, rdb_version, bytes })
    };
    let Exported { taken, contents, left_out, rdb_version, bytes } = unless_stopped(Box::pin(take))
        .await
        .with_context(|| format!("{} was not written", args.rdb.display()))?;
    format.text(format!(
        "exported {} to {}: {} in {}",
        contents.describe(),
        args.rdb.display(),
        human::bytes(bytes),
        human::duration(started.elapsed())
    ));
    match args.flavour {
        Some(flavour) => format.text(format!("RDB version {rdb_version}: for {flavour} or later")),
        None => format.text(format!("RDB version {rdb_version}: {}", readers_of(rdb_version))),
    }
    taken.moment_line().into_iter().for_each(|line| format.text(line));
    format.notes(contents.left_out().as_slice());
    if args.flavour.is_none() && rdb_version > Flavour::Valkey8.rdb_version() {
        format.notes(&["Valkey cannot load this file. Use --for valkey-9 for it".to_owned()]);
    }
    if let Some(last) = contents.databases.last().filter(|last| **last >= DATABASES_DEFAULT) {
        format.warnings(&[format!("the server that loads this file needs `databases {}`", last + 1)]);
    }
    format.warnings(&taken.notes);
    let indexes = &taken.moment.definitions.indexes;
    for StoredIndex { database, name, .. } in indexes {
        format.warnings(&[format!(
            "the search index \"{name}\" in database {database} is not exported: create it again with FT.CREATE"
        )]);
    }
    if left_out.refused > 0 {
        format.text(format!("NOT exported: {}", human::plural(left_out.refused, "key")));
        left_out.refusals.iter().for_each(|refusal| format.text(format!("  {refusal}")));
    }
    format.json(&Report {
        file: args.rdb.display().to_string(),
        contents,
        moment_ms: taken.moment_ms(),
        bytes,
        rdb_version,
        slots_restarted: taken.restarts,
        seconds: started.elapsed().as_secs_f64(),
        keys_left_out: left_out.refused,
        left_out: left_out.refusals,
        indexes_left_out: indexes.clone(),
    })?;
    Ok(if left_out.refused == 0 { Verdict::Good } else { Verdict::Bad })
}

enum Destination {
    Place(Place),
    StandardOutput,
}

/// The file that is written. Its header gets its version at the end, so a stream can only be a copy of it.
enum Dump {
    InPlace(Partial),
    Temporary(File, Destination),
}

impl Destination {
    fn of(path: &Path) -> Result<Self> {
        if path == Path::new("-") {
            if io::stdout().is_terminal() {
                bail!("standard output is a terminal; redirect it, or name a file such as dump.rdb");
            }
            crate::leave_output_to_data();
            return Ok(Self::StandardOutput);
        }
        Ok(Self::Place(match Place::of(path)? {
            Place::Local(path) => Place::Local(regular_file(&path)?),
            remote => remote,
        }))
    }

    fn begin(self) -> Result<Dump> {
        match self {
            Self::Place(Place::Local(path)) => Partial::create(&path).map(Dump::InPlace),
            stream => Ok(Dump::Temporary(temporary_file(&std::env::temp_dir())?, stream)),
        }
    }
}

impl Dump {
    fn file(&self) -> &File {
        match self {
            Self::InPlace(partial) => partial.file(),
            Self::Temporary(file, _) => file,
        }
    }

    fn scratch(&self) -> PathBuf {
        if let Self::InPlace(partial) = self { partial.directory().into() } else { std::env::temp_dir() }
    }

    /// For errors.
    fn name(&self) -> String {
        format!("a file in {}", self.scratch().display())
    }

    fn publish(self, bytes: u64) -> Result<()> {
        let (mut file, destination) = match self {
            Self::InPlace(partial) => return partial.publish(),
            Self::Temporary(file, destination) => (file, destination),
        };
        file.rewind()?;
        let Destination::Place(place) = destination else {
            let mut out = io::stdout().lock();
            return io::copy(&mut file, &mut out)
                .and_then(|_| out.flush())
                .context("cannot write to standard output");
        };
        let mut output = place.create(bytes)?;
        io::copy(&mut file, &mut output).with_context(|| format!("cannot write {place}"))?;
        output.publish()
    }
}

/// The path to rename the finished file to. A rename would replace a link or a device, not write to it.
fn regular_file(path: &Path) -> Result<PathBuf> {
    match path.metadata() {
        Ok(metadata) if !metadata.is_file() => {
            bail!("{} is not a regular file; name a file such as dump.rdb", path.display())
        }
        Ok(_) => path.canonicalize().with_context(|| format!("cannot resolve {}", path.display())),
        Err(_) => Ok(path.to_owned()),
    }
}

fn readers_of(rdb_version: u16) -> &'static str {
    match rdb_version {
        ..=10 => "for Redis 7.0 or later, or Valkey",
        11 => "for Redis 7.2 or later, or Valkey, because it has streams",
        _ => "for Redis 7.4 or later, because hash fields have expiry times",
    }
}
