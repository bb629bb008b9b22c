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
    Since(u64),
}

/// The thread's processor time is read after turns of this length together, because reading it is a system call.
const READ_PROCESSOR_TIME_EVERY_NS: u64 = 500_000;

// All times are nanoseconds.
thread_local! {
    static TURN: Cell<Turn> = const { Cell::new(Turn::Unmeasured) };
    /// The last look at the clock.
    static LOOKED: Cell<u64> = const { Cell::new(0) };
    static LONGEST: Cell<u64> = const { Cell::new(0) };
    /// The most processor time that a turn took.
    static BUSIEST: Cell<u64> = const { Cell::new(0) };
    /// The time of all turns when this thread's processor time was read last, and what that was.
    static PROCESSOR_TIME: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
    static AT_END: RefCell<Option<Box<dyn Fn()>>> = const { RefCell::new(None) };
    /// How many there were, and how long they took together.
    static ALL: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// Work begins, or goes on, at this time of [`clock::now_ns`].
#[inline]
pub fn work_at(now_ns: u64) {
    if let Turn::Over = TURN.get() {
        TURN.set(Turn::Since(now_ns));
    }
    LOOKED.set(now_ns);
}

/// How long this turn had lasted when work last looked at the clock: who has much to do may leave it for the next.
#[inline]
pub fn lasted() -> Duration {
    match TURN.get() {
        Turn::Since(began_ns) => Duration::from_nanos(LOOKED.get().saturating_sub(began_ns)),
        Turn::Unmeasured | Turn::Over => Duration::ZERO,
    }
}

/// When work last looked at the clock, if that was in this turn.
#[inline]
pub fn last_look_ns() -> Option<u64> {
    matches!(TURN.get(), Turn::Since(_)).then(|| LOOKED.get())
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
    if let Turn::Since(began_ns) = TURN.get() {
        TURN.set(Turn::Over);
        let now_ns = clock::now_ns();
        let took_ns = now_ns.saturating_sub(began_ns);
        let (count, sum_ns) = ALL.get();
        ALL.set((count + 1, sum_ns + took_ns));
        LONGEST.set(LONGEST.get().max(took_ns));
        charge(sum_ns + took_ns, took_ns);
    }
}

/// Charges the last turn with the processor time since that was last read. `sum_ns` is the time of all turns so far. The charge includes
/// the short turns since that reading, so it may be too high, and is never too low.
#[inline]
fn charge(sum_ns: u64, took_ns: u64) {
    let (read_ns, before_ns) = PROCESSOR_TIME.get();
    if sum_ns - read_ns < READ_PROCESSOR_TIME_EVERY_NS {
        return;
    }
    let used = clock_gettime(ClockId::ThreadCPUTime);
    let used_ns = used.tv_sec as u64 * 1_000_000_000 + used.tv_nsec as u64;
    PROCESSOR_TIME.set((sum_ns, used_ns));
    BUSIEST.set(BUSIEST.get().max(took_ns.min(used_ns.saturating_sub(before_ns))));
}

/// The longest turn of this thread since the last call.
pub fn take_longest() -> Duration {
    Duration::from_nanos(LONGEST.take())
}

/// The most processor time that a turn of this thread took since the last call, or up to half a millisecond more. Where the longest turn took
/// much longer, the thread was kept from its core, or waited for the disk.
pub fn take_busiest() -> Duration {
    Duration::from_nanos(BUSIEST.take())
}

/// As [`take_busiest`], without resetting it.
pub fn busiest() -> Duration {
    Duration::from_nanos(BUSIEST.get())
}

/// Number of turns of this thread so far, and the time that they took.
pub fn all() -> (u64, Duration) {
    let (count, sum_ns) = ALL.get();
    (count, Duration::from_nanos(sum_ns))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_turn_is_told_once() {
        let ago = |ms: u64| clock::now_ns().checked_sub(ms * 1_000_000).expect("the machine runs for longer");
        work_at(ago(900));
        ended();
        assert_eq!(take_longest(), Duration::ZERO, "not measured yet");
        measure();
        for ms in [30, 700, 20] {
            work_at(ago(ms));
            assert_eq!(lasted(), Duration::ZERO, "it begins");
            work_at(clock::now_ns());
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
            work_at(began.as_nanos() as u64);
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
