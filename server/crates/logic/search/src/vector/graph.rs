//! A hierarchical navigable small world (Malkov and Yashunin, 2018).

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use carousel_store::prefetch;
use xxhash_rust::xxh3::xxh3_64;

use super::{Near, Node, Vectors};
use crate::order::Least;
use crate::pace::Pace;

const LEVEL_MAX: usize = 16;

impl Vectors {
    /// The links that a node may have on a level.
    pub(super) fn capacity(&self, level: usize) -> usize {
        if level == 0 { 2 * self.options.m } else { self.options.m }
    }

    /// Where a level is in [`Node::links`].
    #[inline]
    fn place(&self, level: usize) -> Range<usize> {
        let m = self.options.m;
        let end = 2 * self.options.m + 1 + level * (self.options.m + 1);
        if level == 0 { 0..end } else { end - m - 1..end }
    }

    /// The highest level of a node in the graph.
    pub(super) fn level_of(&self, id: u32) -> usize {
        (self.nodes[id].links.len() - self.place(0).end) / (self.options.m + 1)
    }

    #[inline]
    pub(super) fn links(&self, id: u32, level: usize) -> &[u32] {
        let (count, links) =
            self.nodes[id].links[self.place(level)].split_first().expect("a level has a count");
        &links[..*count as usize]
    }

    pub(super) fn set_links(&mut self, id: u32, level: usize, links: &[u32]) {
        let place = self.place(level);
        let place = &mut self.nodes[id].links[place];
        place[0] = links.len() as u32;
        place[1..=links.len()].copy_from_slice(links);
    }

    /// These nodes with their distances from a vector.
    pub(super) fn near(&self, vector: &[f32], ids: impl Iterator<Item = u32>) -> Vec<Near> {
        let batch: Vec<_> = ids.map(|id| (id, &*self.nodes[id].vector)).collect();
        let mut all = Vec::with_capacity(batch.len());
        self.measure(vector, &batch, |near| all.push(near));
        all
    }

    /// Goes down from the entry, always to the nearest node. Returns where to begin on `level`.
    pub(super) async fn descend(&self, vector: &[f32], entry: u32, level: usize, pace: &Pace<'_>) -> Near {
        let mut best = Near::new(self.space.distance(vector, &self.nodes[entry].vector), entry);
        for upper in (level + 1..=self.level_of(entry)).rev() {
            loop {
                let links = self.links(best.id(), upper);
                pace.work(links.len() * self.distance_ns()).await;
                match self.near(vector, links.iter().copied()).into_iter().min() {
                    Some(nearer) if nearer < best => best = nearer,
                    _ => break,
                }
            }
        }
        best
    }

    /// The `ef` nearest accepted nodes that a best-first search of one level finds, the nearest first. `None` if it has
    /// visited `visits_max` nodes without an end.
    pub(super) async fn search(
        &self,
        vector: &[f32],
        (start, level): (Near, usize),
        (ef, visits_max): (usize, usize),
        accepts: impl Fn(u32, &Node) -> bool,
        pace: &Pace<'_>,
    ) -> Option<Vec<Near>> {
        let mut visited = vec![0_u64; self.nodes.len().div_ceil(64) as usize];
        let mut is_new = |id: u32| {
            let word = &mut visited[id as usize / 64];
            let bit = 1 << (id % 64);
            std::mem::replace(word, *word | bit) & bit == 0
        };
        let mut open = BinaryHeap::from([Reverse(start)]);
        let mut found = Least::new(ef);
        let mut batch = Vec::with_capacity(self.capacity(level));
        let mut visits = 0;
        if is_new(start.id()) && accepts(start.id(), &self.nodes[start.id()]) {
            found.push(start);
        }
        while let Some(Reverse(next)) = open.pop().filter(|next| found.bar().is_none_or(|bar| next.0 <= *bar))
        {
            let new = self.links(next.id(), level).iter().filter(|id| is_new(**id));
            batch.clear();
            batch.extend(new.map(|id| (*id, &*self.nodes[*id].vector)));
            self.measure(vector, &batch, |near| {
                if found.bar().is_none_or(|bar| near.distance() < bar.distance()) {
                    let node = &self.nodes[near.id()];
                    prefetch(node.links.as_ptr());
                    open.push(Reverse(near));
                    if accepts(near.id(), node) {
                        found.push(near);
                    }
                }
            });
            visits += batch.len();
            if visits > visits_max {
                return None;
            }
            pace.work((1 + batch.len()) * self.distance_ns()).await;
        }
        Some(found.into_sorted_now())
    }

    /// Adds candidates to `chosen`, the nearest first, until it has `count`. One that is nearer to a chosen node is left
    /// out: it can be reached through that, and links in other directions keep the graph connected.
    pub(super) async fn choose(
        &self,
        candidates: &[Near],
        chosen: &mut Vec<u32>,
        count: usize,
        pace: &Pace<'_>,
    ) {
        for candidate in candidates {
            if chosen.len() >= count {
                break;
            }
            let vector = &self.nodes[candidate.id()].vector;
            let distance = candidate.distance();
            let is_nearer = |id: &u32| self.space.distance(vector, &self.nodes[*id].vector) < distance;
            let nearer = chosen.iter().position(is_nearer);
            pace.work(nearer.map_or(chosen.len(), |at| at + 1) * self.distance_ns() / 3).await;
            if nearer.is_none() {
                chosen.push(candidate.id());
            }
        }
    }

    /// Links `from` to `to`. If it has no room, its links are chosen again.
    pub(super) async fn add_link(&mut self, from: u32, to: u32, level: usize, pace: &Pace<'_>) {
        let mut links = self.links(from, level).to_vec();
        if links.contains(&to) {
            return;
        }
        links.push(to);
        if links.len() > self.capacity(level) {
            let mut candidates = self.near(&self.nodes[from].vector, links.drain(..));
            pace.work(candidates.len() * self.distance_ns()).await;
            candidates.sort_unstable();
            self.choose(&candidates, &mut links, self.capacity(level), pace).await;
        }
        self.set_links(from, level, &links);
    }

    /// Puts a document's node into the graph, or makes it the twin of a node with the same vector.
    pub(super) async fn link(&mut self, doc: u32, pace: &Pace<'_>) {
        let id = self.node_of_doc[doc].expect("an unlinked document has a node");
        self.draws += 1;
        let uniform = (xxh3_64(&self.draws.to_le_bytes()) as f64 + 1.0) / u64::MAX as f64;
        let level = ((-uniform.ln() / (self.options.m as f64).ln()) as usize).min(LEVEL_MAX);
        self.nodes[id].links = vec![0; self.place(level).end].into();
        self.bytes += size_of_val(&*self.nodes[id].links);
        self.unlinked.remove(doc);
        let levels = self.neighbours(id, pace).await;
        let mut nearest = levels.first().into_iter().flatten().map(|near| near.id());
        if let Some(twin) = nearest.find(|other| self.nodes[*other].vector == self.nodes[id].vector) {
            self.release(id);
            self.node_of_doc[doc] = Some(twin);
            self.twins.entry(twin).or_default().insert(doc);
            return;
        }
        self.connect(id, levels, pace).await;
        if self.entry.is_none_or(|entry| self.level_of(entry) < level) {
            self.entry = Some(id);
        }
        self.linked += 1;
    }

    /// The nearest other nodes on each level of a node, from the lowest.
    pub(super) async fn neighbours(&self, id: u32, pace: &Pace<'_>) -> Vec<Vec<Near>> {
        let Some(entry) = self.entry else { return Vec::new() };
        let vector = &self.nodes[id].vector;
        let top = self.level_of(id).min(self.level_of(entry));
        let mut start = self.descend(vector, entry, top, pace).await;
        let mut levels = vec![Vec::new(); top + 1];
        for (level, found) in levels.iter_mut().enumerate().rev() {
            let effort = (self.options.ef_construction.max(self.options.m), usize::MAX);
            let accepts = |other, node: &Node| other != id && node.doc.is_some();
            *found = self.search(vector, (start, level), effort, accepts, pace).await.unwrap_or_default();
            start = found.first().copied().unwrap_or(start);
        }
        levels
    }

    /// Gives a node new links to some of its neighbours, and these links to it.
    pub(super) async fn connect(&mut self, id: u32, levels: Vec<Vec<Near>>, pace: &Pace<'_>) {
        for (level, found) in levels.iter().enumerate() {
            let mut links = Vec::new();
            self.choose(found, &mut links, self.options.m, pace).await;
            self.set_links(id, level, &links);
            for other in links {
                self.add_link(other, id, level, pace).await;
            }
        }
    }
}
