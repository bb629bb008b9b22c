//! Seeded histories of planned changes. `CAROUSEL_PLAN_SEEDS=n` runs seeds 0 to n - 1.

use super::*;
use crate::compact::{count_ranges, sorted};
use crate::config::testing::spec;
use crate::config::{ConfigCommand, MemberChange, MemberSpec, apply};
use crate::placement::histories::{Random, check_shares, seeds};
use crate::placement::initial_placement;

const SLOT_BYTES: u64 = 1000;

struct Cluster {
    state: ClusterState,
    random: Random,
    /// 0: no node has a zone.
    zones: usize,
    sizes: Sizes,
    joined: u16,
}

impl Cluster {
    fn new(seed: u64, zones: usize, nodes: usize) -> Self {
        let sizes = Sizes { slots: vec![SLOT_BYTES; SlotId::COUNT.into()], nodes: BTreeMap::new() };
        let mut cluster =
            Self { state: ClusterState::default(), random: Random::new(seed), zones, sizes, joined: 0 };
        let members: Vec<_> = (0..nodes).map(|at| cluster.newcomer(at)).collect();
        let placed = |spec: &MemberSpec| placement::PlacementMember {
            id: spec.id,
            weight: spec.weight,
            zone: spec.zone.clone(),
        };
        let slots = initial_placement(&members.iter().map(placed).collect::<Vec<_>>(), 3);
        let create = ConfigCommand::Create {
            cluster_id: NodeId([0; 20]),
            members,
            slots,
            replicas: 3,
            write_quorum: 2,
        };
        apply(&mut cluster.state, &create);
        cluster
    }

    fn zone(&self, turn: usize) -> String {
        turn.checked_rem(self.zones).map(|zone| zone.to_string()).unwrap_or_default()
    }

    fn newcomer(&mut self, turn: usize) -> MemberSpec {
        self.joined += 1;
        let id = NodeId(std::array::from_fn(|_| self.random.below(256) as u8));
        MemberSpec {
            id,
            port: self.joined,
            peer_port: 10_000 + self.joined,
            weight: 8,
            zone: self.zone(turn),
            ..spec(1, 1)
        }
    }

    fn len(&self) -> usize {
        weighted_members(&self.state)
    }

    /// The zones take turns.
    fn add(&mut self, count: usize) {
        for turn in 0..count {
            let change = MemberChange::Add(self.newcomer(turn));
            self.state.change_members(&change).unwrap();
        }
    }

    fn any_in_zone(&mut self, turn: usize) -> NodeId {
        let zone = self.zone(turn);
        let staying = self.state.members.values().map(|member| &member.spec);
        let mates: Vec<_> =
            staying.filter(|spec| spec.zone == zone && self.state.weight_of(spec.id) > 0).collect();
        mates[self.random.below(mates.len())].id
    }

    fn remove(&mut self, count: usize) {
        for turn in 0..count {
            let change = MemberChange::Remove(self.any_in_zone(turn));
            self.state.change_members(&change).unwrap();
        }
    }

    fn set_any_weight(&mut self, weight: u32) {
        let node = self.any_in_zone(0);
        self.state.weights.insert(node, weight);
    }

    fn smallest(&self) -> Plan {
        sized::rebalance(&self.state, 3, &self.sizes)
    }

    fn carry_out(&mut self, plan: &Plan) {
        self.state.slots = Sets::of(&self.state.slots).with(&plan.targets).to_map();
        for node in std::mem::take(&mut self.state.leaving) {
            self.state.members.remove(&node);
        }
    }

    fn check_balance(&self) {
        check_shares(&self.state.slots, &placement_members(&self.state, &BTreeSet::new()), 3);
        assert_eq!(self.smallest().slots, 0, "a balanced map is left alone");
    }

    /// Plans the changes so far, checks the plan and carries it out.
    fn settle(&mut self) {
        let smallest = self.smallest();
        let plan = choose(&self.state, smallest.clone(), &self.sizes, &Room::new()).plan;
        assert!(plan.copies <= 2 * smallest.copies, "{} copies for {}", plan.copies, smallest.copies);
        assert!(self.len() > 6 || plan == smallest, "a small cluster gets the smallest plan");
        self.carry_out(&plan);
        self.check_balance();
    }

    /// Grows by the smallest plans alone, one zone or node after the other.
    fn scattered(zones: usize, nodes: usize) -> Self {
        let mut cluster = Self::new(1, zones, 3);
        while cluster.len() < nodes {
            cluster.add(zones.max(1));
            cluster.carry_out(&cluster.smallest());
        }
        cluster
    }

    fn regroup(&mut self, room: &Room) -> Choice {
        let smallest = sized::rebalance(&self.state, self.state.replicas, &self.sizes);
        let choice = regroup(&self.state, smallest, &self.sizes, room).unwrap();
        self.carry_out(&choice.plan);
        choice
    }

    fn scatter(&self) -> Scatter {
        Scatter::of(&Sets::of(&self.state.slots))
    }

    fn has_few_sets(&self) -> bool {
        let Scatter { sets, links } = self.scatter();
        sets <= 2 * self.len() && links <= 4 * self.len()
    }

    /// Room for a part of what each node holds.
    fn room(&self, part: f64) -> Room {
        let held = (3 * u64::from(SlotId::COUNT) * SLOT_BYTES) as f64 / self.len() as f64;
        self.state.members.keys().map(|node| (*node, (held * part) as u64)).collect()
    }
}

#[test]
fn equal_changes_leave_at_most_two_sets_per_node_and_four_replicas_per_primary() {
    for seed in seeds(12) {
        let zones = [0, 3, 0, 2, 4, 5][seed as usize % 6];
        let unit = zones.max(1);
        let mut random = Random::new(!seed);
        let nodes_max = if seed % 5 == 4 { 100 } else { 10 };
        let mut cluster = Cluster::new(seed, zones, unit * (1 + random.below(nodes_max / unit)));
        for _ in 0..8 {
            let count = unit * [1, 1, 1, 2, 3][random.below(5)];
            match random.below(6) {
                0 | 1 if cluster.len() > count => cluster.remove(count),
                2 => {
                    cluster.remove(count.min(cluster.len() - unit));
                    cluster.add(count);
                }
                _ => cluster.add(count),
            }
            cluster.settle();
            let nodes = cluster.len();
            assert!(
                nodes < 7 || cluster.has_few_sets(),
                "seed {seed}, {nodes} nodes: {:?}",
                cluster.scatter()
            );
        }
    }
}

#[test]
fn a_cluster_that_grows_one_node_at_a_time_is_like_a_new_one() {
    let mut cluster = Cluster::new(1, 0, 1);
    for nodes in 2..=16 {
        cluster.add(1);
        cluster.settle();
        assert!(nodes < 7 || cluster.scatter() == Scatter { sets: nodes, links: 2 * nodes }, "{nodes} nodes");
    }
    assert_eq!(cluster.scatter(), Cluster::new(1, 0, 16).scatter());
}

#[test]
fn changes_of_weights_and_joins_beside_them_keep_the_sets_few() {
    let mut cluster = Cluster::new(1, 0, 30);
    for weight in [16, 4, 12] {
        cluster.set_any_weight(weight);
        cluster.settle();
        cluster.add(1);
        cluster.settle();
        assert!(cluster.has_few_sets(), "{:?}", cluster.scatter());
    }
}

/// With `--nocapture`, it prints the figures.
#[test]
fn other_histories_keep_exact_shares_and_have_few_sets_after_a_regrouping() {
    println!("seed zones nodes  sets, links  after regrouping");
    for seed in seeds(4) {
        let zones = [3, 0, 2, 5][seed as usize % 4];
        let mut cluster = Cluster::new(seed, zones, 15);
        for _ in 0..6 {
            match cluster.random.below(3) {
                0 => cluster.add(1),
                1 => cluster.set_any_weight([4, 12, 16][seed as usize % 3]),
                _ if cluster.len() > 13 => cluster.remove(1),
                _ => cluster.add(2),
            }
            cluster.settle();
        }
        let before = cluster.scatter();
        cluster.regroup(&Room::new());
        cluster.check_balance();
        let after = cluster.scatter();
        let nodes = cluster.len();
        println!(
            "{seed:4} {zones:5} {nodes:5}  {:4}, {:4}   {:4}, {:4}",
            before.sets, before.links, after.sets, after.links
        );
        assert!(after <= before && after.sets <= 2 * nodes, "seed {seed}");
    }
}

#[test]
fn a_scattered_cluster_is_regrouped_once_and_only_on_request() {
    for zones in [0, 3] {
        let mut cluster = Cluster::scattered(zones, 15);
        assert!(!cluster.has_few_sets());
        assert_eq!(rebalance(&cluster.state, &cluster.sizes, &Room::new()).plan.slots, 0);
        let grouping = cluster.regroup(&Room::new()).grouping.unwrap();
        assert_eq!((grouping.sets_after, grouping.outcome), (15, Outcome::Grouped));
        assert_eq!(cluster.scatter(), Scatter { sets: 15, links: 30 });
        cluster.check_balance();
        assert_eq!(cluster.regroup(&Room::new()).plan.slots, 0);
    }
    assert_eq!(Cluster::scattered(0, 6).regroup(&Room::new()).plan.slots, 0);
}

#[test]
fn a_regrouping_takes_steps_that_fit_the_room_and_keep_the_shares() {
    let mut cluster = Cluster::scattered(0, 12);
    let room = cluster.room(0.05);
    let mut steps = 0;
    loop {
        let before = cluster.state.clone();
        let Choice { plan, grouping } = cluster.regroup(&room);
        steps += 1;
        assert!(
            cluster.sizes.arrivals(&before, &plan.targets).iter().all(|(node, bytes)| *bytes <= room[node])
        );
        assert!(plan.nodes.iter().all(|node| node.slots_after.abs_diff(4096) < 100), "{:?}", plan.nodes);
        if grouping.unwrap().outcome == Outcome::Grouped {
            break;
        }
        assert!(steps < 20);
    }
    assert!(steps > 2);
    assert_eq!(cluster.scatter().sets, 12);
    cluster.check_balance();

    let full = Cluster::scattered(0, 12);
    let smallest = sized::rebalance(&full.state, full.state.replicas, &full.sizes);
    assert!(regroup(&full.state, smallest, &full.sizes, &full.room(0.0)).is_err());
}

#[test]
fn a_change_falls_back_to_the_smallest_plan_without_room_or_at_too_many_copies() {
    let mut cluster = Cluster::new(1, 0, 12);
    let room = cluster.room(0.05);
    cluster.add(1);
    let choice = choose(&cluster.state, cluster.smallest(), &cluster.sizes, &room);
    assert_eq!(choice.plan, cluster.smallest());
    assert!(matches!(choice.grouping.unwrap().outcome, Outcome::NoRoom(_)));

    let mut cluster = Cluster::scattered(0, 20);
    cluster.add(1);
    let choice = choose(&cluster.state, cluster.smallest(), &cluster.sizes, &Room::new());
    assert_eq!((choice.plan, choice.grouping.unwrap().outcome), (cluster.smallest(), Outcome::Scattered));
}

#[test]
fn joining_the_ranges_of_a_grouped_cluster_keeps_its_sets() {
    let mut cluster = Cluster::new(1, 0, 8);
    let Sets(mut sets) = Sets::of(&cluster.state.slots);
    (0..sets.len() / 2).step_by(41).for_each(|slot| sets.swap(slot, slot + 8192));
    cluster.state.slots = Sets(sets).to_map();
    let Choice { plan, grouping } = rebalance(&cluster.state, &cluster.sizes, &Room::new());
    assert_eq!(grouping.unwrap().outcome, Outcome::Joined);
    cluster.carry_out(&plan);
    assert!(count_ranges(&sorted(Sets::of(&cluster.state.slots))) <= 12 * 8);
    assert_eq!(cluster.scatter(), Scatter { sets: 8, links: 16 });
    cluster.check_balance();
}

#[test]
#[ignore = "long: large plans"]
fn a_thousand_nodes_stay_grouped_and_can_be_regrouped() {
    for zones in [0, 3] {
        let mut grouped = Cluster::new(1, zones, 3);
        let mut scattered = Cluster::new(1, zones, 3);
        while grouped.len() < 1000 {
            let count = (grouped.len() / 6 * 3).max(3);
            grouped.add(count);
            grouped.settle();
            assert!(grouped.has_few_sets());
            scattered.add(count);
            scattered.carry_out(&scattered.smallest());
        }
        assert!(!scattered.has_few_sets());
        scattered.regroup(&Room::new());
        assert!(scattered.has_few_sets());
        scattered.check_balance();
    }
}
