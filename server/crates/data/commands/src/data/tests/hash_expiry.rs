//! The expiry of hash fields. The replies in the scripts are those of Redis 8.

use carousel_store::Packing;

use super::TestShard;
use crate::{EffectSink, ExpireCycle};

#[test]
fn expiries_are_set_read_and_removed() {
    TestShard::new().check(
        r#"
        HSET h a 1 b 2 c 3 => :3
        HPEXPIREAT h 4000000000001 FIELDS 2 a x => [:1, :-2]
        HEXPIRETIME h FIELDS 3 a b x => [:4000000001, :-1, :-2]
        HEXPIREAT h 3999999999 GT FIELDS 2 a b => [:0, :0]
        HEXPIREAT h 3999999999 LT FIELDS 3 a b b => [:1, :1, :0]
        HEXPIRE h 5 NX XX FIELDS 1 a => -ERR Multiple condition flags specified
        HEXPIRE h -1 FIELDS 1 a => -ERR invalid expire time, must be >= 0
        HEXPIRE h 5 FIELDS 2 a => -ERR wrong number of arguments
        HPERSIST h FIELDS 3 b b x => [:1, :-1, :-2]
        HINCRBY h a 1 => :2
        HSETEX h KEEPTTL FIELDS 2 a 7 d 4 => :1
        HPEXPIRETIME h FIELDS 2 a d => [:3999999999000, :-1]
        DEBUG DIGEST-VALUE h => [9470bedc0af5504abcea10c8937de48fe4a35c23]
        HSET h a 8 => :0
        HTTL h FIELDS 1 a => [:-1]
        HSETEX h FNX EX 100 FIELDS 2 a 1 e 5 => :0
        HSETEX h FXX EX 100 FIELDS 1 a 1 => :1
        HTTL h FIELDS 1 a => [:100]
        HGETEX h PERSIST FIELDS 2 a x => ["1", (nil)]
        HTTL h FIELDS 1 a => [:-1]
        HEXPIRE h 0 FIELDS 2 a a => [:2, :-2]
        HGETEX h EXAT 1 FIELDS 2 b b => ["2", (nil)]
        HGETDEL h FIELDS 1 d => ["4"]
        HSCAN h 0 NOVALUES => ["0", ["c"]]
        HSETEX h PX 0 FIELDS 1 c 1 => :1
        EXISTS h => :0
        "#,
    );
}

#[test]
fn a_replica_hides_due_fields_and_only_the_primary_removes_them() {
    let mut shard = TestShard::new();
    shard.check("HSETEX h PX 100 FIELDS 2 a 1 b 2 => :1\nHSETEX h PX 200 FIELDS 1 c 3 => :1\nSADD s h => :1");
    shard.wait(100);
    shard.check("HLEN h => :3");
    shard.wait(1);
    shard.tables.set_read_only(true);
    shard.check(
        r#"
        HLEN h => :1
        HGETALL h => ["c", "3"]
        HMGET h a c => [(nil), "3"]
        HEXISTS h b => :0
        HSCAN h 0 => ["0", ["c", "3"]]
        HRANDFIELD h -3 => ["c", "c", "c"]
        HPTTL h FIELDS 2 a c => [:-2, :99]
        SORT_RO s ALPHA GET *->a GET *->c => [(nil), "3"]
        "#,
    );
    shard.now_ms += 100;
    shard.check("EXISTS h => :0\nKEYS h => []");
    assert_eq!(shard.effect_count(), 0);
    shard.now_ms -= 100;
    shard.tables.set_read_only(false);
    for (reply, effects) in [(":1", 1), (":1", 0)] {
        assert_eq!((shard.run("HLEN h").as_str(), shard.effect_count()), (reply, effects));
    }
    shard.wait(100);
    shard.check("HLEN h => :0\nDBSIZE => :1");
}

/// A hash with `count` fields that expire in 100 ms, and one that stays.
fn with_many_fields(count: usize) -> TestShard {
    let mut shard = TestShard::new();
    let pairs: Vec<_> = (0..count).map(|number| format!("f{number} 5")).collect();
    shard.run(&format!("HSETEX h PX 100 FIELDS {count} {}", pairs.join(" ")));
    shard.run("HSET h stays 1");
    shard
}

#[test]
fn a_due_field_that_is_not_removed_yet_is_gone_for_writers() {
    let mut shard = with_many_fields(3000);
    shard.wait(101);
    shard.tables.keep_due(true);
    shard.check(
        "
        HSET h f1 x f1 y stays 2 => :1
        HINCRBY h f2 1 => :1
        HSETNX h f3 x => :1
        HDEL h f4 => :0
        HTTL h FIELDS 4 f1 f2 f3 f4 => [:-1, :-1, :-1, :-2]
        HLEN h => :4
        ",
    );
}

#[test]
fn the_expiry_cycle_removes_due_fields_in_bounded_steps() {
    let mut shard = with_many_fields(1000);
    let mut cycle = ExpireCycle::new();
    let mut effects = EffectSink::new();
    let now_ms = shard.now_ms;
    let before = shard.tables.used_bytes_of_keys();
    let mut step = |at_ms| cycle.step(&mut shard.tables, &mut effects, &|_| true, at_ms, 300).removed;
    assert_eq!([100, 101, 101, 101, 101, 101].map(|ms| step(now_ms + ms)), [0, 300, 300, 300, 100, 0]);
    assert!(shard.tables.used_bytes_of_keys() < before / 20);
    assert_eq!((shard.tables.keys_total(), effects.pushed()), (1, 4));
}

#[test]
fn copies_and_new_names_keep_the_expiries_of_fields() {
    let mut shard = with_many_fields(3000);
    shard.check("COPY h copy => :1\nRENAME copy other => OK\nHPTTL other FIELDS 3 f0 f2999 stays => [:100, :100, :-1]");
}

#[test]
fn replies_do_not_show_whether_a_hash_is_compact() {
    let mut compact = TestShard::new();
    let mut indexed = TestShard::new();
    indexed.tables.set_packing(Packing { hash_fields: 0, ..Packing::default() });
    let pairs: Vec<_> = (0..30).map(|number| format!("f{number} {number}")).collect();
    let fill = format!("HSETEX h PX 500 FIELDS 30 {}", pairs.join(" "));
    let persist = format!("HSET h {}", pairs.join(" "));
    let writes = [
        &fill,
        "HPEXPIRE h 150 FIELDS 3 f3 f4 f5",
        "HINCRBY h f7 100",
        "HDEL h f8 f9",
        &persist,
        "HSETEX h PX 50 FIELDS 1 f1 again",
        "HDEL h f2",
    ];
    let reads = [
        "HGETALL h",
        "HLEN h",
        "HSCAN h 0 COUNT 7",
        "HPTTL h FIELDS 3 f1 f3 f7",
        "OBJECT ENCODING h",
        "DEBUG DIGEST-VALUE h",
        "DUMP h",
        "COPY h {h}copy REPLACE",
        "HGETALL {h}copy",
    ];
    for write in writes {
        for line in [write].into_iter().chain(reads) {
            let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(compact.run_bytes(&args), indexed.run_bytes(&args), "{line} after {write}");
            assert!(compact.effects.groups().eq(indexed.effects.groups()), "{line} after {write}");
        }
        assert!(compact.tables.used_bytes_of_keys() < indexed.tables.used_bytes_of_keys(), "{write}");
        compact.wait(60);
        indexed.wait(60);
    }
}
