//! The monotonic clock of all threads, and the clock of one thread's processor time.
//!
//! The monotonic clock is `CLOCK_BOOTTIME`, which unlike `std::time::Instant` goes on while the machine is suspended. A lease must expire
//! during a suspension too.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The time since the machine was started.
#[inline]
pub fn now() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// [`now`] in nanoseconds.
pub fn now_ns() -> u64 {
    now().as_nanos() as u64
}

/// The processor time of one thread. Any thread may read it.
#[derive(Clone, Copy, Debug)]
pub struct ThreadClock(libc::clockid_t);

impl ThreadClock {
    /// The clock of the calling thread.
    pub fn of_this_thread() -> Self {
        let mut id = 0;
        // SAFETY: the thread is alive, and `id` is valid for a write.
        let error = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut id) };
        assert_eq!(error, 0, "a running thread has a clock");
        Self(id)
    }

    /// The time used so far. `None` once the thread has ended.
    pub fn used(self) -> Option<Duration> {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is valid for a write, and the kernel checks the clock's id.
        let is_read = unsafe { libc::clock_gettime(self.0, &raw mut time) } == 0;
        is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
    }
}

/// The time for which the calling thread has been ready to run, and has waited for a processor. `None` if the kernel does not say.
pub fn waited_for_processor() -> Option<Duration> {
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    Some(Duration::from_nanos(figures.split(' ').nth(1)?.parse().ok()?))
}
