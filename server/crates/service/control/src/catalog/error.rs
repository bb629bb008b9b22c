//! Why a change of the catalog has failed.

use std::io;

use carousel_acl::RuleError;
use carousel_cluster::config::ConfigReply;
use carousel_cluster::limits::LIBRARIES_BYTES_MAX;
use carousel_raft::ProposeError;
use carousel_settings::{NOT_BOUND, SettingsError};
use carousel_wal::DataDirError;

/// Why a database cannot change its mode.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DatabaseError {
    #[error("there is no database {last}: the setting 'databases' is {count}")]
    Unknown { last: u16, count: u16 },
    #[error("{node} does not answer, and a change of mode needs all nodes")]
    Silent { node: String },
    #[error(
        "database {number} has open sessions (CO.OPEN), which cannot move into the new cluster. Stop \
         their clients, and try again when the sessions have ended"
    )]
    HasSessions { number: u16 },
    #[error(
        "a standalone cluster has no shard endpoints. Nothing was changed; restart the nodes without announce-shards"
    )]
    ShardPorts,
    #[error("another database is changing its mode: try again when 'status' no longer says so")]
    Busy,
    #[error("{}. Nothing was changed; {}", .0, .0.remedy())]
    Hindered(Obstacle),
    #[error(
        "the change has made no progress for {seconds} s: {why}. The databases serve, and the change goes on by itself when it \
         can. 'status' shows it. 'database cancel' takes a change back, and its own command resumes a cancelled one"
    )]
    Stalled { seconds: u64, why: String },
    #[error("the change was cancelled, and the databases have the mode that they had")]
    Cancelled,
    #[error("the change was resumed after the cancel, and the databases have their new mode")]
    Resumed,
    #[error("this cluster is no standby, so it cannot take the layout of another")]
    NoStandby,
}

/// Why a change of mode cannot begin, or must wait.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("{node} is catching up, and a change of mode needs all copies")]
    CatchingUp { node: String },
    #[error("slots are moving")]
    SlotsMove,
    #[error(
        "{node} has failed or restarted, and has yet to get its slots back, which would interrupt the change"
    )]
    Failback { node: String },
    #[error("the cluster is a standby, whose databases follow those of its source")]
    Standby,
    #[error("open sessions (CO.OPEN) cannot move to other slots, and neither can their locks: {}", .0.join("; "))]
    Sessions(Vec<String>),
    #[error("locks and tracked keys must stay with their sessions: {}", .0.join("; "))]
    Locks(Vec<String>),
    #[error(
        "the keys do not fit on {node}: it needs {needed_mib} MiB for {what}, and has {free_mib} MiB free"
    )]
    NoMemory { node: String, what: String, needed_mib: u64, free_mib: u64, limit: MemoryLimit },
    #[error(
        "the disk of {node} is too full: {what} needs {needed_mib} MiB, and its logs have {free_mib} MiB left"
    )]
    NoDisk { node: String, what: String, needed_mib: u64, free_mib: u64 },
}

/// What limits the memory of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum MemoryLimit {
    Machine,
    Maxmemory,
    /// `maxmemory`, with a policy that evicts.
    Cache,
}

impl Obstacle {
    /// What the operator can do.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Self::CatchingUp { .. } => "try again afterwards",
            Self::SlotsMove => "try again after 'status --wait'",
            Self::Failback { .. } => "try again when 'status' shows it with its primary slots",
            Self::Standby => "change the source, or promote the standby",
            Self::Sessions(_) => "restart their clients, or stop those until the change has ended",
            Self::Locks(_) => "keep their prefixes in the home, or stop their clients and delete those keys",
            Self::NoMemory { limit: MemoryLimit::Machine, .. } => "give its machine or container more memory",
            Self::NoMemory { limit: MemoryLimit::Maxmemory, .. } => "raise its maxmemory",
            Self::NoMemory { limit: MemoryLimit::Cache, .. } => {
                "raise its maxmemory, or let it evict for each piece with --evict"
            }
            Self::NoDisk { .. } => "free some space there",
        }
    }

    /// What the operator is told while a change waits.
    pub(crate) fn while_waiting(&self) -> String {
        match self {
            Self::CatchingUp { .. } | Self::SlotsMove | Self::Failback { .. } => self.to_string(),
            _ => format!("{self}; {}", self.remedy()),
        }
    }
}

impl From<Obstacle> for crate::error::RequestError {
    fn from(obstacle: Obstacle) -> Self {
        DatabaseError::Hindered(obstacle).into()
    }
}

/// Why `CONFIG SET` has failed. Those that begin with a capital letter are in Redis' words, which clients know.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigureError {
    #[error(
        "without compression, the data would take {full_mib} MiB at the next start, and the node has {room_mib} MiB for it. First raise \
         maxmemory, or delete keys"
    )]
    NoRoomToExpand { full_mib: u64, room_mib: u64 },
    #[error("the cluster stores values of at most {0} bytes")]
    TooLong(usize),
    #[error("Unable to listen on this port. Check server logs.")]
    PortInUse,
    #[error("{NOT_BOUND}")]
    NotBound,
    #[error("Unable to update TLS configuration: {0}")]
    Tls(String),
    #[error("Unable to turn on AOF. Check server logs.")]
    NoLog,
    #[error("this node is joining a cluster. Try again afterwards")]
    Joining,
    #[error("change it apart from port, peer-port and bind")]
    LogAndPorts,
    #[error("the secret can only be replaced at run time: restart the node to add or remove it")]
    SecretAddedOrRemoved,
    #[error("this node is a member of a cluster: restart it with appendonly {word}")]
    MemberLog { word: &'static str },
    #[error(
        "this node is a member of a cluster, so its ports cannot change at run time. Restart it with the new port"
    )]
    MemberPorts,
    #[error("this node is a member of a cluster, which knows it as {host}. Keep that address in bind")]
    MemberHost { host: String },
    #[error("the log has failed, see the server's log: restart the node")]
    LogFailed,
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Disk(DataDirError),
    #[error(transparent)]
    Thread(#[from] tokio::task::JoinError),
}

/// Why users, function libraries or search indexes were not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error("cannot update the search indexes in the data directory: {error}")]
    IndexFile { error: io::Error },
    #[error("DUMP payload version or checksum are wrong")]
    PayloadVersion,
    #[error("the payload is not one of FUNCTION DUMP")]
    NoPayload,
    #[error("all function libraries together may take at most {LIBRARIES_BYTES_MAX} bytes")]
    LibrariesTooLarge,
    #[error("cannot start a thread to check the library: {error}")]
    Thread { error: io::Error },
    #[error("earlier FUNCTION commands have not finished. Try again")]
    FunctionsBusy,
    #[error("the cluster has made the change, but this node has not received it yet")]
    FunctionsBehind,
    #[error("cannot update the function libraries in the data directory: {error}")]
    FunctionFile { error: io::Error },
    /// Redis quotes a library's name for `FUNCTION LOAD` only.
    #[error("{}", .0.to_string().replace('\'', ""))]
    Restore(Box<Self>),
    #[error("cannot write {shown}: {error}")]
    UserFile { shown: String, error: io::Error },
    #[error("earlier ACL commands have not finished. Try again")]
    UsersBusy,
    #[error("this node is behind its cluster, outcome unknown. Try again, or use another node")]
    UsersBehind,
    #[error(
        "This Redis instance is not configured to use an ACL file. Users are stored in the data directory without one; set \
         aclfile to use ACL LOAD and ACL SAVE"
    )]
    NoAclFile,
    #[error("{error}. No user has changed")]
    BadAclFile { error: SettingsError },
    #[error(transparent)]
    Rule(RuleError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("{0}")]
    Refused(String),
    #[error("the config group answered {0:?}")]
    Unexpected(ConfigReply),
}
