//! Reading a log at start, and deciding what to do where it stops making sense.
//!
//! What follows the last readable record is one of three things: space that was never written; a write that was torn
//! when the process or the power went, which nobody was told of and which is cut off with a warning; or damage to good
//! data, which stops the start, because cutting there would silently lose writes that were acknowledged.
//! [`crate::segment`] tells how these are told apart.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use carousel_protocol::SlotId;

use crate::checkpoint::{FoundCheckpoint, checkpoint_end, read_checkpoint, remove_rubbish};
use crate::log::{Cut, Log, LogOptions};
use crate::record::{LogPosition, RecordHeader, RecordKind};
pub use crate::report::*;
use crate::scan::{LogVisitor, Scan, find_segments};
use crate::segment::{FIRST_SEGMENT, LogIdentity, is_blank, segment_name, segment_number};
use crate::storage::Storage;
use crate::transactions::{Void, VoidsBySlot};

/// Gives `visit` the records of the log in `dir` from where its checkpoint says, with their positions, and changes nothing.
pub(crate) fn survey_log<S: Storage>(
    storage: &S,
    dir: &Path,
    identity: LogIdentity,
    last_end: LastEnd,
    visit: &mut LogVisitor<'_>,
) -> Result<LogReport, RecoverError> {
    let checkpoint = checkpoint_end(storage, dir, identity)?.map(|found| found.reach);
    Scan::run(storage, dir, identity, last_end, checkpoint.as_ref(), visit).map(|scan| scan.report)
}

/// Reads the checkpoint and the log in `dir`, but for what is `void`, and changes nothing.
pub fn read_log<S: Storage>(
    storage: &S,
    dir: &Path,
    identity: LogIdentity,
    last_end: LastEnd,
    voids: &[Void],
    sink: &mut RecordSink<'_>,
) -> Result<LogReport, RecoverError> {
    read(storage, dir, identity, last_end, voids, sink).map(|(_, scan)| scan.report)
}

fn read<S: Storage>(
    storage: &S,
    dir: &Path,
    identity: LogIdentity,
    last_end: LastEnd,
    voids: &[Void],
    sink: &mut RecordSink<'_>,
) -> Result<(Option<FoundCheckpoint>, Scan), RecoverError> {
    let checkpoint = read_checkpoint(storage, dir, identity, sink)?;
    let voids = VoidsBySlot::new(voids);
    let mut passed = 0;
    let mut complete = None;
    let mut visit = |position, header: RecordHeader, payload: &[u8]| {
        let is_lacking = checkpoint.as_ref().is_none_or(|checkpoint| checkpoint.lacks(&header, position));
        let is_void = || voids.has(position.0, header.slot);
        if !is_lacking || header.kind != RecordKind::Promise && is_void() {
            passed += 1;
            return Ok(());
        }
        if header.kind.begins_transfer() {
            // So that no slot is in memory twice: an unfinished transfer never begins, and another one first drops the old copy.
            // A rewind changes that copy in place.
            let reach = checkpoint.as_ref().map(|checkpoint| &checkpoint.reach);
            let complete = complete.get_or_insert_with(|| {
                let mut transfers = Transfers::default();
                let mut note = |at: LogPosition, header: RecordHeader, payload: &[u8]| {
                    if !voids.has(at.0, header.slot) {
                        transfers.note(at, header, payload);
                    }
                    Ok(())
                };
                Scan::run(storage, dir, identity, last_end, reach, &mut note).ok().map(|_| transfers)
            });
            match complete.as_ref().map(|transfers| transfers.is_finished(position)) {
                Some(true) if header.kind == RecordKind::RewindBegin => {}
                Some(true) => sink(RecordHeader { kind: RecordKind::Drop, ..header }, &[])?,
                Some(false) => return Ok(()),
                // This scan will meet the same error.
                None => {}
            }
        }
        sink(header, payload)
    };
    let mut scan = Scan::run(
        storage,
        dir,
        identity,
        last_end,
        checkpoint.as_ref().map(|checkpoint| &checkpoint.reach),
        &mut visit,
    )?;
    scan.report.records -= passed;
    scan.report.log_bytes = scan.report.bytes;
    if let Some(checkpoint) = &checkpoint {
        scan.report.records += checkpoint.reach.end.extent.records;
        scan.report.bytes += checkpoint.bytes;
        scan.report.checkpoint_bytes = checkpoint.bytes;
    }
    Ok((checkpoint, scan))
}

/// Finds the transfers that a log has to their end.
#[derive(Default)]
pub struct Transfers {
    /// The position and the id of each slot's unfinished one.
    open: BTreeMap<SlotId, (LogPosition, Vec<u8>)>,
    /// The positions at which the finished ones begin.
    complete: BTreeSet<LogPosition>,
}

impl Transfers {
    /// Whether the transfer that begins at this position has ended.
    pub fn is_finished(&self, begin: LogPosition) -> bool {
        self.complete.contains(&begin)
    }

    /// Takes the log's next record.
    pub fn note(&mut self, position: LogPosition, header: RecordHeader, payload: &[u8]) {
        if header.kind.begins_transfer() {
            self.open.insert(header.slot, (position, payload.to_vec()));
        } else if matches!(header.kind, RecordKind::InstallDone | RecordKind::Drop)
            && let Some((begin, id)) = self.open.remove(&header.slot)
            && payload.starts_with(&id)
        {
            self.complete.insert(begin);
        }
    }
}

/// About how many bytes of the log in `dir`, with its checkpoint, are to be read: all of its files but what was never written of the last.
pub fn log_bytes<S: Storage>(storage: &S, dir: &Path, identity: LogIdentity) -> Result<u64, RecoverError> {
    const PAGE: usize = 4096;
    let io_error = |error| RecoverError::Io { dir: dir.to_owned(), error };
    let mut bytes = 0;
    let checkpoint = checkpoint_end(storage, dir, identity)?;
    let first = checkpoint.as_ref().map_or(1, |checkpoint| checkpoint.reach.end.segment);
    let files = find_segments(storage, dir, first)?;
    bytes += checkpoint.map_or(0, |checkpoint| checkpoint.bytes);
    for number in files.first..=files.last {
        let segment = storage.map(&dir.join(segment_name(number))).map_err(io_error)?;
        // Found by halving: what a value of many zeros leads astray is only what an operator is told.
        let pages = segment.len().div_ceil(PAGE);
        let mut from = 0;
        let mut to = pages;
        while from < to {
            let middle = (from + to) / 2;
            let page = &segment[middle * PAGE..segment.len().min((middle + 1) * PAGE)];
            if is_blank(page) { to = middle } else { from = middle + 1 }
        }
        bytes += (from * PAGE).min(segment.len()) as u64;
    }
    Ok(bytes)
}

/// Removes what no start reads of the log in `dir`, which is intact: what checkpoints have left, and segments that are only kept
/// for other nodes.
pub fn remove_unneeded<S: Storage>(
    storage: &S,
    dir: &Path,
    identity: LogIdentity,
) -> Result<(), RecoverError> {
    let io_error = |error| RecoverError::Io { dir: dir.to_owned(), error };
    let checkpoint = checkpoint_end(storage, dir, identity)?.map(|found| found.reach);
    let (number, first) =
        checkpoint.map_or((0, FIRST_SEGMENT), |reach| (reach.header.number, reach.end.segment));
    remove_rubbish(storage, dir, number).map_err(io_error)?;
    let names = storage.list(dir).map_err(io_error)?;
    let mut segments: Vec<_> = names.iter().filter_map(|name| segment_number(name)).collect();
    segments.retain(|segment| *segment < first);
    segments.sort_unstable();
    Cut { storage: storage.clone(), dir: dir.to_owned(), segments }.run().map(drop).map_err(io_error)
}

/// Reads the log in `dir`, repairs its end, makes it durable and opens it for appending.
///
/// Warns, and says so in the report, where it cuts a torn end.
pub fn open_log<S: Storage>(
    storage: S,
    dir: &Path,
    identity: LogIdentity,
    options: LogOptions,
    last_end: LastEnd,
    voids: &[Void],
    sink: &mut RecordSink<'_>,
) -> Result<(Log<S>, LogReport), RecoverError> {
    let (checkpoint, scan) = read(&storage, dir, identity, last_end, voids, sink)?;
    assert!(
        !scan.report.ends_before_checkpoint,
        "whoever opens it knows better, from its notes on transactions"
    );
    if let Some(TornEnd { file, offset }) = &scan.report.torn {
        let file = file.display();
        if scan.report.is_given_up {
            tracing::warn!(%file, offset, "cut a damaged log, as its .cut file says: what it had from there on is gone");
        } else {
            tracing::warn!(
                %file,
                offset,
                "cut the end of a log: what was written last was not complete when the process or the machine stopped"
            );
        }
    }
    let io_error = |error| RecoverError::Io { dir: dir.to_owned(), error };
    let number = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.reach.header.number);
    remove_rubbish(&storage, dir, number).map_err(io_error)?;
    let (segment, sealed) = scan.repair(&storage, dir).map_err(io_error)?;
    let mut log = Log::from_parts(storage, dir, identity, options, scan.salt, segment, sealed);
    log.set_checkpoint(number, scan.first_number());
    let in_checkpoint = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.reach.end.extent.records);
    log.set_records(scan.report.records - in_checkpoint);
    let known = checkpoint.as_ref().map_or(LogPosition(0), |checkpoint| checkpoint.reach.end.tails_from);
    let passed = voids.iter().map(|void| LogPosition(void.to).min(log.position())).max();
    log.set_tails_from(known.max(passed.unwrap_or_default()));
    Ok((log, scan.report))
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Incarnation;

    use super::*;

    #[test]
    fn logs_agree_on_the_lowest_start_and_only_on_a_common_clean_stop() {
        let marks = |started: Option<u64>, stopped: Option<u64>| LogMarks {
            started: started.map(Incarnation),
            stopped_cleanly: stopped.map(Incarnation),
        };
        assert_eq!(LogMarks::agreed([]), marks(None, None));
        assert_eq!(LogMarks::agreed([marks(Some(4), Some(4)); 3]), marks(Some(4), Some(4)));
        assert_eq!(LogMarks::agreed([marks(Some(4), None), marks(Some(5), Some(5))]), marks(Some(4), None));
        assert_eq!(LogMarks::agreed([marks(Some(4), Some(4)), marks(None, None)]), marks(None, None));
    }
}
