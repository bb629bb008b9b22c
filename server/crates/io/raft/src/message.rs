//! What config groups ask each other over the peer port, in postcard.

use std::time::Duration;

use carousel_cluster::config::ConfigReply;
use carousel_protocol::NodeId;
use openraft::error::InstallSnapshotError;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
};
use serde::{Deserialize, Serialize};

use super::history::Mark;
use super::recovery::{Holdings, Recovered};
use super::tally::Standing;
use super::types::{LeaderId, LogId, Proposal, TypeConfig};

/// A call.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Are you there?
    Ping,
    /// A message of the Raft protocol.
    Raft {
        /// The sender's cluster, once it knows one: a node of another cluster refuses.
        cluster: Option<NodeId>,
        /// The message.
        message: RaftMessage,
    },
    /// Apply this; only the leader can.
    Propose(Proposal),
    /// For the node, not for its config group.
    Node(Vec<u8>),
    /// A member's ping.
    Report {
        /// How far it has written its file.
        mark: Mark,
        /// Members that it does not reach.
        missing: Vec<NodeId>,
    },
    /// Who are you, and of which cluster?
    Meet,
    /// Do you know that you were removed?
    HasLeft,
    /// What do you have of the config group?
    Survey,
    /// Recover the config group from your log.
    Recover {
        /// Only say what would happen.
        dry_run: bool,
    },
}

/// The Raft protocol's calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RaftMessage {
    /// Entries, or only how far the log is committed.
    Append(AppendEntriesRequest<TypeConfig>),
    /// A candidate asks for a vote.
    Vote(VoteRequest<NodeId>),
    /// A piece of a snapshot.
    Snapshot(InstallSnapshotRequest<TypeConfig>),
    /// Would the receiver vote for the sender?
    PreVote {
        /// The end of the sender's log.
        last_log_id: Option<LogId>,
    },
    /// Does the receiver still follow this leader?
    Heartbeat(LeaderId),
    /// The sender leads no longer.
    SteppedDown {
        /// The term that it led.
        term: u64,
    },
}

impl RaftMessage {
    /// The highest term or index of the log that it names.
    pub(super) fn highest_number(&self) -> u64 {
        let (vote, ids): (_, Vec<LogId>) = match self {
            Self::PreVote { last_log_id } => {
                return last_log_id.map_or(0, |id| id.leader_id.term.max(id.index));
            }
            Self::Heartbeat(LeaderId { term, .. }) | Self::SteppedDown { term } => return *term,
            Self::Vote(request) => (&request.vote, request.last_log_id.into_iter().collect()),
            Self::Append(request) => {
                let entries = request.entries.iter().map(|entry| entry.log_id);
                (&request.vote, entries.chain(request.prev_log_id).chain(request.leader_commit).collect())
            }
            Self::Snapshot(request) => (&request.vote, request.meta.last_log_id.into_iter().collect()),
        };
        let numbers = ids.iter().map(|id| id.leader_id.term.max(id.index));
        numbers.fold(vote.leader_id.term, u64::max)
    }
}

/// An answer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// To [`Request::Ping`]: there, and of a cluster or about to join one. Also to [`RaftMessage::SteppedDown`].
    Pong,
    /// To [`RaftMessage::Append`].
    Append(AppendEntriesResponse<NodeId>),
    /// To [`RaftMessage::Vote`] and [`RaftMessage::PreVote`].
    Ballot(Ballot),
    /// To [`RaftMessage::Snapshot`].
    Snapshot(InstallSnapshotResponse<NodeId>),
    /// To [`RaftMessage::Snapshot`]: not the piece expected, start over.
    SnapshotMismatch(InstallSnapshotError),
    /// To [`Request::Propose`]: applied, as the entry of that index.
    Proposed {
        /// What it answered.
        reply: ConfigReply,
        /// Index of its entry.
        index: u64,
    },
    /// To [`Request::Propose`]: another node leads, if any.
    NotLeader(Option<NodeId>),
    /// To [`Request::Node`].
    Node(Vec<u8>),
    /// Not done, and why.
    Failed(String),
    /// To [`Request::Ping`]: there, and in no cluster, whatever others have noted.
    Alone,
    /// To [`Request::Report`].
    Reported {
        /// The commits that the caller's previous process last reported, or 0.
        before: u64,
        /// The generation of the receiver's log.
        generation: u64,
        /// Where the receiver reaches members that the caller misses.
        found: Vec<(NodeId, String)>,
    },
    /// To [`RaftMessage::Heartbeat`]: yes.
    Following(Standing),
    /// To any message of a leader: the receiver has accepted this later leader or candidate.
    Superseded(LeaderId),
    /// To any request: the caller was removed from the cluster.
    Removed,
    /// To [`Request::Meet`].
    Met {
        /// The receiver.
        node: NodeId,
        /// Its cluster.
        cluster: Option<NodeId>,
        /// The caller is a member of it.
        knows_caller: bool,
    },
    /// To [`Request::HasLeft`].
    HasLeft(bool),
    /// To [`Request::Survey`].
    Holdings(Holdings),
    /// To [`Request::Recover`]: the outcome, or why not.
    Recovered(Result<Recovered, String>),
}

/// A node's answer to a candidate.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Ballot {
    pub(super) verdict: Verdict,
    /// The highest term that the node has accepted.
    pub(super) term: u64,
    pub(super) standing: Standing,
}

/// Whether a node supports a candidate.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Verdict {
    /// It does.
    Granted {
        /// For how long it has supported no leader. Zero in a pre-vote.
        silence: Duration,
    },
    /// It has heard a leader, or voted for another candidate, a moment ago.
    Loyal {
        /// The leader, if it has one.
        leader: Option<NodeId>,
    },
    /// Its log is ahead of the candidate's.
    LongerLog,
    /// It has already accepted that term or a later one, or could not store the vote.
    Refused,
}

/// Bytes of a call or answer.
pub(super) fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    postcard::to_stdvec(message).expect("messages have no part that cannot be encoded")
}

/// The call or answer in `bytes`, all of them.
pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((message, [])) => Ok(message),
        Ok((_, rest)) => Err(format!("{} bytes too many", rest.len())),
        Err(error) => Err(error.to_string()),
    }
}
