use super::*;
use crate::config::testing::cluster_of_three;
use crate::config::{ChangeOptions, WantedModes};

const MIB: u64 = 1 << 20;
const SLOT_BYTES: u64 = 64 << 10;
/// The size of database 1.
const TOTAL: u64 = SLOT_BYTES * SlotId::COUNT as u64;

struct Case {
    state: ClusterState,
    change: ModeChange,
    sizes: Sizes,
}

/// Unshards database 1, which is large, the small database 2, and the empty database 3.
fn case(options: ChangeOptions) -> Case {
    let state = cluster_of_three(2);
    let wanted = WantedModes { numbers: [1, 2, 3].into(), is_unsharded: true, ..WantedModes::default() };
    let large = Size { bytes: TOTAL, by_slot: vec![SLOT_BYTES; SlotId::COUNT.into()] };
    let sizes = [(1, large), (2, Size { bytes: 100, by_slot: Vec::new() })].into();
    Case { change: state.mode_change_for(&wanted, options, &Default::default()), state, sizes }
}

impl Case {
    fn rooms(&self, room: Room) -> BTreeMap<NodeId, Room> {
        self.state.members.keys().map(|node| (*node, room)).collect()
    }

    fn planner(&self) -> Planner<'_> {
        Planner { state: &self.state, sizes: &self.sizes }
    }

    fn rehearse(&self, room: Room) -> Result<ChangeEstimate, Shortage> {
        self.planner().rehearse(&self.change, &self.rooms(room))
    }
}

fn memory(bytes: u64) -> Room {
    Room { memory_bytes: Some(bytes), ..Room::default() }
}

#[test]
fn small_databases_move_whole_with_the_first_piece() {
    let case = case(ChangeOptions::default());
    let piece = case.planner().next_piece(&case.change, &case.rooms(Room::default())).unwrap();
    assert_eq!([piece.frontiers[&2], piece.frontiers[&3]], [0, 0]);
    assert!(piece.frontiers[&1] > 0 && piece.bytes <= TOTAL / PIECES + 100);
    assert_eq!(progress_of(&case.change, &case.sizes), (0, TOTAL + 100));
}

#[test]
fn pieces_shrink_with_the_free_memory_and_the_disk() {
    let case = case(ChangeOptions::default());
    let piece_with = |room| case.planner().next_piece(&case.change, &case.rooms(room)).unwrap().bytes;
    for room in [memory(40 * MIB), Room { disk_bytes: Some(40 * MIB), ..Room::default() }] {
        assert!((19 * MIB..=20 * MIB).contains(&piece_with(room)));
    }
}

#[test]
fn keys_that_would_not_fit_in_the_end_are_refused_at_the_start() {
    let case = case(ChangeOptions::default());
    assert!(case.rehearse(memory(TOTAL)).unwrap().extra_bytes <= TOTAL / PIECES + MIB);
    let is_everywhere = case.state.slots.runs().iter().all(|run| run.replicas.len() == 3);
    // A node that has a copy of every slot frees as much as it gets.
    assert_eq!(case.rehearse(memory(10 * MIB)).is_ok(), is_everywhere);
    assert_eq!(case.rehearse(memory(SLOT_BYTES)).unwrap_err().big_slot, None);
}

#[test]
fn a_slot_that_cannot_fit_twice_is_named() {
    let mut case = case(ChangeOptions::default());
    case.sizes.get_mut(&1).unwrap().by_slot[77] = 3 * TOTAL;
    assert_eq!(case.rehearse(memory(2 * TOTAL)).unwrap_err().big_slot, Some((1, SlotId::new(77).unwrap())));
    assert!(case.rehearse(memory(5 * TOTAL)).is_ok());
}

#[test]
fn a_full_cache_has_room_only_if_it_may_evict() {
    for may_evict in [false, true] {
        let case = case(ChangeOptions { may_evict, ..ChangeOptions::default() });
        let rooms = case.rooms(Room { evictable_bytes: 64 * MIB, ..memory(0) });
        assert_eq!(case.planner().next_piece(&case.change, &rooms).is_ok(), may_evict);
    }
}

#[test]
fn one_piece_is_preferred_only_if_it_fits() {
    let case = case(ChangeOptions { prefers_one_piece: true, ..ChangeOptions::default() });
    assert_eq!(case.rehearse(memory(2 * TOTAL)).unwrap().pieces, 1);
    assert!(case.rehearse(memory(TOTAL)).unwrap().pieces > 1);
}
