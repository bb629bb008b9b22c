//! A node's monotonic clock: it has its own origin, and runs a little too fast or too slow.

use super::random::Rng;
use super::scenario::MS;

const PARTS: u128 = 1000;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin_ns: u64,
    /// Its ticks in [`PARTS`] ticks of virtual time. Two clocks differ by less than the tenth that leases allow for.
    rate: u128,
}

impl Clock {
    /// A random clock.
    pub fn new(rng: &mut Rng) -> Self {
        Self { origin_ns: rng.between(1_000 * MS, 100_000 * MS), rate: rng.between(960, 1040).into() }
    }

    /// What it shows at a virtual time.
    pub fn reading(self, time: u64) -> u64 {
        self.origin_ns + (u128::from(time) * self.rate / PARTS) as u64
    }

    /// The first virtual time at which it shows at least `reading_ns`.
    pub fn time_of(self, reading_ns: u64) -> u64 {
        (u128::from(reading_ns.saturating_sub(self.origin_ns)) * PARTS).div_ceil(self.rate) as u64
    }
}
