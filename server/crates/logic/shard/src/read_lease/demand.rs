//! Whether the reads at a replica are worth a lease, for which every write on the link must wait.
//!
//! Each read earns credit and each write costs a little more. The replica wants a lease from a threshold on, and until the credit
//! is used up. The gap between the two keeps a mixed load from taking and returning the lease in turns, at any rate of requests.

const READ_CREDIT: u64 = 4;
const WRITE_COST: u64 = 5;
/// What 1,024 reads earn. A longer burst of writes ends the lease.
const CREDIT_MAX: u64 = 1024 * READ_CREDIT;
/// The credit is forgotten after this time without a read.
const IDLE_NS: u64 = 5_000_000_000;
/// After writes have used the credit up, reads earn none for this long.
const PAUSE_NS: u64 = 500_000_000;

/// The demand on one link.
#[derive(Default)]
pub(super) struct Demand {
    credit: u64,
    /// The link's count of frames when writes were last charged.
    frames: u64,
    last_read_ns: u64,
    paused_until_ns: u64,
    pub(super) wants_lease: bool,
}

impl Demand {
    /// Counts a strong read. `frames` is the number of records that the link has brought so far.
    #[inline]
    pub(super) fn note_read(&mut self, now_ns: u64, frames: u64, reads_min: u64) {
        self.update(now_ns, frames, reads_min);
        self.last_read_ns = now_ns;
        if now_ns >= self.paused_until_ns {
            self.credit = (self.credit + READ_CREDIT).min(CREDIT_MAX);
            self.wants_lease |= self.credit >= reads_min * READ_CREDIT;
        }
    }

    /// Charges the writes since the last call, and notices that the reads have stopped.
    #[inline]
    pub(super) fn update(&mut self, now_ns: u64, frames: u64, reads_min: u64) {
        let writes = frames - std::mem::replace(&mut self.frames, frames);
        if now_ns >= self.last_read_ns + IDLE_NS {
            self.credit = 0;
            self.wants_lease = false;
        }
        if writes == 0 || reads_min == 0 {
            return;
        }
        self.credit = self.credit.saturating_sub(writes * WRITE_COST);
        if self.credit == 0 && self.wants_lease {
            self.wants_lease = false;
            self.paused_until_ns = now_ns + PAUSE_NS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read_lease::READS_MIN;

    /// A link with one request every 100 µs.
    #[derive(Default)]
    struct Link {
        demand: Demand,
        now_ns: u64,
        frames: u64,
        changes: u32,
    }

    impl Link {
        fn run(&mut self, rounds: u32, reads: u32, writes: u64) {
            for _ in 0..rounds {
                let before = self.demand.wants_lease;
                self.frames += writes;
                self.now_ns += (u64::from(reads) + writes) * 100_000;
                self.demand.update(self.now_ns, self.frames, READS_MIN);
                for _ in 0..reads {
                    self.demand.note_read(self.now_ns, self.frames, READS_MIN);
                }
                self.changes += u32::from(self.demand.wants_lease != before);
            }
        }
    }

    #[test]
    fn a_lease_is_wanted_while_reads_outnumber_writes() {
        let mut link = Link::default();
        link.run(10_000, 16, 48);
        assert_eq!(link.changes, 0, "half of the requests at three nodes write");
        link.run(10_000, 30, 10);
        assert_eq!((link.demand.wants_lease, link.changes), (true, 1));
        link.run(10_000, 5, 4);
        assert_eq!(link.changes, 1, "at the balance nothing changes");
        link.run(10_000, 16, 48);
        assert_eq!((link.demand.wants_lease, link.changes), (false, 2));
    }

    #[test]
    fn bursts_of_reads_between_more_writes_seldom_get_a_lease() {
        let mut link = Link::default();
        let mut rounds_with_lease = 0;
        for _ in 0..1000 {
            link.run(1, 100, 300);
            rounds_with_lease += u32::from(link.demand.wants_lease);
        }
        assert!((1..100).contains(&rounds_with_lease), "{rounds_with_lease}");
    }

    #[test]
    fn a_lease_is_not_wanted_after_the_reads_have_stopped() {
        let mut link = Link::default();
        link.run(1, 100, 0);
        link.demand.update(link.now_ns + IDLE_NS - 1, 0, READS_MIN);
        assert!(link.demand.wants_lease);
        link.demand.update(link.now_ns + IDLE_NS, 0, READS_MIN);
        assert!(!link.demand.wants_lease);
    }
}
