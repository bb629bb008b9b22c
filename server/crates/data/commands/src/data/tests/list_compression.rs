//! Nothing but the memory tells a shard that compresses its lists from one that does not.

use carousel_protocol::resp::Reply;
use carousel_protocol::{Database, ShardId, key_slot};
use carousel_store::{Compression, KeyHasher, KeyTable, ListRef, Packing};

use super::TestShard;
use crate::{Effect, EffectSink, ItemsBuf, SlotKeys, Tables};

const LEN: usize = 1500;

fn with_depth(list_compress_depth: usize) -> Packing {
    Packing { list_compress_depth, ..Packing::default() }
}

/// Every seventh is an integer, and every hundredth is `often`.
fn element(number: usize) -> String {
    match number {
        _ if number % 100 == 50 => "often".into(),
        _ if number.is_multiple_of(7) => (number * 7919 % 1000).to_string(),
        _ => format!("element-{}-{}", number * 31 % 997, "padding-".repeat(number % 20)),
    }
}

fn elements() -> ItemsBuf {
    let mut items = ItemsBuf::new();
    (0..LEN).for_each(|number| items.push(element(number).as_bytes()));
    items
}

/// A shard with the list `{t}l`, the list of numbers `{t}n`, and keys for some of those.
fn shard_with(packing: Packing) -> TestShard {
    let mut shard = TestShard::new();
    shard.tables.set_packing(packing);
    shard.run("MSET {t}w0.250000000000000000000 b {t}w7.250000000000000000000 a");
    let elements: Vec<_> = (0..LEN).map(element).collect();
    shard.run(&format!("RPUSH {{t}}l {}", elements.join(" ")));
    let numbers: Vec<_> =
        (0..3000).map(|number| format!("{}.250000000000000000000", number * 37 % 1009)).collect();
    shard.run(&format!("LPUSH {{t}}n {}", numbers.join(" ")));
    shard
}

fn is_compressed(table: KeyTable<'_>, hasher: &KeyHasher, key: &[u8]) -> bool {
    let list: ListRef<'_> =
        table.get(hasher.hash(key), key).and_then(|key| key.view()).expect("it is a list");
    list.plain().is_none()
}

fn has_compressed(tables: &Tables, database: Database, key: &str) -> bool {
    is_compressed(tables.table(key_slot(b"t"), database), tables.hasher(), key.as_bytes())
}

#[test]
fn commands_answer_the_same_for_compressed_lists() {
    let lines = "LLEN @l; LRANGE @l 0 -1; LRANGE @l 700 900; LRANGE @l 5 4; LINDEX @l 777; LINDEX @l -1; LINDEX @l 9999; \
        LPOS @l often COUNT 0; LPOS @l often RANK -3 COUNT 4; LPOS @l often RANK 2 MAXLEN 140; LPOS @l none; \
        OBJECT ENCODING @l; DUMP @l; DEBUG DIGEST-VALUE @l; \
        SORT @l; SORT @l ALPHA; SORT @l ALPHA DESC LIMIT 20 5; SORT @l BY nosort LIMIT 600 9; SORT @l BY nosort DESC LIMIT 600 9; \
        SORT @n LIMIT 3 10; SORT @n DESC LIMIT 2990 50; SORT @n LIMIT 0 0; SORT @n BY @w* ALPHA LIMIT 100 30; \
        SORT @n BY @w* ALPHA DESC LIMIT 0 12 GET # GET @w*; SORT @n BY @w* LIMIT 0 1; SORT @n STORE @c; LRANGE @c 1500 1510; \
        LSET @l 800 new; LINSERT @l AFTER new newer; LINSERT @l BEFORE none x; LREM @l -4 often; LREM @l 0 often; \
        COPY @l @d; LPOP @l 300; RPOP @l 300; LMOVE @l @l LEFT RIGHT; RPOPLPUSH @l @c; LMPOP 1 @l RIGHT COUNT 200; \
        LTRIM @d 400 1000; LRANGE @d 0 -1; LTRIM @d 300 302; OBJECT ENCODING @d; LRANGE @l 0 -1";
    let always = Packing { compression: Compression::Always, ..Packing::default() };
    let on = Packing { compression: Compression::On, ..Packing::default() };
    let replies = |shard: &mut TestShard| -> Vec<String> {
        lines.split("; ").map(|line| shard.run(&line.replace('@', "{t}"))).collect()
    };
    let expected = replies(&mut shard_with(Packing::default()));
    for packing in [always, on, with_depth(1)] {
        let mut shard = shard_with(packing);
        assert!(["{t}l", "{t}n"].iter().all(|key| has_compressed(&shard.tables, Database::MAIN, key)));
        for ((line, found), expected) in lines.split("; ").zip(replies(&mut shard)).zip(&expected) {
            assert_eq!(&found, expected, "{line}");
        }
    }
}

#[test]
fn restored_copied_and_replicated_lists_are_compressed() {
    let mut shard = shard_with(with_depth(1));
    shard.copy.set_packing(with_depth(1));
    let Reply::Bulk(payload) = shard.reply(&[b"DUMP", b"{t}l"]) else { panic!("no payload") };
    shard.reply(&[b"RESTORE", b"{t}restored", b"0", &payload]);
    shard.check("COPY {t}l {t}copied => :1");
    for tables in [&shard.tables, &shard.copy] {
        assert!(has_compressed(tables, Database::MAIN, "{t}restored"));
        assert!(has_compressed(tables, Database::MAIN, "{t}copied"));
    }
}

#[test]
fn lists_stay_plain_in_the_reserved_database_and_in_short_lived_tables() {
    let slot = key_slot(b"t");
    let mut hasher = KeyHasher::new(1);
    hasher.set_packing(with_depth(1));
    let elements = elements();
    let push = |key: &'static str| Effect::Splice {
        key: key.as_bytes(),
        index: 0,
        removed: 0,
        elements: elements.items(),
    };
    for database in [Database::MAIN, Database::RESERVED] {
        let mut tables = Tables::new(ShardId::of_slot(slot, 256), 256, hasher);
        let mut copy = SlotKeys::new();
        tables.apply_to_copy(&mut copy, database, &push("transferred"));
        drop(tables.replace(slot, copy));
        tables.apply(slot, database, &push("applied"));
        tables.change(tables.key_at(slot, database, b"changed"), &push("changed"), &mut EffectSink::new());
        for key in ["transferred", "applied", "changed"] {
            assert_eq!(has_compressed(&tables, database, key), database == Database::MAIN, "{key}");
        }
    }
    let mut tables = Tables::for_copies(hasher);
    tables.apply(slot, Database::MAIN, &push("applied"));
    assert!(!has_compressed(&tables, Database::MAIN, "applied"));
}
