//! Runs the threads of several real processes one at a time, in simulated time, in an order that follows from a seed.
//!
//! The test preloads this library into its own process and into each program that it starts. The library replaces the functions
//! of libc that wait, tell the time, give random bytes, or reach the network or a disk. All processes share one [`world::World`].
//! Only the thread that holds the [`baton::Baton`] runs. Where it would block, it records what it waits for, and passes the baton on.
//!
//! `tests/seeded/scheduler.py` is the test's side of the interface.

/// Defines replacements of libc's functions. A body gets the baton and the real function. A thread that is not scheduled gets the
/// real function instead, and so do the calls of this library itself.
macro_rules! intercept {
    ($(
        $(#[doc = $doc:literal])*
        fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty = |$baton:pat_param, $real:pat_param| $body:expr;
    )*) => {$(
        $(#[doc = $doc])*
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            static REAL: crate::RealFunction = crate::RealFunction::named(concat!(stringify!($name), "\0"));
            // SAFETY: the function has the signature of the one that it replaces. On x86-64 and arm64, Linux passes variadic
            // integers like others. The caller meets that function's contract, and a body uses the pointers only as it allows.
            unsafe {
                let real = std::mem::transmute::<usize, unsafe extern "C" fn($($type),*) -> $result>(REAL.address());
                let Some(mut baton) = crate::baton::Baton::take() else { return real($($argument),*) };
                let $baton = &mut baton;
                let $real = real;
                $body
            }
        }
    )*};
}

mod aio;
mod baton;
mod clocks;
mod descriptors;
mod disk;
mod journal;
mod machine;
mod network;
mod points;
mod processes;
mod supervisor;
mod threads;
mod world;

use std::ffi::c_int;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A function of libc that this library hides.
struct RealFunction {
    name: &'static str,
    address: AtomicUsize,
}

impl RealFunction {
    /// The name ends in a zero byte.
    const fn named(name: &'static str) -> Self {
        Self { name, address: AtomicUsize::new(0) }
    }

    fn address(&self) -> usize {
        if self.address.load(Relaxed) == 0 {
            // SAFETY: the name is a C string.
            let address = unsafe { libc::dlsym(libc::RTLD_NEXT, self.name.as_ptr().cast()) };
            assert!(!address.is_null(), "libc lacks {}", self.name);
            self.address.store(address as usize, Relaxed);
        }
        self.address.load(Relaxed)
    }
}

fn errno() -> c_int {
    std::io::Error::last_os_error().raw_os_error().unwrap_or(0)
}

fn set_errno(error: c_int) {
    // SAFETY: the location is this thread's own.
    unsafe { *libc::__errno_location() = error }
}

/// The result of a call that fails with this error.
fn fail<T: From<i8>>(error: c_int) -> T {
    set_errno(error);
    T::from(-1)
}
