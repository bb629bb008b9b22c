//! The one format of bases and segments: frames with checksums. `docs/reference/backups.md` describes it.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use carousel_protocol::SlotId;
use carousel_protocol::feed::{put_bytes, take_bytes};
use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};

use crate::data::capture::{Definitions, Moment, Sink};

/// The kinds of frames.
const START: u8 = 1;
const CHANGES: u8 = 2;
const MOMENT: u8 = 3;
const END: u8 = 4;
/// A kind of its own, so that an older version does not restore the strays.
const MOMENT_IN_CHANGE: u8 = 5;
/// A moment at which some database has prefixes, in a change or not.
const MOMENT_WITH_RULES: u8 = 6;
/// A frame begins with its checksum, its kind and its length.
const FRAME_HEAD_BYTES: usize = 13;
/// A frame of changes is written when it has this many bytes.
const FRAME_BYTES: usize = 1 << 20;
/// In a slot's number: the slot is emptied.
const RESET: u16 = 1 << 15;

/// A file cannot be read. Other errors concern what is done with its content.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{} {problem}", path.display())]
pub(super) struct Fault {
    pub(super) path: PathBuf,
    pub(super) problem: String,
}

/// The cause of a [`Fault`] if the file ends within a frame, or before its last one.
#[derive(Debug, thiserror::Error)]
#[error("it ends too early")]
pub(super) struct Truncated;

/// The first frame, in JSON.
#[derive(Serialize, Deserialize, PartialEq)]
pub(super) struct Start {
    /// The id of the cluster or lone node.
    pub(super) source: String,
    /// The number in the file's name.
    pub(super) number: u64,
    /// The clock has gone back just before this segment's first moment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_set_back: bool,
}

/// Appends frames to a file.
pub(super) struct Writer {
    file: File,
    path: PathBuf,
    bytes: u64,
    changes: Vec<u8>,
    /// Those of the last moment.
    definitions: Option<Definitions>,
    /// It has been given a change.
    pub(super) has_changes: bool,
}

impl Writer {
    /// Begins an empty file.
    pub(super) fn new(file: File, path: &Path, start: &Start) -> Result<Self> {
        let mut writer = Self::after(file, path, 0)?;
        writer.write_frame(START, &serde_json::to_vec(start)?).map(|()| writer)
    }

    /// Goes on after `bytes`, and drops the rest.
    pub(super) fn after(file: File, path: &Path, bytes: u64) -> Result<Self> {
        let writer = Self {
            file,
            path: path.to_owned(),
            bytes,
            changes: Vec::new(),
            definitions: None,
            has_changes: false,
        };
        writer.check(writer.file.set_len(bytes)).map(|()| writer)
    }

    /// The length of the file.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The changes so far lead to this moment.
    pub(super) fn add_moment(&mut self, moment: &Moment) -> Result<()> {
        self.write_changes()?;
        let changed = Some(&moment.definitions).filter(|new| Some(*new) != self.definitions.as_ref());
        let rules = &moment.definitions.rules;
        match &moment.change {
            change if !rules.is_empty() => self.write_frame(
                MOMENT_WITH_RULES,
                &postcard::to_stdvec(&(moment.unix_ms, changed, change, rules))?,
            )?,
            None => self.write_frame(MOMENT, &postcard::to_stdvec(&(moment.unix_ms, changed))?)?,
            Some(change) => {
                self.write_frame(MOMENT_IN_CHANGE, &postcard::to_stdvec(&(moment.unix_ms, changed, change))?)?
            }
        }
        self.definitions = changed.cloned().or(self.definitions.take());
        Ok(())
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.check(self.file.sync_data())
    }

    /// Drops the changes after the moment that ends at `bytes`.
    pub(super) fn back_to(self, bytes: u64) -> Result<Self> {
        Self::after(self.file, &self.path, bytes)
    }

    /// Marks the file as complete, after a moment.
    pub(super) fn finish(mut self) -> Result<()> {
        self.end().and_then(|()| self.sync())
    }

    /// As [`Self::finish`], for a temporary file.
    pub(super) fn end(&mut self) -> Result<()> {
        self.write_frame(END, &[])
    }

    fn add(&mut self, slot: u16, effects: &[u8]) -> Result<()> {
        self.has_changes = true;
        self.changes.extend_from_slice(&slot.to_le_bytes());
        put_bytes(&mut self.changes, effects);
        if self.changes.len() >= FRAME_BYTES { self.write_changes() } else { Ok(()) }
    }

    fn write_changes(&mut self) -> Result<()> {
        let changes = std::mem::take(&mut self.changes);
        if changes.is_empty() { Ok(()) } else { self.write_frame(CHANGES, &changes) }
    }

    fn write_frame(&mut self, kind: u8, payload: &[u8]) -> Result<()> {
        let described = [&[kind][..], &(payload.len() as u64).to_le_bytes()].concat();
        for part in [&[&checksum(&described, payload)[..], &described].concat(), payload] {
            self.check(self.file.write_all_at(part, self.bytes))?;
            self.bytes += part.len() as u64;
        }
        Ok(())
    }

    fn check(&self, result: io::Result<()>) -> Result<()> {
        result.with_context(|| format!("cannot write {}", self.path.display()))
    }
}

impl Sink for Writer {
    fn reset(&mut self, slot: SlotId) -> Result<()> {
        self.add(slot.get() | RESET, &[])
    }

    fn push(&mut self, slot: SlotId, effects: &[u8]) -> Result<()> {
        if effects.is_empty() { Ok(()) } else { self.add(slot.get(), effects) }
    }
}

/// Reads a file from moment to moment.
pub(super) struct Reader {
    file: BufReader<Box<dyn Read + Send>>,
    path: PathBuf,
    /// The length of the frames that were read.
    pub(super) offset: u64,
    /// The length of a segment that is still being written. Other files end with a frame that says so.
    limit: Option<u64>,
    /// The last one that was read.
    pub(super) moment: Moment,
}

impl Reader {
    /// Opens a file, and returns what it says of itself.
    pub(super) fn open(path: &Path, limit: Option<u64>) -> Result<(Self, Start)> {
        let fault = |error: io::Error| {
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            let problem = if is_missing { "is missing".into() } else { format!("cannot be read: {error}") };
            Fault { path: path.to_owned(), problem }
        };
        Self::of_stream(Box::new(File::open(path).map_err(fault)?), path, limit)
    }

    /// As [`Self::open`], for the content of a file. `path` is for errors.
    pub(super) fn of_stream(
        content: Box<dyn Read + Send>,
        path: &Path,
        limit: Option<u64>,
    ) -> Result<(Self, Start)> {
        let file = BufReader::new(content);
        let mut reader = Self { file, path: path.to_owned(), offset: 0, limit, moment: Moment::default() };
        let (kind, payload) = reader.read_frame()?;
        let start: Option<Start> = serde_json::from_slice(&payload).ok().filter(|_| kind == START);
        let start = start.ok_or_else(|| reader.fault("is not a file of an archive"))?;
        reader.moment.source.clone_from(&start.source);
        Ok((reader, start))
    }

    /// Gives `sink` the changes up to the next moment, and returns its time. `None` at the end.
    pub(super) fn next(&mut self, sink: &mut dyn Sink) -> Result<Option<u64>> {
        while Some(self.offset) != self.limit {
            let (kind, payload) = self.read_frame()?;
            let malformed = || self.fault("has a frame that this version does not understand");
            match kind {
                CHANGES => {
                    let mut rest = &payload[..];
                    while !rest.is_empty() {
                        match take_change(&mut rest).ok_or_else(malformed)? {
                            (slot, None) => sink.reset(slot)?,
                            (slot, Some(effects)) => sink.push(slot, effects)?,
                        }
                    }
                }
                MOMENT | MOMENT_IN_CHANGE | MOMENT_WITH_RULES => {
                    let ((unix_ms, changed), rest): ((u64, Option<_>), _) =
                        postcard::take_from_bytes(&payload).map_err(|_| malformed())?;
                    let layout = match kind {
                        MOMENT => Ok(Default::default()),
                        MOMENT_IN_CHANGE => {
                            postcard::from_bytes(rest).map(|change| (Some(change), Default::default()))
                        }
                        _ => postcard::from_bytes(rest),
                    };
                    let (change, rules) = layout.map_err(|_| malformed())?;
                    changed.into_iter().for_each(|definitions| self.moment.definitions = definitions);
                    self.moment.unix_ms = unix_ms;
                    self.moment.change = change;
                    self.moment.definitions.rules = rules;
                    return Ok(Some(unix_ms));
                }
                END => self.limit = Some(self.offset),
                _ => return Err(malformed()),
            }
        }
        Ok(None)
    }

    pub(super) fn fault(&self, problem: impl Into<String>) -> anyhow::Error {
        anyhow!(Fault { path: self.path.clone(), problem: problem.into() })
    }

    fn read_frame(&mut self) -> Result<(u8, Vec<u8>)> {
        let offset = self.offset;
        let head = self.read(FRAME_HEAD_BYTES as u64)?;
        let payload = self.read(u64::from_le_bytes(head[5..].try_into().expect("eight bytes are left")))?;
        if head[..4] != checksum(&head[4..], &payload) {
            return Err(self.fault(format!("is damaged after byte {offset}")));
        }
        Ok((head[4], payload))
    }

    fn read(&mut self, len: u64) -> Result<Vec<u8>> {
        // A damaged length may be any number.
        let mut bytes = Vec::with_capacity(len.min(2 * FRAME_BYTES as u64) as usize);
        let read = self.file.by_ref().take(len).read_to_end(&mut bytes);
        if read.map_err(|error| self.fault(format!("cannot be read: {error}")))? as u64 != len {
            let problem = format!("is truncated or damaged after byte {}", self.offset);
            return Err(anyhow!(Truncated).context(Fault { path: self.path.clone(), problem }));
        }
        self.offset += len;
        Ok(bytes)
    }
}

/// Drops the changes, for reading only the moments.
pub(super) struct Discard;

impl Sink for Discard {
    fn reset(&mut self, _: SlotId) -> Result<()> {
        Ok(())
    }

    fn push(&mut self, _: SlotId, _: &[u8]) -> Result<()> {
        Ok(())
    }
}

/// A slot, and its effects unless it is emptied.
fn take_change<'a>(bytes: &mut &'a [u8]) -> Option<(SlotId, Option<&'a [u8]>)> {
    let number = u16::from_le_bytes(bytes.split_off(..2)?.try_into().ok()?);
    Some((SlotId::new(number & !RESET)?, Some(take_bytes(bytes)?).filter(|_| number & RESET == 0)))
}

fn checksum(head: &[u8], payload: &[u8]) -> [u8; 4] {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(head);
    digest.update(payload);
    (digest.finalize() as u32).to_le_bytes()
}
