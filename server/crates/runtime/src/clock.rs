//! The monotonic clock of all threads.
//!
//! It is `CLOCK_BOOTTIME`, which unlike `std::time::Instant` goes on while the machine is suspended. A lease must expire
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
