//! The state that a part needs, for tests that build no shard.

use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, MemberSpec, apply};
use carousel_commands::Tables;
use carousel_protocol::{Epoch, Incarnation, NodeId, ShardId, SlotId, SlotRun};
use carousel_store::KeyHasher;

use crate::context::Context;
use crate::message::{Frames, ToReplica};
use crate::replication::Primary;
use crate::replication::primary::Ack;
use crate::slot::{FollowerId, LinkId, PeerIndex};
use crate::testing::options_of;
use crate::turn::Turn;
use crate::{Membership, ShardConfig, Slots};

pub(crate) const NODES: [NodeId; 3] = [NodeId([1; 20]), NodeId([2; 20]), NodeId([3; 20])];
pub(crate) const SHARDS: u16 = 64;
pub(crate) const LINK: LinkId = LinkId(1);
/// Its index is 0.
pub(crate) const SLOT: SlotId = SlotId::new(0).unwrap();

/// A new cluster in which each node has all slots, and the first is their primary.
pub(crate) fn cluster_of(nodes: &[NodeId], shards: u16, write_quorum: u8) -> ClusterState {
    let member = |(&id, n): (&NodeId, u16)| MemberSpec {
        id,
        host: "127.0.0.1".into(),
        port: 7000 + n,
        peer_port: 17000 + n,
        shards,
        weight: 1,
        zone: String::new(),
        process: 1,
    };
    let last = SlotId::new(SlotId::COUNT - 1).unwrap();
    let all = SlotRun { first: SLOT, last, replicas: nodes.into(), epoch: Epoch(0), recovering: false };
    let create = ConfigCommand::Create {
        cluster_id: NodeId([9; 20]),
        members: nodes.iter().zip(0..).map(member).collect(),
        slots: vec![all],
        replicas: nodes.len() as u8,
        write_quorum,
    };
    let mut state = ClusterState::default();
    assert_eq!(apply(&mut state, &create), ConfigReply::Done);
    state
}

/// One of [`NODES`], at W = 2.
pub(crate) fn member(me: NodeId) -> (ShardConfig, Slots, Tables, Turn) {
    let mut config = ShardConfig::lone(options_of(me, ShardId(0), SHARDS));
    let state = cluster_of(&NODES, SHARDS, 2).into();
    config.standing = Membership::Member { state, incarnation: Some(Incarnation(1)) };
    let tables = Tables::new(ShardId(0), SHARDS, KeyHasher::new(1));
    (config, Slots::lone(&tables), tables, Turn::default())
}

/// The primary of [`SLOT`], which has logged its barrier and made offers to both replicas.
pub(crate) fn offering(cx: &mut Context<'_>) -> (Primary, [FollowerId; 2]) {
    let barrier = cx.slots.begin_leading(0, cx.config.cluster().unwrap().slots.run_of(SLOT).unwrap());
    (cx.slots[0].last_seq, cx.slots[0].lead_mut().unwrap().own_seq) = (barrier, barrier);
    let mut primary = Primary::default();
    primary.choose_followers(cx, SLOT);
    let followers = [0, 1].map(|peer| {
        primary.open_link(cx.slots, peer);
        let [ToReplica::Offer { slot, attach, .. }] = sent(&mut primary, peer)[..] else {
            panic!("no offer")
        };
        FollowerId { slot, peer, attach }
    });
    (primary, followers)
}

/// Takes the frames of a link.
pub(crate) fn sent(primary: &mut Primary, peer: PeerIndex) -> Vec<ToReplica> {
    let mut frames = Frames::default();
    primary.peers[peer].shared.drain(..).for_each(|bytes| frames.push(bytes));
    frames.push(std::mem::take(&mut primary.peers[peer].out).into());
    std::iter::from_fn(|| frames.next_to_replica().unwrap()).collect()
}

/// Acknowledges all frames of a link.
pub(crate) fn ack_all(primary: &mut Primary, slots: &mut Slots, peer: PeerIndex) {
    let mut ack = Ack { peer, count: primary.peers[peer].sent, handled: 0 };
    while primary.next_acked(slots, &mut Turn::default(), &mut ack).is_some() {}
}
