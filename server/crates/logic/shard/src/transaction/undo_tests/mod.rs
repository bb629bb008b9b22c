mod every_command;

use carousel_commands::{DirtyFlag, Now};
use carousel_protocol::{Database, key_slot};

use crate::testing::{NOW, lock_slot_of, lone_shard, room, run, write_log};
use crate::{LockRequest, Shard};

fn begin(shard: &mut Shard) {
    shard.begin_inline(NOW, &[key_slot(b"t")], true).unwrap();
    assert!(shard.transactions().begin_undo(key_slot(b"t")));
}

fn end(shard: &mut Shard, keeps: bool) {
    if keeps {
        shard.transactions().keep_changes(NOW);
    } else {
        shard.transactions().undo_changes();
    }
    shard.end_inline(NOW, (&[key_slot(b"t")], false), room);
}

#[test]
fn records_watches_and_events_come_only_from_changes_that_stay() {
    for line in ["SET {t}key 2", "RENAME {t}key {t}other", "FLUSHDB"] {
        for keeps in [false, true] {
            let mut shard = lone_shard();
            run(&mut shard, "SET {t}key 1");
            write_log(&mut shard);
            shard.effects.set_event_classes("EA".parse().unwrap());
            let watch = DirtyFlag::default();
            shard.watch(NOW, &[(key_slot(b"t"), Database::MAIN, b"{t}key"[..].into())], &watch);
            begin(&mut shard);
            run(&mut shard, line);
            run(&mut shard, "INCR {t}count");
            assert!(!watch.is_set(), "{line}");
            end(&mut shard, keeps);
            assert_eq!(shard.turn_log_bytes() > 0, keeps, "{line}");
            write_log(&mut shard);
            assert_eq!(watch.is_set(), keeps, "{line}");
            assert_eq!(!shard.take_committed_events().is_empty(), keeps, "{line}");
        }
    }
}

#[test]
fn a_session_whose_end_was_undone_still_expires() {
    let mut shard = lone_shard();
    let reply = run(&mut shard, "CO.OPEN {t} 1000");
    let session = reply.split('|').nth(1).unwrap();
    run(&mut shard, &format!("CO.PUT {{t}}key VALUE 1 SESSION {session}"));
    begin(&mut shard);
    assert_eq!(run(&mut shard, &format!("CO.CLOSE {{t}} {session}")), ":1|");
    end(&mut shard, false);
    assert_eq!(run(&mut shard, "EXISTS {t}key"), ":1|");
    for tick in 1..30 {
        shard.expire_sessions(Now { mono_ns: tick * 50_000_000, unix_ms: NOW.unix_ms + tick * 50, ..NOW });
    }
    assert_eq!(run(&mut shard, "EXISTS {t}key"), ":0|");
}

#[test]
fn changes_of_others_stay_when_a_transaction_that_has_let_go_of_the_shard_is_undone() {
    let mut shard = lone_shard();
    run(&mut shard, "SETRANGE {t}large 1000000 x");
    let bytes_before = shard.tables.used_bytes_of_keys();
    begin(&mut shard);
    run(&mut shard, "DEL {t}large");
    let script = shard.new_transaction();
    let slots = LockRequest::Slots(vec![key_slot(b"t")]);
    assert_eq!(shard.transactions().extend_lock(script, &slots, true), Ok(true));
    shard.transactions().set_collected_aside(script);
    let suspended = shard.transactions().suspend_undo().unwrap();
    assert!(shard.tables.used_bytes_of_keys() >= bytes_before, "the deleted value still counts");
    run(&mut shard, "SET other 1");
    shard.collect();
    shard.transactions().resume_undo(*suspended);
    shard.act(script, |shard| shard.transactions().undo_changes());
    assert!(!shard.transactions().record_collected(script));
    shard.transactions().unlock(script);
    assert_eq!([run(&mut shard, "STRLEN {t}large"), run(&mut shard, "GET other")], [":1000001|", "$1|1|"]);
}

#[test]
fn the_log_grows_with_the_writes_and_not_with_the_values() {
    let mut shard = lone_shard();
    let items = Vec::from_iter((0..20_000).map(|number| number.to_string())).join(" ");
    for command in ["RPUSH {t}list", "HSET {t}hash", "SADD {t}set", "ZADD {t}zset"] {
        run(&mut shard, &format!("{command} {items}"));
    }
    run(&mut shard, "SETRANGE {t}text 1000000 x");
    run(&mut shard, "BF.RESERVE {t}filter 0.01 1000000");
    let script = lock_slot_of(&mut shard, b"t");
    shard.collect();
    let writes = [
        "LPOP {t}list",
        "HDEL {t}hash 2",
        "SPOP {t}set",
        "ZPOPMIN {t}zset",
        "APPEND {t}text x",
        "BF.ADD {t}filter x",
    ];
    shard.act(script, |shard| {
        assert!(shard.transactions().begin_undo(key_slot(b"t")));
        writes.into_iter().chain(["INCR {t}count"; 1000]).for_each(|line| _ = run(shard, line));
    });
    assert!(shard.tables.suspend_undo().unwrap().memory_bytes() < 4096);
}
