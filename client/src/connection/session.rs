//! The server-side settings of a connection.
//!
//! `CLIENT QUORUM` and `READONLY` apply to a whole connection, and many calls share one. So each combination of
//! settings has its own connections, configured once when they open. If a call switched the setting of a shared
//! connection instead, a refused switch would leave the pipelined request behind it with another call's quorum.

use carousel_protocol::resp::Reply;

use crate::Connection;

/// What a connection is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Session {
    /// Requests with the cluster's default quorums.
    Plain,
    /// Slot maps and probes, which must not queue behind requests.
    Control,
    /// What a node tells only a cluster client: the map of a standalone cluster, and the slot of the database.
    Layout,
    /// Heartbeats of coordination sessions, which must not queue behind requests either.
    Heartbeat,
    /// Writes with their own W.
    Write { quorum: u8 },
    /// Reads at a replica, with their own R or the default.
    ReplicaRead { quorum: Option<u8> },
}

/// The database that a client's connections use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Selection {
    pub(crate) database: u16,
    pub(crate) needs_relay: bool,
}

/// Why a connection cannot be used.
#[derive(Clone, Debug)]
pub(crate) enum OpenError {
    /// Connecting or authenticating failed.
    Failed(String),
    /// The server answered a setting with this error.
    Refused(String),
}

impl OpenError {
    pub(crate) fn into_text(self) -> String {
        match self {
            Self::Failed(text) | Self::Refused(text) => text,
        }
    }
}

impl Session {
    /// Sends the settings on a new connection, in one pipeline.
    pub(crate) async fn apply(self, connection: &Connection, selection: Selection) -> Result<(), OpenError> {
        let set = async |args: &[&[u8]]| match connection.request(args).await {
            Ok(Reply::Error(text)) => Err(OpenError::Refused(text)),
            Ok(_) => Ok(()),
            Err(error) => Err(OpenError::Failed(error.to_string())),
        };
        let set_quorum = async |name: &[u8], copies: u8| {
            set(&[b"CLIENT", b"QUORUM", name, copies.to_string().as_bytes()]).await
        };
        let forward = async {
            match self {
                Self::Layout => return set(&[b"CLIENT", b"FORWARD", b"CLUSTER"]).await,
                Self::Control => {}
                // The user may lack the right. A standalone cluster serves the database anyway.
                _ if selection.needs_relay => _ = set(&[b"CLIENT", b"FORWARD", b"ALL"]).await,
                _ => {}
            }
            Ok(())
        };
        let select = async {
            if selection.database == 0 || self == Self::Control {
                return Ok(());
            }
            set(&[b"SELECT", selection.database.to_string().as_bytes()]).await
        };
        let quorums = async {
            match self {
                Self::Plain | Self::Control | Self::Layout | Self::Heartbeat => Ok(()),
                Self::Write { quorum } => set_quorum(b"W", quorum).await,
                Self::ReplicaRead { quorum: None } => set(&[b"READONLY"]).await,
                Self::ReplicaRead { quorum: Some(quorum) } => {
                    let (read_only, quorum) = tokio::join!(set(&[b"READONLY"]), set_quorum(b"R", quorum));
                    read_only.and(quorum)
                }
            }
        };
        // In this order: `SELECT` of an unsharded database needs the forwarding.
        let (forwarded, selected, has_quorums) = tokio::join!(biased; forward, select, quorums);
        forwarded.and(selected).and(has_quorums)
    }
}
