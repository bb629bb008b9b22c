//! The calls of other nodes' config groups.

use std::sync::{Arc, Weak};

use carousel_protocol::NodeId;
use futures::future::BoxFuture;
use openraft::error::RaftError;

use super::group::Core;
use super::message::{Answer, RaftMessage, Request, decode, encode};
use crate::peer::rpc::RpcService;

/// Terms, and entries of the log, by which another node may be ahead: more than there will ever be. The library would take any number,
/// keep it, and stop for good where it counts on from the last one.
const AHEAD_MAX: u64 = 1 << 40;

/// Serves as long as the group lives; a listener may outlive it.
pub(super) struct Service {
    pub(super) core: Weak<Core>,
    pub(super) me: NodeId,
}

impl RpcService for Service {
    fn node(&self) -> NodeId {
        self.me
    }

    fn has_peers(&self) -> bool {
        self.core.upgrade().is_some_and(|core| core.invitation.holds())
    }

    fn serve(self: Arc<Self>, from: NodeId, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move {
            let Some(core) = self.core.upgrade() else {
                return encode(&Answer::Failed("its config group has stopped".into()));
            };
            let answer = match decode(&request) {
                Ok(request) => core.answer(from, request).await,
                Err(why) => Answer::Failed(format!("not understood: {why}")),
            };
            encode(&answer)
        })
    }
}

impl Core {
    async fn answer(&self, from: NodeId, request: Request) -> Answer {
        match request {
            Request::Ping | Request::Report(_) if !self.invitation.holds() => Answer::Alone,
            Request::Ping => Answer::Pong,
            _ if !self.invitation.holds() => {
                Answer::Failed(format!("node {} is in no cluster, and was not asked to join one", self.me))
            }
            Request::Raft { cluster, message } => {
                let mine = self.state.borrow().cluster_id;
                match (cluster, mine) {
                    // An entry of another cluster would overwrite this one's.
                    (Some(theirs), Some(mine)) if theirs != mine => {
                        Answer::Failed(format!("node {} belongs to cluster {mine}, not {theirs}", self.me))
                    }
                    _ => self.raft_message(from, message).await,
                }
            }
            Request::Report(mark) => {
                let is_member = self.state.borrow().members.contains_key(&from);
                Answer::Reported(if is_member { self.seat.history.note(from, mark) } else { 0 })
            }
            Request::Propose(proposal) => self.write(proposal).await,
            Request::Node(request) => Answer::Node((self.handler)(from, request).await),
        }
    }

    async fn raft_message(&self, from: NodeId, message: RaftMessage) -> Answer {
        let known = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            metrics.current_term.max(metrics.last_log_index.unwrap_or(0))
        };
        if message.highest_number() > known.saturating_add(AHEAD_MAX) {
            return Answer::Failed(format!("no term or entry is that far ahead of node {}", self.me));
        }
        let seat = &self.seat;
        let leader = match &message {
            RaftMessage::Heartbeat(leader) => Some(*leader),
            RaftMessage::Append(request) => Some(request.vote.leader_id),
            RaftMessage::Snapshot(request) => Some(request.vote.leader_id),
            RaftMessage::Vote(_) | RaftMessage::PreVote { .. } | RaftMessage::SteppedDown { .. } => None,
        };
        if let Some(Err(accepted)) = leader.map(|leader| seat.gate.follow(leader)) {
            return Answer::Superseded(accepted);
        }
        match message {
            RaftMessage::Heartbeat(_) => Answer::Following(seat.history.standing()),
            RaftMessage::SteppedDown { term } => {
                seat.gate.note_stepped_down(term);
                Answer::Pong
            }
            RaftMessage::PreVote { last_log_id } => Answer::Ballot(seat.pre_vote(from, last_log_id)),
            RaftMessage::Vote(request) => Answer::Ballot(seat.vote(request).await),
            RaftMessage::Append(request) => {
                let response = Box::pin(self.raft.append_entries(request)).await;
                response.map_or_else(|error| Answer::Failed(error.to_string()), Answer::Append)
            }
            RaftMessage::Snapshot(request) => {
                let response = Box::pin(self.raft.install_snapshot(request)).await;
                match response {
                    Ok(response) => Answer::Snapshot(response),
                    Err(RaftError::APIError(mismatch)) => Answer::SnapshotMismatch(mismatch),
                    Err(error) => Answer::Failed(error.to_string()),
                }
            }
        }
    }
}
