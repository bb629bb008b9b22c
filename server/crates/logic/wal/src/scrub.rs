//! Verifies the checksums of the files that the next start would read, while the log is in use.
//!
//! It reads instead of mapping, so that a bad sector is an error and not a signal. It evicts what it reads from the kernel's cache, so
//! that the next pass sees what is on the disk.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crc_fast::{CrcAlgorithm, Digest};
use rustix::io::Errno;

use crate::checkpoint::{
    CHECKPOINT_END_BYTES, CHECKPOINT_HEADER_BYTES, CheckpointEnd, CheckpointHeader, checkpoint_name,
    checkpoints,
};
use crate::data_dir::ShardLog;
use crate::platform;
use crate::record::{LogPosition, RECORD_HEADER_BYTES, decode_record, record_bytes};
use crate::segment::{FIRST_SEGMENT, SEGMENT_HEADER_BYTES, SegmentHeader, segment_name};
use crate::storage::disk::DiskStorage;

const READ_BYTES: usize = 256 << 10;
/// A record's length and checksum.
const PREFIX_BYTES: u64 = 8;

/// A file that could not be verified.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {error}")]
pub struct ScrubError {
    file: PathBuf,
    error: io::Error,
}

impl ScrubError {
    /// Whether the file is at fault, and not, for example, a lack of descriptors.
    pub fn is_damage(&self) -> bool {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        matches!(self.error.kind(), InvalidData | NotFound | UnexpectedEof)
            || Errno::from_io_error(&self.error) == Some(Errno::IO)
    }
}

/// Verifies a shard's checkpoint, and its log up to `synced`. `pace` is called with the size of each read.
///
/// A checkpoint that ends meanwhile removes files, so the result then means nothing.
pub fn verify(
    log: &ShardLog<DiskStorage>,
    synced: LogPosition,
    pace: &dyn Fn(usize),
) -> Result<(), ScrubError> {
    let numbers =
        checkpoints(&DiskStorage, &log.dir).map_err(|error| ScrubError { file: log.dir.clone(), error })?;
    let mut number = FIRST_SEGMENT;
    let mut position = LogPosition(0);
    if let Some(file) = numbers.last().map(|last| log.dir.join(checkpoint_name(*last))) {
        let end = verify_checkpoint(&file, pace).map_err(|error| ScrubError { file, error })?;
        number = end.segment;
        position = end.extent.replay_from;
    }
    loop {
        let file = log.dir.join(segment_name(number));
        position =
            verify_segment(&file, position, synced, pace).map_err(|error| ScrubError { file, error })?;
        if position >= synced {
            return Ok(());
        }
        number += 1;
    }
}

fn damaged_at(offset: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("damaged at byte {offset}"))
}

fn verify_checkpoint(path: &Path, pace: &dyn Fn(usize)) -> io::Result<CheckpointEnd> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut header = [0; CHECKPOINT_HEADER_BYTES];
    let mut last = vec![0; record_bytes(CHECKPOINT_END_BYTES)];
    file.read_exact_at(&mut header, 0)?;
    CheckpointHeader::decode(&header).and_then(Result::ok).ok_or_else(|| damaged_at(0))?;
    let reached = verify_records(&file, header.len() as u64, len, pace)?;
    file.read_exact_at(&mut last, len.saturating_sub(record_bytes(CHECKPOINT_END_BYTES) as u64))?;
    let end = decode_record(&last).ok().flatten().and_then(|(_, payload, _)| CheckpointEnd::decode(payload));
    end.filter(|_| reached == len).ok_or_else(|| damaged_at(reached))
}

/// Returns the position at which the segment's records end, or `to`.
fn verify_segment(
    path: &Path,
    from: LogPosition,
    to: LogPosition,
    pace: &dyn Fn(usize),
) -> io::Result<LogPosition> {
    let file = File::open(path)?;
    let mut header = [0; SEGMENT_HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    let base = SegmentHeader::decode(&header).map_err(|_| damaged_at(0))?.base;
    if base > from {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the segment before it has lost its end"));
    }
    let offset_of = |position: LogPosition| header.len() as u64 + position.0 - base.0;
    let start = offset_of(from);
    let len = file.metadata()?.len();
    if start > len {
        return Err(damaged_at(len));
    }
    let reached = verify_records(&file, start, offset_of(to.max(from)).min(len), pace)?;
    Ok(LogPosition(from.0 + reached - start))
}

/// Verifies the records between two offsets, in constant memory. Returns the offset at which they end.
fn verify_records(mut file: &File, mut offset: u64, end: u64, pace: &dyn Fn(usize)) -> io::Result<u64> {
    file.seek(SeekFrom::Start(offset))?;
    let mut reader = BufReader::with_capacity(READ_BYTES, Uncached { file, offset, pace }.take(end - offset));
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    while offset + RECORD_HEADER_BYTES as u64 <= end {
        let mut prefix = [[0; 4]; 2];
        reader.read_exact(prefix.as_flattened_mut())?;
        let [len, checksum] = prefix.map(u32::from_le_bytes).map(u64::from);
        if len == 0 {
            break;
        }
        let mut body = reader.by_ref().take(len);
        while let part @ [_, ..] = body.fill_buf()? {
            digest.update(part);
            let done = part.len();
            body.consume(done);
        }
        if body.limit() > 0 || digest.finalize_reset() != checksum {
            return Err(damaged_at(offset));
        }
        offset += PREFIX_BYTES + len;
    }
    Ok(offset)
}

/// Reads from the disk, at a pace.
struct Uncached<'a> {
    file: &'a File,
    offset: u64,
    pace: &'a dyn Fn(usize),
}

impl Read for Uncached<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Advice that is refused only makes this read the cached bytes.
        let _ = platform::stop_read_ahead(self.file);
        let count = self.file.read(buffer)?;
        self.offset += count as u64;
        // From the start of the file, because the cache drops only whole pieces, which may be longer than a read.
        let _ = platform::uncache(self.file, 0, self.offset);
        (self.pace)(count);
        Ok(count)
    }
}
