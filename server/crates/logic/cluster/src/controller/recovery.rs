//! Recovery of slots that have no primary, on the config leader: take an epoch, seal, choose, commit.
//!
//! The final entry is conditional, so a coordinator that was too slow changes nothing, and the next one starts over
//! with a higher epoch. The entry is proposed only after the old primary's lease has expired, so the successor can
//! serve as soon as its barrier is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use carousel_protocol::{Epoch, NodeId, SlotId, SlotRun};

use super::detector::Detector;
use super::lease::Grants;
use super::proposals::join;
use super::{Action, MS, Purpose, ReadyChange, SealReply, SlotReport, Step};
use crate::config::{ClusterState, ConfigCommand, ConfigReply, MemberStatus, SlotRange};
use crate::moves::make_primary;
use crate::planted::{Bug, is_planted};
use crate::quorum::effective;
use crate::spread::Spread;
use crate::successor::has_all_committed;
use crate::successor::{Choice, Report, choose, choose_among_synced, most_advanced};

/// How long a member that is up may take to seal when the other reports are enough.
const STRAGGLER_NS: u64 = 300 * MS;
/// How long it may take when they are not.
const SEAL_TIMEOUT_NS: u64 = 5_000 * MS;
/// How long the other members may take to return when the reports are enough only with copies that have lost power.
pub(super) const BLACKOUT_WAIT_NS: u64 = 3_000 * MS;
/// Pause after an attempt that recovered nothing. It doubles, because each attempt costs an fsync on every copy.
const RETRY_NS: u64 = 200 * MS;
const RETRY_NS_MAX: u64 = 5_000 * MS;

pub(super) struct Recovery {
    term: u64,
    phase: Phase,
    not_before_ns: u64,
    pause_ns: u64,
    /// Slots that the last attempt had to leave, so that the number is logged once.
    slots_left: usize,
    /// When [`BLACKOUT_WAIT_NS`] ends, while slots wait for that.
    blackout_wait_until_ns: Option<u64>,
    reports: BTreeMap<SlotId, Vec<Report>>,
}

enum Phase {
    Idle,
    TakingEpoch,
    /// The slots to seal are read from a state that has the epoch. An older state could name a slot that has been
    /// recovered since, and the seal would depose its primary.
    AwaitingState(Epoch),
    Sealing(Seal),
    Committing,
}

struct Seal {
    epoch: Epoch,
    state: Arc<ClusterState>,
    began_ns: u64,
    unanswered: BTreeSet<NodeId>,
    /// The nodes whose reports count.
    reporters: BTreeSet<NodeId>,
    /// Every slot has a seal quorum.
    has_enough: bool,
}

/// A slot's next set, primary first.
struct Decision {
    replicas: Vec<NodeId>,
    /// The nodes that are as good a primary as that one.
    equals: Vec<NodeId>,
    is_lossy: bool,
    /// Members are missing, and the quorum includes copies that have lost power.
    follows_blackout: bool,
}

fn recovering(state: &ClusterState) -> impl Iterator<Item = &SlotRun> {
    state.slots.runs().iter().filter(|run| run.recovering)
}

impl Recovery {
    pub(super) fn new(term: u64) -> Self {
        Self {
            term,
            phase: Phase::Idle,
            not_before_ns: 0,
            pause_ns: 0,
            slots_left: 0,
            blackout_wait_until_ns: None,
            reports: BTreeMap::new(),
        }
    }

    /// Something has changed that may let the next attempt succeed.
    pub(super) fn retry_soon(&mut self) {
        self.not_before_ns = 0;
        self.pause_ns = 0;
    }

    /// The leader knows all grants that matter only if it was still the leader after it saw the slots recovering.
    pub(super) fn needs_confirmation(&self, confirmed_ns: u64) -> bool {
        matches!(&self.phase, Phase::Sealing(seal) if confirmed_ns < seal.began_ns)
    }

    pub(super) fn answered(&mut self, outcome: Result<ConfigReply, String>, now_ns: u64) {
        self.phase = match outcome {
            Ok(ConfigReply::Epoch(epoch)) => Phase::AwaitingState(epoch),
            Ok(ConfigReply::Changed(_)) => Phase::Idle,
            Ok(other) => {
                tracing::error!(?other, "the config group refused a recovery");
                Phase::Idle
            }
            Err(error) => {
                tracing::warn!(%error, "a recovery did not complete; trying again");
                self.not_before_ns = self.not_before_ns.min(now_ns + RETRY_NS);
                Phase::Idle
            }
        };
    }

    pub(super) fn sealed(&mut self, node: NodeId, epoch: Epoch, reply: Option<SealReply>) {
        let Phase::Sealing(seal) = &mut self.phase else { return };
        if seal.epoch != epoch || !seal.unanswered.remove(&node) {
            return;
        }
        let state = &seal.state;
        let Some(reply) = reply.filter(|reply| reply.incarnation == state.members[&node].incarnation) else {
            return;
        };
        seal.reporters.insert(node);
        for SlotReport { slot, copy, whole } in reply.reports {
            self.reports.entry(slot).or_default().push(Report { node, copy, whole, gap: reply.gap });
        }
        seal.has_enough = recovering(state).all(|run| {
            run.slots().all(|slot| {
                let reports = self.reports.get(&slot).map_or(&[][..], Vec::as_slice);
                matches!(
                    choose(&run.replicas, state.recovery_quorum(slot), reports),
                    Choice::Successor { .. }
                )
            })
        });
    }

    pub(super) fn poll(
        &mut self,
        grants: &Grants,
        detector: &Detector,
        confirmed_ns: u64,
        step: &mut Step<'_>,
    ) {
        if let Phase::Sealing(seal) = &self.phase
            && confirmed_ns >= seal.began_ns
            && seal.is_over(grants, detector, step)
        {
            self.commit(detector, step);
        }
        match self.phase {
            Phase::Idle
                if recovering(step.state).next().is_some() && step.has_reached(self.not_before_ns) =>
            {
                self.phase = Phase::TakingEpoch;
                // Any progress changes the state, which resets the pause.
                self.pause_ns = (2 * self.pause_ns).clamp(RETRY_NS, RETRY_NS_MAX);
                self.not_before_ns = step.now_ns + self.pause_ns;
                step.propose(Purpose::Recovery { term: self.term }, ConfigCommand::TakeEpoch);
            }
            Phase::AwaitingState(epoch) if step.state.last_epoch >= epoch => self.seal(epoch, step),
            Phase::Idle
            | Phase::TakingEpoch
            | Phase::AwaitingState(_)
            | Phase::Sealing(_)
            | Phase::Committing => {}
        }
    }

    fn seal(&mut self, epoch: Epoch, step: &mut Step<'_>) {
        let state = step.state.clone();
        let mut slots: BTreeMap<NodeId, Vec<SlotRange>> = BTreeMap::new();
        for run in recovering(&state).filter(|run| run.epoch < epoch) {
            run.replicas.iter().for_each(|node| slots.entry(*node).or_default().push(SlotRange::of(run)));
        }
        let unanswered = slots.keys().copied().collect();
        step.actions.extend(slots.into_iter().map(|(node, slots)| Action::Seal { node, epoch, slots }));
        self.phase = Phase::Sealing(Seal {
            epoch,
            state,
            began_ns: step.now_ns,
            unanswered,
            reporters: BTreeSet::new(),
            has_enough: false,
        });
    }

    fn commit(&mut self, detector: &Detector, step: &mut Step<'_>) {
        let Phase::Sealing(seal) = std::mem::replace(&mut self.phase, Phase::Idle) else { return };
        let state = &*seal.state;
        let mut decided = Vec::new();
        let mut slots_left = 0;
        let mut spread = Spread::new(state);
        let wait_until_ns = self.blackout_wait_until_ns.take().unwrap_or(step.now_ns + BLACKOUT_WAIT_NS);
        for run in recovering(state).filter(|run| run.epoch < seal.epoch) {
            for slot in run.slots() {
                let reports = self.reports.get(&slot).map_or(&[][..], Vec::as_slice);
                let Some(decision) = decide(state, run, slot, reports, detector, step) else {
                    slots_left += 1;
                    continue;
                };
                if decision.follows_blackout && step.now_ns < wait_until_ns {
                    self.blackout_wait_until_ns = Some(wait_until_ns);
                    self.not_before_ns = self.not_before_ns.min(wait_until_ns);
                    continue;
                }
                // The old primary has confirmed a higher W during the seal. The next attempt counts on that, and may lose nothing.
                if decision.is_lossy && step.state.recovery_quorum(slot) > state.recovery_quorum(slot) {
                    continue;
                }
                spread.set_primary(slot, decision.replicas[0]);
                decided.push((slot, run.epoch, decision));
            }
        }
        spread.even_out(decided.iter().map(|(slot, _, decision)| (*slot, &decision.equals[..])));
        let mut changes = Vec::new();
        let mut lossy = Vec::new();
        for (slot, epoch, Decision { mut replicas, is_lossy, .. }) in decided {
            make_primary(state, &mut replicas, spread.primary(slot));
            // A member that has restarted since it reported may have lost its copy or its promise. The entry names the
            // processes, so the config group refuses it in that case.
            let incarnations = replicas.iter().map(|node| state.members[node].incarnation).collect();
            changes.push(ReadyChange { slot, epoch, replicas, incarnations });
            lossy.extend(is_lossy.then_some(slot));
        }
        if !is_planted(Bug::ReusedSealReports) {
            self.reports.clear();
        }
        if std::mem::replace(&mut self.slots_left, slots_left) != slots_left && slots_left > 0 {
            tracing::warn!(
                slots = slots_left,
                "slots are down until more nodes with intact copies are started"
            );
        }
        if !changes.is_empty() {
            self.phase = Phase::Committing;
            let (epoch, changes, lossy) = (seal.epoch, join(changes), SlotRange::covering(lossy));
            step.propose(
                Purpose::Recovery { term: self.term },
                ConfigCommand::Recover { epoch, changes, lossy },
            );
        }
    }
}

impl Seal {
    /// Whether the old leases have expired and no further report is worth waiting for.
    fn is_over(&self, grants: &Grants, detector: &Detector, step: &mut Step<'_>) -> bool {
        let fence_ns =
            recovering(&self.state).map(|run| grants.fence_ns(&self.state, run)).max().unwrap_or(0);
        let may_answer = |node: &NodeId| {
            step.now_ns < detector.first_deadline_ns(*node, step)
                && !(self.has_enough && detector.fitness.has_fault(*node))
        };
        // The quorum may rest on the report of the failed primary, which would then get its slots back.
        let may_choose_failed = || {
            recovering(&self.state).any(|run| {
                self.reporters.contains(&run.primary()) && detector.has_failed(run.primary(), run.first, step)
            })
        };
        let will_answer = |node: &NodeId| may_answer(node) && !step.unreachable.contains(node);
        let patience_ns = match (self.unanswered.iter().any(may_answer), self.has_enough) {
            (false, true) => 0,
            // A node with one failed shard still answers for its other shards.
            (false, false) if self.unanswered.is_empty() => 0,
            (true, true) if self.unanswered.iter().any(will_answer) && may_choose_failed() => SEAL_TIMEOUT_NS,
            (true, true) | (false, false) => STRAGGLER_NS,
            (true, false) => SEAL_TIMEOUT_NS,
        };
        step.has_reached(self.began_ns + patience_ns)
            && (is_planted(Bug::NoLeaseWait) || step.has_reached(fence_ns))
    }
}

/// Chooses a slot's next set, or `None` if the slot must stay down.
fn decide(
    state: &ClusterState,
    run: &SlotRun,
    slot: SlotId,
    reports: &[Report],
    detector: &Detector,
    step: &Step<'_>,
) -> Option<Decision> {
    // Among equal copies the set's order decides, but draining and unfit nodes come last.
    let mut order = run.replicas.clone();
    let is_unfit = |node: NodeId| detector.has_failed(node, slot, step);
    order.sort_by_key(|node| (is_unfit(*node), state.health_of(*node).status == MemberStatus::Draining));
    let has_reported = |node: &NodeId| reports.iter().any(|report| report.node == *node);
    let is_down =
        |node: NodeId| detector.is_down(node, slot, step.now_ns, step) || detector.fitness.has_fault(node);
    let others_are_down = || order.iter().all(|node| has_reported(node) || is_down(*node));
    let is_forced = state.forced.contains(slot);
    if is_forced && !others_are_down() {
        return None;
    }
    let choice = choose(&order, state.recovery_quorum(slot), reports);
    let after_blackout = match choice {
        Choice::Wait { .. } => choose_among_synced(&order, state.recovery_quorum(slot), reports),
        Choice::Successor { .. } => None,
    };
    let choice = after_blackout.map_or(choice, |node| Choice::Successor { node, loss_possible: false });
    let (primary, is_lossy) = match choice {
        // What only an unfit node has beyond a seal quorum was never committed.
        Choice::Successor { node, loss_possible: false } if is_unfit(node) => {
            let can_lead = |other: &NodeId| {
                !is_unfit(*other) && has_all_committed(*other, &order, state.recovery_quorum(slot), reports)
            };
            let fit: Vec<_> = order.iter().copied().filter(can_lead).collect();
            (most_advanced(&fit, reports).unwrap_or(node), false)
        }
        Choice::Successor { node, loss_possible } => (node, loss_possible),
        Choice::Wait { .. } if is_planted(Bug::RecoveryWithoutQuorum) => {
            (most_advanced(&order, reports)?, false)
        }
        Choice::Wait { .. } if is_forced => {
            // If no copy is left, the slot starts empty on any node.
            let any_node = || state.members.keys().copied().find(|node| detector.is_up(*node, slot, step));
            (most_advanced(&order, reports).or_else(any_node)?, true)
        }
        Choice::Wait { whole: 1.., .. } if state.allows_lossy_failover(slot) && others_are_down() => {
            (most_advanced(&order, reports)?, true)
        }
        Choice::Wait { .. } => return None,
    };
    let mut replicas = vec![primary];
    replicas.extend(run.replicas.iter().filter(|node| **node != primary));
    let left = replicas.iter().filter(|node| has_reported(node)).count();
    if is_forced && left < effective(state.write_quorum, run.replicas.len()) {
        // The missing members leave the set, or no write could ever commit.
        replicas.retain(|node| *node == primary || has_reported(node));
    }
    let whole_copy = |node: NodeId| {
        reports.iter().find(|report| report.node == node && report.whole).map(|report| report.copy)
    };
    // A primary that can keep its slot does.
    let best = whole_copy(primary).filter(|_| primary != run.primary() && !is_lossy);
    let equals = replicas
        .iter()
        .copied()
        .filter(|node| best.is_some() && whole_copy(*node) == best && !is_unfit(*node))
        .collect();
    Some(Decision { replicas, equals, is_lossy, follows_blackout: after_blackout.is_some() })
}
