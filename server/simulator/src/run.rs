//! Runs a seed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use carousel_cluster::config::{ConfigCommand, LEASE_MS_DEFAULT};
use carousel_cluster::planted::Bug;
use carousel_store::Type;

use super::checks::Counts;
use super::events::Event;
use super::indexes::Indexing;
use super::plant::Plant;
use super::scenario::MS;
use super::world::{PROGRESS, World};

/// Virtual time from the last fault within which everything must be served, moved and equal.
const REST_WITHIN: u64 = 90_000 * MS;

/// What a run leaves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// Hash of all that happened.
    pub hash: u64,
    /// Steps, those after the last fault included.
    pub steps: u64,
    /// Virtual milliseconds.
    pub ms: u64,
    /// How much happened.
    pub counts: Counts,
}

/// What a check or an assertion of the code under test said, and when.
#[derive(Clone, Debug)]
pub struct Violation {
    /// What it said.
    pub what: String,
    /// In which step.
    pub step: u64,
    /// At which virtual millisecond.
    pub ms: u64,
}

/// Runs a seed with faults for that many steps, then without until everything is at rest.
pub fn run(seed: u64, steps: u64, plant: Plant, print: bool) -> Result<Outcome, Violation> {
    let core = match plant {
        Plant::Core(bug) => Some(bug),
        _ => None,
    };
    catch_violation(core, || run_world(&mut World::new(seed, plant, print), steps))
}

/// As [`run`], in the scenario that a planted bug gets, but without that bug.
pub fn run_without_bug(seed: u64, steps: u64, plant: Plant) -> Result<Outcome, Violation> {
    catch_violation(None, || {
        let mut world = World::new(seed, plant, false);
        world.plant = Plant::Nothing;
        run_world(&mut world, steps)
    })
}

/// As [`run`], with hand-overs that are asked of primaries in the place of operators' plans.
pub fn run_with_requests(seed: u64, steps: u64) -> Result<Outcome, Violation> {
    catch_violation(None, || {
        let mut world = World::new(seed, Plant::Nothing, false);
        world.moves_by_request = true;
        run_world(&mut world, steps)
    })
}

/// As [`run`], with writes of JSON and probabilistic values. Returns how many copies of such values exist in the end,
/// how many documents the indexes have, and how often a copy has caught up from a log.
pub fn run_with_extensions(seed: u64, steps: u64) -> Result<[u64; 3], Violation> {
    catch_violation(None, || {
        let mut world = World::new(seed, Plant::Nothing, false);
        world.uses_extensions = true;
        run_world(&mut world, steps);
        let seats =
            world.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.seats);
        let tables =
            seats.flat_map(|seat| seat.core.tables.slots().flat_map(|slot| seat.core.tables.tables_of(slot)));
        let values = tables
            .flat_map(|(_, table)| table.iter())
            .filter(|entry| matches!(entry.type_of(), Type::Extension(_)));
        [values.count() as u64, world.indexed_documents, world.checks.counts.log_catch_ups]
    })
}

/// Runs a simulation with the bug planted, and turns a panic into a violation.
pub fn catch_violation<T>(bug: Option<Bug>, simulate: impl FnOnce() -> T) -> Result<T, Violation> {
    PROGRESS.set((0, 0));
    carousel_cluster::planted::plant(bug);
    let result = catch_unwind(AssertUnwindSafe(simulate));
    carousel_cluster::planted::plant(None);
    result.map_err(|panic| {
        let what = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()))
            .unwrap_or_default();
        let (step, now) = PROGRESS.get();
        Violation { what, step, ms: now / MS }
    })
}

/// Runs a world with faults for that many steps, then without until everything is at rest.
pub fn run_world(world: &mut World, steps: u64) -> Outcome {
    world.begin_cluster();
    world.after(100 * MS, Event::Fault);
    let mut taken = 0;
    let mut indexing = world.uses_extensions.then(Indexing::new);
    while taken < steps {
        let event = world.next().expect("ticks never end");
        world.happen(event);
        taken += 1;
        indexing.iter_mut().filter(|_| taken % 100 == 0).for_each(|indexing| indexing.work(world));
    }
    world.heal();
    taken += world.come_to_rest_with(|world| indexing.iter_mut().for_each(|indexing| indexing.work(world)));
    world.check_content();
    world.indexed_documents = indexing.map_or(0, |mut indexing| indexing.check(world));
    let last = world.rng.next();
    world.trace.fold(&[last, world.checks.counts.requests]);
    Outcome { hash: world.trace.hash(), steps: taken, ms: world.now / MS, counts: world.checks.counts }
}

/// Kills one node of a healthy cluster of three with the default settings. Returns the time until every slot takes
/// writes again, and whether the node was the config leader.
pub fn time_failover(seed: u64) -> (u64, bool) {
    let mut world = World::new(seed, Plant::Nothing, false);
    let scenario = &mut world.scenario;
    scenario.nodes = 3;
    scenario.replicas = 3;
    scenario.write_quorum = 2;
    scenario.lease_ms = LEASE_MS_DEFAULT;
    scenario.phantoms = false;
    scenario.limits = Default::default();
    world.healed = true;
    world.begin_cluster();
    let killed_at = world.rng.between(2_500 * MS, 3_000 * MS);
    while world.now < killed_at {
        let event = world.next().expect("ticks never end");
        world.happen(event);
    }
    let node = world.rng.index(3);
    let was_leader = world.election.leader.is_some_and(|leader| leader.0 == node);
    world.kill(node, false);
    while !world.is_writable() && world.now < killed_at + REST_WITHIN {
        match world.next().expect("ticks never end") {
            Event::Restart { .. } => {}
            event => world.happen(event),
        }
    }
    (world.now - killed_at, was_leader)
}

impl World {
    /// Runs without faults until everything is at rest. Returns the number of steps.
    pub fn come_to_rest(&mut self) -> u64 {
        self.come_to_rest_with(|_| {})
    }

    /// As [`Self::come_to_rest`], and does `work` before each check.
    pub fn come_to_rest_with(&mut self, mut work: impl FnMut(&mut Self)) -> u64 {
        let mut taken = 0;
        let deadline = self.now + REST_WITHIN;
        self.after(100 * MS, Event::CheckRest);
        let mut finishing = false;
        let mut lifts_limit_at = Some(self.now + REST_WITHIN / 2);
        loop {
            let event = self.next().expect("ticks never end");
            taken += 1;
            if !matches!(event, Event::CheckRest) {
                self.happen(event);
                continue;
            }
            if !finishing {
                finishing = true;
                self.finish_clients();
            }
            // A move of many copies may need more time than that at the lowest limit.
            if lifts_limit_at.take_if(|at| self.now >= *at).is_some() {
                self.operate(ConfigCommand::SetBandwidth(0));
            }
            self.restart_drained();
            work(self);
            match self.at_rest() {
                Ok(()) => return taken,
                Err(why) => assert!(self.now < deadline, "no rest after all faults have ended: {why}"),
            }
            // Not in step with the ticks: while clients write, a replica may have all records only just after one.
            self.after(47 * MS, Event::CheckRest);
        }
    }

    /// Runs for so many virtual nanoseconds.
    pub fn run_for(&mut self, duration_ns: u64) {
        let until = self.now + duration_ns;
        while self.now < until {
            let event = self.next().expect("ticks never end");
            self.happen(event);
        }
    }

    /// Starts the nodes, their cluster and the clients.
    pub fn begin_cluster(&mut self) {
        self.say(format_args!("{:?}", self.scenario));
        for _ in 0..self.scenario.nodes {
            let node = self.add_node();
            self.start(node);
        }
        self.create_cluster();
        self.create_clients();
        self.after(10 * MS, Event::WatchLeader);
    }

    /// The node that must be running for an event to happen now.
    fn node_of_event(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Turn(at)
            | Event::Synced(at)
            | Event::LogRead(at, _)
            | Event::Tick(at)
            | Event::SyncTick(at)
            | Event::Deadline(at)
            | Event::LazyFrames(at, _)
            | Event::Dial { at, .. }
            | Event::Map { at, .. } => Some(at.node),
            Event::Open(conn) => self.node_at(*conn, super::links::Side::Acceptor),
            Event::Bytes { conn, to, .. } | Event::Unstall { conn, to } => self.node_at(*conn, *to),
            Event::Closed { conn, at } => self.node_at(*conn, *at),
            Event::Learn { node, .. }
            | Event::Control { node, .. }
            | Event::Wake { node, .. }
            | Event::Confirmed { node, .. }
            | Event::Request { node, .. } => Some(*node),
            Event::RenewAsked { call, .. } | Event::SealAsked { call, .. } => Some(call.to),
            Event::Coordination(step) => step.node(),
            Event::Bank(event) => event.node(),
            Event::Apply { .. }
            | Event::Answer { .. }
            | Event::GiveUp { .. }
            | Event::WatchLeader
            | Event::Heartbeat { .. }
            | Event::Issue { .. }
            | Event::Reply { .. }
            | Event::Broken { .. }
            | Event::Resend { .. }
            | Event::OutOfTime { .. }
            | Event::Fault
            | Event::Strike { .. }
            | Event::Kill { .. }
            | Event::Restart { .. }
            | Event::Cut { .. }
            | Event::Join { .. }
            | Event::Rejoin { .. }
            | Event::CheckRest => None,
        }
    }

    fn happen(&mut self, event: Event) {
        if let Some(node) = self.node_of_event(&event)
            && self.nodes[node].paused_until > self.now
        {
            let until = self.nodes[node].paused_until;
            return self.defer(until, event);
        }
        match event {
            Event::Turn(at) => self.turn(at),
            Event::Synced(at) => self.sync_ended(at),
            Event::LogRead(at, asked) => self.read_log(at, asked),
            Event::Tick(at) => self.tick(at),
            Event::SyncTick(at) => self.sync_tick(at),
            Event::Deadline(at) => self.wake_waiting(at),
            Event::LazyFrames(at, due_ns) => self.release_lazy_frames(at, due_ns),
            Event::Dial { at, peer, to, shard } => self.dial(at, peer, to, shard),
            Event::Open(conn) => self.open(conn),
            Event::Bytes { conn, to, bytes } => self.bytes(conn, to, bytes),
            Event::Unstall { conn, to } => self.unstall(conn, to),
            Event::Closed { conn, at } => self.closed(conn, at),
            Event::Apply { proposal, command } => self.apply(proposal, &command),
            Event::Answer { proposal, reply } => self.answer(proposal, reply),
            Event::GiveUp { proposal } => self.give_up(proposal),
            Event::Learn { node, version } => self.learn(node, version),
            Event::Map { at, version, registered } => self.map(at, version, registered),
            Event::Control { node, life, event } => self.control(node, life, event),
            Event::Wake { node, life, wake_ns } => self.wake(node, life, wake_ns),
            Event::WatchLeader => self.watch_leader(),
            Event::Heartbeat { node, life, term, began } => self.heartbeat(node, life, term, began),
            Event::Confirmed { node, life, term, version } => self.confirmed(node, life, term, version),
            Event::RenewAsked { call, sent_ns, renewal } => self.renew_asked(call, sent_ns, renewal),
            Event::SealAsked { call, epoch, slots } => self.seal_asked(call, epoch, &slots),
            Event::Issue { client } => self.issue(client),
            Event::Request { client, attempt, node } => self.request(client, attempt, node),
            Event::Reply { client, attempt, reply } => self.replied(client, attempt, &reply),
            Event::Broken { client, attempt, executed } => self.broken(client, attempt, executed),
            Event::Resend { client, attempt, node } => self.resend(client, attempt, node),
            Event::OutOfTime { client, attempt } => self.out_of_time(client, attempt),
            Event::Coordination(step) => self.coordinate(step),
            Event::Bank(event) => self.handle_bank_event(*event),
            Event::Fault => self.fault(),
            Event::Strike { strike, node } => self.strike(strike, node),
            Event::Kill { node } if self.healed => self.say(format_args!("n{node} is spared")),
            Event::Kill { node } => self.kill(node, false),
            Event::Restart { node } => {
                if self.nodes[node].process.is_none() && self.lost_node != Some(node) {
                    self.start(node);
                }
            }
            Event::Cut { from, to } => self.cut(from, to),
            Event::Join { from, to } => self.join(from, to),
            Event::Rejoin { node } => self.rejoin(node),
            Event::CheckRest => unreachable!("looked at by the loop"),
        }
    }
}
