//! The coordination commands on a lone shard. `$name` in a request or a reply stands for a number or id seen before.

mod flushes;
mod keys;
mod locks;

use std::collections::BTreeMap;

use carousel_commands::Now;
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_protocol::{Database, key_slot};

use crate::Shard;
use crate::blocking::Claim;
use crate::command::OwnedCommand;
use crate::testing::{lone_shard, room, waiter};

struct Node {
    shard: Shard,
    now: Now,
    database: Database,
    names: BTreeMap<String, String>,
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.clone(),
        Reply::Error(text) => format!("-{}", text.split(' ').next().unwrap()),
        Reply::Integer(value) => value.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Null => "nil".into(),
        Reply::Array(items) => {
            format!("[ {}]", items.iter().map(|item| show(item) + " ").collect::<String>())
        }
        other => panic!("unexpected {other:?}"),
    }
}

fn shown(bytes: &[u8]) -> String {
    let (reply, len) = parse_reply(bytes).unwrap().unwrap();
    assert_eq!(len, bytes.len(), "one reply");
    show(&reply)
}

impl Node {
    fn new() -> Self {
        let now = Now { mono_ns: 0, unix_ms: 1_700_000_000_000, unix_us_part: 0 };
        Self { shard: lone_shard(), now, database: Database::MAIN, names: BTreeMap::new() }
    }

    fn command(&self, line: &str) -> OwnedCommand {
        let words = line.split(' ').map(|word| if word.starts_with('$') { &self.names[word] } else { word });
        OwnedCommand::command(self.database, &words.map(str::as_bytes).collect::<Vec<_>>())
    }

    fn run(&mut self, line: &str) -> String {
        shown(&self.command(line).reply(&mut self.shard, self.now, Version::Resp2, &room).0)
    }

    /// Compares word by word. A new `$name` takes the word in its place, which no other name may have. `_` is any word.
    #[track_caller]
    fn expect(&mut self, actual: &str, expected: &str, context: &str) {
        let pairs = actual.split(' ').zip(expected.split(' '));
        let mut is_same = actual.split(' ').count() == expected.split(' ').count();
        for (actual, expected) in pairs {
            is_same &= match self.names.get(expected) {
                Some(known) => known == actual,
                None if expected.starts_with('$') => {
                    let is_new = actual.len() > 15 && self.names.values().all(|known| known != actual);
                    self.names.insert(expected.into(), actual.into());
                    is_new
                }
                None => expected == actual || expected == "_",
            };
        }
        assert!(is_same, "{context}: {actual} is not {expected}, with {:?}", self.names);
    }

    /// Runs lines of `request => reply`.
    #[track_caller]
    fn check(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (request, expected) = line.split_once(" => ").unwrap();
            let seq = self.shard.effects.pushed();
            let actual = self.run(request);
            self.expect(&actual, expected, request);
            assert!(
                !actual.starts_with('-') || seq == self.shard.effects.pushed(),
                "{request} has changed something"
            );
        }
    }

    /// Lets time pass in ticks.
    fn pass(&mut self, ms: u64) {
        (0..ms / 50).for_each(|_| self.stall(50));
    }

    /// Lets time pass before the next tick.
    fn stall(&mut self, ms: u64) {
        self.now.mono_ns += ms * 1_000_000;
        self.now.unix_ms += ms;
        while self.shard.expire(self.now, 100) | self.shard.expire_sessions(self.now) {}
        self.shard.serve_blocked(self.now, &room);
    }

    /// Runs a request that must wait, and blocks its client.
    #[track_caller]
    fn block(&mut self, connection: u64, line: &str) {
        let request = self.command(line);
        let reply = request.reply(&mut self.shard, self.now, Version::Resp2, &room).0;
        assert!(carousel_commands::must_wait(request.spec, &reply, Version::Resp2), "{}", shown(&reply));
        self.shard.blocking().block(waiter(connection, &Claim::new(|| true), request));
    }

    /// Checks who has been served since the last call, as `connection reply ...`.
    #[track_caller]
    fn check_served(&mut self, expected: &str) {
        let served = self.shard.blocked.take_served();
        let served: Vec<_> =
            served.iter().map(|one| format!("{} {}", one.connection, shown(&one.reply))).collect();
        self.expect(&served.join(" "), expected, "served");
    }

    /// Starts again from the log. `is_intact` says that it has every acknowledged write.
    fn restart(&mut self, is_intact: bool) {
        let mut shard = lone_shard();
        self.shard.dump(&mut |header, payload| shard.log().replay(header, payload).unwrap());
        shard.log().replay_done();
        if !is_intact {
            shard.end_sessions_after_loss(self.now);
        }
        self.shard = shard;
    }

    /// Number of items in the coordination state of the slot of `{a}`.
    fn state_len(&self) -> usize {
        self.shard.tables.table(key_slot(b"a"), Database::RESERVED).len()
    }
}

#[test]
fn a_session_lives_for_its_ttl_after_each_heartbeat_and_takes_its_keys_along() {
    let mut node = Node::new();
    node.check(
        "CO.OPEN {a} 1000 => $s\nCO.PUT {a}k VALUE v SESSION $s => [ 1 $v {a}k ]\nCO.LOCK {a}l $s 1 => $t",
    );
    for _ in 0..5 {
        node.pass(950);
        let seq = node.shard.slot(key_slot(b"a")).last_seq;
        node.check("CO.PING {a} $s => 1000");
        assert_eq!(node.shard.slot(key_slot(b"a")).last_seq, seq, "a heartbeat writes nothing");
    }
    node.pass(1000);
    node.check("EXISTS {a}k {a}l => 2");
    node.pass(50);
    node.check(
        "EXISTS {a}k {a}l => 0
         CO.PING {a} $s => -NOSESSION
         CO.CLOSE {a} $s => 0
         CO.WATCH {a} $t PREFIX => [ $end [ [ $end del {a}k nil ] [ $end del {a}l nil ] ] ]",
    );
    assert_eq!(
        (node.state_len(), node.shard.stats().session_count()),
        (2, 0),
        "the head and the history remain"
    );
}

#[test]
fn a_stall_or_a_restart_ends_no_session() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 1000 => $s\nCO.LOCK {a}l $s 1 => $t");
    node.pass(300);
    node.stall(60_000);
    node.check("EXISTS {a}l => 1");
    node.pass(400);
    node.restart(true);
    node.pass(1000);
    node.check("CO.LOCK {a}l $s 1 => $t");
    node.pass(150);
    node.check("EXISTS {a}l => 0");
}

#[test]
fn a_dead_session_ends_and_a_live_one_stays_although_their_timers_keep_starting_again() {
    for served_ms in [300, 700, 1500, 2900] {
        let mut node = Node::new();
        node.check("CO.OPEN {a} 3000 => $dead\nCO.LOCK {a}d $dead 1 => _\nCO.OPEN {a} 3000 => $live");
        for at_ms in (50..=12_000).step_by(50) {
            node.pass(50);
            if at_ms % served_ms == 0 {
                node.restart(true);
            }
            if at_ms % 2900 == 0 {
                node.check("CO.PING {a} $live => 3000");
            }
            if at_ms == 3000 {
                node.check("EXISTS {a}d => 1");
            }
        }
        node.check("EXISTS {a}d => 0\nCO.CLOSE {a} $live => 1");
        assert_eq!(node.state_len(), 2, "no stored time is left");
    }
}

#[test]
fn a_session_is_not_timed_while_a_transaction_keeps_its_heartbeats_waiting() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 1000 => $s");
    node.pass(50);
    let id = node.shard.new_transaction();
    assert_eq!(node.shard.transactions().try_lock(id, &crate::LockRequest::All, true), Ok(true));
    node.pass(3000);
    node.shard.transactions().unlock(id);
    node.pass(500);
    node.check("CO.PING {a} $s => 1000");
}

#[test]
fn a_start_that_may_have_lost_writes_revokes_sessions_and_empties_the_history() {
    for is_tick_first in [true, false] {
        let mut node = Node::new();
        node.check("CO.OPEN {a} 9000 => $s\nCO.LOCK {a}l $s 1 => $t\nCO.PUT {a}k VALUE v => [ 1 $v {a}k ]");
        node.restart(false);
        match is_tick_first {
            true => node.pass(50),
            false => assert_eq!(node.run("CO.PING {a} $s"), "-NOSESSION"),
        }
        node.check(
            "EXISTS {a}l => 1
             CO.PING {a} $s => -NOSESSION
             CO.WATCH {a}k $v => -COMPACTED
             CO.GET {a}k => [ $r [ [ {a}k $v $v nil v ] ] ]
             CO.WATCH {a}k $r => [ $r [ ] ]",
        );
    }
}

#[test]
fn a_flush_resets_only_its_database_and_keeps_the_revision() {
    let mut node = Node::new();
    node.check("CO.OPEN {a} 9000 => $s\nCO.LOCK {a}l $s 1 => $t\nCO.OPEN {a} 9000 => $w");
    node.block(1, "CO.LOCK {a}l $w 1 BLOCK 0");
    node.database = Database::new(1).unwrap();
    node.check(
        "CO.PING {a} $s => -NOSESSION
         FLUSHDB => OK
         CO.WATCH {a}l $t => [ _ [ ] ]
         CO.OPEN {a} 9000 => $other
         CO.LOCK {a}l $other 1 => $t1
         FLUSHDB ENDSESSIONS => OK
         CO.PING {a} $other => -NOSESSION",
    );
    node.database = Database::MAIN;
    node.check("CO.LOCK {a}l $s 1 => $t\nCO.GET {a}none => [ $r [ ] ]");
    node.check_served("");
    node.block(2, "CO.WATCH {a}none $r BLOCK 0");
    node.check("FLUSHALL ENDSESSIONS => OK");
    node.check_served("2 -COMPACTED 1 -NOSESSION");
    node.pass(9100);
    assert_eq!(node.state_len(), 2, "the head and the history remain");
    // The clock goes back.
    node.now.unix_ms = 5;
    node.check("CO.OPEN {a} 9000 => $again\nCO.LOCK {a}l $again 1 => $t2\nDBSIZE => 1");
    assert!(node.names["$t2"] > node.names["$t1"]);
    node.check("CO.PUT {a}k VALUE v => [ 1 _ {a}k ]\nSWAPDB 0 1 => OK\nCO.PING {a} $again => 9000");
    node.database = Database::new(1).unwrap();
    node.check("KEYS * => [ {a}k ]\nCO.GET {a}k => [ _ [ [ {a}k -1 -1 nil v ] ] ]");
}

#[test]
fn bad_sessions_and_malformed_requests_change_nothing() {
    let mut node = Node::new();
    node.check(
        "CO.OPEN {a} 999 => -ERR
         CO.OPEN {a} 600001 => -ERR
         CO.OPEN {a} x => -ERR
         CO.PING {a} nonsense => -NOSESSION
         CO.PING {a} 15495-7 => -NOSESSION
         CO.OPEN {a} 600000 => $s
         CO.PING {b} $s => -NOSESSION
         CO.CLOSE {b} $s => -NOSESSION
         CO.LOCK {b} $s 1 => -NOSESSION
         CO.UNLOCK {b} $s 1 => -NOSESSION
         CO.PUT {b} VALUE v SESSION $s => -NOSESSION
         CO.EXEC {b} ONCE $s 1 DO 2 INCR {b} => -NOSESSION
         CO.PING {a} $s ACK => -ERR
         CO.PING {a} $s ACK -1 => -ERR
         CO.LOCK {a} $s 0 => -ERR
         CO.LOCK {a} $s 1 SHARED PERMITS 2 => -ERR
         CO.LOCK {a} $s 1 PERMITS 0 => -ERR
         CO.LOCK {a} $s 1 QUEUE BLOCK 1 => -ERR
         CO.LOCK {a} $s 1 BLOCK -1 => -ERR
         CO.PUT {a} VALUE a VALUE b => -ERR
         CO.PUT {a} VALUE v SEQUENTIAL => -ERR
         CO.GET a PREFIX => -ERR
         CO.GET {a PREFIX => -ERR
         CO.GET {a} COUNT 1 => -ERR
         CO.WATCH a 0 PREFIX => -ERR
         CO.WATCH {a} -1 => -ERR
         CO.WATCH {a} 9000000000000000 => -COMPACTED
         CO.WATCH {a} 5 => -COMPACTED
         CO.CLOSE {a} $s => 1
         CO.CLOSE {a} $s => 0",
    );
}

#[test]
fn a_request_with_once_runs_once_until_it_is_acknowledged() {
    let mut node = Node::new();
    node.check(
        "CO.OPEN {a} 9000 => $s
         CO.EXEC {a} ONCE $s 1 DO 2 INCR {a}n DO 2 GET {a}none => [ 1 $r [ 1 nil ] ]
         CO.EXEC {a} ONCE $s 2 IF {a}n VALUE 1 IF {a}n VALUE 2 DO 2 INCR {a}n => [ 0 1 ]
         SET {a}n 2 => OK",
    );
    node.restart(true);
    let request = node.command("CO.EXEC {a} ONCE $s 1 DO 2 INCR {a}n DO 2 GET {a}none");
    assert!(
        request.reply(&mut node.shard, node.now, Version::Resp3, &room).0.ends_with(b"*2\r\n:1\r\n_\r\n")
    );
    node.check(
        "CO.EXEC {a} ONCE $s 1 DO 2 INCR {a}n DO 2 GET {a}none => [ 1 $r [ 1 nil ] ]
         CO.EXEC {a} ONCE $s 1 DO 2 INCR {a}n => -ERR
         CO.LOCK {a}l $s 1 => -ERR
         CO.EXEC {a} ONCE $s 2 ACK 1 IF {a}n VALUE 1 IF {a}n VALUE 2 DO 2 INCR {a}n => [ 0 1 ]
         CO.EXEC {a} ONCE $s 1 DO 2 INCR {a}n DO 2 GET {a}none => -STALE
         CO.EXEC {a} ONCE $s 5 ACK 5 DO 2 INCR {a}n => -STALE
         CO.PING {a} $s ACK 2 => 9000
         CO.EXEC {a} ONCE $s 2 => -STALE
         GET {a}n => 2",
    );
    for number in 3..3 + 1024 {
        node.check(&format!("CO.EXEC {{a}} ONCE $s {number} DO 2 INCR {{a}}n => [ 1 _ [ {number} ] ]"));
    }
    node.check(
        "CO.EXEC {a} ONCE $s 2000 DO 2 INCR {a}n => -LIMIT
         CO.EXEC {a} ONCE $s 3 DO 2 INCR {a}n => [ 1 _ [ 3 ] ]
         CO.EXEC {a} ONCE $s 2000 ACK 1500 DO 4 SETRANGE {a}big 1048576 x => [ 1 _ [ 1048577 ] ]
         CO.EXEC {a} ONCE $s 2001 DO 2 GET {a}big => [ 1 _ [ _ ] ]
         CO.EXEC {a} ONCE $s 2002 ACK 2000 => -LIMIT
         CO.EXEC {a} ONCE $s 2002 ACK 2001 => [ 1 _ [ ] ]",
    );
}

#[test]
fn a_batch_is_checked_first_and_a_failing_command_undoes_nothing() {
    let mut node = Node::new();
    node.check(
        "CO.EXEC {a} DO 2 INCR {a}n DO 2 INCR {b} => -CROSSSLOT
         CO.EXEC {a} IF {b} VERSION 0 DO 2 INCR {a}n => -CROSSSLOT
         CO.EXEC {a} DO 2 INCR {a}n DO 1 INCR => -ERR
         CO.EXEC {a} DO 2 INCR {a}n DO 3 INCR {a}n => -ERR
         CO.EXEC {a} DO 2 INCR {a}n DO 1 NOSUCH => -ERR
         CO.EXEC {a} DO 2 INCR {a}n IF {a}n VERSION 0 => -ERR
         CO.EXEC {a} DO 2 INCR {a}n DO 1 FLUSHALL => -ERR
         CO.EXEC {a} DO 2 INCR {a}n DO 3 BLPOP {a} 0 => -ERR
         CO.EXEC {a} DO 2 INCR {a}n DO 4 EVAL x 1 {a} => -ERR
         CO.EXEC {a} DO 2 INCR {a}n DO 2 CO.EXEC {a} => -ERR
         CO.EXEC {a} ANYSLOT => -ERR
         CO.EXEC {a} DO 2 INCR {a}n DO 3 LPUSH {a}n x DO 2 INCR {a}n => [ 1 0 [ 1 -WRONGTYPE 2 ] ]
         CO.EXEC {a} DO 4 SETRANGE {a}big 17000000 x DO 2 GET {a}big DO 2 GET {a}n => [ 1 0 [ _ -ERR 2 ] ]",
    );
    assert_eq!(node.state_len(), 0);
}

#[test]
fn every_command_that_a_batch_accepts_has_a_handler() {
    let mut node = Node::new();
    let mut accepted = 0;
    for spec in carousel_protocol::command_table::all() {
        let subcommands = spec.subcommands.iter().map(|sub| (sub.name, sub.arity));
        for (second, arity) in subcommands.chain([("1", spec.arity)]) {
            for count in (0..2).map(|more| arity.signed().unsigned_abs() as usize + more) {
                let mut args = vec![spec.name, second];
                args.resize(count, "1");
                accepted += usize::from(
                    node.run(&format!("CO.EXEC 1 DO {count} {}", args.join(" "))).starts_with('['),
                );
            }
        }
    }
    assert!(accepted > 200, "{accepted}");
}
