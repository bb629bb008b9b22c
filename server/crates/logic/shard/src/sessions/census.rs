//! Counts the locks and waiters of a shard's sessions for the metrics, a few sessions per step.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use carousel_commands::{LockCounts, SessionId, Tables};

/// A step ends after so many sessions and lock entries.
const WORK_PER_STEP: usize = 256;
/// The pause between two passes.
const PAUSE_NS: u64 = 1_000_000_000;

#[derive(Default)]
pub(super) struct Census {
    /// The result of the last pass.
    counts: LockCounts,
    /// The running pass: the last session that it has counted, and its sum so far.
    pass: Option<(SessionId, LockCounts)>,
    next_pass_ns: u64,
}

impl Census {
    pub(super) fn counts(&self) -> LockCounts {
        self.counts
    }

    pub(super) fn step<T>(&mut self, sessions: &BTreeMap<SessionId, T>, tables: &Tables, clock_ns: u64) {
        if clock_ns < self.next_pass_ns {
            return;
        }
        let (start, mut sum) = match self.pass.take() {
            Some((last, sum)) => (Excluded(last), sum),
            None => (Unbounded, LockCounts::default()),
        };
        let mut work = 0;
        for (id, _) in sessions.range((start, Unbounded)) {
            work += 1 + sum.add_session(tables, *id);
            if work >= WORK_PER_STEP {
                self.pass = Some((*id, sum));
                return;
            }
        }
        self.counts = sum;
        self.next_pass_ns = clock_ns + PAUSE_NS;
    }
}
