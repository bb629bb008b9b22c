//! The errors of checkpoints and cuts.

use carousel_wal::DataDirError;

/// Why no checkpoint was taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    #[error("Background save already in progress")]
    Saving,
    #[error("Background append only file rewriting already in progress")]
    Rewriting,
    #[error(
        "Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a BGSAVE \
         whenever possible."
    )]
    NeedsSchedule,
    #[error("a new log has failed")]
    NewLog,
    #[error("a shard has stopped")]
    ShardStopped,
    #[error("{0}")]
    Shard(String),
    #[error(transparent)]
    Disk(#[from] DataDirError),
    #[error(transparent)]
    Thread(tokio::task::JoinError),
}

/// Why one attempt at a cut has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CutError {
    #[error("a database is changing its mode")]
    ModeChange,
    #[error("there is no such round")]
    NoRound,
    #[error("a shard is busy")]
    Busy,
    #[error("a node is stopping")]
    Stopping,
    #[error("a transaction or a hand-over of a slot does not end")]
    Blocked,
    #[error("{address} is down")]
    Down { address: String },
    #[error("{address} does not answer in time")]
    Silent { address: String },
    #[error("a node's answer is malformed")]
    Malformed,
    /// In the words of a shard or of another node.
    #[error("{0}")]
    Reported(String),
}
