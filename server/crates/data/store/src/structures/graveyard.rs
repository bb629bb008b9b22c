//! Incremental freeing of large values.
//!
//! Freeing millions of entries would stall the event loop for most of a second. So a large table or collection that is
//! dropped, as by `DEL`, `FLUSHALL`, an expiry or a move, is put in a queue of its thread. The thread calls [`sweep`] once
//! per iteration. Queued memory already counts as free.
//!
//! A sweep frees a bounded number of *pieces*: entries, runs of a list, or leaves of a sorted set. A client could allocate
//! and drop faster than that. So while the queue is not empty, pieces that are allocated and freed are counted:
//!
//! - If more were allocated than freed, a sweep frees up to [`CATCH_UP_FACTOR`] times its budget.
//! - If the difference exceeds [`LEAD_MAX`], a sweep frees all of the excess. This bounds the memory. It makes a long
//!   iteration only after one that has allocated as much.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use super::list::List;
use super::score_order::ScoreOrder;
use super::table::Table;

/// A value with at most this many entries is freed at once.
const FEW_ENTRIES: usize = 16;

/// The most entries that are freed at once between two sweeps. `FLUSHALL` drops thousands of small tables.
const AT_ONCE_MAX: usize = 1024;

/// How many times its budget a sweep may free while it lags behind allocation.
const CATCH_UP_FACTOR: usize = 4;

/// How many more pieces may be allocated than freed while the queue is not empty.
const LEAD_MAX: usize = if cfg!(test) { 100_000 } else { 4_000_000 };

/// Freeing this many bytes of an entry costs as much as freeing one more entry.
const PIECE_BYTES: usize = 16 * 1024;

/// A queued value.
pub(super) enum Grave {
    /// A slot's keys, or the items of a big hash or set.
    Table(Table),
    /// A big list, or groups of one.
    List(List),
    /// The order of a big sorted set.
    Order(ScoreOrder),
    /// Chunks or names of a stream, or deadlines of a hash.
    Parts(Box<dyn Parts>),
}

/// Parts that are freed one by one, each a piece.
pub(super) trait Parts {
    /// See [`Grave::take_apart`].
    fn take_apart(&mut self, budget: &mut usize) -> usize;

    /// The number of parts.
    fn pieces(&self) -> usize;
}

/// Parts that each use `cost` of the budget.
struct CostlyParts<T> {
    parts: VecDeque<T>,
    cost: usize,
}

impl<T> Parts for CostlyParts<T> {
    fn take_apart(&mut self, budget: &mut usize) -> usize {
        let count = budget.div_ceil(self.cost).max(1).min(self.parts.len());
        self.parts.truncate(self.parts.len() - count);
        *budget = budget.saturating_sub(count * self.cost);
        count
    }

    fn pieces(&self) -> usize {
        self.parts.len()
    }
}

impl Grave {
    /// Frees pieces until `budget` is spent, but at least one. Returns their number, and reduces `budget`.
    fn take_apart(&mut self, budget: &mut usize) -> usize {
        match self {
            Self::Table(table) => table.take_apart(budget),
            Self::List(list) => list.take_apart(budget),
            Self::Order(order) => order.take_apart(budget),
            Self::Parts(parts) => parts.take_apart(budget),
        }
    }

    /// Number of pieces.
    fn pieces(&self) -> usize {
        match self {
            Self::Table(table) => table.len(),
            Self::List(list) => list.pieces(),
            Self::Order(order) => order.pieces(),
            Self::Parts(parts) => parts.pieces(),
        }
    }
}

/// The budget that freeing an entry of this size uses.
#[inline]
pub(super) fn cost_of(bytes: usize) -> usize {
    1 + bytes / PIECE_BYTES
}

thread_local! {
    /// Pieces in the queue.
    static WAITING: Cell<usize> = const { Cell::new(0) };
    /// Pieces that were allocated, and pieces that sweeps have freed, since the queue was last empty.
    static MADE: Cell<usize> = const { Cell::new(0) };
    static FREED: Cell<usize> = const { Cell::new(0) };
    /// Entries that were freed at once since the last sweep.
    static AT_ONCE: Cell<usize> = const { Cell::new(0) };
    static GRAVES: RefCell<VecDeque<Grave>> = const { RefCell::new(VecDeque::new()) };
}

/// Queues a value of `len` items that is being dropped, unless it is small. Leaves an empty value in its place.
#[inline]
pub(super) fn bury<T: Default>(dropped: &mut T, len: usize, grave: fn(T) -> Grave) {
    if len > FEW_ENTRIES || len > 0 && !goes_at_once(len) {
        bury_whole(grave(std::mem::take(dropped)));
    }
}

/// As [`bury`], for parts that each cost as much to free as `cost` entries.
pub(super) fn bury_parts<T: 'static>(parts: VecDeque<T>, cost: usize) {
    let len = parts.len() * cost;
    if len > FEW_ENTRIES || len > 0 && !goes_at_once(len) {
        bury_whole(Grave::Parts(Box::new(CostlyParts { parts, cost })));
    }
}

/// Whether these entries may be freed at once. If so, they are counted.
fn goes_at_once(len: usize) -> bool {
    let gone = AT_ONCE.get() + len;
    let goes = gone <= AT_ONCE_MAX;
    if goes {
        AT_ONCE.set(gone);
    }
    goes
}

#[cold]
fn bury_whole(grave: Grave) {
    let pieces = grave.pieces();
    let mut grave = Some(grave);
    // The queue is never borrowed while a value is dropped: see `sweep`.
    let _ = GRAVES.try_with(|graves| {
        graves.borrow_mut().push_back(grave.take().expect("called once"));
        if WAITING.get() == 0 {
            MADE.set(0);
            FREED.set(0);
        }
        WAITING.set(WAITING.get() + pieces);
    });
    // A thread that is exiting has no queue.
    if let Some(mut grave) = grave {
        let mut budget = usize::MAX;
        grave.take_apart(&mut budget);
    }
}

/// Reserves room in the queue for this many tables.
pub fn expect_dropped(count: usize) {
    let _ = GRAVES.try_with(|graves| graves.borrow_mut().reserve(count));
}

/// Counts a piece that is allocated.
#[inline]
pub(super) fn count_made() {
    MADE.set(MADE.get().wrapping_add(1));
}

/// Pieces that this thread has dropped and not freed yet.
pub fn waiting() -> usize {
    WAITING.get()
}

/// Frees about `budget` pieces from this thread's queue, or more to catch up with allocation. Returns whether any are
/// left.
pub fn sweep(budget: usize) -> bool {
    AT_ONCE.set(0);
    let lead = MADE.get().saturating_sub(FREED.get());
    let raised = budget.saturating_add(lead).min(budget.saturating_mul(CATCH_UP_FACTOR));
    let mut left = raised.max(lead.saturating_sub(LEAD_MAX));
    while left > 0 {
        let Some(mut grave) = GRAVES.with_borrow_mut(VecDeque::pop_front) else { return false };
        // Freeing an entry may queue its own table, so the queue must not be borrowed.
        let gone = grave.take_apart(&mut left);
        FREED.set(FREED.get() + gone);
        WAITING.set(WAITING.get() - gone);
        if grave.pieces() > 0 {
            // To the back, so that a flushed database does not hold up all that is dropped after it.
            GRAVES.with_borrow_mut(|graves| graves.push_back(grave));
        }
    }
    GRAVES.with_borrow_mut(|graves| {
        if graves.is_empty() {
            graves.shrink_to(0);
        }
        !graves.is_empty()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyHasher;

    #[test]
    fn a_small_value_does_not_wait_for_a_large_one_that_was_dropped_earlier() {
        while sweep(usize::MAX) {}
        let small = std::rc::Rc::new(());
        bury_parts(VecDeque::from(vec![0u8; 100_000]), 1);
        bury_parts(VecDeque::from(vec![small.clone(); 100]), 1);
        assert!(sweep(200) && sweep(200));
        assert_eq!(std::rc::Rc::strong_count(&small), 1);
        while sweep(usize::MAX) {}
    }

    #[test]
    fn a_dropped_table_is_freed_step_by_step_with_all_that_is_in_it() {
        while sweep(usize::MAX) {}
        let hasher = KeyHasher::new(3);
        let mut table = Table::new();
        let fields: Vec<_> = (0..5000).map(|i| i.to_string().into_bytes()).collect();
        let pairs = || fields.iter().map(|field| (&field[..], &b"value"[..]));
        for key in 0..40u8 {
            table.hash_set(
                &hasher,
                hasher.hash(&[key]),
                &[key],
                pairs().take(if key == 7 { 5000 } else { 1 }),
            );
        }
        assert!(!sweep(1), "nothing was dropped");
        drop(table);
        // 40 keys and 5,000 fields.
        let mut steps = 1;
        while sweep(100) {
            steps += 1;
        }
        assert!((50..=52).contains(&steps), "{steps} steps");
        assert_eq!(waiting(), 0, "what waits is counted");
    }

    /// One big collection of each kind.
    fn big_ones(items: usize) -> Table {
        let hasher = KeyHasher::new(3);
        let mut table = Table::new();
        let names: Vec<_> = (0..items).map(|i| format!("item {i}").into_bytes()).collect();
        let all = || names.iter().map(Vec::as_slice);
        table.hash_set(&hasher, hasher.hash(b"h"), b"h", all().map(|name| (name, name)));
        table.set_add(&hasher, hasher.hash(b"s"), b"s", all());
        table.sorted_set_set(&hasher, hasher.hash(b"z"), b"z", all().map(|name| (1.0, name)));
        table.list_splice(&hasher, hasher.hash(b"l"), b"l", 0, 0, all());
        table
    }

    #[test]
    fn no_sweep_frees_more_than_it_may_however_much_waits() {
        while sweep(usize::MAX) {}
        let mut table = big_ones(30_000);
        let hasher = KeyHasher::new(3);
        for key in [&b"h"[..], b"s", b"z", b"l"] {
            table.remove(hasher.hash(key), key);
        }
        assert!(waiting() > 90_000);
        let mut before = waiting();
        while sweep(500) {
            // A group of a list or of an order goes as one.
            assert!(before - waiting() <= 500 + 256, "{} pieces at once", before - waiting());
            before = waiting();
        }
        assert!(waiting() == 0 && before <= 500 + 256);
    }

    #[test]
    fn many_small_tables_are_freed_step_by_step_too() {
        while sweep(usize::MAX) {}
        let hasher = KeyHasher::new(3);
        let small = || {
            let mut table = Table::new();
            for key in [b"a", b"b", b"c", b"d"] {
                table.set(&hasher, hasher.hash(key), key, b"", None);
            }
            table
        };
        let tables: Vec<_> = (0..5000).map(|_| small()).collect();
        drop(tables);
        assert_eq!(waiting(), 4 * 5000 - AT_ONCE_MAX);
        assert!(sweep(100));
        assert!(waiting() >= 4 * 5000 - AT_ONCE_MAX - 100 * CATCH_UP_FACTOR);
        while sweep(usize::MAX) {}
        drop(small());
        assert_eq!(waiting(), 0, "one alone goes at once");
    }

    #[test]
    fn long_values_count_for_more() {
        while sweep(usize::MAX) {}
        let hasher = KeyHasher::new(3);
        let mut table = Table::new();
        for i in 0..100u8 {
            table.set(&hasher, hasher.hash(&[i]), &[i], &vec![0; 10 * PIECE_BYTES], None);
        }
        drop(table);
        let before = waiting();
        assert!(sweep(50));
        assert!((4..=5).contains(&(before - waiting())));
        while sweep(usize::MAX) {}
    }

    #[test]
    fn the_queue_stays_bounded_under_constant_allocation() {
        const MADE_PER_TURN: usize = 5_000;
        while sweep(usize::MAX) {}
        drop(big_ones(20_000));
        let began = waiting();
        let hasher = KeyHasher::new(3);
        for turn in 0..200u32 {
            let mut table = Table::new();
            for i in 0..MADE_PER_TURN {
                let key = format!("{turn} {i}").into_bytes();
                table.set(&hasher, hasher.hash(&key), &key, b"", None);
            }
            drop(table);
            // A tenth of what a turn makes.
            sweep(MADE_PER_TURN / 10);
            assert!(waiting() <= began + LEAD_MAX + 2 * MADE_PER_TURN, "turn {turn}: {} wait", waiting());
        }
        assert!(waiting() > LEAD_MAX, "it came to that");
        while sweep(usize::MAX) {}
    }

    #[test]
    fn a_big_value_that_is_removed_or_overwritten_waits_for_its_turn() {
        while sweep(usize::MAX) {}
        let hasher = KeyHasher::new(3);
        let hash = hasher.hash(b"key");
        let mut table = Table::new();
        let members: Vec<_> = (0..2000).map(|i| format!("member {i}").into_bytes()).collect();
        for round in 0..2 {
            table.set_add(&hasher, hash, b"key", members.iter().map(Vec::as_slice));
            if round == 0 {
                assert!(table.remove(hash, b"key"));
                assert_eq!((table.len(), table.used_bytes()), (0, 0));
            } else {
                table.set(&hasher, hash, b"key", b"text", None);
            }
            assert!(sweep(1), "round {round}");
            while sweep(usize::MAX) {}
        }
    }
}
