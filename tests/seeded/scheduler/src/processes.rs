//! How processes enter and leave a run, and the functions that the test calls.

use std::ffi::c_int;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use libc::pid_t;

use crate::baton::{Baton, Shared};
use crate::world::{Controls, Thread, mix};
use crate::{points, supervisor};

/// Clocks do not start at zero, because programs subtract from them.
const START_NS: u64 = 1_000_000_000_000;

#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = enter;

/// Runs before `main`. The first process creates the world.
extern "C" fn enter() {
    let Ok(seed) = std::env::var("CAROUSEL_SCHEDULER_SEED") else { return };
    let pid = std::process::id() as pid_t;
    points::mark_stack_base();
    if Shared::create() {
        supervisor::start();
        // SAFETY: no thread is scheduled yet.
        let mut baton = unsafe { Baton::inherit() };
        baton.controls.now_ns = START_NS;
        baton.random_state = mix(seed.parse().expect("the seed is a number"));
        baton.add_thread(pid, 0);
        baton.identify();
        Shared::get().holder_pid.store(pid, SeqCst);
        return;
    }
    let shared = Shared::get();
    while shared.holder_pid.load(SeqCst) != pid {
        std::thread::sleep(Duration::from_micros(100));
    }
    if shared.holder_tid.load(SeqCst) == 0 {
        // A new process, to which `scheduler_adopt` passes the baton.
        Baton::receive(shared.holder.load(SeqCst));
    } else {
        // SAFETY: the holder has called `exec`, which has ended all threads of this process.
        let mut baton = unsafe { Baton::inherit() };
        let host = baton.thread().host;
        baton.remove_process(pid);
        *baton.thread() = Thread { pid, host, ..Thread::default() };
        baton.identify();
    }
}

fn test_baton() -> Baton {
    Baton::take().expect("the test runs under the scheduler")
}

/// The test has the baton whenever it runs, so it may use this pointer at any time.
#[unsafe(no_mangle)]
extern "C" fn scheduler_controls() -> *mut Controls {
    &raw mut test_baton().controls
}

/// Schedules a child that the test has just started.
#[unsafe(no_mangle)]
extern "C" fn scheduler_adopt(pid: pid_t, host: c_int) {
    let mut baton = test_baton();
    let index = baton.add_thread(pid, host as usize);
    baton.switch_to(index);
}

/// Forgets a child that the test has killed and reaped.
#[unsafe(no_mangle)]
extern "C" fn scheduler_forget(pid: pid_t) {
    test_baton().remove_process(pid);
}

/// Ends the simulation. The test goes on in real time, and no other thread runs again.
#[unsafe(no_mangle)]
extern "C" fn scheduler_finish() {
    Shared::get().holder_pid.store(0, SeqCst);
    std::mem::forget(test_baton());
}
