//! Decides whether a read waits for its connection's open requests, and is then answered under a read lease.
//!
//! Otherwise it follows them to the primary, and so does each later read until the connection is idle. But while a read waits, so do
//! the writes behind it. So a connection waits only if it mostly reads, and only while it keeps up with its input.

/// A write costs what so many reads earn.
const WRITE_COST: u8 = 8;
/// A connection does not keep up if it has so much input at once, or if its input has waited for so long.
const BACKLOG_BYTES: usize = 16 << 10;
const BACKLOG_NS: u64 = 20_000_000;
/// Its reads then do not wait for this long.
const PAUSE_NS: u64 = 1_000_000_000;

/// The requests that a connection has received and is executing.
#[derive(Clone, Copy)]
pub struct Backlog {
    /// Their bytes.
    pub bytes: usize,
    /// When they arrived, on the monotonic clock.
    pub since_ns: u64,
}

/// The state of one connection.
#[derive(Clone, Copy, Default)]
pub struct Patience {
    credit: u8,
    paused_until_ns: u64,
}

impl Patience {
    /// Counts a read that a lease could serve.
    #[inline]
    pub fn note_read(&mut self) {
        self.credit = self.credit.saturating_add(1);
    }

    /// Counts a request that needs the primary.
    #[inline]
    pub fn note_write(&mut self) {
        self.credit = self.credit.saturating_sub(WRITE_COST);
    }

    /// Whether a read should wait.
    pub fn waits(&mut self, now_ns: u64, backlog: Backlog) -> bool {
        if backlog.bytes >= BACKLOG_BYTES || now_ns >= backlog.since_ns + BACKLOG_NS {
            self.paused_until_ns = now_ns + PAUSE_NS;
        }
        self.credit >= WRITE_COST && now_ns >= self.paused_until_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Backlog = Backlog { bytes: 100, since_ns: 0 };

    fn after(reads_per_write: usize) -> Patience {
        let mut patience = Patience::default();
        for _ in 0..100 {
            (0..reads_per_write).for_each(|_| patience.note_read());
            patience.note_write();
        }
        patience
    }

    #[test]
    fn only_a_connection_that_mostly_reads_waits() {
        assert_eq!([1, 8, 9, 19].map(|reads| after(reads).waits(0, SHORT)), [false, false, true, true]);
    }

    #[test]
    fn a_connection_that_falls_behind_does_not_wait_for_a_while() {
        for (now_ns, backlog) in [(0, Backlog { bytes: BACKLOG_BYTES, ..SHORT }), (BACKLOG_NS, SHORT)] {
            let mut patience = after(19);
            assert!(!patience.waits(now_ns, backlog));
            let mut waits_at = |since_ns| patience.waits(since_ns, Backlog { since_ns, ..SHORT });
            assert!(!waits_at(now_ns + PAUSE_NS - 1));
            assert!(waits_at(now_ns + PAUSE_NS));
        }
    }
}
