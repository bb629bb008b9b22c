//! Lists with compressed runs.

use super::*;
use crate::structures::list::run::EDITS_UNTIL_RETRY;
use crate::{Compression, KeyHasher};

fn with_depth(list_compress_depth: usize) -> Packing {
    Packing { list_compress_depth, ..Packing::default() }
}

fn with_compression(compression: Compression) -> Packing {
    Packing { compression, ..Packing::default() }
}

/// About 500 bytes, of which a tenth is random.
fn job(number: usize) -> Vec<u8> {
    let hasher = KeyHasher::new(number as u64);
    let [id, order, time] = [b"i", b"o", b"t"].map(|name| hasher.hash(name));
    let fields: String = (0..14).map(|field| format!("\"argument_number_{field}\":\"default\",")).collect();
    format!("{{{fields}\"id\":\"{id:x}\",\"order\":{order},\"enqueued_at\":{time}}}").into_bytes()
}

fn noise(number: usize, len: usize) -> Vec<u8> {
    let hasher = KeyHasher::new(number as u64);
    (0u32..).flat_map(|word| hasher.hash(&word.to_le_bytes()).to_le_bytes()).take(len).collect()
}

fn list_of(items: impl Iterator<Item = Vec<u8>>, packing: &Packing) -> List {
    let mut list = List::new();
    items.for_each(|item| list.splice(list.len(), 0, [&item[..]], packing));
    list
}

fn runs(list: &List) -> impl Iterator<Item = &Run> {
    list.groups.iter().flat_map(|group| group.runs())
}

/// A `c` for each compressed run, and a `.` for each plain one.
fn picture(list: &List) -> String {
    runs(list).map(|run| if run.is_compressed() { 'c' } else { '.' }).collect()
}

fn full_bytes(list: &List) -> usize {
    list.used_bytes().wrapping_add_signed(list.saved_bytes())
}

fn packings() -> impl Strategy<Value = Packing> {
    prop_oneof![
        Just(with_compression(Compression::On)),
        Just(with_compression(Compression::Always)),
        (1..4usize).prop_map(with_depth),
    ]
}

/// Applies one of an operation's repetitions to lists of this length.
fn apply(op: &Op, len: usize, mut splice: impl FnMut(usize, usize)) {
    let removed = match op.removed {
        Removed::Few(count) => count.min(len),
        Removed::Part(part) => len * part / 1000,
    };
    splice((len * op.at / 1000).min(len - removed), removed);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_compressed_list_has_the_items_and_the_full_size_of_a_plain_one(
        steps in prop::collection::vec((op(), prop::option::weighted(0.8, packings()), 0..40usize), 1..25),
    ) {
        let mut list = List::new();
        let mut plain = List::new();
        let mut model = Model::new();
        for (op, packing, position) in steps {
            let packing = packing.unwrap_or_default();
            for _ in 0..op.times {
                apply(&op, model.len(), |index, removed| {
                    list.splice(index, removed, op.items.iter().map(Vec::as_slice), &packing);
                    splice(&mut plain, &mut model, index, removed, &op.items);
                });
                prop_assert_eq!(full_bytes(&list), plain.used_bytes());
            }
            if position < 10 {
                list.compress_some(&packing, position, &mut 20_000);
            }
            assert_agrees(&list, &model);
        }
    }

    #[test]
    fn every_change_leaves_the_ends_plain_and_the_inner_runs_compressed(
        ops in prop::collection::vec(op(), 1..25),
        packing in packings(),
    ) {
        let depth = match packing.compression {
            Compression::Off => packing.list_compress_depth,
            Compression::On => 2,
            Compression::Always => 1,
        };
        let mut list = List::new();
        for op in ops {
            for _ in 0..op.times {
                apply(&op, list.len(), |index, removed| {
                    list.splice(index, removed, op.items.iter().map(Vec::as_slice), &packing);
                });
                let count = list.census.runs;
                let mut left_plain = 0;
                for (number, run) in runs(&list).enumerate() {
                    let from_end = number.min(count - 1 - number);
                    prop_assert!(from_end >= depth || !run.is_compressed(), "{}", picture(&list));
                    left_plain += usize::from(from_end > depth && run.is_worth_trying());
                }
                prop_assert!(left_plain <= usize::from(list.edited.is_some()), "{}", picture(&list));
            }
        }
    }
}

#[test]
fn a_backlog_is_compressed_as_it_grows_at_either_end() {
    let packing = with_compression(Compression::On);
    let jobs: Vec<_> = (0..6000).map(job).collect();
    for is_front in [false, true] {
        for batch in [1, 100, jobs.len()] {
            let mut list = List::new();
            for items in jobs.chunks(batch) {
                let index = if is_front { 0 } else { list.len() };
                list.splice(index, 0, items.iter().map(Vec::as_slice), &packing);
                assert!(list.census.runs - list.census.compressed_runs <= 6, "{}", picture(&list));
            }
            assert_sound(&list);
            assert!(list.groups.len() > 2);
            assert!(list.used_bytes() * 5 < full_bytes(&list), "{}", list.used_bytes());
        }
    }
}

#[test]
fn the_setting_gives_the_depth() {
    let ends = |packing: Packing| {
        let picture = picture(&list_of((0..300).map(job), &packing));
        picture.split('c').filter(|plain| !plain.is_empty()).map(str::len).collect::<Vec<_>>()
    };
    assert_eq!(ends(with_compression(Compression::On)), [2, 3]);
    assert_eq!(ends(with_depth(1)), [1, 2]);
    assert_eq!(ends(Packing { compression: Compression::On, ..with_depth(4) }), [4, 5]);
    assert_eq!(ends(Packing { compression: Compression::Always, ..with_depth(4) }), [1, 1]);
    assert_eq!(ends(Packing::default()).len(), 1);
}

#[test]
fn pushes_and_pops_around_the_boundary_of_a_run_compress_and_expand_nothing() {
    // Each item is a run.
    let item = [b'x'; 5000];
    for depth in [1, 2] {
        let packing = with_depth(depth);
        let mut list = list_of((0..20).map(|_| item.to_vec()), &packing);
        let mut round = || {
            let mut counts = Vec::new();
            for is_front in [false, true] {
                let index = if is_front { 0 } else { list.len() };
                list.splice(index, 0, [&item[..]], &packing);
                counts.push(list.census.compressed_runs);
                list.splice(index, 1, [], &packing);
                counts.push(list.census.compressed_runs);
            }
            counts
        };
        round();
        assert_eq!(round(), [20 - 2 * depth; 4]);
    }
}

#[test]
fn an_edited_run_is_compressed_again_when_the_edits_move_on() {
    let packing = with_depth(1);
    let mut list = list_of((0..10).map(|_| vec![b'x'; 5000]), &packing);
    assert_eq!(picture(&list), ".ccccccc..");
    list.splice(3, 1, [&[b'y'; 5000][..]], &packing);
    assert_eq!(picture(&list), ".cc.cccc..");
    list.splice(5, 1, [&[b'y'; 5000][..]], &packing);
    assert_eq!(picture(&list), ".cccc.cc..");
    list.splice(2, 0, [&[b'z'; 5000][..]], &packing);
    assert_eq!(picture(&list), ".cccccccc..");
}

#[test]
fn a_run_that_does_not_shrink_stays_plain_until_it_has_been_edited_often() {
    let packing = with_depth(1);
    let mut list = list_of((0..10).map(|number| noise(number, 5000)), &packing);
    assert_eq!(picture(&list), "..........");
    assert_eq!(runs(&list).filter(|run| run.is_worth_trying()).count(), 3);
    for _ in 0..EDITS_UNTIL_RETRY {
        assert_eq!(picture(&list), "..........");
        list.splice(3, 1, [&[b'x'; 5000][..]], &packing);
        list.splice(5, 1, [&noise(0, 5000)[..]], &packing);
    }
    assert_eq!(picture(&list), "...c......");
}

#[test]
fn a_run_keeps_an_eighth_of_its_size_and_a_huge_item_stays_plain() {
    let lens = [100, 8000, 100 << 10, 129 << 10, 8000, 8000];
    let list = list_of(lens.into_iter().map(|len| vec![0; len + 200]), &with_depth(1));
    assert_eq!(picture(&list), ".cc...");
    for run in runs(&list).filter(|run| run.is_compressed()) {
        assert_eq!(run.saved_bytes(), 7 * run.heap_bytes() as isize);
    }
}

#[test]
fn a_list_drains_after_compression_is_turned_off_and_expands_only_its_ends() {
    let mut list = list_of((0..600).map(job), &with_depth(1));
    for number in 0..600 {
        assert_eq!(list.read(0, |item| item.as_bytes().to_vec()), Some(job(number)));
        assert!(list.census.runs - list.census.compressed_runs <= 3);
        list.splice(0, 1, [], &Packing::default());
    }
    assert_eq!(list.census, Census::default());
}

#[test]
fn an_existing_list_is_compressed_in_bounded_steps_while_it_is_popped() {
    let packing = with_compression(Compression::On);
    let mut list = list_of((0..6000).map(job), &Packing::default());
    assert_eq!(list.compress_some(&Packing::default(), 0, &mut 100_000), None);
    assert_eq!(list.compress_some(&packing, 7, &mut 0), Some(2));
    assert!(!list.has_compressed_runs());
    let mut position = Some(0);
    while let Some(from) = position {
        let before = list.census.compressed_runs;
        let mut budget_bytes = 10 * RUN_BYTES_MAX;
        position = list.compress_some(&packing, from, &mut budget_bytes);
        assert!(list.census.compressed_runs - before <= 12);
        assert!(position.is_none() || budget_bytes == 0);
        list.splice(0, 50, [], &packing);
    }
    assert_eq!(picture(&list), format!("..{}..", "c".repeat(list.census.runs - 4)));
    assert_sound(&list);
}
