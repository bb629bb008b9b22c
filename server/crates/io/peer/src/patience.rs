//! A timeout that grows while it is too short.

use std::time::Duration;

use tokio::time::Instant;

/// How many times a timeout can double.
const DOUBLINGS_MAX: u32 = 4;
/// A grown timeout is back at its first value after this long without another miss.
const MEMORY: Duration = Duration::from_secs(60);

/// On a starved machine, a fixed timeout is missed at every attempt, and each attempt adds to the load. This one doubles after a miss.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    first: Duration,
    /// The time of the last miss, and the timeout since then.
    grown: Option<(Instant, Duration)>,
}

impl Patience {
    pub fn new(first: Duration) -> Self {
        Self { first, grown: None }
    }

    /// The timeout of an attempt that begins now.
    pub fn timeout(&self, now: Instant) -> Duration {
        match self.grown {
            Some((missed, timeout)) if now < missed + timeout + MEMORY => timeout,
            _ => self.first,
        }
    }

    /// An attempt has run into `timeout`. Attempts that fail together count once.
    pub fn missed(&mut self, now: Instant, timeout: Duration) {
        let doubled = (2 * timeout).min(self.first * (1 << DOUBLINGS_MAX));
        self.grown = Some((now, doubled.max(self.timeout(now))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_doubles_with_each_miss_up_to_a_limit_and_is_short_again_later() {
        let mut patience = Patience::new(Duration::from_secs(2));
        let mut now = Instant::now();
        let mut timeouts = Vec::new();
        for _ in 0..6 {
            let timeout = patience.timeout(now);
            timeouts.push(timeout.as_secs());
            now += timeout;
            patience.missed(now, timeout);
            patience.missed(now, timeout);
        }
        assert_eq!(timeouts, [2, 4, 8, 16, 32, 32]);
        assert_eq!(patience.timeout(now + 2 * MEMORY).as_secs(), 2);
    }
}
