//! How long the turns of this thread's event loop take.
//!
//! A turn is what the thread does between two looks for I/O: nobody is served meanwhile but those whose request it does.
//! It begins with the first piece of work that looks at the clock, as every piece does anyway, and ends where the
//! runtime looks for I/O: so measuring costs one more look at the clock per turn, and none for a turn without work.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::clock;

#[derive(Clone, Copy)]
enum Turn {
    /// The runtime does not say when one ends, as glommio does not: nothing is measured.
    Unmeasured,
    /// No work since the last look for I/O.
    Over,
    /// There was work, from then on.
    Since(Duration),
}

/// How often the thread's processor time is read, at most: that is a system call.
const READ_PROCESSOR_TIME_EVERY: Duration = Duration::from_micros(500);

thread_local! {
    static TURN: Cell<Turn> = const { Cell::new(Turn::Unmeasured) };
    /// The last look at the clock.
    static LOOKED: Cell<Option<Duration>> = const { Cell::new(None) };
    static LONGEST: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The most processor time that a turn took.
    static BUSIEST: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// When this thread's processor time was read last, and what it was.
    static PROCESSOR_TIME: Cell<Option<(Duration, Duration)>> = const { Cell::new(None) };
    static AT_END: RefCell<Option<Box<dyn Fn()>>> = const { RefCell::new(None) };
    /// How many there were, and how long they took together.
    static ALL: Cell<(u64, Duration)> = const { Cell::new((0, Duration::ZERO)) };
}

/// Work begins, or goes on, at `now`, the time since the machine was started.
#[inline]
pub fn work_at(now: Duration) {
    if let Turn::Over = TURN.get() {
        TURN.set(Turn::Since(now));
    }
    LOOKED.set(Some(now));
}

/// How long this turn had lasted when work last looked at the clock: who has much to do may leave it for the next.
#[inline]
pub fn lasted() -> Duration {
    match (TURN.get(), LOOKED.get()) {
        (Turn::Since(began), Some(looked)) => looked.saturating_sub(began),
        _ => Duration::ZERO,
    }
}

/// When work last looked at the clock, if that was in this turn.
#[inline]
pub fn last_look() -> Option<Duration> {
    LOOKED.get().filter(|_| matches!(TURN.get(), Turn::Since(_)))
}

/// Sets what this thread does at the end of each turn, and before the runtime sends queued writes.
pub fn at_end(work: impl Fn() + 'static) {
    AT_END.set(Some(Box::new(work)));
}

/// This thread's runtime will say when a turn ends.
pub(super) fn measure() {
    TURN.set(Turn::Over);
}

/// The runtime is about to enter the kernel.
#[inline]
pub(super) fn pause() {
    AT_END.with_borrow(|work| work.iter().for_each(|work| work()));
}

/// The runtime looks for I/O. (tokio tells only before it waits, and at a yield.)
#[inline]
pub(super) fn ended() {
    pause();
    if let Turn::Since(began) = TURN.get() {
        TURN.set(Turn::Over);
        let now = clock::now();
        let took = now.saturating_sub(began);
        let (count, sum) = ALL.get();
        ALL.set((count + 1, sum + took));
        if took > LONGEST.get() {
            LONGEST.set(took);
        }
        charge(now, took);
    }
}

/// Charges a turn that ends `now` and `took` so long with the processor time since it was last read: that may be as much too much as is read
/// at a time, and never too little.
#[inline]
fn charge(now: Duration, took: Duration) {
    let read = PROCESSOR_TIME.get();
    if read.is_some_and(|(at, _)| now.saturating_sub(at) < READ_PROCESSOR_TIME_EVERY) {
        return;
    }
    let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    PROCESSOR_TIME.set(Some((now, used)));
    let before = read.map_or(Duration::ZERO, |(_, used)| used);
    BUSIEST.set(BUSIEST.get().max(took.min(used.saturating_sub(before))));
}

/// The longest turn of this thread since the last call.
pub fn take_longest() -> Duration {
    LONGEST.take()
}

/// The most processor time that a turn of this thread took since the last call, or up to half a millisecond more. Where the longest turn took
/// much longer, the thread was kept from its core, or waited for the disk.
pub fn take_busiest() -> Duration {
    BUSIEST.take()
}

/// As [`take_busiest`], without resetting it.
pub fn busiest() -> Duration {
    BUSIEST.get()
}

/// Number of turns of this thread so far, and the time that they took.
pub fn all() -> (u64, Duration) {
    ALL.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_turn_is_told_once() {
        let ago =
            |ms| clock::now().checked_sub(Duration::from_millis(ms)).expect("the machine runs for longer");
        work_at(ago(900));
        ended();
        assert_eq!(take_longest(), Duration::ZERO, "not measured yet");
        measure();
        for ms in [30, 700, 20] {
            work_at(ago(ms));
            assert_eq!(lasted(), Duration::ZERO, "it begins");
            work_at(clock::now());
            assert!(lasted() >= Duration::from_millis(ms));
            ended();
            assert_eq!(lasted(), Duration::ZERO, "it is over");
        }
        ended();
        let (count, sum) = all();
        assert!(count == 3 && sum >= Duration::from_millis(750), "{count} turns, {sum:?}");
        assert!(take_longest() >= Duration::from_millis(700));
        assert_eq!(take_longest(), Duration::ZERO);
    }

    #[test]
    fn the_busiest_turn_is_one_that_works_and_not_one_that_waits() {
        measure();
        let turn = |ms, work: fn()| {
            let began = clock::now();
            work_at(began);
            while (clock::now() - began) < Duration::from_millis(ms) {
                work();
            }
            ended();
            take_busiest()
        };
        turn(1, std::hint::spin_loop);
        let waits = turn(60, || std::thread::sleep(Duration::from_millis(20)));
        assert!(waits < Duration::from_millis(20), "{waits:?}");
        let works = turn(60, std::hint::spin_loop);
        assert!(works > waits && works <= Duration::from_secs(5), "{works:?}");
        assert!(turn(0, || ()) < Duration::from_millis(1), "what was charged is not charged again");
    }
}
