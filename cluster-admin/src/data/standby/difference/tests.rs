use std::collections::BTreeMap;
use std::ops::Range;

use carousel_commands::{EffectIter, ItemsBuf, NewEntry, RowsBuf, StreamChange};
use carousel_store::{GroupCursor, StreamId};

use super::*;

const SLOT: SlotId = SlotId::new(7).unwrap();
const KINDS: [&str; 7] = ["string", "hash", "expiring hash", "set", "sorted set", "list", "stream"];

/// Effects that make a key of these items. Another `version` has other values, scores, expiry times and groups.
fn make(database: Database, key: &[u8], kind: &str, numbers: Range<u64>, version: u64) -> Vec<u8> {
    let mut effects = EffectsBuf::default();
    let mut push = |effect: Effect<'_>| effects.push(database, &effect);
    let value = version.to_string().into_bytes();
    for number in numbers.clone() {
        let name = format!("{number:-<300}").into_bytes();
        let one = ItemsBuf::from_iter([&name[..]]);
        let pair = ItemsBuf::from_iter([&name[..], &value]);
        let mut other = ItemsBuf::new();
        match kind {
            "string" => push(Effect::Set { key, value: &name, expire_at_ms: None }),
            "hash" => push(Effect::HashSet { key, pairs: pair.items() }),
            "expiring hash" => {
                other.push_expiry(Some(numbers.end), &name);
                push(Effect::HashSet { key, pairs: pair.items() });
                push(Effect::HashExpire { key, pairs: other.items() });
            }
            "set" => push(Effect::SetAdd { key, members: one.items() }),
            "sorted set" => {
                other.push_score(version as f64);
                other.push(&name);
                push(Effect::Score { key, pairs: other.items() });
            }
            "list" => push(Effect::Splice { key, index: number, removed: 0, elements: one.items() }),
            _ => {
                let id = StreamId { ms: number, seq: 1 };
                let mut rows = RowsBuf::<NewEntry>::default();
                rows.push(id, pair.items().iter());
                push(Effect::Stream { key, change: StreamChange::Append { entries: rows.rows() } });
                let cursor = GroupCursor { last_id: id, entries_read: None };
                push(Effect::Stream { key, change: StreamChange::Group { group: &value, cursor } });
            }
        }
    }
    push(Effect::Expire { key, expire_at_ms: (version > 0).then_some(version) });
    effects.take()
}

fn apply(tables: &mut Tables, effects: &[u8]) {
    for (database, effect) in EffectIter::new(effects).map(Result::unwrap) {
        tables.apply(SLOT, database, &effect);
    }
}

fn tables_of(payloads: &[Vec<u8>]) -> Tables {
    let mut tables = Tables::for_copies(KeyHasher::new(1));
    payloads.iter().for_each(|effects| apply(&mut tables, effects));
    tables
}

fn contents(tables: &Tables) -> impl PartialEq {
    entries(tables, SLOT)
        .map(|(database, entry)| ((database, entry.key()), (entry.value().content(), entry.expire_at_ms())))
        .collect::<BTreeMap<_, _>>()
}

/// Checks the steps between two values of one key, and returns their bytes.
fn edit(old: (&str, Range<u64>, u64), new: (&str, Range<u64>, u64)) -> usize {
    let name = format!("{old:?} to {new:?}");
    let [mut old, new] = [old, new]
        .map(|(kind, numbers, version)| tables_of(&[make(Database::MAIN, b"k", kind, numbers, version)]));
    let [before, after] = [&old, &new].map(|tables| find(tables, SLOT, Database::MAIN, b"k"));
    let steps = value::steps(Database::MAIN, before, after.unwrap(), new.hasher());
    for step in &steps {
        apply(&mut old, step);
        assert!(old.keys_of(SLOT) == 1 && step.len() < 200_000, "{name}");
    }
    assert!(contents(&old) == contents(&new), "{name}");
    steps.concat().len()
}

#[test]
fn a_key_exists_after_each_step_towards_any_other_value() {
    let ranges = [0..1, 0..800, 300..500, 500..1200, 2000..2100];
    for kind in KINDS {
        for old in &ranges {
            for new in &ranges {
                edit((kind, old.clone(), 1), (kind, new.clone(), 1));
                edit((kind, old.clone(), 1), (kind, new.clone(), 0));
            }
        }
        for other in KINDS {
            edit((kind, 0..300, 1), (other, 0..300, 1));
        }
    }
}

#[test]
fn a_collection_costs_only_the_items_that_differ() {
    for kind in KINDS {
        assert_eq!(edit((kind, 0..800, 1), (kind, 0..800, 1)), 0, "{kind}");
        assert!(edit((kind, 0..800, 1), (kind, 2..800, 1)) < 1000, "{kind}");
    }
    for (kind, new) in [("list", 0..798), ("list", 4..802), ("stream", 4..802), ("hash", 4..802)] {
        assert!(edit((kind, 2..800, 1), (kind, new, 1)) < 2000, "{kind}");
    }
}

#[test]
fn a_slot_in_many_partitions_gets_its_keys_and_coordination_state_and_loses_keys_first() {
    let databases = [Database::MAIN, Database::new(3).unwrap(), Database::RESERVED];
    let keys = |numbers: Range<usize>, version: u64| -> Vec<_> {
        let key = |i: usize| {
            make(databases[i % 3], format!("k{i}").as_bytes(), KINDS[i % 7], 0..2, version * (i as u64 % 2))
        };
        numbers.map(key).collect()
    };
    let mut old = keys(0..300, 1);
    old.push(make(Database::RESERVED, standby_items::MARK, "string", 0..1, 0));
    let mut new = keys(100..400, 2);
    let mut rename = EffectsBuf::default();
    rename.push(Database::MAIN, &Effect::Rename { key: b"k399", database: Database::MAIN, to: b"k0" });
    new.push(rename.take());
    let [held, read] = [&old, &new].map(|payloads| {
        let mut collected = Collected::new(&std::env::temp_dir());
        collected.reset(SLOT).unwrap();
        payloads.iter().for_each(|effects| collected.push(SLOT, effects).unwrap());
        collected
    });

    let Changes { shrinking, rest } = compare(held, read, 10_000).unwrap();
    let mut standby = tables_of(&old);
    shrinking.unwrap().blocks(SLOT).for_each(|block| apply(&mut standby, &block.unwrap()));
    assert_eq!(entries(&standby, SLOT).count(), 201);
    rest.blocks(SLOT).for_each(|block| apply(&mut standby, &block.unwrap()));
    let source = tables_of(&new);
    assert!(!rest.is_reset(SLOT) && contents(&standby) == contents(&source));
    assert!(find(&standby, SLOT, Database::RESERVED, standby_items::MARK).is_some());
}
