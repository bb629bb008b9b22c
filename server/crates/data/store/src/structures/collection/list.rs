//! Lists.

use std::convert::Infallible;
use std::ops::ControlFlow::{self, Continue};
use std::ops::Range;

use super::{Big, LIST, Type, Value, new_packed, splice_items};
use crate::KeyHasher;
use crate::packed::{Item, Packed, PackedIter, put_item};
use crate::packing::Packing;
use crate::structures::entry::{Entry, NewValue};
use crate::structures::list::{List, ListIter};
use crate::structures::table::Table;

/// A list as it is read. Parts of a big one may be compressed, so it lends an element to a closure only.
#[derive(Clone, Copy)]
pub enum ListRef<'a> {
    /// Its elements.
    Packed(Packed<'a>),
    /// Its elements in runs.
    Big(&'a List),
}

impl<'a> ListRef<'a> {
    /// Number of elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Packed(items) => items.len(),
            Self::Big(list) => list.len(),
        }
    }

    /// Never true of a key's value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Calls `look` with the element of an index. `None` if there is no such element.
    #[inline]
    pub fn read<R>(&self, index: usize, look: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        match self {
            Self::Packed(items) => items.get(index).map(look),
            Self::Big(list) => list.read(index, look),
        }
    }

    /// Calls `visit` with the elements of a range, which must lie within the list.
    #[inline]
    pub fn visit(&self, range: Range<usize>, mut visit: impl FnMut(Item<'_>)) {
        let Continue(()) = self.try_visit(range, |element| {
            visit(element);
            Continue::<Infallible>(())
        });
    }

    /// As [`Self::visit`], until `visit` breaks.
    #[inline]
    pub fn try_visit<B>(
        &self,
        range: Range<usize>,
        mut visit: impl FnMut(Item<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        match self {
            Self::Packed(items) => items.try_visit(range, &mut visit),
            Self::Big(list) => list.try_visit(range, visit),
        }
    }

    /// Calls `visit` with the last `count` elements, from the last one backwards. The list must have that many.
    #[inline]
    pub fn visit_last(&self, count: usize, mut visit: impl FnMut(Item<'_>)) {
        let Continue(()) = self.try_visit_last(count, |element| {
            visit(element);
            Continue::<Infallible>(())
        });
    }

    /// As [`Self::visit_last`], until `visit` breaks.
    #[inline]
    pub fn try_visit_last<B>(
        &self,
        count: usize,
        mut visit: impl FnMut(Item<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        match self {
            Self::Packed(items) => items.try_visit_back(items.len() - count..items.len(), &mut visit),
            Self::Big(list) => list.try_visit_last(count, visit),
        }
    }

    /// Copies the elements of a range.
    pub fn to_vecs(&self, range: Range<usize>) -> Vec<Vec<u8>> {
        let mut copies = Vec::with_capacity(range.len());
        self.visit(range, |element| copies.push(element.as_bytes().to_vec()));
        copies
    }

    /// The list as one that lends its elements. `None` if a part of it is compressed.
    pub fn plain(self) -> Option<PlainList<'a>> {
        match self {
            Self::Big(list) if list.has_compressed_runs() => None,
            Self::Packed(_) | Self::Big(_) => Some(PlainList(self)),
        }
    }

    /// As [`Self::plain`], in a table that never compresses, such as one of a tool.
    ///
    /// # Panics
    /// If a part of the list is compressed.
    pub fn expect_plain(self) -> PlainList<'a> {
        self.plain().expect("this table never compresses")
    }
}

/// A list of which nothing is compressed. It lends its elements for as long as its table is borrowed.
#[derive(Clone, Copy)]
pub struct PlainList<'a>(ListRef<'a>);

impl<'a> PlainList<'a> {
    /// Number of elements.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Never true of a key's value.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The element of that index.
    pub fn get(&self, index: usize) -> Option<Item<'a>> {
        self.iter_from(index.min(self.len())).next()
    }

    /// The elements from an index on, which may be the end.
    pub fn iter_from(&self, index: usize) -> PlainListIter<'a> {
        match self.0 {
            ListRef::Packed(items) => PlainListIter::Packed(items.iter_from(index)),
            ListRef::Big(list) => PlainListIter::Big(ListIter::new(list, index)),
        }
    }
}

/// See [`PlainList::iter_from`].
pub enum PlainListIter<'a> {
    /// Of a packed list.
    Packed(PackedIter<'a>),
    /// Of a big one.
    Big(ListIter<'a>),
}

impl<'a> Iterator for PlainListIter<'a> {
    type Item = Item<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Item<'a>> {
        match self {
            Self::Packed(items) => items.next(),
            Self::Big(items) => items.next(),
        }
    }
}

impl Table {
    /// Puts elements in the place of `removed` ones of the key's list from `index` on. A missing key, or one of
    /// another type, begins as an empty list; what lies beyond the list's end is its end.
    pub fn list_splice<'v>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        index: usize,
        removed: usize,
        elements: impl Iterator<Item = &'v [u8]> + Clone,
    ) {
        let change = |entry: &mut Entry| splice(entry, hasher.packing(), index, removed, elements.clone());
        self.make_or_change_collection(hasher, (hash, key), Type::List, change);
    }
}

fn splice<'v>(
    entry: &mut Entry,
    packing: &Packing,
    index: usize,
    removed: usize,
    elements: impl Iterator<Item = &'v [u8]> + Clone,
) {
    let Value::List(list) = entry.as_ref().value() else { unreachable!("the key was made a list") };
    let index = index.min(list.len());
    let removed = removed.min(list.len() - index);
    match list {
        ListRef::Packed(packed) => {
            let mut new = Vec::new();
            let mut added = 0;
            for element in elements.clone() {
                put_item(&mut new, element);
                added += 1;
            }
            let range = packed.range_of(index, removed);
            let len = packed.len() - removed + added;
            let bytes = packed.bytes().len() - range.len() + new.len();
            if bytes <= packing.list_bytes && len <= packing.list_elements {
                splice_items(entry, range, &new, len);
            } else {
                let list = List::from_packed(packed, packing);
                entry.set_big(Box::new(Big::List(list)));
                splice(entry, packing, index, removed, elements);
            }
        }
        ListRef::Big(_) => match entry.big_mut() {
            Some(Big::List(list)) => {
                list.splice(index, removed, elements, packing);
                let packed = list.only_run().filter(|items| removed > 0 && packing.takes_back(*items));
                if let Some(packed) = packed.map(|items| new_packed(LIST, items.bytes(), items.len())) {
                    entry.set(NewValue::Packed(&packed), entry.as_ref().expire_at_ms());
                }
            }
            _ => unreachable!("seen above"),
        },
    }
}
