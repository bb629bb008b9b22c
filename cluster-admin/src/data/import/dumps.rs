//! `--rdb` and `--aof`: one file, or one for each shard of the source.
//!
//! Several files are all read once before the target is changed. So a file that is missing or damaged, or a key that two files
//! hold, leaves the target as it was.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, bail};

use super::aof::PART_ALONE;
use super::file::{DumpFile, Reader, Reading, check_end, on_thread};
use super::shared::Import;
use super::snapshot::{Progress, Snapshot};
use super::survey::Survey;
use crate::data::storage::is_url;
use crate::human;

/// The files of one import.
pub(super) struct Dumps {
    pub(super) files: Vec<DumpFile>,
    /// `None` for a single file.
    survey: Option<Survey>,
}

impl Dumps {
    /// Opens the files. If they are several, this also checks them.
    pub(super) async fn open(import: &Import, paths: &[PathBuf], must_verify: bool) -> Result<Self> {
        let paths: Vec<_> = paths.iter().map(|path| resolve_standard_input(path)).collect();
        check_paths(&paths)?;
        if let [path] = &paths[..] {
            let file = Box::pin(DumpFile::new(import, path, Reading::Alone { must_verify })).await?;
            return Ok(Self { files: vec![file], survey: None });
        }

        let mut files = Vec::new();
        for path in &paths {
            files.push(Box::pin(DumpFile::new(import, path, Reading::WithOthers)).await?);
        }
        let surveyed = files.clone();
        let state = || (None, format!("checking {} dumps", files.len()));
        let survey = import.view.during(on_thread(move || Survey::of(&surveyed)), state).await?;
        Ok(Self { files, survey: Some(survey) })
    }

    pub(super) fn name(&self) -> String {
        self.files.iter().map(DumpFile::name).collect::<Vec<_>>().join(", ")
    }

    /// The size of all files. A pipe counts as 0.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().filter_map(|file| file.bytes).sum()
    }

    /// A key that expired before this time may be in one dump although another dump has a live key of that name.
    pub(super) fn superseded_before_ms(&self) -> u64 {
        self.survey.as_ref().map_or(0, |survey| survey.began_ms)
    }

    pub(super) async fn import(&self, import: &Import) -> Result<()> {
        match &self.survey {
            None => self.import_single(import).await,
            Some(survey) => self.import_several(import, survey).await,
        }
    }

    async fn import_single(&self, import: &Import) -> Result<()> {
        let file = self.files[0].clone();
        let is_thorough = !import.was_empty;
        let checked = on_thread(move || Ok((file.check(is_thorough)?, file.open()?)));
        let checked = import.view.during(checked, || (None, format!("checking {}", self.name()))).await;
        let (database_max, reader) = checked.with_context(|| self.name())?;
        import.prepare(database_max).await?;
        self.copy(import, 0, reader).await
    }

    async fn import_several(&self, import: &Import, survey: &Survey) -> Result<()> {
        import.prepare(survey.database_max).await?;
        for problem in &survey.problems {
            import.problem(problem);
        }
        let libraries = survey.library_sources();
        import
            .destination
            .load(move |sink| libraries.iter().try_for_each(|source| sink.library(source)))
            .await?;
        for (index, file) in self.files.iter().enumerate() {
            let reader = file.open().with_context(|| file.name())?;
            self.copy(import, index, reader).await?;
        }
        Ok(())
    }

    /// Writes the contents of the file with this index to the target.
    async fn copy(&self, import: &Import, index: usize, mut reader: Reader) -> Result<()> {
        let progress = Arc::new(Progress::default());
        let snapshot = Snapshot {
            progress: progress.clone(),
            streams: import.streams.clone(),
            skips_libraries: self.survey.is_some(),
            ..Snapshot::default()
        };
        let name = self.files[index].name();
        let load = import.destination.load(move |sink| {
            let copied = snapshot.copy(&mut reader, sink).context(name.clone())?;
            check_end(reader).context(name)?;
            Ok(copied)
        });

        let bytes_before: u64 = self.files[..index].iter().filter_map(|file| file.bytes).sum();
        let bytes_total = self.bytes();
        let state = || {
            let tally = import.destination.tally();
            let bytes_read = bytes_before + progress.done.load(Ordering::Relaxed);
            let fraction_read = (bytes_total > 0).then(|| bytes_read as f64 / bytes_total as f64);
            let fraction = fraction_read.map(|read| tally.fraction_written(read));
            (fraction, format!("{} written", human::plural(tally.written, "key")))
        };
        let copied = import.view.during(load, state).await?;

        import.indexes.found_in_dump(copied.search_indexes);
        if let Some(problem) = copied.lost_expiries.problem() {
            import.problem(&problem);
        }
        if copied.is_aof_base {
            import.problem(PART_ALONE);
        }
        Ok(())
    }
}

fn resolve_standard_input(path: &Path) -> PathBuf {
    if path == Path::new("-") { "/dev/stdin".into() } else { path.to_owned() }
}

/// Tells a file from all others, under whatever name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileId {
    device: u64,
    inode: u64,
}

/// Fails if a file is missing or is named twice. The second name may be a slip for another shard's file.
fn check_paths(paths: &[PathBuf]) -> Result<()> {
    let mut seen = BTreeMap::new();
    for path in paths.iter().filter(|path| !is_url(path)) {
        let metadata = std::fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?;
        let id = FileId { device: metadata.dev(), inode: metadata.ino() };
        if let Some(earlier) = seen.insert(id, path) {
            bail!(
                "{} and {} are the same file. Name each shard's file once",
                earlier.display(),
                path.display()
            );
        }
    }
    Ok(())
}
