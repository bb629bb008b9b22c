//! Picks of several items from big collections are fair.

use std::collections::BTreeSet;

use carousel_protocol::resp::number::parse_i64;
use carousel_store::{Item, KeyHasher, Table, Value};

use crate::data::pick::{Cells, pick_items};
use crate::keyspace::dice::Dice;

/// With about this many items, a table has both full and half-full segments.
const LEN: usize = 2040;

fn numbers() -> Vec<String> {
    (0..LEN).map(|number| number.to_string()).collect()
}

/// A chi-squared test of picks among the numbers below `len`.
fn assert_fair<'a>(len: usize, pick: impl Fn(usize, &mut Dice) -> Vec<Item<'a>>) {
    const PICKS_PER_ITEM: usize = 100;
    let mut dice = Dice::new(1);
    // The smaller count draws cells, and the larger one walks.
    for count in [20, 200] {
        let mut times = vec![0usize; len];
        for _ in 0..len * PICKS_PER_ITEM / count {
            let picked: BTreeSet<_> =
                pick(count, &mut dice).iter().map(|item| parse_i64(item.as_bytes()).unwrap()).collect();
            assert_eq!(picked.len(), count);
            picked.into_iter().for_each(|number| times[number as usize] += 1);
        }
        let squares: usize = times.iter().map(|times| times.abs_diff(PICKS_PER_ITEM).pow(2)).sum();
        let chi_squared = squares / PICKS_PER_ITEM;
        assert!(chi_squared < len + len / 8 && !times.contains(&0), "{count} at a time: {chi_squared}");
    }
}

#[test]
fn all_members_of_a_set_are_equally_likely() {
    let hasher = KeyHasher::new(1);
    let mut table = Table::new();
    let key_hash = hasher.hash(b"key");
    table.set_add(&hasher, key_hash, b"key", numbers().iter().map(String::as_bytes));
    let Value::Set(set) = table.get(key_hash, b"key").unwrap().value() else { panic!("no set") };
    let cells = Cells { count: set.cell_count(), get: |cell| set.cell(cell) };
    assert_fair(LEN, |count, dice| pick_items(count, (set.iter(), set.len()), &cells, dice));
}

#[test]
fn all_live_fields_of_a_hash_are_equally_likely() {
    for live in [LEN, LEN - 300] {
        let hasher = KeyHasher::new(1);
        let mut table = Table::new();
        let key_hash = hasher.hash(b"key");
        let fields = numbers();
        table.hash_set(&hasher, key_hash, b"key", fields.iter().map(|field| (field.as_bytes(), &b"v"[..])));
        if live < LEN {
            table.hash_expire(
                &hasher,
                key_hash,
                b"key",
                fields[live..].iter().map(|field| (Some(1), field.as_bytes())),
            );
        }
        let Value::Hash(hash) = table.get(key_hash, b"key").unwrap().value() else { panic!("no hash") };
        let hash = hash.at(2);
        let cells = Cells { count: hash.cell_count(), get: |cell| hash.cell(cell) };
        assert_fair(live, |count, dice| {
            let pairs = pick_items(count, (hash.iter(), hash.len()), &cells, dice);
            pairs.into_iter().map(|(field, _)| field).collect()
        });
    }
}
