//! Moves allocations out of sparsely used pages, in bounded steps.
//!
//! Each structure offers its allocations to a [`Defrag`]. A step can end inside any collection, and a [`DefragCursor`] notes the position at
//! each level. If the structure changes between two steps, a few allocations are skipped or offered twice, which does no harm.

use std::alloc::Layout;
use std::collections::VecDeque;
use std::mem::ManuallyDrop;
use std::ops::ControlFlow::{self, Break, Continue};
use std::ptr::NonNull;

/// A longer allocation has pages of its own.
const MOVED_BYTES_MAX: usize = 256 << 10;
/// Copying this much costs as much as looking at one more allocation.
const BYTES_PER_LOOK: usize = 1024;

/// The allocator's part in defragmentation.
///
/// # Safety
/// What [`Self::better_place`] returns must be a new allocation of the global allocator with that layout.
pub unsafe trait Mover {
    /// Allocates a replacement, if the allocation at `old` should move.
    ///
    /// # Safety
    /// `old` is an allocation of the global allocator with that layout.
    unsafe fn better_place(&mut self, old: NonNull<u8>, layout: Layout) -> Option<NonNull<u8>>;

    /// Frees an allocation that has been replaced.
    ///
    /// # Safety
    /// As [`std::alloc::dealloc`].
    unsafe fn free(&mut self, old: NonNull<u8>, layout: Layout);
}

/// Where the next step begins. By default, at the start.
#[derive(Default, Debug)]
pub struct DefragCursor(Vec<usize>);

/// What a step has done.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct DefragCounts {
    /// Allocations that it has moved.
    pub hits: u64,
    /// Allocations that it has left.
    pub misses: u64,
    /// Keys of which it has moved something.
    pub key_hits: u64,
    /// Other keys that it has finished.
    pub key_misses: u64,
}

/// One step. Whatever takes it returns `Break` when the budget is spent.
pub struct Defrag<'a> {
    mover: &'a mut dyn Mover,
    path: &'a mut Vec<usize>,
    depth: usize,
    budget: usize,
    /// What it has done so far.
    pub counts: DefragCounts,
}

impl<'a> Defrag<'a> {
    /// A step that looks at about `budget` allocations.
    pub fn new(mover: &'a mut dyn Mover, cursor: &'a mut DefragCursor, budget: usize) -> Self {
        Self { mover, path: &mut cursor.0, depth: 0, budget, counts: DefragCounts::default() }
    }

    /// Visits the indexes below `len` that earlier steps have not finished. A visit may call this again, but only once.
    #[inline]
    pub fn each(
        &mut self,
        len: usize,
        mut visit: impl FnMut(&mut Self, usize) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let depth = self.depth;
        for index in *self.position()..len {
            self.depth = depth + 1;
            let flow = visit(self, index);
            self.depth = depth;
            flow?;
            self.path.truncate(depth + 1);
            self.path[depth] = index + 1;
            self.budget = self.budget.saturating_sub(1);
            if self.budget == 0 && index + 1 < len {
                return Break(());
            }
        }
        self.path.truncate(depth);
        Continue(())
    }

    /// The index at which the next [`Self::each`] begins.
    pub(crate) fn position(&mut self) -> &mut usize {
        if self.path.len() == self.depth {
            self.path.push(0);
        }
        &mut self.path[self.depth]
    }

    /// Moves an allocation if that helps. `relink` gets the new address while the old one is still valid.
    ///
    /// # Safety
    /// The caller owns `old`, an allocation of the global allocator with that layout. It does not use it after `relink`.
    #[inline]
    pub(crate) unsafe fn allocation(
        &mut self,
        old: NonNull<u8>,
        layout: Layout,
        relink: impl FnOnce(NonNull<u8>),
    ) {
        if !(1..=MOVED_BYTES_MAX).contains(&layout.size()) {
            return;
        }
        // SAFETY: the caller's promise. The new allocation is another one of the same size.
        unsafe {
            let Some(new) = self.mover.better_place(old, layout) else { return self.counts.misses += 1 };
            new.copy_from_nonoverlapping(old, layout.size());
            relink(new);
            self.mover.free(old, layout);
        }
        self.counts.hits += 1;
        self.budget = self.budget.saturating_sub(1 + layout.size() / BYTES_PER_LOOK);
    }

    pub(crate) fn vec<T>(&mut self, vec: &mut Vec<T>) {
        let mut old = ManuallyDrop::new(std::mem::take(vec));
        let len = old.len();
        let capacity = old.capacity();
        let layout = Layout::array::<T>(capacity).expect("it is allocated");
        let mut place = NonNull::new(old.as_mut_ptr()).expect("a vector's pointer is not null");
        // SAFETY: a vector that takes any bytes has one allocation of this layout. It is rebuilt from that or from its copy.
        unsafe {
            self.allocation(place.cast(), layout, |new| place = new.cast());
            *vec = Vec::from_raw_parts(place.as_ptr(), len, capacity);
        }
    }

    pub(crate) fn slice<T>(&mut self, slice: &mut Box<[T]>) {
        let mut vec = std::mem::take(slice).into_vec();
        self.vec(&mut vec);
        *slice = vec.into();
    }

    pub(crate) fn deque<T>(&mut self, deque: &mut VecDeque<T>) {
        if deque.capacity() * size_of::<T>() <= MOVED_BYTES_MAX {
            let mut vec = Vec::from(std::mem::take(deque));
            self.vec(&mut vec);
            *deque = vec.into();
        }
    }

    pub(crate) fn boxed<T>(&mut self, boxed: &mut Box<T>) {
        // SAFETY: the box is read out, and rebuilt from its allocation or the copy before any other use.
        unsafe {
            let old = NonNull::new_unchecked(Box::into_raw(std::ptr::read(boxed)));
            let mut place = old;
            self.allocation(old.cast(), Layout::new::<T>(), |new| place = new.cast());
            std::ptr::write(boxed, Box::from_raw(place.as_ptr()));
        }
    }
}
