//! The vectors of one attribute.
//!
//! A change of a key only adds a node or marks one as deleted, which is quick. A query scans the nodes that are not in the
//! graph yet, and walks through the deleted ones. Background steps link the former and unlink the latter.

mod distance;
mod graph;
mod options;
mod repair;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use carousel_store::prefetch;
use roaring::RoaringBitmap;

pub(crate) use self::distance::Near;
use self::distance::Space;
pub(crate) use self::options::{Metric, VectorOptions};
use self::repair::Sweep;
use crate::column::Column;
use crate::error::Result;
use crate::order::Least;
use crate::pace::Pace;

/// What a walk costs for each of its `ef` results, in vectors of a scan.
const WALK_COST: u64 = 24;
/// A scan finds so many nodes at once, so that it can load their vectors ahead.
const SCAN_BATCH: usize = 64;

pub(crate) struct Vectors {
    options: VectorOptions,
    space: Space,
    nodes: Column<Node>,
    free: Vec<u32>,
    node_of_doc: Column<Option<u32>>,
    /// The documents whose nodes are not in the graph yet.
    unlinked: RoaringBitmap,
    /// The further documents of nodes. Nodes with equal vectors could not all be reached.
    twins: BTreeMap<u32, RoaringBitmap>,
    /// A node on the highest level.
    entry: Option<u32>,
    /// The nodes in the graph that have a document.
    linked: u64,
    /// The nodes in the graph that have none, and wait for the next sweep.
    deleted: RoaringBitmap,
    sweep: Option<Sweep>,
    /// How many levels have been drawn.
    draws: u64,
    bytes: usize,
    /// Of those, the bytes of deleted nodes.
    deleted_bytes: usize,
}

#[derive(Default)]
struct Node {
    vector: Box<[f32]>,
    /// For each level from the lowest: the number of links, and room for them. Empty outside the graph.
    links: Box<[u32]>,
    doc: Option<u32>,
}

/// What a query asks for.
#[derive(Clone, Copy)]
pub(crate) struct Probe<'a> {
    pub(crate) vector: &'a [f32],
    /// `None` for an exact answer.
    pub(crate) ef: Option<usize>,
}

impl Vectors {
    pub(crate) fn new(options: VectorOptions) -> Self {
        Self {
            options,
            space: Space::new(options.metric),
            nodes: Column::default(),
            free: Vec::new(),
            node_of_doc: Column::default(),
            unlinked: RoaringBitmap::new(),
            twins: BTreeMap::new(),
            entry: None,
            linked: 0,
            deleted: RoaringBitmap::new(),
            sweep: None,
            draws: 0,
            bytes: 0,
            deleted_bytes: 0,
        }
    }

    /// Deleted nodes do not count, because evicting more keys would not free them sooner.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes - self.deleted_bytes
    }

    pub(crate) fn unlinked(&self) -> &RoaringBitmap {
        &self.unlinked
    }

    #[inline]
    fn node_of(&self, doc: u32) -> Option<&Node> {
        Some(&self.nodes[(*self.node_of_doc.get(doc)?)?])
    }

    pub(crate) fn of(&self, doc: u32) -> Option<&[f32]> {
        self.node_of(doc).map(|node| &*node.vector)
    }

    pub(crate) fn distance(&self, doc: u32, vector: &[f32]) -> Option<f32> {
        self.of(doc).map(|own| self.space.distance(vector, own))
    }

    /// Replaces or removes a document's vector.
    pub(crate) fn set(&mut self, doc: u32, vector: Option<Box<[f32]>>) {
        if self.of(doc) == vector.as_deref() {
            return;
        }
        if let Some(old) = self.node_of_doc[doc].take() {
            self.unlinked.remove(doc);
            self.take_from(old, doc);
        }
        vector.into_iter().for_each(|vector| self.add(doc, vector));
    }

    /// Gives a document a node outside the graph.
    fn add(&mut self, doc: u32, vector: Box<[f32]>) {
        let id = self.free.pop().unwrap_or(self.nodes.len());
        self.nodes[id] = Node { vector, links: Box::default(), doc: Some(doc) };
        self.node_of_doc[doc] = Some(id);
        self.bytes += self.nodes[id].bytes();
        self.unlinked.extend(self.options.has_graph.then_some(doc));
    }

    /// Takes a document from its node.
    fn take_from(&mut self, id: u32, doc: u32) {
        let node = &mut self.nodes[id];
        if let Some(twins) = self.twins.get_mut(&id) {
            if !twins.remove(doc) {
                node.doc = twins.min();
                twins.remove_smallest(1);
            }
            if twins.is_empty() {
                self.twins.remove(&id);
            }
        } else if node.links.is_empty() {
            self.release(id);
        } else {
            (node.doc, self.linked) = (None, self.linked - 1);
            self.deleted.insert(id);
            self.deleted_bytes += node.bytes();
        }
    }

    /// The documents of a node that are in `within`.
    #[inline]
    fn docs_of(&self, id: u32, within: &RoaringBitmap) -> impl Iterator<Item = u32> {
        let twins = self.twins.get(&id).map(|twins| twins & within);
        self.nodes[id].doc.filter(|doc| within.contains(*doc)).into_iter().chain(twins.into_iter().flatten())
    }

    fn release(&mut self, id: u32) {
        self.bytes -= std::mem::take(&mut self.nodes[id]).bytes();
        self.free.push(id);
    }

    /// The estimated time for one distance to a vector that is not in the cache.
    fn distance_ns(&self) -> usize {
        20 + self.options.dimensions / 4
    }

    /// The `count` documents of `within` that are nearest, and up to `spare` more. The nearest comes first.
    pub(crate) async fn nearest(
        &self,
        probe: Probe<'_>,
        (count, spare): (usize, usize),
        within: &RoaringBitmap,
        pace: &Pace<'_>,
    ) -> Result<Vec<Near>> {
        let (mut least, ef) = (Least::new(count + spare), probe.ef.map(|ef| ef.max(count)));
        let rest = match self.walk(Probe { ef, ..probe }, within, pace).await? {
            Some(found) if found.len() >= count => {
                found.into_iter().for_each(|near| _ = least.push(near));
                Some(&self.unlinked & within)
            }
            _ => None,
        };
        self.scan(probe.vector, rest.as_ref().unwrap_or(within), |near| _ = least.push(near), pace).await?;
        least.into_sorted(pace).await
    }

    /// The documents of `within` that are no farther than `radius`.
    pub(crate) async fn in_range(
        &self,
        mut probe: Probe<'_>,
        (radius, epsilon): (f32, f64),
        within: &RoaringBitmap,
        pace: &Pace<'_>,
    ) -> Result<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        let mut note = |near: Near| _ = near.distance() <= radius && found.insert(near.id());
        let rest = loop {
            let Some(nearest) = self.walk(probe, within, pace).await? else { break None };
            // A walk misses some of its farthest results, so half of them must lie beyond the radius.
            let middle = probe.ef.and_then(|ef| nearest.get(ef / 2));
            if middle.is_some_and(|near| f64::from(near.distance()) > f64::from(radius) * (1.0 + epsilon)) {
                nearest.into_iter().for_each(&mut note);
                break Some(&self.unlinked & within);
            }
            probe.ef = middle.and(probe.ef).map(|ef| 4 * ef);
        };
        self.scan(probe.vector, rest.as_ref().unwrap_or(within), note, pace).await?;
        Ok(found)
    }

    /// The nearest documents of `within` that are in the graph. `None` if a scan is cheaper.
    async fn walk(
        &self,
        probe: Probe<'_>,
        within: &RoaringBitmap,
        pace: &Pace<'_>,
    ) -> Result<Option<Vec<Near>>> {
        let Some((ef, entry)) = probe.ef.zip(self.entry) else { return Ok(None) };
        // With a filter that passes one node in n, a walk visits n times as many.
        let eligible = within.len() - within.intersection_len(&self.unlinked);
        let nodes = self.linked + self.deleted.len() + self.sweep.as_ref().map_or(0, Sweep::dying);
        if u128::from(eligible).pow(2) <= u128::from(WALK_COST * ef as u64) * u128::from(nodes) {
            return Ok(None);
        }
        let start = self.descend(probe.vector, entry, 0, pace).await;
        let accepts = |id, node: &Node| {
            node.doc.is_some_and(|doc| within.contains(doc))
                || self.twins.get(&id).is_some_and(|twins| !twins.is_disjoint(within))
        };
        let found = self.search(probe.vector, (start, 0), (ef, eligible as usize), accepts, pace).await;
        pace.check()?;
        let docs =
            |near: Near| self.docs_of(near.id(), within).map(move |doc| Near::new(near.distance(), doc));
        Ok(found.map(|found| found.into_iter().flat_map(docs).take(ef).collect()))
    }

    async fn scan(
        &self,
        vector: &[f32],
        docs: &RoaringBitmap,
        mut note: impl FnMut(Near),
        pace: &Pace<'_>,
    ) -> Result<()> {
        let (mut docs, mut batch) = (docs.iter(), Vec::new());
        while docs.len() > 0 {
            batch.clear();
            batch.extend(docs.by_ref().take(SCAN_BATCH).filter_map(|doc| Some((doc, self.of(doc)?))));
            // They mostly lie in this order, which the processor's own prefetching follows best.
            batch.iter().for_each(|(_, other)| prefetch(other.as_ptr()));
            batch.iter().for_each(|(doc, other)| note(Near::new(self.space.distance(vector, other), *doc)));
            pace.spend(SCAN_BATCH * self.distance_ns()).await?;
        }
        Ok(())
    }

    /// Computes the distances to a batch of scattered vectors, four at a time.
    #[inline]
    fn measure(&self, vector: &[f32], batch: &[(u32, &[f32])], mut note: impl FnMut(Near)) {
        batch.iter().for_each(|(_, other)| prefetch(other.as_ptr()));
        for group in batch.chunks(4) {
            let others: [_; 4] = std::array::from_fn(|at| group.get(at).map_or(vector, |(_, other)| other));
            group
                .iter()
                .zip(self.space.distances(vector, others))
                .for_each(|((id, _), distance)| note(Near::new(distance, *id)));
        }
    }
}

impl Node {
    fn bytes(&self) -> usize {
        size_of::<Self>() + size_of::<Option<u32>>() + size_of_val(&*self.vector) + size_of_val(&*self.links)
    }
}
