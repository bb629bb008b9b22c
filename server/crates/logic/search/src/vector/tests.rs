//! Recall, also while vectors are replaced and deleted.

use std::cell::Cell;

use futures::executor::block_on;

use super::*;
use crate::tests::{Random, Shard};
use crate::words::Words;

const DOCS: u32 = 4000;

struct Bench {
    vectors: Vectors,
    random: Random,
    scheduler: Shard,
}

impl Bench {
    /// One of 20 clusters.
    fn vector(&self) -> Box<[f32]> {
        let centre = Random(Cell::new(1000 * self.random.below(20) as u64));
        (0..16).map(|_| (centre.below(200) + self.random.below(100)) as f32).collect()
    }

    fn put(&mut self, docs: impl Iterator<Item = u32>) {
        for doc in docs {
            let vector = self.vector();
            self.vectors.set(doc, Some(vector));
            self.work(self.random.below(3));
        }
    }

    fn work(&mut self, steps: usize) {
        for _ in 0..steps {
            if !self.vectors.has_work() {
                return;
            }
            block_on(self.vectors.work(&Pace::new(&self.scheduler, 1 << 20)));
        }
    }

    /// Of the 10 nearest, and of those within their radius.
    fn assert_recall(&self, within: &RoaringBitmap, what: &str) {
        let pace = Pace::new(&self.scheduler, 1 << 20);
        let mut found = [0, 0];
        for vector in (0..100).map(|_| self.vector()) {
            let [exact, walked] = [None, Some(24)].map(|ef| Probe { vector: &vector, ef });
            let [truth, nearest] = [exact, walked]
                .map(|probe| block_on(self.vectors.nearest(probe, (10, 0), within, &pace)).unwrap());
            let in_range =
                block_on(self.vectors.in_range(walked, (truth[9].distance(), 0.01), within, &pace)).unwrap();
            assert!(
                nearest.len() == 10
                    && in_range.is_subset(within)
                    && nearest.iter().all(|near| within.contains(near.id()))
            );
            found[0] += truth.iter().filter(|near| nearest.contains(near)).count();
            found[1] += truth.iter().filter(|near| in_range.contains(near.id())).count();
        }
        assert!(found.iter().all(|found| *found >= 950), "{what}: {found:?} of 1000");
    }
}

#[test]
fn the_graph_keeps_its_recall_through_replacements_and_deletions() {
    let words = "HNSW 10 TYPE FLOAT32 DIM 16 DISTANCE_METRIC L2 M 12 EF_CONSTRUCTION 50"
        .split(' ')
        .map(str::as_bytes);
    let vectors = Vectors::new(VectorOptions::parse(&mut Words(&words.collect::<Vec<_>>())).unwrap());
    let mut bench =
        Bench { vectors, random: Random(Cell::new(1 << 40)), scheduler: Shard::new("SCHEMA a TAG") };
    let all: RoaringBitmap = (0..DOCS).collect();
    bench.put(0..DOCS);
    bench.assert_recall(&all, "while it is built");
    for round in 0..12 {
        bench.put((round % 4..DOCS).step_by(4));
        bench.assert_recall(&all, "during a sweep");
        bench.work(usize::MAX);
    }
    assert!(bench.vectors.linked == u64::from(DOCS) && bench.vectors.nodes.len() < 2 * DOCS);
    bench.assert_recall(&all, "after three replacements of all");
    bench.assert_recall(&(0..DOCS).step_by(2).collect(), "with a wide filter");
    bench.assert_recall(&(0..DOCS).step_by(100).collect(), "with a narrow filter");
    let twin = bench.vector();
    let pace = Pace::new(&bench.scheduler, 1 << 20);
    (0..300).for_each(|doc| bench.vectors.set(doc, Some(twin.clone())));
    for left in [300, 150] {
        (0..300 - left).for_each(|doc| bench.vectors.set(doc, None));
        while bench.vectors.has_work() {
            block_on(bench.vectors.work(&pace));
        }
        let probe = Probe { vector: &twin, ef: Some(24) };
        assert_eq!(
            block_on(bench.vectors.in_range(probe, (0.0, 0.01), &all, &pace)).unwrap().len(),
            left.into()
        );
        let nearest = block_on(bench.vectors.nearest(probe, (100, 0), &all, &pace)).unwrap();
        assert!(nearest.iter().map(|near| near.distance()).eq([0.0; 100]));
    }
    for left in [3000, 1000] {
        (left..DOCS).for_each(|doc| bench.vectors.set(doc, None));
        bench.work(usize::MAX);
        bench.assert_recall(&(0..left).collect(), "after deletions");
    }
    (0..DOCS).for_each(|doc| bench.vectors.set(doc, None));
    bench.work(usize::MAX);
    assert_eq!((bench.vectors.bytes, bench.vectors.entry), (0, None));
}
