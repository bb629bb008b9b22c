//! HyperLogLog commands. Counts and digests are those that Redis gives after the same commands.

use std::ops::Range;

use carousel_protocol::resp::Reply;

use super::TestShard;
use crate::exercise_hyperloglog;

const NOT_ONE: &str = "-WRONGTYPE Key is not a valid HyperLogLog string value.";
const DAMAGED: &str = "-INVALIDOBJ Corrupted HLL object detected";

fn add(shard: &mut TestShard, key: &str, prefix: &str, numbers: Range<u32>) {
    let elements: String = numbers.map(|number| format!(" {prefix}{number}")).collect();
    assert_eq!(shard.run(&format!("PFADD {key}{elements}")), ":1");
}

fn value(shard: &mut TestShard, key: &str) -> Vec<u8> {
    match shard.reply(&[b"GET", key.as_bytes()]) {
        Reply::Bulk(bytes) => bytes,
        other => panic!("{other:?}"),
    }
}

#[test]
fn values_have_the_bytes_of_redis_in_both_encodings() {
    let mut shard = TestShard::new();
    let mut added = 0;
    for (elements, count, len, digest) in [
        (100, 99, 285, "2325fdc38de5a9af"),
        (1000, 997, 1897, "3b7aadd7e32d3851"),
        (1600, 1604, 2886, "c1ed5bc0a5724667"),
        (2000, 2004, 12304, "cc54e7caa7d2266f"),
        (20000, 19986, 12304, "216fe2f1c8c740b8"),
    ] {
        add(&mut shard, "h", "element:", added..elements);
        added = elements;
        shard.check(&format!("PFCOUNT h => :{count}\nSTRLEN h => :{len}\nDIGEST h => \"{digest}\""));
    }
    add(&mut shard, "a", "", 0..600);
    add(&mut shard, "b", "", 300..900);
    shard.check(
        r#"PFCOUNT a b missing => :902
        PFMERGE a b => OK
        DIGEST a => "81457f16b2efeccc"
        PFMERGE b h => OK
        DIGEST b => "fba9e128b3020a56""#,
    );
}

#[test]
fn adding_reports_a_change_and_keeps_the_expiry() {
    let mut shard = TestShard::new();
    shard.check(
        r#"PFCOUNT h => :0
        PFADD h => :1
        GET h => "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x7f\xff"
        PEXPIRE h 500 => :1
        PFADD h a b c => :1
        PFADD h b => :0"#,
    );
    assert_eq!(shard.effect_count(), 0);
    add(&mut shard, "h", "", 0..3000);
    shard.check("PFMERGE h => OK\nPTTL h => :500\nPFMERGE new missing => OK\nPFCOUNT new => :0");
}

#[test]
fn a_small_change_to_a_dense_value_makes_a_small_record() {
    let mut shard = TestShard::new();
    add(&mut shard, "h", "", 0..3000);
    shard.run("PFCOUNT h");
    add(&mut shard, "h", "", 3000..3003);
    assert!(shard.effects.len_bytes() < 200, "{}", shard.effects.len_bytes());
    // Each patch repeats the key. The test shard checks that the record fits the reserved room.
    let long_key = "k".repeat(500);
    add(&mut shard, &long_key, "", 0..3000);
    add(&mut shard, &long_key, "", 3000..3040);
}

#[test]
fn only_a_lone_node_with_room_in_its_log_caches_the_count() {
    let mut shard = TestShard::new();
    shard.run("PFADD h a b c");
    for (is_cluster, is_log_full, effects) in
        [(true, false, 0), (false, true, 0), (false, false, 1), (false, false, 0)]
    {
        shard.is_cluster = is_cluster;
        shard.is_log_full = is_log_full;
        assert_eq!((shard.run("PFCOUNT h"), shard.effect_count()), (":3".into(), effects));
    }
    shard.check("PFADD h d => :1\nPFCOUNT h => :4");
}

#[test]
fn damaged_values_are_refused_and_left_alone() {
    let mut shard = TestShard::new();
    shard.run("PFADD good a b c");
    let good = value(&mut shard, "good");
    let header = |encoding: u8| [b"HYLL", &[encoding][..], &[0; 10], &[0x80]].concat();
    for (bad, error) in [
        (b"text".to_vec(), NOT_ONE),
        ([b"HYLX", &good[4..]].concat(), NOT_ONE),
        ([header(2), vec![0x7F, 0xFF]].concat(), NOT_ONE),
        ([header(0), vec![0; 12287]].concat(), NOT_ONE),
        (header(1), DAMAGED),
        (good[..good.len() - 1].to_vec(), DAMAGED),
        ([&good[..], &[0x80]].concat(), DAMAGED),
        ([header(1), vec![0x7F, 0xFE, 0x83]].concat(), DAMAGED),
    ] {
        shard.reply(&[b"SET", b"bad", &bad]);
        for request in
            ["PFADD bad x", "PFCOUNT bad", "PFCOUNT good bad", "PFMERGE good bad", "PFMERGE bad good"]
        {
            assert_eq!((shard.run(request), shard.effect_count()), (error.into(), 0), "{request}: {bad:?}");
        }
    }
    shard.reply(&[b"SET", b"bad", &[header(0), vec![0xFF; 12288]].concat()]);
    shard.check(&format!("PFCOUNT bad => {DAMAGED}\nPFMERGE good bad => {DAMAGED}"));
}

#[test]
fn any_changed_byte_leaves_a_value_refused_or_usable() {
    let mut shard = TestShard::new();
    add(&mut shard, "h", "", 0..8);
    let good = value(&mut shard, "h");
    for at in 0..good.len() {
        for flipped in [0x04, 0x40, 0x80] {
            let mut changed = good.clone();
            changed[at] ^= flipped;
            exercise_hyperloglog(&changed);
        }
    }
}

#[test]
fn a_remembered_count_does_not_outlive_its_value() {
    let mut shard = TestShard::new();
    add(&mut shard, "small", "element:", 0..100);
    add(&mut shard, "large", "element:", 0..2000);
    for (source, count) in [("small", 99), ("large", 2004), ("large", 2004), ("small", 99), ("small", 99)] {
        let bytes = value(&mut shard, source);
        shard.reply(&[b"SET", b"h", &bytes]);
        shard.check(&format!("PFCOUNT h => :{count}"));
    }
    shard.check(&format!("PFCOUNT h => :99\nSETRANGE h 100 zzzz => :285\nPFCOUNT h => {DAMAGED}"));
}
