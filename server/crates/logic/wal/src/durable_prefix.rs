//! A log's durable position: the end of the prefix, without a gap, that the journal or the log's own syncs cover. Pure.

use std::collections::VecDeque;
use std::ops::Range;

use carousel_cluster::planted::{Bug, is_planted};

use crate::record::LogPosition;

/// The parts of a log that are on stable storage.
#[derive(Debug)]
pub(crate) struct DurablePrefix {
    end: LogPosition,
    /// Ranges in the journal that follow a write which has skipped it. Ascending, with a gap before each.
    beyond_gaps: VecDeque<Range<LogPosition>>,
}

impl DurablePrefix {
    pub(crate) fn up_to(end: LogPosition) -> Self {
        Self { end, beyond_gaps: VecDeque::new() }
    }

    /// Adds a range that the journal has, and returns the durable position. Ranges arrive in the order of the log.
    pub(crate) fn add_journaled(&mut self, range: Range<LogPosition>) -> LogPosition {
        if range.start <= self.end || is_planted(Bug::SmallWriteOvertakesLarge) {
            return self.add_synced(range.end);
        }
        match self.beyond_gaps.back_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => self.beyond_gaps.push_back(range),
        }
        self.end
    }

    /// Adds everything before `synced`, and returns the durable position.
    pub(crate) fn add_synced(&mut self, synced: LogPosition) -> LogPosition {
        self.end = self.end.max(synced);
        while let Some(next) = self.beyond_gaps.pop_front_if(|next| next.start <= self.end) {
            self.end = self.end.max(next.end);
        }
        self.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journaled_write_counts_only_when_all_before_it_do() {
        let mut prefix = DurablePrefix::up_to(LogPosition(10));
        let mut journal = |start, end| prefix.add_journaled(LogPosition(start)..LogPosition(end)).0;
        assert_eq!(journal(10, 20), 20);
        assert_eq!([journal(50, 60), journal(60, 70), journal(90, 95)], [20; 3]);
        assert_eq!([40, 50, 15, 99].map(|synced| prefix.add_synced(LogPosition(synced)).0), [40, 70, 70, 99]);
    }
}
