//! Each side of replication alone.

use carousel_protocol::{Epoch, Incarnation, Position, Seq};
use carousel_wal::record::{RecordHeader, RecordKind};

use super::Replica;
use super::commit::Committed;
use super::primary::Attached;
use crate::context::Context;
use crate::fixture::{LINK, NODES, SLOT, ack_all, member, offering, sent};
use crate::message::ToReplica;
use crate::slot::{FollowerState, Serve};

#[test]
fn a_slot_is_served_once_a_write_quorum_has_its_barrier() {
    let (config, mut slots, tables, mut turn) = member(NODES[0]);
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    let (mut primary, [first, _]) = offering(cx);
    let attached = primary.attach(cx.slots, first, Incarnation(1), Some(Position::default()));
    assert_eq!(attached, Some(Attached::InStep));
    assert!(matches!(sent(&mut primary, first.peer)[..], [ToReplica::SetPosition { .. }]));
    assert_eq!(
        (cx.slots.advance_commit(cx.config, &Default::default(), cx.turn, 0), cx.slots.serve(SLOT)),
        (None, Serve::Waiting)
    );
    ack_all(&mut primary, cx.slots, first.peer);
    assert_eq!(cx.slots.advance_commit(cx.config, &Default::default(), cx.turn, 0), Some(Committed::Barrier));
    assert_eq!(cx.slots.serve(SLOT), Serve::Leading);
}

#[test]
fn answers_and_acks_of_an_earlier_attachment_count_for_nothing() {
    let (config, mut slots, tables, mut turn) = member(NODES[0]);
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    let (mut primary, [first, _]) = offering(cx);
    let empty = Some(Position::default());
    primary.attach(cx.slots, first, Incarnation(1), empty);
    cx.slots.follower_mut(first).unwrap().state = FollowerState::Detached;
    primary.offer(cx.slots, SLOT, first.peer);
    assert_eq!(primary.attach(cx.slots, first, Incarnation(1), empty), None);
    cx.slots[0].lead_mut().unwrap().followers[0].state = FollowerState::InStep;
    ack_all(&mut primary, cx.slots, first.peer);
    assert_eq!(cx.slots.advance_commit(cx.config, &Default::default(), cx.turn, 0), None);
}

#[test]
fn a_replica_refuses_an_old_epoch_and_a_gap_in_the_records() {
    let (config, mut slots, tables, mut turn) = member(NODES[1]);
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    let mut replica = Replica::default();
    let epoch = Epoch(2);
    let copy = cx.slots[0].replication_mut();
    copy.complete = true;
    copy.promised = epoch;
    replica.add_link(LINK, NODES[0]);
    assert_eq!(replica.offered(cx.slots, LINK, SLOT, Epoch(1), 1), None);
    assert_eq!(replica.offered(cx.slots, LINK, SLOT, epoch, 2), Some(0));
    replica.answer_offer(cx, 0);
    for (kind, seq) in [(RecordKind::Barrier, 1), (RecordKind::Effects, 3), (RecordKind::Effects, 2)] {
        let header = RecordHeader { kind, slot: SLOT, epoch, seq: Seq(seq.into()) };
        replica.record_arrived(cx.config, cx.slots, cx.turn, LINK, header, vec![seq].into());
    }
    assert_eq!((cx.slots[0].last_seq, &cx.turn.log), (Seq(1), &vec![1]), "the gap ends the attachment");
}
