//! Decides when a long-running command reports that it makes no progress.

use std::time::Duration;

/// The first report comes after this long without progress.
pub const REPORT_AFTER: Duration = Duration::from_secs(10);
/// The pause between reports doubles up to this, so that a recent log always shows a stall that lasts.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The reports on one stall.
#[derive(Default)]
pub struct Stall {
    /// How long it had lasted at the last report.
    reported: Option<Duration>,
}

impl Stall {
    /// Prints `what` has been the case for how long and why, if a report is due.
    pub fn report(&mut self, what: &str, lasted: Duration, why: &str) {
        if self.take_turn(lasted) {
            crate::note(format!("{what} for {} s, still trying: {why}", lasted.as_secs()));
        }
    }

    /// Ends the stall. Prints `text` if the stall was reported.
    pub fn end(&mut self, text: &str) {
        if self.reported.take().is_some() {
            crate::note(text);
        }
    }

    fn take_turn(&mut self, lasted: Duration) -> bool {
        let is_due = lasted >= self.reported.map_or(REPORT_AFTER, |last| last + last.min(PAUSE_MAX));
        if is_due {
            self.reported = Some(lasted);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_become_rarer_but_never_stop() {
        let mut stall = Stall::default();
        let due: Vec<_> = (0..1300).filter(|second| stall.take_turn(Duration::from_secs(*second))).collect();
        assert_eq!(due, [10, 20, 40, 80, 160, 320, 620, 920, 1220]);
    }
}
