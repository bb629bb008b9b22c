//! One file of `--rdb` or `--aof`.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use carousel_store::rdb::file::{FileReader, Record};
use crc_fast::{CrcAlgorithm, Digest};

use super::aof::{self, Layout, PART_ALONE};
use super::shared::Import;
use crate::data::storage::{Place, is_url, temporary_directory};

const READ_BYTES: usize = 256 * 1024;

/// `redis-cli --rdb -` leaves the end mark of a diskless transfer after the dump.
const MARK_BYTES: usize = 40;

pub(super) type Reader = FileReader<BufReader<File>>;

/// How an import uses a file.
#[derive(Clone, Copy)]
pub(super) enum Reading {
    Alone {
        must_verify: bool,
    },
    /// It is one of several, which are all read more than once.
    WithOthers,
}

#[derive(Clone)]
pub(super) struct DumpFile {
    path: PathBuf,
    /// The open dump, or a temporary file that stands in for an append-only file or a pipe. Its readers share one position.
    /// They all see the same data, even if a server replaces the file at `path`.
    held: Option<Arc<File>>,
    /// `None` for a pipe, which can be read only once.
    pub(super) bytes: Option<u64>,
}

impl DumpFile {
    /// Replays the file first if it is an append-only file.
    pub(super) async fn new(import: &Import, path: &Path, reading: Reading) -> Result<Self> {
        let path = path.to_owned();
        if is_url(&path) {
            let directory = temporary_directory()?;
            let place = Place::of(&path)?;
            let into = directory.path().to_owned();
            let download = on_thread(move || place.copy_into(&into));
            let copy = import.view.during(download, || (None, format!("reading {}", path.display()))).await?;
            let file = Box::pin(Self::new(import, &copy, reading))
                .await
                .with_context(|| path.display().to_string())?;
            return Ok(Self { path, ..file });
        }
        let unreadable = || format!("cannot read {}", path.display());
        let metadata = std::fs::metadata(&path).with_context(unreadable)?;
        if !metadata.is_file() && !metadata.is_dir() {
            if let Reading::Alone { must_verify } = reading {
                ensure!(!must_verify, "verifying needs a regular file, and {} is not one", path.display());
                if import.was_empty {
                    return Ok(Self { path, held: None, bytes: None });
                }
            }
            let pipe = path.clone();
            let copy = import
                .view
                .during(on_thread(move || spool(&pipe)), || (None, format!("reading {}", path.display())))
                .await?;
            return Ok(Self { path, bytes: Some(copy.metadata()?.len()), held: Some(Arc::new(copy)) });
        }
        let files = match Layout::of(&path)? {
            Layout::Dump => {
                let dump = File::open(&path).with_context(unreadable)?;
                return Ok(Self { path, bytes: Some(dump.metadata()?.len()), held: Some(Arc::new(dump)) });
            }
            Layout::AppendOnly(files) => files,
            Layout::Part => {
                let may_be_partial = import.was_empty && matches!(reading, Reading::Alone { .. });
                ensure!(may_be_partial, "{}: {PART_ALONE}", path.display());
                import.problem(PART_ALONE);
                vec![path.clone()]
            }
        };
        if files.len() > 1 {
            let names: Vec<_> = files.iter().filter_map(|file| file.file_name()?.to_str()).collect();
            import.note(format!("the append-only file consists of {}", names.join(", ")));
        }
        let replay = on_thread(move || aof::replay(&files));
        let replayed = import.view.during(replay, || (None, format!("replaying {}", path.display()))).await?;
        replayed.notes.into_iter().for_each(|note| import.note(note));
        import.indexes.found_in_dump(replayed.search_indexes);
        replayed.problems.iter().for_each(|problem| import.problem(problem));
        Ok(Self { path, bytes: Some(replayed.dump.metadata()?.len()), held: Some(Arc::new(replayed.dump)) })
    }

    fn file(&self) -> std::io::Result<File> {
        let Some(held) = &self.held else { return File::open(&self.path) };
        let mut file = held.try_clone()?;
        file.rewind().map(|()| file)
    }

    pub(super) fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// Opens the file and reads its header. This blocks.
    pub(super) fn open(&self) -> Result<Reader> {
        Ok(FileReader::new(BufReader::with_capacity(READ_BYTES, self.file()?))?)
    }

    /// Finds damage before anything is written. Returns the highest database if it has read every record, and 0 otherwise.
    pub(super) fn check(&self, is_thorough: bool) -> Result<u64> {
        let Some(bytes) = self.bytes else { return Ok(0) };
        if !is_thorough && self.has_right_checksum(bytes)? {
            return Ok(0);
        }
        let mut reader = self.open()?;
        let mut database_max = 0;
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Key(entry) => database_max = database_max.max(entry.database),
                Record::Aux { name: b"aof-base", value: b"1" } if is_thorough => bail!(PART_ALONE),
                _ => {}
            }
        }
        check_end(reader).map(|()| database_max)
    }

    fn has_right_checksum(&self, bytes: u64) -> Result<bool> {
        let Some(summed) = bytes.checked_sub(8) else { return Ok(false) };
        let file = self.file()?;
        let mut stored = [0; 8];
        file.read_exact_at(&mut stored, summed)?;
        if stored == [0; 8] {
            return Ok(false);
        }
        let mut input = BufReader::with_capacity(READ_BYTES, file.take(summed));
        let mut sum = Digest::new(CrcAlgorithm::Crc64Redis);
        while let chunk @ [_, ..] = input.fill_buf()? {
            sum.update(chunk);
            let read = chunk.len();
            input.consume(read);
        }
        Ok(sum.finalize() == u64::from_le_bytes(stored))
    }
}

/// Copies a pipe to a temporary file, so that it can be checked before the target is changed.
fn spool(pipe: &Path) -> Result<File> {
    let mut input = File::open(pipe).with_context(|| format!("cannot read {}", pipe.display()))?;
    let directory = std::env::temp_dir();
    let failed =
        || format!("cannot copy {} to a temporary file in {} (TMPDIR)", pipe.display(), directory.display());
    // An endless device would fill the disk, so the header is checked first.
    let mut start = Vec::new();
    input.by_ref().take(READ_BYTES as u64).read_to_end(&mut start).with_context(failed)?;
    FileReader::new(&start[..]).with_context(|| pipe.display().to_string())?;
    let mut copy = tempfile::tempfile_in(&directory).with_context(failed)?;
    std::io::copy(&mut start.as_slice().chain(input), &mut copy).with_context(failed)?;
    Ok(copy)
}

/// Fails if anything follows the dump.
pub(super) fn check_end(reader: Reader) -> Result<()> {
    let offset = reader.offset();
    let mut rest = Vec::new();
    reader.into_inner().take(MARK_BYTES as u64 + 1).read_to_end(&mut rest)?;
    if rest.is_empty() || (rest.len() == MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit)) {
        return Ok(());
    }
    bail!(
        "at offset {offset}: more data follows the end of the dump. If this is an append-only file, give its path instead \
         of a pipe"
    )
}

/// Runs blocking work on a thread that does not keep the process from ending.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(done.send(work())));
    result.await.context("the reading thread failed")?
}
