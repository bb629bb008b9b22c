//! What flushes and lost writes do to sessions.

use super::*;

const FLUSHES: [&str; 5] = ["FLUSHDB", "FLUSHALL", "FLUSHDB ASYNC", "FLUSHALL SYNC", "SWAPDB 0 1"];

#[test]
fn holders_waiters_and_stored_replies_outlive_each_kind_of_flush() {
    for flush in FLUSHES {
        let mut node = Node::new();
        node.check(
            "CO.OPEN {a} 9000 => $s
             CO.OPEN {a} 9000 noflush => $w
             CO.LOCK {a}l $s 1 LABEL me => $t
             CO.PUT {a}e VALUE v SESSION $s => [ 1 _ {a}e ]
             CO.EXEC {a} ONCE $s 2 DO 2 INCR {a}n => [ 1 $r [ 1 ] ]",
        );
        node.block(1, "CO.LOCK {a}l $w 1 BLOCK 0");
        assert_eq!(node.run(flush), "OK");
        node.check_served("");
        node.check(
            "CO.EXEC {a} ONCE $s 2 DO 2 INCR {a}n => [ 1 $r [ 1 ] ]
             KEYS * => [ {a}l ]
             CO.PING {a} $s => 9000
             CO.GET {a} PREFIX => [ _ [ [ {a}l $t $t nil [ [ $t $s exclusive me ] ] ] ] ]
             DEL {a}l => -WRONGTYPE
             CO.EXEC {a} IF {a}l HELD $t DO 4 CO.PUT {a}e VALUE durable => [ 1 _ [ [ 1 _ {a}e ] ] ]
             CO.CLOSE {a} $s => 1
             GET {a}e => durable",
        );
        node.check_served("1 $next");
        assert!(node.names["$next"] > node.names["$t"]);
    }
}

#[test]
fn a_spared_session_still_expires_and_leaves_nothing() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 1000 NOFLUSH => $s\nCO.LOCK {a}l $s 1 PERMITS 2 => $t\nFLUSHALL => OK");
    node.restart(true);
    node.pass(500);
    node.check("FLUSHALL => OK\nCO.LOCK {a}l $s 1 PERMITS 2 => $t");
    node.pass(700);
    node.check("DBSIZE => 0");
    assert_eq!(node.state_len(), 2, "the head and the history remain");
}

#[test]
fn a_swap_leaves_a_key_with_the_name_of_a_lock_where_it_is() {
    let mut node = Node::new();
    let other = Database::new(1).unwrap();
    node.check(
        "CO.OPEN {a} 9000 NOFLUSH => $s
         CO.LOCK {a}l $s 1 => $t
         CO.LOCK {a}both $s 2 => $t0
         CO.PUT {a}e VALUE v SESSION $s => [ 1 _ {a}e ]",
    );
    node.database = other;
    node.check(
        "MSET {a}l data {a}k moves => OK
         CO.OPEN {a} 9000 NOFLUSH => $s1
         CO.LOCK {a}both $s1 1 => $t1
         SWAPDB 0 1 => OK
         MGET {a}l {a}k {a}e => [ data nil nil ]
         CO.LOCK {a}both $s1 1 => $t1",
    );
    node.database = Database::MAIN;
    node.check("CO.LOCK {a}l $s 1 => $t\nCO.LOCK {a}both $s 2 => $t0\nGET {a}k => moves");
}

#[test]
fn endsessions_revokes_them_and_their_locks_stay_taken_for_the_ttl() {
    for flush in ["FLUSHDB ENDSESSIONS", "FLUSHALL endsessions"] {
        let mut node = Node::new();
        node.check(
            "CO.OPEN {a} 9000 NOFLUSH NOFLUSH => -ERR
             CO.OPEN {a} 9000 FLUSH => -ERR
             CO.OPEN {a} 1000 => $s
             CO.OPEN {a} 1000 => $w
             CO.LOCK {a}l $s 1 => $t
             FLUSHALL ENDSESSIONS NOW => -ERR
             CO.PING {a} $s => 1000",
        );
        node.block(1, "CO.LOCK {a}l $w 1 BLOCK 0");
        assert_eq!(node.run(flush), "OK");
        node.check_served("1 -NOSESSION");
        node.check("CO.PING {a} $s => -NOSESSION\nCO.CLOSE {a} $s => 0\nCO.OPEN {a} 9000 => $rival");
        node.block(2, "CO.LOCK {a}l $rival 1 BLOCK 0");
        node.pass(900);
        node.check_served("");
        node.pass(200);
        node.check_served("2 $next");
    }
}

#[test]
fn after_a_loss_no_lock_is_granted_for_the_longest_ttl() {
    let mut node = Node::new();
    node.check(
        "CO.OPEN {a} 1000 => $short
         CO.OPEN {a} 3000 => $long
         CO.LOCK {a}held $short 1 PERMITS 2 => $t",
    );
    node.restart(false);
    node.check(
        "CO.PING {a} $long => -NOSESSION
         CO.OPEN {a} 9000 => $rival
         CO.LOCK {a}lost $rival 1 => nil
         EXISTS {a}lost => 0",
    );
    node.block(1, "CO.LOCK {a}held $rival 2 PERMITS 2 BLOCK 0");
    node.block(2, "CO.LOCK {a}held $rival 3 PERMITS 2 BLOCK 0");
    node.block(3, "CO.LOCK {a}lost $rival 4 BLOCK 0");
    node.check("CO.LOCK {a}held $rival 5 PERMITS 3 => -ERR");
    node.pass(2900);
    node.check_served("");
    node.pass(200);
    assert_eq!(node.shard.blocked.take_served().len(), 3);
    node.check("CO.LOCK {a}new $rival 6 => $next\nCO.CLOSE {a} $rival => 1\nDBSIZE => 0");
    assert_eq!(node.state_len(), 2, "the head and the history remain");
}

#[test]
fn a_loss_holds_locks_back_although_no_session_is_left() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 1000 => $s\nCO.LOCK {a}l $s 1 => $t\nCO.CLOSE {a} $s => 1");
    node.restart(false);
    node.check("CO.OPEN {a} 60000 => $rival");
    node.pass(9900);
    node.check("CO.LOCK {a}l $rival 1 => nil");
    node.pass(200);
    node.check("CO.LOCK {a}l $rival 2 => $next");
}
