//! Elections, from the candidate's side and from the voter's.
//!
//! A candidate first asks for pre-votes, which change nothing. A voter refuses them while it hears its leader, so a node that
//! is cut off raises no term. With a quorum of pre-votes the candidate asks for votes in a new term. A voter gives one vote per
//! term, stores it before it answers, and reports for how long it has supported no leader.
//!
//! Every successful heartbeat round of an earlier leader shares a voter with the winning quorum, and was begun before that
//! voter answered it. So the shortest silence reported bounds the start of all those rounds.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use carousel_protocol::NodeId;
use openraft::raft::VoteRequest;
use tokio::time::timeout_at;

use super::gate::Leadership;
use super::generation::generation_of;
use super::message::{Answer, Ballot, RaftMessage, Verdict};
use super::seat::{Seat, all_nodes};
use super::tally::{Standing, Tally};
use super::timer::{DISK_PATIENCE, ROUND};
use super::types::{LeaderId, LogId, Membership, Vote};

/// After one refusal a candidate waits at most this long for the other votes: the vote may be split.
const SPLIT_PATIENCE: Duration = Duration::from_millis(500);
/// The share of a voter's silence that a candidate relies on. The rest allows for clocks that run at different rates.
const SILENCE_TRUSTED: f64 = 0.9;

impl Seat {
    /// Stands for election once.
    pub(super) async fn campaign(&self) -> Option<Leadership> {
        let term = self.gather_pre_votes().await?;
        let id = LeaderId::new(term, self.me);
        let mut leadership = Leadership { term, predecessor_silent_since: self.gate.promise(id)? };
        // This call queues behind the entries that passed the gate before, so the log is final when it returns.
        let membership = self.raft.with_raft_state(|state| state.membership_state.effective().clone());
        let membership = Membership::new(None, membership.await.ok()?.membership().clone());
        let vote = Vote::new(term, self.me);
        let last_log_id = self.log.last_log_id();

        let request = RaftMessage::Vote(VoteRequest::new(vote, last_log_id));
        let mut answers = self.ask(&membership, membership.voter_ids(), &request, DISK_PATIENCE);
        let mut tally = Tally::new(membership.membership().get_joint_config());
        tally.add(self.me, self.history.standing());
        let others = async {
            let mut deadline = Instant::now() + DISK_PATIENCE;
            while !tally.is_quorum() {
                let (voter, answer) = timeout_at(deadline.into(), answers.recv()).await.ok()??;
                let now = Instant::now();
                if let Answer::Ballot(Ballot { verdict: Verdict::Granted { silence }, standing, .. }) = answer
                {
                    tally.add(voter, standing);
                    let since = now.checked_sub(silence.mul_f64(SILENCE_TRUSTED)).unwrap_or(now);
                    leadership.predecessor_silent_since = leadership.predecessor_silent_since.max(since);
                } else {
                    deadline = deadline.min(now + SPLIT_PATIENCE);
                }
            }
            Some(())
        };
        let own = async {
            // The library votes by itself once, when the group is created with this node as its only voter.
            let is_stored = self.store_vote(vote, last_log_id).await;
            is_stored || (term == 1 && membership.voter_ids().eq([self.me]))
        };
        let (others, own) = tokio::join!(others, own);
        (others.is_some() && own).then_some(leadership)
    }

    /// The term to stand in, if a quorum would vote for this node.
    async fn gather_pre_votes(&self) -> Option<u64> {
        let sight = self.gate.sight();
        let membership = self.membership();
        let request = RaftMessage::PreVote { last_log_id: self.log.last_log_id() };
        let mut answers = self.ask(&membership, all_nodes(&membership), &request, ROUND);
        let mut tally = Tally::new(membership.membership().get_joint_config());
        tally.add(self.me, self.history.standing());
        let mut term = sight.accepted.term;
        let mut leader = None;
        let mut ahead = None;
        while !tally.is_intact_majority()
            && let Some((node, answer)) = answers.recv().await
        {
            let Answer::Ballot(ballot) = answer else { continue };
            term = term.max(ballot.term);
            match ballot.verdict {
                Verdict::Granted { .. } => tally.add(node, ballot.standing),
                Verdict::Loyal { leader: theirs } => leader = leader.or(theirs),
                Verdict::LongerLog => ahead = Some(node),
                Verdict::Refused => {}
            }
        }
        self.learn_generation(generation_of(term));
        if generation_of(term) > self.generation() {
            return None;
        }
        if self.gate.sight().contact != sight.contact || self.has_resigned.load(Ordering::Relaxed) {
            return None;
        }
        if !tally.is_quorum() {
            self.gate.assume_leader(leader, sight.contact);
            return None;
        }
        // All voters agree, yet a learner has more. Leading would give its entries' positions to other entries.
        if let Some(learner) = ahead.filter(|_| !tally.is_intact_majority()) {
            self.invitation.doubt(&format!(
                "node {learner} has a longer log. If no leader is elected, stop both nodes and copy config/raft.redb from that \
                 node to this one"
            ));
            return None;
        }
        term.checked_add(1)
    }

    /// Says whether this node would vote for `candidate`. Changes nothing.
    pub(super) fn pre_vote(&self, candidate: NodeId, last_log_id: Option<LogId>) -> Ballot {
        let is_rival = |node: &NodeId| *node != candidate && !self.refused.borrow().contains(node);
        self.ballot(if self.gate.favourite().is_some_and(|node| is_rival(&node)) {
            Verdict::Loyal { leader: *self.gate.leader.borrow() }
        } else if self.log.last_log_id() > last_log_id {
            Verdict::LongerLog
        } else {
            Verdict::Granted { silence: Duration::ZERO }
        })
    }

    /// Votes for a candidate, or says why not.
    pub(super) async fn vote(&self, request: VoteRequest<NodeId>) -> Ballot {
        let candidate = request.vote.leader_id;
        if self.log.last_log_id() > request.last_log_id {
            return self.ballot(Verdict::LongerLog);
        }
        let Some(supported) = (candidate.node_id != self.me).then(|| self.gate.promise(candidate)).flatten()
        else {
            return self.ballot(Verdict::Refused);
        };
        self.gate.note_contact();
        let standing = self.history.standing();
        if standing != Standing::Lost {
            self.votes_pending.fetch_add(1, Ordering::Relaxed);
            let is_stored =
                self.store_vote(Vote::new(candidate.term, candidate.node_id), request.last_log_id).await;
            self.votes_pending.fetch_sub(1, Ordering::Relaxed);
            self.gate.note_contact();
            if !is_stored {
                return self.ballot(Verdict::Refused);
            }
        }
        Ballot { standing, ..self.ballot(Verdict::Granted { silence: supported.elapsed() }) }
    }

    fn ballot(&self, verdict: Verdict) -> Ballot {
        Ballot { verdict, term: self.gate.sight().accepted.term, standing: self.history.standing() }
    }
}
