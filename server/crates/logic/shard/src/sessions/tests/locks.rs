//! Locks.

use super::Node;
use crate::testing::room;

fn with_sessions() -> Node {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 9000 => $a\nCO.OPEN {a} 9000 => $b\nCO.OPEN {a} 9000 => $c");
    node
}

#[test]
fn a_lock_passes_along_its_queue_and_fences_former_holders() {
    let mut node = with_sessions();
    node.check(
        "CO.LOCK {a}l $a 1 LABEL first => $ta
         CO.LOCK {a}l $b 1 => nil
         CO.LOCK {a}l $b 2 QUEUE => 0
         CO.LOCK {a}l $c 1 QUEUE => 0
         CO.GET {a}l => [ _ [ [ {a}l $ta $ta nil [ [ $ta $a exclusive first ] ] ] ] ]
         CO.EXEC {a} IF {a}l HELD $ta DO 2 INCR {a}n => [ 1 _ [ 1 ] ]
         CO.UNLOCK {a}l $a 1 => 1
         CO.UNLOCK {a}l $a 1 => 0
         CO.EXEC {a} IF {a}l HELD $ta DO 2 INCR {a}n => [ 0 0 ]
         CO.LOCK {a}l $c 1 QUEUE => 0
         CO.LOCK {a}l $b 2 QUEUE => $tb
         CO.CLOSE {a} $b => 1
         CO.LOCK {a}l $c 1 QUEUE => $tc
         CO.UNLOCK {a}l $c 1 => 1
         EXISTS {a}l => 0
         CO.WATCH {a}l $ta => [ _ [ [ _ put {a}l nil ] [ _ put {a}l nil ] [ _ del {a}l nil ] ] ]",
    );
    assert!(["$ta", "$tb", "$tc"].map(|token| &node.names[token]).is_sorted());
}

#[test]
fn a_request_number_is_used_once() {
    let mut node = with_sessions();
    node.check(
        "CO.UNLOCK {a}l $a 1 => 0
         CO.LOCK {a}l $a 1 => nil
         CO.EXEC {a} ONCE $a 1 => -ERR
         CO.LOCK {a}l $a 2 => $t
         CO.LOCK {a}l $b 1 => nil
         CO.LOCK {a}other $a 2 => -ERR
         CO.LOCK {a}l $a 2 SHARED => -ERR
         CO.UNLOCK {a}other $a 2 => 0
         CO.PING {a} $a ACK 2 => 9000
         CO.LOCK {a}l $a 1 => -STALE
         CO.LOCK {a}l $a 2 => $t
         CO.UNLOCK {a}l $a 2 => 1
         CO.LOCK {a}l $a 2 => -STALE
         CO.LOCK {a}l $b 1 => nil",
    );
    // Consecutive numbers need no ACK. Scattered ones do.
    for number in (3..2000).chain((2001..).step_by(2).take(1023)) {
        node.check(&format!("CO.LOCK {{a}}l $a {number} => _\nCO.UNLOCK {{a}}l $a {number} => 1"));
    }
    node.check(
        "CO.LOCK {a}l $a 1500 => nil
         CO.LOCK {a}l $a 9000 => -LIMIT
         CO.PING {a} $a ACK 8999 => 9000
         CO.LOCK {a}l $a 9000 => $last",
    );
}

#[test]
fn readers_share_and_do_not_overtake_a_writer() {
    let mut node = with_sessions();
    node.check("CO.LOCK {a}l $a 1 SHARED => $r1\nCO.LOCK {a}l $b 1 SHARED => $r2");
    node.block(1, "CO.LOCK {a}l $c 1 BLOCK 0");
    node.check("CO.LOCK {a}l $a 2 SHARED => nil\nCO.LOCK {a}l $a 3 PERMITS 5 => -ERR");
    node.block(2, "CO.LOCK {a}l $a 4 SHARED BLOCK 0");
    node.block(3, "CO.LOCK {a}l $b 2 SHARED BLOCK 0");
    node.block(4, "CO.LOCK {a}l $c 2 BLOCK 0");
    node.block(5, "CO.LOCK {a}l $a 5 SHARED BLOCK 0");
    node.check("CO.UNLOCK {a}l $a 1 => 1");
    node.check_served("");
    node.check("CO.UNLOCK {a}l $b 1 => 1");
    node.check_served("1 $w");
    node.check("CO.UNLOCK {a}l $c 1 => 1");
    node.check_served("2 $r3 3 $r4");
    // A writer that gives up lets the readers behind it in.
    node.check("CO.UNLOCK {a}l $c 2 => 1");
    node.check_served("4 nil 5 $r5");
}

#[test]
fn permits_admit_so_many_holders() {
    let mut node = with_sessions();
    node.check(
        "CO.LOCK {a}l $a 1 PERMITS 2 => $p1
         CO.LOCK {a}l $b 1 PERMITS 2 => $p2
         CO.LOCK {a}l $c 1 PERMITS 3 => -ERR
         CO.LOCK {a}l $c 1 => -ERR
         CO.LOCK {a}l $c 1 PERMITS 2 => nil",
    );
    node.block(1, "CO.LOCK {a}l $c 2 PERMITS 2 BLOCK 0");
    node.check("CO.CLOSE {a} $b => 1");
    node.check_served("1 $p3");
    node.check("CO.GET {a}l => [ _ [ [ {a}l _ _ nil [ [ $p1 $a permits nil ] [ $p3 $c permits nil ] ] ] ] ]");
}

#[test]
fn one_release_wakes_one_of_a_thousand_waiters() {
    let mut node = with_sessions();
    node.check("CO.LOCK {a}l $a 1 => $t");
    (1..=1024).for_each(|number| node.block(number, &format!("CO.LOCK {{a}}l $b {number} BLOCK 0")));
    node.check("CO.LOCK {a}l $b 1025 QUEUE => -LIMIT");
    assert_eq!(node.shard.blocked.blocking_keys(), 1024, "each waits on a name of its own");
    node.check("CO.UNLOCK {a}l $a 1 => 1");
    for number in 1..=1024 {
        node.check_served(&format!("{number} _"));
        node.check(&format!("CO.UNLOCK {{a}}l $b {number} => 1"));
    }
    assert!(node.shard.effects.interest().is_empty());
}

#[test]
fn a_waiter_keeps_its_place_after_a_timeout_and_loses_it_with_its_session() {
    let mut node = with_sessions();
    node.check("CO.OPEN {a} 1000 => $short\nCO.LOCK {a}l $a 1 => $t");
    node.block(1, "CO.LOCK {a}l $short 1 BLOCK 0");
    node.block(2, "CO.LOCK {a}l $b 1 BLOCK 10");
    node.block(3, "CO.LOCK {a}l $c 1 BLOCK 0");
    node.shard.blocking().time_out(node.now, 2, &room);
    node.check_served("2 0");
    node.pass(1200);
    node.check_served("1 -NOSESSION");
    node.check("CO.UNLOCK {a}l $a 1 => 1\nCO.LOCK {a}l $b 1 BLOCK 10 => $next");
    node.check_served("");
}

#[test]
fn no_other_command_writes_to_a_lock() {
    let mut node = with_sessions();
    node.check("SET {a}k v => OK\nCO.LOCK {a}k $a 1 => -WRONGTYPE\nCO.UNLOCK {a}k $a 1 => -WRONGTYPE");
    node.check("CO.LOCK {a}l $a 1 => $t");
    let writes = [
        "DEL {a}k {a}l",
        "SET {a}l v",
        "MSET {a}k w {a}l v",
        "EXPIRE {a}l 1",
        "ZPOPMIN {a}l",
        "ZADD {a}l 0 x",
        "RENAME {a}k {a}l",
        "RENAME {a}l {a}k",
        "MOVE {a}l 1",
        "SORT {a}none STORE {a}l",
        "CO.PUT {a}l",
    ];
    writes.iter().for_each(|write| node.check(&format!("{write} => -WRONGTYPE")));
    node.check("CO.EXEC {a} DO 2 DEL {a}l => [ 1 _ [ -WRONGTYPE ] ]\nGET {a}k => v\nZCARD {a}l => 1");
    node.database = carousel_protocol::Database::new(1).unwrap();
    node.check("SET {a}l v => OK\nCOPY {a}l {a}l REPLACE DB 0 => -WRONGTYPE");
}

#[test]
fn a_revoked_session_is_refused_and_keeps_its_lock_until_its_ttl_is_over() {
    let mut node = Node::new();
    node.check(
        "CO.OPEN {a} 1000 NOFLUSH => $stuck
         CO.OPEN {a} 600000 NOFLUSH => $next
         CO.LOCK {a}l $stuck 1 => $t
         CO.LOCK {a}l $next 1 QUEUE => 0",
    );
    node.pass(500);
    node.check(
        "CO.PING {a} $stuck => 1000
         CO.CLOSE {a} $stuck LATER => -ERR
         CO.CLOSE {a} $stuck AFTERTTL => 1000
         CO.CLOSE {a} $stuck AFTERTTL => 1000
         FLUSHDB => OK
         CO.PING {a} $stuck => -NOSESSION
         CO.UNLOCK {a}l $stuck 1 => -NOSESSION
         CO.EXEC {a} ONCE $stuck 2 IF {a}l HELD $t DO 2 INCR {a}n => -NOSESSION
         CO.CLOSE {a} $stuck => 0",
    );
    node.pass(1000);
    node.check("CO.LOCK {a}l $next 1 => 0");
    node.pass(50);
    node.check("CO.LOCK {a}l $next 1 => $u\nCO.CLOSE {a} $stuck AFTERTTL => 0\nCO.CLOSE {a} $next => 1");
    assert_eq!(node.state_len(), 2, "the head and the history remain");
}

#[test]
fn a_session_stays_revoked_through_a_restart() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 1000 => $s\nCO.LOCK {a}l $s 1 => _\nCO.CLOSE {a} $s AFTERTTL => 1000");
    node.restart(true);
    node.pass(900);
    node.check("CO.PING {a} $s => -NOSESSION\nEXISTS {a}l => 1");
    node.pass(200);
    node.check("EXISTS {a}l => 0");
}

#[test]
fn the_metrics_count_each_lock_once_although_a_pass_takes_several_steps() {
    let mut node = Node::new();
    for lock in 0..300 {
        for mode in ["SHARED", "SHARED", "QUEUE"] {
            let session = node.run(&format!("CO.OPEN l{lock} 60000"));
            node.run(&format!("CO.LOCK l{lock} {session} 1 {mode}"));
        }
    }
    node.pass(1000);
    assert_eq!(node.shard.stats().lock_counts(), carousel_commands::LockCounts { held: 300, waiters: 300 });
    node.check("FLUSHALL ENDSESSIONS => OK");
    node.pass(61_000);
    assert_eq!(node.shard.stats().lock_counts(), carousel_commands::LockCounts::default());
}
