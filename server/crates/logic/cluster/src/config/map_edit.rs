//! Derives a slot map from another one, in one pass over its runs.

use std::collections::BTreeMap;

use carousel_protocol::{SlotId, SlotMap, SlotRun};

/// Collects the changes of one config entry. Making each of them in the sorted list would cost their square.
pub(super) struct MapEdit<'a> {
    old: &'a SlotMap,
    new_runs: Vec<SlotRun>,
    /// The changed slots, with their index in `new_runs`.
    changed: BTreeMap<SlotId, usize>,
}

impl<'a> MapEdit<'a> {
    pub(super) fn new(old: &'a SlotMap) -> Self {
        Self { old, new_runs: Vec::new(), changed: BTreeMap::new() }
    }

    /// Gives `new` those of its slots whose present run passes `fits`. Returns their number.
    pub(super) fn replace(&mut self, new: SlotRun, fits: impl Fn(&SlotRun) -> bool) -> u16 {
        let mut count = 0;
        for slot in new.slots() {
            let present = self.changed.get(&slot).map(|index| &self.new_runs[*index]);
            if present.or_else(|| self.old.run_of(slot)).is_some_and(&fits) {
                self.changed.insert(slot, self.new_runs.len());
                count += 1;
            }
        }
        self.new_runs.push(new);
        count
    }

    pub(super) fn into_map(self) -> SlotMap {
        let mut runs = Vec::with_capacity(self.old.runs().len() + 2 * self.new_runs.len());
        let mut changed = self.changed.iter().map(|(slot, index)| (slot.get(), *index)).peekable();
        for old in self.old.runs() {
            let mut next = old.first.get();
            let end = old.last.get() + 1;
            while let Some((first, index)) = changed.next_if(|(slot, _)| *slot < end) {
                runs.extend(part_of(old, next, first));
                next = first + 1;
                while next < end && changed.next_if_eq(&(next, index)).is_some() {
                    next += 1;
                }
                runs.extend(part_of(&self.new_runs[index], first, next));
            }
            runs.extend(part_of(old, next, end));
        }
        SlotMap::new(runs)
    }
}

/// The part of `targets` whose set is not the present one.
pub(super) fn outstanding(present: &SlotMap, targets: &SlotMap) -> SlotMap {
    let mut left = Vec::new();
    for target in targets.runs() {
        let later = &present.runs()[present.runs().partition_point(|run| run.last < target.first)..];
        let overlapping = later.iter().take_while(|run| run.first <= target.last);
        let mut next = target.first.get();
        for reached in overlapping.filter(|run| run.replicas == target.replicas) {
            left.extend(part_of(target, next, reached.first.get()));
            next = reached.last.get() + 1;
        }
        left.extend(part_of(target, next, target.last.get() + 1));
    }
    SlotMap::new(left)
}

/// The slots `first..end` of a run, unless that range is empty.
fn part_of(run: &SlotRun, first: u16, end: u16) -> Option<SlotRun> {
    let slot = |number| SlotId::new(number).expect("it lies within a run");
    (first < end).then(|| SlotRun { first: slot(first), last: slot(end - 1), ..run.clone() })
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Epoch;

    use super::*;
    use crate::config::testing::{node, slot};

    fn run(first: u16, last: u16, primary: u8) -> SlotRun {
        let replicas = vec![node(primary)];
        SlotRun { first: slot(first), last: slot(last), replicas, epoch: Epoch(1), recovering: false }
    }

    #[test]
    fn every_pair_of_changes_gives_the_same_map_as_changing_slot_by_slot() {
        let old = SlotMap::new(vec![run(0, 2, 1), run(3, 3, 2), run(4, 6, 3)]);
        let ranges = || (0..7).flat_map(|first| (first..7).map(move |last| (first, last)));
        let fits = |run: &SlotRun| run.primary() != node(2);
        for (a, b) in ranges().flat_map(|a| ranges().map(move |b| (a, b))) {
            let mut edit = MapEdit::new(&old);
            let mut expected = old.clone();
            for change in [run(a.0, a.1, 2), run(b.0, b.1, 3)] {
                let slots =
                    Vec::from_iter(change.slots().filter(|slot| fits(expected.run_of(*slot).unwrap())));
                for &slot in &slots {
                    expected.set(SlotRun { first: slot, last: slot, ..change.clone() });
                }
                assert_eq!(usize::from(edit.replace(change, fits)), slots.len());
            }
            assert_eq!(edit.into_map(), expected);

            let left = outstanding(&old, &expected);
            for slot in (0..7).map(slot) {
                let primary = |map: &SlotMap| map.run_of(slot).map(SlotRun::primary);
                assert_eq!(primary(&left), primary(&expected).filter(|node| Some(*node) != primary(&old)));
            }
        }
    }
}
