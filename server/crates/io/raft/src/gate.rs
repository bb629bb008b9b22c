//! Which leader or candidate this node has accepted, and when it last supported a leader.
//!
//! Every heartbeat, entry and vote passes the gate before it reaches the Raft library. The gate is in memory, so it answers
//! while the library waits for the disk. It is never behind the vote on disk, and starts from that vote after a restart.
//!
//! Leases rest on one rule: once the gate has accepted a term, it supports no leader of an earlier term. A vote can therefore
//! report the last moment at which the voter supported any earlier leader.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use carousel_protocol::NodeId;
use tokio::sync::{Notify, watch};

use super::timer::{LOYALTY, LeaderState, QUORUM_LOSS};
use super::types::{LeaderId, Vote, end_of_term};

/// This node's time as the leader of one term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// The term. It has no other leader.
    pub term: u64,
    /// Every [`super::ConfigGroup::confirm_leader`] call that succeeded on an earlier leader was begun before this instant.
    /// Earlier processes of this node are included.
    pub predecessor_silent_since: Instant,
}

/// See the module.
pub(super) struct Gate {
    me: NodeId,
    state: Mutex<State>,
    pub(super) leader: watch::Sender<Option<NodeId>>,
    pub(super) leadership: watch::Sender<Option<Leadership>>,
    pub(super) is_leader: watch::Sender<bool>,
    /// Asks for the election timer to be checked before its next tick.
    pub(super) wake: Notify,
}

struct State {
    /// The highest leader or candidate accepted.
    accepted: LeaderId,
    /// When this node last accepted a leader's message or began a round as the leader. At first the start of the process,
    /// because the process before may have done so until then.
    supported: Instant,
    /// When this node last heard another leader or voted for another node.
    contact: Option<Instant>,
    /// The last leader known, which may be this node.
    last_leader: Option<LeaderId>,
    /// The last leader named in the log output.
    announced: Option<LeaderId>,
    /// While this node leads: the start of the last round that a quorum answered.
    confirmed: Option<Instant>,
}

/// What the election timer and the pre-vote need to know.
pub(super) struct Sight {
    pub(super) accepted: LeaderId,
    pub(super) contact: Option<Instant>,
    pub(super) last_leader: Option<NodeId>,
    /// Never [`LeaderState::Refusing`]: the gate does not see connections.
    pub(super) leader_state: LeaderState,
}

impl Gate {
    /// Starts from the stored vote.
    pub(super) fn new(me: NodeId, vote: Vote) -> Self {
        let last_leader = vote.committed.then_some(vote.leader_id);
        let state = State {
            accepted: vote.leader_id,
            supported: Instant::now(),
            contact: None,
            last_leader,
            announced: None,
            confirmed: None,
        };
        Self {
            me,
            state: Mutex::new(state),
            leader: watch::Sender::new(last_leader.map(|leader| leader.node_id).filter(|id| *id != me)),
            leadership: watch::Sender::new(None),
            is_leader: watch::Sender::new(false),
            wake: Notify::new(),
        }
    }

    pub(super) fn sight(&self) -> Sight {
        let state = self.lock();
        let has_stepped_down = state.last_leader.is_some_and(|id| state.accepted == end_of_term(id.term));
        Sight {
            accepted: state.accepted,
            contact: state.contact,
            last_leader: state.last_leader.map(|leader| leader.node_id),
            leader_state: if has_stepped_down { LeaderState::SteppedDown } else { LeaderState::Unknown },
        }
    }

    /// Accepts a message of another node that leads.
    ///
    /// # Errors
    /// What was accepted instead.
    pub(super) fn follow(&self, leader: LeaderId) -> Result<(), LeaderId> {
        let mut state = self.lock();
        if leader < state.accepted || leader.node_id == self.me {
            return Err(state.accepted);
        }
        self.raise(&mut state, leader, LATER_TERM);
        state.supported = Instant::now();
        state.contact = Some(state.supported);
        self.note_leader(&mut state, leader);
        Ok(())
    }

    /// Accepts a candidate, which may be this node, if its term is new. Returns when this node last supported a leader.
    pub(super) fn promise(&self, candidate: LeaderId) -> Option<Instant> {
        let mut state = self.lock();
        if candidate.term <= state.accepted.term {
            return None;
        }
        self.raise(&mut state, candidate, LATER_TERM);
        Some(state.supported)
    }

    /// Restarts the election timer, because this node is voting for another.
    pub(super) fn note_contact(&self) {
        self.lock().contact = Some(Instant::now());
    }

    /// Another node has accepted this leader or candidate.
    pub(super) fn learn(&self, later: LeaderId) {
        self.raise(&mut self.lock(), later, LATER_TERM);
    }

    /// The node that this one sides with against candidates: itself as the leader, or the leader or candidate heard lately.
    pub(super) fn favourite(&self) -> Option<NodeId> {
        let state = self.lock();
        let is_recent = state.contact.is_some_and(|contact| contact.elapsed() < LOYALTY);
        let is_other =
            state.accepted.node_id != self.me && state.accepted != end_of_term(state.accepted.term);
        (state.confirmed.is_some() || (is_recent && is_other)).then_some(state.accepted.node_id)
    }

    /// Sets the leader to what other voters report, unless this node has had contact after `contact`.
    pub(super) fn assume_leader(&self, leader: Option<NodeId>, contact: Option<Instant>) {
        if self.lock().contact == contact {
            set(&self.leader, leader.filter(|id| *id != self.me));
        }
    }

    /// The leader of `term` has stepped down.
    pub(super) fn note_stepped_down(&self, term: u64) {
        let mut state = self.lock();
        if state.accepted.term == term && state.confirmed.is_none() {
            self.raise(&mut state, end_of_term(term), LATER_TERM);
            state.contact = Some(Instant::now());
            self.wake.notify_one();
        }
    }

    /// This node has won its election. False if it has accepted a later term meanwhile.
    pub(super) fn take_office(&self, leadership: Leadership) -> bool {
        let mut state = self.lock();
        let id = LeaderId::new(leadership.term, self.me);
        if state.accepted != id {
            return false;
        }
        state.confirmed = Some(Instant::now());
        self.note_leader(&mut state, id);
        set(&self.leadership, Some(leadership));
        set(&self.is_leader, true);
        true
    }

    /// Begins a heartbeat round if this node leads. The leader supports itself in it.
    pub(super) fn begin_round(&self) -> Option<(LeaderId, Instant)> {
        let mut state = self.lock();
        state.confirmed?;
        state.supported = Instant::now();
        Some((state.accepted, state.supported))
    }

    /// A quorum has answered the round begun at `begun`. False if this node no longer leads as `id`.
    pub(super) fn confirm(&self, id: LeaderId, begun: Instant) -> bool {
        let mut state = self.lock();
        let leads = state.accepted == id && state.confirmed.is_some();
        if leads {
            state.confirmed = state.confirmed.max(Some(begun));
        }
        leads
    }

    /// This node leads as `id`, and a quorum has said so lately.
    pub(super) fn has_quorum(&self, id: LeaderId) -> bool {
        let state = self.lock();
        state.accepted == id && state.confirmed.is_some_and(|begun| begun.elapsed() < QUORUM_LOSS)
    }

    /// Ends this node's leadership, if it leads.
    pub(super) fn step_down(&self, reason: &str) {
        let mut state = self.lock();
        if state.confirmed.is_some() {
            let end = end_of_term(state.accepted.term);
            self.raise(&mut state, end, reason);
        }
    }

    fn raise(&self, state: &mut State, to: LeaderId, reason: &str) {
        if to <= state.accepted {
            return;
        }
        if state.confirmed.take().is_some() {
            tracing::info!(
                "this node no longer leads the config group (term {}): {reason}",
                state.accepted.term
            );
            set(&self.leadership, None);
            set(&self.is_leader, false);
        }
        state.accepted = to;
        set(&self.leader, None);
    }

    fn note_leader(&self, state: &mut State, leader: LeaderId) {
        state.last_leader = Some(leader);
        if state.announced.replace(leader) != Some(leader) {
            let whose = if leader.node_id == self.me { " (this node)" } else { "" };
            tracing::info!("node {}{whose} leads the config group in term {}", leader.node_id, leader.term);
        }
        set(&self.leader, Some(leader.node_id));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

const LATER_TERM: &str = "a later term has begun";

fn set<T: PartialEq + Copy>(watched: &watch::Sender<T>, value: T) {
    watched.send_if_modified(|now| std::mem::replace(now, value) != value);
}
