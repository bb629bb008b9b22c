//! Which slots get which set of a layout, so that the fewest copies are made: a transportation problem.
//!
//! It is solved by successive best paths. Only sets that share a node are linked. What remains has to be copied whole anyway.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::board::Piece;
use super::ring::NodeIndex;
use super::set::Set;

/// A copy that stays is worth as much as this many primaries that stay.
const COPY_WORTH: i32 = 8;

/// So many slots that have the set `from` get the set `to`.
#[derive(Clone, Copy)]
pub(super) struct Shipment {
    pub(super) from: Set,
    pub(super) to: Set,
    pub(super) slots: u32,
}

impl Shipment {
    pub(super) fn copies(&self) -> u32 {
        self.slots * self.to.members().filter(|&node| !self.from.has(node)).count() as u32
    }
}

/// The slots of one set, before or after the plan.
struct Group {
    set: Set,
    /// Slots that are not matched yet.
    left: u32,
    links: Vec<usize>,
}

struct Link {
    source: usize,
    target: usize,
    /// What each slot saves.
    worth: i32,
    slots: u32,
}

/// The best path to a group.
#[derive(Clone, Copy)]
struct Reach {
    worth: i32,
    /// The last link of the path. `None` at its start.
    link: Option<usize>,
}

struct Paths {
    to_sources: Vec<Option<Reach>>,
    to_targets: Vec<Option<Reach>>,
}

pub(super) struct Matching {
    sources: Vec<Group>,
    targets: Vec<Group>,
    links: Vec<Link>,
}

fn groups(pieces: &[Piece]) -> Vec<Group> {
    let mut slots = BTreeMap::<Set, u32>::new();
    pieces.iter().for_each(|piece| *slots.entry(piece.set).or_default() += u32::from(piece.len));
    slots.into_iter().map(|(set, left)| Group { set, left, links: Vec::new() }).collect()
}

impl Matching {
    /// Both lists cover all slots.
    pub(super) fn new(present: &[Piece], layout: &[Piece]) -> Self {
        let mut sources = groups(present);
        let mut targets = groups(layout);
        let mut targets_of = BTreeMap::<NodeIndex, Vec<usize>>::new();
        for (target, group) in targets.iter().enumerate() {
            group.set.members().for_each(|node| targets_of.entry(node).or_default().push(target));
        }
        let mut links = Vec::new();
        for (source, from) in sources.iter_mut().enumerate() {
            let related: BTreeSet<_> =
                from.set.members().filter_map(|node| targets_of.get(&node)).flatten().collect();
            for &target in related {
                let to = &mut targets[target];
                let shared = to.set.shared_with(&from.set) as i32;
                let worth = shared * COPY_WORTH + i32::from(from.set.primary() == to.set.primary());
                from.links.push(links.len());
                to.links.push(links.len());
                links.push(Link { source, target, worth, slots: 0 });
            }
        }
        Self { sources, targets, links }
    }

    /// The shipments of all slots, also of those that stay.
    pub(super) fn solve(mut self) -> Vec<Shipment> {
        loop {
            let paths = self.best_paths();
            let worth = |target: usize| paths.to_targets[target].map_or(0, |reach| reach.worth);
            let open: Vec<_> =
                (0..self.targets.len()).filter(|&target| self.targets[target].left > 0).collect();
            let Some(best) = open.iter().map(|&target| worth(target)).max().filter(|best| *best > 0) else {
                break;
            };
            for target in open.into_iter().filter(|&target| worth(target) == best) {
                self.augment(&paths, target);
            }
        }
        let shipment = |link: &Link| Shipment {
            from: self.sources[link.source].set,
            to: self.targets[link.target].set,
            slots: link.slots,
        };
        let mut shipments: Vec<_> = self.links.iter().filter(|link| link.slots > 0).map(shipment).collect();
        let mut target = 0;
        for from in &mut self.sources {
            while from.left > 0 {
                let to = &mut self.targets[target];
                let slots = from.left.min(to.left);
                if slots == 0 {
                    target += 1;
                    continue;
                }
                shipments.push(Shipment { from: from.set, to: to.set, slots });
                from.left -= slots;
                to.left -= slots;
            }
        }
        shipments
    }

    /// Bellman-Ford from the sources with unmatched slots. A path may undo a link that carries slots.
    fn best_paths(&self) -> Paths {
        let start = |from: &Group| (from.left > 0).then_some(Reach { worth: 0, link: None });
        let mut to_sources: Vec<_> = self.sources.iter().map(start).collect();
        let mut to_targets: Vec<Option<Reach>> = vec![None; self.targets.len()];
        let mut queue: VecDeque<_> =
            (0..to_sources.len()).filter(|&source| to_sources[source].is_some()).collect();
        let improve = |known: &mut Option<Reach>, worth: i32, link: usize| {
            let is_better = known.is_none_or(|known| known.worth < worth);
            if is_better {
                *known = Some(Reach { worth, link: Some(link) });
            }
            is_better
        };
        while let Some(source) = queue.pop_front() {
            let so_far = to_sources[source].map_or(0, |reach| reach.worth);
            for &forward in &self.sources[source].links {
                let target = self.links[forward].target;
                let worth = so_far + self.links[forward].worth;
                if !improve(&mut to_targets[target], worth, forward) {
                    continue;
                }
                for &back in &self.targets[target].links {
                    let link = &self.links[back];
                    if link.slots > 0 && improve(&mut to_sources[link.source], worth - link.worth, back) {
                        queue.push_back(link.source);
                    }
                }
            }
        }
        Paths { to_sources, to_targets }
    }

    /// Sends as many slots along the path to `end` as it still has room for.
    fn augment(&mut self, paths: &Paths, end: usize) {
        let mut forward = Vec::new();
        let mut back = Vec::new();
        let mut target = end;
        let start = loop {
            let link =
                paths.to_targets[target].and_then(|reach| reach.link).expect("a link leads to the target");
            forward.push(link);
            let source = self.links[link].source;
            let Some(link) = paths.to_sources[source].and_then(|reach| reach.link) else { break source };
            back.push(link);
            target = self.links[link].target;
        };
        let at_ends = self.sources[start].left.min(self.targets[end].left);
        let slots = back.iter().map(|&link| self.links[link].slots).fold(at_ends, u32::min);
        self.sources[start].left -= slots;
        self.targets[end].left -= slots;
        forward.iter().for_each(|&link| self.links[link].slots += slots);
        back.iter().for_each(|&link| self.links[link].slots -= slots);
    }
}
