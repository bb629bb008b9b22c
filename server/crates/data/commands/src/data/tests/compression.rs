//! Nothing but the memory tells a shard that compresses from one that does not.

use carousel_protocol::{Database, ShardId, SlotId, key_slot};
use carousel_store::{Compression, KeyHasher, KeyRef, Packing, sweep};
use proptest::prelude::*;

use super::{TestShard, contents};
use crate::{Effect, EffectSink, ItemsBuf, SlotKeys, Tables};

fn compress(tables: &mut Tables, compression: Compression) {
    tables.set_packing(Packing { compression, ..Packing::default() });
}

fn slot() -> SlotId {
    key_slot(b"t")
}

fn new_tables(compression: Compression) -> Tables {
    let mut tables = Tables::new(ShardId::of_slot(slot(), 256), 256, KeyHasher::new(1));
    compress(&mut tables, compression);
    tables
}

fn is_compressed(tables: &Tables, database: Database, key: &str) -> bool {
    let at = tables.key_at(slot(), database, key.as_bytes());
    tables.peek(at, key.as_bytes(), 0).expect("it is there").is_compressed()
}

fn text(number: usize, len: usize) -> Vec<u8> {
    format!("value number {number}, ").into_bytes().into_iter().cycle().take(len).collect()
}

/// A random change of one of a few keys.
#[derive(Clone, Debug)]
struct Step {
    kind: u8,
    key: u8,
    other: u8,
    len: usize,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    // The lengths at which an entry changes its layout.
    let len = prop_oneof![0..20usize, 120..300usize, 0..3000usize, 16_370..16_400usize];
    let step =
        (0..24u8, 0..12u8, 0..12u8, len).prop_map(|(kind, key, other, len)| Step { kind, key, other, len });
    prop::collection::vec(step, 1..120)
}

fn databases() -> [Database; 3] {
    [Database::MAIN, Database::new(3).unwrap(), Database::RESERVED]
}

impl Step {
    fn run(&self, tables: &mut Tables) {
        let name = |number: u8| vec![b'k'; 1 + usize::from(number / 3) * 45];
        let database = databases()[usize::from(self.key % 3)];
        let key = &name(self.key)[..];
        let value = &text(self.other.into(), self.len)[..];
        let expire_at_ms = (self.other < 6).then_some(5000);
        let items = ItemsBuf::from_iter([value]);
        let field = ItemsBuf::from_iter([&[self.other][..]]);
        let pairs = ItemsBuf::from_iter([&[self.other][..], value]);
        let elements = ItemsBuf::from_iter([value; 8]);
        let to = name(self.other);
        let set = Effect::Set { key, value, expire_at_ms };
        let effect = match self.kind {
            0..=4 => set,
            5 => Effect::Delete { key },
            6 | 7 => Effect::Expire { key, expire_at_ms },
            8 => Effect::Patch { key, offset: self.len as u64, bytes: b"patch" },
            9 | 10 => Effect::Rename { key, database: databases()[usize::from(self.other % 3)], to: &to },
            11 => Effect::SetAdd { key, members: items.items() },
            12 if self.other == 0 => Effect::Clear,
            12 => return tables.apply(slot(), databases()[0], &Effect::Swap { with: databases()[1] }),
            13 => {
                let mut copy = SlotKeys::new();
                tables.apply_to_copy(&mut copy, database, &set);
                return drop(tables.replace(slot(), copy));
            }
            14 => return run_borrowed(tables, databases()[0], &set),
            15 => Effect::HashRemove { key, fields: field.items() },
            16..=18 => Effect::HashSet { key, pairs: pairs.items() },
            19 => {
                return run_borrowed(tables, databases()[0], &Effect::HashSet { key, pairs: pairs.items() });
            }
            20 => Effect::Splice { key, index: 0, removed: 0, elements: elements.items() },
            21 => {
                let at = tables.key_at(slot(), database, key);
                return (0..self.len.min(90))
                    .for_each(|_| _ = tables.read(at, key, 0, &mut EffectSink::new()));
            }
            22 => return tables.prepare_change(tables.key_at(slot(), database, key), key),
            _ => {
                tables.compress_some();
                return;
            }
        };
        if self.len.is_multiple_of(2) {
            tables.apply(slot(), database, &effect);
        } else {
            tables.change(tables.key_at(slot(), database, key), &effect, &mut EffectSink::new());
        }
    }
}

fn run_borrowed(tables: &mut Tables, database: Database, effect: &Effect<'_>) {
    let mut borrower = new_tables(Compression::Off);
    borrower.imitate(tables);
    let full_bytes = tables.full_bytes_of_keys();
    let lent = tables.lend(&[slot()], &mut borrower);
    assert_eq!(tables.full_bytes_of_keys(), full_bytes, "lent keys count at their owner");
    borrower.apply(slot(), database, effect);
    tables.take_back(&[slot()], &lent, &mut borrower);
    assert_eq!((borrower.full_bytes_of_keys(), borrower.compressed_values()), (0, 0));
}

proptest! {
    #[test]
    fn compressed_tables_have_the_contents_and_full_sizes_of_plain_ones(steps in steps(), is_always: bool) {
        let mut plain = new_tables(Compression::Off);
        let mut compressed = new_tables(if is_always { Compression::Always } else { Compression::On });
        for step in &steps {
            step.run(&mut plain);
            step.run(&mut compressed);
            while sweep(usize::MAX) {}
            let mut count = 0;
            for database in databases() {
                let expected = plain.table(slot(), database);
                let found = compressed.table(slot(), database);
                prop_assert_eq!(contents(found, &compressed), contents(expected, &plain));
                prop_assert!(found.iter().map(|key| key.full_bytes()).eq(expected.iter().map(|key| key.memory_bytes())));
                count += found.iter().filter(KeyRef::is_compressed).count();
            }
            prop_assert!(!compressed.table(slot(), Database::RESERVED).iter().any(|key| key.is_compressed()));
            prop_assert_eq!(compressed.compressed_values(), count);
            prop_assert_eq!(compressed.full_bytes(), plain.used_bytes());
            prop_assert_eq!(compressed.full_bytes_of(slot()), plain.used_bytes_of(slot()));
            prop_assert_eq!(compressed.used_bytes_of_keys(), compressed.used_bytes_of(slot()));
        }
        drop(compressed.replace(slot(), SlotKeys::new()));
        while sweep(usize::MAX) {}
        compressed.tidy_compression();
        prop_assert_eq!(compressed.dictionary_bytes(), 0, "no dictionary outlives the last key");
    }
}

#[test]
fn a_whole_write_of_a_string_compresses_and_a_change_of_a_part_expands() {
    let mut shard = TestShard::new();
    compress(&mut shard.tables, Compression::On);
    compress(&mut shard.copy, Compression::On);
    shard.reply(&[b"SET", b"{t}a", &text(1, 1000)]);
    for line in ["GET {t}a", "GETRANGE {t}a 1 2", "EXPIRE {t}a 100", "COPY {t}a {t}b", "RENAME {t}a {t}c"] {
        shard.run(line);
    }
    shard.check("APPEND {t}b x => :1001");
    for tables in [&shard.tables, &shard.copy] {
        assert!(is_compressed(tables, Database::MAIN, "{t}c"));
        assert!(!is_compressed(tables, Database::MAIN, "{t}b"));
    }
    compress(&mut shard.tables, Compression::Off);
    shard.tables.tidy_compression();
    shard.check("COPY {t}c {t}d => :1");
    assert!(is_compressed(&shard.tables, Database::MAIN, "{t}c"), "turning it off expands nothing");
    assert!(!is_compressed(&shard.tables, Database::MAIN, "{t}d"));
}

#[test]
fn strings_of_a_borrower_and_of_a_copy_under_construction_are_compressed() {
    let mut tables = new_tables(Compression::On);
    let value = &text(1, 1000)[..];
    let mut copy = SlotKeys::new();
    tables.apply_to_copy(&mut copy, Database::MAIN, &Effect::Set { key: b"a", value, expire_at_ms: None });
    assert!(copy.used_bytes() * 4 < copy.full_bytes());
    drop(tables.replace(slot(), copy));
    run_borrowed(&mut tables, Database::MAIN, &Effect::Set { key: b"b", value, expire_at_ms: None });
    assert!(is_compressed(&tables, Database::MAIN, "a") && is_compressed(&tables, Database::MAIN, "b"));
}

#[test]
fn a_flush_drops_the_current_dictionary_although_other_keys_remain() {
    let mut tables = new_tables(Compression::Always);
    let [flushed, other, _] = databases();
    tables.apply(slot(), other, &Effect::Set { key: b"stays", value: b"v", expire_at_ms: None });
    for _ in 0..10 {
        tables.apply(slot(), flushed, &Effect::Set { key: b"k", value: b"secret", expire_at_ms: None });
    }
    assert!(tables.dictionary_bytes() > 0);
    tables.clear(slot(), flushed, &mut EffectSink::new());
    while sweep(usize::MAX) {}
    tables.tidy_compression();
    assert_eq!((tables.dictionary_bytes(), tables.compressed_values()), (0, 1));
}

#[test]
fn commands_answer_the_same_for_compressed_strings() {
    let mut plain = TestShard::new();
    let mut compressed = TestShard::new();
    compress(&mut compressed.tables, Compression::Always);
    let lines = "GET a; MGET a b none l; STRLEN a; TYPE a; OBJECT ENCODING n; MEMORY USAGE a; DEBUG OBJECT a; DUMP a; \
        DEBUG DIGEST-VALUE a; GETRANGE a 5 30; GETEX a PX 100; INCR n; INCRBYFLOAT n 1.5; BITCOUNT a; BITPOS b 1; GETBIT a 9; \
        BITFIELD a GET u8 0 SET u8 0 1 GET u16 0; SETBIT a 9 0; BITOP XOR c a b n; BITOP AND c b a; LCS a n; DIGEST a; \
        SORT l BY * ALPHA GET * GET #; SORT l BY *; SORT a; SET a x IFEQ y; DELIFEQ n 12; LPUSH a x; HGET a f; ZUNION 1 a; \
        JSON.GET a; SCAN 0 TYPE string; SETRANGE a 3 x; PFADD a x; XLEN a";
    for line in lines.split("; ") {
        let [expected, found] = [&mut plain, &mut compressed].map(|shard| {
            shard.reply(&[b"MSET", b"a", &text(2, 500), b"b", &text(1, 40_000), b"n", b"12"]);
            shard.run("DEL c l");
            shard.run("RPUSH l a none b n");
            [shard.run(line), shard.run("MGET a b c n")]
        });
        assert_eq!(found, expected, "{line}");
    }
    assert!(compressed.tables.compressed_values() >= 2);
}

#[test]
fn commands_answer_the_same_for_compressed_hashes_and_documents() {
    let mut plain = TestShard::new();
    let mut compressed = TestShard::new();
    compress(&mut compressed.tables, Compression::Always);
    let of_hashes = "HGETALL ?; HKEYS ?; HGET ? 7; HMGET ? 1 none 2; HLEN ?; HSTRLEN ? 3; HEXISTS ? 3; HSCAN ? 0 COUNT 3; \
        HSET ? 1 x new y; HSETNX ? 1 x; HDEL ? 2 3; HINCRBY ? n 5; HINCRBYFLOAT ? n 1.5; HEXPIRE ? 100 FIELDS 1 1; \
        HTTL ? FIELDS 1 1; HGETDEL ? FIELDS 1 2; HRANDFIELD ? 5; TYPE ?; OBJECT ENCODING ?; MEMORY USAGE ?; DUMP ?; \
        DEBUG DIGEST-VALUE ?; COPY ? c; RENAME ? c; EXPIRE ? 100; GET ?; MGET ?; STRLEN ?; APPEND ? x; LPUSH ? x; SORT ?; \
        SORT l BY *->3 ALPHA GET *->n GET *->none GET *; JSON.GET ?; BITFIELD ? GET u8 0; ZUNION 1 ?; SCAN 0 TYPE hash";
    let of_documents = "JSON.GET j; JSON.MGET j k small j none $.n; JSON.NUMINCRBY j $.n 1; JSON.SET j $.new 1; JSON.SET j $ 1; \
        JSON.MSET j $.n 1 k $.n 2 k $.m 3; JSON.DEL k $.text; JSON.DEBUG MEMORY j; JSON.STRLEN k $.text; TYPE j; DUMP j; \
        HGET j f; GET j; BF.ADD j x; CMS.MERGE j 1 k; COPY j c";
    let hash_lines =
        ["small", "big"].into_iter().flat_map(|key| of_hashes.split("; ").map(|line| line.replace('?', key)));
    for line in hash_lines.chain(of_documents.split("; ").map(String::from)) {
        let [expected, found] = [&mut plain, &mut compressed].map(|shard| {
            shard.run("DEL small big j k c l");
            for (key, len) in [("small", 30), ("big", 90)] {
                for number in 0..20 {
                    shard.reply(&[
                        b"HSET",
                        key.as_bytes(),
                        number.to_string().as_bytes(),
                        &text(number, len),
                        b"n",
                        b"1",
                    ]);
                }
            }
            let document = [&b"{\"n\":1,\"text\":\""[..], &text(3, 400), b"\"}"].concat();
            shard.reply(&[b"JSON.MSET", b"j", b"$", &document, b"k", b"$", &document]);
            shard.run("RPUSH l small none big j");
            while shard.tables.compress_some() {}
            let compressed_values = shard.tables.compressed_values();
            assert!(compressed_values == 0 || compressed_values >= 4, "{line}");
            let checks = ["DEBUG DIGEST-VALUE small big j k c", "HKEYS small", "HKEYS big", "JSON.GET k"];
            (shard.run(&line), checks.map(|check| shard.run(check)))
        });
        assert_eq!(found, expected, "{line}");
    }
    assert!(compressed.tables.compressed_values() >= 2);
}

const JOBS: usize = 6000;

fn job_name(number: usize) -> Vec<u8> {
    format!("job:{number}").into_bytes()
}

fn with_job<R>(number: usize, run: impl FnOnce(&Effect<'_>) -> R) -> R {
    let pairs = ItemsBuf::from_iter([&b"state"[..], b"waiting", b"data", &text(number, 900)]);
    run(&Effect::HashSet { key: &job_name(number), pairs: pairs.items() })
}

/// Tables with a limit that gives the warm list 128 KiB, and [`JOBS`] hashes of about 1 KiB.
fn tables_with_jobs(compression: Compression) -> Tables {
    let mut tables = new_tables(compression);
    tables.set_bytes_max(Some(256 * 32 * (128 << 10)));
    for number in 0..JOBS {
        with_job(number, |effect| tables.apply(slot(), Database::MAIN, effect));
    }
    tables
}

fn plain_bytes(tables: &Tables) -> usize {
    let keys = tables.tables_of(slot()).flat_map(|(_, table)| table.iter());
    keys.filter(|key| !key.is_compressed()).map(|key| key.memory_bytes()).sum()
}

#[test]
fn no_load_keeps_more_plain_than_the_warm_list_holds() {
    type Load = fn(&mut Tables, &[u8]);
    fn remove_field(key: &[u8], apply: impl FnOnce(&Effect<'_>)) {
        apply(&Effect::HashRemove { key, fields: ItemsBuf::from_iter([&b"state"[..]]).items() });
    }
    let loads: [Load; 5] = [
        |tables, key| remove_field(key, |effect| tables.apply(slot(), Database::MAIN, effect)),
        |tables, key| remove_field(key, |effect| run_borrowed(tables, Database::MAIN, effect)),
        |tables, key| {
            let at = tables.key_at(slot(), Database::MAIN, key);
            (0..81).for_each(|_| _ = tables.read_value(at, key, 0, &mut EffectSink::new()));
        },
        |tables, key| {
            remove_field(key, |effect| tables.apply(slot(), Database::MAIN, effect));
            let to = &[key, b":done"].concat();
            tables.apply(slot(), Database::MAIN, &Effect::Rename { key, database: databases()[1], to });
        },
        |tables, key| {
            remove_field(key, |effect| tables.apply(slot(), Database::MAIN, effect));
            tables.apply(slot(), Database::MAIN, &Effect::Swap { with: databases()[1] });
        },
    ];
    for (index, load) in loads.into_iter().enumerate() {
        let mut tables = tables_with_jobs(Compression::On);
        (0..JOBS).for_each(|number| load(&mut tables, &job_name(number)));
        assert!(
            (40 << 10..=128 << 10).contains(&plain_bytes(&tables)),
            "load {index}: {}",
            plain_bytes(&tables)
        );
    }
}

#[test]
fn a_key_that_is_read_often_becomes_plain() {
    let mut tables = tables_with_jobs(Compression::On);
    assert!(is_compressed(&tables, Database::MAIN, "job:1"));
    let at = tables.key_at(slot(), Database::MAIN, b"job:1");
    (0..81).for_each(|_| _ = tables.read(at, b"job:1", 0, &mut EffectSink::new()));
    assert!(!is_compressed(&tables, Database::MAIN, "job:1"));
}

const LOGS: usize = 60;

fn log_name(number: usize) -> Vec<u8> {
    format!("log:{}", number % LOGS).into_bytes()
}

/// Tables with [`LOGS`] compressed strings of 100 kB, which are three times what the warm list usually holds.
fn tables_with_logs() -> Tables {
    let mut tables = new_tables(Compression::On);
    for number in 0..LOGS {
        let effect =
            Effect::Set { key: &log_name(number), value: &text(number, 100_000), expire_at_ms: None };
        tables.apply(slot(), Database::MAIN, &effect);
    }
    assert_eq!(tables.compressed_values(), LOGS);
    tables
}

fn patch_log(tables: &mut Tables, number: usize) {
    tables.apply(slot(), Database::MAIN, &Effect::Patch { key: &log_name(number), offset: 0, bytes: b"x" });
}

fn read_log(tables: &mut Tables, number: usize) {
    let key = &log_name(number);
    tables.read(tables.key_at(slot(), Database::MAIN, key), key, 0, &mut EffectSink::new());
}

#[test]
fn large_values_that_are_used_in_turn_become_plain_until_the_load_ends() {
    for load in [patch_log, read_log] {
        let mut tables = tables_with_logs();
        (0..LOGS).for_each(|number| load(&mut tables, number));
        assert!(tables.compressed_values() > LOGS / 2, "one use makes no key busy");
        (0..5 * LOGS).for_each(|number| load(&mut tables, number));
        assert_eq!(tables.compressed_values(), 0);
        (0..100).for_each(|_| tables.tidy_compression());
        while tables.compress_some() {}
        assert!(plain_bytes(&tables) <= 2 << 20);
    }
}

#[test]
fn busy_values_are_compressed_when_memory_gets_short() {
    let mut tables = tables_with_logs();
    tables.set_bytes_max(Some(256 * 32 * (2 << 20)));
    (0..5 * LOGS).for_each(|number| patch_log(&mut tables, number));
    assert_eq!(tables.compressed_values(), 0);
    tables.set_node_bytes(tables.bytes_max());
    while tables.compress_some() {}
    for load in [patch_log, read_log] {
        (0..5 * LOGS).for_each(|number| load(&mut tables, number));
        assert!(plain_bytes(&tables) <= 2 << 20);
    }
}

#[test]
fn a_key_that_drops_out_while_its_slot_is_lent_is_compressed_when_the_slot_comes_back() {
    let mut tables = tables_with_jobs(Compression::On);
    let mut borrower = new_tables(Compression::Off);
    borrower.imitate(&tables);
    let lent = tables.lend(&[slot()], &mut borrower);
    let other_slot = tables.slots().find(|other| *other != slot()).unwrap();
    for number in 0..200 {
        with_job(number, |effect| tables.apply(other_slot, Database::MAIN, effect));
    }
    tables.take_back(&[slot()], &lent, &mut borrower);
    assert_eq!(plain_bytes(&tables), 0);
}

#[test]
fn a_copy_under_construction_has_one_plain_hash_at_most() {
    let mut tables = new_tables(Compression::On);
    let mut copy = SlotKeys::new();
    for number in 0..JOBS {
        with_job(number, |effect| tables.apply_to_copy(&mut copy, Database::MAIN, effect));
    }
    assert!(copy.used_bytes() * 4 < copy.full_bytes());
    drop(tables.replace(slot(), copy));
    assert_eq!((plain_bytes(&tables), tables.keys_to_compress()), (0, 0));
}

#[test]
fn turning_compression_on_compresses_the_existing_keys_in_steps() {
    let mut tables = tables_with_jobs(Compression::Off);
    let element = text(1, 500);
    let elements = ItemsBuf::from_iter([&element[..]; 4000]);
    let push = Effect::Splice { key: b"queue", index: 0, removed: 0, elements: elements.items() };
    tables.apply(slot(), databases()[1], &push);
    let full_bytes = tables.used_bytes_of_keys();

    compress(&mut tables, Compression::On);
    assert_eq!(tables.keys_to_compress(), JOBS + 1);
    let mut borrower = new_tables(Compression::Off);
    borrower.imitate(&tables);
    let mut steps = 0;
    while tables.has_values_to_compress() {
        let before = tables.keys_to_compress();
        let lent = tables.lend(&[slot()], &mut borrower);
        tables.compress_some();
        tables.take_back(&[slot()], &lent, &mut borrower);
        tables.compress_some();
        assert!(tables.keys_to_compress() <= before);
        steps += 1;
    }
    assert!(steps > 100, "{steps}");
    assert_eq!(tables.compressed_values(), JOBS);
    assert_eq!(tables.full_bytes_of_keys(), full_bytes);
    assert!(tables.used_bytes_of_keys() * 5 < full_bytes);
}

#[test]
fn a_copy_that_was_begun_before_compression_was_turned_on_gets_a_pass() {
    let mut tables = new_tables(Compression::Off);
    let mut copy = SlotKeys::new();
    with_job(1, |effect| tables.apply_to_copy(&mut copy, Database::MAIN, effect));
    compress(&mut tables, Compression::On);
    drop(tables.replace(slot(), copy));
    while tables.compress_some() {}
    assert!(is_compressed(&tables, Database::MAIN, "job:1"));
}
