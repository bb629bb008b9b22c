//! A node's control logic as one state machine: events in, actions out.
//!
//! Every node registers its process (`registration`), renews its lease (`lease`) and proposes the changes that its
//! shards have prepared (`proposals`). The config group's leader also grants leases, detects failures, recovers slots
//! and repairs replica sets (`leader`).
//!
//! Times are nanoseconds on the node's own monotonic clock. Clocks of different nodes are never compared; their rates
//! may differ by up to a tenth.

mod detector;
mod fitness;
mod leader;
mod lease;
mod messages;
mod proposals;
mod recovery;
mod registration;
mod repair;
mod stand_ins;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_protocol::{Incarnation, NodeId, ShardId};

use self::leader::Leader;
use self::lease::Renewer;
pub use self::messages::{
    Acks, Action, Condition, Event, Fault, Grant, Leadership, Purpose, ReadyChange, Renewal, SealReply,
    SlotReport, Ticket,
};
use self::proposals::Proposer;
use self::registration::Registration;
use crate::config::{ClusterState, ConfigCommand, MemberSpec};

/// A millisecond in nanoseconds.
const MS: u64 = 1_000_000;

/// How long a sync, or the arrival of a state, may take before that is a [`Fault`].
pub const STALL_NS: u64 = 3_000 * MS;

/// Least time between two resignations of a node. If all voters lack some link, the leadership must not keep moving.
pub const RESIGN_PAUSE_NS: u64 = 10_000 * MS;

/// What the node says of itself now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalNode {
    /// Its addresses and its process. An empty host keeps the one that the cluster knows.
    pub spec: MemberSpec,
    /// Its `failover-timeout`.
    pub lease_ms: u32,
    /// Its `replica-port`.
    pub replica_port: u16,
    /// The TLS port that it announces; 0 for none.
    pub tls_port: u16,
    /// The shard ports that it announces.
    pub shard_ports: Option<crate::config::ShardPorts>,
    /// Its `cluster-announce-hostname`.
    pub hostname: String,
    /// Its `replica-repair-delay`; 0 for never.
    pub repair_delay_ms: u64,
    /// Shards that have hung or whose log has failed, in order. Their leases are not renewed.
    pub failed_shards: Vec<ShardId>,
    /// Its disk and its copies. The controller adds the unreachable members and an outdated map.
    pub condition: Condition,
}

/// The incarnation of the process `process` of `node`, if `state` has it registered.
pub fn incarnation_of(state: &ClusterState, node: NodeId, process: u64) -> Option<Incarnation> {
    state.members.get(&node).filter(|member| member.spec.process == process).map(|member| member.incarnation)
}

/// See the module.
pub struct Controller {
    state: Arc<ClusterState>,
    unreachable: BTreeSet<NodeId>,
    registration: Registration,
    renewer: Renewer,
    proposer: Proposer,
    leader: Option<Leader>,
    may_resign_ns: u64,
    wake_ns: u64,
}

/// What the parts of the controller share during one step.
struct Step<'a> {
    now_ns: u64,
    state: &'a Arc<ClusterState>,
    unreachable: &'a BTreeSet<NodeId>,
    actions: &'a mut Vec<Action>,
    wake_ns: u64,
}

impl Step<'_> {
    /// Whether `time_ns` has come. If not, the controller asks to be called again then.
    fn has_reached(&mut self, time_ns: u64) -> bool {
        if self.now_ns < time_ns {
            self.wake_ns = self.wake_ns.min(time_ns);
        }
        self.now_ns >= time_ns
    }

    fn propose(&mut self, purpose: Purpose, command: ConfigCommand) {
        self.actions.push(Action::Propose { purpose, command });
    }
}

impl Controller {
    /// The controller of a process that has just started with this state.
    pub fn new(state: Arc<ClusterState>) -> Self {
        Self {
            state,
            unreachable: BTreeSet::new(),
            registration: Registration::default(),
            renewer: Renewer::default(),
            proposer: Proposer::default(),
            leader: None,
            may_resign_ns: 0,
            wake_ns: 0,
        }
    }

    /// When [`Event::Tick`] is due, unless another event comes first. `u64::MAX` for never.
    pub fn wake_ns(&self) -> u64 {
        self.wake_ns
    }

    /// Whether this node has [`Fault::MapOutdated`].
    pub fn is_map_outdated(&self, now_ns: u64) -> bool {
        self.renewer.is_map_outdated(now_ns)
    }

    /// Handles one event, and appends what the driver must do.
    pub fn step(&mut self, now_ns: u64, local: &LocalNode, event: Event, actions: &mut Vec<Action>) {
        if let Some(leader) = &mut self.leader {
            leader.note_delay(now_ns, self.wake_ns);
        }
        let mut previous = None;
        match &event {
            Event::State(state) if state.version > self.state.version => {
                previous = Some(std::mem::replace(&mut self.state, state.clone()));
            }
            Event::Unreachable(nodes) => self.unreachable.clone_from(nodes),
            _ => {}
        }
        let step = &mut Step {
            now_ns,
            state: &self.state,
            unreachable: &self.unreachable,
            actions,
            wake_ns: u64::MAX,
        };
        if let (Some(previous), Some(leader)) = (previous, &mut self.leader) {
            leader.state_changed(&previous, step);
        }
        match (event, &mut self.leader) {
            (Event::Tick | Event::State(_) | Event::Unreachable(_), _) => {}
            (Event::Leader(leader), _) => self.renewer.follow(leader),
            (Event::Leadership(leadership), leader) => {
                if leadership.map(|leadership| leadership.term) != leader.as_ref().map(Leader::term) {
                    let successor = leadership.map(|leadership| Leader::new(leadership, step));
                    if let Some(ended) = std::mem::replace(leader, successor) {
                        ended.end(step);
                    }
                }
            }
            (Event::Granted { sent_ns, grant }, _) => self.renewer.granted(sent_ns, grant, step),
            (Event::Changes(ready), _) => self.proposer.add(ready),
            (Event::QuorumHeld { change, slots }, _) => {
                step.propose(Purpose::ConfirmQuorum, ConfigCommand::ConfirmQuorum { change, slots });
            }
            (Event::NoRoom { plan }, _) => self.proposer.stop_plan(plan, local.spec.id, step),
            (Event::Proposed { purpose, outcome }, leader) => match (purpose, leader) {
                (Purpose::Registration, _) => self.registration.answered(outcome, now_ns),
                (Purpose::Changes, _) => self.proposer.answered(outcome, step),
                (Purpose::Health { term, node }, Some(leader)) if leader.term() == term => {
                    leader.health_answered(node)
                }
                (Purpose::Recovery { term }, Some(leader)) if leader.term() == term => {
                    leader.recovery_answered(outcome, step);
                }
                // The first two are repeated until the state has them; the others are from an earlier term.
                (
                    Purpose::ConfirmQuorum
                    | Purpose::Membership
                    | Purpose::Health { .. }
                    | Purpose::Recovery { .. },
                    _,
                ) => {}
            },
            (Event::Renewal { ticket, renewal }, Some(leader)) => leader.renewal(ticket, renewal, step),
            (Event::Renewal { ticket, .. }, None) => {
                step.actions.push(Action::Answer { ticket, grant: None })
            }
            (Event::LeaderConfirmed { term, is_confirmed }, Some(leader)) if leader.term() == term => {
                leader.round_ended(is_confirmed, local, step);
                let successors = leader.better_leaders(local.spec.id, step);
                if !successors.is_empty() && now_ns >= self.may_resign_ns {
                    self.may_resign_ns = now_ns + RESIGN_PAUSE_NS;
                    step.actions.push(Action::Resign { successors });
                }
            }
            (Event::Sealed { node, epoch, reply }, Some(leader)) => leader.sealed(node, epoch, reply),
            (Event::LeaderConfirmed { .. } | Event::Sealed { .. }, _) => {}
        }
        self.registration.poll(local, step);
        self.renewer.poll(local, step);
        self.proposer.poll(step);
        if let Some(leader) = &mut self.leader {
            leader.poll(step);
        }
        self.wake_ns = step.wake_ns;
    }
}
