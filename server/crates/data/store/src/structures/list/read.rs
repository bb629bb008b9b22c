//! Reads the items of a list whose runs may be compressed.
//!
//! An item is lent to a closure only, because it may lie in an expanded copy of its run. One such copy exists at a time.

use std::ops::ControlFlow::{self, Continue};
use std::ops::Range;

use super::{List, Place};
use crate::packed::{Item, Packed};

impl List {
    /// Calls `look` with the item of an index. `None` if there is no such item.
    #[inline]
    pub fn read<R>(&self, index: usize, look: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        if index >= self.len {
            return None;
        }
        let mut scratch = Vec::new();
        let item = if index + 1 == self.len {
            self.known_last_items().next()
        } else {
            let Place { group, run, item } = self.locate(index);
            self.run(group, run).open(&mut scratch).get(item)
        };
        item.map(look)
    }

    /// Calls `visit` with the items of a range in their order, until it breaks.
    ///
    /// # Panics
    /// If the range reaches beyond the list.
    #[inline]
    pub fn try_visit<B>(
        &self,
        range: Range<usize>,
        mut visit: impl FnMut(Item<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if range.is_empty() {
            return Continue(());
        }
        let Place { mut group, mut run, item: mut first } = self.locate(range.start);
        let mut left = range.len();
        let mut scratch = Vec::new();
        loop {
            let items = self.run(group, run).open(&mut scratch);
            let count = left.min(items.len() - first);
            items.try_visit(first..first + count, &mut visit)?;
            left -= count;
            if left == 0 {
                return Continue(());
            }
            (group, run) = self.next_run(group, run).expect("the range lies within the list");
            first = 0;
        }
    }

    /// Calls `visit` with the last `count` items, from the last one backwards, until it breaks.
    ///
    /// # Panics
    /// If the list has fewer items.
    #[inline]
    pub fn try_visit_last<B>(
        &self,
        count: usize,
        mut visit: impl FnMut(Item<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if count == 0 {
            return Continue(());
        }
        for item in self.known_last_items().take(count) {
            visit(item)?;
        }
        let mut left = count.saturating_sub(self.last_lens.len());
        if left == 0 {
            return Continue(());
        }
        let Place { mut group, mut run, item } = self.locate(self.len - self.last_lens.len() - 1);
        let mut end = item + 1;
        let mut scratch = Vec::new();
        loop {
            let count = left.min(end);
            self.run(group, run).open(&mut scratch).try_visit_back(end - count..end, &mut visit)?;
            left -= count;
            if left == 0 {
                return Continue(());
            }
            (group, run) = self.run_before(group, run).expect("the list has that many items");
            end = self.run(group, run).len();
        }
    }

    /// The last items, backwards, as far as their lengths are known. They are found without a walk through their run.
    #[inline]
    fn known_last_items(&self) -> impl Iterator<Item = Item<'_>> {
        let (group, run) = self.last_run().expect("the list is not empty");
        let mut rest = self.run(group, run).bytes();
        self.last_lens.iter().rev().map(move |len| {
            let (before, item) = rest.split_at(rest.len() - *len as usize);
            rest = before;
            Packed::new(item, 1).get(0).expect("it has one item")
        })
    }
}
