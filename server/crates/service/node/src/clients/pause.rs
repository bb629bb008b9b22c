//! Clients that are to wait: because one of them has said so (`CLIENT PAUSE`), or because the node needs it.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// What a pause holds back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PauseKind {
    /// Commands that may change data.
    Writes,
    /// All commands.
    All,
}

/// What holds commands back, if anything does.
#[derive(Default)]
pub struct Pause {
    /// The pause that clients have asked for. One word, so that every shard reads it without a lock.
    asked: AtomicU64,
    /// How many [hold](Self::hold_writes) writes back.
    held: AtomicUsize,
}

/// Holds writes back until it is dropped, whatever clients say.
#[must_use = "writes go on when it is dropped"]
pub struct HeldWrites<'a>(&'a Pause);

impl Drop for HeldWrites<'_> {
    fn drop(&mut self) {
        self.0.held.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The lowest bit says that it holds back everything; the others are Unix time in milliseconds.
const ALL: u64 = 1;

impl Pause {
    /// Begins a pause. One in force is never made shorter or weaker, as in Redis.
    pub fn begin(&self, now_ms: u64, until_ms: u64, kind: PauseKind) {
        let _ = self.asked.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |word| {
            let (until, all) = match self.read(word, now_ms) {
                Some((until, before)) => (until.max(until_ms), before.max(kind) == PauseKind::All),
                None => (until_ms, kind == PauseKind::All),
            };
            Some(until << 1 | u64::from(all))
        });
    }

    /// Ends the one that clients have asked for at once.
    pub fn end(&self) {
        self.asked.store(0, Ordering::Relaxed);
    }

    /// Holds writes back for what the node is about to do: to stop, to begin a log or to end one.
    pub fn hold_writes(&self) -> HeldWrites<'_> {
        self.held.fetch_add(1, Ordering::SeqCst);
        HeldWrites(self)
    }

    /// Whether the node itself holds writes back. Whoever has the state of a shard sees a hold that began before anything that the
    /// shard was told since.
    #[inline]
    pub fn is_held(&self) -> bool {
        self.held.load(Ordering::SeqCst) > 0
    }

    /// Whether a pause that a client has asked for is in force.
    pub fn is_asked(&self, now_ms: u64) -> bool {
        self.read(self.asked.load(Ordering::Relaxed), now_ms).is_some()
    }

    /// What is held back now.
    #[inline]
    pub fn kind(&self, now_ms: u64) -> Option<PauseKind> {
        let asked = match self.asked.load(Ordering::Relaxed) {
            0 => None,
            word => self.read(word, now_ms).map(|(_, kind)| kind),
        };
        asked.or_else(|| self.is_held().then_some(PauseKind::Writes))
    }

    fn read(&self, word: u64, now_ms: u64) -> Option<(u64, PauseKind)> {
        let kind = if word & ALL == 0 { PauseKind::Writes } else { PauseKind::All };
        (word >> 1 > now_ms).then_some((word >> 1, kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_never_shortened_or_weakened_by_another() {
        let pause = Pause::default();
        assert_eq!(pause.kind(0), None);
        pause.begin(100, 200, PauseKind::All);
        pause.begin(110, 150, PauseKind::Writes);
        assert_eq!((pause.kind(199), pause.kind(200)), (Some(PauseKind::All), None));
        // The one before is over, and no longer counts.
        pause.begin(300, 400, PauseKind::Writes);
        assert_eq!(pause.kind(399), Some(PauseKind::Writes));
        pause.end();
        assert_eq!(pause.kind(300), None);
    }

    #[test]
    fn no_client_ends_what_the_node_holds_back() {
        let pause = Pause::default();
        let first = pause.hold_writes();
        let second = pause.hold_writes();
        drop(first);
        pause.end();
        assert_eq!((pause.kind(0), pause.is_held()), (Some(PauseKind::Writes), true));
        pause.begin(0, 100, PauseKind::All);
        assert_eq!([99, 100].map(|ms| pause.kind(ms)), [Some(PauseKind::All), Some(PauseKind::Writes)]);
        drop(second);
        assert_eq!((pause.kind(100), pause.is_held()), (None, false));
    }
}
