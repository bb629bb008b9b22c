//! The monotonic clock of all threads, and the clock of one thread's processor time.
//!
//! The monotonic clock is `CLOCK_BOOTTIME` on Linux, which unlike `std::time::Instant` goes on while the machine is suspended. A lease must expire
//! during a suspension too.

use std::time::Duration;

use rustix::time::clock_gettime;

use crate::platform::{self, thread_clock};

/// The time since the machine was started.
#[inline]
pub fn now() -> Duration {
    Duration::from_nanos(now_ns())
}

/// [`now`] in nanoseconds.
#[inline]
pub fn now_ns() -> u64 {
    let time = clock_gettime(platform::CLOCK_SINCE_BOOT);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The processor time of one thread. Any thread may read it.
#[derive(Clone, Copy, Debug)]
pub struct ThreadClock(thread_clock::Id);

impl ThreadClock {
    /// The clock of the calling thread.
    pub fn of_this_thread() -> Self {
        Self(thread_clock::of_this_thread())
    }

    /// The time used so far. `None` once the thread has ended.
    #[inline]
    pub fn used(self) -> Option<Duration> {
        thread_clock::used(self.0)
    }
}

/// The time for which the calling thread has been ready to run, and has waited for a processor. `None` if the kernel does not say.
pub fn waited_for_processor() -> Option<Duration> {
    platform::waited_for_processor()
}
