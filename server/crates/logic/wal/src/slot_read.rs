//! Reads some slots' records from a log that is in use. It reads instead of mapping, so that a bad sector is an error and not a signal.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use carousel_protocol::{Seq, SlotId};

use crate::segment::{SEGMENT_HEADER_BYTES, segment_name};
use crate::{LogPosition, RecordHeader, RecordKind, decode_record};

const READ_BYTES: usize = 64 << 10;
/// A record's length and checksum.
const PREFIX_BYTES: usize = 8;

/// Where a read begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// At the record with this position.
    At(LogPosition),
    /// At the earliest of [`SlotRead::first_seqs`] that is in a segment which ends within so many bytes of the log's end.
    Within(u64),
}

/// What to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotRead {
    /// The slots, and the first record that is wanted of each.
    pub first_seqs: Arc<BTreeMap<SlotId, Seq>>,
    /// From where.
    pub start: Start,
    /// Records from here on are not read.
    pub end: LogPosition,
    /// It stops once it has found this many bytes.
    pub bytes: usize,
}

/// What a read has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlotRecords {
    records: Vec<u8>,
    /// Where the next read can begin.
    pub next: LogPosition,
}

impl SlotRecords {
    /// The header, the payload and all bytes of each record.
    pub fn iter(&self) -> impl Iterator<Item = (RecordHeader, &[u8], &[u8])> {
        let mut rest = &self.records[..];
        std::iter::from_fn(move || {
            let (header, payload, len) = decode_record(rest).expect("they were checked")?;
            Some((header, payload, rest.split_off(..len)?))
        })
    }
}

impl SlotRead {
    /// Goes on with `input`, which has the records in `range`, until `found` has enough.
    ///
    /// # Errors
    /// The input fails or is damaged.
    pub fn collect(
        &self,
        input: impl Read,
        range: Range<LogPosition>,
        found: &mut SlotRecords,
    ) -> io::Result<()> {
        found.next = each_record(input, range.start..range.end.min(self.end), |header, record| {
            let is_data = is_write(header) || header.kind.is_staged();
            if is_data && self.first_seqs.get(&header.slot).is_some_and(|first| header.seq >= *first) {
                found.records.extend_from_slice(record);
            }
            found.records.len() < self.bytes
        })?;
        Ok(())
    }
}

fn is_write(header: RecordHeader) -> bool {
    matches!(header.kind, RecordKind::Effects | RecordKind::Barrier)
}

/// Visits records until `visit` returns false. Returns the position behind the last.
fn each_record(
    mut input: impl Read,
    mut range: Range<LogPosition>,
    mut visit: impl FnMut(RecordHeader, &[u8]) -> bool,
) -> io::Result<LogPosition> {
    let mut record = Vec::new();
    while !range.is_empty() {
        let damaged = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the log is damaged at position {}", range.start.0),
            )
        };
        record.resize(PREFIX_BYTES, 0);
        input.read_exact(&mut record)?;
        let len = PREFIX_BYTES + u32::from_le_bytes(*record.first_chunk().expect("just read")) as usize;
        if len as u64 > range.end.0 - range.start.0 {
            return Err(damaged());
        }
        record.resize(len, 0);
        input.read_exact(&mut record[PREFIX_BYTES..])?;
        let (header, ..) = decode_record(&record).ok().flatten().ok_or_else(damaged)?;
        range.start.0 += len as u64;
        if !visit(header, &record) {
            break;
        }
    }
    Ok(range.start)
}

/// What a log had written at some moment.
#[derive(Debug)]
pub struct LogReader {
    pub(crate) dir: PathBuf,
    /// The number and the positions of each segment, in order.
    pub(crate) segments: Vec<(u64, Range<LogPosition>)>,
}

impl LogReader {
    /// Blocks for as long as the read takes.
    ///
    /// # Errors
    /// The log no longer has the start, or cannot be read.
    pub fn read(&self, read: &SlotRead) -> io::Result<SlotRecords> {
        let start = match read.start {
            Start::At(position) => {
                self.segments.first().is_some_and(|(_, first)| first.start <= position).then_some(position)
            }
            Start::Within(bytes) => self.find(read, bytes)?,
        };
        let next = start.ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, "the log does not reach back far enough")
        })?;
        let mut found = SlotRecords { records: Vec::new(), next };
        for (number, range) in &self.segments {
            if range.contains(&found.next) && found.records.len() < read.bytes {
                read.collect(
                    self.open(*number, found.next.0 - range.start.0)?,
                    found.next..range.end,
                    &mut found,
                )?;
            }
        }
        Ok(found)
    }

    /// Searches back, until each slot has a write that is not after its first wanted one. Returns the earliest such write.
    fn find(&self, read: &SlotRead, within_bytes: u64) -> io::Result<Option<LogPosition>> {
        let mut missing = BTreeMap::clone(&read.first_seqs);
        let mut start = None;
        let newest_first = self.segments.iter().rev();
        for (number, range) in newest_first.take_while(|(_, range)| range.end.0 + within_bytes >= read.end.0)
        {
            // Only a slot's first write in a segment matters.
            let mut unseen = missing.clone();
            let mut position = range.start;
            each_record(self.open(*number, 0)?, range.clone(), |header, record| {
                if is_write(header) && unseen.remove(&header.slot).is_some_and(|wanted| header.seq <= wanted)
                {
                    missing.remove(&header.slot);
                    start = Some(start.map_or(position, |later| position.min(later)));
                }
                position.0 += record.len() as u64;
                !unseen.is_empty()
            })?;
            if missing.is_empty() {
                break;
            }
        }
        Ok(start)
    }

    fn open(&self, number: u64, offset: u64) -> io::Result<impl Read> {
        let mut file = File::open(self.dir.join(segment_name(number)))?;
        file.seek(SeekFrom::Start(SEGMENT_HEADER_BYTES as u64 + offset))?;
        Ok(BufReader::with_capacity(READ_BYTES, file))
    }
}
