//! Small clusters for tests.

use carousel_protocol::{Epoch, NodeId, SlotId, SlotRun};

use super::{ClusterState, ConfigCommand, ConfigReply, MemberSpec, SlotChange, SlotRange, apply};
use crate::placement::{PlacementMember, initial_placement};

pub(crate) fn node(n: u8) -> NodeId {
    NodeId([n; 20])
}

pub(crate) fn slot(raw: u16) -> SlotId {
    SlotId::new(raw).unwrap()
}

pub(crate) fn range(first: u16, last: u16) -> SlotRange {
    SlotRange { first: slot(first), last: slot(last) }
}

pub(crate) fn spec(n: u8, process: u64) -> MemberSpec {
    MemberSpec {
        id: node(n),
        host: "127.0.0.1".into(),
        port: 7000 + u16::from(n),
        peer_port: 17000 + u16::from(n),
        shards: 2,
        weight: 2,
        zone: String::new(),
        process,
    }
}

/// Nodes 1, 2 and 3 hold all slots. Node 1 is the primary of slots 0 to 31, and node 2 of the others.
pub(crate) fn cluster_of_three(write_quorum: u8) -> ClusterState {
    let create = ConfigCommand::Create {
        cluster_id: node(9),
        members: (1..=3).map(|n| spec(n, 1)).collect(),
        slots: vec![run(0, 31, &[1, 2, 3]), run(32, 16383, &[2, 3, 1])],
        replicas: 3,
        write_quorum,
    };
    let mut state = ClusterState::default();
    assert_eq!(apply(&mut state, &create), ConfigReply::Done);
    state
}

/// Nodes 1 to `nodes` with equal shares, N = 3 and W = 2.
pub(crate) fn balanced_cluster(nodes: u8) -> ClusterState {
    let share = |n| PlacementMember { id: node(n), weight: spec(n, 1).weight, zone: String::new() };
    let slots = initial_placement(&(1..=nodes).map(share).collect::<Vec<_>>(), 3);
    let members = (1..=nodes).map(|n| spec(n, 1)).collect();
    let mut state = ClusterState::default();
    apply(
        &mut state,
        &ConfigCommand::Create { cluster_id: node(99), members, slots, replicas: 3, write_quorum: 2 },
    );
    state
}

/// The entry that gives slots their target sets.
pub(crate) fn move_slots(state: &ClusterState, targets: &[SlotRun]) -> ConfigCommand {
    let change = |slot: SlotId, target: &SlotRun| {
        let epoch = state.slots.run_of(slot).unwrap().epoch;
        change_to(SlotRun { first: slot, last: slot, ..target.clone() }, epoch)
    };
    let changes = targets.iter().flat_map(|run| run.slots().map(|slot| change(slot, run))).collect();
    ConfigCommand::ChangeSlots { changes, epoch: None }
}

/// Moves all slots of the plan in progress.
pub(crate) fn finish_plan(state: &mut ClusterState) {
    let command = move_slots(state, state.plan.as_ref().unwrap().targets.runs());
    apply(state, &command);
    assert_eq!(state.plan, None);
}

pub(crate) fn run(first: u16, last: u16, set: &[u8]) -> SlotRun {
    let replicas = set.iter().copied().map(node).collect();
    SlotRun { first: slot(first), last: slot(last), replicas, epoch: Epoch(0), recovering: false }
}

pub(crate) fn change_to(SlotRun { first, last, replicas, .. }: SlotRun, expected_epoch: Epoch) -> SlotChange {
    SlotChange { first, last, expected_epoch, replicas, incarnations: Vec::new() }
}
