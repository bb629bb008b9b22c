//! `--rdb` and `--aof`.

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
use super::snapshot::{Progress, Snapshot};
use crate::human;

const READ_BYTES: usize = 256 * 1024;

/// `redis-cli --rdb -` leaves the end mark of a diskless transfer after the dump.
const MARK_BYTES: usize = 40;

pub(super) type Reader = FileReader<BufReader<File>>;

#[derive(Clone)]
pub(super) struct DumpFile {
    path: PathBuf,
    /// A temporary file that stands in for an append-only file or a pipe. Its readers share one position.
    stand_in: Option<Arc<File>>,
    /// `None` for a pipe, which can be read only once.
    pub(super) bytes: Option<u64>,
}

impl DumpFile {
    /// Replays the file first if it is an append-only file.
    pub(super) async fn new(import: &Import, path: &Path, must_verify: bool) -> Result<Self> {
        let path: PathBuf = if path == Path::new("-") { "/dev/stdin".into() } else { path.to_owned() };
        let metadata = std::fs::metadata(&path).with_context(|| format!("cannot read {}", path.display()))?;
        if !metadata.is_file() && !metadata.is_dir() {
            ensure!(!must_verify, "verifying needs a regular file, and {} is not one", path.display());
            if import.was_empty {
                return Ok(Self { path, stand_in: None, bytes: None });
            }
            let pipe = path.clone();
            let copy = import
                .view
                .during(on_thread(move || spool(&pipe)), || (None, format!("reading {}", path.display())))
                .await?;
            return Ok(Self { path, bytes: Some(copy.metadata()?.len()), stand_in: Some(Arc::new(copy)) });
        }
        let files = match Layout::of(&path)? {
            Layout::Dump => return Ok(Self { path, stand_in: None, bytes: Some(metadata.len()) }),
            Layout::AppendOnly(files) => files,
            Layout::Part => {
                ensure!(import.was_empty, "{}: {PART_ALONE}", path.display());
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
        Ok(Self {
            path,
            bytes: Some(replayed.dump.metadata()?.len()),
            stand_in: Some(Arc::new(replayed.dump)),
        })
    }

    fn file(&self) -> std::io::Result<File> {
        let Some(stand_in) = &self.stand_in else { return File::open(&self.path) };
        let mut file = stand_in.try_clone()?;
        file.rewind().map(|()| file)
    }

    pub(super) fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// Opens the file and reads its header. This blocks.
    pub(super) fn open(&self) -> Result<Reader> {
        Ok(FileReader::new(BufReader::with_capacity(READ_BYTES, self.file()?))?)
    }

    pub(super) async fn import(&self, import: &Import) -> Result<()> {
        let Import { destination, view, .. } = import;
        let (file, is_thorough) = (self.clone(), !import.was_empty);
        let checked = on_thread(move || Ok((file.check(is_thorough)?, file.open()?)));
        let checked = view.during(checked, || (None, format!("checking {}", self.name()))).await;
        let (database_max, mut reader) = checked.with_context(|| self.name())?;
        import.prepare(database_max).await?;

        let progress = Arc::new(Progress::default());
        progress.restart(self.bytes.unwrap_or(0));
        let snapshot =
            Snapshot { progress: progress.clone(), streams: import.streams.clone(), ..Snapshot::default() };
        let name = self.name();
        let load = destination.load(move |sink| {
            let copied = snapshot.copy(&mut reader, sink);
            copied.and_then(|copied| check_end(reader).map(|()| copied)).context(name)
        });
        let state = || {
            let tally = destination.tally();
            let fraction = progress.fraction().map(|read| tally.fraction_written(read));
            (fraction, format!("{} written", human::plural(tally.written, "key")))
        };
        let copied = view.during(load, state).await?;
        import.indexes.found_in_dump(copied.search_indexes);
        if copied.is_aof_base {
            import.problem(PART_ALONE);
        }
        Ok(())
    }

    /// Finds damage before anything is written. Returns the highest database if it has read every record, and 0 otherwise.
    fn check(&self, is_thorough: bool) -> Result<u64> {
        let Some(bytes) = self.bytes else { return Ok(0) };
        if !is_thorough && self.has_right_checksum(bytes)? {
            return Ok(0);
        }
        let (mut reader, mut database_max) = (self.open()?, 0);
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
        let (file, mut stored) = (self.file()?, [0; 8]);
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

/// Copies a pipe to a temporary file, so that it can be checked before the target is emptied.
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
    let (offset, mut rest) = (reader.offset(), Vec::new());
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
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(done.send(work())));
    result.await.context("the reading thread failed")?
}
