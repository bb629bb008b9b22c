//! Transfers and changes of sets, with no other part than the primary's links.

use std::sync::Arc;

use carousel_cluster::config::{ChangeOptions, WantedModes};
use carousel_commands::Effect;
use carousel_protocol::{Database, Incarnation, Position, Seq};

use super::change::{Close, SetChanges};
use super::source::queue_transfer;
use super::{BulkState, Need, Transfers};
use crate::Membership;
use crate::context::Context;
use crate::fixture::{NODES, SLOT, ack_all, member, offering, sent};
use crate::message::ToReplica;
use crate::replication::primary::Attached;
use crate::slot::{FollowerState, Serve};

#[test]
fn a_transfer_stops_at_a_full_window_and_ends_with_its_follower_in_step() {
    let (mut config, mut slots, mut tables, mut turn) = member(NODES[0]);
    config.options.limits.chunk_bytes = 100;
    config.options.limits.window_bytes = 1;
    for key in 0..100 {
        tables.apply(SLOT, Database::MAIN, &Effect::Set { key: &[key], value: b"v", expire_at_ms: None });
    }
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    let (mut primary, [to, _]) = offering(cx);
    assert_eq!(primary.attach(cx.slots, to, Incarnation(1), None), Some(Attached::WithoutPrefix));
    queue_transfer(cx, &mut primary, to);
    let mut transfers = Transfers::default();
    while !transfers.send_chunk(cx, &mut primary, to).unwrap().is_last {
        assert_eq!(transfers.state_of(cx.config, cx.slots, &primary, to.peer), BulkState::AwaitsAcks);
        ack_all(&mut primary, cx.slots, to.peer);
        assert_eq!(
            transfers.state_of(cx.config, cx.slots, &primary, to.peer),
            BulkState::Ready(Need::Writes)
        );
    }
    let frames = sent(&mut primary, to.peer);
    assert!(matches!(
        frames[..],
        [ToReplica::TransferBegin { .. }, _, _, .., ToReplica::TransferDone { .. }]
    ));
    assert_eq!(transfers.counters.keys_sent, 100);
    assert_eq!(cx.slots.follower_mut(to).unwrap().state, FollowerState::InStep);
}

#[test]
fn a_transfer_waits_for_grants_unless_writes_wait_for_it() {
    let (mut config, mut slots, mut tables, mut turn) = member(NODES[0]);
    config.options.limits.chunk_bytes = 100;
    config.options.limits.window_bytes = 1;
    for key in 0..100 {
        tables.apply(SLOT, Database::MAIN, &Effect::Set { key: &[key], value: b"v", expire_at_ms: None });
    }
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    let (mut primary, [to, other]) = offering(cx);
    primary.attach(cx.slots, to, Incarnation(1), None);
    primary.peers[to.peer].ungranted = Some(Default::default());
    queue_transfer(cx, &mut primary, to);
    let mut transfers = Transfers::default();
    transfers.send_chunk(cx, &mut primary, to).unwrap();
    ack_all(&mut primary, cx.slots, to.peer);
    assert_eq!(transfers.state_of(cx.config, cx.slots, &primary, to.peer), BulkState::Ready(Need::Writes));

    primary.attach(cx.slots, other, Incarnation(1), Some(Position::default()));
    assert_eq!(transfers.state_of(cx.config, cx.slots, &primary, to.peer), BulkState::AwaitsGrants);

    let link = &mut primary.peers[to.peer];
    link.ungranted.as_mut().unwrap().grant(link.sent);
    assert_eq!(
        transfers.state_of(cx.config, cx.slots, &primary, to.peer),
        BulkState::Ready(Need::Redundancy)
    );
}

#[test]
fn a_hand_over_is_proposed_only_after_the_successor_has_confirmed_the_freeze() {
    let (config, mut slots, tables, mut turn) = member(NODES[0]);
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    let (mut primary, [successor, _]) = offering(cx);
    primary.attach(cx.slots, successor, Incarnation(1), Some(Position::default()));
    ack_all(&mut primary, cx.slots, successor.peer);
    cx.slots.advance_commit(cx.config, &Default::default(), cx.turn, 0);
    let mut changes = SetChanges::default();
    let target = [NODES[1], NODES[0], NODES[2]];
    changes.queue(cx, SLOT, target.into());
    assert_eq!(changes.begin_next(cx, &mut 1), Some(SLOT));
    for (close, serve) in [(Close::Never, Serve::Leading), (Close::Now, Serve::Frozen)] {
        changes.step(cx, &mut primary, 0, close);
        assert_eq!((cx.slots.serve(SLOT), cx.turn.changes.len()), (serve, 0));
    }
    primary.follower_confirmed(cx, successor, 1, Seq(0));
    changes.step(cx, &mut primary, 0, Close::Now);
    assert_eq!(cx.turn.changes[0].replicas, target);
}

#[test]
fn failbacks_wait_for_ticks_only_while_there_are_clients() {
    let (config, mut slots, tables, mut turn) = member(NODES[0]);
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    offering(cx);
    cx.slots.set_serve(0, Serve::Leading);
    let mut changes = SetChanges::default();
    let mut begun_in_a_tick = |has_clients| {
        changes.tick(cx.config, cx.turn, has_clients, 0);
        let begins = |_: &usize| {
            changes.end(cx, 0);
            changes.queue(cx, SLOT, vec![NODES[1], NODES[0], NODES[2]]);
            changes.begin_next(cx, &mut 1).is_some()
        };
        (0..100).take_while(begins).count()
    };
    let paced = begun_in_a_tick(true);
    assert!((1..100).contains(&paced));
    assert_eq!([begun_in_a_tick(true), begun_in_a_tick(false)], [paced, 100]);
}

#[test]
fn failbacks_wait_for_a_change_of_mode_unless_that_begins_no_piece() {
    let (mut config, mut slots, tables, mut turn) = member(NODES[0]);
    let Membership::Member { state, .. } = &mut config.standing else { unreachable!() };
    let wanted =
        WantedModes { numbers: [1].into(), is_unsharded: true, is_standalone: None, homes: [].into() };
    let change = state.mode_change_for(&wanted, ChangeOptions::default(), &Default::default());
    Arc::make_mut(state).databases.change = Some(change);
    let cx = &mut Context { config: &config, slots: &mut slots, tables: &tables, turn: &mut turn };
    offering(cx);
    cx.slots.set_serve(0, Serve::Leading);
    let mut changes = SetChanges::default();
    changes.queue(cx, SLOT, vec![NODES[1], NODES[0], NODES[2]]);
    let begins_at = |seconds: u64| {
        changes.tick(cx.config, cx.turn, false, seconds * 1_000_000_000);
        changes.begin_next(cx, &mut 1).is_some()
    };
    assert_eq!([0, 3, 60].map(begins_at), [false, false, true]);
}
