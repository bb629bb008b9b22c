//! Queries while keys change, slots are locked and replaced, and time passes.

use std::rc::Rc;

use super::*;

const DEFINITION: &str =
    "PREFIX 1 { SCHEMA n NUMERIC parity TAG words TEXT v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
const KEYS: usize = 300;

fn key(number: usize) -> String {
    format!("{{{}}}{number:03}", number % 7)
}

/// All fields follow from `n`, so a row that mixes two versions shows.
fn put(shard: &Shard, number: usize, n: usize, expire_at_ms: Option<u64>) {
    let parity = ["even", "odd"][n % 2];
    let words = format!("w{} w{} running", n % 3, n % 5);
    let fields = [n.to_string().into_bytes(), parity.into(), words.into(), (n as f32).to_le_bytes().into()];
    let fields: Vec<_> =
        ["n", "parity", "words", "v"].into_iter().zip(fields.iter().map(Vec::as_slice)).collect();
    shard.put(&key(number), &fields, expire_at_ms);
}

/// Changes only the keys with odd numbers, whose `n` is at least 100.
fn stir(shard: &Shard, random: &Random) {
    let number = random.below(KEYS) | 1;
    let slot = key_slot(key(number).as_bytes());
    match random.below(40) {
        0 => shard.changes.borrow_mut().push((slot, None)),
        1 | 2 => shard.locked.borrow_mut().insert(slot),
        3 => shard.now_ms.update(|now| now + 5),
        4..8 => shard.put(&key(number), &[], None),
        8 => shard.put(&key(number), &[("n", b"no number")], None),
        kind @ 9..16 => put(shard, number, 100 + random.below(300), (kind > 12).then(|| shard.now_ms() + 20)),
        _ => {}
    }
}

/// The keys and the `n` of a page.
fn page(shard: &Shard, query: &str, options: &str) -> Vec<(String, usize)> {
    let vector = 250_f32.to_le_bytes();
    let mut arguments = vec![query.as_bytes(), b"RETURN", b"1", b"n", b"PARAMS", b"2", b"v", &vector];
    arguments.extend(options.split(' ').map(str::as_bytes));
    let reply = shard.run("FT.SEARCH", &arguments).unwrap();
    let n = |fields: &Reply| text(&fields.as_array().unwrap()[1]).parse().unwrap();
    reply.as_array().unwrap()[1..].chunks(2).map(|row| (text(&row[0]), n(&row[1]))).collect()
}

#[test]
fn a_transaction_sees_its_writes_without_waiting_for_a_query() {
    let shard = Shard::new(DEFINITION);
    (0..2).for_each(|number| put(&shard, number, 100, None));
    assert_eq!(page(&shard, "@n:[100 100]", "LIMIT 0 9").len(), 2);
    shard.indexes.during_slow_query(&shard, || {
        shard.is_in_transaction.set(true);
        // Waiting for the index would end as late.
        shard.pauses_left.set(100_000);
        put(&shard, 0, 200, None);
        put(&shard, 2, 300, None);
        assert_eq!(page(&shard, "@n:[0 999]", "SORTBY n"), [(key(1), 100), (key(0), 200), (key(2), 300)]);
    });
}

#[test]
fn every_row_matches_and_no_unchanged_document_is_missed() {
    type Test = fn(usize) -> bool;
    let queries: [(&str, Test); 5] = [
        ("@parity:{odd}", |n| n % 2 == 1),
        ("@n:[150 (330] -@parity:{odd}", |n| (150..330).contains(&n) && n % 2 == 0),
        ("\"w1 w2\" | w4 runs", |n| n % 15 == 7 || n % 5 == 4),
        ("@v:[VECTOR_RANGE 900 $v]", |n| n.abs_diff(250) <= 30),
        ("w0=>[KNN 40 @v $v]", |n| n % 3 == 0 || n % 5 == 0),
    ];
    for seed in 0..6 {
        let mut shard = Shard::new(DEFINITION);
        let random = Rc::new(Random((seed << 32).into()));
        (0..KEYS).for_each(|number| put(&shard, number, 100 + number * 3 / 2, None));
        let own = random.clone();
        shard.on_pause = Some(Box::new(move |shard| stir(shard, &own)));
        let ask = || {
            let (query, test) = queries[random.below(5)];
            let count = [5, 1000][random.below(2)];
            let order = |n: usize| if query.contains("KNN") { n.abs_diff(250) } else { n };
            let sort = if query.contains("KNN") { "" } else { " SORTBY n" };
            let rows = page(&shard, query, &format!("LIMIT 0 {count}{sort}"));
            assert!(
                rows.iter().all(|(_, n)| test(*n)) && rows.is_sorted_by_key(|(_, n)| order(*n)),
                "{query}: {rows:?}"
            );
            let is_full = rows.len() == count.min(if sort.is_empty() { 40 } else { count });
            let last = rows.last().filter(|_| is_full).map_or(usize::MAX, |(_, n)| order(*n));
            for (key, n) in (0..KEYS).step_by(2).map(|number| (key(number), 100 + number * 3 / 2)) {
                assert!(
                    !test(n) || order(n) >= last || rows.contains(&(key, n)),
                    "seed {seed}: {query} lacks {n}"
                );
            }
            if random.below(3) == 0 {
                block_on(shard.indexes.work(&shard, &Pace::new(&shard, 3000)));
            }
        };
        (0..15).for_each(|_| ask());
        let changed = shard.indexes.during_slow_query(&shard, || {
            shard.now_ms.update(|now| now + 20);
            (0..8).for_each(|_| ask());
        });
        assert!(changed > 0);
        (0..5).for_each(|_| ask());
        // At rest, it equals an index that is built from the keys.
        shard.on_pause = None;
        let answers = |shard: &Shard| {
            let scores =
                shard.run("FT.SEARCH", &[b"w1|w2", b"WITHSCORES", b"NOCONTENT", b"LIMIT", b"0", b"999"]);
            (
                queries.map(|(query, _)| page(shard, query, "LIMIT 0 999")),
                scores,
                shard.indexes.usage().into_values().map(|usage| (usage.documents, usage.failures)).next(),
            )
        };
        let before = answers(&shard);
        shard.indexes.follow(&Catalog::default(), &shard);
        shard.indexes.follow(&shard.catalog, &shard);
        assert_eq!(before, answers(&shard), "seed {seed}");
    }
}

#[test]
fn a_query_that_is_late_leaves_a_whole_index_and_deleted_documents_take_no_memory() {
    let shard = Shard::new(DEFINITION);
    let finish = || while block_on(shard.indexes.work(&shard, &Pace::new(&shard, 3000))) {};
    (0..KEYS).for_each(|number| put(&shard, number, number, None));
    shard.pauses_left.set(20);
    assert_eq!(shard.run("FT.SEARCH", &[b"*"]), Err(Error::Late));
    shard.pauses_left.set(u64::MAX);
    assert_eq!(page(&shard, "*", "LIMIT 0 999").len(), KEYS);
    finish();
    (0..KEYS).for_each(|number| shard.put(&key(number), &[], None));
    finish();
    assert!(shard.indexes.usage().values().map(|usage| (usage.bytes, usage.pending)).eq([(0, 0)]));
}

#[test]
fn results_beside_a_slow_query_equal_those_after_it() {
    let shard = Shard::new(DEFINITION);
    let answers = || {
        [
            ("FT.SEARCH", "w1|w2 WITHSCORES LIMIT 0 999"),
            ("FT.AGGREGATE", "* GROUPBY 1 @parity REDUCE SUM 1 @n"),
        ]
        .map(|(command, words)| {
            shard.run(command, &words.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
        })
    };
    (0..KEYS).for_each(|number| put(&shard, number, number, (number % 10 == 1).then_some(10)));
    let before = answers();
    let mut beside = None;
    shard.indexes.during_slow_query(&shard, || {
        shard.now_ms.set(100);
        (250..350).for_each(|number| put(&shard, number, 7 * number + 1, None));
        (0..20).for_each(|number| shard.put(&key(number), &[], None));
        beside = Some(answers());
    });
    assert_eq!(beside, Some(answers()));
    assert_ne!(beside, Some(before));
}

#[test]
fn a_query_ends_although_its_best_rows_keep_changing() {
    let mut shard = Shard::new(DEFINITION);
    let deleted = std::rc::Rc::new(std::cell::Cell::new(0));
    (0..3000).for_each(|number| put(&shard, 7 * number, 2 * number, None));
    page(&shard, "*", "LIMIT 0 0");
    let next = deleted.clone();
    shard.on_pause = Some(Box::new(move |shard| {
        let number = next.replace(next.get() + 1);
        shard.put(&key(7 * number), &[], None);
    }));
    let rows = page(&shard, "@parity:{even}", "SORTBY n");
    assert_eq!(rows.len(), 10);
    assert!((100..=2 * deleted.get()).contains(&rows[0].1), "{rows:?} after {deleted:?} deletions");
}
