//! Keeps a fault that repeats, or that strangers can cause, from filling the log.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The same fault of the same source is logged again after this.
const QUIET: Duration = Duration::from_secs(600);
/// The most lines within [`QUIET`].
const LINES_MAX: usize = 128;

/// Remembers which faults were logged lately.
#[derive(Default)]
pub struct LogLimit(Mutex<State>);

#[derive(Default)]
struct State {
    logged: HashMap<(&'static str, String), Instant>,
    /// When it was last logged that there are too many sources.
    overflowed: Option<Instant>,
}

impl LogLimit {
    /// Whether to log this kind of fault for this source.
    pub fn allows(&self, kind: &'static str, source: impl ToString) -> bool {
        self.allows_at(kind, source.to_string(), Instant::now())
    }

    fn allows_at(&self, kind: &'static str, source: String, now: Instant) -> bool {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent = |at: &Instant| now.duration_since(*at) < QUIET;
        let key = (kind, source);
        if state.logged.get(&key).is_some_and(is_recent) {
            return false;
        }
        state.logged.retain(|_, at| is_recent(at));
        // Counted per kind, so that a port scan does not hide a wrong secret.
        if state.logged.keys().filter(|(other, _)| *other == kind).count() < LINES_MAX {
            state.logged.insert(key, now);
            return true;
        }
        if !state.overflowed.as_ref().is_some_and(is_recent) {
            state.overflowed = Some(now);
            tracing::warn!(
                "more than {LINES_MAX} sources cause faults ({kind}): further ones are not logged"
            );
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_logged_once_per_source_and_period() {
        let limit = LogLimit::default();
        let start = Instant::now();
        assert!(limit.allows_at("garbage", "a".into(), start));
        assert!(!limit.allows_at("garbage", "a".into(), start + QUIET / 2));
        assert!(limit.allows_at("garbage", "b".into(), start + QUIET / 2));
        assert!(limit.allows_at("version", "a".into(), start + QUIET / 2));
        assert!(limit.allows_at("garbage", "a".into(), start + QUIET));
    }

    #[test]
    fn many_sources_fill_neither_the_log_nor_the_memory() {
        let limit = LogLimit::default();
        let now = Instant::now();
        let lines = (0..1_000).filter(|source| limit.allows_at("garbage", source.to_string(), now)).count();
        assert_eq!((lines, limit.0.lock().unwrap().logged.len()), (LINES_MAX, LINES_MAX));
        assert!(limit.allows_at("secret", "0".into(), now));
    }
}
