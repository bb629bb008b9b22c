//! The background work on a graph: new nodes are linked, and deleted ones are taken out.
//!
//! Links have no reverse index, so deleted nodes are collected. A *sweep* then visits every node, and replaces its links to
//! them by links to their neighbours, as in FreshDiskANN (Singh and others, 2021). After that nothing links to them.

use roaring::RoaringBitmap;

use super::Vectors;
use crate::pace::Pace;

/// A sweep begins when there is one deleted node for so many others.
const LINKED_PER_DELETED: u64 = 10;

pub(super) struct Sweep {
    /// The nodes that it takes out.
    dying: RoaringBitmap,
    next: u32,
    /// The highest of the other nodes so far.
    highest: Option<u32>,
}

impl Sweep {
    pub(super) fn dying(&self) -> u64 {
        self.dying.len()
    }
}

impl Vectors {
    pub(crate) fn has_work(&self) -> bool {
        !self.unlinked.is_empty() || self.sweep.is_some() || self.needs_sweep()
    }

    fn needs_sweep(&self) -> bool {
        !self.deleted.is_empty() && self.deleted.len() * LINKED_PER_DELETED >= self.linked
    }

    /// Links or repairs about one node.
    pub(crate) async fn work(&mut self, pace: &Pace<'_>) {
        if self.deleted.len() > self.linked {
            return self.unlink_all(pace).await;
        }
        if self.sweep.is_none() && self.needs_sweep() {
            self.sweep = Some(Sweep { dying: std::mem::take(&mut self.deleted), next: 0, highest: None });
        }
        // The sweep comes first, so that it ends also while keys change faster than nodes are linked.
        if let Some(mut sweep) = self.sweep.take() {
            self.sweep = self.sweep_one(&mut sweep, pace).await.then_some(sweep);
        } else if let Some(doc) = self.unlinked.min() {
            self.link(doc, pace).await;
        }
    }

    /// Gives the graph up, because too little of it is left to repair.
    async fn unlink_all(&mut self, pace: &Pace<'_>) {
        for id in 0..self.nodes.len() {
            let links = std::mem::take(&mut self.nodes[id].links);
            self.bytes -= size_of_val(&*links);
            match self.nodes[id].doc {
                Some(doc) => _ = self.unlinked.insert(doc),
                None if !links.is_empty() => self.release(id),
                None => {}
            }
            pace.work(100).await;
        }
        self.deleted_bytes = 0;
        for (id, twins) in std::mem::take(&mut self.twins) {
            for doc in twins {
                self.add(doc, self.nodes[id].vector.clone());
                pace.work(self.distance_ns()).await;
            }
        }
        self.entry = None;
        self.linked = 0;
        self.deleted = RoaringBitmap::new();
        self.sweep = None;
    }

    /// Returns whether more is left.
    async fn sweep_one(&mut self, sweep: &mut Sweep, pace: &Pace<'_>) -> bool {
        pace.work(100).await;
        let id = sweep.next;
        if id < self.nodes.len() {
            sweep.next += 1;
            if !self.nodes[id].links.is_empty() && !sweep.dying.contains(id) {
                self.repair(id, &sweep.dying, pace).await;
                sweep.highest = sweep.highest.into_iter().chain([id]).max_by_key(|id| self.level_of(*id));
            }
            return true;
        }
        if self.entry.is_some_and(|entry| sweep.dying.contains(entry)) {
            self.entry = sweep.highest;
        }
        let Some(last) = sweep.dying.max() else { return false };
        sweep.dying.remove(last);
        self.deleted_bytes -= self.nodes[last].bytes();
        self.release(last);
        true
    }

    async fn repair(&mut self, id: u32, dying: &RoaringBitmap, pace: &Pace<'_>) {
        let is_live = self.nodes[id].doc.is_some();
        for level in 0..=self.level_of(id) {
            let (lost, mut links): (Vec<u32>, Vec<u32>) =
                self.links(id, level).iter().partition(|to| dying.contains(**to));
            pace.work(20 * links.len()).await;
            if lost.is_empty() {
                continue;
            }
            let mut others: Vec<_> = lost.iter().flat_map(|gone| self.links(*gone, level)).copied().collect();
            others.sort_unstable();
            others.dedup();
            others.retain(|other| *other != id && self.nodes[*other].doc.is_some() && !links.contains(other));
            let mut candidates = Vec::new();
            let kept = links.len();
            for some in others.chunks(64) {
                candidates.extend(self.near(&self.nodes[id].vector, some.iter().copied()));
                pace.work(some.len() * self.distance_ns()).await;
            }
            candidates.sort_unstable();
            self.choose(&candidates, &mut links, kept + lost.len(), pace).await;
            self.set_links(id, level, &links);
            // The node has probably lost the links from its old neighbours too.
            for other in links.drain(kept..).filter(|_| is_live) {
                self.add_link(other, id, level, pace).await;
            }
        }
        if is_live && self.links(id, 0).len() < 2 {
            let levels = self.neighbours(id, pace).await;
            self.connect(id, levels, pace).await;
        }
    }
}
