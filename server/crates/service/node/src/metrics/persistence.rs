//! What became of checkpoints, for INFO and LASTSAVE.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};

use carousel_commands::Now;

/// What a checkpoint was asked for as: both are the same, but Redis' clients watch them under different names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointKind {
    /// SAVE, BGSAVE, or the setting `save`.
    Save,
    /// BGREWRITEAOF, or the growth of the log.
    Rewrite,
}

impl CheckpointKind {
    const ALL: [Self; 2] = [Self::Save, Self::Rewrite];

    fn index(self) -> usize {
        self as usize
    }
}

/// What became of the checkpoints of one kind.
#[derive(Debug)]
struct Outcomes {
    is_ok: AtomicBool,
    succeeded: AtomicU64,
    /// Since the last that succeeded.
    failed: AtomicU64,
    seconds: AtomicI64,
    is_scheduled: AtomicBool,
}

impl Default for Outcomes {
    fn default() -> Self {
        Self {
            is_ok: AtomicBool::new(true),
            succeeded: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            seconds: AtomicI64::new(-1),
            is_scheduled: AtomicBool::new(false),
        }
    }
}

/// Written by the control thread.
#[derive(Debug, Default)]
pub struct Persistence {
    /// 0 while none is under way, else one more than its kind's index.
    running: AtomicU8,
    started_unix_s: AtomicU64,
    last_unix_s: AtomicU64,
    /// The same by the clock that nobody sets.
    last_mono_ns: AtomicU64,
    count: AtomicU64,
    changes_before: AtomicU64,
    outcomes: [Outcomes; 2],
    none_fits: AtomicBool,
}

impl Persistence {
    /// Whether the disk has room for one, as far as is known: if so, logs leave it.
    pub fn checkpoints_fit(&self) -> bool {
        !self.none_fits.load(Ordering::Relaxed)
    }

    /// Notes that.
    pub fn set_checkpoints_fit(&self, fits: bool) {
        self.none_fits.store(!fits, Ordering::Relaxed);
    }

    /// What the start has read counts as saved, and so does all that is in logs that have ended.
    pub fn loaded(&self, now: Now, changes: u64) {
        self.set_last(now);
        self.changes_before.store(changes, Ordering::Relaxed);
    }

    /// One begins.
    pub fn begin(&self, kind: CheckpointKind, unix_ms: u64) {
        self.started_unix_s.store(unix_ms / 1000, Ordering::Relaxed);
        self.outcomes[kind.index()].is_scheduled.store(false, Ordering::Relaxed);
        self.running.store(kind.index() as u8 + 1, Ordering::Relaxed);
    }

    /// It has ended. `changes` is how many of them since the start it surely has; `None` where it failed.
    pub fn end(&self, now: Now, changes: Option<u64>) {
        let Some(kind) = self.running() else { return };
        let outcomes = &self.outcomes[kind.index()];
        outcomes.is_ok.store(changes.is_some(), Ordering::Relaxed);
        outcomes.seconds.store(self.running_s(now.unix_ms), Ordering::Relaxed);
        if let Some(changes) = changes {
            outcomes.succeeded.fetch_add(1, Ordering::Relaxed);
            outcomes.failed.store(0, Ordering::Relaxed);
            self.set_last(now);
            self.changes_before.store(changes, Ordering::Relaxed);
            self.count.fetch_add(1, Ordering::Relaxed);
        } else {
            outcomes.failed.fetch_add(1, Ordering::Relaxed);
        }
        self.running.store(0, Ordering::Relaxed);
    }

    fn set_last(&self, now: Now) {
        self.last_unix_s.store(now.unix_ms / 1000, Ordering::Relaxed);
        self.last_mono_ns.store(now.mono_ns, Ordering::Relaxed);
    }

    /// Whole seconds since the last one succeeded.
    pub fn age_s(&self, now: Now) -> u64 {
        now.mono_ns.saturating_sub(self.last_mono_ns.load(Ordering::Relaxed)) / 1_000_000_000
    }

    /// One is to begin when the present one has ended.
    pub fn schedule(&self, kind: CheckpointKind) {
        self.outcomes[kind.index()].is_scheduled.store(true, Ordering::Relaxed);
    }

    /// Whether one is to begin.
    pub fn is_scheduled(&self, kind: CheckpointKind) -> bool {
        self.outcomes[kind.index()].is_scheduled.load(Ordering::Relaxed)
    }

    /// The kind of the one under way.
    pub fn running(&self) -> Option<CheckpointKind> {
        let running = self.running.load(Ordering::Relaxed).checked_sub(1)?;
        CheckpointKind::ALL.get(usize::from(running)).copied()
    }

    /// Seconds that the one under way has taken.
    pub fn running_s(&self, unix_ms: u64) -> i64 {
        (unix_ms / 1000).saturating_sub(self.started_unix_s.load(Ordering::Relaxed)) as i64
    }

    /// Whether the last one of that kind succeeded; none is a success.
    #[inline]
    pub fn is_ok(&self, kind: CheckpointKind) -> bool {
        self.outcomes[kind.index()].is_ok.load(Ordering::Relaxed)
    }

    /// How many of that kind succeeded, and how many have failed since the last that did.
    pub fn outcomes(&self, kind: CheckpointKind) -> (u64, u64) {
        let outcomes = &self.outcomes[kind.index()];
        (outcomes.succeeded.load(Ordering::Relaxed), outcomes.failed.load(Ordering::Relaxed))
    }

    /// Seconds that the last one of that kind took; -1 where there was none.
    pub fn seconds(&self, kind: CheckpointKind) -> i64 {
        self.outcomes[kind.index()].seconds.load(Ordering::Relaxed)
    }

    /// When the last one succeeded, in Unix seconds; the start counts as one.
    pub fn last_unix_s(&self) -> u64 {
        self.last_unix_s.load(Ordering::Relaxed)
    }

    /// How many succeeded.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Of so many changes since the start, those that the last one may lack.
    pub fn changes_since(&self, changes: u64) -> u64 {
        changes.saturating_sub(self.changes_before.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_that_fails_leaves_the_last_one_as_it_was() {
        let persistence = Persistence::default();
        let at = |unix_ms: u64| Now { mono_ns: (unix_ms + 50_000) * 1_000_000, unix_ms, unix_us_part: 0 };
        persistence.loaded(at(1_000), 0);
        persistence.begin(CheckpointKind::Rewrite, 5_000);
        assert_eq!(persistence.running(), Some(CheckpointKind::Rewrite));
        persistence.end(at(8_000), Some(7));
        let state = |p: &Persistence| (p.last_unix_s(), p.changes_since(10), p.count());
        assert_eq!(state(&persistence), (8, 3, 1));
        persistence.schedule(CheckpointKind::Save);
        persistence.begin(CheckpointKind::Save, 9_000);
        assert!(!persistence.is_scheduled(CheckpointKind::Save));
        persistence.end(at(10_000), None);
        assert_eq!(state(&persistence), (8, 3, 1));
        // Whatever becomes of the clock that people set.
        assert_eq!(persistence.age_s(Now { unix_ms: 0, ..at(12_500) }), 4);
        assert_eq!((persistence.running(), persistence.is_ok(CheckpointKind::Save)), (None, false));
        let rewrite = CheckpointKind::Rewrite;
        assert!(persistence.is_ok(rewrite));
        assert_eq!(
            (persistence.outcomes(rewrite), persistence.outcomes(CheckpointKind::Save)),
            ((1, 0), (0, 1))
        );
        assert_eq!((persistence.seconds(rewrite), persistence.seconds(CheckpointKind::Save)), (3, 1));
    }
}
