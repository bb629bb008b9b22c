//! What the config group's leader does during one term.
//!
//! A leader may have been replaced without knowing it. So it grants a lease, suspects a node or commits a recovery only
//! after a heartbeat round has confirmed it. One round serves everything that was waiting when it began.

use carousel_protocol::{Epoch, NodeId};

use super::detector::Detector;
use super::lease::Grants;
use super::recovery::Recovery;
use super::repair::Repair;
use super::stand_ins::StandIns;
use super::{Action, Leadership, LocalNode, MS, Renewal, SealReply, Step, Ticket};
use crate::config::{ClusterState, ConfigReply};
use crate::planted::{Bug, is_planted};

/// Least time between the starts of two rounds, so that a large cluster's renewals share them.
const ROUND_INTERVAL_NS: u64 = 20 * MS;
/// A tick that is this late shows that the process was paused.
const PAUSE_NS: u64 = 150 * MS;

pub(super) struct Leader {
    term: u64,
    grants: Grants,
    detector: Detector,
    recovery: Recovery,
    repair: Repair,
    stand_ins: StandIns,
    /// Renewals for the next round.
    waiting: Vec<(Ticket, Renewal)>,
    /// Renewals of the round in progress, if there is one.
    round: Option<Vec<(Ticket, Renewal)>>,
    /// When the latest round began.
    round_began_ns: u64,
    /// When the latest successful round began.
    confirmed_ns: u64,
}

impl Leader {
    pub(super) fn new(leadership: Leadership, step: &Step<'_>) -> Self {
        let Leadership { term, predecessor_silent_since_ns } = leadership;
        Self {
            term,
            grants: Grants::new(predecessor_silent_since_ns),
            detector: Detector::new(predecessor_silent_since_ns, step),
            recovery: Recovery::new(term),
            repair: Repair::default(),
            stand_ins: StandIns::default(),
            waiting: Vec::new(),
            round: None,
            round_began_ns: 0,
            confirmed_ns: 0,
        }
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// The term is over: refuses the renewals that still wait.
    pub(super) fn end(self, step: &mut Step<'_>) {
        let renewals = self.round.into_iter().flatten().chain(self.waiting);
        step.actions.extend(renewals.map(|(ticket, _)| Action::Answer { ticket, grant: None }));
    }

    pub(super) fn note_delay(&mut self, now_ns: u64, due_ns: u64) {
        if now_ns.saturating_sub(due_ns) >= PAUSE_NS {
            self.detector.resumed(now_ns);
        }
    }

    pub(super) fn state_changed(&mut self, previous: &ClusterState, step: &Step<'_>) {
        let state = &**step.state;
        self.grants.state_changed(previous, state);
        self.detector.state_changed(previous, step);
        // Everything that a recovery depends on. Its own epochs are not news.
        if (&previous.slots, &previous.members, &previous.forced, previous.write_quorum)
            != (&state.slots, &state.members, &state.forced, state.write_quorum)
        {
            self.recovery.retry_soon();
        }
    }

    pub(super) fn renewal(&mut self, ticket: Ticket, renewal: Renewal, step: &Step<'_>) {
        if self.detector.heard(&renewal, step) {
            self.recovery.retry_soon();
        }
        self.waiting.push((ticket, renewal));
    }

    pub(super) fn round_ended(&mut self, is_confirmed: bool, local: &LocalNode, step: &mut Step<'_>) {
        let Some(renewals) = self.round.take() else { return };
        let may_grant = is_confirmed || is_planted(Bug::GrantWithoutMajority);
        self.detector.review_fitness(step);
        for (ticket, renewal) in renewals {
            let may_grant = may_grant && !self.detector.withholds_lease(renewal.node);
            let grant = if may_grant { self.grants.grant(renewal, step) } else { None };
            step.actions.push(Action::Answer { ticket, grant });
        }
        if is_confirmed {
            self.confirmed_ns = self.round_began_ns;
            self.detector.judge(self.term, self.confirmed_ns, step);
            self.repair.judge(&self.detector, local.repair_delay_ms, self.confirmed_ns, step);
            self.stand_ins.judge(&self.detector, self.confirmed_ns, step);
        }
    }

    pub(super) fn better_leaders(&self, me: NodeId, step: &Step<'_>) -> Vec<NodeId> {
        let locked_out = self.detector.locked_out(me, self.confirmed_ns, step);
        if locked_out.is_empty() { self.detector.fitness.better_leaders(me) } else { locked_out }
    }

    pub(super) fn health_answered(&mut self, node: NodeId) {
        self.detector.answered(node);
    }

    pub(super) fn recovery_answered(&mut self, outcome: Result<ConfigReply, String>, step: &Step<'_>) {
        self.recovery.answered(outcome, step.now_ns);
    }

    pub(super) fn sealed(&mut self, node: NodeId, epoch: Epoch, reply: Option<SealReply>) {
        self.recovery.sealed(node, epoch, reply);
    }

    pub(super) fn poll(&mut self, step: &mut Step<'_>) {
        self.recovery.poll(&self.grants, &self.detector, self.confirmed_ns, step);
        let mut needs_round = !self.waiting.is_empty() || self.recovery.needs_confirmation(self.confirmed_ns);
        // The end of a round judges all members anyway. A look at each of them per renewal would be quadratic.
        if self.waiting.is_empty() {
            let state = step.state;
            for &node in state.members.keys() {
                let deadline_ns = self.detector.first_deadline_ns(node, step);
                needs_round |= deadline_ns > self.round_began_ns && step.has_reached(deadline_ns);
            }
        }
        if needs_round && self.round.is_none() && step.has_reached(self.round_began_ns + ROUND_INTERVAL_NS) {
            self.round = Some(std::mem::take(&mut self.waiting));
            self.round_began_ns = step.now_ns;
            step.actions.push(Action::ConfirmLeader { term: self.term });
        }
    }
}
