//! Whether a script has shown that it ends quickly.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// The quick runs in a row that a new script needs, and one that has been slow.
const RUNS_WHEN_NEW: u32 = 16;
const RUNS_AFTER_SLOW: u32 = 1000;

/// What all threads know of the runs of a script or function.
#[derive(Debug)]
pub struct RunHistory {
    runs_missing: AtomicU32,
}

impl RunHistory {
    pub(crate) fn new() -> Self {
        Self { runs_missing: AtomicU32::new(RUNS_WHEN_NEW) }
    }

    /// Whether its next run is likely to be quick.
    #[inline]
    pub fn is_quick(&self) -> bool {
        self.runs_missing.load(Relaxed) == 0
    }

    /// Notes a run. That writes nothing while the script stays quick.
    #[inline]
    pub fn note(&self, was_quick: bool) {
        let next = |missing: u32| if was_quick { missing.checked_sub(1) } else { Some(RUNS_AFTER_SLOW) };
        let _ = self.runs_missing.fetch_update(Relaxed, Relaxed, next);
    }
}
