//! The clients that wait for one key.

use std::collections::VecDeque;

use super::Wanted;

/// Their connections in the order of arrival, each with what it waits for. No operation on an idle worker's queue looks at all of them.
#[derive(Default)]
pub(super) struct Queue {
    waiters: VecDeque<(u64, Wanted)>,
    /// How many wait for something else than the one before them.
    differences: usize,
    /// How many have an offer, for whichever of their keys.
    pub(super) offers: usize,
    /// While the key has elements for more waiters than can have offers: the last of those.
    pub(super) end_of_burst: Option<u64>,
}

impl Queue {
    pub(super) fn waiters(&self) -> &VecDeque<(u64, Wanted)> {
        &self.waiters
    }

    pub(super) fn push(&mut self, connection: u64, wanted: Wanted) {
        self.waiters.push_back((connection, wanted));
        self.differences += self.difference_at(self.waiters.len() - 1);
    }

    pub(super) fn remove(&mut self, connection: u64) {
        // It is mostly the first: that is served first, and times out first.
        let Some(at) = self.waiters.iter().position(|(known, _)| *known == connection) else { return };
        self.differences -= self.difference_at(at) + self.difference_at(at + 1);
        self.waiters.remove(at);
        self.differences += self.difference_at(at);
    }

    /// How many wait before this client, if all wait for the same, and it is the last or does not wait.
    pub(super) fn count_before(&self, client: Option<u64>, is_queued: bool) -> Option<usize> {
        let is_last = self.waiters.back().is_some_and(|(last, _)| Some(*last) == client);
        (self.differences == 0 && (is_last || !is_queued)).then(|| self.waiters.len() - usize::from(is_last))
    }

    /// The first position after `at` whose client waits for something else.
    pub(super) fn end_of_run(&self, at: usize) -> usize {
        let len = self.waiters.len();
        if self.differences == 0 {
            len
        } else {
            (at + 1..len).find(|at| self.difference_at(*at) > 0).unwrap_or(len)
        }
    }

    fn difference_at(&self, at: usize) -> usize {
        match (at.checked_sub(1).and_then(|before| self.waiters.get(before)), self.waiters.get(at)) {
            (Some((_, Wanted::Elements(before))), Some((_, Wanted::Elements(own)))) => {
                usize::from(before != own)
            }
            (before, own) => usize::from(before.is_some() && own.is_some()),
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_commands::Awaited;
    use carousel_store::Type;

    use super::*;

    #[test]
    fn a_run_ends_at_the_next_client_that_waits_for_another_type() {
        let mut queue = Queue::default();
        for (connection, kind) in (0..).zip([Type::List, Type::List, Type::SortedSet, Type::List]) {
            queue.push(connection, Wanted::Elements(Awaited::Value(kind)));
        }
        assert_eq!([0, 1, 2, 3].map(|at| queue.end_of_run(at)), [2, 2, 3, 4]);
        queue.remove(2);
        assert_eq!((queue.end_of_run(0), queue.differences), (3, 0));
    }
}
