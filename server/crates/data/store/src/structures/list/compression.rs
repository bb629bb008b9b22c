//! Which runs of a list are compressed.
//!
//! Some runs at each end stay plain: their number is the *depth*. The others are *inner* runs.
//!
//! 1. A push that adds a run compresses the run that has moved inwards. The growing end keeps one more plain run than the depth, so
//!    pushes and pops around the boundary of two runs compress and expand nothing.
//! 2. A pop that removes a run expands the run that has moved outwards. The first and the last run are always plain.
//! 3. An edit expands the runs that it touches, and compresses them again. An edit within one run leaves that to the next edit of
//!    another run, or `LREM` would compress a run once for each match in it.
//! 4. A read expands a copy of one run at a time. See `read`.
//!
//! A change of the settings alone compresses nothing. [`List::compress_some`] does that.

use std::ops::Range;

use super::group::Group;
use super::run::Run;
use super::{List, seek};
use crate::{Compression, Packing};

/// The depth under `compress-values`, unless `list-compress-depth` gives one.
const USUAL_DEPTH: usize = 2;
/// A change expands at most so many runs at each end. A pop is never refused, so it must not need much memory after the depth was raised.
const EXPANDED_DEPTH_MAX: usize = 4;
/// Passing over a run costs [`List::compress_some`] as much as compressing this many bytes.
const PASSED_RUN_BYTES: usize = 16;

/// What the settings say about lists.
#[derive(Clone, Copy)]
pub(super) struct Rule {
    depth: usize,
    /// How many more runs stay plain at an end that is being changed.
    slack: usize,
    compression: Compression,
}

impl Rule {
    /// `None` if lists are not compressed.
    #[inline]
    pub(super) fn of(packing: &Packing) -> Option<Self> {
        let compression = packing.compression;
        match (compression, packing.list_compress_depth) {
            (Compression::Off, 0) => None,
            (Compression::Always, _) => Some(Self { depth: 1, slack: 0, compression }),
            (Compression::On, 0) => Some(Self { depth: USUAL_DEPTH, slack: 1, compression }),
            (Compression::Off | Compression::On, depth) => Some(Self { depth, slack: 1, compression }),
        }
    }

    /// Compresses the latest of some new runs that will be an inner one, wherever they are inserted.
    pub(super) fn compress_latest_inner(self, runs: &mut [Run]) {
        let margin = self.depth + self.slack;
        if runs.len() > 2 * margin {
            runs[runs.len() - 1 - margin].compress(self.compression);
        }
    }
}

impl Packing {
    /// How many runs at each end of a list stay plain. `None` if all do.
    pub fn plain_list_runs(&self) -> Option<usize> {
        Rule::of(self).map(|rule| rule.depth)
    }
}

/// Sums over the runs of a list that no change within a plain run affects.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Census {
    pub(super) runs: usize,
    pub(super) compressed_runs: usize,
    pub(super) saved_bytes: isize,
}

impl Census {
    pub(super) fn add(&mut self, run: &Run) {
        self.runs += 1;
        self.compressed_runs += usize::from(run.is_compressed());
        self.saved_bytes += run.saved_bytes();
    }

    pub(super) fn subtract(&mut self, run: &Run) {
        self.runs -= 1;
        self.compressed_runs -= usize::from(run.is_compressed());
        self.saved_bytes -= run.saved_bytes();
    }

    pub(super) fn subtract_group(&mut self, group: &Group) {
        if self.compressed_runs == 0 {
            self.runs -= group.runs().len();
        } else {
            group.runs().iter().for_each(|run| self.subtract(run));
        }
    }
}

/// A change that has added, removed or joined runs.
pub(super) struct Reshaping {
    /// The indices of the items that it has inserted. The range is empty at the place of a removal.
    pub(super) items: Range<usize>,
    /// The most runs that it has added.
    pub(super) added_runs: usize,
}

impl List {
    /// How much more [`Self::used_bytes`] would be without compression. It can be negative with [`Compression::Always`].
    #[inline]
    pub fn saved_bytes(&self) -> isize {
        self.census.saved_bytes
    }

    /// Whether any run is compressed. No reply, record or digest may depend on that.
    #[inline]
    pub(crate) fn has_compressed_runs(&self) -> bool {
        self.census.compressed_runs > 0
    }

    /// Compresses plain inner runs, until `budget_bytes` of their full bytes are spent. Returns the position at which to go on, or
    /// `None` at the end. The first position is 0, and any position is valid after a change of the list.
    pub fn compress_some(
        &mut self,
        packing: &Packing,
        from: usize,
        budget_bytes: &mut usize,
    ) -> Option<usize> {
        let rule = Rule::of(packing)?;
        let inner = rule.depth..self.census.runs.saturating_sub(rule.depth);
        // Pops at the head may have moved runs before the position since the last call.
        let mut first = from.min(inner.end).max(inner.start);
        while first > inner.start && self.numbered_run(first - 1).is_worth_trying() {
            first -= 1;
        }
        for number in first..inner.end {
            if *budget_bytes == 0 {
                return Some(number);
            }
            let run = self.numbered_run(number);
            let cost = if run.is_worth_trying() { run.item_bytes() } else { PASSED_RUN_BYTES };
            *budget_bytes = budget_bytes.saturating_sub(cost);
            self.compress_runs(number..number + 1, rule);
        }
        None
    }

    /// Makes a run plain, so that it can be changed.
    #[inline]
    pub(super) fn expand_run(&mut self, group: usize, run: usize) {
        if self.run(group, run).is_compressed() {
            self.convert_run(group, run, Run::expand);
        }
    }

    /// Makes a change that may alter what compression saves of a run.
    #[inline(never)]
    pub(super) fn convert_run(&mut self, group: usize, run: usize, convert: impl FnOnce(&mut Run)) {
        self.census.subtract(&self.groups[group].runs()[run]);
        self.change_run(group, run, convert);
        self.census.add(&self.groups[group].runs()[run]);
    }

    /// Called after an edit within a run that is neither the first nor the last.
    pub(super) fn remember_edit(&mut self, group: usize, run: usize, packing: &Packing) {
        if Rule::of(packing).is_none() {
            return;
        }
        self.change_run(group, run, Run::count_edit);
        if self.edited != Some((group, run)) {
            self.compress_edited(packing);
            self.edited = Some((group, run));
        }
    }

    /// Compresses the run that the last edit has left plain. It must be called before runs change their places.
    pub(super) fn compress_edited(&mut self, packing: &Packing) {
        let Some((group, run)) = self.edited.take() else { return };
        let Some(rule) = Rule::of(packing) else { return };
        let number = self.number_of(group, run);
        if number >= rule.depth && number + rule.depth < self.census.runs {
            self.compress_runs(number..number + 1, rule);
        }
    }

    /// Expands the runs that a change has moved to the ends, and compresses those that it has touched or moved inwards.
    pub(super) fn follow_reshaping(&mut self, change: Reshaping, packing: &Packing) {
        match Rule::of(packing) {
            _ if self.is_empty() => {}
            None => self.expand_ends(1),
            Some(rule) => {
                self.expand_ends(rule.depth.min(EXPANDED_DEPTH_MAX));
                self.compress_around(&change, rule);
            }
        }
    }

    fn expand_ends(&mut self, depth: usize) {
        if !self.has_compressed_runs() {
            return;
        }
        let count = self.census.runs;
        for from_end in 0..depth.min(count) {
            for number in [from_end, count - 1 - from_end] {
                let (group, run) = self.place_of(number);
                self.expand_run(group, run);
            }
        }
    }

    fn compress_around(&mut self, change: &Reshaping, rule: Rule) {
        let count = self.census.runs;
        // Pushes and pops may replace the items of the outermost runs.
        for number in [0, count - 1] {
            let (group, run) = self.place_of(number);
            self.change_run(group, run, Run::allow_retry);
        }
        let head = rule.depth + if change.items.start == 0 { rule.slack } else { 0 };
        let tail = rule.depth + if change.items.end == self.len { rule.slack } else { 0 };
        let inner = head..count.saturating_sub(tail);
        if inner.is_empty() {
            return;
        }
        let first_touched = self.number_at(change.items.start.saturating_sub(1));
        let last_touched = self.number_at(change.items.end.min(self.len - 1));
        let mut numbers = first_touched..last_touched + 1;
        // A change near an end moves the plain runs of that end inwards.
        let margin = rule.depth + rule.slack;
        if numbers.start < margin {
            numbers.end = numbers.end.max(margin + change.added_runs);
        }
        if last_touched + margin >= count {
            numbers.start = numbers.start.min(count.saturating_sub(margin + change.added_runs));
        }
        self.compress_runs(numbers.start.max(inner.start)..numbers.end.min(inner.end), rule);
    }

    fn compress_runs(&mut self, numbers: Range<usize>, rule: Rule) {
        for number in numbers {
            let (group, run) = self.place_of(number);
            if self.run(group, run).is_worth_trying() {
                self.convert_run(group, run, |run| run.compress(rule.compression));
            }
        }
    }

    /// The run that has `number` runs before it.
    fn numbered_run(&self, number: usize) -> &Run {
        let (group, run) = self.place_of(number);
        self.run(group, run)
    }

    /// The group of the run that has `number` runs before it, and the run's index there.
    fn place_of(&self, number: usize) -> (usize, usize) {
        seek(self.groups.iter().map(|group| group.runs().len()), self.census.runs, number)
    }

    /// How many runs come before this one. They are counted from the nearer end.
    fn number_of(&self, group: usize, run: usize) -> usize {
        let runs_in = |groups: Range<usize>| -> usize {
            self.groups.range(groups).map(|group| group.runs().len()).sum()
        };
        if group < self.groups.len() / 2 {
            runs_in(0..group) + run
        } else {
            self.census.runs - runs_in(group..self.groups.len()) + run
        }
    }

    /// How many runs come before the one that has the item of this index.
    fn number_at(&self, index: usize) -> usize {
        let place = self.locate(index);
        self.number_of(place.group, place.run)
    }
}
