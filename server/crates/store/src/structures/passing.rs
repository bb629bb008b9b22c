//! Memory of entries that are there for one command only, as copies of another shard's keys, until it has been freed.
//!
//! `maxmemory` is for keys. Who reads makes such copies, too, and keys that are there must not go for that.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use super::graveyard::{freed, waiting};

thread_local! {
    /// Bytes of all that this thread has, dropped or not.
    static BYTES: Cell<u64> = const { Cell::new(0) };
    /// Of those that were dropped, in their order: how many pieces this thread will have freed when they are gone, and their bytes.
    static DROPPED: RefCell<VecDeque<(u64, u64)>> = const { RefCell::new(VecDeque::new()) };
}

/// Counts the bytes of tables that pass: to be dropped right behind them.
#[derive(Debug, Default)]
pub struct Passing(u64);

impl Passing {
    /// They have so many bytes now.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.0, bytes as u64);
        BYTES.set(BYTES.get() - before + self.0);
    }
}

impl Drop for Passing {
    fn drop(&mut self) {
        if self.0 > 0 {
            DROPPED.with_borrow_mut(|dropped| dropped.push_back((freed() + waiting() as u64, self.0)));
        }
    }
}

/// Bytes of what passes on this thread, with what has been dropped and is not freed yet.
pub fn passing_bytes() -> u64 {
    DROPPED.with_borrow_mut(|dropped| {
        while let Some((_, bytes)) = dropped.pop_front_if(|(gone_at, _)| *gone_at <= freed()) {
            BYTES.set(BYTES.get() - bytes);
        }
    });
    BYTES.get()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyHasher, Table, sweep};

    #[test]
    fn what_passes_counts_until_it_has_been_freed() {
        while sweep(usize::MAX) {}
        let hasher = KeyHasher::new(3);
        let mut table = Table::new();
        let mut passing = Passing::default();
        for i in 0..5000_u32 {
            let key = i.to_le_bytes();
            table.set(&hasher, hasher.hash(&key), &key, b"value", None);
        }
        passing.set(1000);
        passing.set(table.used_bytes());
        let bytes = table.used_bytes() as u64;
        assert_eq!(passing_bytes(), bytes);
        drop((table, passing));
        assert!(sweep(100) && passing_bytes() == bytes, "some of it is there");
        while sweep(usize::MAX) {}
        assert_eq!(passing_bytes(), 0);
    }
}
