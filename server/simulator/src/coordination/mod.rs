//! The workload of the `CO.*` commands, at N = 3 and W = 2, under the same faults as the other clients. One seed in
//! eight has W = 1, where a failover is announced as a loss and must revoke the sessions.
//!
//! A *site* is a lock, a list that the lock guards and a watched prefix, all in one slot. Its workers open sessions, take
//! the lock, write, pause and die. Requests are retried, duplicated and delayed. Wall clocks differ by seconds, so only
//! stored revisions can keep tokens growing.
//!
//! | module | job |
//! |---|---|
//! | `transport` | carries requests to the shards, and serves them as a connection does |
//! | `worker` | chooses requests, and checks sessions and counters |
//! | `ledger` | checks grants, and every committed state of a lock |
//! | `watcher` | checks events |

mod ledger;
mod tests;
mod transport;
mod watcher;
mod worker;

use std::collections::BTreeMap;

use carousel_cluster::config::ConfigCommand;
use carousel_cluster::planted::Bug;
use carousel_protocol::SlotId;
use carousel_protocol::resp::Reply;

use self::ledger::{Ledger, LockKind, Session};
use self::transport::{Attempt, Transport};
use self::watcher::Watcher;
use self::worker::Worker;
use super::events::{At, Event};
use super::plant::Plant;
use super::run::{Violation, catch_violation};
use super::scenario::{Fault, Logging, MS, tag_of};
use super::world::World;

const FAULTS_LAST: u64 = 8_000 * MS;
const WORKERS_PER_SITE: usize = 4;
const TTL_MS_MAX: u64 = 1_400;

/// How often each thing happened that a run is meant to exercise.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally(pub BTreeMap<&'static str, u64>);

impl Tally {
    /// Counts that something has happened.
    pub fn add(&mut self, what: &'static str, count: impl Into<u64>) {
        *self.0.entry(what).or_default() += count.into();
    }
}

/// A client with at most one request on its way.
#[derive(Clone, Copy, Debug)]
pub enum Actor {
    /// The worker with this index.
    Worker(usize),
    /// Pings the session with this index.
    Heartbeat(usize),
    /// Watches the site with this index.
    Watcher(usize),
}

/// An event of this workload.
#[derive(Clone, Debug)]
pub enum Step {
    /// A client begins its next request.
    Act(Actor),
    /// A client sends its request again, unless this attempt was answered.
    Retry { attempt: Attempt, node: Option<usize> },
    /// A request arrives at a node.
    Arrive { attempt: Attempt, node: usize, slot: SlotId, words: Vec<String> },
    /// A reply arrives at its client.
    Reply { attempt: Attempt, from: At, reply: Reply },
}

impl Step {
    /// The node that must be running for it to happen.
    pub fn node(&self) -> Option<usize> {
        match self {
            Self::Arrive { node, .. } => Some(*node),
            Self::Act(_) | Self::Retry { .. } | Self::Reply { .. } => None,
        }
    }
}

struct Site {
    slot: SlotId,
    /// The start of its keys, with the hash tag.
    name: String,
    ledger: Ledger,
    watcher: Watcher,
    /// Its workers write enough to overflow the history of events.
    is_bulky: bool,
    /// When a loss of writes was announced for its slot. Its keys prove nothing after that.
    lost_at: Option<u64>,
}

impl Site {
    fn key(&self, rest: impl std::fmt::Display) -> String {
        format!("{}{rest}", self.name)
    }
}

/// The state of the workload.
#[derive(Default)]
pub struct Coordination {
    sites: Vec<Site>,
    sessions: Vec<Session>,
    workers: Vec<Worker>,
    transport: Transport,
    tally: Tally,
    has_watchers: bool,
    /// All workers have died. The watchers go on.
    is_over: bool,
}

/// Runs a seed. Returns the hash of its trace, and what happened.
fn run(seed: u64, bug: Option<Bug>, print: bool) -> Result<(u64, Tally), Violation> {
    catch_violation(bug, || {
        let mut world = World::new(seed, Plant::Nothing, print);
        world.shape_for_coordination(bug);
        world.begin_cluster();
        world.run_for(100 * MS);
        for slot in world.scenario.hot_slots.clone() {
            world.add_site(slot);
        }
        world.after(100 * MS, Event::Fault);
        world.run_for(FAULTS_LAST);
        world.heal();
        // At the lowest bandwidth limit, a full history of events takes minutes to move.
        world.operate(ConfigCommand::SetBandwidth(0));
        world.come_to_rest();
        world.coordination.is_over = true;
        // Time for a delayed ping, one ttl on the slowest clock, and the watchers' last poll.
        world.run_for((TTL_MS_MAX + 1_200) * MS);
        world.come_to_rest();
        world.check_content();
        world.check_sites();
        let counts = world.checks.counts;
        let mut tally = world.coordination.tally;
        tally.add("crashes", counts.crashes);
        tally.add("partitions", counts.partitions);
        tally.add("hand-overs of slots", counts.hand_overs);
        (world.trace.hash(), tally)
    })
}

impl World {
    fn shape_for_coordination(&mut self, bug: Option<Bug>) {
        let write_quorum = if self.rng.one_in(8) && bug.is_none() { 1 } else { 2 };
        // The watchers would fail first, and hide whether the checks of tokens work.
        self.coordination.has_watchers = bug != Some(Bug::TokenReusedAfterFailover);
        let scenario = &mut self.scenario;
        (scenario.replicas, scenario.write_quorum, scenario.nodes) =
            (3, write_quorum, scenario.nodes.clamp(3, 5));
        scenario.clients = 0;
        scenario.phantoms = false;
        scenario.clock_skew_ms = 5_000;
        scenario.fault_ns = 2 * scenario.fault_ns + 100 * MS;
        scenario.hot_slots.truncate(2);
        scenario.faults.retain(|(fault, _)| !matches!(fault, Fault::SetQuorums | Fault::PhantomRegistration));
        if scenario.logging == Logging::Off {
            scenario.logging = Logging::EverySecond;
        }
        if bug.is_some() {
            scenario.faults = vec![(Fault::Isolate, 3), (Fault::Kill, 2), (Fault::Plan, 1)];
        }
    }

    fn add_site(&mut self, slot: SlotId) {
        let site = self.coordination.sites.len();
        let kinds = [LockKind::Mutex, LockKind::Mutex, LockKind::ReadWrite, LockKind::Semaphore];
        self.coordination.sites.push(Site {
            slot,
            name: format!("{{{}}}site{site}/", tag_of(slot)),
            ledger: Ledger::new(self.rng.pick(&kinds)),
            watcher: Watcher::default(),
            is_bulky: self.rng.one_in(6),
            lost_at: None,
        });
        if self.coordination.has_watchers {
            self.act_later(Actor::Watcher(site), 20 * MS);
        }
        for _ in 0..WORKERS_PER_SITE {
            self.act_later(Actor::Worker(self.coordination.workers.len()), 20 * MS);
            self.coordination.workers.push(Worker::new(site));
        }
    }

    /// A loss was announced for these slots. Their sites are replaced, and their sessions must have ended.
    pub fn lose_sites(&mut self, slots: &[SlotId]) {
        for index in 0..self.coordination.sites.len() {
            let site = &mut self.coordination.sites[index];
            if site.lost_at.is_none() && slots.contains(&site.slot) {
                site.lost_at = Some(self.now);
                let slot = site.slot;
                self.add_site(slot);
                self.coordination.sites.last_mut().expect("just added").ledger.follows_loss = true;
            }
        }
    }

    fn act_later(&mut self, actor: Actor, delay: u64) {
        self.after(delay, Event::Coordination(Step::Act(actor)));
    }

    /// Handles an event of this workload.
    pub fn coordinate(&mut self, step: Step) {
        match step {
            Step::Act(Actor::Worker(worker)) => self.work(worker),
            Step::Act(Actor::Heartbeat(session)) => self.ping(session),
            Step::Act(Actor::Watcher(site)) => self.poll_events(site),
            Step::Retry { attempt, node } => self.retry(attempt, node),
            Step::Arrive { attempt, node, slot, words } => self.arrive(attempt, node, slot, &words),
            Step::Reply { attempt, from, reply } => self.receive(attempt, from, reply),
        }
    }

    /// After all clients have been dead for a ttl: their locks and keys are gone, and their writes are there.
    fn check_sites(&mut self) {
        for index in 0..self.coordination.sites.len() {
            let site = &self.coordination.sites[index];
            if site.lost_at.is_some() {
                continue;
            }
            let slot = site.slot;
            let name = site.name.clone();
            let lock = self.read_at_rest(slot, &format!("CO.GET {name}lock"));
            assert_eq!(list(&list(&lock)[1]), [], "{name}lock outlives its dead clients");
            let members = self.read_at_rest(slot, &format!("CO.GET {name}watched/member/ PREFIX"));
            assert_eq!(list(&list(&members)[1]), [], "ephemeral keys of {name} outlive their dead clients");
            let guarded = self.read_at_rest(slot, &format!("LRANGE {name}guarded 0 -1"));
            let watched = self.read_at_rest(slot, &format!("CO.GET {name}watched/ PREFIX"));
            let site = &self.coordination.sites[index];
            site.ledger.check_guarded(&guarded);
            site.watcher.check_complete(&watched, &mut self.coordination.tally);
            self.check_counters(index);
        }
    }
}

/// The items of an array.
pub fn list(reply: &Reply) -> &[Reply] {
    reply.as_array().unwrap_or_else(|| panic!("{reply:?} is not an array"))
}

/// The value of an integer.
pub fn number(reply: &Reply) -> i64 {
    reply.as_integer().unwrap_or_else(|| panic!("{reply:?} is not an integer"))
}

/// The text of a string.
pub fn text(reply: &Reply) -> &str {
    reply.as_str().unwrap_or_else(|| panic!("{reply:?} is not a string"))
}
