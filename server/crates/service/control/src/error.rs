//! The error of a request. Each subject has its own enum of reasons, and this one adds the reply's code.

use carousel_cluster::config::ConfigReply;
use carousel_raft::ProposeError;
use carousel_script::SourceError;
use carousel_settings::SettingsChange;

use crate::catalog::error::{ConfigureError, DatabaseError, StoreError};
use crate::membership::cluster_tools::error::ToolError;
use crate::membership::error::{CallError, FailoverError, FoundingError, JoinError, MoveError, ReserveError};
use crate::membership::sizes::Misfit;
use crate::persistence::error::{CheckpointError, CutError};

pub(crate) type Result<T, E = RequestError> = std::result::Result<T, E>;

/// Why a request has failed. It displays as the error reply, with its code.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("ERR this node is in no cluster: run 'create' first, or ask a member with --node")]
    NoCluster,
    /// The proposal may still be committed.
    #[error("ERR the config group did not decide, outcome unknown: {error}; see 'status'")]
    Undecided { error: ProposeError },
    #[error("ERR the config group has no majority, so nothing was changed; see 'status'")]
    NoMajority,
    #[error(
        "ERR the change is in force, but a restart will undo it, because the node cannot store it: {error}"
    )]
    NotStored { error: std::io::Error },
    #[error("ERR done, but this node has not heard of it yet; see 'status'")]
    NotHeard,
    #[error("ERR Errors trying to SHUTDOWN. Check logs.")]
    Shutdown,
    #[error("ERR this node is stopping")]
    Stopping,
    #[error("ERR the node is stopping")]
    DigestStopped,
    #[error("{why}. {name} has joined, but lacks its slots: run 'cluster-admin rebalance'")]
    JoinedWithoutSlots { why: Box<Self>, name: String },
    #[error("CLUSTERDOWN This node is not an active member of its cluster")]
    Inactive,
    /// The config group's rules refuse it, in their words.
    #[error("ERR {0}")]
    Refused(String),
    /// A whole error reply from another node or crate, with its code.
    #[error("{0}")]
    Reply(String),
    #[error("ERR the config group answered {0:?}")]
    Unexpected(ConfigReply),
    #[error("{}", SettingsChange::failed(.0, &.1.to_string()))]
    Configure(String, ConfigureError),
    #[error(transparent)]
    Library(SourceError),
    #[error("TRYAGAIN {0}")]
    Cut(CutError),
    #[error("ERR {0}")]
    Json(serde_json::Error),
    #[error("ERR {0}")]
    Call(#[from] CallError),
    #[error("ERR {0}")]
    Founding(#[from] FoundingError),
    #[error("ERR {0}")]
    Join(#[from] JoinError),
    #[error("ERR {0}")]
    Reserve(#[from] ReserveError),
    #[error("ERR {0}")]
    Move(#[from] MoveError),
    #[error("ERR {0}")]
    Misfit(#[from] Misfit),
    #[error("ERR {0}")]
    Failover(#[from] FailoverError),
    #[error("ERR {0}")]
    Tool(#[from] ToolError),
    #[error("ERR {0}")]
    Checkpoint(#[from] CheckpointError),
    #[error("ERR {0}")]
    Database(#[from] DatabaseError),
    #[error("ERR {0}")]
    Store(#[from] StoreError),
}

impl RequestError {
    /// Its text, to be quoted in another error.
    pub(crate) fn without_code(&self) -> String {
        without_code(&self.to_string()).into()
    }
}

/// An error reply, to be quoted in another.
pub(crate) fn without_code(reply: &str) -> &str {
    reply.strip_prefix("ERR ").unwrap_or(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_has_one_code_however_deep_its_cause() {
        let down = MoveError::NodesDown { nodes: vec!["a:1".into(), "b:1".into()] };
        let reply = RequestError::from(FoundingError::FirstRebalance(Box::new(down.into()))).to_string();
        let start = "ERR the cluster exists, but its first rebalance did not start: a:1, b:1 are down: ";
        assert!(reply.starts_with(start), "{reply}");
        assert_eq!(RequestError::Cut(CutError::Busy).to_string(), "TRYAGAIN a shard is busy");
    }
}
