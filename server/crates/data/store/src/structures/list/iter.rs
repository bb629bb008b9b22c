//! Walks a list that has no compressed run, and lends its items for as long as the list is borrowed.

use super::{List, Place};
use crate::packed::{Item, Packed, PackedIter};

/// Items of a list in their order; see [`crate::PlainList::iter_from`].
pub struct ListIter<'a> {
    list: &'a List,
    group: usize,
    run: usize,
    items: PackedIter<'a>,
}

impl<'a> ListIter<'a> {
    pub(in crate::structures) fn new(list: &'a List, index: usize) -> Self {
        if index == list.len() {
            return Self { list, group: list.groups.len(), run: 0, items: Packed::default().iter() };
        }
        let Place { group, run, item } = list.locate(index);
        let items = list.groups[group].runs()[run].items().iter_from(item);
        Self { list, group, run, items }
    }
}

impl<'a> Iterator for ListIter<'a> {
    type Item = Item<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Item<'a>> {
        while self.items.len() == 0 {
            let list = self.list;
            let runs = list.groups.get(self.group)?.runs();
            self.run += 1;
            if self.run < runs.len() {
                self.items = runs[self.run].items().iter();
            } else {
                self.group += 1;
                self.run = 0;
                self.items = list.groups.get(self.group)?.runs()[0].items().iter();
            }
        }
        self.items.next()
    }
}
