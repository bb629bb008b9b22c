//! Nodes that half work: full, stalled and damaged disks, late maps, single broken links and each [`Defect`].
//!
//! A run first mixes these faults and checks safety. Then it leaves one node's faults on for good, and checks liveness: every slot must
//! take writes, and stay where it is. `CAROUSEL_SIM_HEALING_SEEDS` sets the number of seeds.

use carousel_cluster::controller::{self, Acks, Condition};
use carousel_cluster::planted::Bug;
use carousel_cluster::successor::Gap;
use carousel_protocol::SlotId;
use carousel_shard::slot::{FollowerState, Serve};

use super::disk::Disk;
use super::events::Event;
use super::links::TCP_TIMEOUT;
use super::plant::Plant;
use super::run::{Violation, catch_violation};
use super::scenario::{Fault, Logging, MS};
use super::world::World;
use super::{run_each, setting, silence_panics};

/// The delay of a late state: longer than a failover.
pub const LATE_MAP: u64 = 1_500 * MS;
const FAULTS_FOR: u64 = 6_000 * MS;
/// Long enough for the config leadership to move twice.
const SERVED_WITHIN: u64 = 25_000 * MS;
const STABLE_FOR: u64 = 5_000 * MS;

/// A fault that the pings of other nodes do not show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defect {
    LosesLongMessages,
    CannotDial,
    SlowSyncs,
}

impl World {
    pub fn can_dial(&self, from: usize, to: usize) -> bool {
        from == to || self.nodes[from].defect != Some(Defect::CannotDial)
    }

    pub fn loses_long_messages(&self, one: usize, other: usize) -> bool {
        one != other
            && [one, other].iter().any(|node| self.nodes[*node].defect == Some(Defect::LosesLongMessages))
    }

    pub fn are_linked(&self, one: usize, other: usize) -> bool {
        !self.blocked[one][other] && !self.blocked[other][one]
    }

    pub fn other_node(&mut self, node: usize) -> usize {
        (node + 1 + self.rng.index(self.nodes.len() - 1)) % self.nodes.len()
    }

    pub fn disk_fault(&self, node: usize) -> Option<controller::Fault> {
        self.nodes[node].disk_fault.filter(|(_, until)| self.now < *until).map(|(fault, _)| fault)
    }

    /// What a running node tells its controller.
    pub fn condition(&mut self, node: usize) -> Condition {
        let fault = self.disk_fault(node);
        let machine = &mut self.nodes[node];
        let is_behind = machine
            .process
            .iter_mut()
            .flat_map(|process| &mut process.seats)
            .any(|seat| seat.core.upkeep().copies_behind() > 0);
        let cores = machine.process.iter().flat_map(|process| &process.seats).map(|seat| &seat.core);
        let stalled = cores.flat_map(|core| core.primary.stalled_nodes(&core.config)).collect();
        let acks = Acks { stalled, is_slow: fault == Some(controller::Fault::DiskStalled) };
        Condition { fault, lacks_writes: !machine.disk.is_whole, is_behind, acks, ..Condition::default() }
    }

    pub fn block_disk(&mut self, node: usize, until: u64) {
        let fault = self.rng.pick(&[controller::Fault::DiskFull, controller::Fault::DiskStalled]);
        self.say(format_args!("n{node} has {fault:?}"));
        self.checks.counts.full_disks += u64::from(fault == controller::Fault::DiskFull);
        self.nodes[node].disk_fault = Some((fault, until));
    }

    /// One disk at a time, because more need an operator.
    pub fn damage_disk(&mut self, node: usize) {
        if self.nodes.iter().all(|machine| machine.disk.is_whole) {
            self.replace_disk(
                node,
                Disk { shards: self.nodes[node].disk.shards, gap: Gap::Damage, ..Disk::default() },
            );
        }
    }

    /// Gives a node faults that do not end. Returns whether that is a single link.
    fn break_for_good(&mut self, node: usize) -> bool {
        // Only seals wait for those syncs. If every record did, the simulated clients would time out.
        if self.scenario.logging == Logging::EverySecond && self.rng.one_in(2) {
            self.say(format_args!("the other nodes sync slowly"));
            self.nodes.iter_mut().for_each(|machine| machine.defect = Some(Defect::SlowSyncs));
        }
        let defect = self.rng.pick(&[Some(Defect::LosesLongMessages), Some(Defect::CannotDial), None, None]);
        self.nodes[node].defect = defect;
        if let Some(defect) = defect {
            self.say(format_args!("n{node} has {defect:?}"));
            if defect == Defect::CannotDial {
                self.reset_dialled(node);
            }
            return false;
        }
        let (links, has_bad_disk) =
            self.rng.pick(&[(0, true), (1, false), (1, false), (3, false), (2, true)]);
        for _ in 0..links {
            let other = self.other_node(node);
            (self.blocked[node][other], self.blocked[other][node]) =
                self.rng.pick(&[(true, true), (true, false), (false, true)]);
            self.say(format_args!("the link between n{node} and n{other} breaks for good"));
        }
        if has_bad_disk {
            self.block_disk(node, u64::MAX);
        }
        links == 1
    }

    /// Whether the slot's primary can commit, and these nodes know and reach it.
    fn is_served_to(&self, slot: SlotId, nodes: &[usize]) -> bool {
        let state = self.group.latest();
        let run = state.slots.run_of(slot).expect("every slot is placed");
        let primary = self.node_of(run.primary()).expect("simulated");
        let core = self.core_of(run.primary(), slot);
        let stores = |node: usize| self.are_linked(primary, node) && self.disk_fault(node).is_none();
        let followers = core.slot(slot).lead().into_iter().flat_map(|lead| &lead.followers);
        let replicas = followers.filter(|follower| {
            follower.state == FollowerState::InStep
                && self.is_connected(primary, slot, follower.peer)
                && self.node_of(follower.node).is_some_and(stores)
        });
        let knows = |node: usize| {
            self.core_of(self.nodes[node].id, slot)
                .cluster()
                .is_some_and(|own| own.slots.run_of(slot) == Some(run))
        };
        core.serve(slot) == Serve::Leading
            && stores(primary)
            && 1 + replicas.count() >= state.write_quorum.into()
            && nodes.iter().all(|node| self.are_linked(*node, primary) && knows(*node))
    }

    fn check_liveness(&mut self) {
        let faulty = self.rng.index(self.nodes.len());
        let is_one_link = self.break_for_good(faulty);
        let served: Vec<_> = (0..self.nodes.len()).filter(|node| *node != faulty || is_one_link).collect();
        let deadline = self.now + SERVED_WITHIN;
        let mut since = self.now;
        let mut writes = self.checks.counts.writes;
        while self.now < since + STABLE_FOR {
            self.run_for(50 * MS);
            if let Some(slot) = self.slots().into_iter().find(|slot| !self.is_served_to(*slot, &served)) {
                assert!(
                    self.now < deadline,
                    "n{faulty} is faulty, and a slot is not served: {}",
                    self.describe(slot)
                );
                since = self.now;
                writes = self.checks.counts.writes;
            }
        }
        assert!(self.checks.counts.writes > writes, "no write was acknowledged");
        self.nodes[faulty].disk_fault = None;
        self.nodes.iter_mut().for_each(|machine| machine.defect = None);
        self.run_for(TCP_TIMEOUT);
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), Violation> {
    use Fault::*;
    catch_violation(bug, || {
        let mut world = World::new(seed, Plant::Nothing, setting("CAROUSEL_SIM_TRACE").is_some());
        let scenario = &mut world.scenario;
        (scenario.nodes, scenario.replicas, scenario.write_quorum) =
            world.rng.pick(&[(3, 3, 2), (3, 3, 2), (5, 3, 2), (5, 5, 3)]);
        scenario.logging = world.rng.pick(&[Logging::EverySecond, Logging::Always]);
        scenario.phantoms = false;
        scenario.repair_delay_ms = 0;
        scenario.fault_ns = 300 * MS;
        scenario.think_ns = 80 * MS;
        scenario.faults = vec![
            (DamageDisk, 2),
            (BlockDisk, 3),
            (LateMaps, 5),
            (BreakLink, 3),
            (Kill, 2),
            (Pause, 5),
            (ChangeLeader, 1),
        ];
        world.needs_leader_links = true;
        world.begin_cluster();
        world.after(100 * MS, Event::Fault);
        world.run_for(FAULTS_FOR);
        world.heal();
        // Until the last of those faults has ended.
        world.run_for(FAULTS_FOR);
        world.check_liveness();
        world.heal();
        world.come_to_rest();
        world.check_content();
        assert!(world.group.latest().losses.is_empty(), "a recovery was lossy");
    })
}

#[test]
fn every_slot_takes_writes_while_one_node_stays_faulty() {
    silence_panics();
    let first = setting("CAROUSEL_SIM_FIRST").unwrap_or(1);
    let count = setting("CAROUSEL_SIM_HEALING_SEEDS").unwrap_or(12);
    let failed = run_each(first, count, 5, |seed| run(seed, None));
    let reports: Vec<_> = failed
        .iter()
        .map(|(seed, violation)| format!("seed {seed} at {} ms: {}", violation.ms, violation.what))
        .collect();
    assert!(reports.is_empty(), "{}", reports.join("\n"));
}

fn assert_found(bug: Bug, symptom: &str) {
    silence_panics();
    let shows = |violation: &Violation| violation.what.contains(symptom);
    let failed = run_each(1, 300, 1, |seed| run(seed, Some(bug)).err().filter(shows).map_or(Ok(()), Err));
    assert!(!failed.is_empty(), "{bug:?} is not found");
}

#[test]
#[ignore = "long: searches for a planted bug"]
fn an_unfit_primary_that_keeps_its_slots_is_found() {
    assert_found(Bug::UnfitPrimaryStays, "is not served");
}

#[test]
#[ignore = "long: searches for a planted bug"]
fn a_late_map_that_makes_a_primary_is_found() {
    assert_found(Bug::LateMapIsBelieved, "epochs only grow");
}
