//! Each host's clocks, and sleeps. A host's monotonic clock may drift from simulated time, and its wall clock may step.

use std::ffi::{c_int, c_void};

use libc::{clockid_t, timespec, timeval};

use crate::baton::Baton;
use crate::world::{Event, NEVER};

const SECOND_NS: u64 = 1_000_000_000;
/// The Unix time at simulated time 0.
const EPOCH_NS: u64 = 1_800_000_000 * SECOND_NS;
/// Reading a clock takes time, so a loop that only waits for it ends.
const READ_NS: u64 = 20;
const MILLION: u128 = 1_000_000;

impl Baton {
    /// How far the host's monotonic clock moves in a million simulated nanoseconds.
    fn clock_rate(&self) -> u128 {
        MILLION.saturating_add_signed(self.host().clock_drift_per_million.into())
    }

    fn monotonic_ns(&self) -> u64 {
        (u128::from(self.now_ns() - self.host().booted_ns) * self.clock_rate() / MILLION) as u64
    }

    fn unix_ns(&self) -> u64 {
        (EPOCH_NS + self.now_ns()).saturating_add_signed(self.host().wall_clock_offset_ns)
    }

    /// The simulated time at which the host's monotonic clock has moved by `time`, or shows it if it `is_absolute`.
    pub fn deadline(&self, time: &timespec, is_absolute: bool) -> u64 {
        let ns = time.tv_sec as u128 * u128::from(SECOND_NS) + time.tv_nsec as u128;
        let left_ns = if is_absolute { ns.saturating_sub(self.monotonic_ns().into()) } else { ns };
        u64::try_from(u128::from(self.now_ns()) + (left_ns * MILLION).div_ceil(self.clock_rate()))
            .unwrap_or(NEVER)
    }

    /// The deadline of a timeout of `poll` or `epoll_wait`.
    pub fn deadline_of_ms(&self, timeout_ms: c_int) -> u64 {
        u64::try_from(timeout_ms).map_or(NEVER, |ms| self.deadline(&timespec_of(ms * 1_000_000), false))
    }

    /// `None` for the clock of a thread that has ended.
    fn read_clock(&mut self, clock: clockid_t) -> Option<u64> {
        let pid = self.thread().pid;
        Some(match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => self.unix_ns(),
            libc::CLOCK_THREAD_CPUTIME_ID => self.thread().processor_ns,
            libc::CLOCK_PROCESS_CPUTIME_ID => self.threads_of(pid).map(|thread| thread.processor_ns).sum(),
            // The kernel encodes a thread's id in the id of its clock.
            ..0 => self.threads_of(pid).find(|thread| thread.tid == !(clock >> 3))?.processor_ns,
            _ => self.monotonic_ns(),
        })
    }
}

fn timespec_of(ns: u64) -> timespec {
    timespec { tv_sec: (ns / SECOND_NS) as _, tv_nsec: (ns % SECOND_NS) as _ }
}

intercept! {
    /// Only the server's own clock is a point. The allocator reads others while it holds locks that are not simulated.
    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int = |baton, _| {
        let Some(ns) = baton.read_clock(clock) else { return crate::fail(libc::EINVAL) };
        *time = timespec_of(ns);
        match clock {
            libc::CLOCK_BOOTTIME => baton.point(),
            libc::CLOCK_MONOTONIC_COARSE => {}
            _ => baton.spend(READ_NS),
        }
        0
    };

    fn gettimeofday(time: *mut timeval, zone: *mut c_void) -> c_int = |baton, _| {
        let timespec { tv_sec, tv_nsec } = timespec_of(baton.unix_ns());
        *time = timeval { tv_sec, tv_usec: tv_nsec / 1000 };
        0
    };

    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int = |baton, _| {
        baton.wait(Event::Nothing, baton.deadline(&*time, flags == libc::TIMER_ABSTIME));
        0
    };

    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int = |baton, _| {
        baton.wait(Event::Nothing, baton.deadline(&*time, false));
        0
    };
}
