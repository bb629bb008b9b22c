//! What a node keeps on disk: records, logs, and the directory they are in.
//!
//! - [`record`]: the codec of records, also used on the links between shards (pure)
//! - [`segment`]: the layout of a log's files (pure)
//! - `log`: appending to a log; `sync`: making it durable; [`recover`]: reading it at start
//! - `journal`: making the writes to all logs durable together
//! - [`slot_read`]: one slot's records, from a log in use
//! - `spare`: its next segment, made ahead
//! - [`transactions`]: which transactions a restart finds complete (pure)
//! - `checkpoint`: the file that lets a log be cut
//! - `data_dir`: versions, lock, generations of logs; [`run`]: what a restart may claim
//! - [`scrub`]: verifying files in use; [`damaged`]: where a member keeps damaged ones
//! - `stream`: a long file, written once; `disk_turns`: keeping such work out of the way of commits
//! - [`storage`]: the file operations all this is made of, on disk and, for tests, in memory
//!
//! The order of a start: [`DataDir::open`]; [`DataDir::replay_journal`]; for each log [`ShardLog::open`] or, where the number of shards changed,
//! [`ShardLog::read`] and a [`Rewrite`]; [`DataDir::attach_journal`]; register with the config
//! group; [`wholeness`]; [`append_start`] to every log and sync; [`DataDir::begin_run`]; serve. The order of a stop: [`Log::close`] with
//! [`append_clean_stop`] for every log, then [`DataDir::end_run`].

#![cfg_attr(
    test,
    allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests may use clocks and files")
)]

#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it starts threads")]
pub mod background;
mod checkpoint;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
pub mod damaged;
mod data_dir;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it paces threads")]
mod disk_turns;
mod durable_prefix;
pub mod extent;
mod facts;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
pub mod hash_seed;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it runs the threads that write it")]
mod journal;
mod log;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
mod platform;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it sets the modes of real files")]
mod private;
pub mod record;
pub mod recover;
mod report;
pub mod run;
mod scan;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
pub mod scrub;
pub mod segment;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
pub mod set_aside;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it uses the disk")]
pub mod slot_read;
mod spare;
#[allow(clippy::disallowed_methods, reason = "it uses the disk")]
pub mod starts;
pub mod storage;
mod stream;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it runs the thread that syncs")]
mod sync;
mod synced_mark;
pub mod transactions;

#[cfg(test)]
mod tests;

pub use checkpoint::{CheckpointEnd, CheckpointHeader, CheckpointWriter};
pub use data_dir::{
    DataDir, DataDirError, Layout, RegistrationNote, Rewrite, SECRET_FILE, SETTINGS_FILE, ShardLog,
};
pub use disk_turns::DiskTurns;
pub use journal::{Journal, NextBatch, Submitter};
pub use log::{AppendError, CloseError, Cut, Log, LogOptions, LogSync};
pub use record::{
    LogPosition, RECORD_BYTES_MAX, RecordHeader, RecordKind, append_record, decode_record, record_bytes,
};
pub use recover::{LastEnd, LogMarks, LogReport, RecoverError, append_clean_stop, append_start};
pub use run::{NotWhole, RunState, wholeness};
pub use segment::LogIdentity;
pub use spare::SpareJob;
pub use storage::disk::DiskStorage;
pub use sync::{Progress, SyncError, SyncPolicy, SyncTimer, Syncer};
