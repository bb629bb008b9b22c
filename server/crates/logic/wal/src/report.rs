//! What reading a log finds: its marks, its report, or an error.

use std::io;
use std::path::{Path, PathBuf};

use carousel_protocol::{Epoch, Incarnation, NodeId, Seq, SlotId};

use crate::record::LogPosition;
use crate::record::{RecordHeader, RecordKind, append_record};
use crate::storage::Storage;

/// How the last process that wrote to a log may have ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastEnd {
    /// The kernel it ran under still runs: everything it wrote is there.
    SameBoot,
    /// The machine was restarted or the volume mounted again, or that cannot be known, or a sync failed: what was not synced may be missing in any
    /// order.
    OtherBoot,
    /// It stopped in order, when the log ended here: what is missing before that was there.
    Stopped(LogPosition),
}

/// The marks of starts and clean stops in a log, for the decision whether it is [whole](crate::run::wholeness).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogMarks {
    /// The incarnation of the last `Start`.
    pub started: Option<Incarnation>,
    /// The incarnation of the `CleanStop` at the very end.
    pub stopped_cleanly: Option<Incarnation>,
}

impl LogMarks {
    /// What all of these logs agree on: the lowest start, and the clean stop if it is the same in all.
    pub fn agreed(logs: impl IntoIterator<Item = LogMarks>) -> LogMarks {
        let both = |a: LogMarks, b: LogMarks| LogMarks {
            started: a.started.min(b.started),
            stopped_cleanly: a.stopped_cleanly.filter(|_| a.stopped_cleanly == b.stopped_cleanly),
        };
        logs.into_iter().reduce(both).unwrap_or_default()
    }

    /// The records that say so, for a log that takes the place of the marked ones.
    pub(super) fn to_records(self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(incarnation) = self.started {
            append_start(&mut out, incarnation);
        }
        if let Some(incarnation) = self.stopped_cleanly {
            append_clean_stop(&mut out, incarnation);
        }
        out
    }
}

/// Appends the record that a process writes to each of its logs before it acknowledges anything.
pub fn append_start(out: &mut Vec<u8>, incarnation: Incarnation) {
    append_record(out, &mark(RecordKind::Start, incarnation), &[]);
}

/// Appends the record that ends a log at a clean stop: see [`Log::close`](crate::Log::close).
pub fn append_clean_stop(out: &mut Vec<u8>, incarnation: Incarnation) {
    append_record(out, &mark(RecordKind::CleanStop, incarnation), &[]);
}

fn mark(kind: RecordKind, incarnation: Incarnation) -> RecordHeader {
    RecordHeader { kind, slot: const { SlotId::new(0).unwrap() }, epoch: Epoch(incarnation.0), seq: Seq(0) }
}

/// What was found in a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogReport {
    /// Records handed to the sink.
    pub records: u64,
    /// Bytes read: of the checkpoint, and of the log from where that says.
    pub bytes: u64,
    /// Of those, the checkpoint's.
    pub checkpoint_bytes: u64,
    /// And the log's.
    pub log_bytes: u64,
    /// Starts and clean stops.
    pub marks: LogMarks,
    /// What was cut off, if anything.
    pub torn: Option<TornEnd>,
    /// An operator has given up its end: it is cut, now or by a start that was interrupted.
    pub is_given_up: bool,
    /// And that was before the end of what its checkpoint goes by. No record may be added to it, as some slots would pass over that.
    pub ends_before_checkpoint: bool,
}

/// A torn end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornEnd {
    /// The file whose end was torn.
    pub file: PathBuf,
    /// The bytes of it that are good.
    pub offset: u64,
}

/// The file with which an operator gives up what is behind the damage in a segment of a log. The start that finds it cuts the log there,
/// does not take the node for one that has everything, and believes the other logs of transactions that this one lacks. It removes
/// the file when `run` says that it has begun: one that is interrupted before leaves the rest to the next.
pub(crate) fn cut_mark(segment: &Path) -> PathBuf {
    segment.with_extension(CUT_MARK)
}

const CUT_MARK: &str = "cut";

/// How to [give up](cut_mark) what is behind a segment's last good record.
fn way_to_cut(segment: &Path) -> String {
    let mark = cut_mark(segment);
    format!(
        ". To discard the rest of this shard's log instead, run `touch {}` and start again",
        mark.display()
    )
}

/// Only an operator knows whether a log that goes back to its beginning also had everything then.
const WITHOUT_CHECKPOINT: &str = "Or move that file away and start: the log is complete without it. ";

/// The marks of `cut_mark` in the directory of a log.
pub fn cut_marks<S: Storage>(storage: &S, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let names = storage.list(dir)?.into_iter().map(|name| dir.join(name));
    Ok(names.filter(|name| name.extension().is_some_and(|extension| extension == CUT_MARK)).collect())
}

/// Why a log cannot be used as it is. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// Good data was damaged: not what a crash leaves.
    #[error(
        "{file} is damaged at byte {offset}, in data that was written completely. Check the disk, then restore the data \
         directory from a backup. If other nodes hold replicas, you can instead move everything but VERSION, node-id, settings, secret and \
         config/ away, and they refill this node{cut}",
        cut = way_to_cut(.file)
    )]
    Damaged {
        /// The file.
        file: PathBuf,
        /// Where reading stopped.
        offset: u64,
    },
    /// A checkpoint was damaged.
    #[error(
        "{file} is damaged at byte {offset}: it is a checkpoint, and the later log cannot be used without it. Check the disk, \
         then restore the data directory from a backup. {without}Otherwise move everything but VERSION, node-id, settings, secret and config/ \
         away: a member is then refilled from its replicas, and a lone node starts empty",
        without = if *.has_first_segment { WITHOUT_CHECKPOINT } else { "" }
    )]
    DamagedCheckpoint {
        /// The file.
        file: PathBuf,
        /// Where reading stopped.
        offset: u64,
        /// The log beside it is there from its first file on.
        has_first_segment: bool,
    },
    /// The journal's header was damaged, or its file was cut.
    #[error(
        "{file} is damaged: it is the journal, which may hold the last second of acknowledged writes. Check the disk, then restore \
         the data directory from a backup. To start without those writes instead, delete that file, and the file `run` of the \
         data directory"
    )]
    DamagedJournal {
        /// The file.
        file: PathBuf,
    },
    /// The log ends before the position that its checkpoint is of.
    #[error(
        "{file} is good up to byte {offset} only, and {checkpoint} needs more of it, which was complete when that was made. \
         Check the disk, then restore the data directory from a backup. If other nodes hold replicas, you can instead move \
         everything but VERSION, node-id, settings, secret and config/ away, and they refill this node{cut}",
        cut = way_to_cut(.file)
    )]
    ShorterThanCheckpoint {
        /// The last file of the log.
        file: PathBuf,
        /// Where reading stopped.
        offset: u64,
        /// The checkpoint.
        checkpoint: PathBuf,
    },
    /// The log does not go back to its beginning, and there is no checkpoint from which it could go on.
    #[error(
        "the log in {dir} lacks its beginning, and the checkpoint that had it is missing (a file NUMBER.checkpoint). Put it \
         back, or restore the data directory from a backup. If other nodes hold replicas, you can instead move everything but \
         VERSION, node-id, settings, secret and config/ away, and they refill this node"
    )]
    NoCheckpoint {
        /// The directory of the log.
        dir: PathBuf,
    },
    /// The log does not begin, or does not go on, where it should.
    #[error(
        "{file} is missing or does not begin as a log does. Restore the data directory from a backup. If other nodes hold \
         replicas, you can instead move everything but VERSION, node-id, settings, secret and config/ away, and they refill this node{cut}",
        cut = .after.as_deref().map(way_to_cut).unwrap_or_default()
    )]
    NoBeginning {
        /// The file.
        file: PathBuf,
        /// The one before it, if the log can be cut there.
        after: Option<PathBuf>,
    },
    /// The file is of another log.
    #[error(
        "{file} is part of another log, of shard {shard} of node {node}, and was copied here: put the right file back"
    )]
    Foreign {
        /// The file.
        file: PathBuf,
        /// The node in its header.
        node: NodeId,
        /// The shard in its header.
        shard: u16,
    },
    /// Written by a version that knows more.
    #[error("{file} at byte {offset}: {reason}. It was written by another version: start that one")]
    Unsupported {
        /// The file.
        file: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is not supported.
        reason: String,
    },
    /// An intact record whose content was refused by the sink.
    #[error(
        "{file} at byte {offset}: intact record with impossible content: {reason}. This is a bug; keep the file"
    )]
    Content {
        /// The file.
        file: PathBuf,
        /// Where in it.
        offset: u64,
        /// Why it was refused.
        reason: String,
    },
    /// The system failed.
    #[error("cannot read the log in {dir}: {error}")]
    Io {
        /// The directory of the log.
        dir: PathBuf,
        /// What the system said.
        error: io::Error,
    },
}

impl RecoverError {
    /// The file that is missing or is not as it was written, or its directory.
    pub fn damaged_file(&self) -> Option<&Path> {
        match self {
            Self::Damaged { file, .. }
            | Self::DamagedCheckpoint { file, .. }
            | Self::DamagedJournal { file }
            | Self::ShorterThanCheckpoint { file, .. }
            | Self::NoBeginning { file, .. } => Some(file),
            Self::NoCheckpoint { dir } => Some(dir),
            Self::Foreign { .. } | Self::Unsupported { .. } | Self::Content { .. } | Self::Io { .. } => None,
        }
    }

    /// Whether another try would find the same.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Damaged { .. }
            | Self::DamagedCheckpoint { .. }
            | Self::DamagedJournal { .. }
            | Self::ShorterThanCheckpoint { .. }
            | Self::NoBeginning { .. }
            | Self::NoCheckpoint { .. }
            | Self::Foreign { .. }
            | Self::Unsupported { .. }
            | Self::Content { .. } => true,
            Self::Io { .. } => false,
        }
    }
}

/// Where records go, also those that turn out to be followed by damage: all but the marks and the ends of writes, in the order of the log. An error is a content that
/// cannot be, and stops the reading.
pub type RecordSink<'a> = dyn FnMut(RecordHeader, &[u8]) -> Result<(), String> + 'a;
