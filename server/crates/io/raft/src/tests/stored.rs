//! Files that are older or newer than the process that opens them expects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_cluster::config::{ConfigCommand, ConfigReply, PEER_VERSION};
use carousel_protocol::{Epoch, Incarnation, NodeId};
use openraft::BasicNode;
use redb::ReadableDatabase as _;

use super::harness::*;
use crate::disk::{Disk, FILE, META, Op, OpenError, SnapshotSource};
use crate::message::{Answer, Request, decode, encode};
use crate::types::{LeaderId, LogId, Membership, SnapshotMeta, Vote};
use crate::{Proposal, ProposalId, ProposeError};

#[tokio::test]
async fn a_snapshot_of_format_1_is_read() {
    let place = Place::new(1);
    let me = place.id;
    // Tuples of plain values, so that no change to the state's types changes these bytes.
    let spec = (me, place.address.ip().to_string(), 6_379u16, place.address.port(), 1u16, 1u32, "", 1u64);
    let members = vec![(me, (spec, 4u64))];
    let slots = vec![(0u16, 16_383u16, vec![me], 3u64, false)];
    let plan = Some((6u64, 10u32, vec![(0u16, 9u16, vec![me], 0u64, false)]));
    let state = (Some(NodeId([0xcc; 20])), 12u64, 3u8, 2u8, members, slots, 7u64, plan);
    let replies = vec![((me, 5u64, 9u64), (2u8, 7u64))];
    let bytes = encode(&(1u8, state, replies));

    let last_log_id = Some(LogId::new(LeaderId::new(1, me), 14));
    let nodes = BTreeMap::from([(me, BasicNode::new(place.address))]);
    let membership = openraft::Membership::new(vec![BTreeSet::from([me])], nodes);
    let last_membership = Membership::new(Some(LogId::default()), membership);
    let meta = SnapshotMeta { last_log_id, last_membership, snapshot_id: "old".into() };
    let (disk, _) = Disk::open(&place.dir.path().join("config")).await.unwrap();
    disk.write(|done| Op::Vote(Vote::new_committed(1, me), done)).await.unwrap();
    disk.write(|done| Op::Snapshot(meta, SnapshotSource::Received(bytes), done)).await.unwrap();
    let thread = disk.take_thread().unwrap();
    drop(disk);
    thread.join().unwrap();

    let node = place.start().await;
    let state = node.group.state().borrow().clone();
    assert_eq!((state.cluster_id, state.version, state.last_epoch), (Some(NodeId([0xcc; 20])), 12, Epoch(7)));
    assert_eq!((state.replicas, state.write_quorum), (3, 2));
    assert_eq!((&state.members[&me].spec, state.members[&me].incarnation), (&place.spec(), Incarnation(4)));
    assert_eq!(state.slots.runs().iter().map(|run| run.epoch).collect::<Vec<_>>(), [Epoch(3)]);
    assert_eq!(state.plan.as_ref().map(|plan| (plan.id, plan.slots_total)), Some((6, 10)));
    assert_eq!(node.take_epoch().await, 8);

    let id = ProposalId { node: me, process: 5, number: 9 };
    let again = encode(&Request::Propose(Proposal { id, command: ConfigCommand::TakeEpoch }));
    let answer = decode(&node.group.service().serve(me, again).await).unwrap();
    assert!(matches!(answer, Answer::Proposed { reply: ConfigReply::Epoch(Epoch(7)), .. }), "{answer:?}");
    node.stop().await;
}

#[tokio::test]
async fn a_restored_lone_voter_leads_only_with_the_longer_log_of_its_learner() {
    let (places, nodes) = cluster(2).await;
    stop_all(nodes).await;
    let backup = std::fs::read(places[0].file()).unwrap();
    let nodes = start_all(&places).await;
    let last = nodes[1].take_epoch().await;
    stop_all(nodes).await;

    places[0].restore(&backup);
    let nodes = [places[1].start().await, places[0].start().await];
    let error = nodes[1].group.propose(ConfigCommand::TakeEpoch, Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(error, ProposeError::NoLeader { .. }), "{error}");
    stop_all(nodes).await;

    // As its log message advises.
    places[0].restore(&std::fs::read(places[1].file()).unwrap());
    let nodes = start_all(&places).await;
    assert_eq!(nodes[1].take_epoch().await, last + 1);
    stop_all(nodes).await;
}

fn stored_format(place: &Place) -> u16 {
    let database = redb::Database::open(place.dir.path().join("config").join(FILE)).unwrap();
    let meta = database.begin_read().unwrap().open_table(META).unwrap();
    meta.get("format").unwrap().unwrap().value()[0].into()
}

#[tokio::test]
async fn the_format_rises_with_the_peer_protocol_and_a_newer_one_is_no_damage() {
    let place = Place::new(1);
    let node = place.start().await;
    node.group.create(create_command(std::slice::from_ref(&place)), PATIENCE).await.unwrap();
    node.propose(ConfigCommand::RaisePeerVersion(7)).await;
    node.stop().await;
    assert_eq!(stored_format(&place), 1, "there is a way back to version 0.3.0");

    let node = place.start().await;
    node.propose(ConfigCommand::RaisePeerVersion(PEER_VERSION)).await;
    node.stop().await;
    assert_eq!(stored_format(&place), PEER_VERSION);

    let dir = place.dir.path().join("config");
    let (disk, _) = Disk::open(&dir).await.unwrap();
    disk.send(Op::Protocol(PEER_VERSION + 1));
    disk.send(Op::Protocol(PEER_VERSION));
    let thread = disk.take_thread().unwrap();
    drop(disk);
    thread.join().unwrap();
    let error = Disk::open(&dir).await.err().unwrap();
    assert!(
        matches!(error, OpenError::Format { found, .. } if u16::from(found) == PEER_VERSION + 1),
        "{error}"
    );
    assert!(error.is_final() && error.damaged_file().is_none());
}
