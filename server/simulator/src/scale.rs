//! Leases and map changes in a large cluster: the production controllers and planner, without shards.
//!
//! A message takes 0.1 to 0.5 ms and a commit of the config group 5 ms. Work takes no simulated time, so the processor time of the
//! leader's controller is measured separately. `-- --nocapture` prints the figures.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use carousel_cluster::config::{ClusterState, ConfigCommand, MemberChange, MemberSpec, PEER_VERSION, apply};
use carousel_cluster::controller::{
    Action, Controller, Event, Leadership, LocalNode, Purpose, ReadyChange, SealReply, SlotReport, Ticket,
};
use carousel_cluster::moves;
use carousel_cluster::placement::{PlacementMember, initial_placement};
use carousel_protocol::{Incarnation, NodeId, Position, Seq, SlotRun};

use super::random::Rng;

const MS: u64 = 1_000_000;
const LEASE_MS: u32 = 600;
const COMMIT_NS: u64 = 5 * MS;
/// From the death of the config group's leader to the election of the next one, if its port does not refuse connections.
const ELECTION_NS: u64 = 750 * MS;

enum Message {
    Event(usize, Event),
    /// A timer of a controller. Only the one that it last asked for counts.
    Timer(usize),
    Commit(Option<(usize, Purpose)>, ConfigCommand),
}

struct Node {
    local: LocalNode,
    controller: Controller,
    is_up: bool,
    timer_ns: u64,
    lease_until_ns: u64,
}

/// What happened during one phase.
#[derive(Default, Debug)]
struct Tally {
    renewals: u64,
    rounds: u64,
    entries: u64,
    entry_bytes: usize,
    /// The longest time for which a running node had no lease.
    lease_gap_ms: u64,
    /// Real time in the leader's controller.
    leader_time: Duration,
    /// Real time to apply the entries and copy the state, which every node spends.
    apply_time: Duration,
}

struct Cluster {
    nodes: Vec<Node>,
    leader: usize,
    state: Arc<ClusterState>,
    now_ns: u64,
    queue: BTreeMap<(u64, u64), Message>,
    last_id: u64,
    /// Who waits for the answer to a renewal, and when it sent that.
    calls: BTreeMap<Ticket, (usize, u64)>,
    random: Rng,
    tally: Tally,
}

fn spec(n: usize) -> MemberSpec {
    let mut id = [1; 20];
    id[..2].copy_from_slice(&(n as u16).to_be_bytes());
    let host = format!("node-{n}");
    let zone = String::new();
    MemberSpec { id: NodeId(id), host, port: 7000, peer_port: 17000, shards: 1, weight: 1, zone, process: 1 }
}

fn number(id: NodeId) -> usize {
    u16::from_be_bytes([id.0[0], id.0[1]]).into()
}

impl Cluster {
    fn new(size: usize) -> Self {
        let members: Vec<_> = (0..size).map(spec).collect();
        let placed = |spec: &MemberSpec| PlacementMember { id: spec.id, weight: 1, zone: String::new() };
        let slots = initial_placement(&members.iter().map(placed).collect::<Vec<_>>(), 3);
        let mut state = ClusterState::default();
        let cluster_id = NodeId([9; 20]);
        let create = ConfigCommand::CreateVersioned {
            cluster_id,
            members,
            slots,
            replicas: 3,
            write_quorum: 2,
            hash_seed: 1,
            peer_version: PEER_VERSION,
        };
        apply(&mut state, &create);
        for n in 0..size {
            let node = spec(n).id;
            let incarnation = Incarnation(1);
            apply(
                &mut state,
                &ConfigCommand::Announce { node, incarnation, lease_ms: LEASE_MS, replica_port: 0 },
            );
        }
        let mut cluster = Self {
            nodes: Vec::new(),
            leader: 0,
            state: Arc::new(state),
            now_ns: 0,
            queue: BTreeMap::new(),
            last_id: 0,
            calls: BTreeMap::new(),
            random: Rng::new(1),
            tally: Tally::default(),
        };
        cluster.send(
            0,
            Message::Event(
                0,
                Event::Leadership(Some(Leadership { term: 1, predecessor_silent_since_ns: 0 })),
            ),
        );
        (0..size).for_each(|_| cluster.start_node());
        cluster.run_for(300 * MS);
        cluster
    }

    fn start_node(&mut self) {
        let n = self.nodes.len();
        let local = LocalNode {
            spec: spec(n),
            lease_ms: LEASE_MS,
            replica_port: 0,
            tls_port: 0,
            shard_ports: None,
            hostname: String::new(),
            repair_delay_ms: 0,
            failed_shards: Vec::new(),
            condition: Default::default(),
        };
        let controller = Controller::new(self.state.clone());
        self.nodes.push(Node {
            local,
            controller,
            is_up: true,
            timer_ns: u64::MAX,
            lease_until_ns: u64::MAX,
        });
        let start_ns = self.random.below(150 * MS);
        self.send(start_ns, Message::Event(n, Event::Leader(Some(spec(self.leader).id))));
    }

    fn send(&mut self, delay_ns: u64, message: Message) {
        self.last_id += 1;
        self.queue.insert((self.now_ns + delay_ns, self.last_id), message);
    }

    /// Delivers an event after `hops` trips over the network.
    fn tell(&mut self, to: usize, hops: u64, event: Event) {
        let delay_ns = hops * self.random.between(MS / 10, MS / 2);
        self.send(delay_ns, Message::Event(to, event));
    }

    fn step(&mut self, n: usize, event: Event) {
        let node = &mut self.nodes[n];
        let mut actions = Vec::new();
        let began = Instant::now();
        if !node.is_up {
            return;
        }
        node.controller.step(self.now_ns, &node.local, event, &mut actions);
        if n == self.leader {
            self.tally.leader_time += began.elapsed();
        }
        let wake_ns = node.controller.wake_ns();
        if std::mem::replace(&mut node.timer_ns, wake_ns) != wake_ns && wake_ns != u64::MAX {
            self.send(wake_ns - self.now_ns, Message::Timer(n));
        }
        actions.into_iter().for_each(|action| self.perform(n, action));
    }

    fn perform(&mut self, n: usize, action: Action) {
        match action {
            Action::Propose { purpose, command } => {
                self.send(COMMIT_NS, Message::Commit(Some((n, purpose)), command))
            }
            Action::ConfirmLeader { term } => {
                self.tally.rounds += 1;
                self.tell(n, 2, Event::LeaderConfirmed { term, is_confirmed: true });
            }
            Action::Renew { to, sent_ns, renewal } => {
                self.tally.renewals += 1;
                let ticket = Ticket(self.last_id);
                self.calls.insert(ticket, (n, sent_ns));
                self.tell(number(to), 1, Event::Renewal { ticket, renewal });
            }
            Action::Answer { ticket, grant } => {
                let (to, sent_ns) = self.calls.remove(&ticket).unwrap();
                grant.into_iter().for_each(|grant| self.tell(to, 1, Event::Granted { sent_ns, grant }));
            }
            Action::Lease { until_ns, .. } => {
                let ended_ns = std::mem::replace(&mut self.nodes[n].lease_until_ns, until_ns);
                self.tally.lease_gap_ms =
                    self.tally.lease_gap_ms.max(self.now_ns.saturating_sub(ended_ns) / MS);
            }
            Action::Seal { node, epoch, slots } => {
                let report = |slot| {
                    let copy = Position { epoch: self.state.slots.run_of(slot).unwrap().epoch, seq: Seq(1) };
                    SlotReport { slot, copy: Some(copy), whole: true }
                };
                let reports = slots.iter().flat_map(|range| range.slots()).map(report).collect();
                let reply = self.nodes[number(node)].is_up.then_some(SealReply {
                    incarnation: Incarnation(1),
                    reports,
                    gap: Default::default(),
                });
                self.tell(n, 2, Event::Sealed { node, epoch, reply });
            }
            Action::Register { .. } | Action::Resign { .. } | Action::ChangeRefused { .. } => {
                panic!("unexpected: {action:?}")
            }
        }
    }

    fn commit(&mut self, proposer: Option<(usize, Purpose)>, command: &ConfigCommand) {
        let began = Instant::now();
        let mut state = ClusterState::clone(&self.state);
        let outcome = Ok(apply(&mut state, command));
        self.tally.apply_time += began.elapsed();
        self.tally.entries += 1;
        self.tally.entry_bytes += postcard::to_stdvec(command).unwrap().len();
        self.state = Arc::new(state);
        (0..self.nodes.len()).for_each(|n| self.tell(n, 1, Event::State(self.state.clone())));
        if let Some((n, purpose)) = proposer {
            self.send(MS, Message::Event(n, Event::Proposed { purpose, outcome }));
        }
    }

    /// Runs until `is_done`. Returns the simulated milliseconds that this took.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> u64 {
        let began_ns = self.now_ns;
        while !is_done(self) {
            assert!(self.now_ns < began_ns + 30_000 * MS, "it never happened");
            self.run_for(10 * MS);
        }
        (self.now_ns - began_ns) / MS
    }

    fn run_for(&mut self, ns: u64) {
        let end_ns = self.now_ns + ns;
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end_ns) {
            let ((at_ns, _), message) = next.remove_entry();
            self.now_ns = at_ns;
            match message {
                Message::Event(n, event) => self.step(n, event),
                Message::Timer(n) if self.nodes[n].timer_ns == at_ns => self.step(n, Event::Tick),
                Message::Timer(_) => {}
                Message::Commit(proposer, command) => self.commit(proposer, &command),
            }
        }
        self.now_ns = end_ns;
    }

    /// Runs a phase, which returns its length in milliseconds, and prints its figures.
    fn phase(&mut self, name: &str, run: impl FnOnce(&mut Self) -> u64) -> (u64, Tally) {
        self.tally = Tally::default();
        let ms = run(self);
        let tally = std::mem::take(&mut self.tally);
        eprintln!("{} nodes, {name}: {ms} ms, {tally:.1?}", self.nodes.len());
        (ms, tally)
    }

    fn await_failover(&mut self, dead: usize) -> u64 {
        let is_served = |run: &SlotRun| !run.recovering && number(run.primary()) != dead;
        self.run_until(|cluster| cluster.state.slots.runs().iter().all(is_served))
    }

    /// Adds a node. Every primary has its slots ready for the new map at the same moment, which is the worst case.
    fn grow(&mut self) -> u64 {
        let change = MemberChange::Add(spec(self.nodes.len()));
        let began = Instant::now();
        let targets = moves::for_change(&self.state, &change, &BTreeSet::new()).unwrap().targets;
        eprintln!(
            "{} slots planned in {:.1?}",
            targets.iter().map(SlotRun::len).sum::<usize>(),
            began.elapsed()
        );
        let mut ready = BTreeMap::<usize, Vec<ReadyChange>>::new();
        for (slot, replicas) in
            targets.iter().flat_map(|run| run.slots().map(|slot| (slot, run.replicas.clone())))
        {
            let run = self.state.slots.run_of(slot).unwrap();
            let incarnations = vec![Incarnation(1); replicas.len()];
            ready.entry(number(run.primary())).or_default().push(ReadyChange {
                slot,
                epoch: run.epoch,
                replicas,
                incarnations,
            });
        }
        self.commit(None, &ConfigCommand::ChangeMembers { change, replaces: None, targets });
        assert!(self.state.plan.is_some());
        self.start_node();
        ready.into_iter().for_each(|(n, changes)| self.tell(n, 2, Event::Changes(changes)));
        self.run_until(|cluster| cluster.state.plan.is_none())
    }

    /// Kills the config group's leader. Node 1 succeeds it.
    fn kill_leader(&mut self) -> u64 {
        let dead = self.leader;
        let predecessor_silent_since_ns = self.now_ns;
        self.nodes[dead].is_up = false;
        self.run_for(ELECTION_NS);
        self.leader = 1;
        self.step(1, Event::Unreachable([spec(dead).id].into()));
        self.step(1, Event::Leadership(Some(Leadership { term: 2, predecessor_silent_since_ns })));
        (0..self.nodes.len()).for_each(|n| self.tell(n, 1, Event::Leader(Some(spec(1).id))));
        ELECTION_NS / MS + self.await_failover(dead)
    }
}

#[test]
fn leases_hold_and_failover_takes_as_long_with_1000_nodes_as_with_30() {
    for size in [30, 100, 1_000] {
        let mut cluster = Cluster::new(size);
        let (_, idle) = cluster.phase("idle", |cluster| {
            cluster.run_for(1_000 * MS);
            1_000
        });
        assert_eq!((idle.entries, idle.lease_gap_ms), (0, 0));
        assert!(idle.renewals >= 6 * size as u64 && idle.rounds <= 51, "renewals share rounds: {idle:?}");

        let (_, growth) = cluster.phase("a node is added", Cluster::grow);
        assert!(growth.lease_gap_ms == 0 && growth.entries <= size as u64 + 3, "{growth:?}");
        eprintln!(
            "state: {} runs, {} bytes",
            cluster.state.slots.runs().len(),
            postcard::to_stdvec(&cluster.state.slots).unwrap().len()
        );

        let (ms, death) = cluster.phase("a node dies", |cluster| {
            cluster.nodes[7].is_up = false;
            cluster.await_failover(7)
        });
        assert!(ms <= 800 && death.lease_gap_ms == 0 && death.entries <= 4, "{ms} ms, {death:?}");

        let (ms, death) = cluster.phase("the leader dies", Cluster::kill_leader);
        assert!(ms <= 1_500 && death.lease_gap_ms <= 400, "{ms} ms, {death:?}");
        cluster.run_for(1_000 * MS);
        let inactive: Vec<_> = (0..=size).filter(|n| !cluster.state.is_active(spec(*n).id)).collect();
        assert_eq!(inactive, [0, 7], "no running node is suspected");
    }
}
