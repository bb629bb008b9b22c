//! Seeded histories of clusters with 1 to 1,000 nodes. Every plan is checked against shares that are computed here, by
//! another method than the planner's.
//!
//! `CAROUSEL_PLAN_SEEDS=n` runs seeds 0 to n - 1 at every size, and `CAROUSEL_PLAN_SEED=n` runs one seed.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the tests read seeds and time the planner"
)]

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use carousel_protocol::{Epoch, NodeId, SlotId, SlotMap, SlotRun};

use super::{PlacementMember, Plan, initial_placement, plan};
use crate::limits::{REPLICAS_SETTING_MAX, WEIGHT_MAX};

const SLOTS: f64 = SlotId::COUNT as f64;

/// Allowance for the error of floating-point shares.
const EPSILON: f64 = 1e-7;

#[test]
fn small_clusters_get_exact_shares_with_few_moves() {
    seeds(60).for_each(|seed| run_history(seed, 12, 12));
}

#[test]
fn medium_clusters_get_exact_shares_with_few_moves() {
    seeds(6).for_each(|seed| run_history(seed, 120, 12));
}

#[test]
#[ignore = "long: large plans"]
fn a_thousand_nodes_get_exact_shares_with_few_moves() {
    seeds(1).for_each(|seed| run_history(seed, 1_000, 12));
}

/// The history that fragments the map most. CI stops at 100 nodes.
#[test]
#[ignore = "long: large plans"]
fn a_cluster_grows_and_shrinks_one_node_at_a_time() {
    let nodes_max = if setting("CAROUSEL_PLAN_SEEDS").is_some() { 1_000 } else { 100 };
    let mut cluster = Cluster::new(0, Shape { zones: 5, weight_max: 4 }, 1, 3);
    for size in (2..=nodes_max).chain((1..nodes_max).rev()) {
        cluster.resize(size);
        cluster.rebalance();
    }
}

/// Prints how long plans take, and how many copies they make beyond the least possible.
#[test]
#[ignore = "a measurement"]
fn time_of_a_plan() {
    println!("nodes zones  change         time ms  copies / least");
    for nodes in [10_usize, 100, 1_000] {
        for zones in [0, 3, 5] {
            // Growing in steps gives the short runs of a cluster that has been in use.
            let mut cluster = Cluster::new(1, Shape { zones, weight_max: 4 }, 1, 3);
            for size in (1..=nodes).step_by(nodes.div_ceil(50)).chain([nodes]) {
                cluster.resize(size);
                cluster.rebalance();
            }
            let steps = [
                ("one leaves", nodes - 1),
                ("one joins", nodes),
                ("half leave", nodes / 2),
                ("half join", nodes),
                ("one is left", 1),
                ("all join", nodes),
            ];
            for (change, size) in steps {
                cluster.resize(size);
                let time = (0..5).map(|_| cluster.time_plan()).min().unwrap();
                let (made, copies_min) = cluster.rebalance();
                let ms = time.as_secs_f64() * 1e3;
                println!("{nodes:5} {zones:5}  {change:12} {ms:9.2}  {} / {copies_min}", made.copies);
            }
        }
    }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

pub(crate) fn seeds(default_count: u64) -> Range<u64> {
    match setting("CAROUSEL_PLAN_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..setting("CAROUSEL_PLAN_SEEDS").unwrap_or(default_count),
    }
}

/// Creates a cluster, grows it to `nodes_max`, changes it at random, and shrinks it to one node.
fn run_history(seed: u64, nodes_max: usize, steps: usize) {
    let mut random = Random::new(seed);
    let shape = Shape {
        zones: [3, 0, 1, 2, 4, 5, 20][seed as usize % 7],
        weight_max: [8, 1, 2, 100, WEIGHT_MAX][seed as usize % 5],
    };
    let replicas = if seed.is_multiple_of(2) { 3 } else { random.replicas() };
    let mut cluster = Cluster::new(seed, shape, 1 + random.below(nodes_max), replicas);
    cluster.resize(nodes_max);
    cluster.rebalance();
    for _ in 0..steps {
        let size = cluster.members.len();
        match random.below(10) {
            0 | 1 => cluster.resize((size + 1).min(nodes_max)),
            2 | 3 => cluster.resize((size - 1).max(1)),
            4 | 5 => cluster.resize(1 + random.below(nodes_max)),
            6 => {
                cluster.members[random.below(size)].weight =
                    random.below(2 * shape.weight_max as usize) as u32
            }
            7 => cluster.members[random.below(size)].zone = cluster.any_zone(),
            8 => cluster.replicas = random.replicas(),
            _ => cluster.scramble(),
        }
        cluster.rebalance();
    }
    cluster.resize(1);
    cluster.rebalance();
}

pub(crate) struct Random(fastrand::Rng);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0.usize(..bound)
    }

    fn replicas(&mut self) -> u8 {
        1 + self.below(REPLICAS_SETTING_MAX.into()) as u8
    }
}

/// What new members are drawn from.
#[derive(Clone, Copy)]
struct Shape {
    /// 0: no node has a zone.
    zones: usize,
    weight_max: u32,
}

struct Cluster {
    seed: u64,
    random: Random,
    shape: Shape,
    members: Vec<PlacementMember>,
    replicas: u8,
    map: SlotMap,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let nodes = self.members.len();
            let seed = self.seed;
            eprintln!("failed at {nodes} nodes; run it again with CAROUSEL_PLAN_SEED={seed}");
        }
    }
}

impl Cluster {
    fn new(seed: u64, shape: Shape, size: usize, replicas: u8) -> Self {
        let mut cluster = Self {
            seed,
            random: Random::new(!seed),
            shape,
            members: vec![],
            replicas,
            map: SlotMap::default(),
        };
        cluster.resize(size);
        cluster.map = SlotMap::new(initial_placement(&cluster.members, replicas));
        check_shares(&cluster.map, &cluster.members, replicas);
        cluster
    }

    fn any_zone(&mut self) -> String {
        match self.shape.zones {
            0 => String::new(),
            // The smaller of two draws makes zones of unequal size.
            zones if self.seed % 3 == 2 => self.random.below(zones).min(self.random.below(zones)).to_string(),
            zones => self.random.below(zones).to_string(),
        }
    }

    fn resize(&mut self, size: usize) {
        while self.members.len() > size {
            self.members.swap_remove(self.random.below(self.members.len()));
        }
        while self.members.len() < size {
            let id = NodeId(std::array::from_fn(|_| self.random.below(256) as u8));
            let weight = 1 + self.random.below(self.shape.weight_max as usize) as u32;
            let zone = self.any_zone();
            self.members.push(PlacementMember { id, weight, zone });
        }
    }

    /// Gives some ranges arbitrary sets, as failovers, manual moves and cancelled plans can.
    fn scramble(&mut self) {
        for _ in 0..8 {
            let first = self.random.below(SlotId::COUNT.into());
            let last = (first + self.random.below(500)).min(usize::from(SlotId::COUNT) - 1);
            let mut replicas = Vec::new();
            for _ in 0..self.random.replicas() {
                let id = self.members[self.random.below(self.members.len())].id;
                if !replicas.contains(&id) {
                    replicas.push(id);
                }
            }
            let [first, last] = [first, last].map(|slot| SlotId::new(slot as u16).unwrap());
            self.map.set(SlotRun { first, last, replicas, epoch: Epoch(0), recovering: false });
        }
    }

    fn time_plan(&self) -> Duration {
        let start = Instant::now();
        std::hint::black_box(plan(&self.map, &self.members, self.replicas));
        start.elapsed()
    }

    /// Makes, checks and applies a plan. Also returns the copies that the nodes gain in sum, which no plan can undercut.
    fn rebalance(&mut self) -> (Plan, u32) {
        if self.members.iter().all(|member| member.weight == 0) {
            self.members[0].weight = 1;
        }
        let made = plan(&self.map, &self.members, self.replicas);
        let targets = SlotMap::new(made.targets.clone());
        let mut runs = Vec::<SlotRun>::new();
        let mut moved = 0;
        let mut copies = 0;
        for old in self.map.runs() {
            for slot in old.slots() {
                let new = targets.run_of(slot).unwrap_or(old);
                moved += u32::from(old.primary() != new.primary());
                copies += new.replicas.iter().filter(|node| !old.replicas.contains(node)).count() as u32;
                match runs.last_mut().filter(|run| run.replicas == new.replicas) {
                    Some(run) => run.last = slot,
                    None => runs.push(SlotRun { first: slot, last: slot, ..new.clone() }),
                }
            }
        }
        assert_eq!((made.primaries_moved, made.copies), (moved, copies));
        let before = counts(&std::mem::replace(&mut self.map, SlotMap::new(runs)));
        check_shares(&self.map, &self.members, self.replicas);

        let shares = Shares::of(&self.members, self.replicas);
        let share = |id| shares.nodes.get(id).map_or(0.0, |share| share.leads);
        let surplus: f64 = before.iter().map(|(id, had)| (f64::from(had.leads) - share(id)).max(0.0)).sum();
        assert!(f64::from(moved) <= 1.05 * surplus + EPSILON, "moved {moved} for a surplus of {surplus}");
        let mut leads_gained = 0;
        let mut holds_gained = 0;
        for (id, has) in counts(&self.map) {
            let had = before.get(&id).copied().unwrap_or_default();
            leads_gained += has.leads.saturating_sub(had.leads);
            holds_gained += has.holds.saturating_sub(had.holds);
        }
        assert_eq!(moved, leads_gained, "no node both gains and loses primaries");
        assert_eq!(plan(&self.map, &self.members, self.replicas).slots, 0, "a balanced map is left alone");
        (made, holds_gained)
    }
}

#[derive(Clone, Copy, Default)]
struct Count {
    leads: u32,
    holds: u32,
}

fn counts(map: &SlotMap) -> BTreeMap<NodeId, Count> {
    let mut counts: BTreeMap<NodeId, Count> = BTreeMap::new();
    for run in map.runs() {
        counts.entry(run.primary()).or_default().leads += run.len() as u32;
        run.replicas.iter().for_each(|&node| counts.entry(node).or_default().holds += run.len() as u32);
    }
    counts
}

/// Checks that every slot has a full set that respects the zones, and that every node has its shares to one slot.
pub(crate) fn check_shares(map: &SlotMap, members: &[PlacementMember], replicas: u8) {
    let shares = Shares::of(members, replicas);
    assert_eq!(map.runs().iter().map(SlotRun::len).sum::<usize>(), usize::from(SlotId::COUNT));
    for run in map.runs() {
        let zone = |id| shares.nodes.get(id).expect("only members with a weight hold slots").zone;
        let zones: Vec<usize> = run.replicas.iter().map(zone).collect();
        assert_eq!(zones.len(), shares.set_size, "{run:?}");
        for (at, zone) in zones.iter().enumerate() {
            assert!(!run.replicas[..at].contains(&run.replicas[at]), "{run:?}");
            assert!(zones.iter().filter(|&other| other == zone).count() <= shares.zone_limit, "{run:?}");
        }
    }
    let counts = counts(map);
    for (id, share) in &shares.nodes {
        let has = counts.get(id).copied().unwrap_or_default();
        for (what, count, share) in [("leads", has.leads, share.leads), ("holds", has.holds, share.holds)] {
            assert!((f64::from(count) - share).abs() < 1.0 - EPSILON, "{id} {what} {count}, not {share}");
        }
    }
}

struct Share {
    zone: usize,
    leads: f64,
    holds: f64,
}

/// The unrounded shares of the members that have a weight.
struct Shares {
    nodes: BTreeMap<NodeId, Share>,
    set_size: usize,
    zone_limit: usize,
}

impl Shares {
    /// Raises the copies per unit of weight until all copies are placed. A node stops at one copy of every slot, and a
    /// zone at its limit.
    fn of(members: &[PlacementMember], replicas: u8) -> Self {
        let mut zones: BTreeMap<String, Vec<&PlacementMember>> = BTreeMap::new();
        for member in members.iter().filter(|member| member.weight > 0) {
            let name = if member.zone.is_empty() { member.id.to_string() } else { member.zone.clone() };
            zones.entry(name).or_default().push(member);
        }
        let places = |limit: usize| zones.values().map(|zone| zone.len().min(limit)).sum::<usize>();
        let set_size = places(usize::MAX).min(replicas.into());
        let zone_limit = (1..).find(|&limit| places(limit) >= set_size).unwrap();
        let zone_max = zone_limit as f64 * SLOTS;

        let held = |member: &PlacementMember, level: f64| (f64::from(member.weight) * level).min(SLOTS);
        let held_in = |zone: &[&PlacementMember], level| zone.iter().map(|m| held(m, level)).sum::<f64>();
        let total = |level| zones.values().map(|zone| held_in(zone, level).min(zone_max)).sum();
        let level = lowest_level(set_size as f64 * SLOTS, total);
        let weight: f64 = members.iter().map(|member| f64::from(member.weight)).sum();
        let mut nodes = BTreeMap::new();
        for (zone, members) in zones.values().enumerate() {
            let is_full = held_in(members, level) > zone_max;
            let level = if is_full { lowest_level(zone_max, |level| held_in(members, level)) } else { level };
            for member in members {
                let leads = SLOTS * f64::from(member.weight) / weight;
                nodes.insert(member.id, Share { zone, leads, holds: held(member, level) });
            }
        }
        Self { nodes, set_size, zone_limit }
    }
}

/// The lowest level at which the rising function `copies` reaches `goal`, by bisection.
fn lowest_level(goal: f64, copies: impl Fn(f64) -> f64) -> f64 {
    let mut low = 0.0;
    let mut high = SLOTS;
    for _ in 0..90 {
        let middle = (low + high) / 2.0;
        if copies(middle) >= goal { high = middle } else { low = middle }
    }
    high
}
