//! The calls of other nodes' config groups.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use carousel_peer::hello::RpcHello;
use carousel_peer::rpc::RpcService;
use carousel_peer::secret::Guard;
use carousel_protocol::NodeId;
use futures::future::BoxFuture;
use openraft::error::RaftError;

use super::generation::{GENERATION_MAX, start_of};
use super::group::Core;
use super::message::{Answer, RaftMessage, Request, decode, encode};
use super::reach::MISSING_MAX;

/// Terms, and entries of the log, by which another node may be ahead: more than there will ever be. The library would take any number,
/// keep it, and stop for good where it counts on from the last one.
const AHEAD_MAX: u64 = 2 * start_of(GENERATION_MAX);

/// Serves as long as the group lives; a listener may outlive it.
pub(super) struct Service {
    pub(super) core: Weak<Core>,
    pub(super) me: NodeId,
    pub(super) guard: Arc<Guard>,
}

impl RpcService for Service {
    fn node(&self) -> NodeId {
        self.me
    }

    fn has_peers(&self) -> bool {
        self.core.upgrade().is_some_and(|core| core.invitation.holds())
    }

    fn guard(&self) -> &Guard {
        &self.guard
    }

    fn note_caller(&self, hello: &RpcHello, source: IpAddr) {
        if let Some(core) = self.core.upgrade() {
            // An outdated member's other hellos are accepted, because they look like those of a lone node of the last release.
            if hello.member_at.is_some() {
                core.addresses().note_protocol(hello.from, None);
            }
            core.note_caller(hello, source);
        }
    }

    fn note_outdated_caller(&self, node: NodeId, protocol: u16) {
        if let Some(core) = self.core.upgrade() {
            core.addresses().note_protocol(node, Some(protocol));
        }
    }

    fn serve(self: Arc<Self>, from: NodeId, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move {
            let Some(core) = self.core.upgrade() else {
                return encode(&Answer::Failed("its config group has stopped".into()));
            };
            let answer = match decode(&request) {
                Ok(request) => core.answer(from, request).await,
                Err(why) => {
                    if self.guard.log_limit.allows("request", from) {
                        tracing::warn!(%from, "refused a request on the peer port that does not decode: {why}");
                    }
                    Answer::Failed(format!("not understood: {why}"))
                }
            };
            encode(&answer)
        })
    }
}

impl Core {
    async fn answer(&self, from: NodeId, request: Request) -> Answer {
        match request {
            Request::Ping | Request::Report { .. } | Request::Meet if !self.invitation.holds() => {
                Answer::Alone
            }
            _ if self.has_removed(from) => Answer::Removed,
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
            Request::Report { mark, missing } => {
                let is_member = self.state.borrow().members.contains_key(&from);
                let before = if is_member { self.seat.history.note(from, mark) } else { 0 };
                self.reach.note_ping_from(from);
                let unreachable = self.reach.unreachable.borrow();
                let reached =
                    missing.into_iter().take(MISSING_MAX).filter(|node| !unreachable.contains(node));
                let found =
                    reached.filter_map(|node| Some((node, self.addresses().current(node)?))).collect();
                Answer::Reported { before, generation: self.seat.generation(), found }
            }
            Request::Meet => {
                let state = self.state.borrow();
                Answer::Met {
                    node: self.me,
                    cluster: state.cluster_id,
                    knows_caller: state.members.contains_key(&from),
                }
            }
            Request::HasLeft => Answer::HasLeft(self.identity.is_removed()),
            Request::Survey => Answer::Holdings(self.holdings()),
            Request::Recover { dry_run } => Answer::Recovered(Box::pin(self.recover(dry_run)).await),
            Request::Propose(proposal) => self.write(proposal).await,
            Request::Node(request) => Answer::Node((self.handler)(from, request).await),
        }
    }

    /// A removed node is served until it has left the group too: it may have a vote to hand over.
    fn has_removed(&self, node: NodeId) -> bool {
        let is_removed = self.state.borrow().removed.contains(&node);
        is_removed && self.seat.membership().membership().get_node(&node).is_none()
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
