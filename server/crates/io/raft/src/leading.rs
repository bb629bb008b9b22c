//! The leader's heartbeat rounds, and the ways in which it steps down.
//!
//! Heartbeats do not pass through the Raft library, which handles no message while it waits for the disk.

use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_protocol::NodeId;
use carousel_runtime::cadence::next_tick;
use tokio::time::{Instant, timeout, timeout_at};

use super::gate::Leadership;
use super::message::{Answer, RaftMessage};
use super::seat::{Seat, all_nodes};
use super::tally::Tally;
use super::timer::{DISK_PATIENCE, HEARTBEAT, ROUND};
use super::types::{LeaderId, LogId, Metrics, Vote, end_of_term};

/// How long a hand-over may take.
const RESIGN_PATIENCE: Duration = Duration::from_secs(1);
/// Rounds that must fail in a row before a leader steps down. One can fail because this process was paused during it.
const FAILED_ROUNDS: u32 = 2;
/// Once nothing has been committed for this many rounds, the library sends its heartbeat only once in as many, and
/// learners get every second round.
const QUIET_ROUNDS: u64 = 10;

/// Who gets the heartbeats of a round.
#[derive(Clone, Copy)]
enum Audience {
    Voters,
    AllMembers,
}

/// What the leader sends in one period.
struct Beat {
    audience: Audience,
    /// The library's own heartbeat tells all members what is committed, and finds those whose log is shorter than it was.
    has_library_heartbeat: bool,
}

impl Beat {
    /// `quiet` is the number of rounds since the last commit.
    fn full(quiet: u64) -> Self {
        let is_busy = quiet < QUIET_ROUNDS;
        Self {
            audience: if is_busy || quiet.is_multiple_of(2) {
                Audience::AllMembers
            } else {
                Audience::Voters
            },
            has_library_heartbeat: is_busy || quiet.is_multiple_of(QUIET_ROUNDS),
        }
    }

    /// In a large cluster, the first round of a term introduces the leader. After it, learners hear only the library.
    fn sparse(quiet: u64, is_first: bool) -> Self {
        Self {
            audience: if is_first { Audience::AllMembers } else { Audience::Voters },
            has_library_heartbeat: quiet.is_multiple_of(QUIET_ROUNDS),
        }
    }
}

impl Seat {
    /// Leads after an election that this node has won, and returns when the library is a follower again.
    pub(super) async fn lead(&self, leadership: Leadership) {
        let id = LeaderId::new(leadership.term, self.me);
        // These two votes are this node's own decisions, which the library's comparison of logs must not refuse.
        let any_log = Some(LogId::new(end_of_term(u64::MAX), u64::MAX));
        if !self.has_resigned.load(Ordering::Relaxed) && self.gate.take_office(leadership) {
            let start = async {
                if !self.store_vote(Vote::new_committed(id.term, self.me), any_log).await {
                    self.gate.step_down("its vote could not be stored");
                }
                std::future::pending().await
            };
            let mut leads = self.gate.is_leader.subscribe();
            tokio::select! {
                biased;
                () = start => {}
                _ = leads.wait_for(|leads| !leads) => {}
                reason = self.send_heartbeats(id) => self.gate.step_down(reason),
            }
        }
        // The others need not wait for silence, if this still reaches them.
        let membership = self.membership();
        self.ask(&membership, all_nodes(&membership), &RaftMessage::SteppedDown { term: id.term }, ROUND);
        self.store_vote(Vote { leader_id: end_of_term(id.term), committed: false }, any_log).await;
    }

    /// Returns the reason to step down.
    async fn send_heartbeats(&self, id: LeaderId) -> &'static str {
        let mut failed = 0;
        let mut committed = None;
        let mut quiet = 0_u64;
        let mut is_first = true;
        loop {
            let next = next_tick(HEARTBEAT);
            let before = std::mem::replace(&mut committed, self.log.committed());
            quiet = if before == committed { quiet + 1 } else { 0 };
            let beat =
                if self.has_sparse_heartbeats() { Beat::sparse(quiet, is_first) } else { Beat::full(quiet) };
            is_first = false;
            failed = if self.round(beat.audience).await.is_some() { 0 } else { failed + 1 };
            if failed >= FAILED_ROUNDS && !self.gate.has_quorum(id) {
                return "a majority of the voters does not answer";
            }
            if self.commits.busy_for() > DISK_PATIENCE && self.membership().voter_ids().count() > 1 {
                return "its disk does not complete a write";
            }
            if beat.has_library_heartbeat && self.raft.trigger().heartbeat().await.is_err() {
                return "its config group has stopped";
            }
            next.await;
        }
    }

    /// One round of heartbeats. Returns this node as the leader as soon as a quorum has answered.
    async fn round(&self, audience: Audience) -> Option<LeaderId> {
        let (id, begun) = self.gate.begin_round()?;
        let membership = self.membership();
        let heartbeat = RaftMessage::Heartbeat(id);
        let mut answers = match audience {
            Audience::Voters => self.ask(&membership, membership.voter_ids(), &heartbeat, ROUND),
            Audience::AllMembers => self.ask(&membership, all_nodes(&membership), &heartbeat, ROUND),
        };
        let mut tally = Tally::new(membership.membership().get_joint_config());
        tally.add(self.me, self.history.standing());
        while !tally.is_quorum() {
            match answers.recv().await? {
                (node, Answer::Following(standing)) => tally.add(node, standing),
                (_, Answer::Superseded(later)) => self.gate.learn(later),
                _ => {}
            }
        }
        self.gate.confirm(id, begun).then_some(id)
    }

    /// See [`super::ConfigGroup::confirm_leader`].
    pub(super) async fn confirm_leader(&self) -> Option<u64> {
        let deadline = Instant::now() + ROUND;
        let committed = self.log.committed();
        let id = self.round(Audience::Voters).await?;
        // What earlier leaders committed comes before this leader's first entry.
        let is_current =
            |applied: &Option<LogId>| *applied >= committed && applied.is_some_and(|at| at.leader_id == id);
        let mut applied = self.applied.clone();
        timeout_at(deadline, applied.wait_for(is_current)).await.ok()?.ok()?;
        Some(id.term)
    }

    /// See [`super::ConfigGroup::resign`].
    pub(super) async fn resign(&self) {
        self.has_resigned.store(true, Ordering::Relaxed);
        let others: Vec<_> = self.membership().voter_ids().filter(|id| *id != self.me).collect();
        self.hand_over(&others, "it is about to stop").await;
    }

    /// Steps down in favour of one of these voters, and waits briefly for the next leader.
    pub(super) async fn hand_over(&self, successors: &[NodeId], reason: &str) {
        let _ = timeout(RESIGN_PATIENCE, self.step_aside(successors, reason)).await;
    }

    async fn step_aside(&self, others: &[NodeId], reason: &str) {
        if others.is_empty() || self.round(Audience::Voters).await.is_none() {
            return;
        }
        // A successor may need this node's vote, and gets it only with the whole log.
        let has_successor = |metrics: &Metrics| {
            let mut matched = metrics.replication.iter().flatten();
            matched.any(|(id, matched)| others.contains(id) && *matched >= self.log.last_log_id())
        };
        let _ = timeout(ROUND, self.raft.metrics().wait_for(has_successor)).await;
        self.gate.step_down(reason);
        let _ = self.gate.leader.subscribe().wait_for(Option::is_some).await;
    }
}
