//! The config group, as one log that everybody hears of late, and what control threads ask of it.

use super::healing::LATE_MAP;
use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_cluster::config::{
    ClusterState, ConfigCommand, ConfigReply, MemberSpec, PEER_VERSION, SlotRange, apply,
};
use carousel_cluster::controller::{self, Purpose, incarnation_of};
use carousel_protocol::{Epoch, NodeId, SlotId, SlotRun};

use super::events::{At, Event, Life};
use super::faults::MoveStep;
use super::scenario::{Logging, MS, US};
use super::world::World;

/// Holds the slots that are not simulated, and never fails.
pub const ELSEWHERE: NodeId = NodeId([0xee; 20]);

const GIVE_UP: u64 = 120 * MS;

/// A proposal whose proposer still waits.
struct Proposal {
    node: usize,
    life: Life,
    purpose: Purpose,
}

/// See the module.
pub struct Group {
    states: Vec<Arc<ClusterState>>,
    proposals: BTreeMap<u64, Proposal>,
    /// By the epoch of a recovery, the version of the state that its coordinator had when it proposed the entry.
    recovery_views: BTreeMap<Epoch, u64>,
}

impl Default for Group {
    fn default() -> Self {
        Self { states: vec![Arc::default()], proposals: BTreeMap::new(), recovery_views: BTreeMap::new() }
    }
}

impl Group {
    /// The state after that many commands.
    pub fn state(&self, version: u64) -> Arc<ClusterState> {
        self.states[version as usize].clone()
    }

    /// The state now.
    pub fn latest(&self) -> Arc<ClusterState> {
        self.states.last().expect("there is always one").clone()
    }

    /// Number of commands applied.
    pub fn latest_version(&self) -> u64 {
        self.states.len() as u64 - 1
    }

    fn apply(&mut self, command: &ConfigCommand) -> ConfigReply {
        let mut state = ClusterState::clone(&self.latest());
        let reply = apply(&mut state, command);
        self.states.push(Arc::new(state));
        reply
    }
}

impl World {
    /// What a node says of itself.
    pub fn spec(&self, node: usize) -> MemberSpec {
        let process = self.nodes[node].process.as_ref().expect("alive");
        MemberSpec {
            id: self.nodes[node].id,
            host: "10.0.0.1".into(),
            port: 7000 + node as u16,
            peer_port: 17000 + node as u16,
            shards: process.shards,
            weight: 1,
            zone: String::new(),
            process: process.number,
        }
    }

    /// Makes the cluster: every simulated slot on random nodes.
    pub fn create_cluster(&mut self) {
        let mut members: Vec<_> = (0..self.nodes.len()).map(|node| self.spec(node)).collect();
        members.push(MemberSpec {
            id: ELSEWHERE,
            host: "10.9.9.9".into(),
            port: 9999,
            peer_port: 19999,
            shards: 1,
            weight: 0,
            zone: String::new(),
            process: 0,
        });
        let replicas = self.scenario.replicas;
        let mut slots = Vec::new();
        let mut next = 0;
        for slot in self.slots() {
            if slot.get() > next {
                slots.push(elsewhere(next, slot.get() - 1));
            }
            next = slot.get() + 1;
            let mut set: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
            self.rng.shuffle(&mut set);
            set.truncate(replicas.into());
            slots.push(run_of(slot, set));
        }
        slots.push(elsewhere(next, SlotId::COUNT - 1));
        let command = ConfigCommand::CreateVersioned {
            cluster_id: NodeId([0xcc; 20]),
            members,
            slots,
            replicas,
            write_quorum: self.scenario.write_quorum,
            hash_seed: self.rng.next(),
            peer_version: PEER_VERSION,
        };
        let reply = self.group.apply(&command);
        assert_eq!(reply, ConfigReply::Done);
        self.tell_nodes();
    }

    /// Proposes a command; it may be lost, or applied twice, or its answer be lost.
    pub fn propose(&mut self, node: usize, life: Life, purpose: Purpose, command: ConfigCommand) {
        let id = self.new_id();
        let calm = self.healed;
        if let ConfigCommand::ChangeSlots { changes, .. } = &command {
            changes.iter().for_each(|change| self.move_reached(change.first, MoveStep::Proposed));
        }
        if let ConfigCommand::Recover { epoch, .. } = &command {
            let view = self.process(node, life).expect("a proposer is alive").view;
            self.group.recovery_views.insert(*epoch, view);
        }
        let reaches = self.follows_group(node);
        let lost = !reaches || !calm && self.rng.one_in(self.scenario.proposals_lost);
        if !lost {
            // A suspect may renew its lease before the suspicion is committed.
            let is_slow = !calm && matches!(command, ConfigCommand::Suspect { .. }) && self.rng.one_in(2);
            let delay = if is_slow { self.rng.between(MS, 200 * MS) } else { self.delay() };
            self.after(delay, Event::Apply { proposal: id, command: command.clone() });
            if !calm && self.rng.one_in(30) {
                let late = self.rng.between(MS, 600 * MS);
                self.after(late, Event::Apply { proposal: id, command });
            }
        }
        self.after(GIVE_UP, Event::GiveUp { proposal: id });
        self.group.proposals.insert(id, Proposal { node, life, purpose });
    }

    /// An operator's command, by way of some node.
    pub fn operate(&mut self, command: ConfigCommand) {
        let id = self.new_id();
        let delay = self.delay();
        self.after(delay, Event::Apply { proposal: id, command });
    }

    /// Applies a command.
    pub fn apply(&mut self, id: u64, command: &ConfigCommand) {
        let before = self.group.latest();
        let reply = self.group.apply(command);
        self.say(format_args!(
            "group {}: {} -> {}",
            self.group.latest_version(),
            show(command),
            show_reply(&reply)
        ));
        self.trace.fold(&[self.group.latest_version(), self.group.latest().last_epoch.0]);
        let after = self.group.latest();
        let lossy: Vec<_> = self
            .slots()
            .into_iter()
            .filter(|slot| before.losses.get(*slot) != after.losses.get(*slot))
            .collect();
        // A recovery cannot know of a W that is confirmed while its entry is on its way.
        let known = match command {
            ConfigCommand::Recover { epoch, .. } => self.group.state(self.group.recovery_views[epoch]),
            _ => before.clone(),
        };
        lossy.iter().for_each(|slot| self.check_loss(&known, *slot));
        self.lose(&lossy);
        self.count_changes(&before, &after, command);
        self.check_map();
        if self.group.proposals.get(&id).is_some_and(|proposal| self.follows_group(proposal.node))
            && (self.healed || !self.rng.one_in(20))
        {
            let delay = self.delay();
            self.after(delay, Event::Answer { proposal: id, reply });
        }
        self.tell_nodes();
    }

    fn count_changes(&mut self, before: &ClusterState, after: &ClusterState, command: &ConfigCommand) {
        for slot in self.slots() {
            let [old, new] =
                [before, after].map(|state| state.slots.run_of(slot).expect("every slot is placed"));
            let counts = &mut self.checks.counts;
            let is_suspicion = matches!(command, ConfigCommand::Suspect { .. });
            counts.suspicions += u64::from(is_suspicion && new.recovering && !old.recovering);
            if old.epoch != new.epoch && old.recovering {
                counts.recoveries += 1;
            } else if old.epoch != new.epoch {
                counts.moves += u64::from(old.replicas != new.replicas);
                counts.hand_overs += u64::from(old.primary() != new.primary());
                self.move_reached(slot, MoveStep::Applied);
            }
        }
        let counts = &mut self.checks.counts;
        counts.removals += (after.removed.len() - before.removed.len()) as u64;
        counts.cancellations += u64::from(after.stopped.is_some() && after.stopped != before.stopped);
        counts.repairs += u64::from(!after.repairing.is_empty() && after.repairing != before.repairing);
        self.checks.counts.quorum_changes += u64::from(before.write_quorum != after.write_quorum);
        if let (ConfigCommand::SetQuorums { .. }, Some(change)) = (command, &after.quorum_change) {
            // On behalf of the node that holds the slots which are not simulated.
            let runs = after.slots.runs().iter().filter(|run| run.primary() == ELSEWHERE);
            self.operate(ConfigCommand::ConfirmQuorum {
                change: change.id,
                slots: runs.map(SlotRange::of).collect(),
            });
        }
    }

    /// Every node will learn of the state that is now the latest, if it reaches the group.
    pub fn tell_nodes(&mut self) {
        let version = self.group.latest_version();
        for node in 0..self.nodes.len() {
            let delay = match self.rng.below(20) {
                _ if self.now < self.nodes[node].late_maps_until => LATE_MAP,
                0 if !self.healed => self.rng.between(20 * MS, 300 * MS),
                _ => self.rng.between(100 * US, 4 * MS),
            };
            self.after(delay, Event::Learn { node, version });
        }
    }

    /// A state reaches a node, unless it is cut off.
    pub fn learn(&mut self, node: usize, version: u64) {
        if self.follows_group(node) && self.disk_fault(node) != Some(controller::Fault::DiskStalled) {
            self.adopt_state(node, version);
        }
    }

    /// A node's control thread passes a state on to its controller and its shards.
    pub fn adopt_state(&mut self, node: usize, version: u64) {
        let state = self.group.state(version);
        let id = self.nodes[node].id;
        let is_whole = self.nodes[node].disk.is_whole && self.scenario.logging != Logging::Off;
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| version >= process.view)
        else {
            return;
        };
        process.view = version;
        let life = process.life;
        let seats = process.seats.len();
        let begun = process.begun;
        if state.members.contains_key(&id) || state.removed.contains(&id) {
            let registered = incarnation_of(&state, id, process.number).is_some();
            if registered && !begun {
                self.begin(node, is_whole);
            }
            for seat in 0..seats {
                let delay = self.rng.between(US, 200 * US);
                self.after(delay, Event::Map { at: At { node, life, seat }, version, registered });
            }
        }
        self.control(node, life, controller::Event::State(state));
    }

    /// A shard gets a state.
    pub fn map(&mut self, at: At, version: u64, registered: bool) {
        let state = self.group.state(version);
        let id = self.nodes[at.node].id;
        let Some(seat) = self.seat(at.node, at.life, at.seat) else { return };
        if version < seat.map {
            return;
        }
        seat.map = version;
        let incarnation = registered.then(|| state.members[&id].incarnation);
        seat.core.apply_map(state, incarnation);
        seat.core.blocking().redirect_blocked();
        if seat.core.has_output() {
            self.touch(at);
        }
        self.check_seat(at);
    }

    /// A proposer gets its answer.
    pub fn answer(&mut self, id: u64, reply: ConfigReply) {
        self.end_proposal(id, Ok(reply));
    }

    /// A proposer has waited long enough: the outcome is unknown.
    pub fn give_up(&mut self, id: u64) {
        self.end_proposal(id, Err("no answer".into()));
    }

    fn end_proposal(&mut self, id: u64, outcome: Result<ConfigReply, String>) {
        if let Some(Proposal { node, life, purpose }) = self.group.proposals.remove(&id) {
            self.after(
                0,
                Event::Control { node, life, event: controller::Event::Proposed { purpose, outcome } },
            );
        }
    }
}

fn run_of(slot: SlotId, replicas: Vec<NodeId>) -> SlotRun {
    SlotRun { first: slot, last: slot, replicas, epoch: Default::default(), recovering: false }
}

fn elsewhere(first: u16, last: u16) -> SlotRun {
    let slot = |raw| SlotId::new(raw).expect("below the slot count");
    SlotRun { last: slot(last), ..run_of(slot(first), vec![ELSEWHERE]) }
}

fn names(set: &[NodeId]) -> String {
    let names: Vec<_> = set.iter().map(|id| format!("n{}", i32::from(id.0[0]) - 1)).collect();
    names.join(",")
}

fn show(command: &ConfigCommand) -> String {
    match command {
        ConfigCommand::ChangeSlots { changes, epoch } => {
            let changes: Vec<_> = changes
                .iter()
                .map(|c| format!("{}-{}@{} to {}", c.first, c.last, c.expected_epoch, names(&c.replicas)))
                .collect();
            format!("change {} epoch {epoch:?}", changes.join("; "))
        }
        ConfigCommand::Reregister { spec, expected } => {
            format!("register {} as {:x} after {expected}", names(&[spec.id]), spec.process)
        }
        ConfigCommand::AddMember(spec) => format!("add {}", names(&[spec.id])),
        ConfigCommand::SetPlan { targets, .. } => {
            let targets: Vec<_> =
                targets.iter().map(|run| format!("{} to {}", run.first, names(&run.replicas))).collect();
            format!("plan {}", targets.join("; "))
        }
        ConfigCommand::ChangeMembers { change, replaces, targets } => {
            let plan = ConfigCommand::SetPlan { expected_version: 0, targets: targets.clone() };
            format!("{change:?} instead of {replaces:?}: {}", show(&plan))
        }
        ConfigCommand::Recover { epoch, changes, lossy } => {
            let command = ConfigCommand::ChangeSlots { changes: changes.clone(), epoch: Some(*epoch) };
            format!("recover: {}, lossy {lossy:?}", show(&command))
        }
        other => format!("{other:?}"),
    }
}

fn show_reply(reply: &ConfigReply) -> String {
    match reply {
        ConfigReply::Changed(outcomes) => {
            let outcomes: Vec<_> =
                outcomes.iter().map(|o| format!("{}/{}/{}", o.changed, o.stale, o.refused)).collect();
            format!("changed/stale/refused {}", outcomes.join(" "))
        }
        other => format!("{other:?}"),
    }
}
