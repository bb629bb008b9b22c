//! What goes wrong, and what operators do.

use carousel_cluster::config::{ConfigCommand, MemberStatus, Quorums};
use carousel_cluster::successor::Gap;
use carousel_protocol::{NodeId, SlotId, SlotRun};
use carousel_shard::slot::Change;

use super::disk::Disk;
use super::events::{At, Event};
use super::node::CrashPoint;
use super::scenario::{Fault, Logging, MS};
use super::world::World;

/// A step of a move at which something may go wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveStep {
    /// A newcomer is being filled.
    Filling,
    /// Its newcomers are filled, and its primary waits for the last acknowledgements.
    Closing,
    /// Its entry is on its way to the config group.
    Proposed,
    /// Its entry was applied, and nobody has heard of that.
    Applied,
}

/// What happens at a moment of a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Strike {
    /// A node dies.
    Kill,
    /// The plan is cancelled.
    Cancel,
    /// Both at once.
    KillAndCancel,
    /// A node is removed.
    Remove,
    /// A node is replaced.
    Replace,
    /// A node dies for good, and is removed soon after.
    LoseAndRemove,
}

/// What is to happen to a node when a slot's move has come to a step.
#[derive(Clone, Copy, Debug)]
pub struct Ambush {
    slot: SlotId,
    step: MoveStep,
    strike: Strike,
    node: usize,
}

impl World {
    /// Causes the next fault, and plans the one after it.
    pub fn fault(&mut self) {
        if self.healed {
            return;
        }
        let total: u64 = self.scenario.faults.iter().map(|(_, weight)| weight).sum();
        let mut dice = self.rng.below(total);
        let mut faults = self.scenario.faults.iter();
        let fault = loop {
            let (fault, weight) = faults.next().expect("weights add up");
            match dice.checked_sub(*weight) {
                Some(left) => dice = left,
                None => break *fault,
            }
        };
        self.cause(fault);
        let mean = self.scenario.fault_ns;
        let next = self.rng.between(mean / 4, mean * 7 / 4);
        self.after(next, Event::Fault);
    }

    fn cause(&mut self, fault: Fault) {
        let node = self.rng.index(self.nodes.len());
        match fault {
            Fault::Kill => self.kill(node, false),
            Fault::KillInTurn if self.scenario.logging == Logging::Off => self.kill(node, false),
            Fault::KillInTurn => {
                let point = self.rng.pick(&[
                    CrashPoint::BeforeWrite,
                    CrashPoint::InWrite,
                    CrashPoint::AfterWrite,
                    CrashPoint::BeforePropose,
                ]);
                if self.nodes[node].process.is_some() {
                    self.nodes[node].crash_in_turn = Some(point);
                }
            }
            Fault::KillAll => (0..self.nodes.len()).for_each(|node| self.kill(node, false)),
            Fault::PowerLoss => self.lose_power(node),
            Fault::LoseLog => {
                let Some(process) = self.nodes[node].process.as_ref().filter(|process| process.begun) else {
                    return;
                };
                let life = process.life;
                let seats = process.seats.len();
                if self.scenario.logging != Logging::Off {
                    let seat = self.rng.index(seats);
                    self.lose_log(At { node, life, seat });
                    // The operator's turn.
                    let noticed = self.outage(20 * MS, 900 * MS);
                    self.after(noticed, Event::Kill { node });
                }
            }
            Fault::PowerLossAll => (0..self.nodes.len()).for_each(|node| self.lose_power(node)),
            Fault::ResetLink => {
                let ids: Vec<_> = self.conns.keys().copied().collect();
                if !ids.is_empty() {
                    let id = self.rng.pick(&ids);
                    self.reset(id);
                }
            }
            Fault::Partition => self.partition(node),
            Fault::Isolate => {
                let lasts = self.outage(10 * MS, 700 * MS);
                for other in (0..self.nodes.len()).filter(|other| *other != node) {
                    self.cut_for(node, other, lasts);
                    self.cut_for(other, node, lasts);
                }
                if self.rng.one_in(3) {
                    let soon = self.rng.between(MS, 60 * MS);
                    self.after(soon, Event::Kill { node });
                }
            }
            Fault::CutFromGroup => {
                self.say(format_args!("n{node} is cut from the group"));
                self.nodes[node].reaches_group = false;
                let lasts = self.outage(20 * MS, 900 * MS);
                self.after(lasts, Event::Rejoin { node });
            }
            Fault::RenewalsOnly => {
                let lease = u64::from(self.scenario.lease_ms) * MS;
                let (leader, silence) =
                    (self.election.leader.map(|leader| leader.0), self.rng.between(lease, 2 * lease));
                for other in (0..self.nodes.len()).filter(|other| *other != node) {
                    let lasts = if Some(other) == leader { silence } else { 4 * lease };
                    self.cut_for(node, other, lasts);
                    self.cut_for(other, node, lasts);
                }
                self.nodes[node].reaches_group = false;
                self.after(4 * lease, Event::Rejoin { node });
            }
            Fault::Pause => {
                let lasts = self.outage(5 * MS, 500 * MS);
                self.say(format_args!("n{node} stands still for {} ms", lasts / MS));
                // A pause is never made longer: what it put off would be put off twice, and lose its order.
                if self.nodes[node].paused_until < self.now {
                    self.nodes[node].paused_until = (self.now + lasts) | 1;
                }
            }
            Fault::SetClock => {
                self.nodes[node].skew_ms = self.rng.below(self.scenario.clock_skew_ms);
                self.checks.counts.clock_jumps += 1;
                self.say(format_args!("n{node}'s clock is set to {} ms ahead", self.nodes[node].skew_ms));
            }
            Fault::Plan => {
                let slots = self.rng.between(1, 8) as usize;
                self.plan_moves(slots, false);
            }
            Fault::MoveUnderFire => self.move_under_fire(Strike::Kill),
            Fault::ChangeDuringMove => {
                use Strike::*;
                let strike = self.rng.pick(&[Cancel, Cancel, KillAndCancel, Remove, Replace, LoseAndRemove]);
                self.move_under_fire(strike);
            }
            Fault::RemoveNode => self.remove_node(node),
            Fault::ReplaceNode => self.replace_node(node),
            Fault::LoseNode => self.lose_node(node),
            Fault::CancelPlan => self.cancel_plan(),
            Fault::LimitBandwidth => self.limit_bandwidth(),
            Fault::AddNode => {
                if self.nodes.len() < self.scenario.nodes_max {
                    let node = self.add_node();
                    self.start(node);
                    let command = ConfigCommand::AddMember(self.spec(node));
                    self.operate(command);
                }
            }
            Fault::ChangeLeader => self.elect(node),
            Fault::OldDisk => match self.nodes[node].backup.take() {
                Some(backup) => self.replace_disk(node, Disk { gap: Gap::Recent, ..backup }),
                None => self.nodes[node].backup = Some(self.nodes[node].disk.clone()),
            },
            Fault::EmptyDisk => {
                let Disk { shards, version, .. } = self.nodes[node].disk;
                self.replace_disk(node, Disk { shards, version, ..Disk::default() });
            }
            Fault::DamageDisk => self.damage_disk(node),
            Fault::BlockDisk => {
                let lasts = self.outage(20 * MS, 900 * MS);
                self.block_disk(node, self.now + lasts);
            }
            Fault::LateMaps => {
                self.nodes[node].late_maps_until = self.now + self.rng.between(500 * MS, 4_000 * MS)
            }
            Fault::BreakLink => {
                let other = self.other_node(node);
                let lasts = self.rng.between(500 * MS, 3_000 * MS);
                self.cut_for(node, other, lasts);
                self.cut_for(other, node, lasts);
            }
            Fault::Drain => {
                if let Some(member) = self.group.latest().members.get(&self.nodes[node].id) {
                    self.operate(ConfigCommand::Drain {
                        node: member.spec.id,
                        incarnation: member.incarnation,
                    });
                    let soon = self.rng.between(20 * MS, 400 * MS);
                    self.after(soon, Event::Kill { node });
                }
            }
            Fault::SetQuorums => {
                let state = self.group.latest();
                let write = self.rng.between(1, state.replicas.into()).max(self.rng.between(1, 2)) as u8;
                let quorums = Quorums { write: write.min(state.replicas), ..state.quorums() };
                self.operate(ConfigCommand::SetQuorums {
                    expected_version: state.version,
                    quorums,
                    targets: Vec::new(),
                });
            }
            Fault::PhantomRegistration => {
                if self.nodes[node].process.is_some() {
                    let mut spec = self.spec(node);
                    spec.process = self.rng.next();
                    let state = self.group.latest();
                    let expected = state.members.get(&spec.id).map_or(Default::default(), |m| m.incarnation);
                    self.operate(ConfigCommand::Reregister { spec, expected });
                }
            }
        }
    }

    /// How long a fault lasts: now and then long enough for a failover.
    fn outage(&mut self, least: u64, most: u64) -> u64 {
        let lease = u64::from(self.scenario.lease_ms) * MS;
        if self.rng.one_in(3) { self.rng.between(lease, 4 * lease) } else { self.rng.between(least, most) }
    }

    /// A node comes back with other logs than it had. Its memory of the cluster stays.
    pub fn replace_disk(&mut self, node: usize, disk: Disk) {
        self.kill(node, false);
        let machine = &mut self.nodes[node];
        machine.disk = Disk { is_whole: false, version: machine.disk.version, ..disk };
        self.say(format_args!("n{node} gets an old or empty disk"));
    }

    fn lose_power(&mut self, node: usize) {
        self.kill(node, true);
    }

    fn partition(&mut self, from: usize) {
        let to = self.rng.index(self.nodes.len());
        if from == to {
            return;
        }
        let both = !self.rng.one_in(3);
        for (from, to) in [(from, to), (to, from)].into_iter().take(1 + usize::from(both)) {
            self.cut(from, to);
        }
        if self.rng.one_in(2) {
            let ids: Vec<_> = self.conns.keys().copied().collect();
            for id in ids {
                if self.rng.one_in(3) {
                    self.reset(id);
                }
            }
        }
    }

    /// A partition begins, one way.
    pub fn cut(&mut self, from: usize, to: usize) {
        let lasts = self.outage(10 * MS, 700 * MS);
        self.cut_for(from, to, lasts);
    }

    /// A partition begins, one way, and ends after `lasts` nanoseconds.
    pub fn cut_for(&mut self, from: usize, to: usize, lasts: u64) {
        if self.healed {
            return;
        }
        self.say(format_args!("nothing passes from n{from} to n{to}"));
        self.blocked[from][to] = true;
        self.checks.counts.partitions += 1;
        self.after(lasts, Event::Join { from, to });
    }

    /// A partition ends.
    pub fn join(&mut self, from: usize, to: usize) {
        if std::mem::take(&mut self.blocked[from][to]) {
            self.say(format_args!("bytes pass from n{from} to n{to} again"));
            self.release_stalled(from, to);
            [from, to].into_iter().for_each(|node| self.catch_up(node));
        }
    }

    /// A node reaches the config group again.
    pub fn rejoin(&mut self, node: usize) {
        self.nodes[node].reaches_group = true;
        self.catch_up(node);
    }

    /// A node is sent the states that it has missed.
    fn catch_up(&mut self, node: usize) {
        let version = self.group.latest_version();
        let delay = self.delay();
        self.after(delay, Event::Learn { node, version });
    }

    /// An operator wants some slots elsewhere: handed over, their replicas swapped, their sets grown or shrunk.
    fn plan_moves(&mut self, slots_max: usize, hot: bool) -> Vec<SlotRun> {
        let state = self.group.latest();
        if state.plan.is_some() {
            return Vec::new();
        }
        let members: Vec<_> =
            self.nodes.iter().map(|node| node.id).filter(|id| state.members.contains_key(id)).collect();
        let mut slots = self.scenario.hot_slots.clone();
        if !hot && self.rng.one_in(2) {
            slots = self.slots();
        }
        self.rng.shuffle(&mut slots);
        slots.truncate(slots_max);
        slots.sort();
        let targets: Vec<_> = slots
            .into_iter()
            .map(|slot| {
                let run = state.slots.run_of(slot).expect("every slot is placed");
                SlotRun {
                    first: slot,
                    last: slot,
                    replicas: self.other_set(&run.replicas, &members),
                    ..run.clone()
                }
            })
            .collect();
        if self.moves_by_request {
            targets.iter().for_each(|target| self.request_hand_over(target.first, Some(target.primary())));
        } else {
            self.operate(ConfigCommand::SetPlan {
                expected_version: state.version,
                targets: targets.clone(),
            });
        }
        targets
    }

    /// A slot moves while links between its old primary and other nodes are slow or cut, and the primary, or
    /// another, is struck at some step of it.
    fn move_under_fire(&mut self, strike: Strike) {
        let targets = self.plan_moves(1, true);
        let Some(target) = targets.first() else { return };
        let state = self.group.latest();
        let set = &state.slots.run_of(target.first).expect("every slot is placed").replicas;
        let primary = self.node_of(set[0]).expect("simulated slots are on simulated nodes");
        for other in &target.replicas {
            let other = self.node_of(*other).expect("simulated slots are on simulated nodes");
            if other != primary && self.rng.one_in(2) {
                let soon = self.rng.between(0, 20 * MS);
                self.after(soon, Event::Cut { from: primary, to: other });
            }
        }
        let node = if self.rng.one_in(3) { self.rng.index(self.nodes.len()) } else { primary };
        let newcomer = target.replicas.iter().find(|id| !set.contains(id)).and_then(|id| self.node_of(*id));
        let node = newcomer.filter(|_| self.rng.one_in(3)).unwrap_or(node);
        use MoveStep::*;
        match self.rng.below(6) {
            0 => {}
            1 => {
                let soon = self.rng.between(0, 60 * MS);
                self.after(soon, Event::Strike { strike, node });
            }
            _ => {
                let step = self.rng.pick(&[Filling, Closing, Proposed, Proposed, Applied, Applied]);
                self.ambush = Some(Ambush { slot: target.first, step, strike, node });
            }
        }
    }

    /// Notes the steps of a move that only its primary sees.
    pub fn watch_move(&mut self, at: At) {
        let Some(Ambush { slot, .. }) = self.ambush else { return };
        if self.seat_of(at.node, slot) != Some(at.seat) {
            return;
        }
        match self.live_seat(at.node, at.seat).core.slot(slot).lead().map(|lead| &lead.change) {
            Some(Change::Filling { .. }) => self.move_reached(slot, MoveStep::Filling),
            Some(Change::Closing { .. }) => self.move_reached(slot, MoveStep::Closing),
            _ => {}
        }
    }

    /// A move has come to a step: what was waiting for that happens.
    pub fn move_reached(&mut self, slot: SlotId, step: MoveStep) {
        let waits = |ambush: &mut Ambush| (ambush.slot, ambush.step) == (slot, step);
        if let Some(Ambush { strike, node, .. }) = self.ambush.take_if(waits) {
            let soon = self.rng.between(0, 6 * MS);
            self.after(soon, Event::Strike { strike, node });
        }
    }

    fn other_set(&mut self, set: &[NodeId], members: &[NodeId]) -> Vec<NodeId> {
        let mut set = set.to_vec();
        let others: Vec<_> = members.iter().filter(|id| !set.contains(id)).copied().collect();
        match self.rng.below(6) {
            // Another primary among the same nodes.
            0 => {
                let first = self.rng.index(set.len());
                set.swap(0, first);
            }
            // The same primary with other nodes.
            1 if !others.is_empty() => {
                set.truncate(1);
                set.extend(others.into_iter().take(usize::from(self.scenario.replicas) - 1));
            }
            // Another node in the place of one.
            2 if !others.is_empty() => {
                let at = self.rng.index(set.len());
                set[at] = self.rng.pick(&others);
            }
            3 if !others.is_empty() => {
                let other = self.rng.pick(&others);
                let at = self.rng.index(set.len() + 1);
                set.insert(at, other);
            }
            4 if set.len() > 1 => drop(set.remove(self.rng.index(set.len()))),
            _ => {
                let mut all = members.to_vec();
                self.rng.shuffle(&mut all);
                let size = self.rng.between(1, usize::from(self.scenario.replicas).min(all.len()) as u64);
                all.truncate(size as usize);
                set = all;
            }
        }
        set
    }

    /// An operator restarts the nodes that were drained.
    pub fn restart_drained(&mut self) {
        for node in 0..self.nodes.len() {
            let machine = &self.nodes[node];
            let state = self.group.latest();
            let is_drained = state.health_of(machine.id).status == MemberStatus::Draining;
            if is_drained
                && machine
                    .process
                    .as_ref()
                    .is_some_and(|process| process.number == state.members[&machine.id].spec.process)
            {
                self.kill(node, false);
            }
        }
    }

    /// Nothing goes wrong any more.
    pub fn heal(&mut self) {
        self.say(format_args!("healed"));
        self.healed = true;
        if let Some(node) = self.lost_node.take() {
            self.after(MS, Event::Restart { node });
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].has_lost_log() {
                self.kill(node, false);
            }
        }
        for from in 0..self.nodes.len() {
            self.nodes[from].crash_in_turn = None;
            self.rejoin(from);
            for to in 0..self.nodes.len() {
                self.join(from, to);
            }
        }
    }
}
