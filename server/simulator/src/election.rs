//! The config group's leadership. Raft is not simulated, only what it guarantees: one leader per term, and no successful
//! heartbeat round for a leader once a later one has been elected. An old leader learns of that late.

use super::healing::LATE_MAP;
use carousel_cluster::controller::{self, Leadership};

use super::events::{Event, Life};
use super::scenario::MS;
use super::world::World;

/// How often the voters look at their leader.
const WATCH: u64 = 50 * MS;
/// How long a leader is silent before another is elected.
pub const ELECTION: u64 = 400 * MS;

/// See the module.
#[derive(Default)]
pub struct Election {
    /// The leader of the latest term.
    pub leader: Option<(usize, Life)>,
    term: u64,
    /// When it was last seen to work.
    heard: u64,
    /// When the latest successful heartbeat round of any leader began.
    confirmed: u64,
}

impl World {
    /// Whether a node can exchange messages with a majority of the voters.
    pub fn reaches_group(&self, node: usize) -> bool {
        let is_linked = |other: usize| {
            other != node
                && !self.blocked[node][other]
                && !self.blocked[other][node]
                && self.can_dial(node, other)
        };
        let needed = if self.needs_leader_links { self.nodes.len() / 2 } else { 1 };
        self.nodes[node].reaches_group
            && (0..self.nodes.len()).filter(|other| is_linked(*other)).count() >= needed
    }

    /// Whether the leader's entries reach a node, and its proposals the leader.
    pub fn follows_group(&self, node: usize) -> bool {
        match self.election.leader.filter(|_| self.needs_leader_links) {
            Some((leader, _)) => self.reaches_group(leader) && self.are_linked(node, leader),
            None => self.reaches_group(node),
        }
    }

    /// A leader makes way for a better one.
    pub fn resign(&mut self, node: usize, successors: &[carousel_protocol::NodeId]) {
        if self.election.leader.is_some_and(|leader| leader.0 == node) {
            let successor = self.rng.pick(successors);
            if let Some(successor) = self.node_of(successor) {
                self.elect(successor);
            }
        }
    }

    /// The process on a node, if it could lead.
    fn candidate(&self, node: usize) -> Option<(usize, Life)> {
        let machine = &self.nodes[node];
        let reaches = self.reaches_group(node);
        let process = machine.process.as_ref().filter(|_| reaches && machine.paused_until <= self.now)?;
        self.group.state(process.view).members.contains_key(&machine.id).then_some((node, process.life))
    }

    /// Elects a node, if it can lead.
    pub fn elect(&mut self, node: usize) {
        let Some((node, life)) = self.candidate(node) else { return };
        let election = &mut self.election;
        (election.leader, election.term, election.heard) = (Some((node, life)), election.term + 1, self.now);
        // The earliest time that the config group could prove, so that a wait which is too short shows.
        let predecessor_silent_since_ns = self.nodes[node].clock.reading(election.confirmed);
        let leadership = Leadership { term: election.term, predecessor_silent_since_ns };
        self.say(format_args!("n{node} leads the config group in term {}", leadership.term));
        self.control(node, life, controller::Event::Leadership(Some(leadership)));
    }

    /// Replaces a silent leader, and lets processes learn who leads.
    pub fn watch_leader(&mut self) {
        self.after(WATCH, Event::WatchLeader);
        if self.election.leader.is_some_and(|leader| self.candidate(leader.0) == Some(leader)) {
            self.election.heard = self.now;
        } else if self.election.leader.is_none() || self.now >= self.election.heard + ELECTION {
            let first = self.rng.index(self.nodes.len());
            let count = self.nodes.len();
            let candidate = (0..count).find_map(|offset| self.candidate((first + offset) % count));
            candidate.into_iter().for_each(|(node, _)| self.elect(node));
        }
        let Some((leader, leader_life)) = self.election.leader else { return };
        for node in 0..self.nodes.len() {
            let is_told = self.needs_leader_links
                && self.follows_group(node)
                && self.nodes[node].paused_until <= self.now;
            let told =
                self.nodes[node].process.as_ref().filter(|_| is_told).map(|process| (node, process.life));
            let Some((node, life)) = self.candidate(node).or(told) else { continue };
            if is_told
                && self.now > self.nodes[node].late_maps_until + LATE_MAP
                && self.nodes[node]
                    .process
                    .as_ref()
                    .is_some_and(|process| process.view < self.group.latest_version())
            {
                self.learn(node, self.group.latest_version());
            }
            let term = self.election.term;
            let is_late = !self.healed && self.rng.one_in(3);
            let process = self.process(node, life).expect("a candidate is alive");
            if !is_late && std::mem::replace(&mut process.term, term) != term {
                if (node, life) != (leader, leader_life) {
                    self.control(node, life, controller::Event::Leadership(None));
                }
                self.control(node, life, controller::Event::Leader(Some(self.nodes[leader].id)));
            }
        }
    }

    /// A heartbeat round that began at `began` reaches the voters.
    pub fn heartbeat(&mut self, node: usize, life: Life, term: u64, began: u64) {
        if term == self.election.term && self.reaches_group(node) {
            self.election.confirmed = self.election.confirmed.max(began);
            let delay = self.delay();
            let version = self.group.latest_version();
            self.after(delay, Event::Confirmed { node, life, term, version });
        } else {
            let event = controller::Event::LeaderConfirmed { term, is_confirmed: false };
            self.after(60 * MS, Event::Control { node, life, event });
        }
    }

    /// A leader learns that it was confirmed, after it has applied everything that was committed before.
    pub fn confirmed(&mut self, node: usize, life: Life, term: u64, version: u64) {
        if self.process(node, life).is_some_and(|process| process.view < version) {
            self.adopt_state(node, version);
        }
        self.control(node, life, controller::Event::LeaderConfirmed { term, is_confirmed: true });
    }
}
