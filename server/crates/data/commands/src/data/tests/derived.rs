//! `COPY` and `BITOP` record their operation where that is allowed. After each command, a copy that has applied it has the same keys.

use carousel_protocol::key_slot;
use carousel_store::{Compression, Packing};

use super::{TestShard, contents};
use crate::{Effect, EffectIter, EffectsBuf, Tables, has_shorthand};

/// The sources that fill `{t}a`, each of some kilobytes.
fn fillers() -> Vec<Vec<String>> {
    let long = "long text, ".repeat(40).replace(' ', "_");
    let each = |line: &dyn Fn(usize) -> String| Vec::from_iter((0..60).map(line));
    vec![
        each(&|_| format!("APPEND {{t}}a {long}")),
        each(&|n| format!("RPUSH {{t}}a {n}{long}")),
        each(&|n| format!("HSET {{t}}a field:{n} value:{n}")),
        each(&|n| format!("HSET {{t}}a {n} {long}")),
        each(&|n| format!("HSETEX {{t}}a EX 100 FIELDS 1 {n} {long}")),
        each(&|n| format!("SADD {{t}}a {n}{long}")),
        each(&|n| format!("ZADD {{t}}a {n} {n}{long}")),
        each(&|n| format!("XADD {{t}}a {}-1 f {long}", n + 1)),
    ]
}

fn deriving(compression: Compression) -> TestShard {
    let mut shard = TestShard::new();
    shard.effects.allows_derivations = true;
    shard.tables.set_packing(Packing { compression, ..Packing::default() });
    shard
}

fn is_derived(shard: &TestShard) -> bool {
    shard.effects.groups().any(|(_, payload)| has_shorthand(payload))
}

#[test]
fn a_copy_of_any_type_takes_a_short_record() {
    for compression in [Compression::Off, Compression::Always] {
        for lines in fillers() {
            let mut shard = deriving(compression);
            lines.iter().for_each(|line| drop(shard.run(line)));
            shard.check("EXPIRE {t}a 50 => :1\nSADD {t}b old => :1");
            for line in ["COPY {t}a {t}b REPLACE", "COPY {t}a {t}a DB 3"] {
                assert_eq!(shard.run(line), ":1");
                assert!(is_derived(&shard) && shard.effects.len_bytes() < 500, "{}", lines[0]);
            }
            let slot = key_slot(b"t");
            let keys = contents(shard.tables.table(slot, shard.database), &shard.tables);
            assert_eq!((&keys[0].1, keys[0].2), (&keys[1].1, keys[1].2), "{}", lines[0]);

            let mut spelled_out = EffectsBuf::default();
            shard.tables.spell_out_key(slot, shard.database, b"{t}b", &mut spelled_out);
            let mut reader = Tables::for_copies(*shard.tables.hasher());
            for (database, effect) in EffectIter::new(&spelled_out.take()).flatten() {
                reader.apply(slot, database, &effect);
            }
            assert_eq!(contents(reader.table(slot, shard.database), &reader), keys[1..]);
            shard.check("DEL {t}a => :1\nTTL {t}b => :50");
        }
    }
}

#[test]
fn a_copied_list_changes_apart_from_its_source() {
    let mut shard = deriving(Compression::Always);
    fillers()[1].iter().cycle().take(300).for_each(|line| drop(shard.run(line)));
    shard.check(
        "COPY {t}a {t}b => :1
        LSET {t}b 150 x => OK
        LTRIM {t}b 149 -2 => OK
        LPOS {t}b x => :1
        LPOS {t}a x => (nil)
        DEL {t}a {t}b => :2",
    );
    assert_eq!(shard.tables.full_bytes_of_keys(), shard.tables.used_bytes_of_keys());
}

#[test]
fn each_bit_operation_gives_the_same_result_as_a_derivation() {
    for operation in ["AND", "OR", "XOR", "NOT", "DIFF", "DIFF1", "ANDOR", "ONE"] {
        let others = if operation == "NOT" { "" } else { " {t}b {t}due {t}missing" };
        let results = [false, true].map(|allows_derivations| {
            let mut shard = TestShard::new();
            shard.effects.allows_derivations = allows_derivations;
            shard.check(
                "SETRANGE {t}a 2000 abc => :2003\nSETRANGE {t}b 2001 xyz => :2004\nEXPIRE {t}a 9 => :1",
            );
            shard.check("SET {t}due zzzz PX 1 => OK");
            shard.wait(5);
            let reply = shard.run(&format!("BITOP {operation} {{t}}a {{t}}a{others}"));
            assert_eq!(is_derived(&shard), allows_derivations);
            [reply, shard.run("GET {t}a"), shard.run("TTL {t}a")]
        });
        assert_eq!(results[0], results[1], "{operation}");
    }
}

#[test]
fn a_value_is_recorded_as_it_is_if_a_replica_would_see_other_sources() {
    let mut shard = deriving(Compression::Off);
    shard.check("SETRANGE {t}a 2000 abc => :2003\nCOPY {t}a elsewhere => :1");
    assert!(!is_derived(&shard));
    shard.check("SET {t}due zzzz PX 1 => OK");
    shard.wait(5);
    shard.tables.keep_due(true);
    shard.check("BITOP OR {t}c {t}a {t}due => :2003");
    assert!(!is_derived(&shard));
}

#[test]
fn the_stored_form_of_a_derivation_stays_readable() {
    let mut shard = TestShard::new();
    shard.check("SET {t}a 1 => OK\nSET {t}b 3 => OK");
    let xor = b"\x19\x04{t}c\x03\0\x0a\x04{t}a\x04{t}b\x02\0\0";
    let copy = b"\x19\x04{t}d\0\0\x05\x04{t}c\0";
    for effect in EffectIter::new(&[&xor[..], copy].concat()) {
        let (database, effect @ Effect::Derive { .. }) = effect.unwrap() else { panic!("{effect:?}") };
        shard.tables.apply(key_slot(b"t"), database, &effect);
        shard.copy.apply(key_slot(b"t"), database, &effect);
    }
    shard.check(r#"GET {t}d => "\x02""#);
}

#[test]
fn a_compressed_list_is_not_expanded_beyond_the_working_memory() {
    let mut shard = deriving(Compression::On);
    let element = vec![b'x'; 1000];
    let elements = crate::ItemsBuf::from_iter([&element[..]; 12_000]);
    let push = Effect::Splice { key: b"{t}a", index: 0, removed: 0, elements: elements.items() };
    for tables in [&mut shard.tables, &mut shard.copy] {
        tables.apply(key_slot(b"t"), shard.database, &push);
    }
    shard.tables.set_bytes_max(Some(40 << 20));
    for line in ["DUMP {t}a", "COPY {t}a {t}b", "RENAME {t}a elsewhere"] {
        assert!(shard.run(line).starts_with("-OOM"), "{line}");
    }
    shard.tables.set_bytes_max(Some(400 << 20));
    shard.check("COPY {t}a {t}b => :1");
}
