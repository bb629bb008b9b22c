//! Points: places where the seeded scheduler of the tests may switch threads, stall this one, or kill the process.
//!
//! The scheduler sees calls of libc by itself. A point marks where threads share state without such a call. Only the feature
//! `points`, which the server's tests turn on, compiles them. See `docs/internals/testing.md`.

use std::time::Duration;

/// Marks a point.
#[inline(always)]
#[cfg_attr(feature = "points", track_caller)]
pub fn point() {
    point_after(Duration::ZERO);
}

/// Marks a point after a computation of about this length, which would otherwise take no simulated time.
#[cfg(not(feature = "points"))]
#[inline(always)]
pub fn point_after(_work: Duration) {}

/// Marks a point after a computation of about this length, which would otherwise take no simulated time.
#[cfg(feature = "points")]
#[track_caller]
pub fn point_after(work: Duration) {
    type Hook = Option<extern "C" fn(line: u32, work_ns: u64)>;
    // SAFETY: the name is a C string. If the scheduler is preloaded, it defines the function with that signature.
    static HOOK: std::sync::LazyLock<Hook> = std::sync::LazyLock::new(|| unsafe {
        std::mem::transmute::<*mut libc::c_void, Hook>(libc::dlsym(
            libc::RTLD_DEFAULT,
            c"scheduler_point".as_ptr(),
        ))
    });
    if let Some(hook) = *HOOK {
        hook(std::panic::Location::caller().line(), work.as_nanos() as u64);
    }
}
