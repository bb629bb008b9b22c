//! What elections and heartbeats work with, and the task that runs them.
//!
//! The library's timers and its candidate are not used. It gets only the outcome, as votes: a vote given, this node's own vote
//! as committed once it has won, and a vote for nobody when it steps down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use carousel_protocol::NodeId;
use carousel_runtime::cadence::next_tick;
use openraft::raft::VoteRequest;
use tokio::sync::{mpsc, watch};

use super::disk::Commits;
use super::gate::Gate;
use super::history::History;
use super::invitation::Invitation;
use super::log_store::LogView;
use super::message::{Answer, RaftMessage};
use super::network::Network;
use super::tally::Standing;
use super::timer::{LeaderState, TICK, Timer, View};
use super::types::{LogId, Membership, Raft, Vote};

/// The library refuses a vote for this long after a leader's message. It is the least that it can be set to.
pub(super) const LIBRARY_LEASE_MS: u64 = 2;
/// See [`Seat::has_sparse_heartbeats`].
pub(super) const FULL_HEARTBEATS_MEMBERS_MAX: usize = 16;

/// This node's seat in the group. Its methods are in [`super::election`] and [`super::leading`].
pub(super) struct Seat {
    pub(super) me: NodeId,
    pub(super) raft: Raft,
    pub(super) network: Network,
    pub(super) gate: Arc<Gate>,
    pub(super) log: LogView,
    pub(super) commits: Arc<Commits>,
    /// The last entry that the published state includes.
    pub(super) applied: watch::Receiver<Option<LogId>>,
    pub(super) invitation: Arc<Invitation>,
    pub(super) history: Arc<History>,
    /// Members whose port refuses connections.
    pub(super) refused: watch::Receiver<BTreeSet<NodeId>>,
    /// Votes for other nodes that wait for the disk.
    pub(super) votes_pending: AtomicUsize,
    pub(super) has_resigned: AtomicBool,
    /// Until then it stands after all other voters, because it has left the office to one with better links.
    pub(super) defers_until: watch::Sender<Instant>,
}

impl Seat {
    /// Stands for election when it is time, and leads when elected. Runs until aborted.
    pub(super) async fn run(self: Arc<Self>) {
        let mut timer = Timer::new(Instant::now());
        // The last contact whose end was logged.
        let mut missed = None;
        let mut is_first = true;
        loop {
            tokio::select! {
                () = next_tick(TICK) => {}
                () = self.gate.wake.notified() => {}
                // A lone voter stands at once.
                () = tokio::task::yield_now(), if is_first => is_first = false,
            }
            let now = Instant::now();
            let view = self.view();
            if !timer.tick(now, &view) {
                if view.rank.is_none() && timer.is_leader_overdue(now, self.has_sparse_heartbeats()) {
                    self.gate.assume_leader(None, view.contact);
                }
                continue;
            }
            if std::mem::replace(&mut missed, view.contact) != view.contact
                && view.leader != LeaderState::SteppedDown
            {
                tracing::info!("no heartbeat from a leader of the config group: standing for election");
            }
            if let Some(leadership) = Box::pin(self.campaign()).await {
                Box::pin(self.lead(leadership)).await;
            }
        }
    }

    fn view(&self) -> View {
        let sight = self.gate.sight();
        let mut voters: Vec<NodeId> = self.raft.metrics().borrow().membership_config.voter_ids().collect();
        let state = self.network.state.borrow().clone();
        let goes = |id: &NodeId| state.leaving.contains(id) || state.removed.contains(id);
        voters.sort_by_key(|id| (goes(id), Some(*id) == sight.last_leader, *id));
        let may_stand = self.invitation.standing() != Standing::Lost
            // Even the only voter asks first whether the group was recovered without it.
            && self.history.has_asked_all()
            && !self.is_outdated()
            && !self.has_resigned.load(Ordering::Relaxed)
            && self.votes_pending.load(Ordering::Relaxed) == 0;
        let is_refusing = sight.last_leader == Some(sight.accepted.node_id)
            && self.refused.borrow().contains(&sight.accepted.node_id);
        let delay = if Instant::now() < *self.defers_until.borrow() { voters.len() } else { 0 };
        View {
            rank: voters
                .iter()
                .position(|id| *id == self.me)
                .filter(|_| may_stand)
                .map(|rank| (rank + delay) as u32),
            is_alone: voters.len() == 1,
            contact: sight.contact,
            leader: if is_refusing { LeaderState::Refusing } else { sight.leader_state },
        }
    }

    /// The membership in force. The log is asked first because the library's metrics lag while it waits for the disk.
    pub(super) fn membership(&self) -> Arc<Membership> {
        self.log.membership().unwrap_or_else(|| self.raft.metrics().borrow().membership_config.clone())
    }

    /// Whether the cluster is so large that learners hear their leader only about once a second.
    pub(super) fn has_sparse_heartbeats(&self) -> bool {
        self.network.state.borrow().members.len() > FULL_HEARTBEATS_MEMBERS_MAX
    }

    /// Sends a message to each of `nodes` but this one. The receiver yields the answers that come within `timeout`, and closes
    /// after the last.
    pub(super) fn ask(
        &self,
        membership: &Membership,
        nodes: impl Iterator<Item = NodeId>,
        message: &RaftMessage,
        timeout: Duration,
    ) -> mpsc::Receiver<(NodeId, Answer)> {
        let others: Vec<NodeId> = nodes.filter(|id| *id != self.me).collect();
        let (answers, answered) = mpsc::channel(others.len().max(1));
        for id in others {
            let Some(node) = membership.membership().get_node(&id) else { continue };
            let (link, message, answers) = (self.network.link(id, node), message.clone(), answers.clone());
            tokio::spawn(async move {
                if let Ok(answer) = link.send(message, timeout).await {
                    let _ = answers.try_send((id, answer));
                }
            });
        }
        answered
    }

    /// Has the library store a vote. False if it has a higher vote or a log beyond `last_log_id`, or has stopped.
    pub(super) async fn store_vote(&self, vote: Vote, last_log_id: Option<LogId>) -> bool {
        // The gate lets no further message of the old leader through, so the library's lease ends after one wait.
        for _ in 0..2 {
            match Box::pin(self.raft.vote(VoteRequest::new(vote, last_log_id))).await {
                Ok(response) if response.vote_granted => return true,
                Ok(_) => tokio::time::sleep(Duration::from_millis(LIBRARY_LEASE_MS + 1)).await,
                Err(_) => break,
            }
        }
        false
    }
}

/// Voters and learners.
pub(super) fn all_nodes(membership: &Membership) -> impl Iterator<Item = NodeId> {
    membership.nodes().map(|(id, _)| *id)
}
