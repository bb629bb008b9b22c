//! A sorted sequence in chunks, for items that mostly arrive at the end and leave at the front.
//!
//! The caller defines the order by the predicates that it passes to [`Sorted::seek`]. Unlike a `BTreeMap`, the sequence
//! knows its exact memory and is freed in steps.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::graveyard::{bury_parts, count_made};
use crate::Defrag;
use crate::fitting::array_bytes;
use crate::size_class::class_bytes;

/// Most items of a chunk. An insertion or removal moves at most this many.
const CHUNK_ITEMS_MAX: usize = 64;

/// See the module.
pub(super) struct Sorted<T: 'static> {
    /// No chunk is empty.
    chunks: VecDeque<Vec<T>>,
    len: usize,
    chunk_bytes: usize,
}

/// The place of an item, or the end. It is valid until the sequence changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct At {
    chunk: usize,
    index: usize,
}

impl At {
    pub(super) const START: Self = Self { chunk: 0, index: 0 };
}

impl<T> Default for Sorted<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), len: 0, chunk_bytes: 0 }
    }
}

impl<T> Sorted<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Bytes taken from the allocator, without what the items own.
    pub(super) fn heap_bytes(&self) -> usize {
        match self.chunks.capacity() {
            0 => 0,
            capacity => class_bytes(capacity * size_of::<Vec<T>>()) + self.chunk_bytes,
        }
    }

    pub(super) fn first(&self) -> Option<&T> {
        self.chunks.front()?.first()
    }

    pub(super) fn last(&self) -> Option<&T> {
        self.chunks.back()?.last()
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut T> {
        self.chunks.back_mut()?.last_mut()
    }

    pub(super) fn end(&self) -> At {
        At { chunk: self.chunks.len(), index: 0 }
    }

    /// The place of the first item for which `is_before` is false.
    #[inline]
    pub(super) fn seek(&self, is_before: impl Fn(&T) -> bool) -> At {
        if self.last().is_none_or(&is_before) {
            return self.end();
        }
        let chunk = self.chunks.partition_point(|chunk| chunk.last().is_some_and(&is_before));
        At { chunk, index: self.chunks[chunk].partition_point(is_before) }
    }

    /// The place before `at`; `None` at the start.
    pub(super) fn before(&self, at: At) -> Option<At> {
        if at.index > 0 {
            return Some(At { index: at.index - 1, ..at });
        }
        let chunk = at.chunk.checked_sub(1)?;
        Some(At { chunk, index: self.chunks[chunk].len() - 1 })
    }

    /// The number of items before `at`. Visits each chunk before it.
    pub(super) fn rank(&self, at: At) -> usize {
        self.chunks.range(..at.chunk).map(Vec::len).sum::<usize>() + at.index
    }

    pub(super) fn get(&self, at: At) -> Option<&T> {
        self.chunks.get(at.chunk)?.get(at.index)
    }

    pub(super) fn get_mut(&mut self, at: At) -> Option<&mut T> {
        self.chunks.get_mut(at.chunk)?.get_mut(at.index)
    }

    /// The items from `at` on.
    pub(super) fn iter_from(&self, at: At) -> impl Iterator<Item = &T> + use<'_, T> {
        let mut skipped = at.index;
        self.chunks.range(at.chunk..).flat_map(move |chunk| &chunk[std::mem::take(&mut skipped)..])
    }

    /// The items before `at`, backwards.
    pub(super) fn iter_before(&self, at: At) -> impl Iterator<Item = &T> + use<'_, T> {
        let partial = self.chunks.get(at.chunk).map_or(&[][..], |chunk| &chunk[..at.index]);
        self.chunks.range(..at.chunk).flatten().chain(partial).rev()
    }

    pub(super) fn insert(&mut self, at: At, item: T) {
        let At { mut chunk, mut index } = at;
        if chunk == self.chunks.len() {
            match self.chunks.back().map(Vec::len) {
                Some(len) if len < CHUNK_ITEMS_MAX => (chunk, index) = (chunk - 1, len),
                Some(_) => self.insert_chunk(chunk, Vec::with_capacity(CHUNK_ITEMS_MAX)),
                None => self.insert_chunk(chunk, Vec::new()),
            }
        } else if self.chunks[chunk].len() == CHUNK_ITEMS_MAX {
            const HALF: usize = CHUNK_ITEMS_MAX / 2;
            let tail = self.chunks[chunk].split_off(HALF);
            self.insert_chunk(chunk + 1, tail);
            if index > HALF {
                (chunk, index) = (chunk + 1, index - HALF);
            }
        }
        self.change_chunk(chunk, |items| items.insert(index, item));
        self.len += 1;
    }

    /// # Panics
    /// At the end.
    pub(super) fn remove(&mut self, at: At) -> T {
        let item = self.change_chunk(at.chunk, |items| {
            let item = items.remove(at.index);
            if items.capacity() > 16 && items.len() <= items.capacity() / 4 {
                items.shrink_to(items.capacity() / 2);
            }
            item
        });
        self.len -= 1;
        if self.chunks[at.chunk].is_empty() {
            self.chunk_bytes -= self.chunks.remove(at.chunk).map_or(0, |chunk| array_bytes(&chunk));
            self.shrink();
        }
        item
    }

    /// Removes the items before `at` and shows each to `seen`. Whole chunks are freed in steps.
    pub(super) fn remove_before(&mut self, at: At, mut seen: impl FnMut(&T)) {
        let mut removed = Self::default();
        for chunk in self.chunks.drain(..at.chunk) {
            chunk.iter().for_each(&mut seen);
            self.chunk_bytes -= array_bytes(&chunk);
            removed.len += chunk.len();
            removed.chunks.push_back(chunk);
        }
        if at.index > 0 {
            self.chunks[0].drain(..at.index).for_each(|item| seen(&item));
        }
        self.len -= removed.len + at.index;
        self.shrink();
    }

    fn insert_chunk(&mut self, at: usize, chunk: Vec<T>) {
        self.chunk_bytes += array_bytes(&chunk);
        self.chunks.insert(at, chunk);
        count_made();
    }

    #[inline]
    fn change_chunk<R>(&mut self, at: usize, change: impl FnOnce(&mut Vec<T>) -> R) -> R {
        let chunk = &mut self.chunks[at];
        self.chunk_bytes -= array_bytes(chunk);
        let result = change(chunk);
        self.chunk_bytes += array_bytes(chunk);
        result
    }

    fn shrink(&mut self) {
        if self.chunks.capacity() > 4 * self.chunks.len().max(1) {
            self.chunks.shrink_to(2 * self.chunks.len());
        }
    }

    /// Offers the arrays. `visit` offers what an item owns.
    pub(super) fn defrag(
        &mut self,
        step: &mut Defrag<'_>,
        visit: impl Fn(&mut T, &mut Defrag<'_>),
    ) -> ControlFlow<()> {
        step.deque(&mut self.chunks);
        step.each(self.chunks.len(), |step, at| {
            let chunk = &mut self.chunks[at];
            step.vec(chunk);
            step.each(if std::mem::needs_drop::<T>() { chunk.len() } else { 0 }, |step, at| {
                visit(&mut chunk[at], step);
                ControlFlow::Continue(())
            })
        })
    }
}

impl<T> Drop for Sorted<T> {
    fn drop(&mut self) {
        // Items that own memory are freed one by one; others go with their chunk.
        let cost = if std::mem::needs_drop::<T>() { self.len.div_ceil(self.chunks.len().max(1)) } else { 1 };
        bury_parts(std::mem::take(&mut self.chunks), cost);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::KeyHasher;

    #[test]
    fn random_changes_agree_with_a_tree() {
        let hasher = KeyHasher::new(1);
        let mut sorted = Sorted::<u64>::default();
        let mut model = BTreeSet::new();
        for step in 0..12_000u64 {
            let roll = hasher.hash(&step.to_le_bytes());
            let item = (roll >> 16) % 1500;
            let at = sorted.seek(|held| *held < item);
            let is_growing = (step / 3000).is_multiple_of(2);
            if roll.is_multiple_of(2003) {
                let mut seen = 0;
                sorted.remove_before(at, |_| seen += 1);
                assert_eq!(seen, model.range(..item).count());
                model = model.split_off(&item);
            } else if is_growing != roll.is_multiple_of(8) {
                if model.insert(item) {
                    sorted.insert(at, item);
                }
            } else if model.remove(&item) {
                assert_eq!(sorted.remove(at), item);
            }
            assert_eq!(
                (sorted.len(), sorted.first(), sorted.last()),
                (model.len(), model.first(), model.last())
            );
            if step.is_multiple_of(50) {
                let at = sorted.seek(|held| *held < item);
                assert!(sorted.iter_from(at).eq(model.range(item..)));
                assert!(sorted.iter_before(at).eq(model.range(..item).rev()));
                assert_eq!(sorted.rank(at), model.range(..item).count());
                assert_eq!(sorted.chunk_bytes, sorted.chunks.iter().map(array_bytes).sum());
            }
        }
    }
}
