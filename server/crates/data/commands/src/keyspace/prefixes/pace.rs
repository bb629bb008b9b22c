//! Chooses the requests that the advice looks at: a few of each kind per second, so a rare one is seen beside frequent ones.

/// How many requests of one kind are looked at between two ticks.
const REQUESTS_PER_TICK: u16 = 4;
/// A kind with so many requests between two ticks is frequent. Each doubling from here on is looked at too, so the sizes of keys that
/// grow in a burst are not far off.
const FREQUENT_REQUESTS: u16 = 128;

/// How often requests of a kind have come since the last tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// This request is one of the first.
    Rare,
    /// They come so often that their latency matters.
    Frequent,
}

/// The requests since the last tick, by a hash of their kind.
pub(super) struct Counts {
    counts: [u16; 256],
    /// The hash's odd factor. Each tick changes it, so that no kind is hidden by another for long.
    factor: u64,
}

impl Default for Counts {
    fn default() -> Self {
        Self { counts: [0; 256], factor: ODD }
    }
}

const ODD: u64 = 0x9e37_79b9_7f4a_7c15;

impl Counts {
    pub(super) fn tick(&mut self) {
        self.counts.fill(0);
        self.factor = self.factor.wrapping_mul(ODD);
    }

    /// Counts a request. `None` if it is not to be looked at.
    #[inline]
    pub(super) fn count(&mut self, kind: u64) -> Option<Pace> {
        let hash = kind.wrapping_add(1).wrapping_mul(self.factor);
        let count = &mut self.counts[(hash >> 56) as usize];
        *count = count.saturating_add(1);
        match *count {
            ..=REQUESTS_PER_TICK => Some(Pace::Rare),
            FREQUENT_REQUESTS.. if count.is_power_of_two() => Some(Pace::Frequent),
            _ => None,
        }
    }
}
