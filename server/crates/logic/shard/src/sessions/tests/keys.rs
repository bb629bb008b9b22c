//! Tracked keys and watches.

use carousel_commands::{EvictionRules, Order, Scope};
use carousel_protocol::key_slot;

use super::Node;
use crate::MemoryRules;
use crate::testing::room;

#[test]
fn every_write_of_a_tracked_key_gives_it_a_version_and_an_event() {
    let mut node = Node::new();
    node.check(
        "CO.GET {a}k => [ 0 [ ] ]
         CO.PUT {a}k => -ERR
         CO.PUT {a}k VALUE 1 IFVERSION 7 => [ 0 0 {a}k ]
         CO.PUT {a}k VALUE 1 IFVERSION 0 => [ 1 $v1 {a}k ]
         INCR {a}k => 2
         CO.PUT {a}k VALUE x IFVERSION $v1 => [ 0 $v2 {a}k ]
         SET {a}other 3 EX 100 => OK
         CO.PUT {a}other VALUE x IFVERSION -1 => [ 0 -1 {a}other ]
         RENAME {a}other {a}k => OK
         CO.GET {a}k => [ $v3 [ [ {a}k $v3 $v1 nil 3 ] ] ]
         RENAME {a}k {a}other => OK
         SET {a}k 4 => OK
         CO.GET {a}k => [ $v4 [ [ {a}k -1 -1 nil 4 ] ] ]
         CO.WATCH {a}k 0 => [ $v4 [ [ $v1 put {a}k 1 ] [ $v2 put {a}k 2 ] [ $v3 put {a}k 3 ] [ $v4 del {a}k nil ] ] ]
         CO.WATCH {a}k $v1 COUNT 1 => [ $v2 [ [ $v2 put {a}k 2 ] ] ]
         RPUSH {a}list x => 1
         CO.PUT {a}list VALUE x => -WRONGTYPE
         CO.PUT {a}list => [ 1 $v5 {a}list ]
         LPOP {a}list => x
         CO.WATCH {a}list $v4 => [ $v6 [ [ $v5 put {a}list nil ] [ $v6 del {a}list nil ] ] ]",
    );
    assert_eq!(node.state_len(), 2);
}

#[test]
fn expiry_is_a_deletion_whoever_finds_it() {
    for finder in ["", "GET {a}k", "INCR {a}k", "CO.GET {a}k", "CO.EXEC {a} IF {a}k VERSION 0"] {
        let mut node = Node::new();
        node.check("CO.PUT {a}k VALUE 1 => [ 1 _ {a}k ]\nPEXPIRE {a}k 10 => 1\nCO.GET {a}x => [ $r [ ] ]");
        node.now.unix_ms += 11;
        match finder {
            "" => node.pass(5000),
            _ => drop(node.run(finder)),
        }
        node.check("CO.WATCH {a}k $r => [ $v [ [ $v del {a}k nil ] ] ]");
    }
}

#[test]
fn a_batch_or_transaction_is_one_revision_that_no_watch_splits() {
    let mut node = Node::new();
    node.check(
        "CO.EXEC {a} DO 4 CO.PUT {a}x VALUE 1 DO 4 CO.PUT {a}y VALUE 1 => [ 1 $v [ [ 1 $v {a}x ] [ 1 $v {a}y ] ] ]",
    );
    let slots = [key_slot(b"a")];
    let now = node.now;
    node.shard.begin_inline(now, &slots, true).unwrap();
    node.check("INCR {a}x => 2\nINCR {a}y => 2");
    node.shard.end_inline(now, (&slots, false), room);
    node.check(
        "INCR {a}x => 3
         CO.WATCH {a} 0 PREFIX COUNT 1 => [ $v [ [ $v put {a}x 1 ] [ $v put {a}y 1 ] ] ]
         CO.WATCH {a} $v PREFIX COUNT 1 => [ $w [ [ $w put {a}x 2 ] [ $w put {a}y 2 ] ] ]
         CO.WATCH {a} $w PREFIX COUNT 1 => [ $z [ [ $z put {a}x 3 ] ] ]",
    );
}

#[test]
fn a_prefix_lists_tracked_keys_by_name_in_pages() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 9000 => $s\nSET {a}m/plain 1 => OK\nCO.PUT {a}n VALUE 1 => [ 1 _ _ ]");
    for n in (100..400).rev() {
        node.run(&format!("CO.PUT {{a}}m/{n} VALUE {n} SESSION $s"));
    }
    node.check(
        "CO.GET {a}m/ PREFIX COUNT 1 => [ _ [ [ {a}m/100 _ _ $s 100 ] ] ]
         CO.GET {a}m/ PREFIX AFTER {a}m/397 => [ _ [ [ {a}m/398 _ _ $s 398 ] [ {a}m/399 _ _ $s 399 ] ] ]
         CO.OPEN {a} 9000 => $next
         CO.PUT {a}m/250 SESSION $next => [ 1 _ _ ]
         SET {a}m/250 new => OK
         CO.CLOSE {a} $s => 1
         CO.GET {a}m/ PREFIX => [ _ [ [ {a}m/250 _ _ $next new ] ] ]",
    );
    (1..1024).for_each(|n| drop(node.run(&format!("CO.PUT {{a}}{n} VALUE v SESSION $next"))));
    node.check(
        "CO.PUT {a}more VALUE v SESSION $next => -LIMIT\nCO.PUT {a}1 VALUE w SESSION $next => [ 1 _ _ ]",
    );
}

#[test]
fn sequential_names_sort_in_the_order_of_their_making() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 9000 => $s");
    let put = "DO 5 CO.PUT {a}q/ VALUE v SEQUENTIAL";
    for _ in 0..2 {
        node.check(&format!(
            "CO.EXEC {{a}} ONCE $s 1 {put} {put} => [ 1 $r [ [ 1 $r $one ] [ 1 $r $two ] ] ]"
        ));
    }
    node.check(&format!("CO.EXEC {{a}} ONCE $s 2 {put} => [ 1 $next [ [ 1 $next $three ] ] ]"));
    assert_eq!(node.names["$two"], format!("{{a}}q/{}0001", node.names["$r"]));
    node.check("CO.GET {a}q/ PREFIX => [ _ [ [ $one _ _ _ _ ] [ $two _ _ _ _ ] [ $three _ _ _ _ ] ] ]");
}

#[test]
fn the_history_is_cut_by_whole_revisions_and_a_blocked_watch_keeps_up() {
    let mut node = Node::new();
    node.check("CO.PUT {a}x VALUE 0 => [ 1 _ _ ]\nCO.PUT {a}y VALUE 0 => [ 1 $start _ ]");
    (1..=2).for_each(|connection| node.block(connection, "CO.WATCH {a}quiet $start BLOCK 0"));
    let value = "v".repeat(700);
    (0..500).for_each(|_| drop(node.run(&format!("MSET {{a}}x {value} {{a}}y {value}"))));
    node.check_served("");
    node.check(
        "CO.WATCH {a}x $start => -COMPACTED\nCO.WATCH {a}x 0 => -COMPACTED\nCO.GET {a}z => [ $last [ ] ]",
    );
    let last: u64 = node.names["$last"].parse().unwrap();
    let replies = (0..).map(|back| node.run(&format!("CO.WATCH {{a}} {} PREFIX", last - back)));
    let counts: Vec<_> =
        replies.take_while(|reply| reply != "-COMPACTED").map(|all| all.matches("put").count()).collect();
    assert!(counts.iter().enumerate().all(|(back, count)| *count == 2 * back), "{counts:?}");
    assert!(
        (175..190).contains(&counts.len()),
        "256 KiB hold about 180 of these revisions: {}",
        counts.len()
    );
    node.shard.blocking().time_out(node.now, 1, &room);
    node.check_served("1 [ $last [ ] ]");
    node.run(&format!("CO.PUT {{a}}quiet VALUE {value}{value}"));
    node.check_served("2 [ $v [ [ $v put {a}quiet nil ] ] ]");
}

#[test]
fn an_event_ends_only_the_watches_on_its_key_and_its_prefixes() {
    let mut node = Node::new();
    node.check("CO.PUT {a}x VALUE 0 => [ 1 $start _ ]");
    for (connection, scope) in (1..).zip(["{a}m/1", "{a}m/", "{a}", "{a}m/12", "{a}n"]) {
        let prefix = if connection == 1 { "" } else { " PREFIX" };
        node.block(connection, &format!("CO.WATCH {scope} $start{prefix} BLOCK 0"));
    }
    node.database = carousel_protocol::Database::new(1).unwrap();
    node.check("CO.PUT {a}m/1 VALUE other => [ 1 _ _ ]");
    node.check_served("");
    node.database = carousel_protocol::Database::MAIN;
    node.check("CO.PUT {a}m/1 VALUE 1 => [ 1 $v _ ]");
    let reply = "[ $v [ [ $v put {a}m/1 1 ] ] ]";
    node.check_served(&format!("1 {reply} 2 {reply} 3 {reply}"));
    [4, 5].into_iter().for_each(|connection| node.shard.blocking().unblock(connection));
    assert!(node.shard.effects.interest().is_empty());
}

#[test]
fn a_flush_ends_a_quiet_watch_even_if_the_history_was_empty() {
    let mut node = Node::new();
    node.check("CO.PUT {a}other VALUE v => [ 1 _ {a}other ]");
    node.restart(false);
    node.check("CO.GET {a}k => [ $start [ ] ]");
    node.block(1, "CO.WATCH {a}k $start BLOCK 0");
    node.check("FLUSHDB => OK");
    node.check_served("1 -COMPACTED");
}

#[test]
fn a_watch_whose_own_events_are_cut_before_it_is_served_must_read_again() {
    let mut node = Node::new();
    node.check("CO.PUT {a}x VALUE 0 => [ 1 $start _ ]");
    node.block(1, "CO.WATCH {a}x $start BLOCK 0");
    let put = format!(" DO 4 CO.PUT {{a}}y VALUE {}", "v".repeat(1000));
    node.run(&format!("CO.EXEC {{a}} DO 4 CO.PUT {{a}}x VALUE 1 DO 2 CO.GET {{a}}x{}", put.repeat(300)));
    node.check_served("1 -COMPACTED");
}

#[test]
fn a_watch_that_states_what_it_has_read_notices_plain_writes() {
    let mut node = Node::new();
    node.block(1, "CO.WATCH {a}k 0 IFABSENT BLOCK 0");
    node.block(2, "CO.WATCH {a}k 0 BLOCK 0");
    node.check("SET {a}k one => OK");
    node.check_served("1 -COMPACTED");
    node.check(
        "CO.WATCH {a}k 0 IFABSENT => -COMPACTED
         CO.WATCH {a}k 0 IFVALUE two => -COMPACTED
         CO.WATCH {a}k 0 IFVALUE one IFABSENT => -ERR
         CO.WATCH {a}k 0 IFABSENT PREFIX => -ERR",
    );
    for change in ["SET {a}k two", "DEL {a}k", "FLUSHALL", "PEXPIRE {a}k 10"] {
        node.run("SET {a}k one");
        node.block(3, "CO.WATCH {a}k 0 IFVALUE one BLOCK 0");
        node.check("SET {a}k one => OK");
        node.check_served("");
        node.run(change);
        node.pass(5000);
        node.check_served("3 -COMPACTED");
    }
    node.block(4, "CO.WATCH {a}k 0 IFABSENT BLOCK 0");
    node.check("CO.PUT {a}k VALUE v => [ 1 $v _ ]");
    node.check_served("4 [ $v [ [ $v put {a}k v ] ] ] 2 [ $v [ [ $v put {a}k v ] ] ]");
}

#[test]
fn events_beyond_maxbytes_are_left_for_a_cursor_before_them() {
    let mut node = Node::new();
    node.check(
        "CO.PUT {a}first VALUE 0 => [ 1 _ _ ]
         CO.PUT {a}x VALUE 0 => [ 1 $before _ ]
         CO.PUT {a}k VALUE 1 => [ 1 $v _ ]
         CO.WATCH {a}k 0 MAXBYTES 10 => [ $before nil ]
         CO.WATCH {a}first 0 MAXBYTES 10 => [ 0 nil ]
         CO.WATCH {a}k $before MAXBYTES 100 => [ $v [ [ $v put {a}k 1 ] ] ]
         CO.WATCH {a}k 0 MAXBYTES 0 => -ERR",
    );
}

#[test]
fn eviction_spares_tracked_keys_and_locks() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 9000 => $s\nCO.LOCK {a}l $s 1 => $t\nCO.PUT {a}k VALUE v => [ 1 _ _ ]");
    (0..50).for_each(|n| drop(node.run(&format!("SET {{a}}{n} v"))));
    let eviction = EvictionRules { scope: Scope::All, order: Order::Random, samples: 5 };
    node.shard
        .upkeep()
        .set_memory(node.now, MemoryRules { limit_bytes: Some(1), eviction, ..MemoryRules::default() });
    (0..20).for_each(|_| _ = node.shard.evict(node.now));
    node.check("DBSIZE => 2\nEXISTS {a}l {a}k => 2\nCO.PING {a} $s ACK 1 => 9000\nCO.OPEN {a} 9000 => -OOM");
    node.check("CO.UNLOCK {a}l $s 1 => 1\nCO.CLOSE {a} $s => 1");
}

#[test]
fn a_watch_from_a_read_inside_a_batch_gets_the_later_writes() {
    let mut node = Node::new();
    node.check(
        "CO.EXEC {a} DO 4 CO.PUT {a}x VALUE 1 DO 2 CO.GET {a}y DO 4 CO.PUT {a}y VALUE 1 => [ 1 $y [ [ 1 $x _ ] [ $x [ ] ] [ 1 $y _ ] ] ]
         CO.WATCH {a} $x PREFIX => [ $y [ [ $y put {a}y 1 ] ] ]",
    );
}

#[test]
fn a_value_that_replaces_an_expired_ephemeral_key_outlives_the_session() {
    for write in ["SET {a}k new", "MSET {a}k new", "RENAME {a}other {a}k", "SUNIONSTORE {a}k {a}set"] {
        let mut node = Node::new();
        node.check(
            "CO.OPEN {a} 9000 => $s\nCO.PUT {a}k VALUE v SESSION $s => [ 1 _ _ ]\nPEXPIRE {a}k 10 => 1",
        );
        node.check("SET {a}other new => OK\nSADD {a}set x => 1");
        node.now.unix_ms += 11;
        node.run(write);
        node.check("CO.CLOSE {a} $s => 1\nCO.GET {a}k => [ _ [ [ {a}k -1 -1 nil _ ] ] ]");
    }
}

#[test]
fn eviction_finds_the_few_keys_that_are_not_tracked() {
    let mut node = Node::new();
    (0..2000).for_each(|n| drop(node.run(&format!("CO.PUT {{a}}{n} VALUE v"))));
    (0..10).for_each(|n| drop(node.run(&format!("MSET {{a}}plain{n} v other{n} v"))));
    let eviction = EvictionRules { scope: Scope::All, order: Order::Random, samples: 5 };
    node.shard
        .upkeep()
        .set_memory(node.now, MemoryRules { limit_bytes: Some(1), eviction, ..MemoryRules::default() });
    while node.shard.evict(node.now) == carousel_commands::Evicted::Some {}
    assert!(node.run("DBSIZE").parse::<usize>().unwrap() <= 2002);
}
