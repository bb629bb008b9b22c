//! The time of all threads of a node. Its monotonic part is always [`carousel_runtime::clock`], so any two readings can be compared.

use std::time::{SystemTime, UNIX_EPOCH};

use carousel_commands::Now;
use carousel_runtime::clock::now_ns;

/// A reading of both clocks that takes longer than this has been interrupted, and is repeated.
const READING_NS_MAX: u64 = 50_000;
/// After so many interrupted readings, the shortest one counts.
const READINGS_MAX: usize = 8;

/// Reads the time. A thread that needs it for each request keeps a [`WallClock`] instead.
pub fn now() -> Now {
    WallClock::read().at(now_ns())
}

/// Gives the Unix time for a monotonic time, until the system's clock is set.
#[derive(Clone, Copy)]
pub struct WallClock {
    /// The Unix time at which the monotonic clock read zero.
    origin_ns: u64,
}

impl WallClock {
    /// Compares the system's two clocks.
    pub fn read() -> Self {
        Self::compare(now_ns, || {
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
        })
    }

    /// A pause between the two clocks would shift all expiry times by its length. So the monotonic one is read before and after.
    fn compare(mono_ns: impl Fn() -> u64, unix_ns: impl Fn() -> u64) -> Self {
        let mut shortest_ns = u64::MAX;
        let mut origin_ns = 0;
        for _ in 0..READINGS_MAX {
            let before_ns = mono_ns();
            let unix_ns = unix_ns();
            let after_ns = mono_ns();
            if after_ns - before_ns < shortest_ns {
                shortest_ns = after_ns - before_ns;
                origin_ns = unix_ns.saturating_sub(after_ns);
            }
            if shortest_ns <= READING_NS_MAX {
                break;
            }
        }
        Self { origin_ns }
    }

    /// The time at which the monotonic clock reads `mono_ns`.
    #[inline]
    pub fn at(self, mono_ns: u64) -> Now {
        let unix_us = (self.origin_ns + mono_ns) / 1000;
        Now { mono_ns, unix_ms: unix_us / 1000, unix_us_part: (unix_us % 1000) as u16 }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_pause_between_the_clocks_does_not_shift_the_time() {
        const SECOND: u64 = 1_000_000_000;
        for paused_after in 0..4 {
            let reads = Cell::new(0);
            let mono_ns = || if reads.replace(reads.get() + 1) > paused_after { SECOND } else { 0 };
            let clock = WallClock::compare(mono_ns, || 500 * SECOND + mono_ns());
            assert_eq!(clock.at(2 * SECOND).unix_ms, 502_000, "a pause after read {paused_after}");
        }
    }

    #[test]
    fn the_monotonic_time_is_that_of_the_shards() {
        let before_ns = now_ns();
        let read_ns = now().mono_ns;
        assert!((before_ns..=now_ns()).contains(&read_ns));
    }
}
