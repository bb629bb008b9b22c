//! Whether a holder keeps writes waiting for too long, and when it may have a lease again.
//!
//! A wait begins when a record has its quorum without the holder. Each wait adds its excess over an allowance to a debt, and a short
//! one pays some back. So one long wait costs the lease, and so do many moderate ones.

const ALLOWANCE_NS: u64 = 5_000_000;
const DEBT_NS_MAX: u64 = 100_000_000;
/// The first time without a lease. Each further offence doubles it.
const BAN_NS_MIN: u64 = 2_000_000_000;
const BAN_NS_MAX: u64 = 64_000_000_000;
/// Offences are forgotten this long after the end of the last ban.
const FORGIVEN_AFTER_NS: u64 = 60_000_000_000;

/// The record of one replica.
#[derive(Default)]
pub(super) struct Conduct {
    debt_ns: u64,
    /// The length of the last ban, or 0.
    ban_ns: u64,
    banned_until_ns: u64,
}

impl Conduct {
    pub(super) fn is_banned(&self, now_ns: u64) -> bool {
        now_ns < self.banned_until_ns
    }

    /// Counts a wait that has ended.
    pub(super) fn note_wait(&mut self, waited_ns: u64) {
        self.debt_ns = (self.debt_ns + waited_ns).saturating_sub(ALLOWANCE_NS);
    }

    /// Bans the holder if it is too slow, and returns whether it has done so. `open_ns` is the age of a wait that has not ended.
    pub(super) fn judge(&mut self, now_ns: u64, open_ns: u64) -> bool {
        if self.is_banned(now_ns) {
            self.debt_ns = 0;
            return false;
        }
        if self.debt_ns + open_ns <= DEBT_NS_MAX {
            return false;
        }
        let is_forgiven = now_ns >= self.banned_until_ns + FORGIVEN_AFTER_NS;
        self.ban_ns = if is_forgiven { BAN_NS_MIN } else { (2 * self.ban_ns).clamp(BAN_NS_MIN, BAN_NS_MAX) };
        self.banned_until_ns = now_ns + self.ban_ns;
        self.debt_ns = 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// How many waits of this length it takes to lose the lease.
    fn waits_until_ban(waited_ns: u64) -> Option<usize> {
        let mut conduct = Conduct::default();
        (1..=10_000).find(|_| {
            conduct.note_wait(waited_ns);
            conduct.judge(0, 0)
        })
    }

    #[test]
    fn a_slower_holder_loses_its_lease_sooner() {
        assert_eq!([4 * MS, 10 * MS, 200 * MS].map(waits_until_ban), [None, Some(21), Some(1)]);
    }

    #[test]
    fn bans_double_until_the_holder_has_behaved_for_a_while() {
        let mut conduct = Conduct::default();
        let mut now_ns = 0;
        let mut bans_s = Vec::new();
        for pause_s in [0, 1, 1, 1, 1, 1, 1, 60] {
            now_ns += pause_s * 1000 * MS;
            assert!(conduct.judge(now_ns, 200 * MS));
            assert!(conduct.is_banned(now_ns) && !conduct.judge(now_ns, 300 * MS), "one wait counts once");
            bans_s.push(conduct.ban_ns / (1000 * MS));
            now_ns += conduct.ban_ns;
        }
        assert_eq!(bans_s, [2, 4, 8, 16, 32, 64, 64, 2]);
    }
}
