//! Whether a checkpoint beside the log is worth its price.
//!
//! Its price is to write all data again. Redis' rule keeps that in proportion to what clients write: the log must have
//! grown by so much of the last checkpoint. What it buys is what the log says and no longer holds: that is missing on the
//! disk afterwards, and no start reads it any more. A log of keys that came and stayed is about as long as the checkpoint that
//! would take its place, so another condition is how much is gained.
//!
//! A start takes as long for a short record of the log as for four keys of a checkpoint, a microsecond or so, whereas long values
//! are read at the speed of the disk from either. So records count as well as bytes.

use carousel_wal::segment::SEGMENT_BYTES;

/// The time that a record of the log takes beyond that of its bytes, as so many bytes that are read meanwhile.
const RECORD_COST_BYTES: u64 = 1024;
/// The least that must be gained, in `auto-aof-rewrite-min-size`. With records of up to 300 bytes a log of that size is enough.
const LEAST_GAIN: u64 = 4;
/// While slots move, the log may grow so many times as much.
const MOVE_PATIENCE: u64 = 3;

/// How data and log have changed since the last checkpoint; over all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Growth {
    /// Bytes of that checkpoint.
    pub(crate) checkpoint_bytes: u64,
    /// Bytes of the log since then.
    pub(crate) log_bytes: u64,
    /// Records in it.
    pub(crate) log_records: u64,
    /// The bytes of memory that the data would have taken then, with nothing compressed.
    pub(crate) full_bytes_then: u64,
    /// And takes now.
    pub(crate) full_bytes: u64,
    /// The cluster is moving slots.
    pub(crate) is_moving: bool,
}

impl Growth {
    /// Is it time for another, by `auto-aof-rewrite-percentage` and `auto-aof-rewrite-min-size`?
    pub(crate) fn wants_checkpoint(&self, percentage: u64, min_bytes: u64) -> bool {
        // A move frees data on all its sources at once, and fills the log of its target. Their checkpoints would compete with the
        // move, and be outdated by it.
        let percentage = if self.is_moving { percentage * MOVE_PATIENCE } else { percentage };
        let part = |of: u64| u128::from(of) * u128::from(percentage) / 100;
        let has_grown = self.log_bytes > 0
            && u128::from(self.log_bytes) >= part(self.checkpoint_bytes)
            && self.checkpoint_bytes + self.log_bytes > min_bytes;
        let gain = u128::from(self.gain());
        // Half, because memory says only about how long a checkpoint is.
        let is_worth_it =
            gain >= part(self.full_bytes) / 2 && gain >= u128::from(min_bytes) * u128::from(LEAST_GAIN);
        percentage > 0 && has_grown && is_worth_it
    }

    /// What a start need not read after another checkpoint, counted in bytes.
    fn gain(&self) -> u64 {
        let to_read = self.log_bytes + self.log_records * RECORD_COST_BYTES;
        (to_read + self.full_bytes_then).saturating_sub(self.full_bytes)
    }
}

/// What logs and data take of the disk; over all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Space {
    /// Bytes that are free.
    pub(crate) free: u64,
    /// Bytes of the logs that no start needs.
    pub(crate) retained: u64,
    /// Bytes of the logs that a checkpoint would stand for.
    pub(crate) log_bytes: u64,
    /// Bytes of the last checkpoint, which goes when there is another.
    pub(crate) checkpoint_bytes: u64,
    /// Bytes of memory that data took then and take no more.
    pub(crate) freed: u64,
    /// Bytes of another, about.
    pub(crate) needed: u64,
    /// How many logs there are.
    pub(crate) shards: u64,
    /// A log finds no room.
    pub(crate) is_full: bool,
}

impl Space {
    fn room(&self) -> u64 {
        self.free + self.retained
    }

    /// Is there room for a checkpoint? What it needs is known about, and more rather than less.
    pub(crate) fn fits_checkpoint(&self) -> bool {
        self.room() >= self.needed / 4 * 3
    }

    /// Will the logs soon have taken the room that a checkpoint needs, or are they waiting for what it gives back? Then one is due that is
    /// not worth its price otherwise.
    pub(crate) fn runs_short(&self) -> bool {
        let is_soon = self.room() < self.needed + 4 * self.shards * SEGMENT_BYTES
            && self.log_bytes >= (self.needed / 4).max(SEGMENT_BYTES / 2);
        let gain = (self.checkpoint_bytes + self.log_bytes).saturating_sub(self.needed);
        // Little is worth it where there is little. (That the last one was longer than the next is thought to be is no change by itself.)
        let least = (self.needed / 16).clamp(SEGMENT_BYTES / 8, SEGMENT_BYTES / 2);
        let helps = gain >= least && (self.log_bytes >= least || self.freed >= least);
        self.fits_checkpoint() && (self.is_full && helps || is_soon)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const MIN_BYTES: u64 = 64 * MIB;

    /// After a checkpoint of so many keys, `added` others were written, and `replaced` times one that was there.
    fn is_due(value_bytes: u64, keys: u64, added: u64, replaced: u64) -> bool {
        let in_checkpoint = value_bytes + 20;
        let in_log = value_bytes + 50;
        let in_memory = value_bytes * 5 / 4 + 40;
        let growth = Growth {
            checkpoint_bytes: keys * in_checkpoint,
            log_bytes: (added + replaced) * in_log,
            log_records: added + replaced,
            full_bytes_then: keys * in_memory,
            full_bytes: (keys + added) * in_memory,
            is_moving: false,
        };
        growth.wants_checkpoint(100, MIN_BYTES)
    }

    #[test]
    fn data_that_is_replaced_is_written_anew_when_the_log_is_as_long_as_the_checkpoint() {
        for (value_bytes, keys) in [(8, 10_000_000), (100, 5_000_000), (1000, 1_000_000), (16_384, 100_000)] {
            assert!(!is_due(value_bytes, keys, 0, keys / 3), "values of {value_bytes} bytes");
            assert!(is_due(value_bytes, keys, 0, keys * 21 / 20), "values of {value_bytes} bytes");
        }
    }

    #[test]
    fn long_values_that_are_only_added_are_not_written_anew() {
        for (keys, added) in [(0, 100_000), (10_000, 100_000), (100_000, 10_000_000)] {
            assert!(!is_due(16_384, keys, added, 0), "{added} beside {keys}");
        }
        // Half of them are other values of the same keys.
        assert!(is_due(16_384, 10_000, 100_000, 100_000));
    }

    #[test]
    fn short_values_that_are_added_are_because_a_start_reads_them_faster_from_a_checkpoint() {
        assert!(is_due(100, 0, 1_000_000, 0));
        assert!(!is_due(100, 5_000_000, 1_000_000, 0));
        assert!(is_due(100, 5_000_000, 5_000_000, 0));
    }

    #[test]
    fn little_data_needs_a_log_that_a_start_would_notice() {
        assert!(!is_due(100, 1000, 0, 400_000), "less than the minimum");
        assert!(is_due(100, 1000, 0, 500_000));
        assert!(!is_due(16_384, 5000, 0, 10_000), "160 MB");
        assert!(is_due(16_384, 5000, 0, 20_000));
    }

    #[test]
    fn a_disk_that_the_logs_will_fill_has_a_checkpoint_taken_while_it_fits() {
        let space = Space {
            free: 300 * MIB,
            retained: 0,
            log_bytes: 200 * MIB,
            checkpoint_bytes: 60 * MIB,
            freed: 0,
            needed: 60 * MIB,
            shards: 1,
            is_full: false,
        };
        assert!(space.runs_short());
        assert!(!Space { free: 400 * MIB, ..space }.runs_short());
        assert!(!Space { retained: 100 * MIB, ..space }.runs_short(), "the logs give that up");
        assert!(Space { free: 50 * MIB, is_full: true, ..space }.runs_short(), "it may fit");
        assert!(!Space { free: 40 * MIB, is_full: true, ..space }.runs_short(), "it does not fit any more");
        // To write much for little is done only where writes wait for it.
        let little = Space {
            log_bytes: 64 * MIB,
            checkpoint_bytes: 1000 * MIB,
            needed: 1000 * MIB,
            free: 1010 * MIB,
            ..space
        };
        assert!(!little.runs_short());
        assert!(Space { is_full: true, ..little }.runs_short());
        assert!(
            !Space { is_full: true, log_bytes: MIB, ..little }.runs_short(),
            "others have filled the disk"
        );
        // What has been deleted is in the last checkpoint, and most of the log was before it.
        let emptied =
            Space { is_full: true, log_bytes: MIB, freed: 70 * MIB, needed: MIB, free: 40 * MIB, ..space };
        assert!(emptied.runs_short());
        assert!(!Space { freed: 0, ..emptied }.runs_short(), "there was one just now");
        assert!(!Space { checkpoint_bytes: MIB, ..emptied }.runs_short());
    }

    #[test]
    fn a_move_postpones_a_checkpoint_but_does_not_let_the_log_grow_without_bound() {
        let quarter_moved = Growth {
            checkpoint_bytes: 0,
            log_bytes: 600 * MIB,
            log_records: 300_000,
            full_bytes_then: 0,
            full_bytes: 450 * MIB,
            is_moving: true,
        };
        assert!(!quarter_moved.wants_checkpoint(100, MIN_BYTES));
        assert!(Growth { is_moving: false, ..quarter_moved }.wants_checkpoint(100, MIN_BYTES));
        assert!(Growth { log_bytes: 1200 * MIB, ..quarter_moved }.wants_checkpoint(100, MIN_BYTES));
    }

    #[test]
    fn no_percentage_is_no_checkpoint_and_data_that_went_counts_as_gained() {
        let growth = Growth {
            checkpoint_bytes: 100 * MIB,
            log_bytes: 101 * MIB,
            log_records: 0,
            full_bytes_then: 300 * MIB,
            full_bytes: MIB,
            is_moving: false,
        };
        assert!(growth.wants_checkpoint(100, MIN_BYTES));
        assert!(!growth.wants_checkpoint(0, MIN_BYTES));
        assert!(!growth.wants_checkpoint(102, MIN_BYTES));
        assert!(!Growth { full_bytes_then: MIB, ..growth }.wants_checkpoint(100, MIN_BYTES));
    }
}
