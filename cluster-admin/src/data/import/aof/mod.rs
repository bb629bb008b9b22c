//! Append-only files. They are replayed in memory, and the result is imported as a dump.
//!
//! The target cannot replay them: it would expire keys that a later command keeps alive, and refuse keys of several slots.

mod layout;
mod replay;

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use carousel_protocol::resp::{Limits, Parsed, RequestParser};
use carousel_store::rdb::file::FileReader;

pub(super) use layout::{Layout, PART_ALONE};
use replay::Replay;

const READ_BYTES: usize = 256 * 1024;

/// What the files hold after their last command.
pub(super) struct Replayed {
    /// A temporary file without a name.
    pub(super) dump: File,
    pub(super) notes: Vec<String>,
    /// What was left out.
    pub(super) problems: Vec<String>,
    /// How many search indexes were left out at least.
    pub(super) search_indexes: u64,
}

/// Replays the files in order. This blocks.
pub(super) fn replay(paths: &[PathBuf]) -> Result<Replayed> {
    // All are opened first, because a running Redis deletes them after a rewrite.
    let open = |path: &PathBuf| File::open(path).with_context(|| format!("cannot read {}", path.display()));
    let files = paths.iter().map(open).collect::<Result<Vec<_>>>()?;
    let (mut replay, mut notes) = (Replay::new(), Vec::new());
    for (path, file) in paths.iter().zip(files) {
        let name = path.display();
        let Some(offset) = read_file(file, &mut replay).with_context(|| name.to_string())? else { continue };
        ensure!(
            Some(path) == paths.last(),
            "{name} is cut off at offset {offset}, and other files follow it"
        );
        notes.push(format!(
            "{name} ends with an unfinished command or transaction at offset {offset}. It was left out, as Redis does"
        ));
    }
    let directory = std::env::temp_dir();
    let dump =
        tempfile::tempfile_in(&directory).map_err(anyhow::Error::from).and_then(|file| replay.save(file));
    let dump =
        dump.with_context(|| format!("cannot write a temporary dump in {} (TMPDIR)", directory.display()))?;
    notes.extend(replay.streams.notes());
    Ok(Replayed { dump, notes, problems: replay.problems(), search_indexes: replay.search_indexes })
}

/// Replays a dump, commands, or a dump and then commands. Returns the offset of an unfinished command or transaction.
fn read_file(file: File, replay: &mut Replay) -> Result<Option<u64>> {
    let (mut input, mut offset) = (BufReader::with_capacity(READ_BYTES, file), 0);
    if !matches!(input.fill_buf()?, [] | [b'*' | b'#', ..]) {
        let mut reader = FileReader::new(&mut input)?;
        while let Some(record) = reader.next_record()? {
            replay.load(record)?;
        }
        offset = reader.offset();
        replay.search_indexes = reader.search_indexes();
    }
    replay.begin_file();
    let mut commands = Commands::new(input, offset);
    // Where the open transaction begins, and its commands.
    let mut transaction: Option<(u64, Vec<Vec<Vec<u8>>>)> = None;
    loop {
        let at = commands.offset;
        let Some(command) = commands.next()? else {
            return Ok(transaction.map(|(at, _)| at).or(commands.has_rest().then_some(commands.offset)));
        };
        let mut run =
            |command: &[Vec<u8>]| replay.command(command).with_context(|| format!("at offset {at}"));
        match &mut transaction {
            None if command[0].eq_ignore_ascii_case(b"MULTI") => transaction = Some((at, Vec::new())),
            None => run(&command)?,
            Some((_, queued)) if command[0].eq_ignore_ascii_case(b"EXEC") => {
                queued.iter().try_for_each(|command| run(command))?;
                transaction = None;
            }
            Some((_, queued)) => queued.push(command),
        }
    }
}

/// The commands of a file.
struct Commands<R> {
    input: R,
    parser: RequestParser,
    bytes: Vec<u8>,
    /// Where the next command begins, in `bytes` and in the file.
    start: usize,
    offset: u64,
}

impl<R: Read> Commands<R> {
    fn new(input: R, offset: u64) -> Self {
        let limits = Limits { bulk_bytes_max: i32::MAX as usize, ..Limits::default() };
        Self { input, parser: RequestParser::new(limits), bytes: Vec::new(), start: 0, offset }
    }

    fn has_rest(&self) -> bool {
        self.start < self.bytes.len()
    }

    fn advance(&mut self, bytes: usize) {
        self.start += bytes;
        self.offset += bytes as u64;
    }

    /// The next whole command, which is not empty. `None` at the end of the file.
    fn next(&mut self) -> Result<Option<Vec<Vec<u8>>>> {
        let mut ranges = Vec::new();
        loop {
            let (rest, offset) = (&self.bytes[self.start..], self.offset);
            let damage = || {
                format!(
                    "at offset {offset}: this is no command. redis-check-aof --fix cuts the file off there and drops \
                     all later writes, so run it on a copy"
                )
            };
            match rest.first() {
                // An annotation, such as a timestamp.
                Some(b'#') if let Some(end) = rest.iter().position(|byte| *byte == b'\n') => {
                    self.advance(end + 1);
                    continue;
                }
                Some(b'*') => {
                    if let Parsed::Complete { consumed } =
                        self.parser.parse(rest, &mut ranges).with_context(damage)?
                    {
                        let command: Vec<_> =
                            self.parser.argv(rest, &ranges).iter().map(<[u8]>::to_vec).collect();
                        ensure!(!command.is_empty(), damage());
                        self.advance(consumed);
                        return Ok(Some(command));
                    }
                }
                Some(b'#') | None => {}
                Some(_) => bail!(damage()),
            }
            self.bytes.drain(..std::mem::take(&mut self.start));
            if self.input.by_ref().take(READ_BYTES as u64).read_to_end(&mut self.bytes)? == 0 {
                return Ok(None);
            }
        }
    }
}
