//! A list of any length: short runs of packed items.
//!
//! A [`Run`] is up to 8 KiB of items in one allocation, with room to grow at both ends, and up to 128 neighbouring
//! runs are a [`Group`]. The groups stand in one array that counts the items of each. So an index is found by
//! adding up some thousand counts at worst, even in a list of fifty million items, and no change moves more than a
//! run's bytes, a group's runs or the array of groups. What lies within one run is changed there; all other changes
//! first cut runs in two where they begin and end, and then join neighbours that have become small.
//!
//! Items of a run are found from its first one on, since packed items have no length behind them. Taking items off
//! a list's end would walk the last run each time, so the lengths of its last items are kept aside.
//!
//! Runs away from both ends may be [compressed](compression).

mod compression;
mod group;
mod iter;
mod read;
mod run;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::ops::Range;

use super::graveyard::{Grave, bury, cost_of, count_made};
use super::list::compression::{Census, Reshaping, Rule};
use super::list::group::{GROUP_RUNS_MAX, Group, deque_bytes, shrink};
pub use super::list::iter::ListIter;
use super::list::run::{RUN_BYTES_MAX, Run, first_item_len};
use crate::fitting::array_bytes;
use crate::packed::{Packed, item_bytes_max};
use crate::{Defrag, Packing};

/// Neighbouring runs that together have no more bytes become one. Below a full run, or the next insertion would cut
/// it again.
const JOINED_BYTES_MAX: usize = RUN_BYTES_MAX / 4 * 3;
/// A run with fewer bytes left tries to join a neighbour.
const SMALL_RUN_BYTES: usize = RUN_BYTES_MAX / 4;
/// Neighbouring groups that together have no more runs become one.
const JOINED_GROUP_RUNS_MAX: usize = GROUP_RUNS_MAX / 2;

/// Most lengths of last items that are kept, and how many are collected when there are none.
const LAST_LENS_MAX: usize = 64;
const LAST_LENS: usize = LAST_LENS_MAX / 2;

/// A list that is too long for one packed run.
#[derive(Default)]
pub struct List {
    groups: VecDeque<Group>,
    len: usize,
    /// Heap bytes of the groups.
    groups_bytes: usize,
    /// Encoded lengths of the last items of the last run, at least one unless the list is empty.
    last_lens: Vec<u32>,
    census: Census,
    /// The group and the index of the run that the last edit in the middle has left plain.
    edited: Option<(usize, usize)>,
}

impl Drop for List {
    fn drop(&mut self) {
        let len = self.len;
        bury(self, len, Grave::List);
    }
}

/// Where an item is: its group, its run there, its index in the run.
#[derive(Clone, Copy)]
struct Place {
    group: usize,
    run: usize,
    item: usize,
}

/// Adds the length of a new last item, and forgets the earliest if there are too many.
#[inline]
fn keep_last_len(last_lens: &mut Vec<u32>, len: usize) {
    if last_lens.len() == LAST_LENS_MAX {
        last_lens.drain(..LAST_LENS_MAX - LAST_LENS);
    }
    last_lens.push(u32::try_from(len).expect("an item is below 4 GiB"));
}

impl List {
    /// An empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// A list of these items.
    pub(crate) fn from_packed(items: Packed<'_>, packing: &Packing) -> Self {
        let mut list = Self::new();
        if items.bytes().len() <= RUN_BYTES_MAX && !items.is_empty() {
            list.insert_runs(0, 0, vec![Run::of(items)]);
            list.know_last();
        } else {
            items.iter().for_each(|item| list.push(item.as_bytes(), packing));
        }
        list
    }

    /// A copy with the same runs. Those that are compressed stay so.
    pub(crate) fn duplicate(&self) -> Self {
        let mut list = Self::new();
        for group in &self.groups {
            let mut copy = Group::default();
            for run in group.runs() {
                count_made();
                copy.push(run.duplicate());
            }
            list.groups_bytes += copy.heap_bytes();
            list.groups.push_back(copy);
        }
        list.len = self.len;
        list.last_lens.clone_from(&self.last_lens);
        list.census = self.census;
        list.edited = self.edited;
        list
    }

    /// Number of items.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes taken from the allocator, without the list itself.
    pub fn used_bytes(&self) -> usize {
        self.groups_bytes + deque_bytes(&self.groups) + array_bytes(&self.last_lens)
    }

    /// Puts items, which may be none, in the place of the `removed` ones from an index on.
    ///
    /// # Panics
    /// Where there are fewer to remove.
    pub fn splice<'i>(
        &mut self,
        index: usize,
        removed: usize,
        items: impl IntoIterator<Item = &'i [u8]>,
        packing: &Packing,
    ) {
        assert!(index <= self.len && removed <= self.len - index, "within the list");
        if index == self.len {
            return self.push_all(items.into_iter(), packing);
        }
        let mut items = items.into_iter().peekable();
        let first = items.next();
        if let (0, 0, Some(only), None) = (index, removed, first, items.peek()) {
            return self.push_front(only, packing);
        }
        let runs = runs_of(first.into_iter().chain(items), packing);
        if runs.is_empty() && removed == 0 {
            return;
        }
        if !self.splice_within_run(index, removed, &runs, packing) {
            self.splice_runs(index, removed, runs, packing);
        }
        if self.len == 0 {
            *self = Self::new();
        }
    }

    /// Puts an item before the first, of which there is one: what most `LPUSH` come to.
    fn push_front(&mut self, text: &[u8], packing: &Packing) {
        if self.groups[0].runs()[0].has_room(item_bytes_max(text.len())) {
            self.change_run(0, 0, |run| run.push_front(text));
        } else {
            self.splice_runs(0, 0, runs_of([text], packing), packing);
        }
    }

    /// Appends items, with one change per run.
    fn push_all<'i>(&mut self, items: impl Iterator<Item = &'i [u8]>, packing: &Packing) {
        let mut items = items.peekable();
        while let Some(text) = items.next() {
            self.push(text, packing);
            let Some((group, run)) = items.peek().and_then(|_| self.last_run()) else { break };
            let mut last_lens = std::mem::take(&mut self.last_lens);
            self.change_run(group, run, |run| {
                while let Some(text) = items.next_if(|text| run.has_room(item_bytes_max(text.len()))) {
                    let before = run.bytes().len();
                    run.push(text);
                    keep_last_len(&mut last_lens, run.bytes().len() - before);
                }
            });
            self.last_lens = last_lens;
        }
    }

    /// Appends an item.
    fn push(&mut self, text: &[u8], packing: &Packing) {
        let place = self
            .last_run()
            .filter(|&(group, run)| self.groups[group].runs()[run].has_room(item_bytes_max(text.len())));
        let item_len = match place {
            Some((group, run)) => self.change_run(group, run, |run| {
                let before = run.bytes().len();
                run.push(text);
                run.bytes().len() - before
            }),
            None => {
                // The last run will not be appended to again.
                if let Some((group, run)) = self.last_run() {
                    self.change_run(group, run, Run::fit);
                }
                self.last_lens.clear();
                let mut run = Run::default();
                run.push(text);
                let item_len = run.bytes().len();
                self.compress_edited(packing);
                self.insert_runs(self.groups.len(), 0, vec![run]);
                self.follow_reshaping(Reshaping { items: self.len - 1..self.len, added_runs: 1 }, packing);
                item_len
            }
        };
        keep_last_len(&mut self.last_lens, item_len);
    }

    /// Does a [`Self::splice`] that touches one run only and leaves something of it, within its bound; returns
    /// whether it is such a one.
    fn splice_within_run(&mut self, index: usize, removed: usize, runs: &[Run], packing: &Packing) -> bool {
        let Place { group, run: at, item } = self.locate(index);
        let run = &self.groups[group].runs()[at];
        let added = match runs {
            [] => Packed::default(),
            [one] => one.items(),
            [_, _, ..] => return false,
        };
        if removed > run.len() - item || (removed == run.len() && added.is_empty()) {
            return false;
        }
        self.expand_run(group, at);
        let run = self.run(group, at);
        let is_last = self.last_run() == Some((group, at));
        let behind = run.len() - item - removed;
        let bytes = self.bytes_within(run, item, removed, is_last);
        if run.bytes().len() - bytes.len() + added.bytes().len() > RUN_BYTES_MAX {
            return false;
        }
        let left = self.change_run(group, at, |run| {
            run.replace(bytes, removed, added);
            run.bytes().len()
        });
        if is_last {
            self.change_last_lens(removed, added, behind);
        }
        if removed > 0 && left < SMALL_RUN_BYTES && self.join_neighbours(group, at, packing) {
            self.follow_reshaping(Reshaping { items: index..index + added.len(), added_runs: 0 }, packing);
        } else if !is_last && (group, at) != (0, 0) {
            self.remember_edit(group, at, packing);
        }
        true
    }

    /// Joins a small run with its neighbours, where they are small too. Returns whether any was.
    fn join_neighbours(&mut self, group: usize, run: usize, packing: &Packing) -> bool {
        let next = self.next_run(group, run);
        let has_joined_next = next.is_some_and(|next| self.join_runs((group, run), next, packing));
        let before = self.run_before(group, run);
        let has_joined_before = before.is_some_and(|before| self.join_runs(before, (group, run), packing));
        let has_joined = has_joined_next || has_joined_before;
        if has_joined {
            self.join_groups(group.min(self.groups.len() - 1));
        }
        has_joined
    }

    /// The bytes of so many items of a run from an index on.
    fn bytes_within(&self, run: &Run, item: usize, count: usize, is_last_run: bool) -> Range<usize> {
        let items = run.items();
        let last = &self.last_lens;
        let to_end = run.len() - item;
        if is_last_run && count == to_end && count <= last.len() {
            let taken: u32 = last[last.len() - count..].iter().sum();
            return run.bytes().len() - taken as usize..run.bytes().len();
        }
        if count == to_end { items.offset_of(item)..run.bytes().len() } else { items.range_of(item, count) }
    }

    /// Does any [`Self::splice`] but one at the end.
    fn splice_runs(&mut self, index: usize, removed: usize, runs: Vec<Run>, packing: &Packing) {
        let added: usize = runs.iter().map(Run::len).sum();
        // The cut may add one more.
        let added_runs = runs.len() + 1;
        self.compress_edited(packing);
        let (group, run) = self.cut(index);
        let (group, run) = self.remove_runs(group, run, removed);
        self.insert_runs(group, run, runs);
        // First the later place: joining there moves none that comes before.
        self.settle(index + added, packing);
        self.settle(index, packing);
        self.follow_reshaping(Reshaping { items: index..index + added, added_runs }, packing);
        self.know_last();
    }

    /// Makes the item of an index the first of its run, and returns that.
    fn cut(&mut self, index: usize) -> (usize, usize) {
        let Place { group, run, item } = self.locate(index);
        if item == 0 {
            return (group, run);
        }
        self.expand_run(group, run);
        let tail = self.change_run(group, run, |run| run.split_off(item));
        self.insert_runs(group, run + 1, vec![tail]);
        self.next_run(group, run).expect("just inserted")
    }

    /// Removes so many items from the start of a run on; returns the place where they were.
    fn remove_runs(&mut self, mut group: usize, mut run: usize, mut count: usize) -> (usize, usize) {
        while count > 0 {
            if run == 0 && self.groups[group].len() <= count {
                let removed = self.remove_group(group);
                count -= removed.len();
                self.census.subtract_group(&removed);
                drop(Self::of_group(removed)); // in steps
                continue;
            }
            let len = self.groups[group].runs()[run].len();
            let runs = self.groups[group].runs().len();
            if len <= count {
                let removed = self.change_group(group, |group| group.take(run));
                self.census.subtract(&removed);
                count -= len;
                if run + 1 == runs {
                    (group, run) = (group + 1, 0);
                }
            } else {
                self.expand_run(group, run);
                self.change_run(group, run, |run| {
                    let bytes = run.items().range_of(0, count);
                    run.replace(bytes, count, Packed::default());
                });
                count = 0;
            }
        }
        (group, run)
    }

    /// Inserts runs before the one at that place, or at the end.
    fn insert_runs(&mut self, group: usize, run: usize, runs: Vec<Run>) {
        let (mut group, mut run) = (group, run);
        if runs.is_empty() {
            return;
        }
        for run in &runs {
            count_made();
            self.census.add(run);
        }
        if group == self.groups.len() {
            if group == 0 {
                self.insert_group(0, Group::default());
            }
            group = self.groups.len() - 1;
            run = self.groups[group].runs().len();
        }
        if self.groups[group].runs().len() + runs.len() <= GROUP_RUNS_MAX {
            self.change_group(group, |group| {
                runs.into_iter().enumerate().for_each(|(i, one)| group.insert(run + i, one));
            });
            return;
        }
        let tail = self.change_group(group, |group| group.split_off(run));
        for one in runs {
            if self.groups[group].runs().len() == GROUP_RUNS_MAX {
                group += 1;
                self.insert_group(group, Group::default());
            }
            self.change_group(group, |group| group.push(one));
        }
        if tail.len() > 0 {
            self.insert_group(group + 1, tail);
        }
    }

    /// Joins what has become small around the runs' boundary at an index, or gives back the room in them.
    fn settle(&mut self, index: usize, packing: &Packing) {
        if self.len == 0 {
            return;
        }
        let place = self.locate(index.min(self.len - 1));
        let group = place.group;
        let run = place.run;
        if place.item == 0
            && let Some(before) = self.run_before(group, run)
            && !self.join_runs(before, (group, run), packing)
        {
            self.convert_run(before.0, before.1, Run::fit_any);
            self.convert_run(group, run, Run::fit_any);
        }
        self.join_groups(group.min(self.groups.len() - 1));
    }

    /// Makes a run and the next one into one where they are small; returns whether they were.
    fn join_runs(&mut self, one: (usize, usize), next: (usize, usize), packing: &Packing) -> bool {
        let bytes_of = |(group, run): (usize, usize)| self.run(group, run).item_bytes();
        if bytes_of(one) + bytes_of(next) > JOINED_BYTES_MAX {
            return false;
        }
        self.compress_edited(packing);
        self.expand_run(one.0, one.1);
        self.expand_run(next.0, next.1);
        let next = if self.groups[next.0].runs().len() == 1 {
            self.remove_group(next.0).take(0)
        } else {
            self.change_group(next.0, |group| group.take(next.1))
        };
        self.census.subtract(&next);
        self.change_run(one.0, one.1, |run| run.append(&next));
        true
    }

    /// Makes a group one with its neighbours where they are small.
    fn join_groups(&mut self, group: usize) {
        for one in [Some(group), group.checked_sub(1)].into_iter().flatten() {
            let runs =
                |group: usize| self.groups.get(group).map_or(GROUP_RUNS_MAX, |group| group.runs().len());
            if runs(one) + runs(one + 1) <= JOINED_GROUP_RUNS_MAX {
                let next = self.remove_group(one + 1);
                self.change_group(one, |group| group.append(next));
            }
        }
    }

    /// Where the item of an index is, looked for from the nearer end.
    fn locate(&self, index: usize) -> Place {
        assert!(index < self.len, "within the list");
        let (group, rest) = seek(self.groups.iter().map(Group::len), self.len, index);
        let found = &self.groups[group];
        let (run, item) = seek(found.runs().iter().map(Run::len), found.len(), rest);
        Place { group, run, item }
    }

    #[inline]
    fn run(&self, group: usize, run: usize) -> &Run {
        &self.groups[group].runs()[run]
    }

    fn last_run(&self) -> Option<(usize, usize)> {
        let group = self.groups.len().checked_sub(1)?;
        Some((group, self.groups[group].runs().len() - 1))
    }

    fn next_run(&self, group: usize, run: usize) -> Option<(usize, usize)> {
        if run + 1 < self.groups[group].runs().len() {
            return Some((group, run + 1));
        }
        (group + 1 < self.groups.len()).then_some((group + 1, 0))
    }

    fn run_before(&self, group: usize, run: usize) -> Option<(usize, usize)> {
        if run > 0 {
            return Some((group, run - 1));
        }
        let group = group.checked_sub(1)?;
        Some((group, self.groups[group].runs().len() - 1))
    }

    /// Changes a group and keeps the sums right.
    fn change_group<R>(&mut self, at: usize, change: impl FnOnce(&mut Group) -> R) -> R {
        let group = &mut self.groups[at];
        self.len -= group.len();
        self.groups_bytes -= group.heap_bytes();
        let result = change(group);
        self.len += group.len();
        self.groups_bytes += group.heap_bytes();
        result
    }

    fn change_run<R>(&mut self, group: usize, run: usize, change: impl FnOnce(&mut Run) -> R) -> R {
        self.change_group(group, |group| group.change(run, change))
    }

    fn insert_group(&mut self, at: usize, group: Group) {
        self.len += group.len();
        self.groups_bytes += group.heap_bytes();
        self.groups.insert(at, group);
    }

    /// A list to be dropped.
    fn of_group(group: Group) -> Self {
        let mut list = Self::new();
        list.insert_group(0, group);
        list
    }

    /// The items, where they are one run.
    pub(super) fn only_run(&self) -> Option<Packed<'_>> {
        match self.groups.as_slices() {
            ([group], []) if group.runs().len() == 1 => Some(group.runs()[0].items()),
            _ => None,
        }
    }

    /// Number of runs.
    pub(super) fn pieces(&self) -> usize {
        self.groups.iter().map(|group| group.runs().len()).sum()
    }

    /// Frees groups until a budget of runs is spent, at least one; returns how many runs. The list is of no other use any
    /// more, and has none when all are gone.
    pub(super) fn take_apart(&mut self, budget: &mut usize) -> usize {
        let mut freed = 0;
        while let Some(group) = self.groups.pop_front() {
            self.len -= group.len();
            freed += group.runs().len();
            *budget = budget.saturating_sub(group.runs().len() + cost_of(group.heap_bytes()));
            if *budget == 0 {
                break;
            }
        }
        freed
    }

    fn remove_group(&mut self, at: usize) -> Group {
        let group = self.groups.remove(at).expect("a group of the list");
        self.len -= group.len();
        self.groups_bytes -= group.heap_bytes();
        shrink(&mut self.groups);
        group
    }

    /// Follows a change within the last run: so many items were removed and these added, with `behind` items behind.
    fn change_last_lens(&mut self, removed: usize, added: Packed<'_>, behind: usize) {
        let known = self.last_lens.len();
        if behind > 0 {
            // Those behind are what they were.
            self.last_lens.drain(..known - known.min(behind));
            return;
        }
        self.last_lens.truncate(known - known.min(removed));
        if !added.is_empty() || self.last_lens.is_empty() {
            self.know_last();
        }
    }

    /// Collects the lengths of the last items by walking their run.
    fn know_last(&mut self) {
        self.last_lens.clear();
        let Some((group, run)) = self.last_run() else { return };
        let run = &self.groups[group].runs()[run];
        let count = run.len().min(LAST_LENS);
        let mut rest = &run.bytes()[run.items().offset_of(run.len() - count)..];
        for _ in 0..count {
            let len = first_item_len(rest);
            rest = &rest[len..];
            self.last_lens.push(u32::try_from(len).expect("an item is below 4 GiB"));
        }
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        step.deque(&mut self.groups);
        step.vec(&mut self.last_lens);
        step.each(self.groups.len(), |step, at| self.groups[at].defrag(step))
    }
}

/// In which of the parts, whose lengths are given, an index is, and the index within; from the nearer end.
fn seek(
    mut lens: impl DoubleEndedIterator<Item = usize> + ExactSizeIterator,
    len: usize,
    index: usize,
) -> (usize, usize) {
    if index < len / 2 {
        let mut rest = index;
        for (part, len) in lens.enumerate() {
            if rest < len {
                return (part, rest);
            }
            rest -= len;
        }
    } else {
        let mut part = lens.len();
        let mut start = len;
        while let Some(len) = lens.next_back() {
            part -= 1;
            start -= len;
            if index >= start {
                return (part, index - start);
            }
        }
    }
    unreachable!("the parts add up to the length");
}

/// Runs of these items. Those that will be inner runs are compressed as they are made.
fn runs_of<'i>(items: impl IntoIterator<Item = &'i [u8]>, packing: &Packing) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for text in items {
        if !runs.last().is_some_and(|run| run.has_room(item_bytes_max(text.len()))) {
            if let Some(full) = runs.last_mut() {
                full.fit();
            }
            runs.push(Run::default());
            if let Some(rule) = Rule::of(packing) {
                rule.compress_latest_inner(&mut runs);
            }
        }
        runs.last_mut().expect("pushed where there was none").push(text);
    }
    runs
}
