//! Everything that arrives on the peer port. Each input goes to all decoders.

use bytes::Bytes;
use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, MemberSpec, apply};
use carousel_control::{NodeReply, NodeRequest};
use carousel_protocol::{Epoch, NodeId, SlotId, SlotRun};
use carousel_shard::message::{Frames, MessageError, ToPrimary, ToReplica};

pub(super) const WORDS: &[&[u8]] = &[
    b"CRSL\x0c\x00",
    &[1; 20],
    &[2; 20],
    &[3; 20],
    &[4; 20],
    // The last slot, the first number that is none, and the largest numbers, as varints.
    b"\xff\x7f",
    b"\x80\x80\x01",
    b"\xff\xff\x03",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    &[0; 8],
    &[0xff; 8],
];

/// Commands of one input that are applied. Each may take time in proportion to the slots.
const COMMANDS_MAX: usize = 8;

/// The bytes as a connection, as a message of the config group, of a node or of a shard, and as config commands.
pub fn peer(data: &[u8]) {
    carousel_peer::fuzz::from_dialler(data);
    carousel_peer::fuzz::from_listener(data);
    carousel_raft::fuzz::message(data);
    node_messages(data);
    link_frames(data, Frames::next_to_replica, ToReplica::encode);
    link_frames(data, Frames::next_to_primary, ToPrimary::encode);
    config_commands(data);
}

fn node_messages(data: &[u8]) {
    if let Ok(request) = postcard::from_bytes::<NodeRequest>(data) {
        if let NodeRequest::SealWithGap(_, slots) = &request {
            assert!(slots.iter().all(|(first, last)| first.max(last).get() < SlotId::COUNT));
        }
        let again = postcard::to_stdvec(&request).expect("it encodes");
        assert_eq!(postcard::from_bytes(&again), Ok(request));
    }
    if let Ok(reply) = postcard::from_bytes::<NodeReply>(data) {
        let again = postcard::to_stdvec(&reply).expect("it encodes");
        // Bytes are compared, because a rate may be NaN.
        let decoded: NodeReply = postcard::from_bytes(&again).expect("it decodes");
        assert_eq!(postcard::to_stdvec(&decoded), Ok(again));
    }
}

/// The messages must not depend on how the bytes are cut into reads.
fn link_frames<M: PartialEq + std::fmt::Debug>(
    data: &[u8],
    next: fn(&mut Frames) -> Result<Option<M>, MessageError>,
    encode: fn(&M, &mut Vec<u8>),
) {
    let read = |bytes: &[u8], piece_bytes: usize| {
        let mut frames = Frames::default();
        let mut messages = Vec::new();
        for piece in bytes.chunks(piece_bytes) {
            frames.push(Bytes::copy_from_slice(piece));
            loop {
                match next(&mut frames) {
                    Ok(Some(message)) => messages.push(message),
                    Ok(None) => break,
                    Err(_) => return messages,
                }
            }
        }
        messages
    };
    let messages = read(data, usize::MAX);
    assert_eq!(read(data, 7), messages);
    let mut again = Vec::new();
    messages.iter().for_each(|message| encode(message, &mut again));
    assert_eq!(read(&again, usize::MAX), messages);
}

/// A command is in every member's log before it is applied, so one that panics would stop them all, at every start.
fn config_commands(mut data: &[u8]) {
    let mut state = None;
    for _ in 0..COMMANDS_MAX {
        let Ok((command, rest)) = postcard::take_from_bytes::<ConfigCommand>(data) else { return };
        data = rest;
        let state = state.get_or_insert_with(cluster);
        apply(state, &command);
        let runs = state.slots.runs();
        assert_eq!(runs.iter().map(SlotRun::len).sum::<usize>(), usize::from(SlotId::COUNT), "{command:?}");
        let mut copies = runs.iter().flat_map(|run| &run.replicas);
        assert!(copies.all(|node| state.members.contains_key(node)), "{command:?}");
    }
}

/// Nodes 1 to 3 hold all slots, and node 4 none.
fn cluster() -> ClusterState {
    let spec = |n: u8| MemberSpec {
        id: NodeId([n; 20]),
        host: format!("node{n}"),
        port: 1,
        peer_port: 2,
        shards: 1,
        weight: 1,
        zone: String::new(),
        process: 1,
    };
    let [first, last] = [0, SlotId::COUNT - 1].map(|raw| SlotId::new(raw).expect("a slot"));
    let replicas = (1..=3).map(|n| NodeId([n; 20])).collect();
    let create = ConfigCommand::Create {
        cluster_id: NodeId([9; 20]),
        members: (1..=4).map(spec).collect(),
        slots: vec![SlotRun { first, last, replicas, epoch: Epoch(0), recovering: false }],
        replicas: 3,
        write_quorum: 2,
    };
    let mut state = ClusterState::default();
    assert_eq!(apply(&mut state, &create), ConfigReply::Done);
    state
}
