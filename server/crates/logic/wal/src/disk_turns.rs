//! Lets a checkpoint's work on the disk take turns with the journal's batches.
//!
//! A batch ends with a flush of the device, which waits for whatever else the device has been given. A checkpoint that writes as fast as it
//! can adds megabytes to each flush, and the removal of a large file can occupy the device for a second. So while the journal is in use,
//! such work goes in small *steps*, and all threads together take one step per batch.

use std::cell::RefCell;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The longest wait for a batch. So the work goes on at about 100 MB/s or more, if the disk allows that.
const WAIT_MAX: Duration = Duration::from_millis(2);
const POLL_PAUSE: Duration = Duration::from_micros(400);
/// The journal counts as in use for so long after a batch.
const IN_USE: Duration = Duration::from_millis(20);
/// A step frees this much of a file. A file system that discards freed blocks takes about a millisecond for it.
const FREED_BYTES: u64 = 1 << 20;

/// What a journal shares with the threads that take turns with it.
#[derive(Debug, Default)]
pub struct DiskTurns {
    batches: AtomicU64,
    /// Held while a thread waits for its turn.
    seen: Mutex<Seen>,
}

/// The number of batches at the last step, and when that had last grown.
#[derive(Debug, Default)]
struct Seen {
    batches: u64,
    at: Option<Instant>,
}

struct Taker {
    turns: Arc<DiskTurns>,
    is_hurried: Box<dyn Fn() -> bool>,
}

thread_local! {
    static TAKER: RefCell<Option<Taker>> = const { RefCell::new(None) };
}

impl DiskTurns {
    /// Makes the calling thread take turns from now on, except while it `is_hurried`.
    pub fn join(self: Arc<Self>, is_hurried: impl Fn() -> bool + 'static) {
        TAKER.set(Some(Taker { turns: self, is_hurried: Box::new(is_hurried) }));
    }

    /// A batch with writes is complete.
    pub(crate) fn count_batch(&self) {
        self.batches.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether the journal is in use.
    fn wait(&self) -> bool {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let began = Instant::now();
        loop {
            let batches = self.batches.load(Ordering::Relaxed);
            if batches != seen.batches {
                *seen = Seen { batches, at: Some(Instant::now()) };
                return true;
            }
            let is_in_use = seen.at.is_some_and(|at| at.elapsed() < IN_USE);
            if !is_in_use || began.elapsed() >= WAIT_MAX {
                return is_in_use;
            }
            std::thread::sleep(POLL_PAUSE);
        }
    }
}

/// Waits for this thread's next step. Returns false, at once, if it need not take turns now.
pub(crate) fn await_turn() -> bool {
    TAKER.with_borrow(|taker| taker.as_ref().is_some_and(|taker| !(taker.is_hurried)() && taker.turns.wait()))
}

/// Whether this thread has [joined](DiskTurns::join).
pub(crate) fn takes_turns() -> bool {
    TAKER.with_borrow(Option::is_some)
}

/// Cuts a file of `from` bytes to `to` bytes, in steps for as long as this thread must take turns.
pub(crate) fn truncate_in_turns(
    from: u64,
    to: u64,
    truncate: impl Fn(u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut bytes = from;
    while bytes > to + FREED_BYTES && await_turn() {
        bytes -= FREED_BYTES;
        truncate(bytes)?;
    }
    truncate(to)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[test]
    fn a_thread_waits_for_the_next_batch_only_while_the_journal_is_in_use_and_nobody_hurries_it() {
        let turns = Arc::new(DiskTurns::default());
        let is_hurried = Arc::new(AtomicBool::new(false));
        let flag = is_hurried.clone();
        assert!(!await_turn());
        turns.clone().join(move || flag.load(Ordering::Relaxed));
        assert!(!await_turn(), "there was no batch");

        turns.count_batch();
        is_hurried.store(true, Ordering::Relaxed);
        assert!(!await_turn());
        is_hurried.store(false, Ordering::Relaxed);
        let began = Instant::now();
        assert!(await_turn());
        let steps = std::iter::repeat_with(await_turn).take_while(|has_waited| *has_waited).count();
        assert!(began.elapsed() >= IN_USE);
        assert!(steps as u32 <= IN_USE.div_duration_f32(WAIT_MAX) as u32, "{steps} steps without a batch");
    }
}
