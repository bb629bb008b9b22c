//! Decides whether the node reports that it is catching up.

use std::time::Duration;

/// A node that has caught up once may be behind for this long without saying so. Every failover and move does that for a moment.
const GRACE: Duration = Duration::from_secs(1);

pub(crate) struct CatchUp {
    /// When all copies were last current. `None` from a member's start until they are.
    current_at: Option<Duration>,
}

impl CatchUp {
    /// A node that has no copies at its start has missed nothing.
    pub(crate) fn new(was_member: bool, now: Duration) -> Self {
        Self { current_at: (!was_member).then_some(now) }
    }

    /// Whether the node is catching up, given whether any copy is behind now.
    pub(crate) fn observe(&mut self, now: Duration, is_behind: bool) -> bool {
        if !is_behind {
            self.current_at = Some(now);
        }
        self.current_at.is_none_or(|at| now >= at + GRACE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_node_catches_up_from_the_start_and_a_running_one_after_the_grace() {
        let mut restarted = CatchUp::new(true, Duration::ZERO);
        let seen = [(0, true), (100, false), (200, true), (1000, true), (1100, true), (1200, false)];
        let said = seen.map(|(ms, is_behind)| restarted.observe(Duration::from_millis(ms), is_behind));
        assert_eq!(said, [true, false, false, false, true, false]);
        assert!(!CatchUp::new(false, Duration::ZERO).observe(GRACE / 2, true));
    }
}
